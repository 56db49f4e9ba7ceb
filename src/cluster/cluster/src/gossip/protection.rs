//! How a node is protected, as it tells its peers. It never makes a peer accept more.

/// All is false for versions that do not publish it.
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
}

impl Protection {
    /// One letter for each field that is true.
    pub(crate) fn to_field(self) -> String {
        let all = [
            self.has_https,
            self.has_logins,
            self.has_roles,
            self.requires_certificates,
            self.issues_certificates,
            self.has_tenants,
        ];
        "hlrcit".chars().zip(all).filter(|(_, is_set)| *is_set).map(|(letter, _)| letter).collect()
    }

    pub(crate) fn from_field(text: &str) -> Self {
        let [has_https, has_logins, has_roles, requires_certificates, issues_certificates, has_tenants] =
            ['h', 'l', 'r', 'c', 'i', 't'].map(|letter| text.contains(letter));
        Self { has_https, has_logins, has_roles, requires_certificates, issues_certificates, has_tenants }
    }
}
