//! Hosting providers whose discovery is a list of servers and a table of labels.

pub(crate) mod digitalocean;
pub(crate) mod hetzner;
pub(crate) mod ionos;
pub(crate) mod linode;
pub(crate) mod outscale;
pub(crate) mod ovhcloud;
pub(crate) mod scaleway;
pub(crate) mod stackit;
pub(crate) mod triton;
pub(crate) mod vultr;
