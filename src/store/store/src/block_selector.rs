//! Which blocks of other producers queries read: `--selector.relabel-config*`, `--min-time` and `--max-time`, as in
//! Thanos' store gateway.
//!
//! Blocks of Koios are always read: a head drops its samples only when their block is in the catalogue.

use koios_block::BlockMeta;
use koios_config::{RelabelAction, RelabelRule};
use koios_model::Labels;
use koios_model::duration::parse_duration;
use koios_model::timestamp::parse_time;

/// Why the flags that select blocks are invalid.
#[derive(Debug, thiserror::Error)]
pub enum SelectorError {
    /// The file with the rules, which the text names, cannot be read.
    #[error("{0}: {1}. Check the path")]
    File(String, koios_model::TextError),
    /// The rules cannot be parsed.
    #[error(transparent)]
    Rules(Box<dyn std::error::Error + Send + Sync>),
    /// A rule changes labels instead of selecting blocks.
    #[error("{origin}: action {action} does not select blocks. Use keep, drop or hashmod")]
    Action {
        /// Where the rules come from.
        origin: String,
        /// The action of the rule.
        action: String,
    },
    /// A time is invalid.
    #[error("--{flag}: {text:?} is not a valid time. Write 2026-01-31T00:00:00Z, or -2w for two weeks ago")]
    Time {
        /// Name of the flag.
        flag: &'static str,
        /// Its value.
        text: String,
    },
}

/// A point in time, in milliseconds.
#[derive(Clone, Copy, Debug)]
enum TimeBound {
    At(i64),
    FromNow(i64),
}

impl TimeBound {
    fn parse(flag: &'static str, text: Option<&str>, default: i64) -> Result<Self, SelectorError> {
        let Some(text) = text else { return Ok(Self::At(default)) };
        let (sign, length) = text.strip_prefix('-').map_or((1, text), |length| (-1, length));
        let relative = parse_duration(length).ok().map(|ms| Self::FromNow(sign * ms));
        relative
            .or_else(|| parse_time(text).map(Self::At))
            .ok_or_else(|| SelectorError::Time { flag, text: text.to_owned() })
    }

    fn at(self, now_ms: i64) -> i64 {
        match self {
            Self::At(ms) => ms,
            Self::FromNow(ms) => now_ms.saturating_add(ms),
        }
    }
}

/// Selects blocks by relabel rules and by time.
#[derive(Clone, Debug)]
pub struct BlockSelector {
    rules: Vec<RelabelRule>,
    min_time: TimeBound,
    max_time: TimeBound,
}

impl BlockSelector {
    /// Parses the rules in `yaml`, which errors call `origin`, and the times.
    ///
    /// # Errors
    /// The flag, the cause and the fix.
    pub fn parse(
        yaml: &str,
        origin: &str,
        min_time: Option<&str>,
        max_time: Option<&str>,
    ) -> Result<Self, SelectorError> {
        let rules =
            koios_config::parse_relabel_list(yaml, origin).map_err(|e| SelectorError::Rules(e.into()))?;
        let allowed = [RelabelAction::Keep, RelabelAction::Drop, RelabelAction::HashMod];
        if let Some(rule) = rules.iter().find(|rule| !allowed.contains(&rule.action)) {
            return Err(SelectorError::Action {
                origin: origin.to_owned(),
                action: rule.action.as_str().to_owned(),
            });
        }
        Ok(Self {
            rules,
            min_time: TimeBound::parse("min-time", min_time, i64::MIN)?,
            max_time: TimeBound::parse("max-time", max_time, i64::MAX)?,
        })
    }

    /// Whether the rules keep a producer with these labels.
    pub fn keeps(&self, labels: &Labels) -> bool {
        self.rules.is_empty() || koios_config::relabel::process(labels, &self.rules).is_some()
    }

    /// Whether queries read the block.
    pub fn selects(&self, meta: &BlockMeta, now_ms: i64) -> bool {
        meta.is_from_koios() || self.matches(meta, now_ms)
    }

    /// Whether the rules and times choose the block, whoever wrote it.
    pub fn matches(&self, meta: &BlockMeta, now_ms: i64) -> bool {
        let is_kept = || {
            let mut labels = meta.external_labels();
            labels.insert("__block_id".to_owned(), meta.ulid.to_string());
            self.keeps(&Labels::from_pairs(labels))
        };
        let is_in_time =
            meta.max_time >= self.min_time.at(now_ms) && meta.min_time <= self.max_time.at(now_ms);
        is_in_time && (self.rules.is_empty() || is_kept())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(n: u64, source: &str) -> BlockMeta {
        crate::testing::meta(n, (1000, 2000), source, &[("site", "a")])
    }

    fn of_rules(yaml: &str) -> Result<BlockSelector, String> {
        BlockSelector::parse(yaml, "test", None, None).map_err(|e| e.to_string())
    }

    #[test]
    fn shards_divide_the_blocks_of_others() {
        let shards = [0, 1].map(|n| {
            let hash = "{action: hashmod, source_labels: [__block_id], target_label: shard, modulus: 2}";
            of_rules(&format!("[{hash}, {{action: keep, source_labels: [shard], regex: {n}}}]")).unwrap()
        });
        let found = |source| {
            (0..20).map(|n| shards.each_ref().map(|s| s.selects(&meta(n, source), 0))).collect::<Vec<_>>()
        };
        let foreign = found("sidecar");
        assert!(foreign.iter().all(|[a, b]| a != b) && foreign.iter().any(|f| *f != foreign[0]));
        assert_eq!(found("koios"), [[true; 2]; 20]);
        for (yaml, cause) in
            [("[{target_label: a}]", "action replace"), ("a: b", "a list"), ("[{regx: a}]", "regx")]
        {
            assert!(of_rules(yaml).unwrap_err().contains(cause), "{yaml}");
        }
    }

    #[test]
    fn times_are_fixed_or_move_with_the_clock() {
        let selects = |min: &str, max: &str, now_ms| {
            let selector = BlockSelector::parse("", "test", Some(min), Some(max)).map_err(|e| e.to_string());
            selector.map(|s| s.selects(&meta(1, "sidecar"), now_ms))
        };
        assert_eq!(selects("0000-01-01T00:00:00Z", "9999-12-31T23:59:59Z", 0), Ok(true));
        assert_eq!(
            [2999, 3000, 7000, 7001].map(|now| selects("-5s", "-2s", now).unwrap()),
            [false, true, true, false]
        );
        assert!(selects("-1d", "soon", 0).unwrap_err().contains("--max-time"));
    }
}
