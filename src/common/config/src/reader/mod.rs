//! Reads YAML into typed values, and reports all mistakes with their positions.

pub mod document;
mod overlay;
pub mod section_reader;
pub mod suggest;
pub mod yaml;
