//! Members and views for the tests of this crate.

use std::sync::Arc;

use koios_cluster::{ClusterView, Member};

use crate::{FragmentRequest, SelectParams};

/// A ready member on a bucket.
pub fn member(name: &str, bucket: &str) -> Member {
    let mut member = koios_cluster::testing::member(name, "z", 1);
    member.record.bucket = bucket.into();
    member
}

/// A request for all series, without limits.
pub fn scope() -> FragmentRequest {
    SelectParams::default().fragment(false, Vec::new(), false)
}

/// A view of `me` over `members`.
pub fn view(me: &str, members: Vec<Member>) -> ClusterView {
    let members = members.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
    ClusterView { seq: 1, me: me.into(), cluster: "test".into(), members, ..ClusterView::default() }
}
