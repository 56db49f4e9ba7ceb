//! Who asked a query. All of it is what the client says: it serves fairness and statistics, and protects nothing.

use parking_lot::Mutex;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

/// For how long after its last light query a caller counts as present: a few refreshes of a dashboard, nanoseconds.
const PRESENT_NS: u64 = 30_000_000_000;

/// Who asked a query, and how. What is not known is empty.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Caller {
    /// Has its own cache entries, limits and turn in the queue.
    pub tenant: String,
    /// IP address.
    pub client: String,
    /// Name of the user.
    pub user: String,
    /// Grafana's id of the dashboard.
    pub dashboard: String,
    /// Grafana's id of the panel.
    pub panel: String,
    /// File of the rule.
    pub rule_file: String,
    /// Group of the rule.
    pub rule_group: String,
    /// Method of the HTTP request.
    #[serde(skip)]
    pub method: String,
    /// Its path.
    #[serde(skip)]
    pub path: String,
    /// It asked for one plain evaluation, with `Cache-Control: no-store`.
    #[serde(skip)]
    pub no_store: bool,
    /// It asked for the sample counts, which only one evaluation of all steps has.
    #[serde(skip)]
    pub wants_stats: bool,
}

impl Caller {
    /// Equal for queries that share a turn in the queue. All requests of a Grafana come from one address.
    pub(crate) fn id(&self) -> u64 {
        let parts = [&self.tenant, &self.client, &self.user, &self.dashboard];
        parts.iter().fold(0, |id: u64, part| id.rotate_left(13) ^ xxh3_64(part.as_bytes()))
    }

    /// The most telling of its names.
    pub(crate) fn name(&self) -> String {
        let names = [("rule group", &self.rule_group), ("user", &self.user), ("dashboard", &self.dashboard)];
        let known = names.into_iter().find(|(_, name)| !name.is_empty());
        known.map_or_else(|| self.client.clone(), |(kind, name)| format!("{kind} {name}"))
    }
}

/// The last two callers of light queries, each with the time until which it counts as present.
#[derive(Default)]
pub(crate) struct RecentCallers(Mutex<[(u64, u64); 2]>);

impl RecentCallers {
    pub fn record(&self, caller: u64, now_ns: u64) {
        let mut last = self.0.lock();
        if last[0].0 != caller {
            last[1] = last[0];
        }
        last[0] = (caller, now_ns + PRESENT_NS);
    }

    /// Whether a heavy query of this caller would delay others.
    pub fn has_other_than(&self, caller: u64, now_ns: u64) -> bool {
        self.0.lock().iter().any(|(other, until_ns)| *other != caller && now_ns < *until_ns)
    }
}
