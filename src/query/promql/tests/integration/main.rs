//! Integration tests of `koios-promql`. They are one program, so that it is linked once; each subject is a module.

mod agreement;
mod conformance;
mod engine;
mod fuzz;
mod own_scripts;
mod scripts;
mod shortcuts;
mod stopping;
