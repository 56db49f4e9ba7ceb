//! All flags of Prometheus 3.14, and those of 2.x and of Debian's package that are still in use.

use super::table::FlagGroup;
use super::table::Program::Prometheus;
use super::table::Treatment::{NoEffect, Own, Renamed};

/// The flags, in the order of the reference page.
pub const FLAGS: &[FlagGroup] = &[
    (
        &[Prometheus],
        "config.file= enable-feature= help log.format= log.level= query.lookback-delta= \
         query.max-concurrency= query.max-samples= query.timeout= storage.tsdb.path= \
         storage.tsdb.retention.size= storage.tsdb.retention.time= version web.cors.origin= \
         web.enable-admin-api web.enable-lifecycle web.enable-remote-write-receiver web.external-url= \
         web.listen-address= web.remote-write-receiver.accepted-protobuf-messages= web.route-prefix=",
        Own,
    ),
    (&[Prometheus], "help-long help-man", Renamed("help")),
    (&[Prometheus], "storage.tsdb.retention=", Renamed("storage.tsdb.retention.time")),
    (&[Prometheus], "web.config.file=", Own),
    (&[Prometheus], "agent storage.remote.flush-deadline=", Own),
    (&[Prometheus], "storage.agent.path=", Renamed("storage.path")),
    (&[Prometheus], "storage.agent.retention.max-time=", Renamed("storage.tsdb.retention.time")),
    (
        &[Prometheus],
        "storage.agent.checkpoint-batch-size= storage.agent.checkpoint-from-in-memory-series \
         storage.agent.no-lockfile storage.agent.retention.min-time= storage.agent.use-lockfile \
         storage.agent.wal-compression storage.agent.wal-compression-type= storage.agent.wal-segment-size= \
         storage.agent.wal-truncate-frequency=",
        NoEffect("an agent has the same storage as other nodes"),
    ),
    (
        &[Prometheus],
        "alertmanager.drain-notification-queue-on-shutdown alertmanager.notification-batch-size= \
         alertmanager.notification-queue-capacity=",
        Own,
    ),
    (&[Prometheus], "alertmanager.timeout=", NoEffect("`timeout` in the configuration does that")),
    (
        &[Prometheus],
        "rules.alert.for-grace-period= \
         rules.alert.for-outage-tolerance= rules.alert.resend-delay= rules.max-concurrent-evals=",
        Own,
    ),
    (
        &[Prometheus],
        "auto-gomaxprocs auto-gomemlimit auto-gomemlimit.ratio= auto-gomemlimit.refresh-interval=",
        NoEffect("there is no Go runtime to tune"),
    ),
    (&[Prometheus], "config.auto-reload config.auto-reload-interval=", Own),
    (
        &[Prometheus],
        "scrape.adjust-timestamps scrape.timestamp-tolerance=",
        NoEffect("samples always have their scheduled time"),
    ),
    (&[Prometheus], "scrape.discovery-reload-interval=", NoEffect("new targets are used at once")),
    (
        &[Prometheus],
        "scrape.name-escaping-scheme=",
        NoEffect("`metric_name_escaping_scheme` in the configuration does that"),
    ),
    (
        &[Prometheus],
        "storage.remote.read-concurrent-limit= storage.remote.read-max-bytes-in-frame= \
         storage.remote.read-sample-limit=",
        NoEffect("remote read has the limits of queries"),
    ),
    (
        &[Prometheus],
        "storage.tsdb.allow-overlapping-blocks storage.tsdb.allow-overlapping-compaction",
        NoEffect("overlapping blocks are always merged"),
    ),
    (&[Prometheus], "storage.tsdb.block-reload-interval=", NoEffect("new blocks are found at once")),
    (&[Prometheus], "storage.tsdb.delay-compact-file.path=", NoEffect("Koios uploads blocks itself")),
    (
        &[Prometheus],
        "storage.tsdb.head-chunks-write-queue-size=",
        NoEffect("chunks are written without a queue"),
    ),
    (&[Prometheus], "storage.tsdb.max-block-chunk-segment-size=", NoEffect("segments have at most 512 MiB")),
    (
        &[Prometheus],
        "storage.tsdb.max-block-duration= storage.tsdb.min-block-duration=",
        NoEffect("the length of blocks is `koios.storage.block_range`"),
    ),
    (
        &[Prometheus],
        "storage.tsdb.no-lockfile storage.tsdb.use-lockfile",
        NoEffect("the data directory is always locked"),
    ),
    (&[Prometheus], "storage.tsdb.samples-per-chunk=", NoEffect("chunks have up to 120 samples")),
    (
        &[Prometheus],
        "storage.tsdb.wal-compression storage.tsdb.wal-compression-type= storage.tsdb.wal-segment-size=",
        NoEffect("Koios has its own log format, which is always compressed"),
    ),
    (
        &[Prometheus],
        "web.console.libraries= web.console.templates= web.max-notifications-subscribers= web.page-title= \
         web.search.max-limit= web.user-assets=",
        Own,
    ),
    (&[Prometheus], "web.enable-otlp-receiver", Own),
    (&[Prometheus], "web.local-assets= web.ui-build-path=", NoEffect("the pages are part of the program")),
    (
        &[Prometheus],
        "web.max-connections=",
        NoEffect("the limit follows from the number of open files that the system allows"),
    ),
    (&[Prometheus], "web.read-timeout=", NoEffect("idle connections are closed after five minutes")),
    (&[Prometheus], "web.use-old-ui", NoEffect("there is one set of pages")),
    (
        &[Prometheus],
        "query.promql.enable-delayed-name-removal",
        NoEffect("--enable-feature=promql-delayed-name-removal does that"),
    ),
    (&[Prometheus], "enable-promql-experimental", NoEffect("experimental PromQL is always enabled")),
    (
        &[Prometheus],
        "storage.tsdb.enable-native-histograms",
        NoEffect("native histograms are always enabled"),
    ),
    (&[Prometheus], "storage.tsdb.delayed-compaction.max-percent=", NoEffect("compaction is not delayed")),
];

/// Values of `--enable-feature` that only older versions of Prometheus and Thanos have, and why they have no effect.
pub const OLD_FEATURES: [(&str, &str); 8] = [
    ("auto-gomaxprocs", "there is no Go runtime to tune"),
    ("auto-gomemlimit", "there is no Go runtime to tune"),
    ("expand-external-labels", "variables in external labels are always expanded"),
    ("metric-names-filter", "the index finds the nodes that have a metric"),
    ("new-service-discovery-manager", "there is one implementation of service discovery"),
    ("no-default-scrape-port", "no port is ever added to a target"),
    ("otlp-write-receiver", "the receiver is on unless --web.enable-otlp-receiver is false"),
    ("query-pushdown", "`koios.query.push_down` does that"),
];
