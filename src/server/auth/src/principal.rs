//! Who sent a request, and what the sender may do.

use koios_config::Grant;
pub use koios_config::Role;
use koios_model::Matcher;

use crate::selectors::ParsedSelectors;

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

impl Roles {
    /// Whether it has the role, or one that includes it.
    pub fn has(self, role: Role) -> bool {
        self.0 & bit(role) != 0
    }
}

/// Roles, and the tenants for which they hold. Two rights never add up to a third.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Right {
    /// `admin` includes `read` and `write`.
    pub roles: Roles,
    /// Not validated. None means the default tenant.
    pub tenants: Vec<String>,
    /// Whether they hold for any tenant that a header names.
    pub is_trusted: bool,
    /// They hold only for series that match one of these. `None` for all series.
    pub selectors: Option<Vec<Vec<Matcher>>>,
}

/// The sender of a request. Every HTTP and gRPC request that reaches a handler has an `Arc` of it in its extensions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Principal {
    /// Empty for a request without credentials.
    pub name: String,
    /// One for each entry of the policy that matches and has a role.
    pub rights: Vec<Right>,
    /// Whether it is a node of this cluster.
    pub is_node: bool,
}

impl Principal {
    /// A client of a node without an access policy.
    pub fn unrestricted(name: impl Into<String>) -> Self {
        let roles = [Role::Admin, Role::Cluster].into_iter().collect();
        let rights = vec![Right { roles, is_trusted: true, ..Right::default() }];
        Self { name: name.into(), rights, is_node: false }
    }

    /// A principal with what each of `grants` allows.
    pub(crate) fn with_grants(name: &str, grants: &[&Grant], selectors: &ParsedSelectors) -> Self {
        let right = |grant: &&Grant| Right {
            roles: grant.roles.iter().copied().collect(),
            tenants: grant.tenants.clone(),
            is_trusted: grant.trust_tenant_header,
            selectors: selectors.of(grant),
        };
        let rights = grants.iter().filter(|grant| !grant.roles.is_empty()).map(right);
        // An entry whose selectors are all invalid admits nobody.
        let rights = rights.filter(|right| !right.selectors.as_ref().is_some_and(Vec::is_empty)).collect();
        Self { name: name.to_owned(), rights, is_node: false }
    }

    /// Adds the tenants that a token names: to the rights without tenants, or else with the roles that all rights have.
    pub(crate) fn add_claimed_tenants(&mut self, claimed: &[String]) {
        if self.rights.iter().all(|right| !right.tenants.is_empty()) {
            let common = self.rights.iter().map(|right| right.roles.0).reduce(|a, b| a & b);
            let selectors =
                self.rights.iter().filter_map(|right| right.selectors.clone()).reduce(|a, b| [a, b].concat());
            self.rights.extend(common.map(|bits| Right {
                roles: Roles(bits),
                selectors,
                ..Right::default()
            }));
        }
        for right in self.rights.iter_mut().filter(|right| right.tenants.is_empty()) {
            right.tenants = claimed.to_vec();
        }
        // No tenants would stand for the default tenant, and make the admin of one tenant an operator.
        self.rights.retain(|right| right.is_trusted || !right.tenants.is_empty());
    }

    /// Whether it has the role for some tenant.
    pub fn has(&self, role: Role) -> bool {
        self.rights.iter().any(|right| right.roles.has(role))
    }
}
