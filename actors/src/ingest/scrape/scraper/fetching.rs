//! The request of a scraper to its target.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures::future::{AbortHandle, abortable};
use koios_model::ReplicaSlot;
use koios_scrape::{Contact, FetchResult, ScrapeFailure, start_time, timeout_when_late};
use koios_targets::scrape::Scrape;

use super::Scraper;

/// After a larger page the target is fetched on the network runtime, because decompressing it takes over 5 ms. Bytes.
const INLINE_PAGE_BYTES: usize = 2 << 20;
/// So is a target whose fetch failed after a longer time. The cause may be a name lookup that hangs, and the thread of
/// the scrapers would wait for it at shutdown.
const INLINE_FAILURE_SECONDS: f64 = 1.0;
/// The least share of its timeout that a late request gets.
const TIMED_OUT_SHARE: f64 = 0.9;

/// A request that is running.
pub(super) struct Request {
    due: i64,
    abort: AbortHandle,
}

impl Scraper {
    /// Makes the scrape that is scheduled at `due`.
    pub(super) fn fetch(&mut self, due: i64, ctx: &mut Context<Self>) {
        self.cancel_needless_request();
        let now_ns = self.setup.clock.mono_ns();
        if let Some(last_ns) = self.last_start_ns.replace(now_ns) {
            let metrics = &self.setup.target_registry.metrics;
            metrics.record_interval(self.target.interval_ms, now_ns.saturating_sub(last_ns));
        }
        let contact = Contact::default();
        *self.shared.contact.lock() = contact.clone();
        let (work, abort) = abortable(self.request(due, contact.clone()));
        self.request = Some(Request { due, abort });
        ctx.spawn(work.into_actor(self).map(move |fetched, me, ctx| {
            let Ok(fetched) = fetched else { return };
            me.request = None;
            me.is_heavy = match &fetched.body {
                Ok(page) => page.bytes.len() > INLINE_PAGE_BYTES,
                Err(failure) => failure.is_too_big() || fetched.seconds > INLINE_FAILURE_SECONDS,
            };
            let (failure, is_reached) = (fetched.body.as_ref().err().cloned(), contact.is_connected());
            me.has_timed_out = failure.is_some()
                && fetched.seconds * 1000.0 >= TIMED_OUT_SHARE * me.target.timeout_ms as f64;
            me.parse(due, fetched, ctx, move |me, scrape, _| {
                me.take_result(due, scrape, failure, is_reached)
            });
        }));
    }

    fn parse(
        &mut self,
        due: i64,
        fetched: FetchResult,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self, Arc<Scrape>, &mut Context<Self>) + 'static,
    ) {
        let parsed = self.writer.clone().parse(due, self.settings.clone(), fetched);
        ctx.spawn(parsed.into_actor(self).map(move |parsed, me, ctx| {
            // A node that stops leaves the interval to the others, because it could not store its own copy.
            match parsed.map_err(|e| me.replace_writer(&e)) {
                Ok(scrape) if !me.setup.router.is_closed() => then(me, scrape, ctx),
                _ => {
                    me.at_once = false;
                    me.shared.turns.lock().abandon_requests();
                }
            }
            me.proceed(ctx);
        }));
    }

    fn take_result(
        &mut self,
        due: i64,
        scrape: Arc<Scrape>,
        failure: Option<ScrapeFailure>,
        is_reached: bool,
    ) {
        let now_ms = self.setup.clock.now_ms();
        let mut turns = self.shared.turns.lock();
        self.unreached = match failure {
            Some(failure) if is_reached && failure.may_be_of_node => {
                Some((due..=turns.refused(now_ms, due, scrape), failure.cause))
            }
            failure => {
                turns.fetched(now_ms, due, scrape, is_reached);
                failure.filter(|_| !is_reached).map(|failure| (due..=due, failure.cause))
            }
        };
    }

    /// Makes the scrape outside the schedule that only this node stores (`first_scrapes`).
    pub(super) fn fetch_at_once(&mut self, ctx: &mut Context<Self>) {
        let now_ms = self.setup.clock.now_ms();
        ctx.spawn(self.request(now_ms, Contact::default()).into_actor(self).map(move |fetched, me, ctx| {
            me.parse(now_ms, fetched, ctx, move |me, scrape, ctx| {
                me.shared.turns.lock().lead();
                me.store(now_ms, ReplicaSlot(0), scrape, ctx);
            });
        }));
    }

    /// Ends the running request if the scrape of another node has come meanwhile.
    pub(super) fn cancel_needless_request(&mut self) {
        let turns = self.shared.turns.lock();
        let Some(request) = self.request.take_if(|request| !turns.is_fetching(request.due)) else { return };
        request.abort.abort();
        // Only the owner has tried for longer than the other node.
        if turns.position() == Some(0) && !self.shared.contact.lock().is_connected() {
            let url = self.target.url.to_string();
            self.unreached = Some((request.due..=request.due, format!("Get {url:?}: no connection in time")));
            self.is_heavy = true;
        }
    }

    fn request(&self, due: i64, contact: Contact) -> impl Future<Output = FetchResult> + use<> {
        let job = self.job.clone();
        let target = self.target.clone();
        let late_ms = self.setup.clock.now_ms() - start_time(target.interval_ms, due);
        // A target that answers in time catches up by itself, also after a takeover.
        let timeout = timeout_when_late(
            target.timeout_ms,
            target.interval_ms,
            if self.has_timed_out { late_ms.max(0) } else { 0 },
        );
        let net = (self.is_heavy || job.builds_clients).then(|| self.setup.net.clone());
        // Buffers grow by half.
        let memory = self.setup.memory.request_beyond(self.shared.usual_bytes.load(Ordering::Relaxed) * 2);
        // Boxed, so that the large future is not copied.
        let fetch = Box::pin(async move {
            let Some(cause) = job.refused.clone() else {
                return job.fetcher.fetch_within(&target, timeout, memory, &contact).await;
            };
            // The other holders would refuse too.
            contact.set_connected(true);
            FetchResult { body: Err(cause.into()), seconds: 0.0 }
        });
        async move {
            let Some(net) = net else { return fetch.await };
            // Dropping the set ends the request.
            let mut task = tokio::task::JoinSet::new();
            task.spawn_on(fetch, &net);
            task.join_next().await.and_then(Result::ok).unwrap_or_else(|| FetchResult {
                body: Err("internal error; see the log of the node".to_owned().into()),
                seconds: 0.0,
            })
        }
    }
}
