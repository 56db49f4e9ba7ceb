//! The flags of `thanos sidecar`, `store`, `query` and `query-frontend`, with hidden and older ones that charts still set.

use super::table::Program::{Query, QueryFrontend, Receive, Rule, Sidecar, Store, Web};
use super::table::Treatment::{NoEffect, Own, Protects, Renamed};
use super::table::{FlagGroup, Program};

const ALL: &[Program] = &[Sidecar, Store, Query, Receive, Rule];

/// The flags, in the order of the reference page.
pub const FLAGS: &[FlagGroup] = &[
    (
        ALL,
        "grpc-server-tls-cert= grpc-server-tls-client-ca= grpc-server-tls-key= help log.format= log.level= \
         store.limits.request-samples= store.limits.request-series= version",
        Own,
    ),
    (ALL, "help-long help-man", Renamed("help")),
    (ALL, "http-address=", Renamed("web.listen-address")),
    (ALL, "grpc-address=", Renamed("grpc.listen-address")),
    (ALL, "http.config=", Renamed("web.config.file")),
    (ALL, "grpc-server-tls-ciphers= grpc-server-tls-curves= grpc-server-tls-min-version=", Own),
    (ALL, "auto-gomemlimit.ratio= enable-auto-gomemlimit", NoEffect("there is no Go runtime to tune")),
    (ALL, "tracing.config= tracing.config-file=", Own),
    (
        ALL,
        "log.request.decision= request.logging-config= request.logging-config-file=",
        NoEffect("requests are not logged"),
    ),
    (ALL, "debug.name=", NoEffect("log lines have the name from --node.name")),
    (ALL, "grpc-grace-period= http-grace-period=", NoEffect("a stop has its own time limits")),
    (ALL, "grpc-server-max-connection-age=", NoEffect("connections are not closed for their age")),
    (&[Sidecar, Store, Receive, Rule], "objstore.config= objstore.config-file=", Own),
    (
        &[Sidecar],
        "prometheus.http-client= prometheus.http-client-file= prometheus.url= \
         shipper.ignore-unequal-block-size shipper.meta-file-name= shipper.upload-compacted tsdb.path=",
        Own,
    ),
    (&[Sidecar], "min-time=", Renamed("prometheus.min-time")),
    (
        &[Sidecar],
        "prometheus.get_config_interval= prometheus.get_config_timeout= prometheus.ready_timeout=",
        NoEffect("the Prometheus is checked every second, for as long as the node runs"),
    ),
    (
        &[Sidecar],
        "reloader.config-envsubst-file= reloader.config-file= reloader.method= reloader.process-name= \
         reloader.retry-interval= reloader.rule-dir= reloader.watch-interval=",
        Own,
    ),
    (&[Sidecar, Receive, Rule], "hash-func=", NoEffect("`meta.json` gets no hashes of files")),
    (
        &[Sidecar],
        "shipper.allow-out-of-order-uploads shipper.skip-corrupted-blocks",
        NoEffect("a block that fails never stops the upload of others"),
    ),
    (
        &[Sidecar],
        "shipper.upload-concurrency=",
        NoEffect("files are uploaded one by one, four parts at a time"),
    ),
    (
        &[Sidecar],
        "receive.connection-pool-size= receive.connection-pool-size-per-host=",
        NoEffect("the client for the Prometheus has fixed limits"),
    ),
    (
        &[Sidecar],
        "store.series-sort-max-spill-size= store.series-sort-spill-dir= store.series-sort-spill-threshold=",
        NoEffect("series are sorted in memory"),
    ),
    (
        &[Store],
        "consistency-delay= ignore-deletion-marks-delay= index-cache-size= max-time= min-time= \
         selector.relabel-config= selector.relabel-config-file=",
        Own,
    ),
    (&[Store], "data-dir=", Renamed("storage.path")),
    (&[Store], "store.grpc.touched-series-limit=", Renamed("store.limits.request-series")),
    (&[Store], "store.grpc.series-sample-limit=", Renamed("store.limits.request-samples")),
    (
        &[Store],
        "chunk-pool-size= store.grpc.downloaded-bytes-limit= store.grpc.series-max-concurrency=",
        NoEffect("requests have the limits in `koios.query`"),
    ),
    (
        &[Store],
        "cache-index-header index-cache.config= index-cache.config-file= matcher-cache-size= \
         store.caching-bucket.config= store.caching-bucket.config-file=",
        NoEffect("each node has its own caches, with the sizes in `koios.store`"),
    ),
    (
        &[Store],
        "block-discovery-strategy= block-meta-fetch-concurrency= block-sync-concurrency= \
         sync-block-duration=",
        NoEffect("one node lists the bucket every 100 s, and only new blocks are read"),
    ),
    (
        &[Store],
        "debug.estimated-max-chunk-size= debug.estimated-max-series-size= debug.series-batch-size= \
         store.enable-index-header-lazy-reader store.enable-lazy-expanded-postings \
         store.index-header-lazy-download-strategy= store.index-header-lazy-reader-idle-timeout= \
         store.index-header-posting-offsets-in-mem-sampling= store.posting-group-max-key-series-ratio=",
        NoEffect("it tunes the block reader of Thanos, and Koios has its own"),
    ),
    (
        &[Store],
        "objstore-parquet.config= objstore-parquet.config-file=",
        NoEffect("blocks are read even if they were converted to Parquet"),
    ),
    (&[Store], "bucket-web-label= web.disable", NoEffect("/blocks is always served")),
    (
        &[Store],
        "disable-admin-operations",
        NoEffect("blocks cannot be changed over HTTP without --web.enable-admin-api"),
    ),
    (&[Store], "web.external-prefix=", NoEffect("links on pages are relative")),
    (&[Store, Query], "web.prefix-header=", NoEffect("links on pages are relative")),
    (&[Store, Query], "web.disable-cors", Renamed("web.cors.origin=^$")),
    (
        &[Query],
        "enable-feature= endpoint= endpoint-group= endpoint-group-strict= endpoint-strict= \
         endpoint.sd-config= endpoint.sd-config-file= grpc-client-server-name= grpc-client-tls-ca= \
         grpc-client-tls-cert= grpc-client-tls-key= grpc-client-tls-secure grpc-client-tls-skip-verify \
         query.auto-downsampling \
         query.default-evaluation-interval= query.lookback-delta= query.partial-response \
         query.replica-label= query.timeout= store= store-strict= store.sd-files= web.route-prefix=",
        Own,
    ),
    (&[Query], "query.max-concurrent=", Renamed("query.max-concurrency")),
    (&[Query, Web], "web.external-prefix=", Renamed("web.route-prefix")),
    (
        &[Query],
        "query.tenant-certificate-field=",
        Protects("a certificate gets its tenants from `certificate_name` in `koios.security.access`", &[]),
    ),
    (
        &[Query],
        "grpc-client-tls-min-version=",
        Protects("the gRPC client accepts TLS 1.2 and 1.3", &["1.0", "1.1", "1.2"]),
    ),
    (
        &[Query],
        "query.default-tenant-id= query.enforce-tenancy query.tenant-header= query.tenant-label-name=",
        Own,
    ),
    (
        &[Query],
        "grpc-compression= grpc.proxy-strategy= query.lazy-retrieval-max-buffered-responses= \
         query.max-concurrent-select=",
        NoEffect("requests to endpoints have fixed settings"),
    ),
    (&[Query], "selector.relabel-config= selector.relabel-config-file=", Own),
    (&[Query], "exemplar= metadata= rule= target=", NoEffect("only the addresses of --endpoint are asked")),
    (
        &[Query],
        "exemplar.partial-response metric-metadata.partial-response rule.partial-response \
         status.partial-response target.partial-response",
        NoEffect("these APIs have no default of their own"),
    ),
    (
        &[Query],
        "query.disable-fallback query.distributed-with-overlapping-interval query.mode= \
         query.partition-label= query.promql-engine=",
        NoEffect("there is one engine, which distributes queries within the cluster"),
    ),
    (&[Query], "query.enable-x-functions", NoEffect("xrate, xincrease and xdelta are not implemented")),
    (&[Query], "deduplication.func=", NoEffect("replicas of Thanos are always deduplicated by penalty")),
    (
        &[Query],
        "query.default-step= query.metadata.default-time-range=",
        NoEffect("only the parameters of a request change this"),
    ),
    (
        &[Query],
        "query.instant.default.max_source_resolution=",
        NoEffect("every query reads the finest resolution that is left"),
    ),
    (&[Query], "query.dynamic-lookback-delta", NoEffect("the lookback always grows with the resolution")),
    (&[Query], "selector-label=", NoEffect("the StoreAPI announces `global.external_labels`")),
    (&[Query], "query.active-query-path=", NoEffect("`queries.active` is in the storage directory")),
    (&[Query], "alert.query-url=", Own),
    (
        &[Query],
        "query.conn-metric.label= query.telemetry.request-duration-seconds-quantiles= \
         query.telemetry.request-samples-quantiles= query.telemetry.request-series-seconds-quantiles=",
        NoEffect("Koios does not export these metrics"),
    ),
    (&[Query], "store.response-timeout=", NoEffect("endpoints have the time limit of the query")),
    (
        &[Query],
        "endpoint.info-timeout= store.unhealthy-timeout=",
        NoEffect("endpoints are checked every 5 s and reported as missing while they are configured"),
    ),
    (
        &[Query],
        "endpoint.sd-config-reload-interval= store.sd-dns-interval= store.sd-dns-resolver= store.sd-interval=",
        NoEffect("names and files of endpoints are read every 30 s"),
    ),
    (
        &[QueryFrontend],
        "labels.default-time-range= labels.partial-response labels.split-interval= \
         query-frontend.default-tenant-id= query-frontend.downstream-url= \
         query-frontend.log-queries-longer-than= query-frontend.org-id-header= \
         query-frontend.slow-query-logs-user-header= query-frontend.tenant-header= \
         query-frontend.vertical-shards= query-range.align-range-with-step query-range.max-query-length= \
         query-range.max-query-parallelism= query-range.max-split-interval= \
         query-range.min-split-interval= query-range.partial-response query-range.response-cache-config= \
         query-range.response-cache-config-file= query-range.split-interval=",
        Own,
    ),
    (&[QueryFrontend], "labels.response-cache-config=", Renamed("query-range.response-cache-config")),
    (
        &[QueryFrontend],
        "labels.response-cache-config-file=",
        Renamed("query-range.response-cache-config-file"),
    ),
    (
        &[QueryFrontend],
        "labels.response-cache-max-freshness= query-range.response-cache-max-freshness=",
        NoEffect("cached results are checked against the data, however recent"),
    ),
    (
        &[QueryFrontend],
        "labels.max-retries-per-request= query-range.max-retries-per-request= \
         query.max-retries-per-request=",
        NoEffect("a failed request is repeated on the other nodes that have the data"),
    ),
    (
        &[QueryFrontend],
        "labels.max-query-parallelism= query-range.horizontal-shards=",
        NoEffect("the cost of a request decides its parts"),
    ),
    (
        &[QueryFrontend],
        "query-range.request-downsampled",
        NoEffect("every query reads the finest resolution that is left"),
    ),
    (
        &[QueryFrontend],
        "cache-compression-type= query-frontend.compress-responses",
        NoEffect("stored results are always compressed, and responses if the client accepts it"),
    ),
    (&[QueryFrontend], "query-frontend.force-query-stats", NoEffect("statistics are always collected")),
    (
        &[QueryFrontend],
        "query-frontend.enable-x-functions",
        NoEffect("xrate, xincrease and xdelta are not implemented"),
    ),
    (
        &[QueryFrontend],
        "query-frontend.downstream-tripper-config= query-frontend.downstream-tripper-config-file= \
         query-frontend.forward-header=",
        NoEffect("requests are passed on with fixed settings and all headers"),
    ),
    (
        &[QueryFrontend],
        "query-frontend.tenant-certificate-field=",
        Protects("a certificate gets its tenants from `certificate_name` in `koios.security.access`", &[]),
    ),
];
