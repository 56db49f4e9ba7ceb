//! The subcommand `koios certs`.

pub mod command;
