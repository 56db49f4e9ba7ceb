//! Keeps secrets out of messages, and out of what is shown of a configuration.

pub mod redacted_yaml;
pub mod secret;
pub mod secret_marks;
pub mod secret_text;
pub mod sent_values;
