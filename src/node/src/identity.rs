//! The identity of this node in this start, and the lock that keeps other processes out of its storage directory.

use std::fs::File;

use koios_cluster::join::identity::{Generation, given_name, next_generation, node_name, replace_file};
use koios_model::Clock;
use koios_store::disk_cache::make_room_before_start;

use crate::settings::Settings;

/// Name, generation, and the lock on the storage directory.
pub struct Identity {
    pub name: String,
    pub generation: Generation,
    _lock: File,
}

impl Identity {
    /// Locks the storage directory and takes the next generation.
    ///
    /// # Errors
    /// What failed, where, and how to fix it.
    pub fn acquire(settings: &Settings, clock: &dyn Clock) -> Result<Self, String> {
        let dir = &settings.args.storage_path;
        let fail = |e: std::io::Error| {
            format!("--storage.path {}: {e}. Use a directory that this user can write to", dir.display())
        };
        std::fs::create_dir_all(dir).map_err(fail)?;
        let lock = File::create(dir.join("lock")).map_err(fail)?;
        lock.try_lock().map_err(|_| {
            format!(
                "{} is in use by another Koios process. Stop it, or set another --storage.path",
                dir.display()
            )
        })?;
        // What was fetched from the object store must not keep the node from writing its own files.
        if make_room_before_start(&dir.join("cache")) > 0 {
            eprintln!("koios: the disk is almost full; removed fetched blocks from {}/cache", dir.display());
        }
        let state = dir.join("cluster");
        let name = match &settings.node_name {
            Some(name) => given_name(&state, name).map_err(|e| e.to_string())?,
            None => node_name(&state).map_err(|e| e.to_string())?,
        };
        let generation = next_generation(&state, clock).map_err(|e| e.to_string())?;
        Ok(Self { name, generation, _lock: lock })
    }

    /// Identifier of the WAL, stored next to it. It changes if the disk is lost. The WAL must be open.
    ///
    /// # Errors
    /// If it can neither be read nor written.
    pub fn log_id(&self, settings: &Settings) -> Result<String, String> {
        let path = settings.args.storage_path.join("head").join("log-id");
        match std::fs::read_to_string(&path) {
            Ok(text) if !text.trim().is_empty() => return Ok(text.trim().to_owned()),
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(format!("{}: {e}", path.display()));
            }
            _ => {}
        }
        // Generations of a node name always increase, even without a disk, because they start with the clock.
        let id = self.generation.value.to_string();
        replace_file(&path, &id).map_err(|e| e.to_string())?;
        Ok(id)
    }
}
