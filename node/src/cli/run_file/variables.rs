//! Preserves the literal text of environment variables in a run file.
//!
//! YAML reads `3.10` as a number and `True` as a boolean. Written out again they would be `3.1`
//! and `true`. An app must get them as they are in the file, as from Dapr's launcher.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A run file with only its variables.
#[derive(Default, Deserialize)]
#[serde(default)]
struct FileVariables {
    common: SectionVariables,
    apps: Vec<SectionVariables>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SectionVariables {
    env: LiteralTexts,
}

/// A map of texts, or a list of texts and such maps.
#[derive(Default)]
struct LiteralTexts(Value);

/// Replaces the variables in `file` by their texts in `yaml`, from which it was read. If they have
/// a different form, nothing changes, and the caller reports that.
pub fn restore_literals(file: &mut Map<String, Value>, yaml: &str) {
    let Ok(literals) = serde_yaml_ng::from_str::<FileVariables>(yaml) else {
        return;
    };
    let replace_env = |section: &mut Value, literals: SectionVariables| {
        if let Some(env) = section.get_mut("env") {
            *env = literals.env.0;
        }
    };

    if let Some(common) = file.get_mut("common") {
        replace_env(common, literals.common);
    }
    if let Some(apps) = file.get_mut("apps").and_then(Value::as_array_mut) {
        for (app, app_literals) in apps.iter_mut().zip(literals.apps) {
            replace_env(app, app_literals);
        }
    }
}

impl<'de> Deserialize<'de> for LiteralTexts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(LiteralTextsVisitor).map(Self)
    }
}

struct LiteralTextsVisitor;

impl<'de> Visitor<'de> for LiteralTextsVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map or a list")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(LiteralTexts(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(name) = entries.next_key::<String>()? {
            let value = match name.as_str() {
                // The value of YAML's merge key is not a text, but holds further variables.
                "<<" => entries.next_value::<LiteralTexts>()?.0,
                _ => entries.next_value::<Option<String>>()?.into(),
            };
            map.insert(name, value);
        }
        Ok(Value::Object(map))
    }
}
