//! Tests of all mechanisms, against real servers where one can be installed, and beside Prometheus.

mod comparison;
mod faults;
mod isolation;
mod real_servers;
mod scripted_apis;
