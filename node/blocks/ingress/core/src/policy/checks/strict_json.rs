//! Parses a JSON body for the policies that check it, refusing duplicate names.
//!
//! Servers differ in which value they use if an object has a name twice (RFC 8259, section 4). A
//! check would see only the last one, so such a body is refused.

use std::collections::BTreeSet;
use std::fmt;

use callboard_util::work::WorkBudget;
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::extract::DocumentError;
use crate::extract::json::JsonDocument;

/// Parses a JSON document, refusing duplicate names.
///
/// # Errors
///
/// The text is not JSON, is over the budget, or an object has a name twice.
pub fn parse<'a>(text: &'a str, budget: &WorkBudget) -> Result<JsonDocument<'a>, DocumentError> {
    let document = JsonDocument::parse(text, budget)?;
    serde_json::from_str::<DistinctNames>(text).map_err(DocumentError::invalid)?;
    Ok(document)
}

/// Any value in which no object has a name twice.
struct DistinctNames;

impl<'de> Deserialize<'de> for DistinctNames {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for DistinctNames {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        let mut names = BTreeSet::new();
        while let Some((name, _)) = entries.next_entry::<String, Self>()? {
            if !names.insert(name) {
                return Err(de::Error::custom("an object has a name twice"));
            }
        }
        Ok(self)
    }
}
