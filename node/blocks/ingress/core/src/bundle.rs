//! Bundles of proxies and shared flows: their files, and their validation.

pub(crate) mod files;
pub(crate) mod misplaced;
pub(crate) mod problems;
pub(crate) mod unfilled;
pub(crate) mod unread;
pub(crate) mod xml;

pub use files::{BundleError, BundleFiles, BundleKind};
pub use problems::{BundleProblem, ProblemList};
pub use xml::XmlElement;
