//! Integration tests of `koios-remote`: one program, so that it is linked once, with a module per subject.

mod cached;
mod golden;
mod receiving;
mod replication;
mod support;
