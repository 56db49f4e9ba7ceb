//! Integration tests of `koios-remote-api`: one program, so that it is linked once, with a module per subject.

mod cached;
mod golden;
mod receiving;
mod replication;
mod support;
