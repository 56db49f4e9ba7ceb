//! Empty. Goes with its line in `main.rs`.
// MOVED
