//! Reloads the Prometheus when its configuration or its rule files change, like the reloader of Thanos' sidecar.
//!
//! The files are compared by content, so a swapped symbolic link counts. A change is applied when the files have been
//! the same for two rounds, because an editor may be writing them. The configuration can be written to another file
//! first, decompressed and with `$(NAME)` replaced; that does not wait for the Prometheus, which needs the file to start.
//! What fails is tried again until it works. Bounds: `ENTRIES_MAX` entries of rule directories, `CONFIG_BYTES_MAX`.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use koios_config::digest_files;
use koios_model::atomic_file::AtomicFile;
use koios_model::decode_text;
use koios_model::duration::parse_duration;
use rustix::process::{Pid, Signal, kill_process};

use crate::error::ReloadError;
use crate::prometheus_client::PrometheusClient;

/// Time between two looks at the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the Prometheus has to act on a signal before it is asked for the result.
const SIGNAL_TIME: Duration = Duration::from_secs(1);
const ENTRIES_MAX: usize = 20_000;
/// Maximum size of the configuration after decompression, bytes.
const CONFIG_BYTES_MAX: u64 = 64 << 20;
const GZIP_START: [u8; 3] = [0x1f, 0x8b, 8];
/// Linux cuts the name of a process to this many bytes.
const PROCESS_NAME_BYTES: usize = 15;

/// Flags of the reloader, with the names of Thanos.
#[derive(Args, Clone, Debug, Default)]
pub struct ReloaderArgs {
    /// Configuration file of the Prometheus. The sidecar reloads the Prometheus when it changes.
    #[arg(long = "reloader.config-file", value_name = "FILE", requires = "prometheus_url")]
    reloader_config: Option<PathBuf>,
    /// Write that file here, decompressed and with each $(NAME) replaced by the environment variable.
    #[arg(long = "reloader.config-envsubst-file", value_name = "FILE", requires = "reloader_config")]
    reloader_output: Option<PathBuf>,
    /// Directory with rule files, whose changes reload the Prometheus too. Repeatable.
    #[arg(long = "reloader.rule-dir", value_name = "DIR", requires = "prometheus_url")]
    reloader_rule_dirs: Vec<PathBuf>,
    /// The files are checked every second. With 0s, they are applied only at the start.
    #[arg(long = "reloader.watch-interval", default_value = "3m", value_name = "DURATION", value_parser = parse_duration)]
    reloader_watch_ms: i64,
    /// Time between two attempts of a reload that fails.
    #[arg(long = "reloader.retry-interval", default_value = "5s", value_name = "DURATION", value_parser = parse_duration)]
    reloader_retry_ms: i64,
    /// How to reload: by POST /-/reload, or by SIGHUP.
    #[arg(long = "reloader.method", default_value = "http", value_name = "NAME", value_parser = ["http", "signal"])]
    reloader_method: String,
    /// Name of the process that gets the signal.
    #[arg(long = "reloader.process-name", default_value = "prometheus", value_name = "NAME")]
    reloader_process: String,
}

/// Follows the files of one Prometheus.
#[derive(Clone)]
pub struct Reloader {
    args: Arc<ReloaderArgs>,
    prometheus: Arc<PrometheusClient>,
    /// Digests of the files: in the last round, when the output was written, and when the Prometheus loaded them.
    seen: Option<u64>,
    written: Option<u64>,
    loaded: Option<u64>,
}

impl Reloader {
    /// `None` if the flags name no files.
    pub(crate) fn new(args: &ReloaderArgs, prometheus: Arc<PrometheusClient>) -> Option<Self> {
        let has_files = args.reloader_config.is_some() || !args.reloader_rule_dirs.is_empty();
        has_files.then(|| Self {
            args: Arc::new(args.clone()),
            prometheus,
            seen: None,
            written: None,
            loaded: None,
        })
    }

    /// The time until the next round, after one that has failed or not. `None` if the work is done.
    pub fn pause(&self, has_failed: bool) -> Option<Duration> {
        if has_failed {
            return Some(
                Duration::from_millis(self.args.reloader_retry_ms.unsigned_abs()).max(CHECK_INTERVAL),
            );
        }
        (self.args.reloader_watch_ms > 0 || self.loaded.is_none()).then_some(CHECK_INTERVAL)
    }

    /// Looks at the files, and applies them if they have changed. Returns whether the Prometheus has the newest ones.
    ///
    /// # Errors
    /// Why it has not got them.
    pub async fn run_round(&mut self) -> Result<bool, ReloadError> {
        let args = self.args.clone();
        let digest = Some(blocking(move || Ok(digest_files(&args.files()))).await?);
        let is_settled =
            std::mem::replace(&mut self.seen, digest).is_none_or(|before| Some(before) == digest);
        if !is_settled {
            return Ok(false);
        }
        if self.written != digest {
            let args = self.args.clone();
            blocking(move || args.write_output()).await?;
            (self.written, self.loaded) = (digest, None);
        }
        if self.loaded != digest {
            self.reload().await.map_err(ReloadError::Prometheus)?;
            self.loaded = digest;
            tracing::info!("reloaded the Prometheus");
        }
        Ok(true)
    }

    async fn reload(&self) -> Result<(), String> {
        if self.args.reloader_method != "signal" {
            return self.prometheus.reload().await;
        }
        // The signal ends a Prometheus that is still starting, and such a one does not answer this.
        let runtime_info = || self.prometheus.get("/api/v1/status/runtimeinfo", &[]);
        runtime_info().await?;
        let process = find_process(&self.args.reloader_process)?;
        kill_process(process, Signal::HUP)
            .map_err(|e| format!("cannot send SIGHUP to the Prometheus: {e}"))?;
        tokio::time::sleep(SIGNAL_TIME).await;
        if runtime_info().await?.0["reloadConfigSuccess"] == false {
            return Err("the Prometheus refuses the files; its log says why".to_owned());
        }
        Ok(())
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, ReloadError> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|e| Err(e.to_string())).map_err(ReloadError::Files)
}

impl ReloaderArgs {
    /// The configuration file, and all files below the rule directories.
    fn files(&self) -> Vec<PathBuf> {
        let (mut files, mut dirs) =
            (Vec::from_iter(self.reloader_config.clone()), self.reloader_rule_dirs.clone());
        let mut room = ENTRIES_MAX;
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten().take(room) {
                room -= 1;
                // Kubernetes keeps the versions of a ConfigMap in such directories, and links to their files.
                if !entry.file_name().as_encoded_bytes().starts_with(b"..") {
                    if entry.path().is_dir() { &mut dirs } else { &mut files }.push(entry.path());
                }
            }
        }
        files.sort();
        files
    }

    fn write_output(&self) -> Result<(), String> {
        let Some(source) = &self.reloader_config else { return Ok(()) };
        let named = |why| format!("--reloader.config-file {}: {why}", source.display());
        let text = read_config(source).map_err(named)?;
        let Some(output) = &self.reloader_output else { return Ok(()) };
        let text = koios_objstore::config::expand(&text, &|name| std::env::var(name).ok());
        let text = text.map_err(|e| named(e.to_string()))?;
        AtomicFile::new(output).keep_access().write(text.as_bytes()).map_err(|e| e.to_string())
    }
}

/// The text of a file that may be compressed with gzip, as the Prometheus operator stores it.
fn read_config(path: &Path) -> Result<String, String> {
    let read = |reader: &mut dyn Read| {
        let mut bytes = Vec::new();
        match reader.take(CONFIG_BYTES_MAX + 1).read_to_end(&mut bytes) {
            Ok(length) if length as u64 > CONFIG_BYTES_MAX => {
                Err(format!("it has more than {CONFIG_BYTES_MAX} bytes"))
            }
            Ok(_) => Ok(bytes),
            Err(e) => Err(e.to_string()),
        }
    };
    let mut bytes = read(&mut fs::File::open(path).map_err(|e| e.to_string())?)?;
    if bytes.starts_with(&GZIP_START) {
        bytes = read(&mut flate2::read::MultiGzDecoder::new(&bytes[..]))?;
    }
    decode_text(bytes).map_err(|e| e.to_string())
}

/// The only process with this name.
fn find_process(name: &str) -> Result<Pid, String> {
    let wanted = &name.as_bytes()[..name.len().min(PROCESS_NAME_BYTES)];
    let with_name = |entry: fs::DirEntry| {
        let process = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        (fs::read(entry.path().join("comm")).ok()?.trim_ascii_end() == wanted).then_some(process)
    };
    match Vec::from_iter(fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_name))[..] {
        [process] => Ok(process),
        ref found => Err(format!(
            "{} processes are named {name}, and exactly one must be. Check --reloader.process-name, or use \
             --reloader.method=http",
            found.len()
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn the_output_is_decompressed_and_has_the_values_of_variables() {
        let dir = tempfile::tempdir().unwrap();
        let (source, output) = (dir.path().join("in.gz"), dir.path().join("out.yml"));
        let (reloader_config, reloader_output) = (Some(source.clone()), Some(output.clone()));
        let args = ReloaderArgs { reloader_config, reloader_output, ..ReloaderArgs::default() };
        assert!(args.write_output().unwrap_err().contains("in.gz"));
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(b"a: $(PATH)\nb: ${1}\n").unwrap();
        fs::write(&source, packed.finish().unwrap()).unwrap();
        args.write_output().unwrap();
        let want = format!("a: {}\nb: ${{1}}\n", std::env::var("PATH").unwrap());
        assert_eq!(fs::read_to_string(&output).unwrap(), want);
        let anchors = format!("# $(IN_A_COMMENT)\nb: &b [1]\nc:\n{}", "- *b\n".repeat(200));
        for rest in ["", &anchors, "b: [invalid\n"] {
            fs::write(&source, format!("{rest}a: $(NOT_SET_ANYWHERE)")).unwrap();
            let why = args.write_output().unwrap_err();
            assert!(why.contains("in.gz: the environment has no variable NOT_SET_ANYWHERE"), "{why}");
        }
        assert_eq!(fs::read_to_string(&output).unwrap(), want, "the last good one stays");
    }

    #[test]
    fn rule_directories_are_searched_through_links_and_within_a_bound() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("..v1/team")).unwrap();
        fs::write(at("..v1/team/a.yml"), "").unwrap();
        std::os::unix::fs::symlink("..v1/team", at("team")).unwrap();
        let args =
            ReloaderArgs { reloader_rule_dirs: vec![dir.path().to_owned()], ..ReloaderArgs::default() };
        assert_eq!(args.files(), [at("team/a.yml")]);
        ["loop1", "loop2"].iter().for_each(|name| std::os::unix::fs::symlink(".", at(name)).unwrap());
        assert!(args.files().len() <= ENTRIES_MAX);
    }
}
