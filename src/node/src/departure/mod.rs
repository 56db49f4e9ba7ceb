//! The subcommand that asks a node whether it may stop.

pub mod safe_to_stop_command;
