//! Bounds-checked decoding of the block formats: big-endian integers, varints, length-prefixed strings.
//!
//! Invariant: every method either moves forward within its bytes or returns a `BlockError` with the position.

use koios_chunk::varint;

use crate::crc::{Crc, crc32c};
use crate::error::BlockError;
use crate::mmap::{FileBytes, WINDOW_BYTES};

/// The longest length before a chunk or a series, bytes. That allows 32 GiB, and no entry with its checksum is shorter.
pub(crate) const LENGTH_BYTES_MAX: u64 = 5;

/// Decodes a part of a file from front to back.
#[derive(Clone, Copy)]
pub(crate) struct BlockDecoder<'a> {
    rest: &'a [u8],
    file: &'a str,
    /// Offset in the file after the last byte of `rest`.
    end: u64,
}

impl<'a> BlockDecoder<'a> {
    /// Starts at byte `offset` of `bytes`.
    pub(crate) fn new(bytes: &'a [u8], file: &'a str, offset: u64) -> Result<Self, BlockError> {
        let rest = usize::try_from(offset).ok().and_then(|start| bytes.get(start..));
        let rest = rest.ok_or_else(|| damaged(file, offset, "points past the end of the file"))?;
        Ok(Self { rest, file, end: bytes.len() as u64 })
    }

    /// Reads at most `len` bytes of a file from `offset` on.
    #[inline]
    pub(crate) fn part(
        bytes: &'a FileBytes,
        file: &'a str,
        offset: u64,
        len: u64,
    ) -> Result<Self, BlockError> {
        let end = offset.saturating_add(len).min(bytes.len() as u64);
        let rest = usize::try_from(offset).ok().and_then(|start| bytes.get(start..end as usize));
        let rest = rest.ok_or_else(|| damaged(file, offset, "points past the end of the file"))?;
        Ok(Self { rest, file, end })
    }

    /// Reads the length at `offset`, a uvarint. Returns it with a decoder of that many bytes after it, and `more`.
    #[inline]
    pub(crate) fn after_length(
        bytes: &'a FileBytes,
        file: &'a str,
        offset: u64,
        more: u64,
    ) -> Result<(usize, Self), BlockError> {
        let mut d = Self::part(bytes, file, offset, LENGTH_BYTES_MAX)?;
        let len = d.uvarint()?;
        Ok((len as usize, Self::part(bytes, file, d.offset(), len + more)?))
    }

    /// The same for a length of 32 bits, and a checksum.
    fn after_length_u32(
        bytes: &'a FileBytes,
        file: &'a str,
        offset: u64,
    ) -> Result<(usize, Self), BlockError> {
        let mut d = Self::part(bytes, file, offset, 4)?;
        let len = d.be32()?;
        Ok((len as usize, Self::part(bytes, file, d.offset(), u64::from(len) + 4)?))
    }

    /// Opens a section with the layout `u32 length, content, u32 crc of the content`.
    pub(crate) fn framed_u32(bytes: &'a FileBytes, file: &'a str, offset: u64) -> Result<Self, BlockError> {
        let (len, d) = Self::after_length_u32(bytes, file, offset)?;
        d.checked_content(len)
    }

    /// Like `framed_u32`, for large sections. Releases their pages from memory after the checksum.
    pub(crate) fn section(bytes: &'a FileBytes, file: &'a str, offset: u64) -> Result<Self, BlockError> {
        let (len, mut d) = Self::after_length_u32(bytes, file, offset)?;
        let at = d.offset();
        let content = d.take(len)?;
        let (mut crc, mut behind) = (Crc::new(), bytes.page_releaser(at));
        let mut end = at;
        for window in content.chunks(WINDOW_BYTES as usize) {
            crc.update(window);
            end += window.len() as u64;
            behind.passed(end);
        }
        if d.be32()? != crc.finish() {
            return Err(damaged(file, at, "checksum does not match"));
        }
        Ok(Self { rest: content, file, end: at + len as u64 })
    }

    /// Opens a section with the layout `uvarint length, content, u32 crc of the content`.
    pub(crate) fn framed_uvarint(
        bytes: &'a FileBytes,
        file: &'a str,
        offset: u64,
    ) -> Result<Self, BlockError> {
        let (len, d) = Self::after_length(bytes, file, offset, 4)?;
        d.checked_content(len)
    }

    fn checked_content(mut self, len: usize) -> Result<Self, BlockError> {
        let at = self.offset();
        let content = self.take(len)?;
        if self.be32()? != crc32c(content) {
            return Err(damaged(self.file, at, "checksum does not match"));
        }
        Ok(Self { rest: content, file: self.file, end: at + len as u64 })
    }

    pub(crate) fn damaged(&self, what: &'static str) -> BlockError {
        damaged(self.file, self.offset(), what)
    }

    pub(crate) fn offset(&self) -> u64 {
        self.end - self.rest.len() as u64
    }

    /// Offset in the file after the last byte that it reads.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn take(&mut self, n: usize) -> Result<&'a [u8], BlockError> {
        self.rest.split_off(..n).ok_or_else(|| self.damaged("ends too early"))
    }

    pub(crate) fn u8(&mut self) -> Result<u8, BlockError> {
        Ok(self.take(1)?[0])
    }

    pub(crate) fn be32(&mut self) -> Result<u32, BlockError> {
        let b = self.take(4)?;
        Ok(u32::from_be_bytes([b[0], b[1], b[2], b[3]]))
    }

    pub(crate) fn be64(&mut self) -> Result<u64, BlockError> {
        Ok((u64::from(self.be32()?) << 32) | u64::from(self.be32()?))
    }

    #[inline]
    pub(crate) fn uvarint(&mut self) -> Result<u64, BlockError> {
        varint::get_uvarint(&mut self.rest).ok_or_else(|| self.damaged("not a varint"))
    }

    #[inline]
    pub(crate) fn skip_uvarints(&mut self, count: u64) -> Result<(), BlockError> {
        varint::skip_uvarints(&mut self.rest, count).ok_or_else(|| self.damaged("not a varint"))
    }

    pub(crate) fn varint(&mut self) -> Result<i64, BlockError> {
        self.uvarint().map(varint::unzigzag)
    }

    /// Length-prefixed bytes.
    #[inline]
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], BlockError> {
        let len = usize::try_from(self.uvarint()?).map_err(|_| self.damaged("length does not fit"))?;
        self.take(len)
    }

    /// Skips length-prefixed texts.
    #[inline]
    pub(crate) fn skip_texts(&mut self, count: usize) -> Result<(), BlockError> {
        let skip = |mut rest: &'a [u8], _| {
            let len = usize::try_from(varint::get_uvarint(&mut rest)?).ok()?;
            rest.get(len..)
        };
        self.rest = (0..count).try_fold(self.rest, skip).ok_or_else(|| self.damaged("ends too early"))?;
        Ok(())
    }

    /// A length-prefixed UTF-8 text.
    #[inline]
    pub(crate) fn text(&mut self) -> Result<&'a str, BlockError> {
        let at = self.offset();
        std::str::from_utf8(self.bytes()?).map_err(|_| damaged(self.file, at, "text is not UTF-8"))
    }
}

pub(crate) fn damaged(file: &str, offset: u64, what: &'static str) -> BlockError {
    BlockError::Damaged { file: file.to_owned(), offset, what }
}
