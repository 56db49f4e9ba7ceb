//! The flags of `thanos tools`. `tools bucket web` becomes a node, and takes the flags of `thanos store` too.

use super::table::Program::{
    Cleanup, CompactOnce, Downsample, Inspect, Ls, Mark, Replicate, Retention, Rewrite, RulesCheck,
    UploadBlocks, Verify, Web,
};
use super::table::Treatment::{NoEffect, Own, Renamed, Translated};
use super::table::{FlagGroup, Program};

/// Those that become a subcommand.
const COMMANDS: &[Program] = &[
    CompactOnce,
    Ls,
    Inspect,
    Verify,
    Mark,
    Cleanup,
    Retention,
    Downsample,
    Replicate,
    UploadBlocks,
    Rewrite,
    RulesCheck,
];
const BUCKET: &[Program] =
    &[Web, Ls, Inspect, Verify, Mark, Cleanup, Retention, Downsample, Replicate, UploadBlocks, Rewrite];

pub(crate) const FLAGS: &[FlagGroup] = &[
    (COMMANDS, "help", Own),
    (COMMANDS, "help-long help-man", Renamed("help")),
    (
        COMMANDS,
        "auto-gomemlimit.ratio= debug.name= enable-auto-gomemlimit log.format= log.level= \
         tracing.config-file= tracing.config=",
        NoEffect("the command only prints its result"),
    ),
    (BUCKET, "objstore.config-file= objstore.config=", Own),
    (
        &[CompactOnce, Downsample, Replicate],
        "http-address= http-grace-period= http.config=",
        NoEffect("the command has no HTTP port"),
    ),
    (&[Web, Ls, Cleanup, Retention], "selector.relabel-config-file= selector.relabel-config=", Own),
    (&[Web, Ls, Replicate], "max-time= min-time=", Own),
    (&[Web, Ls, Inspect], "timeout=", NoEffect("each request to the bucket has its own time limit")),
    (&[Web], "label= refresh=", NoEffect("/blocks groups by all external labels, and follows the bucket")),
    (&[Ls, Inspect], "output=", Own),
    (&[Ls], "exclude-delete", Own),
    (&[Inspect], "selector= sort-by=", Own),
    (&[Verify, Mark, Replicate], "id=", Own),
    (&[Verify], "repair", Own),
    (&[Verify], "issues=", NoEffect("all kinds of issues are looked for")),
    (
        &[Verify],
        "delete-delay= objstore-backup.config-file= objstore-backup.config=",
        NoEffect("a repaired block stays in the bucket until compaction removes it"),
    ),
    (&[Mark], "details= marker= remove", Own),
    (&[Cleanup], "delete-delay=", Own),
    (&[Cleanup, Retention], "consistency-delay=", Own),
    (
        &[Cleanup, Retention],
        "block-sync-concurrency=",
        NoEffect("requests to the bucket have fixed settings"),
    ),
    (&[Retention], "retention.resolution-1h= retention.resolution-5m= retention.resolution-raw=", Own),
    (&[Retention], "delete-delay=", NoEffect("the command only marks blocks, and `cleanup` deletes them")),
    (&[Downsample], "data-dir=", Own),
    (
        &[Downsample],
        "wait-interval=",
        NoEffect("the command runs once and ends. `koios compact --wait` keeps downsampling"),
    ),
    (
        &[Downsample],
        "block-files-concurrency= downsample.concurrency= hash-func=",
        NoEffect("one block is written at a time, without hashes of files"),
    ),
    (
        &[Replicate],
        "compaction-max= compaction-min= compaction= ignore-marked-for-deletion matcher= \
         objstore-to.config-file= objstore-to.config= resolution= single-run",
        Own,
    ),
    (&[UploadBlocks], "label= path= shipper.upload-compacted", Own),
    (
        &[UploadBlocks],
        "shipper.upload-concurrency=",
        NoEffect("files are uploaded one by one, four parts at a time"),
    ),
    (
        &[Rewrite],
        "delete-blocks id= rewrite.add-change-log rewrite.to-delete-config-file= rewrite.to-delete-config= \
         rewrite.to-relabel-config-file= rewrite.to-relabel-config=",
        Own,
    ),
    (&[Rewrite], "tmp.dir=", Renamed("data-dir")),
    (&[Rewrite], "dry-run", NoEffect("it is a dry run unless --no-dry-run is given")),
    (
        &[Rewrite],
        "hash-func= prom-blocks",
        NoEffect("blocks need no external labels, and get no hashes of files"),
    ),
    (&[RulesCheck], "rules=", Translated("the files of `koios check rules`")),
];
