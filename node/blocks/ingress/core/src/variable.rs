//! Flow variables: their names, which are resolved when a proxy is deployed, and their values in
//! one request.
//!
//! - `names` gives each name an id, and `sources` finds variables that are read but never set.
//! - `state` holds the values of one request.
//! - `context` computes the built-in variables, and `part` those that are parts of a message.
//! - `accesses` records reads and writes for traces.

mod accesses;
pub mod context;
pub(crate) mod names;
pub(crate) mod part;
mod sources;
pub(crate) mod state;

pub(crate) use accesses::{MASK, spellings};
pub use names::VariableNames;
pub(crate) use names::{MessageUse, VariableId, VariableUse};
pub(crate) use state::FlowState;

use crate::message::HttpMessage;

/// The value of a flow variable or of a cache entry.
#[derive(Debug, Clone, PartialEq)]
pub enum FlowValue {
    /// A string. Most variables are strings, such as headers and parameters.
    Text(String),
    /// A whole number, such as a status or a time in milliseconds.
    Integer(i64),
    /// A number that may have a fraction.
    Float(f64),
    /// A boolean, which renders as `true` or `false`.
    Boolean(bool),
    /// A whole request or response. Its parts are variables, too: `<name>.header.accept`.
    Message(Box<HttpMessage>),
}

impl FlowValue {
    /// Returns the text that templates and conditions see. For a message, that is its body.
    pub(crate) fn to_text(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Integer(number) => number.to_string(),
            Self::Float(number) => number.to_string(),
            Self::Boolean(value) => value.to_string(),
            Self::Message(message) => message.text().unwrap_or_default(),
        }
    }

    /// Returns the size in bytes of the parts that a request can influence.
    pub fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Integer(_) | Self::Float(_) | Self::Boolean(_) => 0,
            Self::Message(message) => {
                let headers: usize = message
                    .headers
                    .iter()
                    .map(|(name, value)| name.as_str().len() + value.len())
                    .sum();
                message.verb.len()
                    + message.path.len()
                    + message.query.len()
                    + headers
                    + message.bytes().map_or(0, |body| body.len())
            }
        }
    }

    /// Returns the value as a number, if it is one or is a string that holds a finite one.
    pub(crate) fn to_number(&self) -> Option<f64> {
        match self {
            Self::Integer(number) => Some(*number as f64),
            Self::Float(number) => Some(*number),
            Self::Text(text) => text
                .trim()
                .parse()
                .ok()
                .filter(|number: &f64| number.is_finite()),
            Self::Boolean(_) | Self::Message(_) => None,
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Boolean(value) => *value,
            Self::Text(text) => text.eq_ignore_ascii_case("true"),
            Self::Integer(_) | Self::Float(_) | Self::Message(_) => false,
        }
    }
}

impl From<&str> for FlowValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for FlowValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<bool> for FlowValue {
    fn from(value: bool) -> Self {
        Self::Boolean(value)
    }
}

impl From<i64> for FlowValue {
    fn from(number: i64) -> Self {
        Self::Integer(number)
    }
}
