//! `koios bucket replicate` and `upload-blocks`: bring blocks into a bucket, from another one or from a directory.
//!
//! A block that the bucket has is skipped, so both go on after an interruption (`koios_store::block_import`).

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use koios_block::list_blocks;
use koios_block::meta::ThanosMeta;
use koios_model::duration::parse_duration;
use koios_model::format::counted;
use koios_model::{BlockId, Clock};
use koios_objstore::Bucket;
use koios_store::block_import::{BlockSource, Check, ImportTarget, Labelling, import_block};
use koios_store::catalogue::is_bucket_there;

use super::selector::SelectorArgs;
use super::{BucketArgs, ListedBlock, matchers, open, print_damaged, read};
use crate::{ToolResult, output_error, write_line};

/// Pause between two runs of `replicate`, as in Thanos.
const REPLICATE_INTERVAL: Duration = Duration::from_secs(60);

/// Flags, with the names that Thanos uses.
#[derive(Args, Debug)]
pub struct ReplicateArgs {
    /// The bucket to copy to, in Thanos' format.
    #[arg(long = "objstore-to.config-file", value_name = "FILE", required_unless_present = "to_yaml")]
    to_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "objstore-to.config", value_name = "YAML", conflicts_with = "to_file")]
    to_yaml: Option<String>,
    /// Copy once and end. Otherwise new blocks are copied every minute.
    #[arg(long)]
    single_run: bool,
    /// Copy only this block, whatever the other flags choose, and end. Repeatable.
    #[arg(long, value_name = "ULID")]
    id: Vec<BlockId>,
    /// Only blocks whose external labels match, e.g. 'cluster="eu"'.
    #[arg(long, value_name = "MATCHER")]
    matcher: Vec<String>,
    /// Only blocks of this resolution: 0s, 5m or 1h. Repeatable. Default: all.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    resolution: Vec<i64>,
    /// Only blocks of this compaction level. Repeatable.
    #[arg(long, value_name = "LEVEL")]
    compaction: Vec<i64>,
    /// Lowest compaction level, without --compaction.
    #[arg(long, value_name = "LEVEL", default_value_t = 1)]
    compaction_min: i64,
    /// Highest compaction level, without --compaction. Default: no limit.
    #[arg(long, value_name = "LEVEL")]
    compaction_max: Option<i64>,
    /// Leave out the blocks that are marked for deletion.
    #[arg(long)]
    ignore_marked_for_deletion: bool,
    /// The source has a folder for each tenant, as that of Mimir or Cortex. Its blocks become those of these tenants.
    #[arg(long, conflicts_with = "id")]
    tenant_folders: bool,
    #[command(flatten)]
    blocks: SelectorArgs,
    #[command(flatten)]
    bucket: BucketArgs,
}

/// Flags, with the names that Thanos uses.
#[derive(Args, Debug)]
pub struct UploadArgs {
    /// The directory with the blocks.
    #[arg(long, value_name = "DIR", default_value = "./data")]
    path: PathBuf,
    /// An external label of the blocks. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = koios_flags::parse_label, required = true)]
    label: Vec<(String, String)>,
    /// Upload compacted blocks too.
    #[arg(long = "shipper.upload-compacted")]
    upload_compacted: bool,
    #[command(flatten)]
    bucket: BucketArgs,
}

impl ReplicateArgs {
    fn chosen(&self, mut all: Vec<ListedBlock>, now_ms: i64) -> ToolResult<Vec<ListedBlock>> {
        if !self.id.is_empty() {
            all.retain(|block| self.id.contains(&block.meta.ulid));
            return match self.id.iter().find(|id| all.iter().all(|block| block.meta.ulid != **id)) {
                Some(id) => Err(format!("there is no block {id}").into()),
                None => Ok(all),
            };
        }
        let selector = self.blocks.read()?;
        let sets = self.matcher.iter().map(|text| matchers(text)).collect::<Result<Vec<_>, _>>()?;
        let levels = self.compaction_min..=self.compaction_max.unwrap_or(i64::MAX);
        all.retain(|block| {
            let level = i64::from(block.meta.compaction.level);
            (if self.compaction.is_empty() {
                levels.contains(&level)
            } else {
                self.compaction.contains(&level)
            }) && (self.resolution.is_empty() || self.resolution.contains(&block.meta.resolution()))
                && !((self.ignore_marked_for_deletion || self.tenant_folders)
                    && block.is_marked_for_deletion())
                && sets.iter().all(|set| block.has_labels(set))
                && selector.matches(&block.meta, now_ms)
        });
        // Oldest first, so that a compactor of the other bucket sees no gaps that fill later.
        all.sort_by_key(|block| block.meta.min_time);
        Ok(all)
    }
}

/// Copies blocks, once or until the process ends.
pub(super) async fn replicate(args: &ReplicateArgs, clock: &dyn Clock, out: &mut dyn Write) -> ToolResult {
    let to = BucketArgs {
        objstore_config_file: args.to_file.clone(),
        objstore_config: args.to_yaml.clone(),
        storage_path: PathBuf::new(),
    };
    let from = if args.tenant_folders {
        open_folder(&args.bucket, "").await?
    } else {
        open(&args.bucket, clock).await?
    };
    let to = open(&to, clock).await?;
    if args.id.is_empty() {
        // A mistake in the flags ends the command, and is not retried.
        args.chosen(Vec::new(), 0)?;
    }
    loop {
        let result = if args.tenant_folders {
            replicate_tenants(args, &from, &to, clock, out).await
        } else {
            replicate_once(args, (&from, Labelling::Keep), (&to, &BTreeSet::new()), clock, out).await
        };
        match result {
            result if args.single_run || !args.id.is_empty() => return result,
            Err(why) => eprintln!("koios: {why}; will retry"),
            Ok(()) => {}
        }
        out.flush().map_err(output_error)?;
        tokio::time::sleep(REPLICATE_INTERVAL).await;
    }
}

/// A folder of a bucket as a bucket. Nothing is written to it.
async fn open_folder(args: &BucketArgs, folder: &str) -> ToolResult<Bucket> {
    let (file, inline) = (args.objstore_config_file.as_deref(), args.objstore_config.as_deref());
    let mut config = super::read_bucket(file, inline, &args.storage_path)?;
    config.prefix = format!("{}/{folder}", config.prefix).trim_matches('/').to_owned();
    Ok(Bucket::open_without_identity(config).await?)
}

async fn replicate_tenants(
    args: &ReplicateArgs,
    from: &Bucket,
    to: &Bucket,
    clock: &dyn Clock,
    out: &mut dyn Write,
) -> ToolResult {
    // Nodes compact what an earlier run has copied.
    let merged = read(to).await?.0.iter().flat_map(|block| block.meta.compaction.sources.clone()).collect();
    let mut tenants = 0_usize;
    let mut failed = 0_usize;
    for tenant in from.list_folders().await? {
        let folder = open_folder(&args.bucket, &tenant).await?;
        // Mimir has folders of its own beside those of tenants.
        if folder.list_blocks().await?.is_empty() {
            continue;
        }
        tenants += 1;
        write_line(out, &format!("tenant {tenant}"))?;
        let result = match koios_tenant::names::check(&tenant) {
            Ok(()) => {
                replicate_once(args, (&folder, Labelling::Tenant(&tenant)), (to, &merged), clock, out).await
            }
            Err(why) => Err(why.to_string().into()),
        };
        if let Err(why) = result {
            eprintln!("koios: tenant {tenant}: {why}");
            failed += 1;
        }
    }
    match (tenants, failed) {
        (0, _) => {
            Err("the bucket has no folder with blocks. Check `prefix`, or leave out --tenant-folders".into())
        }
        (_, 0) => Ok(()),
        _ => Err(format!("the copy is incomplete for {}", counted(failed, "tenant")).into()),
    }
}

async fn replicate_once(
    args: &ReplicateArgs,
    (from, labelling): (&Bucket, Labelling<'_>),
    (to, merged): (&Bucket, &BTreeSet<BlockId>),
    clock: &dyn Clock,
    out: &mut dyn Write,
) -> ToolResult {
    let (found, damaged) = read(from).await?;
    print_damaged(&damaged);
    let (chosen, mut copied) = (args.chosen(found, clock.now_ms())?, 0);
    let scratch = tempfile::tempdir()?;
    let mut skipped = damaged.keys().filter(|_| args.id.is_empty()).count();
    for id in chosen.iter().map(|block| block.meta.ulid).filter(|id| !merged.contains(id)) {
        let source = BlockSource::Bucket { bucket: from, id, scratch: scratch.path(), rate: None };
        match upload_new(id, source, labelling, to, out).await {
            Err(why) if is_bucket_there(from).await && is_bucket_there(to).await => {
                eprintln!("koios: skipped {why}");
                skipped += 1;
            }
            is_new => copied += usize::from(is_new?),
        }
    }
    if skipped > 0 {
        return Err(format!("{} copied, but {skipped} skipped", counted(copied, "block")).into());
    }
    let there = chosen.len() - copied;
    let were = if there == 1 { "was" } else { "were" };
    write_line(out, &format!("{} copied, {there} {were} there", counted(copied, "block")))
}

/// Uploads block `id` unless the bucket has it. Returns whether it did.
async fn upload_new(
    id: BlockId,
    source: BlockSource<'_>,
    labelling: Labelling<'_>,
    bucket: &Bucket,
    out: &mut dyn Write,
) -> ToolResult<bool> {
    let target = ImportTarget::Plain(bucket);
    if target.has_block(id).await? {
        return Ok(false);
    }
    import_block(source, labelling, target).await.map_err(|e| format!("block {id}: {e}"))?;
    write_line(out, &format!("uploaded {id}")).map(|()| true)
}

/// Uploads the blocks of a directory.
pub(super) async fn upload(args: &UploadArgs, clock: &dyn Clock, out: &mut dyn Write) -> ToolResult {
    let (bucket, mut uploaded) = (open(&args.bucket, clock).await?, 0);
    let labels = args.label.iter().cloned().collect();
    let thanos =
        ThanosMeta { version: 1, labels, source: "bucket.upload".to_owned(), ..ThanosMeta::default() };
    for block in list_blocks(&args.path)? {
        let meta = koios_block::BlockMeta::read(&block.path)?;
        if meta.compaction.level > 1 && !args.upload_compacted {
            write_line(
                out,
                &format!("skipped {}: it is compacted; add --shipper.upload-compacted", block.id),
            )?;
        } else {
            let source = BlockSource::Directory(&block.path, Check::Index);
            uploaded +=
                usize::from(upload_new(block.id, source, Labelling::Producer(&thanos), &bucket, out).await?);
        }
    }
    write_line(out, &format!("{} uploaded", counted(uploaded, "block")))
}
