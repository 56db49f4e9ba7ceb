//! Integration tests of `koios-tsdb`. They are one program, so that it is linked once; each subject is a module.

mod backlog;
mod common;
mod crash;
mod cycle;
mod delete;
mod digests;
mod exemplars;
mod faults;
mod foreign;
mod fuzz;
#[path = "../../../block/tests/integration/fuzzing/mod.rs"]
mod fuzzing;
mod golden;
mod histograms;
mod late;
mod matchers;
mod memory;
mod metadata;
mod model;
mod replay;
mod reserve_slots;
mod shipping;
mod snapshots;
mod start_timestamps;
mod stop;
