//! The calls with which the holders of a target share its scrapes. See `docs/internals/formats/replication.md`.

use koios_model::MemoryUse;
use koios_peer_calls::{CallRefusal, Frames};
use koios_placement::scrape_turns::{OfferReply, Progress, ScrapePriority};
use koios_scrape::parse::ExpositionFormat;
use koios_scrape::{FetchResult, PAGE_BYTES_MAX, Page, ScrapeFailure};
use serde::{Deserialize, Serialize};

use super::Changes;
use crate::peer_messages::HexKey;

/// Bytes of a page that are compressed into one frame. That takes less than a millisecond.
const FRAME_BYTES: usize = 256 << 10;

koios_peer_calls::peer_call! {
    /// Whether the called node makes a scrape before the caller.
    pub(super) InquireScrape = Read("scrape_inquiry", Inquiry) -> Progress;
    /// A scrape for the called node to store. The frames are its page.
    pub(super) OfferScrape = Write("scrape_offer", OfferHeader) -> OfferResponse;
    /// What a scrape has changed, for a node that lacks the scrape before.
    pub(super) FetchChanges = Read("scrape_changes", ChangesRequest) -> ChangesPart;
}

#[derive(Serialize, Deserialize)]
pub(super) struct Inquiry {
    pub from: String,
    pub key: HexKey,
    pub due: i64,
    pub turn: ScrapePriority,
}

#[derive(Serialize, Deserialize)]
pub(super) struct OfferHeader {
    pub from: String,
    pub job: String,
    pub key: HexKey,
    pub due: i64,
    pub slot: u8,
    /// The bits of the duration in seconds. A float may change on its way through JSON.
    pub duration_bits: u64,
    pub content: OfferedContent,
    /// Whether the sender has the scrape before.
    pub is_continued: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OfferedContent {
    Page { format: ExpositionFormat, bytes: usize },
    Failure { cause: String, too_big: bool },
}

#[derive(Serialize, Deserialize)]
pub(super) struct OfferResponse {
    pub reply: OfferReply,
    /// Whether the receiver has the scrape before.
    pub is_continued: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ChangesRequest {
    pub key: HexKey,
    pub due: i64,
    /// Number of samples that the caller has.
    pub skip: usize,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ChangesPart {
    pub samples: Changes,
    pub is_last: bool,
}

impl OfferedContent {
    pub fn of(fetched: &FetchResult) -> Self {
        match &fetched.body {
            Ok(page) => Self::Page { format: page.format, bytes: page.bytes.len() },
            Err(failure) => Self::Failure { cause: failure.cause.clone(), too_big: failure.is_too_big() },
        }
    }
}

/// The frame with this number; `None` after the last one.
pub(super) fn frame(fetched: &FetchResult, number: usize) -> Option<Vec<u8>> {
    let part = fetched.body.as_ref().ok()?.bytes.chunks(FRAME_BYTES).nth(number)?;
    snap::raw::Encoder::new().compress_vec(part).ok()
}

impl OfferHeader {
    /// The scrape as its sender has it.
    pub async fn read_scrape(
        &self,
        mut frames: Frames,
        memory: MemoryUse,
    ) -> Result<FetchResult, CallRefusal> {
        let body = match self.content {
            OfferedContent::Failure { ref cause, too_big } => {
                Err(ScrapeFailure::of_fetch(cause.clone(), too_big))
            }
            OfferedContent::Page { bytes, .. } if bytes as u64 > PAGE_BYTES_MAX => {
                return Err(CallRefusal::failed("the page is larger than any scrape may be"));
            }
            OfferedContent::Page { format, bytes } => {
                memory.add(bytes as u64).map_err(CallRefusal::failed)?;
                let mut page = Page::with_length(bytes, format);
                for part in page.bytes.chunks_mut(FRAME_BYTES) {
                    let frame = frames.next().await?.unwrap_or_default();
                    if snap::raw::Decoder::new().decompress(&frame, part) != Ok(part.len()) {
                        return Err(CallRefusal::failed("a frame of the page is missing or damaged"));
                    }
                }
                Ok(page)
            }
        };
        // A response before the end of the request would reset the stream.
        frames.next().await?;
        Ok(FetchResult { body, seconds: f64::from_bits(self.duration_bits) })
    }
}
