//! Finds values in JSON, in XML and in texts with patterns. Clients choose these inputs, so all
//! work has a budget.
//!
//! A document is measured before its tree is built. A query whose cost follows from that measure is
//! charged that cost, and runs on the caller's thread. All others run in a child process
//! (`isolated` sends them there, and `evaluator` runs them).
//!
//! `json`, `xml`, `xslt`, `java_regex` and `pattern` each handle one query language. `limited`
//! bounds the size of their results.

mod error;
mod evaluator;
mod isolated;
pub(crate) mod java_regex;
pub(crate) mod json;
mod limited;
pub(crate) mod pattern;
pub mod xml;
pub(crate) mod xslt;

pub use error::DocumentError;
pub use evaluator::evaluate;
pub(crate) use isolated::{JsonResult, XpathType};
pub(crate) use limited::{LimitedText, ResultMeter};
