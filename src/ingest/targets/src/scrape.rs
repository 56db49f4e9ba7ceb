//! One response of a target, parsed and relabelled: what its holders store.

use std::sync::Arc;

use koios_cluster::Member;
use koios_heads::{SeriesId, WriteKey};
use koios_ledger::open_scrapes::StoredScrape;
use koios_model::{Exemplar, Labels, MemoryUse};
use koios_remote_api::PushSample;
use koios_scrape::{CacheIndex, PageFamilies, ScrapeReport};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

/// Stands for a series that a head does not have.
pub(crate) const NO_ID: SeriesId = SeriesId(u64::MAX);

/// The samples of one request to a target, from this node or from a peer.
pub struct Scrape {
    /// The scheduled time.
    pub(crate) due: i64,
    /// Duration of the fetch.
    pub(crate) seconds: f64,
    /// That of a peer has only what `/targets` shows.
    pub(crate) report: ScrapeReport,
    pub(crate) samples: Vec<PushSample>,
    /// The series of each sample in the head of this node.
    pub(crate) series: Vec<WriteKey>,
    /// So many of the last samples are `up` and the other report series.
    pub(crate) reports: usize,
    /// Whether a series with a timestamp of its own gets a staleness marker.
    pub(crate) tracks_timestamps: bool,
    /// Each with the position of its sample, and whether its timestamp was exposed.
    pub(crate) exemplars: Vec<(usize, Exemplar, bool)>,
    pub(crate) origin: Origin,
    /// Of `WriterSetup::unfinished`.
    pub(crate) _unfinished: watch::Receiver<()>,
}

pub(crate) enum Origin {
    Own(OwnScrape),
    Peer(PeerScrape),
}

/// What only the node has that has asked the target.
pub(crate) struct OwnScrape {
    /// The series of each sample in the cache of the parser.
    pub indexes: Vec<CacheIndex>,
    /// The number of samples of new series that the parser has left out, and one of these series.
    pub skipped: Option<(u64, Labels)>,
    /// `None` without a page.
    pub families: Option<Arc<PageFamilies>>,
    pub offers: Mutex<Vec<(Arc<Member>, OfferResult)>>,
}

/// What has become of a scrape at a node that may have a scrape of its interval.
pub(crate) enum OfferResult {
    Stored(StoredCopy),
    /// It may store the scrape later.
    Silent,
    /// It lacks the call, and makes its own.
    OldVersion,
}

/// What a node tells the scraper when it has stored a scrape.
pub(crate) struct StoredCopy {
    pub stored: StoredScrape,
    /// For each sample that came with its labels: its position, and the id of its series on that node.
    pub ids: Vec<(usize, SeriesId)>,
    /// Whether it has the families of the page.
    pub has_metadata: bool,
}

/// What comes with the scrape of another node.
pub(crate) struct PeerScrape {
    /// Name and generation of that node.
    pub node: String,
    pub generation: u64,
    /// The time of the scrape before, and the series that have ended since. Only if this node may lack that scrape.
    pub ended: Option<(i64, Vec<Labels>)>,
    /// The hash of the families of the page, and these if this node may lack them. `None` without a page.
    pub families: Option<(u64, Option<Arc<PageFamilies>>)>,
    pub reply: Mutex<Option<oneshot::Sender<StoredCopy>>>,
    pub _memory: MemoryUse,
}

impl Scrape {
    /// Whether this node has asked the target.
    pub fn is_own(&self) -> bool {
        self.own().is_some()
    }

    pub(crate) fn own(&self) -> Option<&OwnScrape> {
        if let Origin::Own(own) = &self.origin { Some(own) } else { None }
    }

    pub(crate) fn of_peer(&self) -> Option<&PeerScrape> {
        if let Origin::Peer(peer) = &self.origin { Some(peer) } else { None }
    }

    /// The positions and labels of the samples whose series has no id.
    pub(crate) fn named(&self) -> impl Iterator<Item = (usize, &Labels)> {
        self.series.iter().enumerate().filter_map(|(at, series)| match series {
            WriteKey::Id(_) => None,
            WriteKey::Labels(_, labels) => Some((at, labels)),
        })
    }

    /// The id of the series of each sample, or `NO_ID`.
    pub(crate) fn ids(&self) -> impl Iterator<Item = SeriesId> + Clone {
        self.series.iter().map(|series| if let WriteKey::Id(id) = series { *id } else { NO_ID })
    }
}
