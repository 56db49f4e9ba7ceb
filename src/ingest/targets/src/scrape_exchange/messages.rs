//! The calls with which the holders of a target share its scrapes. See `docs/internals/formats/replication.md`.

use std::sync::Arc;

use koios_heads::{SeriesId, WriteKey};
use koios_ledger::open_scrapes::StoredScrape;
use koios_model::metadata::{MetricKind, MetricMetadata};
use koios_model::{Exemplar, Labels, MemoryUse, ReplicaSlot};
use koios_peer_calls::{CallRefusal, Protobuf};
use koios_placement::scrape_turns::{Progress, ScrapePriority};
use koios_proto::peer as pb;
use koios_proto::prost::Message;
use koios_remote_api::WriteLimits;
use koios_remote_api::replication::columns::{put_integers, put_samples, read_integers, read_samples};
use koios_scrape::{PageFamilies, ScrapeReport};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::peer_messages::HexKey;
use crate::scrape::{NO_ID, Origin, PeerScrape, Scrape, StoredCopy};
use crate::scrape_writer::{WriterSetup, WriterState};

/// What a sample takes in a `Scrape` and on its way to the head, about, in bytes.
const SAMPLE_BYTES: u64 = 128;

koios_peer_calls::peer_call! {
    /// Whether the called node makes a scrape before the caller.
    pub(super) InquireScrape = Read("scrape_turn", Inquiry) -> Progress;
    /// Scrapes for the called node to store. The frames are a `ScrapeBatch` of so many bytes.
    pub(super) CopyScrapes = Write("scrape_copies", usize) -> Protobuf<pb::ScrapeReplies>;
}

#[derive(Serialize, Deserialize)]
pub(super) struct Inquiry {
    pub from: String,
    pub key: HexKey,
    pub due: i64,
    pub turn: ScrapePriority,
}

pub(super) fn encode_stored(
    StoredScrape { refused, previous, has_markers }: StoredScrape,
) -> pb::StoredScrape {
    pb::StoredScrape { refused, previous, has_markers }
}

pub(super) fn decode_stored(
    pb::StoredScrape { refused, previous, has_markers }: pb::StoredScrape,
) -> StoredScrape {
    StoredScrape { refused, previous, has_markers }
}

fn pack(labels: &Labels) -> Vec<u8> {
    labels.packed().into()
}

fn unpack(bytes: &[u8]) -> Result<Labels, CallRefusal> {
    Labels::from_packed(bytes).ok_or_else(|| CallRefusal::failed("a label set is invalid"))
}

/// An own scrape for this process of a node, without its target and slot, and the positions of the samples that travel with labels.
/// `None` if the labels of one are gone.
pub(crate) fn encode_scrape(
    writer: &mut WriterState,
    scrape: &Scrape,
    (node, generation): (&str, u64),
    with_numbers: bool,
) -> Option<(pb::OfferedScrape, Vec<usize>)> {
    let (mut texts, mut samples, mut named) = (pb::ScrapeTexts::default(), Vec::new(), Vec::new());
    let (heads, own_due) = (writer.heads().clone(), writer.live().due);
    let previous = writer.peer(node, generation).is_none_or(|peer| peer.due < own_due).then_some(own_due);
    if previous.is_some() {
        let ended = writer.live().ended(scrape, &heads).into_iter();
        texts.ended = ended.filter_map(|id| heads.labels(id)).map(|labels| pack(&labels)).collect();
    }
    let peer = writer.peer(node, generation).filter(|_| with_numbers);
    let numbered = match peer {
        Some(peer) => Vec::from_iter(peer.numbers(scrape.ids()).map(|number| number.0).zip(0..)),
        None => Vec::from_iter(scrape.ids().map(|_| NO_ID.0).zip(0..)),
    };
    for (at, _) in numbered.iter().enumerate().filter(|(_, (number, _))| *number == NO_ID.0) {
        texts.series.push(pack(&writer.labels_at(scrape, at)?));
        named.push(at);
    }
    samples.reserve(4 * numbered.len());
    put_samples(&mut samples, &numbered, &scrape.samples);
    let families = scrape.own()?.families.as_ref();
    texts.metadata =
        families.filter(|own| peer.is_none_or(|peer| peer.families != Some(own.hash()))).map(|own| {
            let family = |(name, m): (&str, &MetricMetadata)| pb::ScrapedFamily {
                name: name.to_owned(),
                kind: m.kind as u32,
                help: m.help.clone(),
                unit: m.unit.clone(),
            };
            pb::ScrapedFamilies { families: own.list().map(family).collect() }
        });
    texts.exemplars =
        Vec::from_iter(scrape.exemplars.iter().map(|(at, exemplar, has_own_time)| pb::ScrapedExemplar {
            sample: *at as u32,
            labels: pack(&exemplar.labels),
            time_ms: exemplar.t,
            value_bits: exemplar.v.to_bits(),
            has_own_time: *has_own_time,
        }));
    texts.error.clone_from(&scrape.report.error);
    let texts = texts.encode_to_vec();
    let offered = pb::OfferedScrape {
        due: scrape.due,
        samples,
        reports: scrape.reports as u32,
        tracks_timestamps: scrape.tracks_timestamps,
        texts: if texts.is_empty() { texts } else { snap::raw::Encoder::new().compress_vec(&texts).ok()? },
        metadata_hash: families.map(|own| own.hash()),
        previous,
        seconds: scrape.seconds,
        body_bytes: scrape.report.body_size.max(0).unsigned_abs(),
        ..Default::default()
    };
    Some((offered, named))
}

fn decode_texts(packed: &[u8], memory: &MemoryUse) -> Result<pb::ScrapeTexts, CallRefusal> {
    if packed.is_empty() {
        return Ok(pb::ScrapeTexts::default());
    }
    // They are there three times: as bytes, as a message and as label sets.
    let bytes = snap::raw::decompress_len(packed).map_err(CallRefusal::failed)? as u64;
    memory.add(3 * bytes).map_err(CallRefusal::failed)?;
    let bytes = snap::raw::Decoder::new().decompress_vec(packed).map_err(CallRefusal::failed)?;
    pb::ScrapeTexts::decode(&bytes[..]).map_err(CallRefusal::failed)
}

fn decode_families(sent: pb::ScrapedFamilies) -> Arc<PageFamilies> {
    let family = |pb::ScrapedFamily { name, kind, help, unit }| {
        let kind = u8::try_from(kind).ok().and_then(MetricKind::from_u8).unwrap_or_default();
        (name, MetricMetadata { kind, help, unit })
    };
    PageFamilies::from_list(sent.families.into_iter().map(family).collect())
}

/// A scrape of a batch, and what tells when it is stored. `None` if it has a number that the process of this `generation` does not know.
pub(crate) fn decode_scrape(
    setup: &WriterSetup,
    generation: u64,
    (batch, offered): (&pb::ScrapeBatch, &pb::OfferedScrape),
    memory: MemoryUse,
) -> Result<Option<(Scrape, oneshot::Receiver<StoredCopy>)>, CallRefusal> {
    // The length of the message bounds these.
    let limits = WriteLimits { samples: usize::MAX, histogram_parts: usize::MAX, ..WriteLimits::default() };
    let (numbers, samples) = read_samples(&mut &offered.samples[..], &limits).map_err(CallRefusal::failed)?;
    memory.add(SAMPLE_BYTES * samples.len() as u64).map_err(CallRefusal::failed)?;
    let ids = Vec::from_iter(numbers.iter().copied().map(SeriesId).filter(|id| *id != NO_ID));
    let mut are_known = ids.is_empty() || batch.numbers_generation == generation;
    setup.heads.label_hashes(&ids, |hash| are_known &= hash.is_some());
    if !are_known {
        return Ok(None);
    }
    let (texts, reports) = (decode_texts(&offered.texts, &memory)?, offered.reports as usize);
    let is_outside = |exemplar: &pb::ScrapedExemplar| exemplar.sample as usize >= samples.len();
    if ids.len() + texts.series.len() != samples.len()
        || reports > samples.len()
        || texts.exemplars.iter().any(is_outside)
    {
        return Err(CallRefusal::failed("the parts of a scrape do not fit together"));
    }
    let (mut series, mut named) = (Vec::with_capacity(samples.len()), texts.series.iter());
    for number in numbers {
        series.push(match (number == NO_ID.0).then(|| named.next()).flatten() {
            Some(labels) => WriteKey::Labels(ReplicaSlot(0), unpack(labels)?),
            None => WriteKey::Id(SeriesId(number)),
        });
    }
    let exemplar = |e: &pb::ScrapedExemplar| {
        let exemplar = Exemplar { labels: unpack(&e.labels)?, t: e.time_ms, v: f64::from_bits(e.value_bits) };
        Ok((e.sample as usize, exemplar, e.has_own_time))
    };
    let ended = texts.ended.iter().map(|labels| unpack(labels)).collect::<Result<_, _>>()?;
    let (reply, stored) = oneshot::channel();
    let scrape = Scrape {
        due: offered.due,
        seconds: offered.seconds,
        report: ScrapeReport {
            up: texts.error.is_none(),
            error: texts.error,
            post_relabel: (samples.len() - reports) as u64,
            body_size: offered.body_bytes as i64,
            ..ScrapeReport::default()
        },
        samples,
        series,
        reports,
        tracks_timestamps: offered.tracks_timestamps,
        exemplars: texts.exemplars.iter().map(exemplar).collect::<Result<_, CallRefusal>>()?,
        origin: Origin::Peer(PeerScrape {
            node: batch.node.clone(),
            generation: batch.generation,
            ended: offered.previous.map(|previous| (previous, ended)),
            families: offered.metadata_hash.map(|hash| (hash, texts.metadata.map(decode_families))),
            reply: Some(reply).into(),
            _memory: memory,
        }),
        _unfinished: setup.unfinished.subscribe(),
    };
    Ok(Some((scrape, stored)))
}

pub(crate) fn encode_copy(copy: &StoredCopy) -> pb::ScrapeReply {
    let mut numbers = Vec::new();
    put_integers(&mut numbers, copy.ids.iter().map(|(_, id)| id.0));
    let (verdict, stored) = (pb::ScrapeVerdict::Stored.into(), Some(encode_stored(copy.stored)));
    pb::ScrapeReply { verdict, stored, numbers, has_metadata: copy.has_metadata }
}

/// `named` has the positions of the samples that have travelled with labels.
pub(crate) fn decode_copy(reply: &pb::ScrapeReply, named: Vec<usize>) -> Option<StoredCopy> {
    let numbers = read_integers(&mut &reply.numbers[..], named.len()).ok()?;
    let ids = named.into_iter().zip(numbers.into_iter().map(SeriesId)).collect();
    Some(StoredCopy { stored: decode_stored(reply.stored?), ids, has_metadata: reply.has_metadata })
}
