//! What the heads of tests find: series in a list, described as a real head describes them.

use koios_chunk::{InternedList, SeriesChunks, SeriesCopy, Window, key_of, target_of};
use koios_model::{Matcher, ReplicaSlot, SampleColumns};
use koios_query::{FoundSeries, HeadError, HeadReader};
use xxhash_rust::xxh3::xxh3_64_with_seed;

struct FoundInList {
    series: Vec<SeriesChunks>,
    keys: Vec<u64>,
    window: Window,
}

/// `HeadReader::find` by means of `HeadReader::select`.
pub fn find(
    head: &dyn HeadReader,
    matchers: &[Matcher],
    window: &Window,
    replica_labels: &[String],
) -> Result<Box<dyn FoundSeries>, HeadError> {
    let series =
        Vec::from_iter(head.select(&[matchers], window.mint, window.maxt, &mut |_| true)?.into_series());
    let keys = series.iter().map(|s| key_of(s.labels.iter(), replica_labels)).collect();
    Ok(Box::new(FoundInList { series, keys, window: *window }))
}

/// A real head knows it of the first slot only if the series has not ended before its start.
fn is_scraped(series: &SeriesChunks) -> bool {
    let has_ended = series.chunks.len() == 1;
    series.slot != ReplicaSlot::PUSHED || (series.labels.value("job") == "scraped" && !has_ended)
}

impl FoundSeries for FoundInList {
    fn keys(&self) -> &[u64] {
        &self.keys
    }

    fn scraped(&self) -> usize {
        self.series.iter().filter(|s| is_scraped(s)).count()
    }

    fn classes(&self, _: u64, class_of: &dyn Fn(u64) -> u16) -> Vec<u16> {
        self.keys.iter().copied().map(class_of).collect()
    }

    fn targets(&self) -> Vec<u16> {
        self.series.iter().map(|s| target_of(s.labels.iter())).collect()
    }

    fn describe(&self, wanted: &dyn Fn(usize) -> bool, visit: &mut dyn FnMut(usize, SeriesCopy)) {
        let mut scratch = SampleColumns::default();
        for (at, s) in self.series.iter().enumerate().filter(|(at, _)| wanted(*at)) {
            let hash = s.labels.hash64() ^ u64::from(s.slot.0);
            let with_values = s.labels.metric_name() == "up" || self.keys[at] != s.labels.hash64();
            let mut copy = SeriesCopy { slot: s.slot, ..SeriesCopy::default() };
            if is_scraped(s) {
                copy.content =
                    self.window.times_of_chunks(hash, with_values, &s.chunks, &mut scratch).unwrap();
            } else {
                copy.content.digest =
                    s.chunks.iter().fold(hash, |digest, c| xxh3_64_with_seed(&c.data, digest));
            }
            visit(at, copy);
        }
    }

    fn read(&self, wanted: &dyn Fn(usize) -> bool, has_chunks: bool) -> Result<InternedList, HeadError> {
        let positions = Vec::from_iter((0..self.series.len()).filter(|at| wanted(*at)));
        let one = |at: &usize| {
            let series = self.series[*at].clone();
            if has_chunks { series } else { SeriesChunks { chunks: Vec::new(), ..series } }
        };
        let mut list = InternedList::from_iter(positions.iter().map(one));
        list.series.iter_mut().zip(positions).for_each(|(series, at)| series.hash = self.keys[at]);
        Ok(list)
    }
}
