//! Integration tests of `koios-cluster`: one program, so that it is linked once, with a module per subject.

mod gossip;
mod regression;
mod sixty;
mod support;
