//! Integration tests of `koios-config`: one program, so that it is linked once; a module for each subject.

mod as_prometheus;
mod cluster_part;
mod corpus;
mod meaning;
mod overlays;
mod providers;
mod relabel;
mod removed_keys;
