//! The flags of `thanos receive`, `rule` and `compact`, with the hidden ones. Those that all components have are in `thanos`.

use super::table::Program::{Compact, CompactOnce, Receive, Rule};
use super::table::Treatment::{NoEffect, Own, Refused, Renamed, Translated};
use super::table::{FlagGroup, Program};

const COMPACT: &[Program] = &[Compact, CompactOnce];

pub(crate) const FLAGS: &[FlagGroup] = &[
    (&[Receive, Rule], "enable-feature= label=", Own),
    (&[Receive, Rule], "tsdb.retention=", Renamed("storage.tsdb.retention.time")),
    (&[Receive, Rule], "tsdb.no-lockfile", NoEffect("the data directory is always locked")),
    (
        &[Receive, Rule],
        "tsdb.wal-compression",
        NoEffect("Koios has its own log format, which is always compressed"),
    ),
    (&[Receive, Rule], "tsdb.enable-native-histograms", NoEffect("native histograms are always enabled")),
    (
        &[Receive, Rule],
        "shipper.allow-out-of-order-uploads shipper.ignore-unequal-block-size shipper.skip-corrupted-blocks \
         shipper.upload-concurrency=",
        NoEffect("the node uploads each block that it cuts, with fixed settings"),
    ),
    (
        &[Receive],
        "receive.default-tenant-id= receive.limits-config-file= receive.otlp-enable-target-info \
         receive.otlp-promote-resource-attributes= receive.relabel-config-file= receive.relabel-config= \
         receive.replication-factor= receive.tenant-header= receive.tenant-label-name= remote-write.address= \
         tsdb.max-exemplars= tsdb.out-of-order.time-window=",
        Own,
    ),
    (&[Receive], "tsdb.path=", Translated("the node has its files in `koios-receive` below it")),
    (
        &[Receive],
        "receive.hashrings-file= receive.hashrings= receive.local-endpoint=",
        Translated(
            "the endpoints of the hash rings form a cluster, as with `--cluster.static-peer`. Without a local endpoint the process is a router",
        ),
    ),
    (&[Receive], "tsdb.max-retention-bytes=", Renamed("storage.tsdb.retention.size")),
    (
        &[Receive],
        "receive.hashrings-algorithm= receive.replica-header=",
        NoEffect("the nodes of a cluster place and copy series themselves"),
    ),
    (
        &[Receive],
        "receive.hashrings-file-refresh-interval=",
        NoEffect("a router follows the file at once, and other nodes read it at the start"),
    ),
    (
        &[Receive],
        "receive-forward-max-backoff= receive-forward-timeout= receive.artificial-max-delay= \
         receive.forward.async-workers= receive.grpc-compression= receive.grpc-service-config=",
        NoEffect("requests between nodes have fixed settings"),
    ),
    (
        &[Receive],
        "receive.capnproto-address= receive.replication-protocol=",
        NoEffect(
            "Cap'n Proto is not spoken, so a router of Thanos needs --receive.replication-protocol=protobuf",
        ),
    ),
    (
        &[Receive],
        "remote-write.client-tls-ca= remote-write.client-tls-cert= remote-write.client-tls-key= \
         remote-write.client-tls-secure remote-write.client-server-name= remote-write.client-tls-skip-verify",
        Translated("TLS from a router to its hash ring. Other nodes refuse it, and need `--cluster.tls-dir`"),
    ),
    (
        &[Receive],
        "remote-write.server-tls-cert= remote-write.server-tls-client-ca= remote-write.server-tls-key=",
        Refused(
            "all HTTP ports have the TLS settings of the file in --http.config. Name the certificates there",
        ),
    ),
    (
        &[Receive],
        "remote-write.server-tls-min-version=",
        NoEffect("the file of --http.config has the TLS settings of all HTTP ports"),
    ),
    (
        &[Receive],
        "receive.tenant-certificate-field=",
        Refused("a certificate gets its tenants from `certificate_name` in `koios.security.access`"),
    ),
    (&[Receive], "receive.split-tenant-label-name=", Own),
    (
        &[Receive],
        "receive.limits-config=",
        Refused("limits are read from a file. Name it with --receive.limits-config-file"),
    ),
    (
        &[Receive],
        "receive.limits-config-reload-timer=",
        NoEffect("the file of limits is read again when it changes"),
    ),
    (
        &[Receive],
        "tsdb.too-far-in-future.time-window=",
        NoEffect("the limit for samples in the future is fixed"),
    ),
    (
        &[Receive],
        "tsdb.max-block-duration= tsdb.min-block-duration=",
        NoEffect("the length of blocks is `koios.storage.block_range`"),
    ),
    (
        &[Receive],
        "matcher-cache-size= receive.lazy-retrieval-max-buffered-responses= tsdb.allow-overlapping-blocks \
         tsdb.block.expanded-postings-cache-size= tsdb.head.expanded-postings-cache-size= \
         tsdb.memory-snapshot-on-shutdown tsdb.out-of-order.cap-max= tsdb.write-queue-size= writer.intern",
        NoEffect("it tunes the storage of Thanos, and Koios has its own"),
    ),
    (
        &[Rule],
        "alert.label-drop= alert.query-template= alert.query-url= alert.relabel-config-file= \
         alert.relabel-config= alertmanagers.config-file= alertmanagers.config= \
         alertmanagers.sd-dns-interval= alertmanagers.send-timeout= alertmanagers.url= eval-interval= \
         for-grace-period= for-outage-tolerance= query.config-file= query.config= query.http-method= \
         query.sd-files= query= remote-write.config-file= remote-write.config= resend-delay= rule-file= \
         rule-query-offset=",
        Own,
    ),
    (
        &[Rule],
        "rule-concurrent-evaluation=",
        Translated("above 1 it is `--rules.max-concurrent-evals` with the feature `concurrent-rule-eval`"),
    ),
    (
        &[Rule],
        "grpc-query-endpoint=",
        Refused("rules ask a Querier over HTTP. Name its HTTP address with --query"),
    ),
    (
        &[Rule],
        "query.sd-dns-interval= query.sd-dns-resolver= query.sd-interval=",
        NoEffect("names and files of query APIs are read every 30 s"),
    ),
    (
        &[Rule],
        "query.default-step= restore-ignored-label=",
        NoEffect("alerts are restored from the samples of this node"),
    ),
    (
        &[Rule],
        "query.only-prometheus-params",
        NoEffect("Prometheus ignores the parameters `dedup` and `partial_response`"),
    ),
    (&[Rule], "query.enable-x-functions", NoEffect("xrate, xincrease and xdelta are not implemented")),
    (&[Rule], "tsdb.block-duration=", NoEffect("the length of blocks is `koios.storage.block_range`")),
    (
        &[Rule],
        "shipper.meta-file-name= shipper.upload-compacted",
        NoEffect("the node knows its blocks from the bucket"),
    ),
    (&[Rule, Compact], "data-dir=", Renamed("storage.path")),
    (&[Rule, Compact], "web.route-prefix=", Own),
    (&[Rule, Compact], "web.external-prefix= web.prefix-header=", NoEffect("links on pages are relative")),
    (&[Rule, Compact], "web.disable-cors", Renamed("web.cors.origin=^$")),
    (
        COMPACT,
        "deduplication.func= deduplication.replica-label= delete-delay= downsampling.disable max-time= \
         min-time= objstore.config-file= objstore.config= retention.resolution-1h= retention.resolution-5m= \
         retention.resolution-raw= selector.relabel-config-file= selector.relabel-config=",
        Own,
    ),
    (COMPACT, "wait", Translated("with it a node runs, and without it `koios bucket compact --once`")),
    (&[Compact], "compact.concurrency=", Own),
    (&[Compact], "consistency-delay=", Renamed("compact.consistency-delay")),
    (&[Compact], "compact.enable-vertical-compaction", NoEffect("overlapping blocks are always merged")),
    (
        &[Compact],
        "compact.block-max-index-size=",
        NoEffect("a block whose index would exceed 64 GB is split"),
    ),
    (
        &[Compact],
        "compact.cleanup-interval= compact.progress-interval= wait-interval=",
        NoEffect("the node looks for work every minute"),
    ),
    (
        &[Compact],
        "block-viewer.global.sync-block-interval= block-viewer.global.sync-block-timeout= bucket-web-label= \
         web.disable",
        NoEffect("/blocks is always served, from the list that the node has"),
    ),
    (
        &[Compact],
        "disable-admin-operations",
        NoEffect("blocks cannot be changed over HTTP without --web.enable-admin-api"),
    ),
    (
        &[CompactOnce],
        "compact.block-max-index-size= compact.enable-vertical-compaction consistency-delay= data-dir=",
        Own,
    ),
    (
        &[CompactOnce],
        "block-viewer.global.sync-block-interval= block-viewer.global.sync-block-timeout= bucket-web-label= \
         compact.cleanup-interval= compact.concurrency= compact.progress-interval= disable-admin-operations \
         wait-interval= web.disable web.disable-cors web.external-prefix= web.prefix-header= \
         web.route-prefix=",
        NoEffect("without --wait the command serves no pages, and works on one group at a time"),
    ),
    (
        COMPACT,
        "block-discovery-strategy= block-files-concurrency= block-meta-fetch-concurrency= \
         block-sync-concurrency= compact.blocks-fetch-concurrency= downsample.concurrency=",
        NoEffect("requests to the bucket have fixed settings"),
    ),
    (
        COMPACT,
        "compact.skip-block-with-out-of-order-chunks debug.accept-malformed-index debug.halt-on-error",
        NoEffect("a block that cannot be read is marked and skipped, and compaction goes on"),
    ),
    (COMPACT, "debug.max-compaction-level=", NoEffect("the levels are fixed")),
    (COMPACT, "hash-func=", NoEffect("`meta.json` gets no hashes of files")),
];
