//! Tests of rules without a node.

mod assignment;
mod backtest;
mod takeover;
mod unit;
