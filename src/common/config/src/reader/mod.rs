//! Reads YAML into typed values, and reports all mistakes with their positions.

pub mod document;
mod overlay;
pub mod scalars;
pub mod section_reader;
pub mod suggest;
pub mod typed;
pub mod yaml;
mod yaml_input;
