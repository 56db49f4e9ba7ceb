//! The flags and subcommands for rules.

pub mod args;
