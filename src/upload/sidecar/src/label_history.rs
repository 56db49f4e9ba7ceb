//! Which external labels the samples of the Prometheus have, by time.
//!
//! Its blocks in the bucket keep the labels that they were uploaded with. So samples from times for which the bucket has
//! such a block get the labels of the block, whatever the Prometheus is called today. Otherwise a query would find them
//! twice: in the bucket under the old labels, and in the Prometheus under the new ones. Each time has one label set, and
//! new blocks are uploaded with it. Pure. Bound: `FORMER_MAX` label sets.

use koios_model::Labels;

/// Maximum number of former label sets. A query sends one request for each. Samples from before the oldest one get the
/// labels of the oldest one.
const FORMER_MAX: usize = 32;

/// Labels of one block: start and exclusive end of its time range, milliseconds, and its external labels.
pub type BlockLabels = (i64, i64, Labels);

/// External labels, and the inclusive time range in which samples have them, milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelSpan {
    pub labels: Labels,
    pub mint: i64,
    pub maxt: i64,
}

/// The external labels of the Prometheus for every point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelHistory {
    /// Former label sets in time order, each with the exclusive end of its time, milliseconds.
    former: Vec<(i64, Labels)>,
    current: Labels,
}

impl LabelHistory {
    /// The history of a Prometheus that has the labels `current` now and has these blocks in the bucket.
    pub fn new(current: Labels, mut blocks: Vec<BlockLabels>) -> Self {
        blocks.sort();
        let mut former: Vec<(i64, Labels)> = Vec::new();
        for (_, until, labels) in blocks {
            match former.last_mut() {
                Some((end, last)) if *last == labels => *end = until.max(*end),
                Some((end, _)) if until <= *end => {}
                _ => former.push((until, labels)),
            }
        }
        while former.pop_if(|(_, last)| *last == current).is_some() {}
        former.drain(..former.len().saturating_sub(FORMER_MAX));
        Self { former, current }
    }

    /// The parts of an inclusive time range that have different labels, in time order.
    pub fn spans(&self, mint: i64, maxt: i64) -> Vec<LabelSpan> {
        let ends = self.former.iter().map(|(until, _)| until.saturating_sub(1)).chain([i64::MAX]);
        let labels = self.former.iter().map(|(_, labels)| labels).chain([&self.current]);
        let (mut spans, mut from) = (Vec::new(), mint);
        for (end, labels) in ends.zip(labels) {
            let until = end.min(maxt);
            if from <= until {
                spans.push(LabelSpan { labels: labels.clone(), mint: from, maxt: until });
            }
            if end >= maxt {
                break;
            }
            from = from.max(end + 1);
        }
        spans
    }

    /// The labels for a block that is not uploaded yet.
    pub fn for_block(&self, min_time: i64) -> &Labels {
        let former = self.former.iter().find(|(until, _)| min_time < *until);
        former.map_or(&self.current, |(_, labels)| labels)
    }

    /// All label sets, the current one first.
    pub fn label_sets(&self) -> Vec<Labels> {
        let mut sets = vec![self.current.clone()];
        for (_, labels) in self.former.iter().rev() {
            if !sets.contains(labels) {
                sets.push(labels.clone());
            }
        }
        sets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(name: &str) -> Labels {
        Labels::from_pairs([("site", name)])
    }

    fn history(current: &str, blocks: &[(i64, i64, &str)]) -> LabelHistory {
        let blocks = blocks.iter().map(|(from, to, name)| (*from, *to, site(name)));
        LabelHistory::new(site(current), blocks.collect())
    }

    fn span(name: &str, mint: i64, maxt: i64) -> LabelSpan {
        LabelSpan { labels: site(name), mint, maxt }
    }

    #[test]
    fn uploaded_blocks_keep_their_labels_and_all_else_gets_the_current_ones() {
        let one = history("new", &[(20, 40, "old"), (0, 20, "old"), (60, 80, "old")]);
        assert_eq!(one.spans(0, 200), [span("old", 0, 79), span("new", 80, 200)]);
        assert_eq!(one.spans(45, 50), [span("old", 45, 50)], "a block that is not uploaded yet");
        assert_eq!(one.spans(0, 79), [span("old", 0, 79)]);
        assert_eq!(one.spans(80, 80), [span("new", 80, 80)]);
        assert_eq!((one.for_block(40), one.for_block(80)), (&site("old"), &site("new")));
        assert_eq!(one.label_sets(), [site("new"), site("old")]);
        assert_eq!(history("a", &[(0, 20, "a")]).spans(-5, 99), [span("a", -5, 99)]);
        assert_eq!(history("a", &[]).spans(i64::MIN, i64::MAX), [span("a", i64::MIN, i64::MAX)]);
    }

    #[test]
    fn labels_change_several_times_and_back() {
        let two = history("a", &[(0, 20, "a"), (20, 40, "b"), (40, 60, "c"), (60, 80, "a")]);
        let all = [span("a", 0, 19), span("b", 20, 39), span("c", 40, 59), span("a", 60, 200)];
        assert_eq!(two.spans(0, 200), all);
        assert_eq!(two.label_sets(), [site("a"), site("c"), site("b")]);
        let late = history("b", &[(0, 20, "a"), (0, 20, "b"), (20, 40, "b")]);
        assert_eq!(late.spans(0, 30), [span("a", 0, 19), span("b", 20, 30)], "one label set for each time");
    }

    #[test]
    fn the_number_of_label_sets_is_limited() {
        let blocks: Vec<_> = (0..100).map(|i| (i * 10, i * 10 + 10, site(&i.to_string()))).collect();
        let many = LabelHistory::new(site("now"), blocks);
        assert_eq!(many.spans(0, i64::MAX).len(), FORMER_MAX + 1);
        assert_eq!(many.for_block(0), &site("68"));
    }
}
