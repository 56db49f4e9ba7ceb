//! Applies the limits of tenants to the estimate of a query. Pure.

use std::collections::BTreeMap;

use koios_tenant::{Limit, LimitTable, Resource, TenantScope};

use super::{QueryCost, ReadSize};

type Measure = fn(&ReadSize) -> u64;

const ESTIMATED: [(Resource, Measure); 3] = [
    (Resource::EstimatedSeries, |size| size.series),
    (Resource::EstimatedSamples, |size| size.samples),
    (Resource::EstimatedBytes, |size| size.bytes),
];

/// The limits of one query.
#[derive(Clone, Debug)]
pub(crate) struct CostLimits(BTreeMap<Resource, Limit>);

impl CostLimits {
    /// The lowest of those in `--query.limit` and in the files of limits. `tenants` has `|` between the names.
    pub fn of(flags: &LimitTable, tenants: &str, scope: Option<&TenantScope>) -> Self {
        let of_files = scope.into_iter().flat_map(|scope| scope.limits().clone());
        Self(koios_tenant::lowest(flags.lowest(tenants.split('|')).into_iter().chain(of_files)))
    }

    pub fn concurrency(&self) -> Option<&Limit> {
        self.0.get(&Resource::RunningQueries)
    }

    pub fn needs_estimate(&self) -> bool {
        ESTIMATED.iter().any(|(resource, _)| self.0.contains_key(resource))
    }

    /// The refusal, if the estimate is over a limit.
    pub fn check(&self, cost: &QueryCost) -> Result<(), String> {
        ESTIMATED.into_iter().try_for_each(|(resource, measure)| {
            let estimate = measure(&cost.total);
            let Some(limit) = self.0.get(&resource).filter(|limit| estimate > limit.value) else {
                return Ok(());
            };
            Err(format!(
                "the query would read about {estimate} {}, and {} allows {} for tenant {:?}. {}",
                resource.unit(),
                limit.key,
                limit.value,
                limit.tenant(),
                cost.advice_by(measure).unwrap_or_default()
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_has_its_own_limits_before_those_of_all_and_several_have_the_lowest() {
        let mut flags = LimitTable::default();
        for text in ["a:samples=0,concurrency=2", "samples=1e3, bytes=1KB", "c:concurrency=5"] {
            flags.add_flag(text).unwrap();
        }
        let values =
            |tenants| Vec::from_iter(CostLimits::of(&flags, tenants, None).0.values().map(|l| l.value));
        assert_eq!((values("a"), values("b")), (vec![1024, 2], vec![1000, 1024]));
        assert_eq!(values("a|c"), [1000, 1024, 2]);
        for text in ["", "series", "rows=1", "series=-1", "samples=1KB"] {
            assert!(flags.add_flag(text).unwrap_err().to_string().contains("Write [TENANT:]"), "{text}");
        }
    }
}
