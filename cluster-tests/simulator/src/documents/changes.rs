//! Random changes of each shared document. They have few keys and times, so that they often collide.

use koios_cluster::document::Document;
use koios_metric_usage::{RESOLUTION_MS, UsageRecord};
use koios_placement::loopback_claims::LoopbackClaims;
use koios_placement::{DeletionLog, KnownDeletion};
use koios_rules::stored_rules::StoredRules;
use koios_versions::Registers;
use serde_json::json;

use crate::rng::Rng;

const DAY_MS: i64 = 86_400_000;

/// A document that the simulation can change.
pub trait Changing: Document {
    /// A change that a node with this copy may make.
    fn change(&self, rng: &mut Rng, now_ms: i64) -> Self::Shared;
}

impl Changing for StoredRules {
    fn change(&self, rng: &mut Rng, now_ms: i64) -> Self {
        let (namespace, name) = (rng.pick(&["a", "b"]), rng.pick(&["g", "h"]));
        let at_ms = now_ms - rng.pick(&[0, 0, 1, DAY_MS]);
        let deletion = self.plan_delete(namespace, rng.chance(70).then_some(name), at_ms);
        deletion.filter(|_| rng.chance(40)).unwrap_or_else(|| {
            let field = rng.pick(&["", "evaluation_delay: 1m,", "query_offset: 1m,"]);
            let yaml = format!("{{name: {name}, {field} rules: [{{record: r, expr: '{}'}}]}}", rng.below(3));
            self.plan_put(namespace, &yaml, at_ms).expect("BUG: an invalid group")
        })
    }
}

impl Changing for DeletionLog {
    fn change(&self, rng: &mut Rng, now_ms: i64) -> Vec<KnownDeletion> {
        let at = now_ms - rng.pick(&[0, 1, DAY_MS, 40 * DAY_MS]);
        let id = format!("{at}-{}", rng.below(3));
        vec![KnownDeletion { selectors: vec![id.clone()], id, at, mint: 0, maxt: at, rewrite: None }]
    }
}

impl Changing for LoopbackClaims {
    fn change(&self, rng: &mut Rng, now_ms: i64) -> Self::Shared {
        let (host, since_ms) = (rng.below(3), now_ms - rng.pick(&[0, 0, DAY_MS]));
        let claim = json!({"since_ms": since_ms, "node": format!("n{host}"), "ip": format!("10.0.0.{host}")});
        [(rng.below(8), serde_json::from_value(claim).expect("BUG: an invalid claim"))].into()
    }
}

impl Changing for Registers {
    fn change(&self, rng: &mut Rng, now_ms: i64) -> Self::Shared {
        // More digests than a register keeps.
        [(rng.below(2), vec![(now_ms - rng.pick(&[0, 0, 1, DAY_MS]), rng.below(20))])].into()
    }
}

impl Changing for UsageRecord {
    fn change(&self, rng: &mut Rng, now_ms: i64) -> Self {
        let times =
            [0, 1, RESOLUTION_MS, 3 * RESOLUTION_MS, 20 * DAY_MS, 40 * DAY_MS].map(|age| now_ms - age);
        let (tenant, name) = (rng.pick(&["", "a"]), rng.pick(&["x", "y"]));
        let used = json!({name: {"t": rng.pick(&times), "by": rng.pick(&["labels", "query"])}});
        let lost_until_ms = if rng.chance(30) { rng.pick(&times) } else { 0 };
        let age = json!({"age_ms": rng.within(2, 5) * RESOLUTION_MS, "at_ms": rng.pick(&times)});
        let record = json!({
            "started_ms": rng.pick(&times),
            "lost_until_ms": if rng.chance(10) { rng.pick(&times) } else { 0 },
            "tenants": {tenant: {"lost_until_ms": lost_until_ms, rng.pick(&["names", "selectors"]): used}},
            "ages": {tenant: {format!("dashboard\n{name}"): age}},
        });
        serde_json::from_value(record).expect("BUG: an invalid record")
    }
}
