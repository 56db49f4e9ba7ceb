//! The costs by the labels in `koios.storage.cost_labels` as metrics.
//!
//! The figures are those of the cluster, so only one node has them. A request for `/metrics` gets the last measurement, and
//! begins the next when that is due.

use std::time::Duration;

use actix_web::web;
use koios_cluster::NodeRole;
use koios_cluster::ownership::ranked;
use koios_frontend::Caller;
use koios_telemetry::MetricWriter;
use koios_tenant::{BLOCK_LABEL, TenantScope};
use parking_lot::Mutex;

use super::measure::{CostRequest, largest};
use crate::api_state::ApiState;
use crate::codec::response::ApiError;

/// Values of each label that have their own series.
const VALUES_MAX: usize = 100;
/// Stands for all further values.
const OTHERS: &str = "__others__";

/// The metrics that are measured together.
struct Part {
    interval: Duration,
    /// Names and help texts of the first figures.
    families: &'static [(&'static str, &'static str)],
}

const SERIES: usize = 0;
const PARTS: [Part; 2] = [
    Part {
        interval: Duration::from_mins(5),
        families: &[
            (
                "koios_cost_series",
                "Number of series of the last two hours in the cluster, by the value of a label.",
            ),
            ("koios_cost_new_series", "Number of those series that began in the last hour."),
            ("koios_cost_samples_per_second", "Samples a second of those series, over five minutes."),
        ],
    },
    Part {
        interval: Duration::from_hours(1),
        families: &[(
            "koios_cost_block_bytes",
            "Estimated size of the series in all blocks, by the value of a label.",
        )],
    },
];
/// The pause after a measurement that has failed or was incomplete.
const RETRY: Duration = Duration::from_mins(1);

#[derive(Default)]
struct Measured {
    text: String,
    /// Monotonic nanoseconds.
    due_ns: u64,
}

/// The last measurements.
pub struct CostMetrics {
    labels: Vec<String>,
    parts: [Mutex<Measured>; 2],
}

impl CostMetrics {
    /// For these labels.
    pub fn new(labels: &[String]) -> Self {
        let labels = std::collections::BTreeSet::from_iter(labels.iter().cloned()).into_iter().collect();
        Self { labels, parts: Default::default() }
    }

    /// The lines for `/metrics`.
    pub(crate) fn text(state: &web::Data<ApiState>) -> String {
        let (Self { labels, parts }, view) = (&state.pages.costs, state.querier.view());
        if labels.is_empty()
            || ranked(&view.ready_members(NodeRole::Query), 0).first().is_none_or(|m| m.name != view.me)
        {
            parts.iter().for_each(|part| *part.lock() = Measured::default());
            return String::new();
        }
        let text_of = |at: usize| {
            let (mut part, now_ns) = (parts[at].lock(), state.clock.mono_ns());
            if now_ns >= part.due_ns {
                part.due_ns = now_ns + PARTS[at].interval.as_nanos() as u64;
                state.net.spawn(refresh(state.clone(), at));
            }
            part.text.clone()
        };
        (0..PARTS.len()).map(text_of).collect()
    }
}

async fn refresh(state: web::Data<ApiState>, at: usize) {
    let measured = tokio::time::timeout(PARTS[at].interval, measure(&state, at)).await;
    let measured = measured.unwrap_or_else(|_| Err(koios_query::QueryError::Timeout.into()));
    let mut part = state.pages.costs.parts[at].lock();
    part.text = measured.unwrap_or_else(|why| {
        tracing::warn!(err = why.message, "the costs cannot be measured, so their metrics are left out");
        part.due_ns = state.clock.mono_ns() + RETRY.as_nanos() as u64;
        String::new()
    });
}

async fn measure(state: &ApiState, at: usize) -> Result<String, ApiError> {
    let all = |default: &str| TenantScope::from_peer("*", default, BLOCK_LABEL);
    let tenants = state.querier.tenancy().map(|tenancy| all(tenancy.scope(None).default_tenant()));
    let (mut writer, mut warnings, time_ms) = (MetricWriter::default(), Vec::new(), state.clock.now_ms());
    for label in &state.pages.costs.labels {
        let by =
            [label.clone()].into_iter().chain(tenants.as_ref().map(|_| BLOCK_LABEL.to_owned())).collect();
        let request =
            CostRequest { by, matchers: Vec::new(), tenants: tenants.clone(), caller: Caller::default() };
        let groups = match at {
            SERIES => request.series(state, time_ms, &mut warnings).await?,
            _ => request.bytes(state, time_ms, &mut warnings).await,
        };
        let (mut rows, others) = largest(groups, VALUES_MAX);
        rows.retain(|(values, _)| values[0] != OTHERS);
        rows.push((vec![OTHERS.to_owned()], others.unwrap_or_default()));
        for (values, figures) in rows {
            let labels = [
                ("label", &**label),
                ("value", &values[0]),
                ("tenant", values.get(1).map_or("", |name| name)),
            ];
            PARTS[at]
                .families
                .iter()
                .zip(figures)
                .for_each(|((name, help), n)| writer.gauge(name, help, &labels, n));
        }
    }
    warnings.pop().map_or_else(|| Ok(writer.finish()), |why| Err(ApiError::unavailable(why)))
}
