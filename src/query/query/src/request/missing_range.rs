//! A time range for which a response may lack data, its warning text, and what to do about it.

use koios_model::Labels;

/// Stands between the reasons of two nodes.
pub(crate) const REASON_SEPARATOR: &str = "; ";

/// Maximum number of holders in a text, if there are at least two more.
const HOLDERS_SHOWN: usize = 3;
/// What helps a node that has too much to do.
pub const REDUCE_LOAD: &str = "run fewer or smaller queries at a time, or add nodes";
/// The advice for a damaged block.
pub const RESTORE_BLOCK: &str =
    "restore the block from a backup, or mark it for deletion with `koios bucket mark`";

/// What a user can do about missing data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// The disks of nodes take no samples.
    FreeDisk,
    /// It ends by itself.
    #[default]
    Wait,
    /// An archived WAL has to be turned into blocks.
    RecoverWal,
    /// A node has more requests than it can serve.
    ReduceLoad,
    /// A recording rule has no results.
    CheckRule,
    /// An endpoint answers, but says that it lacks data.
    FollowWarning,
    /// An endpoint outside the cluster or a Prometheus has to be started or reached again.
    CheckEndpoint,
    /// A node runs but does not respond.
    CheckNode,
    /// A node has to be started again, or forgotten.
    StartNode,
    /// Nodes that this one does not hear may confirm pushed samples.
    ReachReceivers,
    /// The object store does not send a block.
    CheckStore,
    /// The bucket of a node cannot be read.
    CheckBucket,
    /// A block has to be restored or given up.
    RestoreBlock,
    /// Objects of an archived WAL have to be restored or given up.
    RestoreArchive,
    /// An external label has to get a name that series do not have.
    RenameLabel,
    /// A node lost its disk.
    RestoreDisk,
}

/// A time range for which data may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingRange {
    /// First millisecond.
    pub from: i64,
    /// Last millisecond.
    pub until: i64,
    /// Nodes or blocks whose data is missing.
    pub holders: Vec<String>,
    /// Why it is missing.
    pub reason: String,
    /// What can be done about it.
    pub remedy: Remedy,
    /// The missing series have all labels of one of these sets, such as the external labels of a site. Empty for any series.
    pub label_sets: Vec<Labels>,
    /// From this time on, each series of an instant selector has a newer sample.
    pub outdated_at: Option<i64>,
    /// The range ends where this node or a replica began, whose view is as good as that of any Prometheus after its start.
    pub ends_at_start: bool,
}

impl MissingRange {
    /// For a select of which an external label has merged different series.
    pub(crate) fn of_merged_series(select: &super::select_params::SelectParams, label: &str) -> Self {
        Self {
            from: select.mint,
            until: select.maxt,
            holders: vec![format!("the external label {label}")],
            reason: "replaces the only label in which some series differ".to_owned(),
            remedy: Remedy::RenameLabel,
            ..MissingRange::default()
        }
    }

    /// Its part in `[mint, maxt]`.
    pub(crate) fn within(&self, mint: i64, maxt: i64) -> Option<Self> {
        let (from, until) = (self.from.max(mint), self.until.min(maxt));
        (from <= until).then(|| Self { from, until, ..self.clone() })
    }

    /// The warning for the user.
    pub fn to_warning(&self) -> String {
        format!(
            "incomplete result: data from {} to {} may be missing because {}. To fix it: {}",
            koios_model::timestamp::rfc3339(self.from),
            koios_model::timestamp::rfc3339(self.until),
            self.reason_text(),
            self.advice()
        )
    }

    /// Nodes and reason in one text: `a is dead`, `a and b are joining`.
    pub fn reason_text(&self) -> String {
        let of_many = |reason: &str| match reason.split_once(' ') {
            Some(("is", rest)) => format!("are {rest}"),
            Some(("does", rest)) => format!("do {rest}"),
            _ => reason.to_owned(),
        };
        let reason = match self.holders.len() {
            0 | 1 => self.reason.clone(),
            _ => self.reason.split(REASON_SEPARATOR).map(of_many).collect::<Vec<_>>().join(REASON_SEPARATOR),
        };
        let more = match self.holders.len().saturating_sub(HOLDERS_SHOWN) {
            0 | 1 => String::new(),
            more => format!(" and {more} more"),
        };
        let shown = if more.is_empty() { self.holders.len() } else { HOLDERS_SHOWN };
        format!("{}{more} {reason}", self.holders[..shown].join(" and "))
    }

    /// What to do about it, as an imperative without a full stop.
    pub fn advice(&self) -> String {
        let any = self.holders.join(" or ");
        let name = if let [one] = &self.holders[..] { one } else { "NAME" };
        match self.remedy {
            Remedy::Wait => "wait and try again".to_owned(),
            Remedy::RecoverWal => {
                "wait two minutes. If the message stays, read on /cluster why the recovery fails, and check \
                 whether that node runs without a connection to this one"
                    .to_owned()
            }
            Remedy::ReduceLoad => REDUCE_LOAD.to_owned(),
            Remedy::CheckRule => "see the error of that rule on /rules".to_owned(),
            Remedy::FollowWarning => format!("mend what {any} reports"),
            Remedy::CheckEndpoint => {
                format!("start {any} again, or check the network to it and the settings for TLS")
            }
            Remedy::CheckNode => format!("check whether {any} is overloaded, and the network to it"),
            Remedy::FreeDisk => "make room on the disk, or repair it; /cluster has the error".to_owned(),
            Remedy::ReachReceivers => {
                format!("start {any} again, or restore the network to it. If that is impossible: koios cluster forget {name}")
            }
            Remedy::StartNode => {
                format!(
                    "start {any} again with its old data directory. If that is impossible: koios cluster forget {name}"
                )
            }
            Remedy::CheckStore => {
                "try again, it is still being read. If the message stays, check the object store \
                 and the network to it"
                    .to_owned()
            }
            Remedy::CheckBucket => {
                "restore the bucket or the connection to it; /cluster on that node says what is wrong"
                    .to_owned()
            }
            Remedy::RenameLabel => {
                "give that external label another name, or rename the label of the series with metric_relabel_configs"
                    .to_owned()
            }
            Remedy::RestoreBlock => RESTORE_BLOCK.to_owned(),
            Remedy::RestoreArchive => "restore or delete the objects that /cluster names".to_owned(),
            Remedy::RestoreDisk => {
                format!(
                    "restore the data directory of that node from a backup; without one this data is lost. To accept \
                     the loss: koios cluster forget {name} --lost-data"
                )
            }
        }
    }
}

/// Joins ranges that touch and have the same reason, so that a query over many blocks gets few warnings. Returns them
/// in time order.
pub fn join_ranges(mut ranges: Vec<MissingRange>) -> Vec<MissingRange> {
    ranges.sort_by(|a, b| (&a.reason, a.from, a.until).cmp(&(&b.reason, b.from, b.until)));
    let mut joined: Vec<MissingRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        let touches = |last: &&mut MissingRange| {
            (&last.reason, last.remedy, &last.label_sets) == (&range.reason, range.remedy, &range.label_sets)
                && range.from <= last.until.saturating_add(1)
        };
        match joined.last_mut().filter(touches) {
            Some(last) => {
                last.until = last.until.max(range.until);
                last.holders.extend(range.holders);
                last.holders.dedup();
            }
            None => joined.push(range),
        }
    }
    joined.sort_by_key(|r| (r.from, r.until));
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_side_by_side_are_one_range() {
        let range = |n: i64, reason: &str| MissingRange {
            from: n * 10,
            until: n * 10 + 9,
            holders: vec![format!("block {n}")],
            reason: reason.into(),
            remedy: Remedy::CheckStore,
            ..MissingRange::default()
        };
        let silent = "cannot be read: s does not answer";
        let all = [5, 1, 2, 3, 4, 7].map(|n| range(n, silent)).into_iter().chain([range(6, "is corrupted")]);
        let joined = join_ranges(all.collect());
        let ranges: Vec<_> = joined.iter().map(|r| (r.from, r.until, r.holders.len())).collect();
        assert_eq!(ranges, [(10, 59, 5), (60, 69, 1), (70, 79, 1)]);
        assert_eq!(joined[0].reason_text(), format!("block 1 and block 2 and block 3 and 2 more {silent}"));
    }

    #[test]
    fn a_warning_names_range_nodes_and_remedy() {
        let missing = MissingRange {
            from: 0,
            until: 60_000,
            holders: vec!["a".into(), "b".into()],
            reason: "is dead".into(),
            remedy: Remedy::StartNode,
            ..MissingRange::default()
        };
        assert_eq!(
            missing.to_warning(),
            "incomplete result: data from 1970-01-01T00:00:00.000Z to 1970-01-01T00:01:00.000Z may be missing because a and b \
             are dead. To fix it: start a or b again with its old data directory. If that is impossible: koios cluster \
             forget NAME"
        );
    }
}
