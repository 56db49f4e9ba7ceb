//! Who sent a request, and what the sender may do.

use koios_config::Grant;
pub use koios_config::Role;

/// A set of roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Roles(u8);

impl FromIterator<Role> for Roles {
    fn from_iter<I: IntoIterator<Item = Role>>(roles: I) -> Self {
        let bits = |role| match role {
            Role::Admin => bit(Role::Admin) | bit(Role::Read) | bit(Role::Write),
            other => bit(other),
        };
        Self(roles.into_iter().fold(0, |all, role| all | bits(role)))
    }
}

fn bit(role: Role) -> u8 {
    1 << role as u8
}

/// The sender of a request. Every HTTP and gRPC request that reaches a handler has an `Arc` of it in its extensions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Principal {
    /// Empty for a request without credentials.
    pub name: String,
    /// `admin` includes `read` and `write`.
    pub roles: Roles,
    /// The tenants that it may use, not validated. The first one is its default.
    pub tenants: Vec<String>,
    /// Whether it may name any tenant in a header.
    pub trust_tenant_header: bool,
    /// Whether it is a node of this cluster.
    pub is_node: bool,
}

impl Principal {
    /// A client of a node without an access policy.
    pub fn unrestricted(name: impl Into<String>) -> Self {
        let roles = [Role::Admin, Role::Cluster].into_iter().collect();
        Self { name: name.into(), roles, trust_tenant_header: true, ..Self::default() }
    }

    /// A principal with all that `grants` allow together.
    pub(crate) fn with_grants(name: &str, grants: &[&Grant]) -> Self {
        let mut principal = Self {
            name: name.to_owned(),
            roles: grants.iter().flat_map(|grant| grant.roles.iter().copied()).collect(),
            trust_tenant_header: grants.iter().any(|grant| grant.trust_tenant_header),
            ..Self::default()
        };
        grants.iter().flat_map(|grant| &grant.tenants).for_each(|tenant| principal.add_tenant(tenant));
        principal
    }

    pub(crate) fn add_tenant(&mut self, tenant: &str) {
        if !self.tenants.iter().any(|known| known == tenant) {
            self.tenants.push(tenant.to_owned());
        }
    }

    /// Whether it has the role, or one that includes it.
    pub fn has(&self, role: Role) -> bool {
        self.roles.0 & bit(role) != 0
    }
}
