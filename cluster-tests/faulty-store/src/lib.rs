//! An object store that simulates faults, for tests.
//!
//! Wraps any store and lets requests fail as real stores do: it returns errors, is unavailable or slow, or stops in the
//! middle of a body; loses the reply to a write that it carried out; refuses a create although there is no such object;
//! lists an outdated state; returns truncated or corrupted bodies; ignores the condition of a conditional write;
//! rejects credentials. A seed and the order of requests decide which requests are hit, so a run can be repeated.
//!
//! Never loses data: the underlying store always contains what was written.

use std::fmt::{Debug, Display, Formatter};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;

/// A kind of fault. `share` is the fraction of the relevant requests that are hit, 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StoreFault {
    /// Requests fail with a temporary error and are not carried out.
    Errors {
        /// Fraction of all requests.
        share: f64,
    },
    /// One request fails and is not carried out.
    Nth {
        /// Its number, from 1 when the fault is set.
        n: u64,
        /// Whether all later ones fail too.
        lasts: bool,
    },
    /// One write is carried out but returns an error.
    NthReply {
        /// Its number among the writes, from 1 when the fault is set.
        n: u64,
    },
    /// All requests fail.
    Away,
    /// Requests are delayed.
    Slow {
        /// Fraction of all requests.
        share: f64,
        /// Length of the delay.
        time: Duration,
    },
    /// Bodies stop arriving in the middle.
    Stall {
        /// Fraction of all reads.
        share: f64,
    },
    /// Writes are carried out but return an error.
    LostReply {
        /// Fraction of all writes.
        share: f64,
    },
    /// Creates fail as if the object existed; nothing is written.
    Conflict {
        /// Fraction of all creates.
        share: f64,
    },
    /// Lists do not contain what was written since this fault was set.
    StaleLists,
    /// The first read of an object that was written since this fault was set does not find it.
    LateReads,
    /// Bodies are truncated.
    Cut {
        /// Fraction of all reads.
        share: f64,
    },
    /// One bit of a body is flipped.
    Flip {
        /// Fraction of all reads.
        share: f64,
    },
    /// Create-if-absent overwrites existing objects.
    NoConditions,
    /// Credentials are rejected.
    Denied,
    /// Objects can be read, not written.
    ReadOnly,
}

#[derive(Default)]
struct FaultState {
    faults: Vec<StoreFault>,
    /// Paths written since the faults were set, and whether they were read since.
    fresh: Vec<(Path, bool)>,
    /// Requests that count for `Nth` or `NthReply`.
    counted: u64,
}

/// Maximum number of writes remembered for stale lists and late reads.
const FRESH_MAX: usize = 10_000;

/// A store with simulated faults.
pub struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
    memory: Mutex<FaultState>,
    dice: Mutex<u64>,
    request_count: AtomicU64,
}

impl FaultyStore {
    /// A wrapper around `inner`, without faults at first.
    pub fn new(inner: Arc<dyn ObjectStore>, seed: u64) -> Self {
        Self { inner, memory: Mutex::default(), dice: Mutex::new(seed), request_count: AtomicU64::new(0) }
    }

    /// A store in memory, without faults at first.
    pub fn in_memory(seed: u64) -> Self {
        Self::new(Arc::new(object_store::memory::InMemory::new()), seed)
    }

    /// Replaces the current faults.
    pub fn set(&self, faults: Vec<StoreFault>) {
        *self.memory.lock() = FaultState { faults, ..FaultState::default() };
    }

    /// Number of requests so far.
    pub fn request_count(&self) -> u64 {
        self.request_count.load(Ordering::Relaxed)
    }

    /// Number of requests that have counted for `Nth` or `NthReply`.
    pub fn counted(&self) -> u64 {
        self.memory.lock().counted
    }

    /// Counts a request, or the reply to a write. Returns whether it fails by its number.
    fn is_nth(&self, is_reply: bool) -> bool {
        let mut memory = self.memory.lock();
        let Some((n, lasts)) = memory.faults.iter().find_map(|fault| match *fault {
            StoreFault::Nth { n, lasts } if !is_reply => Some((n, lasts)),
            StoreFault::NthReply { n } if is_reply => Some((n, false)),
            _ => None,
        }) else {
            return false;
        };
        memory.counted += 1;
        memory.counted == n || lasts && memory.counted > n
    }

    /// Returns true with probability `share`. Uses splitmix64 (Steele, Lea and Flood, 2014).
    fn chance(&self, share: f64) -> bool {
        let mut dice = self.dice.lock();
        *dice = dice.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = *dice;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) >> 11) as f64 / (1u64 << 53) as f64 <= share && share > 0.0
    }

    fn hit(&self, share_of: impl Fn(&StoreFault) -> Option<f64>) -> bool {
        let shares: Vec<f64> = self.memory.lock().faults.iter().filter_map(share_of).collect();
        shares.into_iter().any(|share| self.chance(share))
    }

    fn has(&self, fault: StoreFault) -> bool {
        self.memory.lock().faults.contains(&fault)
    }

    /// Applies the faults that can hit any request.
    async fn apply_faults(&self, path: &Path) -> Result<()> {
        self.request_count.fetch_add(1, Ordering::Relaxed);
        let faults = self.memory.lock().faults.clone();
        for fault in faults {
            if let StoreFault::Slow { share, time } = fault
                && self.chance(share)
            {
                tokio::time::sleep(time).await;
            }
        }
        if self.has(StoreFault::Denied) {
            let source = "the credentials have expired".into();
            return Err(Error::Unauthenticated { path: path.to_string(), source });
        }
        if self.has(StoreFault::Away) || self.is_nth(false) {
            return Err(failure("no route to the store"));
        }
        if self.hit(|f| if let StoreFault::Errors { share } = f { Some(*share) } else { None }) {
            return Err(failure("503 slow down"));
        }
        Ok(())
    }

    fn check_write(&self, path: &Path) -> Result<()> {
        if self.has(StoreFault::ReadOnly) {
            Err(Error::PermissionDenied { path: path.to_string(), source: "403 read-only".into() })
        } else {
            Ok(())
        }
    }

    fn wrote(&self, path: &Path) -> Result<()> {
        let mut memory = self.memory.lock();
        if memory.fresh.len() < FRESH_MAX {
            memory.fresh.push((path.clone(), false));
        }
        drop(memory);
        if self.is_nth(true)
            || self.hit(|f| if let StoreFault::LostReply { share } = f { Some(*share) } else { None })
        {
            Err(failure("connection reset"))
        } else {
            Ok(())
        }
    }

    fn is_late(&self, path: &Path) -> bool {
        let mut memory = self.memory.lock();
        let late = memory.faults.contains(&StoreFault::LateReads);
        let first = memory.fresh.iter_mut().find(|(p, seen)| p == path && !*seen);
        late && first.map(|(_, seen)| *seen = true).is_some()
    }

    fn unseen(&self) -> Vec<Path> {
        if self.has(StoreFault::StaleLists) {
            self.memory.lock().fresh.iter().map(|(p, _)| p.clone()).collect()
        } else {
            Vec::new()
        }
    }

    async fn body(&self, got: GetResult) -> Result<GetResult> {
        let cut = self.hit(|f| if let StoreFault::Cut { share } = f { Some(*share) } else { None });
        let flip = self.hit(|f| if let StoreFault::Flip { share } = f { Some(*share) } else { None });
        let stall = self.hit(|f| if let StoreFault::Stall { share } = f { Some(*share) } else { None });
        if !cut && !flip && !stall {
            return Ok(got);
        }
        let (meta, range) = (got.meta.clone(), got.range.clone());
        let (attributes, extensions) = (got.attributes.clone(), got.extensions.clone());
        let mut bytes = got.bytes().await?.to_vec();
        let middle = bytes.len() / 2;
        if flip && let Some(byte) = bytes.get_mut(middle) {
            *byte ^= 0x10;
        }
        if cut || stall {
            bytes.truncate(middle);
        }
        let first = stream::iter([Ok(Bytes::from(bytes))]);
        let body = if stall { first.chain(stream::pending()).boxed() } else { first.boxed() };
        Ok(GetResult { payload: GetResultPayload::Stream(body), meta, range, attributes, extensions })
    }
}

fn failure(words: &'static str) -> Error {
    Error::Generic { store: "faulty", source: words.into() }
}

impl Debug for FaultyStore {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "Faulty({:?})", self.inner)
    }
}

impl Display for FaultyStore {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "Faulty({})", self.inner)
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        mut opts: PutOptions,
    ) -> Result<PutResult> {
        self.apply_faults(location).await?;
        self.check_write(location)?;
        if opts.mode == PutMode::Create {
            if self.hit(|f| if let StoreFault::Conflict { share } = f { Some(*share) } else { None }) {
                let source = "409 conflict".into();
                return Err(Error::AlreadyExists { path: location.to_string(), source });
            }
            if self.has(StoreFault::NoConditions) {
                opts.mode = PutMode::Overwrite;
            }
        }
        let put = self.inner.put_opts(location, payload, opts).await?;
        self.wrote(location).map(|()| put)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.apply_faults(location).await?;
        self.check_write(location)?;
        self.inner.put_multipart_opts(location, opts).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.apply_faults(location).await?;
        if self.is_late(location) {
            return Err(Error::NotFound { path: location.to_string(), source: "not yet".into() });
        }
        let head = options.head;
        let got = self.inner.get_opts(location, options).await?;
        if head { Ok(got) } else { self.body(got).await }
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        if self.has(StoreFault::Away) || self.has(StoreFault::Denied) || self.is_nth(false) {
            return stream::iter([Err(failure("no route to the store"))]).boxed();
        }
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.request_count.fetch_add(1, Ordering::Relaxed);
        if self.has(StoreFault::Away) || self.has(StoreFault::Denied) || self.is_nth(false) {
            return stream::iter([Err(failure("no route to the store"))]).boxed();
        }
        let unseen = self.unseen();
        let seen = move |m: &Result<ObjectMeta>| m.as_ref().is_ok_and(|m| unseen.contains(&m.location));
        self.inner.list(prefix).filter(move |m| std::future::ready(!seen(m))).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.apply_faults(prefix.unwrap_or(&Path::default())).await?;
        let unseen = self.unseen();
        let mut list = self.inner.list_with_delimiter(prefix).await?;
        list.objects.retain(|m| !unseen.contains(&m.location));
        if !unseen.is_empty() {
            let mut kept = Vec::new();
            for folder in std::mem::take(&mut list.common_prefixes) {
                let inside: Vec<_> = self.inner.list(Some(&folder)).collect().await;
                let seen = |m: &Result<ObjectMeta>| m.as_ref().is_ok_and(|m| !unseen.contains(&m.location));
                if inside.iter().any(seen) {
                    kept.push(folder);
                }
            }
            list.common_prefixes = kept;
        }
        Ok(list)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.apply_faults(to).await?;
        self.inner.copy_opts(from, to, options).await
    }
}
