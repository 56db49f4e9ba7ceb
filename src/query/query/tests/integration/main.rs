//! Integration tests of `koios-query`: one program, so that it is linked once; a module for each subject.

mod ejection;
mod fragments;
mod interned;
mod mixed_clusters;
mod new_blocks;
mod nodes;
mod overload;
mod pushing;
mod raw;
mod remote_read;
mod series_limit;
mod shared_selects;
mod symbols;
