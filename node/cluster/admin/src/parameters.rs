//! The parameter types of the cluster API's requests, and their encoding in URLs.

use std::collections::BTreeMap;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::de::{self, DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

/// The parameters do not fit the route. Each text names the parameter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidParameter {
    /// This part of the query has a malformed escape, or is not UTF-8.
    #[error("{0} has an invalid escape")]
    Escape(String),
    /// The route has no such parameter.
    #[error("{name} is not one of the parameters of this request: [{}]", known.join(", "))]
    Unknown {
        /// The name that the caller sent.
        name: String,
        /// The names that the route accepts.
        known: Vec<&'static str>,
    },
    /// This parameter has two different values.
    #[error("{0} is given twice")]
    Repeated(String),
    /// This parameter must not be empty.
    #[error("{0} is empty: give it a value, or leave it out")]
    Empty(String),
    /// A value is missing, or does not fit its type.
    #[error("{0}")]
    Value(String),
}

/// The id of a node. It is never empty: an unset variable in a script must not select the queried
/// node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(try_from = "String")]
pub struct NodeParameter(String);

impl NodeParameter {
    /// The id as the list of nodes shows it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for NodeParameter {
    type Error = InvalidParameter;

    fn try_from(id: String) -> Result<Self, InvalidParameter> {
        if id.is_empty() {
            Err(InvalidParameter::Empty("node".to_owned()))
        } else {
            Ok(Self(id))
        }
    }
}

/// Confirms a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum AcceptedLoss {
    /// Acknowledged writes may be lost.
    DataLoss,
}

/// Why a call is listed among the traces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum NotableKind {
    /// The call was slow.
    Slow,
    /// The call failed.
    Failed,
}

/// Defines numeric parameters with a range and a default. A client may send any number, and the
/// node checks it.
macro_rules! bounded {
    ($(
        $(#[$doc:meta])*
        $name:ident($number:ty): $min:literal..=$max:literal, $default:literal;
    )*) => {$(
        $(#[$doc])*
        #[doc = concat!("From ", $min, " to ", $max, ". Default: ", $default, ".")]
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
        pub struct $name(pub $number);

        impl $name {
            /// The largest value that a node accepts.
            pub const MAX: Self = Self($max);
        }

        impl Default for $name {
            fn default() -> Self {
                Self($default)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let number = <$number>::deserialize(deserializer)
                    .ok()
                    .filter(|number| ($min..=$max).contains(number));
                number.map(Self).ok_or_else(|| {
                    D::Error::custom(concat!("expected a number from ", $min, " to ", $max))
                })
            }
        }

        #[cfg(test)]
        impl utoipa::ToSchema for $name {}

        #[cfg(test)]
        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                utoipa::openapi::ObjectBuilder::new()
                    .schema_type(utoipa::openapi::Type::Integer)
                    .minimum(Some($min))
                    .maximum(Some($max))
                    .default(Some($default.into()))
                    .into()
            }
        }
    )*};
}

bounded! {
    /// The maximum number of rows in a page.
    PageLimit(usize): 1..=1_000, 100;
    /// How long a request waits for the end of its work, in seconds.
    WaitSeconds(u64): 0..=3_600, 300;
    /// How long the clock of a test cluster waits for each piece of work, in seconds.
    StepWaitSeconds(u64): 0..=60, 5;
    /// The period of statistics, in seconds.
    StatsSeconds(u64): 10..=300, 60;
    /// The lifetime of an enrolment token, in seconds.
    TokenSeconds(u32): 1..=315_360_000, 31_536_000;
}

/// Returns the name in a segment such as `{name}`.
pub(crate) fn placeholder(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

/// Builds the path and query of a request from its URL-encoded `fields`.
pub(crate) fn build_target(path: &str, fields: &str) -> String {
    let mut path = path.to_owned();
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in form_urlencoded::parse(fields.as_bytes()) {
        let placeholder = format!("{{{name}}}");
        if path.contains(&placeholder) {
            path = path.replace(
                &placeholder,
                &utf8_percent_encode(&value, NON_ALPHANUMERIC).to_string(),
            );
        } else {
            query.append_pair(&name, &value);
        }
    }

    let query = query.finish();
    if query.is_empty() {
        path
    } else {
        format!("{path}?{query}")
    }
}

/// Collects the parameters of the path and of the query, by name.
pub(crate) fn collect(
    path: &str,
    names: &[&'static str],
    segments: &[&str],
    query: &str,
) -> Result<BTreeMap<String, String>, InvalidParameter> {
    if let Some(pair) = query.split('&').find(|pair| !has_valid_escapes(pair)) {
        return Err(InvalidParameter::Escape(pair.to_owned()));
    }

    let path_parameters = path
        .split('/')
        .zip(segments)
        .filter_map(|(part, value)| Some((placeholder(part)?, *value)));
    let mut parameters: BTreeMap<_, _> = path_parameters
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();

    let known: Vec<_> = names
        .iter()
        .copied()
        .filter(|name| !parameters.contains_key(*name))
        .collect();
    for (name, value) in form_urlencoded::parse(query.as_bytes()).into_owned() {
        if !known.contains(&name.as_str()) {
            return Err(InvalidParameter::Unknown { name, known });
        }
        if parameters
            .get(&name)
            .is_some_and(|earlier| *earlier != value)
        {
            return Err(InvalidParameter::Repeated(name));
        }
        parameters.insert(name, value);
    }

    Ok(parameters)
}

/// Reads a request from the fields of a form. They include the parameters of its path.
///
/// # Errors
///
/// A field is unknown, empty, missing or not valid.
pub fn from_fields<T: DeserializeOwned>(
    fields: &BTreeMap<String, String>,
) -> Result<T, InvalidParameter> {
    let known = field_names::<T>();
    for (name, value) in fields {
        if !known.contains(&name.as_str()) {
            return Err(InvalidParameter::Unknown {
                name: name.clone(),
                known: known.to_vec(),
            });
        }
        if value.is_empty() {
            return Err(InvalidParameter::Empty(name.clone()));
        }
    }

    deserialize(fields)
}

/// Whether each `%` begins an escape, and the result is UTF-8. `form_urlencoded` checks neither.
pub fn has_valid_escapes(text: &str) -> bool {
    let is_escape = |rest: &str| {
        rest.as_bytes()
            .get(..2)
            .is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit))
    };
    text.split('%').skip(1).all(is_escape) && percent_decode_str(text).decode_utf8().is_ok()
}

/// Deserializes a request from its parameters.
pub(crate) fn deserialize<T: DeserializeOwned>(
    parameters: &BTreeMap<String, String>,
) -> Result<T, InvalidParameter> {
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(parameters)
        .finish();
    let deserializer =
        serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
    serde_path_to_error::deserialize(deserializer)
        .map_err(|error| InvalidParameter::Value(error.to_string()))
}

/// Returns the fields of a struct, as serde names them.
///
/// Serde cannot detect all unknown parameters itself, because empty ones are removed before it
/// runs.
pub(crate) fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut probe = FieldProbe { fields: &[] };
    drop(T::deserialize(&mut probe));
    probe.fields
}

/// A deserializer that records a struct's field names, and then fails.
struct FieldProbe {
    fields: &'static [&'static str],
}

impl<'de> Deserializer<'de> for &mut FieldProbe {
    type Error = de::value::Error;

    fn deserialize_any<V: de::Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("a probe has no values"))
    }

    fn deserialize_struct<V: de::Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.fields = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
