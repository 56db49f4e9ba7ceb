//! The loops for tenants: `limit_files` follows the files of limits, and `usage` shares and exports what tenants use.

mod limit_files;

pub use limit_files::{LimitFileError, LimitFiles};
