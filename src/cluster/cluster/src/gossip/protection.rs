//! How a node is protected, as it tells its peers.

use crate::Protections;

/// The previous release publishes nothing, so all is false for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protection {
    /// Its HTTP port uses TLS.
    pub has_https: bool,
    /// Its HTTP port asks clients who they are.
    pub has_logins: bool,
    /// It has an access policy.
    pub has_roles: bool,
    /// It refuses peers without a certificate.
    pub requires_certificates: bool,
    /// It has the key of the cluster's CA.
    pub issues_certificates: bool,
    /// It keeps tenants apart.
    pub has_tenants: bool,
    /// It has passwords in a file of its own.
    pub has_passwords: bool,
    /// It has a cluster secret, and takes TLS with the keys that are made from it.
    pub knows_secret: bool,
    /// It sends with that secret, and no longer with the key that the cluster had before.
    pub uses_secret: bool,
    /// What every node of its cluster must have.
    pub required: Protections,
}

impl Protection {
    /// What this node requires of its peers. `required` has all of it, unless the node is ending a protection.
    pub fn of_cluster(self) -> Protections {
        self.required | Protections::LOGINS.when(self.has_logins) | Protections::POLICY.when(self.has_roles)
    }

    fn fields(&mut self) -> [(char, &mut bool); 9] {
        [
            ('h', &mut self.has_https),
            ('l', &mut self.has_logins),
            ('r', &mut self.has_roles),
            ('c', &mut self.requires_certificates),
            ('i', &mut self.issues_certificates),
            ('t', &mut self.has_tenants),
            ('p', &mut self.has_passwords),
            ('s', &mut self.knows_secret),
            ('u', &mut self.uses_secret),
        ]
    }

    /// One letter for each field that is true.
    pub(crate) fn to_field(mut self) -> String {
        let required = self.required.letters();
        self.fields()
            .into_iter()
            .filter_map(|(letter, is_set)| is_set.then_some(letter))
            .chain(required)
            .collect()
    }

    pub(crate) fn from_field(text: &str) -> Self {
        let mut protection = Self { required: Protections::from_letters(text), ..Self::default() };
        protection.fields().into_iter().for_each(|(letter, field)| *field = text.contains(letter));
        protection
    }
}
