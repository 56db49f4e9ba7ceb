//! A block id as text in JSON, for `#[serde(with)]`.

use koios_model::BlockId;
use serde::{Deserialize, Deserializer, Serializer, de::Error};

/// Writes the text.
pub fn serialize<S: Serializer>(id: &BlockId, s: S) -> Result<S::Ok, S::Error> {
    s.collect_str(id)
}

/// Parses the text.
pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<BlockId, D::Error> {
    String::deserialize(d)?.parse().map_err(D::Error::custom)
}
