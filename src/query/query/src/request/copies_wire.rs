//! The steps of `copies` and their replies as protobuf. What a peer sends is checked.

use koios_chunk::{CopyContent, InternedList, SeriesCopy, TimeGrid};
use koios_model::{NoMemory, ReplicaSlot};
use koios_promql::{PushdownRows, WireReader, WireWriter};
use koios_proto::peer::{self as pb, copy_reply::Answer, copy_step::Step};
use koios_proto::prost::Message;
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
/// Changes with the bytes of series or rows, or with the meaning of a digest, so that nodes of other builds refuse the pushdown
/// instead of misreading it. A field that they may ignore needs no new number.
const FORMAT: u32 = 13;

/// Cuts a message into frames, each with whether it is the last one.
pub(crate) fn frames(message: Vec<u8>) -> impl Iterator<Item = (Vec<u8>, bool)> {
    let (count, mut message) = (message.len().div_ceil(FRAME_BYTES), message);
    (0..count).map(move |n| match count {
        1 => (std::mem::take(&mut message), true),
        _ => (message[n * FRAME_BYTES..message.len().min((n + 1) * FRAME_BYTES)].to_vec(), n + 1 == count),
    })
}

impl CopyStep {
    pub(crate) fn encode(self) -> Vec<u8> {
        let step = match self {
            Self::Find { grouping, has_replicas, selector } => Step::Find(pb::FindCopies {
                group_bits: grouping.bits().into(),
                ring: grouping.ring().iter().map(node_to_pb).collect(),
                has_replicas,
                selector: matchers_to_pb(&selector),
            }),
            Self::List(bits) => Step::List(bits.0),
            Self::Send(bits) => Step::Send(bits.0),
            Self::Read(order) => Step::Read(pb::ReadOrder {
                groups: order.groups.0,
                listed: order.listed.0,
                additions: series_to_bytes(&order.additions),
                blocks: order.blocks.map(share_to_pb),
                as_rows: order.as_rows,
            }),
        };
        pb::CopyStep { format: FORMAT, step: Some(step) }.encode_to_vec()
    }

    /// `None` if the message is malformed, or has another format.
    pub(crate) fn decode(message: Vec<u8>) -> Option<Self> {
        let pb::CopyStep { format: FORMAT, step: Some(step) } = Message::decode(Bytes::from(message)).ok()?
        else {
            return None;
        };
        Some(match step {
            Step::Find(find) => {
                let ring = find.ring.into_iter().map(node_from_pb).collect::<Option<_>>()?;
                Self::Find {
                    grouping: Grouping::new(find.group_bits.try_into().ok()?, ring)?,
                    has_replicas: find.has_replicas,
                    selector: matchers_from_pb(&find.selector).ok()?,
                }
            }
            Step::List(bits) => Self::List(CopyBits(bits)),
            Step::Send(bits) => Self::Send(CopyBits(bits)),
            Step::Read(order) => Self::Read(Box::new(ReadOrder {
                groups: CopyBits(order.groups),
                listed: CopyBits(order.listed),
                additions: series_from_bytes(&order.additions)?,
                blocks: order.blocks.map(share_from_pb),
                as_rows: order.as_rows,
            })),
        })
    }
}

impl CopyReply {
    pub(crate) fn encode(self) -> Vec<u8> {
        let answer = match self.answer {
            CopyAnswer::Groups(CopyGroups { by_target, groups }) => Answer::Groups(pb::CopyGroups {
                by_target,
                groups: groups.into_iter().map(group_to_pb).collect(),
            }),
            CopyAnswer::List(list) => {
                Answer::List(pb::CopyList { copies: list.into_iter().map(copy_to_pb).collect() })
            }
            CopyAnswer::Series(list) => Answer::Series(series_to_bytes(&list)),
            CopyAnswer::Rows(rows) => Answer::Rows(rows_to_pb(rows)),
            CopyAnswer::Indivisible => Answer::Indivisible(true),
            CopyAnswer::Outdated => Answer::Outdated(true),
            CopyAnswer::NoMemory(NoMemory { needed, available }) => {
                Answer::NoMemory(pb::LackingMemory { needed, available })
            }
            CopyAnswer::Declined(why) => Answer::Declined(why),
        };
        let moved = self.moved.iter().map(ToString::to_string).collect();
        pb::CopyReply { moved, answer: Some(answer) }.encode_to_vec()
    }

    /// `None` if the message is malformed.
    pub(crate) fn decode(message: Vec<u8>) -> Option<Self> {
        let reply = pb::CopyReply::decode(Bytes::from(message)).ok()?;
        let answer = match reply.answer? {
            Answer::Groups(pb::CopyGroups { by_target, groups }) => {
                let groups = groups.into_iter().map(group_from_pb).collect::<Option<_>>()?;
                CopyAnswer::Groups(CopyGroups { by_target, groups })
            }
            Answer::List(list) if list.copies.is_sorted_by_key(|copy| copy.key) => {
                CopyAnswer::List(list.copies.into_iter().map(copy_from_pb).collect::<Option<_>>()?)
            }
            Answer::List(_) => return None,
            Answer::Series(bytes) => CopyAnswer::Series(series_from_bytes(&bytes)?),
            Answer::Rows(rows) => CopyAnswer::Rows(rows_from_pb(rows)?),
            Answer::Indivisible(_) => CopyAnswer::Indivisible,
            Answer::Outdated(_) => CopyAnswer::Outdated,
            Answer::NoMemory(pb::LackingMemory { needed, available }) => {
                CopyAnswer::NoMemory(NoMemory { needed, available })
            }
            Answer::Declined(why) => CopyAnswer::Declined(why),
        };
        let moved = reply.moved.iter().map(|id| id.parse().ok()).collect::<Option<_>>()?;
        Some(Self { answer, moved })
    }
}

fn to_bytes(write: impl FnOnce(&mut WireWriter)) -> Bytes {
    let mut writer = WireWriter::default();
    write(&mut writer);
    writer.0.into()
}

fn series_to_bytes(list: &InternedList) -> Bytes {
    to_bytes(|writer| write_series(writer, list, &list.series))
}

fn series_from_bytes(bytes: &Bytes) -> Option<InternedList> {
    read_series(&mut WireReader::new(bytes), bytes)
}

fn node_to_pb(node: &RingNode) -> pb::RingNode {
    pb::RingNode { name: node.name.clone(), zone: node.zone.into(), weight: node.weight.into() }
}

fn node_from_pb(node: pb::RingNode) -> Option<RingNode> {
    Some(RingNode { name: node.name, zone: node.zone.try_into().ok()?, weight: node.weight.try_into().ok()? })
}

fn group_to_pb(GroupSummary { group, copies, digest }: GroupSummary) -> pb::GroupSummary {
    pb::GroupSummary { group: group.into(), copies, digest }
}

fn group_from_pb(pb::GroupSummary { group, copies, digest }: pb::GroupSummary) -> Option<GroupSummary> {
    Some(GroupSummary { group: group.try_into().ok()?, copies, digest })
}

fn copy_to_pb(ListedCopy { key, is_in_blocks, copy }: ListedCopy) -> pb::ListedCopy {
    let grid = copy.content.grid.map(|TimeGrid { first, last, step, is_full, hides_earlier }| pb::TimeGrid {
        first,
        last,
        step,
        is_full,
        hides_earlier,
    });
    pb::ListedCopy { key, is_in_blocks, slot: copy.slot.0.into(), digest: copy.content.digest, grid }
}

fn copy_from_pb(
    pb::ListedCopy { key, is_in_blocks, slot, digest, grid }: pb::ListedCopy,
) -> Option<ListedCopy> {
    // Such a copy could cover itself.
    if grid.is_some_and(|grid| grid.first > grid.last) {
        return None;
    }
    let grid = grid.map(|pb::TimeGrid { first, last, step, is_full, hides_earlier }| TimeGrid {
        first,
        last,
        step,
        is_full,
        hides_earlier,
    });
    let copy = SeriesCopy { slot: ReplicaSlot(slot.try_into().ok()?), content: CopyContent { digest, grid } };
    Some(ListedCopy { key, is_in_blocks, copy })
}

fn rows_to_pb(HolderRows { rows, content, series, bytes, overlap_ms }: HolderRows) -> pb::HolderRows {
    let SeriesContent { resolution_ms, has_other_producers, needs_choice } = content;
    let rows = rows.into_iter().map(|part| to_bytes(|writer| part.write(writer))).collect();
    pb::HolderRows { rows, resolution_ms, has_other_producers, needs_choice, series, bytes, overlap_ms }
}

fn rows_from_pb(message: pb::HolderRows) -> Option<HolderRows> {
    let pb::HolderRows { rows, resolution_ms, has_other_producers, needs_choice, series, bytes, overlap_ms } =
        message;
    if resolution_ms < 0 || overlap_ms < 0 {
        return None;
    }
    let rows =
        rows.iter().map(|part| PushdownRows::read(&mut WireReader::new(part))).collect::<Option<_>>()?;
    let content = SeriesContent { resolution_ms, has_other_producers, needs_choice };
    Some(HolderRows { rows, content, series, bytes, overlap_ms })
}

fn share_to_pb(share: BlockShare) -> pb::BlockShare {
    let times = |ranges: Vec<(i64, i64)>| pb::BlockTimes {
        bounds: ranges.into_iter().flat_map(<[i64; 2]>::from).collect(),
    };
    pb::BlockShare {
        ranges: share.ranges.into_iter().map(times).collect(),
        by_target: share.by_target,
        taken: share.taken.0,
        rest_index: share.rest.index,
        rest_count: share.rest.count,
        exceptions: share.exceptions.into_iter().collect(),
    }
}

fn share_from_pb(share: pb::BlockShare) -> BlockShare {
    let ranges = |times: &pb::BlockTimes| {
        times.bounds.as_chunks().0.iter().map(|&[first, last]| (first, last)).collect()
    };
    BlockShare {
        ranges: share.ranges.iter().map(ranges).collect(),
        by_target: share.by_target,
        taken: CopyBits(share.taken),
        rest: FragmentShard { index: share.rest_index, count: share.rest_count },
        exceptions: share.exceptions.into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::{Chunk, Encoding, SeriesChunks};
    use koios_model::{BlockId, Labels};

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
            let message = step.clone().encode();
            assert!((0..message.len()).all(|len| CopyStep::decode(message[..len].to_vec()).is_none()));
            assert_eq!(format!("{:?}", CopyStep::decode(message)), format!("{:?}", Some(step)));
        }
        let find = |format, group_bits: u8| {
            let step = Step::Find(pb::FindCopies { group_bits: group_bits.into(), ..Default::default() });
            CopyStep::decode(pb::CopyStep { format, step: Some(step) }.encode_to_vec()).is_some()
        };
        assert_eq!([FORMAT - 1, FORMAT, FORMAT + 1].map(|format| find(format, 0)), [false, true, false]);
        assert!(!find(FORMAT, GROUP_BITS_MAX + 1));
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
    fn the_bytes_of_rows_change_only_with_the_format() {
        let row = koios_promql::PushdownRow {
            key: Labels::empty(),
            labels: Labels::empty(),
            drop_name: false,
            first: 7,
            values: vec![0.0].into(),
            encoded: vec![9],
        };
        let rows = PushdownRows { rows: vec![row], samples_read: 3, ..Default::default() };
        let bytes = [1, 0, 0, 7, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 9, 0, 0, 3, 0];
        assert_eq!((FORMAT, &to_bytes(|writer| rows.write(writer))[..]), (13, &bytes[..]));
    }

    #[test]
    fn the_digests_of_a_head_change_only_with_the_format() {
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
        assert_eq!((FORMAT, all), (13, 0x241d_92f0_0091_dd7a));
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
