//! The whole configuration: reading a file, the files it includes, and the checks that span sections.

use std::collections::HashMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_model::Labels;

use crate::alerting::AlertingConfig;
use crate::cluster_part::{self, ClusterPart, SharedJob};
use crate::error::{ConfigError, ConfigErrors, RelatedLocation, SourceLocation};
use crate::glob::expand_globs;
use crate::global::GlobalConfig;
use crate::koios_section::KoiosSection;
use crate::reader::old_keys;
use crate::reader::section_reader::{Ctx, Section};
use crate::reader::yaml;
use crate::reader::yaml::{YamlNode, YamlSpan};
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
    /// The text as read. It contains secrets, so it must never be shown.
    source_text: Hidden,
    redacted: String,
    cluster_part: Arc<ClusterPart>,
    renamed_keys: Vec<String>,
}

/// A text that `Debug` does not show.
#[derive(Clone, Default, PartialEq)]
struct Hidden(String);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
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

    /// The part that belongs to the cluster and not to one node.
    pub fn cluster_part(&self) -> &ClusterPart {
        &self.cluster_part
    }

    /// One message for each key that is written with its old name.
    pub fn renamed_keys(&self) -> &[String] {
        &self.renamed_keys
    }

    /// The text as read. It contains secrets. Use it only to compute a hash that detects changes.
    pub fn source_text(&self) -> &str {
        &self.source_text.0
    }

    /// Out-of-order time window, milliseconds. `storage.tsdb` takes precedence over `koios.storage`.
    pub fn out_of_order_window_ms(&self) -> i64 {
        self.storage.tsdb.out_of_order_time_window_ms.unwrap_or(self.koios.storage.out_of_order_window_ms)
    }

    /// Age at which local data is deleted, milliseconds. `storage.tsdb` takes precedence over
    /// `koios.storage`.
    pub fn retention_ms(&self) -> i64 {
        self.storage.tsdb.retention_time_ms.unwrap_or(self.koios.storage.retention_ms)
    }
}

/// Reads a file and the files it includes.
///
/// # Errors
/// All mistakes in the file and in included files, or the reason why a file cannot be read.
pub fn load(path: impl AsRef<Path>) -> Result<Config, ConfigErrors> {
    let path = path.as_ref();
    let text = read_text(path).map_err(|e| ConfigErrors(vec![unreadable(path, &e)]))?;
    let mut config = parse(&text, &path.to_string_lossy())?;
    include(&mut config)?;
    Ok(config)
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
    let ctx = Ctx::new(file_name, text, env);
    let mut root = match yaml::parse(text) {
        Ok(root) => root,
        Err(fault) => {
            ctx.fault(*fault);
            YamlNode::null(YamlSpan { line: 1, column: 1, len: 1 })
        }
    };
    let renamed_keys = old_keys::rename(&mut root);
    let mut config = {
        let section = Section::open(&ctx, &root, "");
        read(section)
    };
    let paths = ctx.paths();
    let (errors, secrets) = ctx.finish();
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    config.file = (!file_name.is_empty()).then(|| PathBuf::from(file_name));
    config.renamed_keys = renamed_keys;
    config.source_text = Hidden(text.to_owned());
    config.redacted = redacted_yaml::render(&root, &config, &secrets);
    config.cluster_part = Arc::new(ClusterPart::of(&root, &config, &cluster_part::Marks { secrets, paths }));
    Ok(config)
}

fn read(mut s: Section<'_>) -> Config {
    let global = s.section("global").map(GlobalConfig::read).unwrap_or_default();
    let scheme = global.name_scheme;
    let config = Config {
        file: None,
        runtime: s.section("runtime").map(RuntimeConfig::read).unwrap_or_default(),
        rule_files: patterns(&mut s, "rule_files"),
        scrape_config_files: patterns(&mut s, "scrape_config_files"),
        scrape_configs: scrape::jobs(&mut s, &global),
        alerting: s.section("alerting").map(|a| AlertingConfig::read(a, scheme)).unwrap_or_default(),
        remote_write: remote::writers(&mut s, scheme),
        remote_read: remote::readers(&mut s),
        otlp: s.section("otlp").map(OtlpConfig::read).unwrap_or_default(),
        storage: s.section("storage").map(StorageConfig::read).unwrap_or_default(),
        tracing: s.section("tracing").map(TracingConfig::read),
        koios: s.section("koios").map(KoiosSection::read).unwrap_or_default(),
        global,
        source_text: Hidden::default(),
        redacted: String::new(),
        cluster_part: Arc::default(),
        renamed_keys: Vec::new(),
    };
    s.finish();
    config
}

fn patterns(s: &mut Section<'_>, name: &'static str) -> Vec<PathBuf> {
    let mut out = Vec::new();
    for text in s.texts(name) {
        if text.text.is_empty() {
            s.ctx.error(
                1104,
                text.span,
                format!("an entry of `{name}` is empty"),
                "write a path, or remove the `-`",
            );
        } else if glob_outside_name(&text.text) {
            let cause = format!("{:?}: `*` is only allowed in the last path element", text.text);
            s.ctx.error(1312, text.span, cause, "list the directories one by one");
        } else {
            out.push(s.ctx.resolve(&text));
        }
    }
    out
}

fn read_text(path: &Path) -> Result<String, String> {
    let size = fs::metadata(path).map_err(|e| e.to_string())?.len();
    if size > FILE_MAX {
        return Err(format!("the file has {size} bytes, the limit is {FILE_MAX}"));
    }
    Ok(koios_model::read_text(path)?)
}

fn unreadable(path: &Path, why: &str) -> ConfigError {
    let file = path.to_string_lossy();
    ConfigError {
        number: 1008,
        place: SourceLocation { file: (&*file).into(), line: 0, column: 0, len: 0, text: String::new() },
        cause: format!("cannot read {file}: {why}"),
        fix: "check the path, its permissions, and that it is a text file (UTF-8 or UTF-16)".into(),
        related: None,
    }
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
            Ok((jobs, shared)) => {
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

fn include_one(
    file: &Path,
    global: &GlobalConfig,
) -> Result<(Vec<ScrapeConfig>, Vec<SharedJob>), ConfigErrors> {
    let text = read_text(file).map_err(|e| ConfigErrors(vec![unreadable(file, &e)]))?;
    let name = file.to_string_lossy();
    let ctx = Ctx::new(&name, &text, &|_| None);
    let root = yaml::parse(&text).unwrap_or_else(|fault| {
        ctx.fault(*fault);
        YamlNode::null(YamlSpan { line: 1, column: 1, len: 1 })
    });
    let mut s = Section::open(&ctx, &root, "");
    let jobs = scrape::jobs(&mut s, global);
    s.finish();
    let paths = ctx.paths();
    let (errors, secrets) = ctx.finish();
    let shared = cluster_part::jobs(&root, &jobs, &cluster_part::Marks { secrets, paths });
    if errors.is_empty() { Ok((jobs, shared)) } else { Err(ConfigErrors(errors)) }
}

fn duplicate_across(job: &str, second: &Path, first: &Path) -> ConfigError {
    let place = |path: &Path| SourceLocation {
        file: (&*path.to_string_lossy()).into(),
        line: 0,
        column: 0,
        len: 0,
        text: String::new(),
    };
    ConfigError {
        number: 1301,
        place: place(second),
        cause: format!("job {job:?} is defined in two files"),
        fix: "rename one of them".into(),
        related: Some(RelatedLocation {
            place: place(first),
            note: format!("job {job:?} is first defined here"),
        }),
    }
}
