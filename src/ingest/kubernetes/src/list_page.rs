//! Parses a page of a list. Each object is reduced as soon as it is parsed, because parsed JSON takes many times the
//! memory of its text.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::object::Object;
use crate::roles::reduce;
use crate::scope::Resource;

pub(crate) struct ListPage {
    pub metadata: Value,
    pub objects: Vec<(String, Object)>,
}

pub(crate) fn parse(resource: Resource, body: &[u8]) -> Result<ListPage, String> {
    let page = serde_json::Deserializer::from_slice(body).deserialize_map(PageVisitor(resource));
    page.map_err(|e| format!("the response is no list of objects: {e}"))
}

struct PageVisitor(Resource);

impl<'de> Visitor<'de> for PageVisitor {
    type Value = ListPage;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with `items`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ListPage, A::Error> {
        let (mut metadata, mut objects) = (Value::Null, None);
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "metadata" => metadata = map.next_value()?,
                "items" => objects = Some(map.next_value_seed(ItemsVisitor(self.0))?),
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        // Other JSON, as from a proxy, must not count as an empty list.
        Ok(ListPage { metadata, objects: objects.ok_or_else(|| A::Error::missing_field("items"))? })
    }
}

struct ItemsVisitor(Resource);

impl<'de> DeserializeSeed<'de> for ItemsVisitor {
    type Value = Vec<(String, Object)>;

    fn deserialize<D: Deserializer<'de>>(self, d: D) -> Result<Self::Value, D::Error> {
        d.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ItemsVisitor {
    type Value = Vec<(String, Object)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    /// Programs in Go write an empty list as `null`.
    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| list.next_element::<Value>().transpose())
            .map(|json| Ok(reduce(self.0, &json?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_list_is_taken() {
        let count = |body: &str| parse(Resource::Pod, body.as_bytes()).ok().map(|page| page.objects.len());
        assert_eq!(count(r#"{"items":null}"#), Some(0));
        assert_eq!(count(r#"{"kind":"PodList","items":[{"spec":7},{"spec":{"containers":[1]}}]}"#), Some(2));
        for bad in ["", "{}", "[]", "<html>", r#"{"items":[{}"#, r#"{"items":3}"#] {
            assert_eq!(count(bad), None, "{bad}");
        }
    }
}
