//! Corrects a frame of the WAL in which one bit is wrong.
//!
//! Values are relative to earlier ones in their segment, so one lost record costs all float samples after it. A CRC is
//! linear: the difference between the stored and the computed checksum depends only on which bits are wrong, and is
//! another one for each single bit.

use koios_block::crc32c;

use super::segment::FRAME_BYTES;

/// CRC-32C, lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// Other damage looks like one bit with a probability of `bits / 2^32`: one in 8,192 at this size, which a scrape of
/// 40,000 series has. Larger records are not corrected.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// The record of a frame that is valid but for one bit of its record or its checksum.
pub(crate) fn corrected_record(frame: &[u8]) -> Option<Vec<u8>> {
    let (head, record) = frame.split_first_chunk::<FRAME_BYTES>()?;
    let (length, stored) =
        (u32::from_le_bytes(*head.first_chunk()?), u32::from_le_bytes(*head.last_chunk()?));
    if record.len() != length as usize || !(1..=RECORD_BYTES_MAX).contains(&record.len()) {
        return None;
    }
    let (difference, mut record) = (stored ^ crc32c(record), record.to_vec());
    if !difference.is_power_of_two() {
        let of_earlier_bit = |d: &u32| Some((d >> 1) ^ ((d & 1) * POLYNOMIAL));
        let mut bits =
            (0..record.len() * 8).rev().zip(std::iter::successors(Some(POLYNOMIAL), of_earlier_bit));
        let (bit, _) = bits.find(|(_, d)| *d == difference)?;
        record[bit / 8] ^= 1 << (bit % 8);
    }
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::segment::put_frame;

    #[test]
    fn any_one_bit_is_corrected_and_no_two() {
        let (record, mut frame) = (b"some samples".to_vec(), Vec::new());
        put_frame(&mut frame, |out| out.extend(&record));
        let flipped = |bits: &[usize]| {
            let mut frame = frame.clone();
            bits.iter().for_each(|bit| frame[bit / 8] ^= 1 << (bit % 8));
            corrected_record(&frame)
        };
        for bit in 32..frame.len() * 8 {
            assert_eq!(flipped(&[bit]).as_ref(), Some(&record), "bit {bit}");
            assert!((0..bit).all(|other| flipped(&[bit, other]).is_none()), "bit {bit}");
        }
    }
}
