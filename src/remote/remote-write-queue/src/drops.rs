//! Why samples of a queue do not reach its receiver.

use koios_remote_api::DropReason;

/// Why something is left out of the requests.
#[derive(Clone, Copy)]
pub(crate) enum Omission {
    Relabelled,
    TooOld,
    CustomBuckets,
    /// The entry does not ask for this kind, which Prometheus does not count.
    NotWanted,
}

/// Values of the label `reason` of Prometheus' metrics, in the order of `Omission`.
pub(crate) const OMISSION_LABELS: [&str; 3] = ["dropped_series", "too_old", "nhcb_in_rw1_not_supported"];

/// In the order of `Omission`.
pub(crate) const OMISSIONS: [DropReason; 4] = [
    DropReason::intended("relabelled"),
    DropReason::rejected("too_old", "older than sample_age_limit", "raise that limit to send such samples"),
    DropReason::rejected(
        "custom_buckets",
        "version 1.0 has no histograms with custom buckets",
        "set protobuf_message to io.prometheus.write.v2.Request",
    ),
    DropReason::intended("histograms_not_sent"),
];

/// Without counts in the response, all samples of a refused request are counted, although some may be stored.
pub(crate) const REFUSED: DropReason = DropReason::rejected(
    "refused",
    "the receiver refused them, or did not confirm them",
    "see the logs of this node and of the receiver",
);

pub(crate) const PROBABLY_REPEATED: DropReason = DropReason::rejected(
    "probably_repeated",
    "refused as out of order after a restart or takeover",
    "nothing to do, because the previous sender has most likely delivered them",
);

/// Why the receiver lacks the samples of some time. Their number is not known.
#[derive(Clone, Copy)]
pub(crate) enum GapReason {
    Retention,
    Unreadable,
}

/// In the order of `GapReason`.
pub(crate) const GAPS: [DropReason; 2] = [
    DropReason::lost(
        "retention",
        "the retention has deleted them",
        "make the retention longer than the longest outage of the receiver",
    ),
    DropReason::lost("unreadable", "some of them could not be read", "see the log of this node"),
];
