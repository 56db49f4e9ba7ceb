//! Tests of rules without a node.

mod assignment;
mod backtest;
mod slow_group;
mod takeover;
mod unit;
