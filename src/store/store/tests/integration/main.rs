//! Integration tests of `koios-store`: one program, so that it is linked once, with a module per subject.

mod bucket_faults;
mod common;
mod little_room;
mod passing;
mod ranges;
