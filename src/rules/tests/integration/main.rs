//! Tests of rules without a node.

mod assignment;
mod takeover;
mod unit;
