//! The steps of `copies` and their replies as bytes. What a peer sends is checked.

use koios_chunk::{CopyContent, SeriesCopy, TimeGrid};
use koios_model::{BlockId, NoMemory, ReplicaSlot};
use koios_promql::{PushdownRows, WireReader, WireWriter};
use koios_proto::peer as pb;
use tonic::codegen::Bytes;

use crate::request::copies::{
    BlockShare, CopyAnswer, CopyBits, CopyGroups, CopyReply, CopyStep, GroupSummary, HolderRows, ListedCopy,
    ReadOrder,
};
use crate::request::copy_groups::{Grouping, RingNode};
use crate::request::fragment::FragmentShard;
use crate::request::fragment_pb::{matchers_from_pb, matchers_to_pb};
use crate::request::series_wire::{read_series, write_series};
use crate::samples::selected_series::SeriesContent;

/// Size of the frames in which a step or a reply travels, bytes. Each copy of a much larger one would get fresh pages.
const FRAME_BYTES: usize = 128 << 10;
/// The number of the first step. It changes with the bytes or the meaning of any step or reply, also of rows and digests, so
/// that nodes of other builds refuse the pushdown instead of misreading it.
const FIND: u8 = 12;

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
            Self::Find { grouping, has_replicas, selector } => {
                w.0.extend([FIND, u8::from(*has_replicas), grouping.bits()]);
                w.list(grouping.ring(), |w, node| {
                    w.bytes(node.name.as_bytes());
                    w.number(node.zone.into());
                    w.number(node.weight.into());
                });
                w.list(&matchers_to_pb(selector), |w, m| {
                    w.number(m.kind as u64);
                    w.bytes(m.name.as_bytes());
                    w.bytes(m.value.as_bytes());
                });
            }
            Self::List(bits) | Self::Send(bits) => {
                w.number(if let Self::List(_) = self { 1 } else { 3 });
                w.bytes(&bits.0);
            }
            Self::Read(order) => {
                w.0.extend([4, u8::from(order.as_rows)]);
                w.bytes(&order.groups.0);
                w.bytes(&order.listed.0);
                write_series(&mut w, &order.additions, &order.additions.series);
                w.list(order.blocks.as_slice(), write_share);
            }
        }
        w.0
    }

    /// `None` if the message is malformed.
    pub(crate) fn decode(message: Vec<u8>) -> Option<Self> {
        let whole = Bytes::from(message);
        let r = &mut WireReader::new(&whole);
        Some(match r.number::<u8>()? {
            FIND => {
                let has_replicas = read_flag(r)?;
                let node = |r: &mut WireReader<'_>| {
                    Some(RingNode { name: r.text()?, zone: r.number()?, weight: r.number()? })
                };
                let grouping = Grouping::new(r.number()?, r.list(node)?)?;
                let matchers =
                    r.list(|r| Some(pb::Matcher { kind: r.number()?, name: r.text()?, value: r.text()? }))?;
                Self::Find { has_replicas, grouping, selector: matchers_from_pb(&matchers).ok()? }
            }
            1 => Self::List(read_bits(r)?),
            3 => Self::Send(read_bits(r)?),
            4 => Self::Read(Box::new(ReadOrder {
                as_rows: read_flag(r)?,
                groups: read_bits(r)?,
                listed: read_bits(r)?,
                additions: read_series(r, &whole)?,
                blocks: r.list(read_share)?.pop(),
            })),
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
            CopyAnswer::Groups(CopyGroups { by_target, groups }) => {
                w.number((*by_target).into());
                w.list(groups, |w, summary| {
                    w.number(summary.group.into());
                    w.number(summary.copies.into());
                    w.word(summary.digest);
                });
            }
            CopyAnswer::List(list) => {
                w.number(2);
                w.list(list, |w, ListedCopy { key, is_in_blocks, copy }| {
                    w.word(*key);
                    w.number((*is_in_blocks).into());
                    w.number(copy.slot.0.into());
                    w.word(copy.content.digest);
                    w.list(copy.content.grid.as_slice(), |w, grid| {
                        [grid.first, grid.last].iter().for_each(|t| w.word(*t as u64));
                        w.number(grid.step.into());
                        w.0.extend([u8::from(grid.is_full), u8::from(grid.hides_earlier)]);
                    });
                });
            }
            CopyAnswer::Series(list) => {
                w.number(3);
                write_series(w, list, &list.series);
            }
            CopyAnswer::Rows(HolderRows { rows, content, series, bytes, overlap_ms }) => {
                w.0.extend([4, content.has_other_producers.into(), content.needs_choice.into()]);
                [content.resolution_ms as u64, *series, *bytes, *overlap_ms as u64]
                    .into_iter()
                    .for_each(|n| w.number(n));
                w.list(rows, |w, part| part.write(w));
            }
            CopyAnswer::Indivisible => w.number(6),
            CopyAnswer::Outdated => w.number(8),
            CopyAnswer::NoMemory(e) => [9, e.needed, e.available].into_iter().for_each(|n| w.number(n)),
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
                let groups = r.list(|r| {
                    Some(GroupSummary { group: r.number()?, copies: r.number()?, digest: r.word()? })
                })?;
                CopyAnswer::Groups(CopyGroups { by_target: kind == 1, groups })
            }
            2 => CopyAnswer::List(r.list(read_listed).filter(|list| list.is_sorted_by_key(|copy| copy.key))?),
            3 => CopyAnswer::Series(read_series(r, &whole)?),
            4 => {
                let (has_other_producers, needs_choice) = (read_flag(r)?, read_flag(r)?);
                let content = SeriesContent { has_other_producers, needs_choice, resolution_ms: r.number()? };
                let (series, bytes, overlap_ms) = (r.number()?, r.number()?, r.number()?);
                CopyAnswer::Rows(HolderRows {
                    content,
                    series,
                    bytes,
                    overlap_ms,
                    rows: r.list(PushdownRows::read)?,
                })
            }
            6 => CopyAnswer::Indivisible,
            7 => CopyAnswer::Declined(r.text()?),
            8 => CopyAnswer::Outdated,
            9 => CopyAnswer::NoMemory(NoMemory { needed: r.number()?, available: r.number()? }),
            _ => return None,
        };
        Some(Self { answer, moved })
    }
}

fn read_flag(r: &mut WireReader<'_>) -> Option<bool> {
    Some(r.number::<u8>()? == 1)
}

fn read_bits(r: &mut WireReader<'_>) -> Option<CopyBits> {
    r.bytes().map(|bytes| CopyBits(bytes.to_vec()))
}

fn read_listed(r: &mut WireReader<'_>) -> Option<ListedCopy> {
    let (key, is_in_blocks, slot) = (r.word()?, read_flag(r)?, ReplicaSlot(r.number()?));
    let mut content = CopyContent { digest: r.word()?, grid: None };
    if read_flag(r)? {
        let (first, last, step) = (r.word()? as i64, r.word()? as i64, r.number()?);
        let grid = TimeGrid { first, last, step, is_full: read_flag(r)?, hides_earlier: read_flag(r)? };
        // Otherwise it could cover itself.
        content.grid = Some((first <= last).then_some(grid)?);
    }
    Some(ListedCopy { key, is_in_blocks, copy: SeriesCopy { slot, content } })
}

fn write_share(w: &mut WireWriter, share: &BlockShare) {
    let range =
        |w: &mut WireWriter, range: &(i64, i64)| [range.0, range.1].iter().for_each(|t| w.word(*t as u64));
    w.list(&share.ranges, |w, ranges| w.list(ranges, range));
    [share.by_target.into(), share.rest.index, share.rest.count].into_iter().for_each(|n| w.number(n.into()));
    w.bytes(&share.taken.0);
    w.list(&Vec::from_iter(&share.exceptions), |w, key| w.word(**key));
}

fn read_share(r: &mut WireReader<'_>) -> Option<BlockShare> {
    Some(BlockShare {
        ranges: r.list(|r| r.list(|r| Some((r.word()? as i64, r.word()? as i64))))?,
        by_target: read_flag(r)?,
        rest: FragmentShard { index: r.number()?, count: r.number()? },
        taken: read_bits(r)?,
        exceptions: r.list(WireReader::word)?.into_iter().collect(),
    })
}

#[cfg(test)]
mod tests {
    use koios_chunk::{Chunk, Encoding, InternedList, SeriesChunks};
    use koios_model::Labels;

    use super::*;
    use crate::request::copies::GROUP_BITS_MAX;

    fn series() -> InternedList {
        let chunk = Chunk { min_time: -5, max_time: 9, encoding: Encoding::Xor, data: vec![0, 1, 2].into() };
        let labels = ["k", "l"].map(|v| Labels::from_pairs([("a", v), ("b", "é")]));
        labels
            .map(|labels| SeriesChunks { labels, slot: ReplicaSlot(1), chunks: vec![chunk.clone()] })
            .into_iter()
            .collect()
    }

    #[test]
    fn steps_survive_the_wire() {
        let bits = || CopyBits::from_iter([3, 70]);
        let (ranges, rest) = (vec![vec![(-1, 2), (5, 6)]], FragmentShard { index: 1, count: 3 });
        let share =
            BlockShare { ranges, by_target: true, taken: bits(), rest, exceptions: [u64::MAX].into() };
        let reads = [None, Some(share)].map(|blocks| {
            let order = ReadOrder { groups: bits(), additions: series(), ..Default::default() };
            CopyStep::Read(Box::new(ReadOrder { as_rows: blocks.is_some(), blocks, ..order }))
        });
        let ring = ["a", "b", "c"].map(|name| RingNode { name: name.into(), zone: 1, weight: 300 });
        let finds =
            [Grouping::new(GROUP_BITS_MAX, Vec::new()), Grouping::new(2, ring.into())].map(|grouping| {
                CopyStep::Find {
                    grouping: grouping.unwrap(),
                    has_replicas: true,
                    selector: vec![koios_model::Matcher::equal("a", "b")],
                }
            });
        let others = [CopyStep::List(bits()), CopyStep::Send(bits())];
        for step in finds.into_iter().chain(others).chain(reads) {
            let message = step.encode();
            assert!((0..message.len()).all(|len| CopyStep::decode(message[..len].to_vec()).is_none()));
            assert_eq!(format!("{:?}", CopyStep::decode(message)), format!("{:?}", Some(step)));
        }
        assert!(CopyStep::decode(vec![FIND, 0, GROUP_BITS_MAX + 1, 0, 0]).is_none());
        assert!(
            CopyStep::decode(vec![6, 0]).or(CopyStep::decode(vec![7, 0, 1, 0])).is_none(),
            "steps of 0.2.0"
        );
    }

    #[test]
    fn replies_survive_the_wire_and_are_not_trusted() {
        let grid = Some(TimeGrid { first: -3, last: 297, step: 300, is_full: true, hides_earlier: false });
        let copy = SeriesCopy { slot: ReplicaSlot::FOREIGN, content: CopyContent { digest: u64::MAX, grid } };
        let list = |keys: [u64; 2]| {
            CopyAnswer::List(keys.map(|key| ListedCopy { key, is_in_blocks: true, copy }).into())
        };
        let labels = |v: &str| Labels::from_pairs([("a", v), ("b", "é")]);
        let row = koios_promql::PushdownRow {
            key: labels("k"),
            labels: labels("l"),
            drop_name: true,
            first: 300,
            values: vec![-0.0].into(),
            encoded: vec![9],
        };
        let rows = PushdownRows { rows: vec![row], warnings: vec!["w".into()], ..Default::default() };
        let content =
            SeriesContent { resolution_ms: 300_000, has_other_producers: false, needs_choice: true };
        let groups = [0, 5].map(|digest| GroupSummary { group: 700, copies: 300, digest });
        for answer in [
            CopyAnswer::Groups(CopyGroups { by_target: true, groups: groups.into() }),
            list([4, 5]),
            CopyAnswer::Series(series()),
            CopyAnswer::Rows(HolderRows {
                rows: vec![rows; 2],
                content,
                series: 3,
                bytes: 400,
                overlap_ms: i64::MAX,
            }),
            CopyAnswer::Indivisible,
            CopyAnswer::Outdated,
            CopyAnswer::NoMemory(NoMemory { needed: u64::MAX, available: 3 }),
            CopyAnswer::Declined("no".into()),
        ] {
            let reply = CopyReply { answer, moved: vec![BlockId::from_parts(3, 4)] };
            let (text, message) = (format!("{:?}", Some(&reply)), reply.encode());
            for at in 0..message.len() {
                assert!(CopyReply::decode(message[..at].to_vec()).is_none(), "{text}");
                // Any result will do, but no panic.
                for byte in [0, 3, 0xff] {
                    CopyReply::decode([&message[..at], &[byte], &message[at + 1..]].concat());
                }
            }
            assert_eq!(format!("{:?}", CopyReply::decode(message)), text);
        }
        assert!(CopyReply::decode(CopyReply { answer: list([5, 4]), moved: Vec::new() }.encode()).is_none());
    }

    #[test]
    fn the_bytes_of_rows_change_only_with_the_number_of_the_first_step() {
        let row = koios_promql::PushdownRow {
            key: Labels::empty(),
            labels: Labels::empty(),
            drop_name: false,
            first: 7,
            values: vec![0.0].into(),
            encoded: vec![9],
        };
        let rows = vec![PushdownRows { rows: vec![row], samples_read: 3, ..Default::default() }];
        let answer = CopyAnswer::Rows(HolderRows { rows, series: 5, ..Default::default() });
        let (before, row) = ([0, 4, 0, 0, 0, 5, 0, 0, 1, 1], [0, 0, 7, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 9]);
        let bytes = [&before[..], &row, &[0, 0, 3, 0]].concat();
        assert_eq!((FIND, CopyReply { answer, moved: Vec::new() }.encode()), (12, bytes));
        let find = |number| CopyStep::decode(vec![number, 0, 0, 0, 0]).is_some();
        assert_eq!([FIND - 1, FIND, FIND + 1].map(find), [false, true, false]);
    }

    #[test]
    fn the_digests_of_a_head_change_only_with_the_number_of_the_first_step() {
        use koios_chunk::Window;
        use koios_tsdb::{AppendBatch, FoundSeries, SampleEntry, SeriesKey, Shard, ShardOptions};

        let dir = tempfile::tempdir().unwrap();
        let clock = koios_model::ManualClock::at(1 << 40);
        let (mut shard, _) = Shard::open(ShardOptions::new(dir.path(), 0), clock).unwrap();
        // Regular times, those of an exporter, and `up`. Each has a closed chunk and an open one.
        let entries = (0..200).flat_map(|n: i64| {
            [("a", 0), ("b", n * n % 97), ("up", 0)].map(|(name, delay)| SampleEntry {
                series: SeriesKey::New(ReplicaSlot(1), Labels::from_pairs([("__name__", name)])),
                t: n * 15_000 + delay,
                v: (n as f64 / 4.0).into(),
            })
        });
        shard.append(&AppendBatch { entries: entries.collect(), ..AppendBatch::default() }).unwrap();
        let mut all = 0u64;
        for newest_at in [None, Some(3_000_000)] {
            let found = FoundSeries::new(vec![shard.view()], &[], Window { newest_at, ..Window::ALL });
            found.describe(&|_| true, &mut |_, copy| {
                all = all.rotate_left(1) ^ copy.content.digest;
            });
        }
        assert_eq!((FIND, all), (12, 0x241d_92f0_0091_dd7a));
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
