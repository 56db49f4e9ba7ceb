//! Integration tests of `koios-block`. They are one program, so that it is linked once; each subject is a module.

mod damage;
mod fixtures;
mod fuzz;
mod fuzzing;
mod writing;
