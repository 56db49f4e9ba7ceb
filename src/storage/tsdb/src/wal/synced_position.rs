//! `synced`: the position up to which the WAL was synced, in a small file beside it.
//!
//! Without it, a lost end of the WAL looks like a write that a crash interrupted, and a lost newest segment
//! leaves no trace. 28 bytes: segment, offset, oldest time, CRC32C of the 24 bytes before; little-endian. The
//! file is written after each sync and is itself not synced, so it may be behind the WAL, but never ahead of
//! it. Missing or damaged, it counts as "not known".

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use koios_block::crc32c;

/// Name of the file in the directory of the WAL.
const NAME: &str = "synced";
const BYTES: usize = 28;

/// What the file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncedPosition {
    /// Number of the segment that was the newest one.
    pub(crate) segment: u64,
    /// Its length.
    pub(crate) offset: u64,
    /// No sample before this time is in the WAL alone; `i64::MIN` when that is not known.
    pub(crate) oldest: i64,
}

impl SyncedPosition {
    /// Reads the file in the directory of a WAL. `None` when there is none that can be read.
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        let bytes: [u8; BYTES] = std::fs::read(dir.join(NAME)).ok()?.try_into().ok()?;
        let (body, sum) = bytes.split_at(BYTES - 4);
        let number = |at: usize| body[at..].first_chunk().map(|b| u64::from_le_bytes(*b));
        let read = Self { segment: number(0)?, offset: number(8)?, oldest: number(16)? as i64 };
        (sum == crc32c(body).to_le_bytes()).then_some(read)
    }

    fn encode(self) -> [u8; BYTES] {
        let mut out = [0; BYTES];
        for (i, n) in [self.segment, self.offset, self.oldest as u64].into_iter().enumerate() {
            out[i * 8..i * 8 + 8].copy_from_slice(&n.to_le_bytes());
        }
        let sum = crc32c(&out[..BYTES - 4]);
        out[BYTES - 4..].copy_from_slice(&sum.to_le_bytes());
        out
    }
}

/// Writes the file. Opens it once.
#[derive(Debug, Default)]
pub(crate) struct SyncedPositionWriter(Option<File>);

impl SyncedPositionWriter {
    /// Replaces the content.
    ///
    /// # Errors
    /// The error of the operating system.
    pub(crate) fn write(&mut self, dir: &Path, position: SyncedPosition) -> io::Result<()> {
        let file = match self.0.take() {
            Some(file) => file,
            None => OpenOptions::new().write(true).create(true).truncate(false).open(dir.join(NAME))?,
        };
        file.write_all_at(&position.encode(), 0)?;
        self.0 = Some(file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_and_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(SyncedPosition::read(dir.path()), None);
        let mut writer = SyncedPositionWriter::default();
        let first = SyncedPosition { segment: 3, offset: 1 << 20, oldest: -1 };
        writer.write(dir.path(), first).unwrap();
        let bytes = std::fs::read(dir.path().join(NAME)).unwrap();
        assert_eq!(bytes[..8], [3, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!((bytes[10], bytes[16..24].to_vec(), bytes.len()), (16, vec![255; 8], BYTES));
        assert_eq!(SyncedPosition::read(dir.path()), Some(first));
        let next = SyncedPosition { segment: 4, offset: 24, oldest: i64::MIN };
        writer.write(dir.path(), next).unwrap();
        assert_eq!(SyncedPosition::read(dir.path()), Some(next));
        for (at, cut) in [(5, BYTES), (27, BYTES), (0, 11)] {
            let mut bad = std::fs::read(dir.path().join(NAME)).unwrap();
            bad[at] ^= 1;
            std::fs::write(dir.path().join(NAME), &bad[..cut]).unwrap();
            assert_eq!(SyncedPosition::read(dir.path()), None);
            SyncedPositionWriter::default().write(dir.path(), next).unwrap();
        }
    }
}
