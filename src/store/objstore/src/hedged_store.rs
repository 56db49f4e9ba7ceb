//! A store whose reads are repeated when they are late, and end when the store stays silent.
//!
//! `read_race` decides when. Further requests use a client of their own, which opens a new connection for each: the
//! open ones may all lead nowhere. Reads and listings only; nothing else may be done twice. A body of up to
//! `BODY_BYTES_MAX` belongs to its request, so one that stops in the middle is requested again. Larger bodies are
//! passed on as they arrive, and the client limits their silence.

use std::fmt::{Debug, Display, Formatter};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::{self, BoxStream};
use koios_model::{BlockId, Clock, SystemClock};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult,
};
use parking_lot::Mutex;

use crate::config::{BucketConfig, HedgingConfig};
use crate::error::ObjstoreError;
use crate::open_store::{self, StorePair};
use crate::read_race::{LastHeard, ReadLatencies, ReadPace, race};

/// Result of a request.
type Result<T, E = Error> = std::result::Result<T, E>;

/// Largest body that is read as a part of its request, in bytes.
const BODY_BYTES_MAX: u64 = 8 << 20;
/// Silence that is allowed before a read fails, if the configuration does not set it.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A listing shows no progress, and one page can take a store long: it may take this many times as long.
const LISTING: u32 = 12;
/// Requested during a long listing. It does not exist; any response will do.
const PROBED_OBJECT: &str = "_koios/none";
/// Maximum number of requests for one read without a configuration.
const REQUESTS_MAX: usize = 3;

/// Opens the store of a configuration. Reads are repeated, unless it is a directory without hedging. `may_create` says
/// whether a missing directory is created.
///
/// # Errors
/// What is wrong with the settings or the directory.
pub(crate) async fn open(
    config: &BucketConfig,
    may_create: bool,
) -> Result<Arc<dyn ObjectStore>, ObjstoreError> {
    let provider = &config.provider;
    let stores = open_store::open(provider, may_create).await?;
    if config.hedging.is_none() && provider.http().is_none() {
        return Ok(stores.usual);
    }
    let silence_max = provider.http().map_or(SILENCE_MAX, |http| http.silence_max);
    Ok(Arc::new(HedgedStore::new(stores, &provider.name(), config.hedging, silence_max)))
}

/// The same store with reads that are repeated when it stays silent.
pub(crate) fn repeat_reads(store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
    let name = store.to_string();
    Arc::new(HedgedStore::new(StorePair::same(store), &name, None, SILENCE_MAX))
}

/// A store that repeats slow reads. Clones share everything.
#[derive(Clone)]
struct HedgedStore {
    stores: StorePair,
    name: Arc<str>,
    hedging: Option<HedgingConfig>,
    silence_max: Duration,
    seen: Arc<Mutex<ReadLatencies>>,
    clock: Arc<dyn Clock>,
}

impl HedgedStore {
    /// Without `hedging` only silence counts as late. `name` is for error messages.
    fn new(stores: StorePair, name: &str, hedging: Option<HedgingConfig>, silence_max: Duration) -> Self {
        Self {
            stores,
            name: name.into(),
            hedging,
            silence_max,
            seen: Arc::default(),
            clock: SystemClock::shared(),
        }
    }

    /// The store for the request with this number.
    fn store(&self, number: usize) -> &Arc<dyn ObjectStore> {
        if number == 0 { &self.stores.usual } else { &self.stores.fresh }
    }

    /// `ObjstoreError::store` adds the path.
    fn no_answer(&self, silence: Duration) -> Error {
        let (store, seconds) = (self.name.clone(), silence.as_secs());
        let why = ObjstoreError::NoAnswer { path: String::new(), store, seconds };
        Error::Generic { store: "bucket", source: Box::new(why) }
    }

    /// Runs one read with as many requests as it needs.
    async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        pace: ReadPace,
        send: impl Fn(usize, LastHeard) -> F,
    ) -> Result<T> {
        let read = race(&self.clock, pace, || self.seen.lock().try_spend(), send).await;
        read.map_err(|e| e.unwrap_or_else(|| self.no_answer(pace.silence_max)))
    }

    /// Returns when the store does not even answer a request for one object. That tells a store that is away from a
    /// long listing, which would otherwise wait on lost connections long after the store is back.
    async fn until_silent(&self) -> Error {
        let path = Path::from(PROBED_OBJECT);
        loop {
            tokio::time::sleep(self.silence_max).await;
            let pace = ReadPace { early: None, ..self.pace() };
            if let Err(None) = race(&self.clock, pace, || false, |_, _| self.stores.fresh.head(&path)).await {
                return self.no_answer(pace.silence_max);
            }
        }
    }

    /// Ends a listing when the store has fallen silent.
    async fn while_answering<T>(&self, listing: impl Future<Output = Result<T>>) -> Result<T> {
        match select(pin!(listing), pin!(self.until_silent())).await {
            Either::Left((listed, _)) => listed,
            Either::Right((silent, _)) => Err(silent),
        }
    }

    fn listing_pace(&self) -> ReadPace {
        let usual = self.pace();
        ReadPace { early: None, silence_max: usual.silence_max.saturating_mul(LISTING), ..usual }
    }

    /// The pace of reads of objects.
    fn pace(&self) -> ReadPace {
        let quantile = self.hedging.map_or(0.9, |h| h.quantile);
        let usually = self.seen.lock().quantile(quantile);
        let requests_max = self.hedging.map_or(REQUESTS_MAX, |h| h.up_to as usize);
        let pace = ReadPace::new(usually, self.silence_max, requests_max);
        ReadPace { early: pace.early.filter(|_| self.hedging.is_some()), ..pace }
    }

    /// Sends one request, and reads its body unless that is large.
    async fn get_once(
        &self,
        number: usize,
        location: &Path,
        options: GetOptions,
        heard: LastHeard,
    ) -> Result<GetResult> {
        let begun = self.clock.mono_ns();
        let is_head = options.head;
        let got = self.store(number).get_opts(location, options).await?;
        heard.update();
        let took = self.clock.mono_ns().saturating_sub(begun);
        self.seen.lock().record(Duration::from_nanos(took));
        let bytes = got.range.end.saturating_sub(got.range.start);
        if is_head || bytes > BODY_BYTES_MAX || matches!(got.payload, GetResultPayload::File(..)) {
            return Ok(got);
        }
        let (meta, range) = (got.meta.clone(), got.range.clone());
        let (attributes, extensions) = (got.attributes.clone(), got.extensions.clone());
        let (mut body, mut whole) = (got.into_stream(), BytesMut::with_capacity(bytes as usize));
        while let Some(part) = body.next().await {
            whole.extend_from_slice(&part?);
            heard.update();
        }
        let payload = GetResultPayload::Stream(stream::iter([Ok(whole.freeze())]).boxed());
        Ok(GetResult { payload, meta, range, attributes, extensions })
    }
}

/// The first item of a listing, and the rest of it.
type BegunListing = (Option<Result<ObjectMeta>>, BoxStream<'static, Result<ObjectMeta>>);

/// Starts a listing and waits for its first item.
async fn begin_list(mut listed: BoxStream<'static, Result<ObjectMeta>>) -> Result<BegunListing> {
    match listed.next().await {
        Some(Err(e)) => Err(e),
        // A stream must not be polled after its end.
        None => Ok((None, stream::empty().boxed())),
        first => Ok((first, listed)),
    }
}

impl Debug for HedgedStore {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        Debug::fmt(&self.stores.usual, f)
    }
}

impl Display for HedgedStore {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        Display::fmt(&self.stores.usual, f)
    }
}

#[async_trait]
impl ObjectStore for HedgedStore {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.read(self.pace(), |number, heard| self.get_once(number, location, options.clone(), heard)).await
    }

    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.stores.usual.put_opts(location, payload, opts).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.stores.usual.put_multipart_opts(location, opts).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.stores.usual.delete_stream(locations)
    }

    /// Repeats the first request of the listing. Later ones only have a limit for silence.
    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (reads, prefix) = (self.clone(), prefix.cloned());
        let all = async move {
            // The few files of a block are listed as quickly as one is read, and queries wait for that.
            let is_block =
                prefix.as_ref().and_then(Path::filename).is_some_and(|name| name.parse::<BlockId>().is_ok());
            let pace = if is_block { ReadPace { early: None, ..reads.pace() } } else { reads.listing_pace() };
            let send = |number, _| begin_list(reads.store(number).list(prefix.as_ref()));
            let (first, rest) = match reads.while_answering(reads.read(pace, send)).await {
                Ok(begun) => begun,
                Err(e) => (Some(Err(e)), stream::empty().boxed()),
            };
            let rest = stream::unfold(Some(rest), move |rest| {
                let reads = reads.clone();
                async move {
                    let mut rest = rest?;
                    let next = async {
                        tokio::time::timeout(pace.silence_max, rest.next())
                            .await
                            .map_err(|_| reads.no_answer(pace.silence_max))
                    };
                    match reads.while_answering(next).await {
                        Ok(item) => item.map(|item| (item, Some(rest))),
                        Err(silent) => Some((Err(silent), None)),
                    }
                }
            });
            stream::iter(first).chain(rest)
        };
        stream::once(all).flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let pace = ReadPace { again: self.silence_max, ..self.listing_pace() };
        self.while_answering(self.read(pace, |number, _| self.store(number).list_with_delimiter(prefix)))
            .await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.stores.usual.copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_faulty_store::{FaultyStore, StoreFault};

    const HEDGING: HedgingConfig = HedgingConfig { up_to: 2, quantile: 0.9 };

    /// A store whose first client may have faults; the one for further requests has none.
    async fn hedged(hedging: Option<HedgingConfig>, silence_ms: u64) -> (Arc<FaultyStore>, HedgedStore) {
        let memory: Arc<dyn ObjectStore> = Arc::new(object_store::memory::InMemory::new());
        let faulty = Arc::new(FaultyStore::new(memory.clone(), 1));
        let silence_max = Duration::from_millis(silence_ms);
        let stores = StorePair { usual: faulty.clone(), fresh: memory };
        let hedged = HedgedStore::new(stores, "the store", hedging, silence_max);
        hedged.put(&Path::from("x"), "123456".into()).await.unwrap();
        (faulty, hedged)
    }

    #[tokio::test]
    async fn a_slow_read_is_asked_again_and_not_without_end() {
        let faulty = Arc::new(FaultyStore::in_memory(1));
        let hedged = HedgedStore::new(StorePair::same(faulty.clone()), "s", Some(HEDGING), SILENCE_MAX);
        let path = Path::from("x");
        hedged.put(&path, "1".into()).await.unwrap();
        faulty.set(vec![StoreFault::Slow { share: 1.0, time: Duration::from_millis(2) }]);
        for _ in 0..40 {
            hedged.get(&path).await.unwrap();
        }
        let before = faulty.request_count();
        faulty.set(vec![StoreFault::Slow { share: 0.5, time: Duration::from_millis(400) }]);
        for _ in 0..20 {
            hedged.get(&path).await.unwrap();
        }
        let extra = faulty.request_count() - before - 20;
        assert!((2..=6).contains(&extra), "{extra} extra requests");
    }

    const HANGS: StoreFault = StoreFault::Slow { share: 1.0, time: Duration::from_secs(3600) };

    #[tokio::test]
    async fn what_hangs_is_asked_for_again_through_a_new_connection() {
        for fault in [HANGS, StoreFault::Stall { share: 1.0 }] {
            let (faulty, hedged) = hedged(None, 400).await;
            faulty.set(vec![fault]);
            let got = hedged.get(&Path::from("x")).await.unwrap().bytes().await.unwrap();
            assert_eq!(got, "123456", "{fault:?}");
            let part = hedged.get_range(&Path::from("x"), 1..3).await.unwrap();
            assert_eq!(part, "23", "{fault:?}");
            let listed: Vec<_> = hedged.list(None).collect().await;
            assert_eq!(listed.len(), 1, "{fault:?}");
            assert_eq!(hedged.list_with_delimiter(None).await.unwrap().objects.len(), 1, "{fault:?}");
        }
    }

    #[tokio::test]
    async fn a_long_listing_goes_on_while_the_store_answers() {
        let (faulty, hedged) = hedged(Some(HedgingConfig { up_to: 1, ..HEDGING }), 400).await;
        faulty.set(vec![StoreFault::Slow { share: 1.0, time: Duration::from_millis(1200) }]);
        assert_eq!(hedged.list_with_delimiter(None).await.unwrap().objects.len(), 1);
        assert!(matches!(&hedged.list(None).collect::<Vec<_>>().await[..], [Ok(_)]));
    }

    #[tokio::test]
    async fn an_empty_listing_ends() {
        let (_, hedged) = hedged(None, 400).await;
        let listed: Vec<_> = hedged.list(Some(&Path::from("none"))).collect().await;
        assert!(listed.is_empty());
    }

    #[tokio::test]
    async fn a_store_that_stays_silent_is_named() {
        let faulty = Arc::new(FaultyStore::in_memory(1));
        let silence_max = Duration::from_millis(200);
        let hedged = HedgedStore::new(StorePair::same(faulty.clone()), "bucket b at h", None, silence_max);
        faulty.set(vec![HANGS]);
        let why = hedged.get(&Path::from("x")).await.unwrap_err().to_string();
        assert!(why.contains("bucket b at h does not answer"), "{why}");
        assert_eq!(faulty.request_count(), 3, "asked three times, not more often");
        let why = hedged.list_with_delimiter(None).await.unwrap_err().to_string();
        assert!(why.contains("no data for 0 s"), "the limit of a read, not the 2 s of a listing: {why}");
        faulty.set(vec![StoreFault::Away]);
        let why = hedged.get(&Path::from("x")).await.unwrap_err().to_string();
        assert!(why.contains("no route"), "an error is passed on at once: {why}");
    }
}
