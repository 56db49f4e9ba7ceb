//! The flags and subcommands for rules.

pub mod args;
pub mod backfill_command;
pub mod file_commands;
