//! Tenants: whose data a request may use, and within which limits. No I/O.
//!
//! `names` says how stored data is marked. `tenancy` finds the tenants of a request, and `scope` restricts selects to
//! them. `limits`, `tenant_rules` and `limit_files` have what a tenant may use, `usage` what it has used. `shares` divides what all
//! have in common. `selectors` narrows a scope to some of its series.
//!
//! Invariant: data of the default tenant has no mark, so it is stored as without tenants. See
//! `docs/internals/decisions/tenants.md`.

mod external_labels;
mod limit_files;
mod limits;
pub mod names;
mod scope;
mod selectors;
mod shares;
mod tenancy;
mod tenant_rules;
mod usage;

pub use external_labels::with_external_labels;
pub use limit_files::LimitsError;
pub use limits::{HaOverrides, Limit, LimitTable, Resource, TenantRetention, lowest};
pub use names::{BLOCK_LABEL, DEFAULT_TENANT, STORED_LABEL};
pub use scope::TenantScope;
pub use selectors::Selectors;
pub use shares::{CapacityUse, SharedCapacity, is_within_share};
pub use tenancy::{EntryGrant, Tenancy, TenantAccess, TenantError, TenantGrant};
pub use tenant_rules::BlockedQuery;
pub use usage::{TenantUsage, UsageTable};
