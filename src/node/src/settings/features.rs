//! `--enable-feature`: Prometheus' feature names and their effect in Koios.
//!
//! Experimental PromQL is always enabled, because it does not change valid queries. Features that change
//! query results are off by default. A name that Prometheus does not know is an error. A name that Koios does
//! not implement is logged as a warning.

use koios_config::Config;
use koios_otlp::DeltaMode;
use koios_promql::EngineOptions;
use koios_tsdb::HeadEncodings;

/// Effect of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FeatureEffect {
    /// Always enabled.
    Always,
    /// The same as `--config.auto-reload`, and read with it.
    AutoReload,
    ConcurrentRules,
    DelayedNameRemoval,
    ExtraScrapeMetrics,
    StartTimestamps,
    TypeAndUnitLabels,
    StartStorage,
    StartZeros,
    HistogramStartEncoding,
    Xor2Encoding,
    OtlpDeltas(DeltaMode),
    /// Not implemented.
    Missing,
}

use FeatureEffect::{Always, Missing};

pub const AUTO_RELOAD: &str = "auto-reload-config";

/// All names that Prometheus 3.14 knows.
const FLAGS: [(&str, FeatureEffect); 32] = [
    (AUTO_RELOAD, FeatureEffect::AutoReload),
    ("concurrent-rule-eval", FeatureEffect::ConcurrentRules),
    ("created-timestamp-zero-ingestion", FeatureEffect::StartZeros),
    ("delayed-compaction", Missing),
    ("exemplar-storage", Always),
    ("extra-scrape-metrics", FeatureEffect::ExtraScrapeMetrics),
    ("fast-startup", Missing),
    ("histograms-st-encoding", FeatureEffect::HistogramStartEncoding),
    ("memory-snapshot-on-shutdown", Missing),
    ("metadata-wal-records", Always),
    ("native-histograms", Always),
    ("old-ui", Missing),
    ("ooo-native-histograms", Always),
    ("otlp-deltatocumulative", FeatureEffect::OtlpDeltas(DeltaMode::Cumulative)),
    ("otlp-native-delta-ingestion", FeatureEffect::OtlpDeltas(DeltaMode::Native)),
    ("promql-at-modifier", Always),
    ("promql-binop-fill-modifiers", Always),
    ("promql-delayed-name-removal", FeatureEffect::DelayedNameRemoval),
    ("promql-duration-expr", Always),
    ("promql-experimental-functions", Always),
    ("promql-extended-range-selectors", Always),
    ("promql-negative-offset", Always),
    ("promql-per-step-stats", Missing),
    ("search-api", Always),
    ("st-storage", FeatureEffect::StartStorage),
    ("st-synthesis", Missing),
    ("type-and-unit-labels", FeatureEffect::TypeAndUnitLabels),
    ("use-start-timestamps", FeatureEffect::StartTimestamps),
    ("use-uncached-io", Missing),
    ("utf8-names", Always),
    ("xor2-encoding", FeatureEffect::Xor2Encoding),
    ("remote-write-receiver", Always),
];

/// The effect of all features set on a node.
#[derive(Clone, Debug, Default)]
pub struct Features {
    /// Options of the query engine.
    pub engine: EngineOptions,
    /// Independent rules of a group are evaluated at the same time.
    pub concurrent_rules: bool,
    /// All jobs have `extra_scrape_metrics`.
    pub extra_scrape_metrics: bool,
    /// What happens to OTLP metrics with delta temporality.
    pub otlp_deltas: DeltaMode,
    /// What the head writes.
    pub encodings: HeadEncodings,
    /// The default of `storage.tsdb.chunk_encoding.floats` is `xor2`.
    xor2_by_default: bool,
    /// Warnings for the log.
    pub notes: Vec<String>,
}

impl Features {
    /// Reads the feature names.
    ///
    /// # Errors
    /// An unknown name. The text lists the known ones.
    pub fn read(names: &[String]) -> Result<Self, String> {
        let mut out = Self::default();
        for name in names.iter().map(|n| n.trim()).filter(|n| !n.is_empty()) {
            let Some((_, effect)) = FLAGS.iter().find(|(n, _)| *n == name) else {
                let known: Vec<&str> = FLAGS.iter().map(|(n, _)| *n).collect();
                return Err(format!(
                    "--enable-feature: unknown feature {name:?}. Known features: {}",
                    known.join(", ")
                ));
            };
            match effect {
                FeatureEffect::Always | FeatureEffect::AutoReload => {}
                FeatureEffect::ConcurrentRules => out.concurrent_rules = true,
                FeatureEffect::DelayedNameRemoval => out.engine.delayed_name_removal = true,
                FeatureEffect::StartTimestamps => out.engine.start_timestamps = true,
                FeatureEffect::StartStorage => out.encodings.start_timestamps = true,
                FeatureEffect::StartZeros => out.encodings.start_zeros = true,
                FeatureEffect::HistogramStartEncoding => out.encodings.histograms_st = true,
                FeatureEffect::Xor2Encoding => out.xor2_by_default = true,
                FeatureEffect::OtlpDeltas(mode) if [DeltaMode::Refuse, *mode].contains(&out.otlp_deltas) => {
                    out.otlp_deltas = *mode
                }
                FeatureEffect::OtlpDeltas(_) => {
                    return Err("--enable-feature: give only one of otlp-deltatocumulative and otlp-native-delta-ingestion".into());
                }
                FeatureEffect::TypeAndUnitLabels => out.engine.type_and_unit_labels = true,
                FeatureEffect::ExtraScrapeMetrics => out.extra_scrape_metrics = true,
                FeatureEffect::Missing => {
                    out.notes
                        .push(format!("--enable-feature={name} has no effect: Koios does not implement it"));
                }
            }
        }
        Ok(out)
    }

    /// Sets the encoding of new float chunks, at the start and at a reload. The file wins over the feature.
    pub fn apply_float_encoding(&self, config: &Config) {
        let written = config.storage.tsdb.xor2_floats;
        if written == Some(false) && self.encodings.start_timestamps {
            tracing::warn!(
                "`storage.tsdb.chunk_encoding.floats` is xor, but samples with start timestamps need xor2. \
                 To write only xor, remove --enable-feature=st-storage"
            );
        }
        self.encodings.set_xor2(written.unwrap_or(self.xor2_by_default));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(names: &[&str]) -> Result<Features, String> {
        Features::read(&names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn nothing_that_changes_answers_is_on_by_default() {
        assert_eq!(read(&[]).unwrap().engine, EngineOptions::default());
        assert_eq!(
            read(&["promql-experimental-functions", "promql-duration-expr"]).unwrap().engine,
            EngineOptions::default()
        );
    }

    #[test]
    fn names_mean_what_they_say() {
        let f = read(&["promql-delayed-name-removal", " use-start-timestamps", "type-and-unit-labels", ""])
            .unwrap();
        assert_eq!(f.engine, EngineOptions::all());
        assert_eq!(read(&["st-synthesis"]).unwrap().notes.len(), 1, "never silently without effect");
        let why = read(&["promql-delayed"]).unwrap_err();
        assert!(why.contains("\"promql-delayed\"") && why.contains("promql-delayed-name-removal"), "{why}");
    }

    #[test]
    fn the_file_wins_over_the_feature_for_xor2() {
        for (feature, key, xor2) in [
            ("", "", false),
            ("xor2-encoding", "", true),
            ("", "floats: xor2", true),
            ("xor2-encoding", "floats: xor", false),
        ] {
            let features = read(&[feature]).unwrap();
            let of_a_shard = features.encodings.clone();
            let text = format!("storage: {{tsdb: {{chunk_encoding: {{{key}}}}}}}");
            features.apply_float_encoding(&koios_config::parse(&text, "").unwrap());
            assert_eq!(of_a_shard.xor2(), xor2, "{feature} {key}");
        }
    }
}
