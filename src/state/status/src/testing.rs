//! Members and inputs for the tests of this crate.

use koios_cluster::{ClusterView, Member};
use koios_store::CatalogueView;

use crate::StatusInput;

/// A ready member on a bucket.
pub fn member(name: &str, bucket: &str) -> Member {
    let mut member = koios_test_members::member(name, "z", 1);
    member.record.bucket = bucket.into();
    member
}

/// A view of `me` over `members`.
pub fn view(me: &str, members: Vec<Member>) -> ClusterView {
    koios_test_members::view_of(me, members)
}

/// An input in which all peers answer, nothing waits and nobody reports a problem.
pub fn quiet<'a>(view: &'a ClusterView, catalogue: &'a CatalogueView, now_ms: i64) -> StatusInput<'a> {
    let (ejected, queue) = (&|_: &Member| false, &|_: &Member| Default::default());
    StatusInput { view, catalogue, ejected, queue, endpoints: &[], problems: &[], configuration: &[], now_ms }
}
