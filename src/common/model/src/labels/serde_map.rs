//! Label sets as maps from name to value, as in the JSON of the HTTP API.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Labels, USUAL_BYTES, push_part};

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

/// As `Labels::from_pairs`.
impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(LabelsVisitor)
    }
}

/// Unlike a bare `Cow`, it borrows a text without escapes.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

struct LabelsVisitor;

impl<'de> Visitor<'de> for LabelsVisitor {
    type Value = Labels;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of labels")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Labels, A::Error> {
        let mut packed = String::with_capacity(USUAL_BYTES);
        while let Some((Text(name), Text(value))) = map.next_entry()? {
            push_part(&mut packed, &name);
            push_part(&mut packed, &value);
        }
        Ok(Labels::from_packed_pairs(&packed))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn any_map_is_read_like_its_pairs(pairs in proptest::collection::vec(("[ab\"é]{1,2}", "|\\PC{1,80}|\n"), 0..5)) {
            let text = Vec::from_iter(pairs.iter().map(|(n, v)| format!("{}:{}", json!(n), json!(v)))).join(",");
            let labels: Labels = serde_json::from_str(&format!("{{{text}}}")).unwrap();
            prop_assert_eq!(&labels, &Labels::from_pairs(pairs));
            prop_assert_eq!(serde_json::from_value::<Labels>(json!(labels)).unwrap(), labels);
        }
    }
}
