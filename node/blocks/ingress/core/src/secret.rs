//! Values of the environment file that may be secrets: written in the file, or named as
//! `{file: PATH}` or `{env: NAME}`.
//!
//! Each node with an ingress reads the named secrets itself. Invariant: a named secret is
//! serialized as its name, even after it was read. So it never reaches the cluster.

use std::fmt;

use serde::de::{DeserializeSeed, EnumAccess, Error as _, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const EXPECTED: &str = "a text, {file: PATH} or {env: NAME}";

/// Where a node finds a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum SecretSource {
    /// The path of a file.
    File(String),
    /// The name of an environment variable of the node's process.
    Env(String),
}

/// A key, a certificate, or a value of a map or of a property set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnvironmentValue {
    /// The environment file has the value itself.
    Text(String),
    /// The environment file only names it.
    Named {
        /// Where the node finds the secret.
        source: SecretSource,
        /// The secret, or `None` if this node has not read it or does not have it.
        text: Option<String>,
    },
}

impl EnvironmentValue {
    /// Returns the value, or `None` for a named secret that this node does not have. The operation
    /// that needs it must then fail.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text.as_str()),
            Self::Named { source: _, text } => text.as_deref(),
        }
    }

    /// The text, if it is that of a named secret.
    pub(crate) fn secret(&self) -> Option<&str> {
        match self {
            Self::Text(_) => None,
            Self::Named { source: _, text } => text.as_deref(),
        }
    }
}

impl fmt::Display for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "the file {path}"),
            Self::Env(name) => write!(f, "the variable {name}"),
        }
    }
}

impl Serialize for EnvironmentValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Named { source, text: _ } => source.serialize(serializer),
        }
    }
}

/// An untagged enum would read `007` and `1.10` as numbers, and lose their spelling. So the value
/// is read as a variant of an enum: the YAML reader gives a scalar as it is written, and a mapping
/// as its key with a payload.
impl<'de> Deserialize<'de> for EnvironmentValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Without this step, `~` and `null` would be read as strings.
        deserializer.deserialize_option(EnvironmentValueVisitor)
    }
}

struct EnvironmentValueVisitor;

impl<'de> Visitor<'de> for EnvironmentValueVisitor {
    type Value = EnvironmentValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_enum("EnvironmentValue", &[], self)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Self::Value, A::Error> {
        let (scalar_or_key, payload) = data.variant::<String>()?;
        let mut is_mapping = false;
        let name = payload.newtype_variant_seed(SecretNameSeed {
            is_mapping: &mut is_mapping,
        });
        if !is_mapping {
            return Ok(EnvironmentValue::Text(scalar_or_key));
        }

        let source = match scalar_or_key.as_str() {
            "file" => SecretSource::File(name?),
            "env" => SecretSource::Env(name?),
            // The error omits the key, which may be a secret.
            _ => return Err(A::Error::custom(format!("expected {EXPECTED}"))),
        };
        Ok(EnvironmentValue::Named { source, text: None })
    }
}

/// Reads the name of a secret. The reader calls it only for a mapping, because a scalar has no
/// payload.
struct SecretNameSeed<'a> {
    is_mapping: &'a mut bool,
}

impl<'de> DeserializeSeed<'de> for SecretNameSeed<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        *self.is_mapping = true;
        <String as Deserialize>::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests;
