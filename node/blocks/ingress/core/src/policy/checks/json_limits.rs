//! The `JSONThreatProtection` policy: limits the depth, counts and lengths in a JSON body, so that
//! a hostile body cannot exhaust a server's parser. The body is read once, and no tree is built.

use std::cell::Cell;
use std::fmt;

use http::header::CONTENT_TYPE;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::elements::{parse_limit, refuse_unknown_children, source_message};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::variable::{FlowState, VariableId};

/// The part of a fault's code after `steps.`.
const KIND: &str = "jsonthreatprotection";
const ELEMENTS: &str = "Source ArrayElementCount ContainerDepth ObjectEntryCount \
                        ObjectEntryNameLength StringValueLength";

/// The highest value that is allowed, and its name in a fault.
type JsonLimit = (usize, &'static str);

#[derive(Debug, Clone)]
pub struct JsonLimits {
    source: VariableId,
    items: JsonLimit,
    depth: JsonLimit,
    entries: JsonLimit,
    name_length: JsonLimit,
    text_length: JsonLimit,
}

impl JsonLimits {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        refuse_unknown_children(element, ELEMENTS, "", compiler);
        let source = compiler.message(element.child_text("Source").unwrap_or("request"));
        let mut limit = |name| parse_limit(element, name, compiler);
        Self {
            source,
            items: (limit("ArrayElementCount"), "array element count"),
            depth: (limit("ContainerDepth"), "container depth"),
            entries: (limit("ObjectEntryCount"), "object entry count"),
            name_length: (limit("ObjectEntryNameLength"), "object entry name length"),
            text_length: (limit("StringValueLength"), "string value length"),
        }
    }

    /// Checks the body against the limits. As in Apigee, a body of a different content type
    /// passes.
    pub fn run(&self, step: &str, state: &FlowState) -> Result<(), FlowFault> {
        let message = source_message(self.source, KIND, step, state)?;
        // A server may use any of several content types, so one JSON type is enough.
        let is_json = message
            .header_values(&CONTENT_TYPE)
            .any(|content_type| content_type.to_ascii_lowercase().contains("json"));
        let Some(text) = message.text().filter(|text| is_json && !text.is_empty()) else {
            return Ok(());
        };

        let exceeded = Cell::new(None);
        let mut reader = serde_json::Deserializer::from_str(&text);
        let root = LimitedJson {
            limits: self,
            depth: 0,
            length: self.text_length,
            exceeded: &exceeded,
        };
        root.deserialize(&mut reader)
            .and_then(|()| reader.end())
            .map_err(|error| {
                let reason = match exceeded.get() {
                    Some(limit_name) => format!(
                        "JSONThreatProtection[{step}]: Exceeded {limit_name} at line {}",
                        error.line()
                    ),
                    None => error.to_string(),
                };
                let text =
                    format!("JSONThreatProtection[{step}]: Execution failed. reason: {reason}");
                FlowFault::for_step(KIND, "ExecutionFailed", text)
            })
    }
}

/// A serde visitor that checks one value, or the name of an entry, against the limits.
#[derive(Clone, Copy)]
struct LimitedJson<'a> {
    limits: &'a JsonLimits,
    /// How many arrays and objects enclose the value.
    depth: usize,
    /// The length limit that applies if the value is a string.
    length: JsonLimit,
    /// Receives the name of the exceeded limit, which tells that failure from a syntax error.
    exceeded: &'a Cell<Option<&'static str>>,
}

impl LimitedJson<'_> {
    fn check<E: de::Error>(self, count: usize, (max, limit_name): JsonLimit) -> Result<(), E> {
        if count <= max {
            return Ok(());
        }
        self.exceeded.set(Some(limit_name));
        Err(E::custom(limit_name))
    }

    /// Checks the depth limit, and returns the visitor for the values in an array or an object.
    fn descend<E: de::Error>(self) -> Result<Self, E> {
        self.check::<E>(self.depth + 1, self.limits.depth)?;
        Ok(Self {
            depth: self.depth + 1,
            ..self
        })
    }
}

impl<'de> DeserializeSeed<'de> for LimitedJson<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for LimitedJson<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.check(text.chars().count(), self.length)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let inner = self.descend::<A::Error>()?;
        let mut count = 0;
        while items.next_element_seed(inner)?.is_some() {
            count += 1;
            self.check::<A::Error>(count, self.limits.items)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let inner = self.descend::<A::Error>()?;
        let name_visitor = Self {
            length: self.limits.name_length,
            ..inner
        };

        let mut count = 0;
        while entries.next_key_seed(name_visitor)?.is_some() {
            count += 1;
            self.check::<A::Error>(count, self.limits.entries)?;
            entries.next_value_seed(inner)?;
        }
        Ok(())
    }
}
