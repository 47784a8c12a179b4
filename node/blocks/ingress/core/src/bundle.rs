//! Bundles, the sets of XML files that define an Apigee proxy or shared flow, and their validation.
//!
//! - `files` packs and unpacks their zips, and `xml` parses one file.
//! - `misplaced` moves elements that are in the wrong place, if that is unambiguous.
//! - `unread` reports elements that would have no effect.
//! - `unfilled` reports placeholders that were never filled in.
//! - `problems` collects the errors and warnings.

pub(crate) mod files;
pub(crate) mod misplaced;
pub(crate) mod problems;
pub(crate) mod unfilled;
pub(crate) mod unread;
pub(crate) mod xml;

pub(crate) use files::file_text;
pub use files::{BundleError, BundleFiles, BundleKind, document_stem};
pub use problems::{BundleProblem, ProblemList};
pub use xml::XmlElement;
