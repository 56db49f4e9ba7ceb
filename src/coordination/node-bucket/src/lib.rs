//! Which bucket a node uses, as which installation, and what is left in its former ones.
//!
//! `node_bucket` opens the bucket that `known_buckets` expects, `installation` keeps the record of the cluster there, and
//! `former_buckets` copies blocks into it.

pub mod bucket_files;
pub mod former_buckets;
pub mod former_readers;
pub mod installation;
pub mod known_buckets;
pub mod node_bucket;
pub mod operation_check;

pub use installation::Installation;
pub use installation::own_record::InstallationSetup;
pub use node_bucket::{NodeBucket, NodeBucketSetup};
