//! Files with state that can be made again: a magic text, little-endian fields, and a checksum of both.
//!
//! They are not synced. One that is damaged counts as missing.

use std::path::Path;

use koios_model::atomic_file::{AtomicWriteError, write_unsynced};
use xxhash_rust::xxh3::xxh3_64;

/// Writes `content`, which begins with its magic text.
pub(crate) fn write(path: &Path, mut content: Vec<u8>) -> Result<(), AtomicWriteError> {
    content.extend(xxh3_64(&content).to_le_bytes());
    write_unsynced(path, &content)
}

/// The content after the magic text; `None` when the file is missing, damaged or too large.
pub(crate) fn read(path: &Path, magic: &[u8], bytes_max: u64) -> Option<Vec<u8>> {
    std::fs::metadata(path).ok().filter(|file| file.len() <= bytes_max)?;
    let bytes = std::fs::read(path).ok()?;
    let (content, sum) = bytes.split_last_chunk()?;
    content.strip_prefix(magic).filter(|_| xxh3_64(content) == u64::from_le_bytes(*sum)).map(<[u8]>::to_vec)
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend(bytes);
}

pub(crate) fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?);
    rest.split_off(..len as usize)
}

pub(crate) fn take_u64(rest: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*rest.split_off(..8)?.first_chunk()?))
}
