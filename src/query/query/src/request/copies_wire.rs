//! The steps of `copies` and their replies as bytes. What a peer sends is checked.

use koios_chunk::{Chunk, Encoding, SeriesChunks, Times};
use koios_model::{BlockId, ReplicaSlot};
use koios_promql::{PushdownRows, WireReader, WireWriter};
use tonic::codegen::Bytes;

use crate::request::copies::{
    CopyAnswer, CopyBits, CopyChunks, CopyKind, CopyList, CopyReply, CopyStep, ListedCopy, ReadForm,
    ReadOrder,
};
use crate::request::copy_groups::{Grouping, RingNode};
use crate::request::copy_summary::{CopyGroups, GroupSummary};
use crate::request::fragment::FragmentResponse;

/// Size of the frames in which a step or a reply travels, bytes.
const FRAME_BYTES: usize = 1 << 20;

/// Cuts a message into frames, each with whether it is the last one.
pub(crate) fn frames(message: Vec<u8>) -> impl Iterator<Item = (Vec<u8>, bool)> {
    let (count, mut message) = (message.len().div_ceil(FRAME_BYTES), message);
    (0..count).map(move |n| match count {
        1 => (std::mem::take(&mut message), true),
        _ => (message[n * FRAME_BYTES..message.len().min((n + 1) * FRAME_BYTES)].to_vec(), n + 1 == count),
    })
}

impl CopyStep {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut w = WireWriter::default();
        match self {
            Self::Find { pushed: None, by_target } => w.0.extend([6, u8::from(*by_target)]),
            Self::Find { pushed: Some(grouping), by_target } => {
                w.0.extend([7, u8::from(*by_target), grouping.bits()]);
                w.list(grouping.ring(), |w, node| {
                    w.bytes(node.name.as_bytes());
                    w.number(node.zone.into());
                    w.number(node.weight.into());
                });
            }
            Self::List(bits) | Self::Send(bits) => {
                w.number(if matches!(self, Self::List(_)) { 2 } else { 3 });
                w.bytes(&bits.0);
            }
            Self::Read(order) => {
                w.number(if order.form == ReadForm::Rows { 4 } else { 5 });
                w.bytes(&order.groups.0);
                w.bytes(&order.listed.0);
                write_copies(&mut w, &order.additions);
            }
        }
        w.0
    }

    /// `None` if the message is malformed.
    pub(crate) fn decode(message: Vec<u8>) -> Option<Self> {
        let whole = Bytes::from(message);
        let r = &mut WireReader::new(&whole);
        let bits = |r: &mut WireReader<'_>| r.bytes().map(|bytes| CopyBits(bytes.to_vec()));
        Some(match r.number::<u8>()? {
            6 => Self::Find { by_target: r.number::<u8>()? == 1, pushed: None },
            7 => {
                let by_target = r.number::<u8>()? == 1;
                let node = |r: &mut WireReader<'_>| {
                    Some(RingNode { name: r.text()?, zone: r.number()?, weight: r.number()? })
                };
                Self::Find { by_target, pushed: Some(Grouping::new(r.number()?, r.list(node)?)?) }
            }
            2 => Self::List(bits(r)?),
            3 => Self::Send(bits(r)?),
            kind @ (4 | 5) => Self::Read(ReadOrder {
                groups: bits(r)?,
                listed: bits(r)?,
                additions: read_copies(r, &whole)?,
                form: if kind == 4 { ReadForm::Rows } else { ReadForm::Chunks },
            }),
            _ => return None,
        })
    }
}

impl CopyReply {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = WireWriter::default();
        let w = &mut bytes;
        w.list(&self.moved, |w, id| w.bytes(id.to_string().as_bytes()));
        match &self.answer {
            CopyAnswer::Groups(CopyGroups { has_head, by_target, groups }) => {
                w.0.extend([*has_head, *by_target].map(u8::from));
                w.list(groups, |w, summary| {
                    w.number(summary.group.into());
                    w.number(summary.copies.into());
                    w.word(summary.digest);
                    w.number(summary.slot.map_or(0, |slot| 1 + u64::from(slot.0)));
                });
            }
            CopyAnswer::List(list) => {
                w.number(2);
                write_list(w, list);
            }
            CopyAnswer::Chunks(copies) => {
                w.number(3);
                write_copies(w, copies);
            }
            CopyAnswer::Rows(parts) => {
                w.number(4);
                w.list(parts, |w, rows| rows.write(w));
            }
            CopyAnswer::Series(response) => {
                w.number(5);
                w.list(&response.series, |w, series| {
                    w.labels(&series.labels);
                    write_chunks(w, series.slot, &series.chunks);
                });
            }
            CopyAnswer::Indivisible => w.number(6),
            CopyAnswer::Declined(why) => {
                w.number(7);
                w.bytes(why.as_bytes());
            }
        }
        bytes.0
    }

    /// `None` if the message is malformed.
    pub(crate) fn decode(message: Vec<u8>) -> Option<Self> {
        let whole = Bytes::from(message);
        let r = &mut WireReader::new(&whole);
        let moved = r.list(|r| r.text()?.parse::<BlockId>().ok())?;
        let answer = match r.number::<u8>()? {
            kind @ (0 | 1) => {
                let by_target = r.number::<u8>()? == 1;
                let groups = r.list(|r| {
                    let (group, copies, digest) = (r.number()?, r.number()?, r.word()?);
                    let slot = r.number::<u16>()?.checked_sub(1).and_then(|slot| slot.try_into().ok());
                    Some(GroupSummary { group, copies, digest, slot: slot.map(ReplicaSlot) })
                })?;
                CopyAnswer::Groups(CopyGroups { has_head: kind == 1, by_target, groups })
            }
            2 => CopyAnswer::List(read_list(r)?),
            3 => CopyAnswer::Chunks(read_copies(r, &whole)?),
            4 => CopyAnswer::Rows(r.list(PushdownRows::read)?),
            5 => {
                let series = r.list(|r| {
                    let (labels, (slot, chunks)) = (r.labels()?, read_chunks(r, &whole)?);
                    Some(SeriesChunks { labels, slot, chunks })
                })?;
                CopyAnswer::Series(Box::new(FragmentResponse { series, ..FragmentResponse::default() }))
            }
            6 => CopyAnswer::Indivisible,
            7 => CopyAnswer::Declined(r.text()?),
            _ => return None,
        };
        Some(Self { answer, moved })
    }
}

fn write_list(w: &mut WireWriter, list: &CopyList) {
    w.list(&list.kinds, |w, kind| {
        w.number(kind.slot.0.into());
        w.number(kind.is_in_blocks.into());
        let Times::Regular { first, last, step, more } = kind.times else { return w.number(0) };
        w.number(1 + u64::from(more));
        w.word(first as u64);
        w.word(last as u64);
        w.number(step.into());
    });
    w.0.reserve(18 * list.copies.len());
    w.list(&list.copies, |w, copy| {
        w.word(copy.hash);
        w.word(copy.digest);
        w.number(copy.kind.into());
    });
}

fn read_list(r: &mut WireReader<'_>) -> Option<CopyList> {
    let kinds = r.list(|r| {
        let (slot, is_in_blocks) = (ReplicaSlot(r.number()?), r.number::<u8>()? == 1);
        let times = match r.number::<u8>()? {
            0 => Times::Unknown,
            kind => {
                let (first, last, step) = (r.word()? as i64, r.word()? as i64, r.number()?);
                // Differences of such times cannot overflow.
                let is_valid = -(1 << 61) < first && first <= last && last < 1 << 61;
                if is_valid { Times::Regular { first, last, step, more: kind == 2 } } else { Times::Unknown }
            }
        };
        Some(CopyKind { slot, times, is_in_blocks })
    })?;
    let copies = r.list(|r| {
        let (hash, digest, kind) = (r.word()?, r.word()?, r.number::<u32>()?);
        ((kind as usize) < kinds.len()).then_some(ListedCopy { hash, digest, kind })
    })?;
    copies.is_sorted_by_key(|copy| copy.hash).then_some(CopyList { copies, kinds })
}

fn write_copies(w: &mut WireWriter, copies: &[CopyChunks]) {
    w.list(copies, |w, copy| {
        w.word(copy.hash);
        write_chunks(w, copy.slot, &copy.chunks);
    });
}

fn read_copies(r: &mut WireReader<'_>, whole: &Bytes) -> Option<Vec<CopyChunks>> {
    r.list(|r| {
        let (hash, (slot, chunks)) = (r.word()?, read_chunks(r, whole)?);
        Some(CopyChunks { hash, slot, chunks })
    })
}

fn write_chunks(w: &mut WireWriter, slot: ReplicaSlot, chunks: &[Chunk]) {
    w.number(slot.0.into());
    w.list(chunks, |w, chunk| {
        w.word(chunk.min_time as u64);
        w.word(chunk.max_time as u64);
        w.number(chunk.encoding as u64);
        w.bytes(&chunk.data);
    });
}

/// The chunks refer to `whole`, which `r` reads.
fn read_chunks(r: &mut WireReader<'_>, whole: &Bytes) -> Option<(ReplicaSlot, Vec<Chunk>)> {
    let slot = ReplicaSlot(r.number()?);
    let chunks = r.list(|r| {
        let (min_time, max_time) = (r.word()? as i64, r.word()? as i64);
        let encoding = Encoding::from_u8(r.number()?)?;
        Some(Chunk { min_time, max_time, encoding, data: whole.slice_ref(r.bytes()?) })
    })?;
    Some((slot, chunks))
}

#[cfg(test)]
mod tests {
    use koios_model::Labels;
    use koios_promql::PushdownRow;

    use super::*;
    use crate::request::copies::GROUP_BITS_MAX;

    fn chunks() -> Vec<Chunk> {
        vec![Chunk { min_time: -5, max_time: 9, encoding: Encoding::Xor, data: vec![0, 1, 2].into() }]
    }

    fn copies() -> Vec<CopyChunks> {
        vec![CopyChunks { hash: u64::MAX, slot: ReplicaSlot(1), chunks: chunks() }]
    }

    #[test]
    fn steps_survive_the_wire() {
        let bits = || CopyBits::from_iter([3, 70]);
        let read = |form| {
            CopyStep::Read(ReadOrder { groups: bits(), additions: copies(), form, ..Default::default() })
        };
        let ring = ["a", "b", "c"].map(|name| RingNode { name: name.into(), zone: 1, weight: 300 });
        let finds = [None, Grouping::new(GROUP_BITS_MAX, Vec::new()), Grouping::new(2, ring.into())]
            .map(|pushed| CopyStep::Find { pushed, by_target: true });
        let others =
            [CopyStep::List(bits()), CopyStep::Send(bits()), read(ReadForm::Rows), read(ReadForm::Chunks)];
        for step in finds.into_iter().chain(others) {
            let message = step.encode();
            assert!((0..message.len()).all(|len| CopyStep::decode(message[..len].to_vec()).is_none()));
            assert_eq!(CopyStep::decode(message), Some(step));
        }
        assert_eq!(CopyStep::decode(vec![7, 0, GROUP_BITS_MAX + 1, 0]), None);
    }

    #[test]
    fn replies_survive_the_wire_and_are_not_trusted() {
        let times = Times::Regular { first: -5, last: 5, step: 10, more: true };
        let kinds =
            [times, Times::Unknown].map(|times| CopyKind { slot: ReplicaSlot(1), times, is_in_blocks: true });
        let list = |hashes: [u64; 2], kind| {
            let copies = hashes.map(|hash| ListedCopy { hash, digest: 7, kind }).into();
            CopyAnswer::List(CopyList { copies, kinds: kinds.into() })
        };
        let labels = |v: &str| Labels::from_pairs([("a", v), ("b", "é")]);
        let row = PushdownRow {
            key: labels("k"),
            labels: labels("l"),
            drop_name: true,
            values: vec![-0.0],
            encoded: vec![9],
        };
        let series = vec![SeriesChunks { labels: labels("s"), slot: ReplicaSlot(0), chunks: chunks() }];
        let groups = [None, Some(ReplicaSlot(0))].map(|slot| GroupSummary {
            group: 700,
            copies: 300,
            digest: 5,
            slot,
        });
        for answer in [
            CopyAnswer::Groups(CopyGroups { has_head: true, by_target: true, groups: groups.into() }),
            list([4, 5], 1),
            CopyAnswer::Chunks(copies()),
            CopyAnswer::Rows(vec![PushdownRows {
                rows: vec![row],
                warnings: vec!["w".into()],
                ..Default::default()
            }]),
            CopyAnswer::Series(Box::new(FragmentResponse { series, ..Default::default() })),
            CopyAnswer::Indivisible,
            CopyAnswer::Declined("no".into()),
        ] {
            let reply = CopyReply { answer, moved: vec![BlockId::from_parts(3, 4)] };
            let (text, message) = (format!("{:?}", Some(&reply)), reply.encode());
            for at in 0..message.len() {
                assert!(CopyReply::decode(message[..at].to_vec()).is_none(), "{text}");
                // Any result will do, but no panic.
                CopyReply::decode([&message[..at], &[0xff], &message[at + 1..]].concat());
            }
            assert_eq!(format!("{:?}", CopyReply::decode(message)), text);
        }
        for answer in [list([5, 4], 0), list([4, 5], 2)] {
            assert!(CopyReply::decode(CopyReply { answer, moved: Vec::new() }.encode()).is_none());
        }
    }

    #[test]
    fn frames_make_up_their_message() {
        for len in [1, FRAME_BYTES, 2 * FRAME_BYTES + 1] {
            let message: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let (parts, ends): (Vec<_>, Vec<_>) = frames(message.clone()).unzip();
            assert!(parts.concat() == message);
            assert_eq!(ends.iter().position(|is_last| *is_last), Some(ends.len() - 1));
        }
    }
}
