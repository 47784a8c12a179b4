//! Shows the properties of a service as nested objects: `preserved.register.source` becomes
//! `source` in `register` in `preserved`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// The maximum number of parts in a name that is nested.
const MAX_PARTS: usize = 16;

/// Nests properties by their dotted names. A name stays flat if one of its prefixes is a property
/// itself.
pub fn nest(properties: &BTreeMap<String, String>) -> Value {
    let mut nested = Map::new();
    // In sorted order a prefix comes first, so it is in place when a longer name conflicts with it.
    for (name, value) in properties {
        let parts: Vec<&str> = name.split('.').take(MAX_PARTS + 1).collect();
        let can_nest = parts.len() <= MAX_PARTS && parts.iter().all(|part| !part.is_empty());
        if can_nest && let Some(slot) = nested_slot(&mut nested, &parts) {
            *slot = value.clone().into();
        } else {
            nested.insert(name.clone(), value.clone().into());
        }
    }

    let mut nested = Value::Object(nested);
    nested.sort_all_objects();
    nested
}

/// Returns the slot for a name's value, creating its parents. Returns `None` if a parent is a plain
/// value.
fn nested_slot<'m>(nested: &'m mut Map<String, Value>, parts: &[&str]) -> Option<&'m mut Value> {
    let (last, parents) = parts.split_last()?;
    let mut objects = nested;
    for parent in parents {
        objects = objects
            .entry(*parent)
            .or_insert_with(|| Value::Object(Map::new()))
            .as_object_mut()?;
    }
    Some(objects.entry(*last).or_insert(Value::Null))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_with_dots_are_nested() {
        let long = vec!["a"; 1000].join(".");
        let cases = [
            (
                json!({"preserved.register.source": "SPRING_CLOUD", "side": "provider"}),
                json!({"preserved": {"register": {"source": "SPRING_CLOUD"}}, "side": "provider"}),
            ),
            (
                json!({"a": "1", "a.b": "2", "a.b.c": "3"}),
                json!({"a": "1", "a.b": "2", "a.b.c": "3"}),
            ),
            (
                json!({"a.b": "1", "a.b.c": "2", "a.d": "3"}),
                json!({"a": {"b": "1", "d": "3"}, "a.b.c": "2"}),
            ),
            (
                json!({"a-b": "1", "a.b": "2"}),
                json!({"a": {"b": "2"}, "a-b": "1"}),
            ),
            (
                json!({".": "1", "a.": "2", "": "3", "a..b": "4"}),
                json!({"": "3", ".": "1", "a.": "2", "a..b": "4"}),
            ),
            (json!({(&*long): "1"}), json!({(&*long): "1"})),
        ];
        for (properties, expected) in cases {
            let nested = nest(&serde_json::from_value(properties).unwrap());
            assert_eq!(nested.to_string(), expected.to_string());
        }
    }
}
