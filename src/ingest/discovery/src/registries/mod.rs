//! Service registries and inventories whose discovery is a few requests and a table of labels.

pub(crate) mod eureka;
pub(crate) mod kuma;
pub(crate) mod marathon;
pub(crate) mod nomad;
pub(crate) mod puppetdb;
pub(crate) mod uyuni;
