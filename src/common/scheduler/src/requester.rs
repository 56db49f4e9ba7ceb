//! For whom a request is made. It travels with the request, so that every node can tell whose turn it is.

use crate::tenant_use::{TenantId, tenant_id};

/// What a request is part of. The numbers are those of the peer protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Its sender does not say.
    #[default]
    Unknown = 0,
    /// A query that is not heavy, or a list of label names or values.
    Light = 1,
    /// A heavy query.
    Heavy = 2,
    /// The query of a rule.
    Rule = 3,
    /// A read whose size is not estimated, such as remote read.
    Other = 4,
}

impl Purpose {
    /// Later versions may send further numbers.
    pub fn from_number(number: u32) -> Self {
        let known = [Self::Unknown, Self::Light, Self::Heavy, Self::Rule];
        known.into_iter().find(|purpose| *purpose as u32 == number).unwrap_or(Self::Other)
    }
}

/// See the module documentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Requester {
    tenant: Option<TenantId>,
    /// What the request is part of.
    pub purpose: Purpose,
    /// Hash of the caller of a query, or 0.
    pub caller: u64,
}

impl Requester {
    /// Without a tenant.
    pub fn new(purpose: Purpose, caller: u64) -> Self {
        Self { tenant: None, purpose, caller }
    }

    /// The same for the tenant with this name.
    pub fn of_tenant(self, name: Option<&str>) -> Self {
        Self { tenant: name.map(tenant_id), ..self }
    }

    /// What all requesters with its tenant and purpose have in common.
    pub(crate) fn group(self) -> Self {
        Self { caller: 0, ..self }
    }
}
