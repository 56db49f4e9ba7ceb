//! Native histograms with changing buckets and counter resets, against one float series for each bucket.

use koios_model::histogram::BucketSpan;
use koios_promql::{QueryValue, SampleValue};

use super::*;

const BUCKETS: usize = 12;

/// The histograms `h`, and in `buckets` what each bucket has gained since the first sample.
fn histograms(n: &mut Numbers) -> Vec<Arc<MemorySeries>> {
    let mut all = Vec::new();
    for pod in ["a", "b", "c", "d"] {
        let (mut counts, mut gained) = ([0.0; BUCKETS], [0.0; BUCKETS]);
        let (mut native, mut floats) = (SampleColumns::default(), vec![SampleColumns::default(); BUCKETS]);
        for round in 0..=ROUNDS {
            let mut observed = Vec::from_iter((0..round.min(2)).map(|_| n.below(BUCKETS)));
            if let Some(used) = counts.iter().position(|count| *count > 0.0).filter(|_| n.below(6) == 0) {
                // Only the buckets show this reset.
                observed = vec![(used + 1) % BUCKETS; counts.iter().sum::<f64>() as usize];
                counts = [0.0; BUCKETS];
            }
            for at in observed {
                (counts[at], gained[at]) = (counts[at] + 1.0, gained[at] + 1.0);
            }
            let positive = match n.below(3) {
                0 => Buckets::from_sorted((0..).zip(counts)),
                _ => Buckets {
                    spans: vec![BucketSpan { offset: 0, length: BUCKETS as u32 / 2 }; 2],
                    counts: counts.to_vec(),
                },
            };
            let h = FloatHistogram { count: counts.iter().sum(), positive, ..FloatHistogram::default() };
            native.push_histogram(round * INTERVAL_MS, Arc::new(h));
            floats.iter_mut().zip(gained).for_each(|(columns, v)| columns.push(round * INTERVAL_MS, v));
        }
        let named = floats.into_iter().zip(0..).map(|(columns, at)| ("buckets", format!("{at:02}"), columns));
        all.extend(named.chain([("h", String::new(), native)]).map(|(name, at, columns)| {
            Arc::new(MemorySeries {
                labels: Labels::from_pairs([("__name__", name), ("at", &at), ("pod", pod)]),
                columns,
            })
        }));
    }
    all
}

#[test]
fn the_increase_of_histograms_is_that_of_their_buckets() {
    for seed in 0..100 {
        let store = histograms(&mut Numbers(seed << 32));
        // The windows begin before the first sample, which is zero, so nothing is extrapolated.
        let params = QueryParams::instant((1 + seed as i64 % ROUNDS) * INTERVAL_MS);
        let values = |query| match listed(&store, &plan(query, &params)).unwrap().value {
            QueryValue::Vector(all) => Vec::from_iter(all.into_iter().map(|sample| sample.value)),
            other => panic!("{other:?}"),
        };
        let floats = |query| {
            Vec::from_iter(
                values(query).iter().map(|v| if let SampleValue::Float(v) = v { *v } else { f64::NAN }),
            )
        };
        let [SampleValue::Histogram(got)] = &values("sum(increase(h[1h]))")[..] else {
            panic!("seed {seed}")
        };
        assert_eq!(
            got.positive,
            Buckets::from_sorted((0..).zip(floats("sum by (at) (buckets)"))),
            "seed {seed}"
        );
        assert_eq!(floats("histogram_count(sum(increase(h[1h])))"), floats("sum(buckets)"), "seed {seed}");
        let changed = "histogram_count(limitk(scalar(max(histogram_stddev(h))), h))";
        assert_eq!(
            floats(changed),
            floats("histogram_count(limitk(scalar(max(histogram_stddev(h))), h) * 1)")
        );
    }
}
