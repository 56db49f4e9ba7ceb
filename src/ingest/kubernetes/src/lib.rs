//! Service discovery in Kubernetes, and the objects of the Prometheus operator.
//!
//! `watch` lists and watches one `Scope` of objects. `roles` reduces each object to its labels as it arrives, and an
//! `ObjectStore` keeps them and gives its changes to other nodes. A `TargetView` joins the stores that one role needs
//! into target groups; `operator` makes scrape jobs and rule files. The caller decides which node watches.
//! `own_pod` has what a node needs to know about the pod that it runs in.
//!
//! Invariants: an error never removes an object. Only the API server's answer, directly or through a peer, does.
//! Contents of Secrets are never in a store.

mod client;
mod credential_plugin;
mod kubeconfig;
mod labels;
mod list_page;
mod metrics;
mod object;
pub mod operator;
pub mod own_pod;
mod roles;
mod scope;
mod store;
mod target_view;
mod watch;

pub use client::{ApiClient, OwnNamespaceError, namespaces, own_ca};
pub use metrics::WatchMetrics;
pub use scope::{Resource, Scope};
pub use store::{ObjectChanges, ObjectStore, StoreCursor};
pub use target_view::TargetView;
pub use watch::{Collection, CollectionState, WatchHealth};
