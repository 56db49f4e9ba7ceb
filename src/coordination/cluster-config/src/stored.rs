//! Saves the cluster's configuration on a node without a configuration file.
//!
//! The directory `cluster/configuration` below the storage path contains `content.json` (the configuration as
//! received), `followed.json` (its origin), and below `files` the files that it refers to, where the jobs
//! read them. Only the owner can read them. Each file is replaced atomically. The functions block.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Component, Path, PathBuf};

use koios_cluster::view::configuration::Followed;
use koios_config::Config;
use koios_model::atomic_file::AtomicFile;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use crate::content::ConfigurationContent;

/// Why the saved configuration cannot be read, written or used.
#[derive(Debug, thiserror::Error)]
pub enum StoredError {
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error(transparent)]
    Invalid(#[from] koios_config::ConfigErrors),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Origin of the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationOrigin {
    /// The nodes that have it as a file.
    pub followed: Followed,
    /// The node that sent it.
    pub from: String,
    /// The revision that this node reported.
    pub revision: String,
}

/// The directory with the saved configuration.
pub struct ConfigurationDir(PathBuf);

impl ConfigurationDir {
    /// The directory below a storage path.
    pub fn below(storage: &Path) -> Self {
        Self(storage.join("cluster").join("configuration"))
    }

    /// Reads the saved configuration. `None` if there is none.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn load(&self) -> Result<Option<(ConfigurationContent, ConfigurationOrigin)>, StoredError> {
        let Some(content) = self.read("content.json")? else { return Ok(None) };
        Ok(Some((content, self.read("followed.json")?.unwrap_or_default())))
    }

    fn read<T: for<'de> Deserialize<'de>>(&self, name: &str) -> Result<Option<T>, StoredError> {
        let path = self.0.join(name);
        match fs::read(&path) {
            Ok(text) => {
                serde_json::from_slice(&text).map(Some).map_err(|e| StoredError::File(path, e.into()))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(StoredError::File(path, e)),
        }
    }

    /// Saves a configuration, and its files where `config` expects them.
    ///
    /// # Errors
    /// If a file cannot be written. Some files may have been replaced then; the next successful call replaces
    /// all of them.
    pub fn save(&self, content: &ConfigurationContent) -> Result<(), StoredError> {
        let write = || -> io::Result<()> {
            let mut present = BTreeSet::new();
            for file in &content.files {
                let path = self.local_path(&file.dir.join(&file.name));
                // Security: a name from the network must be a plain file name in one directory.
                let mut parts = Path::new(&file.name).components();
                if !matches!((parts.next(), parts.next()), (Some(Component::Normal(_)), None)) {
                    return Err(io::Error::other(format!("{:?} is not a valid file name", file.name)));
                }
                if fs::read(&path).ok().as_ref() != Some(&file.bytes) {
                    self.write(&path, &file.bytes)?;
                }
                present.insert(path);
            }
            self.write(&self.0.join("content.json"), &serde_json::to_vec(content)?)?;
            self.remove_others(&present)
        };
        write().map_err(|e| StoredError::File(self.0.clone(), e))
    }

    /// Saves the origin.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn save_origin(&self, origin: &ConfigurationOrigin) -> Result<(), StoredError> {
        let text = serde_json::to_vec(origin).map_err(io::Error::from)?;
        self.write(&self.0.join("followed.json"), &text).map_err(|e| StoredError::File(self.0.clone(), e))
    }

    /// Deletes the saved configuration, because the node has its own file now.
    pub fn remove(&self) {
        match fs::remove_dir_all(&self.0) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(
                    dir = %self.0.display(),
                    err = %e,
                    "cannot delete the saved configuration of the cluster"
                );
            }
            _ => {}
        }
    }

    /// Parses the configuration and redirects its file paths to this directory.
    ///
    /// # Errors
    /// All errors that this version finds in it.
    pub fn config(&self, content: &ConfigurationContent) -> Result<Config, StoredError> {
        let mut config = koios_config::parse(&content.text, "")?;
        config.koios.security.paths_mut().into_iter().for_each(|path| *path = self.local_path(path));
        let of_queues = config.remote_write.iter_mut().flat_map(|queue| queue.paths_mut());
        let of_remotes = config.remote_read.iter_mut().flat_map(|remote| remote.paths_mut());
        of_queues.chain(of_remotes).for_each(|path| *path = self.local_path(path));
        config
            .tracing
            .iter_mut()
            .flat_map(|tracing| tracing.paths_mut())
            .for_each(|path| *path = self.local_path(path));
        let sets = config.alerting.alertmanagers.iter_mut().map(|set| &mut set.targets);
        for job in config.scrape_configs.iter_mut().chain(sets) {
            job.replace_paths(&mut |path| self.local_path(path));
            // Directories are watched from now on, including empty ones.
            for dir in job.paths().iter().filter_map(|p| p.parent()) {
                DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            }
        }
        Ok(config)
    }

    /// The local path of a file that the configuration calls `path`. Files of one directory stay in one
    /// directory, so that glob patterns work.
    fn local_path(&self, path: &Path) -> PathBuf {
        let dir = path.parent().unwrap_or(Path::new(""));
        let dir = format!("{:016x}", xxh64(dir.to_string_lossy().as_bytes(), 0));
        self.0.join("files").join(dir).join(path.file_name().unwrap_or_default())
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let dir = path.parent().unwrap_or(&self.0);
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        // Not in the same directory, because glob patterns would match the temporary file.
        Ok(AtomicFile::new(path).temporary(self.0.join("new.tmp")).private().write(bytes)?)
    }

    fn remove_others(&self, present: &BTreeSet<PathBuf>) -> io::Result<()> {
        let Ok(dirs) = fs::read_dir(self.0.join("files")) else { return Ok(()) };
        for dir in dirs {
            for file in fs::read_dir(dir?.path())? {
                let path = file?.path();
                if !present.contains(&path) {
                    fs::remove_file(path)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::content::CopiedFile;

    #[test]
    fn files_lie_where_the_jobs_look_and_only_the_owner_reads_them() {
        let (there, here) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let text = "scrape_configs: [{job_name: a, file_sd_configs: [{files: ['t/*.json']}], basic_auth: {username: u, password_file: pw}}]";
        fs::create_dir(there.path().join("t")).unwrap();
        fs::write(there.path().join("t/1.json"), "[]").unwrap();
        fs::write(there.path().join("pw"), "hidden").unwrap();
        let config = koios_config::parse(text, &there.path().join("p.yml").to_string_lossy()).unwrap();
        let kept = ConfigurationDir::below(here.path());
        let content = ConfigurationContent::of(&config, 1, true);
        kept.save(&content).unwrap();
        let paths = kept.config(&content).unwrap().scrape_configs[0].paths();
        assert_eq!(koios_config::expand_globs(&paths).len(), 2);
        assert_eq!(fs::read_to_string(&paths[1]).unwrap(), "hidden");
        let mode = |p: &Path| fs::metadata(p).unwrap().permissions().mode() & 0o777;
        assert_eq!(
            (mode(&paths[1]), mode(&kept.0), mode(&kept.0.join("content.json"))),
            (0o600, 0o700, 0o600)
        );
        fs::remove_file(there.path().join("t/1.json")).unwrap();
        let without = ConfigurationContent::of(&config, 1, true);
        kept.save(&without).unwrap();
        assert_eq!(koios_config::expand_globs(&paths[..1]).len(), 0, "a file that is gone is gone here too");
        assert!(kept.load().unwrap().unwrap().0 == without);
        kept.remove();
        assert!(kept.load().unwrap().is_none());
    }

    #[test]
    fn a_name_that_leads_elsewhere_is_refused() {
        let here = tempfile::tempdir().unwrap();
        let config = koios_config::parse("", "").unwrap();
        for name in ["../x", "a/b", "..", "", "/etc/x"] {
            let mut content = ConfigurationContent::of(&config, 1, true);
            content.files = vec![CopiedFile { dir: "t".into(), name: name.into(), bytes: vec![1] }];
            assert!(ConfigurationDir::below(here.path()).save(&content).is_err(), "{name}");
        }
    }
}
