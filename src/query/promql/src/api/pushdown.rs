//! Pushdown: parts of a query that are evaluated on the nodes that have the series, and their results as bytes.

use koios_model::Labels;

use super::{Floats, WireReader, WireWriter};

/// The parts of a plan that read one select. Each returns one row for each series, or for each group of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushdownParts {
    /// The select, by position in `QueryPlan::selects`.
    pub input: usize,
    /// Position of the last part in the query text: line and column.
    pub location: (u64, u64),
    /// Whether all rows are partial results of aggregations.
    pub partial: bool,
    /// Most values that are sent for each series, to estimate the size of the result. Other nodes are not told.
    pub steps: usize,
    /// Whether each series gives one value, with labels of which the operators above read only some. Other nodes are not told.
    pub is_mostly_labels: bool,
}

/// One row of a result.
#[derive(Clone, Debug, PartialEq)]
pub struct PushdownRow {
    /// Labels of the series, or of the first one in a group. Rows are ordered by them. Equal to `labels` if their order does not matter.
    pub key: Labels,
    /// Labels of the row.
    pub labels: Labels,
    /// Whether the metric name must be removed at the end.
    pub drop_name: bool,
    /// The step of the first value.
    pub first: usize,
    /// One value for each of some consecutive steps; a reserved NaN where there is none.
    pub values: Floats,
    /// What one float per step cannot hold, for the engine: histograms, and exact sums.
    pub encoded: Vec<u8>,
}

/// The result of a part for some of the series.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PushdownRows {
    /// One for each series, or for each group of a partial aggregation.
    pub rows: Vec<PushdownRow>,
    /// Warnings of the evaluation.
    pub warnings: Vec<String>,
    /// Infos of the evaluation.
    pub infos: Vec<String>,
    /// See `QueryStats`.
    pub samples_read: u64,
    /// See `QueryStats`.
    pub samples_queryable: u64,
}

/// Flags of an encoded row.
const DROPS_NAME: u8 = 1;
const HAS_KEY: u8 = 2;

impl PushdownRows {
    /// Encodes the result for another node.
    pub fn write(&self, w: &mut WireWriter) {
        let bytes = |row: &PushdownRow| row.labels.heap_bytes() + 8 * row.values.len() + row.encoded.len();
        w.0.reserve(self.rows.iter().map(bytes).sum());
        w.list(&self.rows, |w, row| {
            let has_key = row.key != row.labels;
            w.0.push((u8::from(row.drop_name) * DROPS_NAME) | (u8::from(has_key) * HAS_KEY));
            w.labels(&row.labels);
            if has_key {
                w.labels(&row.key);
            }
            w.number(row.first as u64);
            w.floats(&row.values);
            w.bytes(&row.encoded);
        });
        for notes in [&self.warnings, &self.infos] {
            w.list(notes, |w, note| w.bytes(note.as_bytes()));
        }
        w.number(self.samples_read);
        w.number(self.samples_queryable);
    }

    /// Decodes the result of another node. `None` if it is malformed.
    pub fn read(r: &mut WireReader<'_>) -> Option<Self> {
        let rows = r.list(|r| {
            let (flags, labels) = (r.number::<u8>()?, r.labels()?);
            let key = if flags & HAS_KEY == 0 { labels.clone() } else { r.labels()? };
            let (first, values, encoded) = (r.number()?, r.floats()?.into(), r.bytes()?.to_vec());
            Some(PushdownRow { key, labels, drop_name: flags & DROPS_NAME != 0, first, values, encoded })
        })?;
        let (warnings, infos) = (r.list(WireReader::text)?, r.list(WireReader::text)?);
        Some(Self { rows, warnings, infos, samples_read: r.number()?, samples_queryable: r.number()? })
    }
}
