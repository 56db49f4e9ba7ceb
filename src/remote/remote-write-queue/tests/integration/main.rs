//! The sender with simulated nodes, time and receiver.

mod cases;
mod model;
mod world;
