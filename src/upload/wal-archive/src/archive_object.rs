//! An object of the WAL archive: parts of WAL files of all shards of a node together, so that an upload is
//! one request whatever the number of CPU cores.
//!
//! Format: `KOIOSSHP`, version, three zero bytes, `u32` length of the index, `u32` CRC32C of the index, the
//! index as JSON, then the parts one after the other. Integers are little-endian. Invariant: decoding
//! allocates no memory for the parts beyond the object itself, and a part with a wrong checksum is an error,
//! never data.

use std::collections::BTreeMap;

use koios_block::crc32c;
use koios_node_storage::DataError;
use serde::{Deserialize, Serialize};

use crate::file_key::WalFileKey;

const MAGIC: &[u8; 8] = b"KOIOSSHP";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 20;
/// Most parts per object.
pub const PARTS_MAX: usize = 4096;

/// A part of a WAL file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivePart {
    /// The WAL file from which the bytes are taken.
    pub file: WalFileKey,
    /// Offset in the file, bytes.
    pub offset: u64,
    /// Length, bytes.
    pub bytes: u32,
    /// Whether the file ends with this part.
    pub last: bool,
    /// CRC32C of the content.
    pub crc: u32,
}

impl ArchivePart {
    /// Offset in the file after this part.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(u64::from(self.bytes))
    }
}

/// Index of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveObjectIndex {
    /// External labels of the node. The blocks written from the archive have the same.
    pub external: BTreeMap<String, String>,
    /// Parts in the order of their content.
    pub parts: Vec<ArchivePart>,
    /// Set when the archive is complete with this object: samples acknowledged later are not older than this
    /// time, milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<i64>,
    /// Older samples of the node are in blocks, milliseconds. Not from versions up to 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest: Option<i64>,
    /// Set with `settled` if the archive has all pushed samples, and the next push waits for another object.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idle: bool,
}

/// Joins an index and the bytes that it describes into one object.
pub fn encode(index: &ArchiveObjectIndex, stretches: &[Vec<u8>]) -> Vec<u8> {
    let json = serde_json::to_vec(index).expect("BUG: the index cannot be serialized as JSON");
    let mut out =
        Vec::with_capacity(HEADER_BYTES + json.len() + stretches.iter().map(Vec::len).sum::<usize>());
    out.extend_from_slice(MAGIC);
    out.extend([VERSION, 0, 0, 0]);
    out.extend((json.len() as u32).to_le_bytes());
    out.extend(crc32c(&json).to_le_bytes());
    out.extend(json);
    stretches.iter().for_each(|s| out.extend_from_slice(s));
    out
}

/// Decodes an object.
///
/// # Errors
/// What is wrong with the object.
pub fn decode(bytes: &[u8]) -> Result<(ArchiveObjectIndex, Vec<&[u8]>), DataError> {
    let corrupted = |what: &str| DataError::Corrupted(what.to_owned());
    let (head, rest) =
        bytes.split_first_chunk::<HEADER_BYTES>().ok_or_else(|| corrupted("it is truncated"))?;
    if head[..8] != *MAGIC {
        return Err(corrupted("it is no object of a WAL archive"));
    }
    if head[8] != VERSION {
        return Err(DataError::UnknownVersion(head[8]));
    }
    let number = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let (json, mut data) =
        rest.split_at_checked(number(12) as usize).ok_or_else(|| corrupted("its index is truncated"))?;
    if crc32c(json) != number(16) {
        return Err(corrupted("its index has a wrong checksum"));
    }
    let index: ArchiveObjectIndex = serde_json::from_slice(json)?;
    if index.parts.len() > PARTS_MAX {
        return Err(corrupted("it has too many parts"));
    }
    let mut stretches = Vec::with_capacity(index.parts.len());
    for part in &index.parts {
        let (own, behind) =
            data.split_at_checked(part.bytes as usize).ok_or_else(|| corrupted("a part is truncated"))?;
        if crc32c(own) != part.crc {
            return Err(corrupted("a part has a wrong checksum"));
        }
        stretches.push(own);
        data = behind;
    }
    Ok((index, stretches))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_and_every_cut_and_flip_is_noticed() {
        let stretch = b"123456789".to_vec();
        let file = WalFileKey { shard: 1, checkpoint: false, number: 7 };
        let part = ArchivePart { file, offset: 24, bytes: 9, last: false, crc: crc32c(&stretch) };
        let external = BTreeMap::from([("dc".into(), "a".into())]);
        let index = ArchiveObjectIndex { external, parts: vec![part], ..Default::default() };
        let object = encode(&index, std::slice::from_ref(&stretch));
        let json = r#"{"external":{"dc":"a"},"parts":[{"file":{"shard":1,"checkpoint":false,"number":7},"offset":24,"bytes":9,"last":false,"crc":3808858755}]}"#;
        let mut want = b"KOIOSSHP\x01\0\0\0".to_vec();
        want.extend((json.len() as u32).to_le_bytes());
        want.extend(crc32c(json.as_bytes()).to_le_bytes());
        want.extend(json.as_bytes());
        want.extend(&stretch);
        assert_eq!(object, want);
        assert_eq!(decode(&object).unwrap(), (index.clone(), vec![stretch.as_slice()]));
        let settled =
            encode(&ArchiveObjectIndex { settled: Some(-5), ..index }, std::slice::from_ref(&stretch));
        assert_eq!(decode(&settled).unwrap().0.settled, Some(-5));
        for cut in 0..object.len() {
            assert!(decode(&object[..cut]).is_err(), "cut at {cut}");
        }
        // The three bytes between version and length say nothing.
        for flip in (0..object.len()).filter(|f| !(9..12).contains(f)) {
            let mut bad = object.clone();
            bad[flip] ^= 1;
            assert!(decode(&bad).is_err(), "flip at {flip}");
        }
    }
}
