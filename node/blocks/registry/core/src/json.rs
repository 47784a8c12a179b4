//! Reads the JSON of clients as ServiceComb's Service Center does: names of fields in any case,
//! `null` as absent, unknown fields ignored.

use serde::Deserializer;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error, IntoDeserializer, Unexpected, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};

use crate::document;

/// The fields whose objects have user-chosen keys, which are not normalized.
const FREE_FORM_FIELDS: [&str; 5] = ["properties", "property", "tags", "labels", "spec"];

/// Reads a `T`, whose fields have these names in camel case.
///
/// # Errors
///
/// The text is not JSON, has too many values, or has a value of the wrong type. The error says what
/// and where.
pub fn read<T: DeserializeOwned>(text: &[u8], names: &[&str]) -> Result<T, String> {
    let value = document::read_body(text).map_err(|error| error.to_string())?;
    T::deserialize(StrictValue(normalize(value, names))).map_err(|error| error.to_string())
}

/// Drops `null` fields and respells field names as in `names`, recursively.
fn normalize(value: Value, names: &[&str]) -> Value {
    match value {
        Value::Object(fields) => {
            let mut normalized = Map::new();
            for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
                let name = match names
                    .iter()
                    .find(|canonical| canonical.eq_ignore_ascii_case(&name))
                {
                    Some(canonical) => (*canonical).to_owned(),
                    None => name,
                };
                let is_free_form = value.is_object() && FREE_FORM_FIELDS.contains(&&*name);
                let value = if is_free_form {
                    without_nulls(value)
                } else {
                    normalize(value, names)
                };
                normalized.insert(name, value);
            }
            Value::Object(normalized)
        }
        Value::Array(values) => values
            .into_iter()
            .map(|value| normalize(value, names))
            .collect(),
        plain @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => plain,
    }
}

fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

/// A value that is read strictly by its type. Serde alone would also accept a list in place of an
/// object, and take its items for the fields in their order.
struct StrictValue(Value);

impl<'de> Deserializer<'de> for StrictValue {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        match self.0 {
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(items.into_iter().map(StrictValue)))
            }
            Value::Object(fields) => {
                let fields = fields
                    .into_iter()
                    .map(|(name, value)| (name, StrictValue(value)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            plain @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
                plain.deserialize_any(visitor)
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        if self.0.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        if self.0.is_array() {
            Err(Error::invalid_type(Unexpected::Seq, &visitor))
        } else {
            self.deserialize_any(visitor)
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl IntoDeserializer<'_, serde_json::Error> for StrictValue {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_may_have_any_case_and_null_is_absent() {
        let text = r#"{"Service":{"serviceNAME":"a","level":null,"Properties":{"Service":"x","y":null}},"other":1}"#;
        let read: Value = read(
            text.as_bytes(),
            &["service", "serviceName", "level", "properties"],
        )
        .unwrap();
        assert_eq!(
            read,
            json!({"service":{"serviceName":"a","properties":{"Service":"x"}},"other":1})
        );
    }

    #[test]
    fn a_list_is_no_object() {
        #[derive(Debug, PartialEq, serde::Deserialize)]
        struct Named {
            name: Option<String>,
        }
        let read = |text: &str| read::<Vec<Named>>(text.as_bytes(), &["name"]);
        assert_eq!(
            read(r#"[{"NAME":"a"},{"name":null}]"#),
            Ok(vec![
                Named {
                    name: Some("a".into())
                },
                Named { name: None }
            ])
        );
        assert!(
            read(r#"[["a"]]"#)
                .unwrap_err()
                .contains("invalid type: sequence")
        );
    }

    #[test]
    fn a_body_with_too_many_values_is_refused_while_it_is_read() {
        // The lists do not end, so only a limit that applies earlier can name itself.
        for (item, error) in [("{},", "50000 lists and objects"), ("0,", "300000 values")] {
            let refused =
                read::<Value>(format!("[{}", item.repeat(600_000)).as_bytes(), &[]).unwrap_err();
            assert!(refused.contains(error), "{refused}");
        }
    }

    #[test]
    fn what_is_nested_too_deeply_is_refused() {
        let text = format!("{}{}", "[".repeat(100), "]".repeat(100));
        assert!(read::<Value>(text.as_bytes(), &[]).is_err());
        assert!(read::<Value>(b"{", &[]).is_err());
    }
}
