//! Limits on the estimate of a query and on the running queries of a tenant. Pure.

use std::str::FromStr;

use koios_model::size::parse_size;

use super::{QueryCost, ReadSize};

/// One value of `--query.limit`. A limit of 0 is none, also where all tenants have one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CostLimits {
    /// `None` for all.
    tenant: Option<String>,
    series: Option<u64>,
    samples: Option<u64>,
    bytes: Option<u64>,
    pub(crate) concurrency: Option<u64>,
}

impl FromStr for CostLimits {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (tenant, list) =
            text.rsplit_once(':').map_or((None, text), |(tenant, list)| (Some(tenant.to_owned()), list));
        let mut limits = Self { tenant, ..Self::default() };
        for pair in list.split(',') {
            let wrong = || {
                format!(
                    "{pair:?} is no limit. Write [TENANT:]series=100000,samples=1e9,bytes=2GB,concurrency=4 or some of them"
                )
            };
            let (name, value) = pair.trim().split_once('=').ok_or_else(wrong)?;
            let number =
                value.parse::<f64>().ok().filter(|n| *n >= 0.0 && n.fract() == 0.0).map(|n| n as u64);
            let (limit, number) = match name {
                "series" => (&mut limits.series, number),
                "samples" => (&mut limits.samples, number),
                "bytes" => (&mut limits.bytes, number.or(parse_size(value).ok())),
                "concurrency" => (&mut limits.concurrency, number),
                _ => return Err(wrong()),
            };
            *limit = Some(number.ok_or_else(wrong)?);
        }
        Ok(limits)
    }
}

impl CostLimits {
    /// The limits of a tenant, and those of all tenants where it has none.
    pub(crate) fn of_tenant(all: &[Self], tenant: &str) -> Self {
        let own =
            all.iter().filter(|limits| tenant.split('|').any(|one| limits.tenant.as_deref() == Some(one)));
        all.iter().filter(|limits| limits.tenant.is_none()).chain(own).fold(Self::default(), |old, new| {
            Self {
                tenant: new.tenant.clone(),
                series: new.series.or(old.series),
                samples: new.samples.or(old.samples),
                bytes: new.bytes.or(old.bytes),
                concurrency: new.concurrency.or(old.concurrency),
            }
        })
    }

    pub(crate) fn needs_estimate(&self) -> bool {
        [self.series, self.samples, self.bytes].into_iter().flatten().any(|most| most > 0)
    }

    /// The refusal, if the estimate is over a limit.
    pub(crate) fn check(&self, cost: &QueryCost) -> Result<(), String> {
        let check = |name: &str, most: Option<u64>, measure: fn(&ReadSize) -> u64| {
            let estimate = measure(&cost.total);
            let Some(most) = most.filter(|most| (1..estimate).contains(most)) else { return Ok(()) };
            let whose =
                self.tenant.as_ref().map(|tenant| format!(" for tenant {tenant:?}")).unwrap_or_default();
            let advice = cost.advice_by(measure).unwrap_or_default();
            Err(format!(
                "the query would read about {estimate} {name}, and --query.limit allows {most}{whose}. {advice}"
            ))
        };
        check("series", self.series, |size| size.series)?;
        check("samples", self.samples, |size| size.samples)?;
        check("bytes", self.bytes, |size| size.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_has_its_own_limits_before_those_of_all() {
        let all = ["a:samples=0,concurrency=2", "samples=1e3, bytes=1KB"].map(|text| text.parse().unwrap());
        assert_eq!(CostLimits::of_tenant(&all, "a"), "a:samples=0,bytes=1024,concurrency=2".parse().unwrap());
        assert_eq!(CostLimits::of_tenant(&all, "b"), all[1]);
        for text in ["", "series", "rows=1", "series=-1", "samples=1KB"] {
            assert!(text.parse::<CostLimits>().unwrap_err().contains("Write [TENANT:]"), "{text}");
        }
    }
}
