//! The whole configuration: reading a file, the files it includes, and the checks that span sections.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_model::Labels;

use crate::alerting::AlertingConfig;
use crate::cluster_part::{self, ClusterPart, SharedJob};
use crate::cluster_settings::CLUSTER_SETTINGS;
use crate::error::{ConfigError, ConfigErrors, RelatedLocation, SourceLocation};
use crate::glob::expand_globs;
use crate::global::GlobalConfig;
use crate::koios_section::KoiosSection;
use crate::reader::section_reader::{Ctx, Section};
use crate::remote::{self, RemoteReadConfig, RemoteWriteConfig};
use crate::scrape::{self, ScrapeConfig};
use crate::secrets::redacted_yaml;
use crate::service_discovery::glob_outside_name;
use crate::storage::StorageConfig;
use crate::telemetry::{OtlpConfig, RuntimeConfig, TracingConfig};

/// Maximum size of a configuration file, bytes.
const FILE_MAX: u64 = 64 << 20;

/// A checked configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Path of the configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// `global:`
    pub global: GlobalConfig,
    /// `runtime:`
    pub runtime: RuntimeConfig,
    /// Rule file patterns, relative to the directory of the file.
    pub rule_files: Vec<PathBuf>,
    /// Patterns of included files. After `load`, `scrape_configs` contains their jobs.
    pub scrape_config_files: Vec<PathBuf>,
    /// Scrape jobs.
    pub scrape_configs: Vec<ScrapeConfig>,
    /// `alerting:`
    pub alerting: AlertingConfig,
    /// `remote_write:`
    pub remote_write: Vec<RemoteWriteConfig>,
    /// `remote_read:`
    pub remote_read: Vec<RemoteReadConfig>,
    /// `otlp:`
    pub otlp: OtlpConfig,
    /// `storage:`
    pub storage: StorageConfig,
    /// `tracing:`
    pub tracing: Option<TracingConfig>,
    /// `koios:`
    pub koios: KoiosSection,
    /// The texts of the files with the limits of tenants, which flags name.
    pub tenant_limits: Vec<String>,
    /// The settings of the cluster for which this node has a value of its own.
    pub own_settings: BTreeSet<&'static str>,
    /// Those that concern only this node: it neither follows them nor passes them on.
    pub local_settings: BTreeSet<&'static str>,
    redacted: String,
    /// The same for the jobs of each included file, as the items of a list.
    redacted_includes: String,
    pub(crate) cluster_part: Arc<ClusterPart>,
    /// The keys of the section `koios` as they are written, without secrets.
    pub(crate) koios_keys: BTreeMap<String, String>,
    /// One message for each retention that is written without a value, as a template leaves it that lacks a variable.
    pub empty_retentions: Vec<String>,
}

impl Default for Config {
    /// The configuration of a node without a configuration file.
    fn default() -> Self {
        parse("", "").unwrap_or_else(|e| unreachable!("BUG: the empty configuration is refused: {e}"))
    }
}

impl Config {
    /// Labels added to all series and alerts that are sent to other systems.
    pub fn external_labels(&self) -> &Labels {
        &self.global.external_labels
    }

    /// The configuration as YAML with defaults filled in and every secret shown as `<secret>`.
    pub fn redacted_yaml(&self) -> String {
        self.redacted.clone()
    }

    /// The same with the jobs of the included files in `scrape_configs`.
    pub fn redacted_yaml_with_includes(&self) -> String {
        redacted_yaml::with_jobs(&self.redacted, &self.redacted_includes)
    }

    /// The part that belongs to the cluster and not to one node.
    pub fn cluster_part(&self) -> &ClusterPart {
        &self.cluster_part
    }

    /// Out-of-order time window, milliseconds. `storage.tsdb` takes precedence over `koios.storage`.
    pub fn out_of_order_window_ms(&self) -> i64 {
        self.storage.tsdb.out_of_order_time_window_ms.unwrap_or(self.koios.storage.out_of_order_window_ms)
    }
}

/// Reads a file and the files it includes.
///
/// # Errors
/// All mistakes in the file and in included files, or the reason why a file cannot be read.
pub fn load(path: impl AsRef<Path>) -> Result<Config, ConfigErrors> {
    load_with_overlays(path.as_ref(), &[])
}

/// Like `load`, with files that are merged into it in their order. Their relative paths start at its directory too.
///
/// # Errors
/// As for `load`.
pub fn load_with_overlays(path: &Path, overlays: &[PathBuf]) -> Result<Config, ConfigErrors> {
    let mut config = parse_files(path, overlays)?;
    include(&mut config)?;
    Ok(config)
}

/// Like `load_with_overlays`, but included files are not opened.
///
/// # Errors
/// As for `load`.
pub fn parse_files(path: &Path, overlays: &[PathBuf]) -> Result<Config, ConfigErrors> {
    let text = read_text(path)?;
    let texts = overlays.iter().map(|file| read_text(file)).collect::<Result<Vec<_>, _>>()?;
    let mut ctx = Ctx::new(&path.to_string_lossy(), &text);
    ctx.overlays
        .extend(overlays.iter().zip(&texts).map(|(file, text)| Ctx::new(&file.to_string_lossy(), text)));
    read_file(ctx, &|name| std::env::var(name).ok())
}

/// Reads the text of the file `file_name`. Relative paths are resolved against its directory. Included files
/// are not opened. Environment variables come from the process.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse(text: &str, file_name: &str) -> Result<Config, ConfigErrors> {
    parse_with_env(text, file_name, &|name| std::env::var(name).ok())
}

/// Like `parse`, with the given environment variables.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_with_env(
    text: &str,
    file_name: &str,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<Config, ConfigErrors> {
    read_file(Ctx::new(file_name, text), env)
}

fn read_file(ctx: Ctx<'_>, env: &dyn Fn(&str) -> Option<String>) -> Result<Config, ConfigErrors> {
    let root = ctx.parse();
    let mut config = Section::open(&ctx, &root, "").read(|s| read(s, env));
    config.file = (!ctx.file.is_empty()).then(|| PathBuf::from(&*ctx.file));
    let marks = ctx.finish()?;
    config.empty_retentions = crate::storage::empty_retentions(&root, "");
    if config.file.is_some() {
        config.own_settings =
            CLUSTER_SETTINGS.iter().filter(|s| s.is_in(&root, &config)).map(|s| s.name).collect();
    }
    config.redacted = redacted_yaml::render(&root, &config, &marks.secrets);
    config.koios_keys = crate::config_changes::koios_keys(&root, &marks.secrets);
    config.cluster_part = Arc::new(ClusterPart::of(&root, &config, &marks));
    Ok(config)
}

fn read(s: &mut Section<'_>, env: &dyn Fn(&str) -> Option<String>) -> Config {
    let global = s.nested("global", |s| GlobalConfig::read(s, env)).unwrap_or_default();
    let scheme = global.name_scheme;
    Config {
        file: None,
        runtime: s.nested("runtime", RuntimeConfig::read).unwrap_or_default(),
        rule_files: patterns(s, "rule_files"),
        scrape_config_files: patterns(s, "scrape_config_files"),
        scrape_configs: scrape::jobs(s, &global),
        alerting: s.nested("alerting", |a| AlertingConfig::read(a, scheme)).unwrap_or_default(),
        remote_write: remote::writers(s, scheme),
        remote_read: remote::readers(s),
        otlp: s.nested("otlp", OtlpConfig::read).unwrap_or_default(),
        storage: s.nested("storage", StorageConfig::read).unwrap_or_default(),
        tracing: s.nested("tracing", TracingConfig::read),
        koios: s.nested("koios", KoiosSection::read).unwrap_or_default(),
        global,
        tenant_limits: Vec::new(),
        own_settings: BTreeSet::new(),
        local_settings: BTreeSet::new(),
        redacted: String::new(),
        redacted_includes: String::new(),
        cluster_part: Arc::default(),
        koios_keys: BTreeMap::new(),
        empty_retentions: Vec::new(),
    }
}

fn patterns(s: &mut Section<'_>, name: &'static str) -> Vec<PathBuf> {
    let mut out = Vec::new();
    for text in s.texts(name) {
        if text.text.is_empty() {
            let cause = format!("an entry of `{name}` is empty");
            s.ctx.error(1104, text.span, cause, "write a path, or remove the `-`");
        } else if glob_outside_name(&text.text) {
            let cause = format!("{:?}: `*` is only allowed in the last path element", text.text);
            s.ctx.error(1312, text.span, cause, "list the directories one by one");
        } else {
            out.push(s.ctx.resolve(&text));
        }
    }
    out
}

fn read_text(path: &Path) -> Result<String, ConfigErrors> {
    let text = match fs::metadata(path).map(|file| file.len()) {
        Ok(size) if size > FILE_MAX => Err(format!("the file has {size} bytes, the limit is {FILE_MAX}")),
        _ => koios_model::read_text(path).map_err(|e| e.to_string()),
    };
    let unreadable = |why| {
        ConfigError {
        number: 1008,
        location: whole_file(path),
        cause: format!("cannot read {}: {why}", path.display()),
        fix: "check the path, its permissions, and that it is a text file (UTF-8, or UTF-16 with a byte order mark)".into(),
        related: None,
    }
    };
    text.map_err(|why| ConfigErrors(vec![unreadable(why)]))
}

fn whole_file(path: &Path) -> SourceLocation {
    SourceLocation { file: path.to_string_lossy().into(), ..SourceLocation::default() }
}

/// Adds the jobs of the files that `scrape_config_files` names.
fn include(config: &mut Config) -> Result<(), ConfigErrors> {
    let mut errors = Vec::new();
    let mut owner: HashMap<String, PathBuf> = HashMap::new();
    for job in &config.scrape_configs {
        owner.insert(job.job_name.clone(), config.file.clone().unwrap_or_default());
    }
    for file in expand_globs(&config.scrape_config_files) {
        match include_one(&file, &config.global) {
            Err(found) => errors.extend(found.0),
            Ok((jobs, shared, redacted)) => {
                config.redacted_includes += &redacted;
                Arc::make_mut(&mut config.cluster_part).jobs.extend(shared);
                for job in jobs {
                    if let Some(first) = owner.insert(job.job_name.clone(), file.clone()) {
                        errors.push(duplicate_across(&job.job_name, &file, &first));
                    }
                    config.scrape_configs.push(job);
                }
            }
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
}

/// Also returns the jobs as they are shown.
fn include_one(
    file: &Path,
    global: &GlobalConfig,
) -> Result<(Vec<ScrapeConfig>, Vec<SharedJob>, String), ConfigErrors> {
    let text = read_text(file)?;
    let ctx = Ctx::new(&file.to_string_lossy(), &text);
    let root = ctx.parse();
    let jobs = Section::open(&ctx, &root, "").read(|s| scrape::jobs(s, global));
    let marks = ctx.finish()?;
    let (shared, redacted) =
        (cluster_part::jobs(&root, &jobs, &marks), redacted_yaml::render_jobs(&root, &jobs, &marks.secrets));
    Ok((jobs, shared, redacted))
}

fn duplicate_across(job: &str, second: &Path, first: &Path) -> ConfigError {
    let note = format!("job {job:?} is first defined here");
    ConfigError {
        number: 1301,
        location: whole_file(second),
        cause: format!("job {job:?} is defined in two files"),
        fix: "rename one of them".into(),
        related: Some(RelatedLocation { location: whole_file(first), note }),
    }
}
