//! The reads, writes and removals of the steps. A write syncs its directory, and with it the removals before.

use std::io::{self, ErrorKind};
use std::path::Path;

use koios_cluster::join::identity::replace_file;
use serde_json::Value;

use crate::MigrationError;

fn unless_missing<T: Default>(path: &Path, result: io::Result<T>) -> Result<T, MigrationError> {
    match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result.map_err(|source| MigrationError::File { path: path.to_owned(), source }),
    }
}

/// Empty without the file. Damaged bytes are left to the parser of the text.
pub fn read(path: &Path) -> Result<String, MigrationError> {
    Ok(String::from_utf8_lossy(&unless_missing(path, std::fs::read(path))?).into_owned())
}

pub fn write(path: &Path, text: &str) -> Result<(), MigrationError> {
    Ok(replace_file(path, text)?)
}

pub fn remove(path: &Path) -> Result<(), MigrationError> {
    unless_missing(path, std::fs::remove_file(path))
}

/// Converts a JSON file in place. A damaged one stays as it is, and its reader reports it.
pub fn update_json(path: &Path, convert: fn(&mut Value) -> Option<()>) -> Result<(), MigrationError> {
    let Ok(old) = serde_json::from_str::<Value>(&read(path)?) else { return Ok(()) };
    let mut new = old.clone();
    if convert(&mut new).is_some() && new != old { write(path, &new.to_string()) } else { Ok(()) }
}

/// Sets a field that is missing or null. `None` if `object` is none.
pub fn fill(object: &mut Value, field: &str, value: Value) -> Option<()> {
    let present = object.as_object_mut()?.entry(field).or_insert(Value::Null);
    if present.is_null() {
        *present = value;
    }
    Some(())
}
