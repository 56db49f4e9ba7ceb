//! Counts and times the operations on all buckets of the process, under the names that the alerts of Thanos read.

use std::fmt::{Display, Formatter};
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use koios_model::{Clock, SystemClock};
use koios_telemetry::{Counter, Gauge, Histogram, MetricWriter};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};

use crate::block_transfer::META;

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Upload,
    List,
    Delete,
}

/// In the order of `Operation`.
const NAMES: [&str; 4] = ["get", "upload", "iter", "delete"];
/// Seconds.
const DURATION_BOUNDS: [f64; 7] = [0.01, 0.1, 0.3, 1.0, 3.0, 9.0, 30.0];

struct OperationMetrics {
    total: Counter,
    failures: Counter,
    durations: Histogram,
}

static METRICS: LazyLock<[OperationMetrics; 4]> = LazyLock::new(|| {
    NAMES.map(|_| OperationMetrics {
        total: Counter::default(),
        failures: Counter::default(),
        durations: Histogram::new(Arc::new(DURATION_BOUNDS)),
    })
});
static LAST_BLOCK_S: LazyLock<Gauge> = LazyLock::new(Gauge::default);

/// Writes the metrics of all buckets.
pub fn export_operations(e: &mut MetricWriter) {
    for (name, metrics) in NAMES.into_iter().zip(METRICS.iter()) {
        let labels = [("operation", name)];
        let help = "Total number of operations on buckets.";
        e.counter("thanos_objstore_bucket_operations_total", help, &labels, metrics.total.get());
        let help = "Total number of failed operations on buckets. A missing object is no failure.";
        e.counter("thanos_objstore_bucket_operation_failures_total", help, &labels, metrics.failures.get());
        let help = "Time until a bucket has answered an operation.";
        e.histogram("thanos_objstore_bucket_operation_duration_seconds", help, &labels, &metrics.durations);
    }
    let help = "When this node has last uploaded a block, seconds. 0 before the first one.";
    e.gauge("thanos_objstore_bucket_last_successful_upload_time", help, &[], LAST_BLOCK_S.get());
}

impl Operation {
    fn count_failure<T>(self, result: &Result<T>) {
        // These are answers to what was asked.
        let is_failure = |error: &Error| {
            !matches!(
                error,
                Error::NotFound { .. } | Error::AlreadyExists { .. } | Error::Precondition { .. }
            )
        };
        if result.as_ref().is_err_and(is_failure) {
            METRICS[self as usize].failures.inc();
        }
    }
}

pub(crate) struct MeasuredStore {
    inner: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
}

impl MeasuredStore {
    pub fn new(inner: Arc<dyn ObjectStore>) -> Self {
        Self { inner, clock: SystemClock::shared() }
    }

    async fn measure<T>(&self, operation: Operation, request: impl Future<Output = Result<T>>) -> Result<T> {
        let metrics = &METRICS[operation as usize];
        let begun_ns = self.clock.mono_ns();
        metrics.total.inc();
        let result = request.await;
        metrics.durations.observe(self.clock.mono_ns().saturating_sub(begun_ns) as f64 / 1e9);
        operation.count_failure(&result);
        result
    }
}

impl std::fmt::Debug for MeasuredStore {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.inner, f)
    }
}

impl Display for MeasuredStore {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        Display::fmt(&self.inner, f)
    }
}

#[async_trait]
impl ObjectStore for MeasuredStore {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.measure(Operation::Get, self.inner.get_opts(location, options)).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.measure(Operation::Get, self.inner.get_ranges(location, ranges)).await
    }

    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        let stored = self.measure(Operation::Upload, self.inner.put_opts(location, payload, opts)).await?;
        if location.filename() == Some(META) {
            LAST_BLOCK_S.set((self.clock.now_ms() / 1000) as f64);
        }
        Ok(stored)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.measure(Operation::Upload, self.inner.put_multipart_opts(location, opts)).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let count = |result: &Result<Path>| {
            METRICS[Operation::Delete as usize].total.inc();
            Operation::Delete.count_failure(result);
        };
        self.inner.delete_stream(locations).inspect(count).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        METRICS[Operation::List as usize].total.inc();
        self.inner.list(prefix).inspect(|result| Operation::List.count_failure(result)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.measure(Operation::List, self.inner.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.measure(Operation::Upload, self.inner.copy_opts(from, to, options)).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.measure(Operation::Upload, self.inner.rename_opts(from, to, options)).await
    }
}
