//! Integration tests of `koios-compact`: one program, so that it is linked once; a module for each subject.

mod common;
mod estimate;
mod lead_model;
mod merge;
mod properties;
mod streamed;
mod thanos;
mod thanos_duplicates;
mod version_one;
