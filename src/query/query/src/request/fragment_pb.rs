//! Fragment requests and responses as protobuf. Messages from a peer are checked.

use std::time::Duration;

use koios_chunk::{InternedList, InternedSeries};
use koios_cluster::Member;
use koios_model::{MatchType, Matcher};
use koios_promql::{WireReader, WireWriter};
use koios_proto::peer as pb;
use koios_scheduler::{Purpose, Requester};
use koios_store::ExternalLabelMode;
use tonic::codegen::Bytes;

use crate::request::fragment::{
    DataPart, FragmentRequest, FragmentResponse, FragmentShard, MissingPart, MissingReason, NEEDED_MAX,
};
use crate::request::select_params::DEFAULT_TIMEOUT;
use crate::request::series_wire::{read_series, write_series};

/// Maximum number of matchers in the select of a request, and in all its `needed` selectors together.
pub const MATCHERS_MAX: usize = 256;
/// Maximum number of blocks in a request.
pub const BLOCKS_MAX: usize = 100_000;

fn check_matchers(count: usize) -> Result<(), String> {
    if count > MATCHERS_MAX {
        return Err(format!("{count} matchers in one request, at most {MATCHERS_MAX}"));
    }
    Ok(())
}

/// Encodes a request for `node`.
pub(crate) fn scope_to_pb(s: &FragmentRequest, node: &Member, ring_hash: u64, deadline_ms: u64) -> pb::Scope {
    pb::Scope {
        query_id: s.query_id.clone(),
        purpose: s.requester.purpose as u32,
        caller: s.requester.caller,
        node: node.name.clone(),
        generation: node.generation,
        ring_hash,
        min_time: s.mint,
        max_time: s.maxt,
        own: s.own,
        blocks: s.blocks.iter().map(ToString::to_string).collect(),
        whole_bucket: s.whole_bucket,
        deadline_ms,
        series_max: s.series_max,
        bytes_max: s.bytes_max,
        samples_max: s.samples_max,
        shard_index: s.shard.index,
        shard_count: s.shard.count,
        needed: s.needed.iter().map(|matchers| pb::Selector { matchers: matchers_to_pb(matchers) }).collect(),
        series_limit: if s.series_limit == usize::MAX { 0 } else { s.series_limit as u64 },
        may_split: s.may_split,
        max_resolution: s.max_resolution_ms,
        full_labels: s.label_mode == ExternalLabelMode::All,
    }
}

/// Decodes a request from a peer.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn scope_from_pb(s: &pb::Scope) -> Result<FragmentRequest, String> {
    if s.blocks.len() > BLOCKS_MAX {
        return Err(format!("{} blocks in one request, at most {BLOCKS_MAX}", s.blocks.len()));
    }
    if s.needed.len() > NEEDED_MAX {
        return Err(format!("{} selectors in one request, at most {NEEDED_MAX}", s.needed.len()));
    }
    check_matchers(s.needed.iter().map(|selector| selector.matchers.len()).sum())?;
    let count = s.shard_count.max(1);
    if s.shard_index >= count {
        return Err(format!("shard {} of {count} does not exist", s.shard_index));
    }
    let blocks = s.blocks.iter().map(|b| b.parse().map_err(|e| format!("{e}"))).collect::<Result<_, _>>()?;
    Ok(FragmentRequest {
        query_id: s.query_id.chars().take(64).collect(),
        requester: Requester::new(Purpose::from_number(s.purpose), s.caller),
        mint: s.min_time,
        maxt: s.max_time,
        own: s.own,
        blocks,
        whole_bucket: s.whole_bucket,
        series_max: s.series_max,
        bytes_max: s.bytes_max,
        samples_max: if s.samples_max == 0 { u64::MAX } else { s.samples_max },
        shard: FragmentShard { index: s.shard_index, count },
        needed: s
            .needed
            .iter()
            .map(|selector| matchers_from_pb(&selector.matchers))
            .collect::<Result<_, _>>()?,
        series_limit: s.series_limit.try_into().ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX),
        may_split: s.may_split,
        max_resolution_ms: s.max_resolution,
        label_mode: if s.full_labels {
            ExternalLabelMode::All
        } else {
            ExternalLabelMode::WithoutClusterLabels
        },
        timeout: match s.deadline_ms {
            0 => DEFAULT_TIMEOUT,
            ms => Duration::from_millis(ms),
        },
    })
}

/// Encodes matchers.
pub(crate) fn matchers_to_pb(matchers: &[Matcher]) -> Vec<pb::Matcher> {
    let one = |m: &Matcher| pb::Matcher { kind: m.kind as i32, name: m.name.clone(), value: m.value.clone() };
    matchers.iter().map(one).collect()
}

/// Decodes matchers from a peer.
///
/// # Errors
/// What is wrong with them.
pub(crate) fn matchers_from_pb(matchers: &[pb::Matcher]) -> Result<Vec<Matcher>, String> {
    check_matchers(matchers.len())?;
    let one = |m: &pb::Matcher| {
        let kind = MatchType::ALL[m.kind() as usize];
        Matcher::new(kind, m.name.as_str(), m.value.as_str()).map_err(|e| e.to_string())
    };
    matchers.iter().map(one).collect()
}

/// A message with some series of a list.
pub(crate) fn reply_to_pb(list: &InternedList, series: &[InternedSeries]) -> pb::SelectReply {
    let mut w = WireWriter::default();
    write_series(&mut w, list, series);
    pb::SelectReply { list: w.0, trailer: None }
}

/// Takes the series out of a message from a peer.
///
/// # Errors
/// What is wrong with them.
pub(crate) fn take_series(reply: &mut pb::SelectReply) -> Result<InternedList, String> {
    let whole = Bytes::from(std::mem::take(&mut reply.list));
    read_series(&mut WireReader::new(&whole), &whole).ok_or_else(|| "the series are malformed".to_owned())
}

/// Encodes which parts were served and which are missing.
pub(crate) fn trailer_to_pb(answer: &FragmentResponse) -> pb::Trailer {
    let FragmentResponse { served, missing, moved, .. } = answer;
    let name = |p: &DataPart| match p {
        DataPart::NodeData => String::new(),
        DataPart::Block(id) => id.to_string(),
    };
    pb::Trailer {
        served: served.iter().map(|p| pb::Served { block: name(p) }).collect(),
        missing: missing
            .iter()
            .map(|m| pb::Missing {
                block: name(&m.part),
                reason: m.reason.as_str().to_owned(),
                detail: m.detail.clone(),
                mint: m.range.map(|r| r.0),
                maxt: m.range.map(|r| r.1),
            })
            .collect(),
        warnings: answer.warnings.clone(),
        split_into: answer.split,
        truncated: answer.is_truncated,
        moved: moved.iter().map(ToString::to_string).collect(),
        ..pb::Trailer::default()
    }
}

/// Decodes the trailer of a response and adds it to `answer`.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn merge_trailer(t: pb::Trailer, answer: &mut FragmentResponse) -> Result<(), String> {
    let part = |text: &str| {
        if text.is_empty() {
            Ok(DataPart::NodeData)
        } else {
            text.parse().map(DataPart::Block).map_err(|e| format!("{e}"))
        }
    };
    for s in &t.served {
        answer.served.push(part(&s.block)?);
    }
    for m in t.missing {
        let part = part(&m.block)?;
        answer.missing.push(MissingPart {
            part,
            range: m.mint.zip(m.maxt),
            reason: MissingReason::parse(&m.reason),
            detail: m.detail,
        });
    }
    for id in &t.moved {
        answer.moved.push(id.parse().map_err(|e| format!("{e}"))?);
    }
    answer.split = answer.split.max(t.split_into);
    answer.is_truncated |= t.truncated;
    answer.warnings.extend(t.warnings);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;
    use koios_chunk::SeriesChunks;
    use koios_model::{BlockId, Labels, ReplicaSlot, SampleColumns};

    #[test]
    fn the_account_of_an_answer_survives_the_wire() {
        let id = |n| BlockId::from_parts(n, 1);
        let gone = MissingPart {
            part: DataPart::Block(id(2)),
            range: Some((-1, 7)),
            reason: MissingReason::Gone,
            detail: "x".into(),
        };
        let (served, missing) = ([DataPart::NodeData, DataPart::Block(id(1))], [gone]);
        let sent = trailer_to_pb(&FragmentResponse {
            served: served.to_vec(),
            missing: missing.to_vec(),
            moved: vec![id(3)],
            warnings: vec!["w".into()],
            ..Default::default()
        });
        let mut got = FragmentResponse::default();
        merge_trailer(sent.clone(), &mut got).unwrap();
        assert_eq!(
            (&got.served[..], &got.missing[..], &got.moved[..]),
            (&served[..], &missing[..], &[id(3)][..])
        );
        assert_eq!(got.warnings, ["w"]);
        assert!(merge_trailer(pb::Trailer { moved: vec!["?".into()], ..sent }, &mut got).is_err());
    }

    #[test]
    fn everything_survives_the_wire() {
        let scope = FragmentRequest {
            query_id: "q".into(),
            requester: Requester::new(Purpose::Rule, u64::MAX),
            mint: -5,
            maxt: 7,
            own: true,
            blocks: vec![BlockId::from_parts(1, 2)],
            whole_bucket: true,
            series_max: 3,
            bytes_max: 4,
            samples_max: 5,
            shard: FragmentShard { index: 1, count: 3 },
            needed: [vec![Matcher::equal("a", "1")], Vec::new()].into(),
            series_limit: 7,
            may_split: true,
            max_resolution_ms: 300_000,
            label_mode: ExternalLabelMode::All,
            timeout: Duration::from_millis(2),
        };
        assert_eq!(scope_from_pb(&scope_to_pb(&scope, &member("a", "b"), 1, 2)).unwrap(), scope);
        let matchers = vec![Matcher::new(MatchType::NotRegex, "a", "x.*").unwrap(), Matcher::equal("b", "1")];
        assert_eq!(matchers_from_pb(&matchers_to_pb(&matchers)).unwrap(), matchers);

        let mut samples = SampleColumns::default();
        samples.push(-3, 1.5);
        let series = SeriesChunks {
            labels: Labels::from_pairs([("a", "1")]),
            slot: ReplicaSlot(1),
            chunks: koios_chunk::encode_xor(&samples, 120),
        };
        let sent = [series.clone(), SeriesChunks { labels: series.labels.with("b", "é"), ..series }];
        let list = InternedList::from_iter(sent.clone());
        let back = take_series(&mut reply_to_pb(&list, &list.series)).unwrap();
        assert_eq!(Vec::from_iter(back.into_series()), sent);
    }

    #[test]
    fn peers_are_not_trusted() {
        let selector = pb::Selector { matchers: matchers_to_pb(&vec![Matcher::equal("a", "1"); 8]) };
        let is_accepted =
            |n| scope_from_pb(&pb::Scope { needed: vec![selector.clone(); n], ..Default::default() }).is_ok();
        assert_eq!([32, 33].map(is_accepted), [true, false]);
        assert!(
            scope_from_pb(&pb::Scope { needed: vec![Default::default(); 65], ..Default::default() }).is_err()
        );
        assert!(scope_from_pb(&pb::Scope { blocks: vec!["../x".into()], ..Default::default() }).is_err());
        assert!(scope_from_pb(&pb::Scope { shard_index: 3, shard_count: 3, ..Default::default() }).is_err());
        assert!(take_series(&mut pb::SelectReply { list: vec![1], trailer: None }).is_err());
        let bad = pb::Matcher { kind: 2, name: "a".into(), value: "(".into() };
        assert!(matchers_from_pb(&[bad]).is_err());
    }
}
