//! Why the resources cannot be read, and why one of them is ignored.

use std::path::PathBuf;

/// Why no resources can be used at all. An error in one resource is only reported.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A resource directory cannot be listed.
    #[error("the folder {} (--resources-path) cannot be read: {why}", path.display())]
    Read {
        /// The directory.
        path: PathBuf,
        /// The error of the system.
        why: std::io::Error,
    },
    /// Two resources for this node have the same kind and name.
    #[error("the {kind} resource {name:?} is defined twice, the second time in {}", path.display())]
    Duplicate {
        /// The shared `kind`.
        kind: String,
        /// The shared `metadata.name`.
        name: String,
        /// The file of the second one.
        path: PathBuf,
    },
    /// A Configuration file cannot be read or parsed.
    #[error("the configuration {} (--config) cannot be read: {why}", path.display())]
    Configuration {
        /// The file.
        path: PathBuf,
        /// The error of the system or of the parser.
        why: String,
    },
    /// A setting that protects something would have no effect. The text names it.
    #[error("{0}")]
    WithoutEffect(String),
}

/// An error in one resource or file. The others can still be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject}: {reason}")]
pub struct ResourceFault {
    /// The file, the resource, or both.
    pub subject: String,
    /// What is wrong with it.
    pub reason: String,
}

/// A resource that has no effect, and why.
#[derive(Debug)]
pub struct IgnoredResource {
    pub(crate) path: PathBuf,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) reason: IgnoreReason,
}

#[derive(Debug)]
pub(crate) enum IgnoreReason {
    /// The resource is not supported. Readers of the cluster API see the text.
    Unsupported(String),
    /// The resource has an error.
    Broken(String),
    /// The resource needs a secret that cannot be read.
    NoSecret {
        reason: String,
        /// The message for readers of the cluster API, which contains only names.
        public: String,
    },
    /// A part of the resource has an error. The other parts still apply.
    BrokenPart(String),
    /// The rules in a part cannot be read, so everything that they guard is denied.
    DeniesAll(String),
    /// A Configuration file declares this other kind.
    OtherKind(String),
    /// A part of the resource is not supported.
    UnsupportedPart(String),
}

impl From<String> for IgnoreReason {
    fn from(reason: String) -> Self {
        IgnoreReason::Broken(reason)
    }
}

impl IgnoredResource {
    /// The error, if the resource has one.
    pub(crate) fn fault(&self) -> Option<&String> {
        match &self.reason {
            IgnoreReason::Broken(reason)
            | IgnoreReason::NoSecret { reason, .. }
            | IgnoreReason::BrokenPart(reason)
            | IgnoreReason::DeniesAll(reason) => Some(reason),
            IgnoreReason::Unsupported(_)
            | IgnoreReason::OtherKind(_)
            | IgnoreReason::UnsupportedPart(_) => None,
        }
    }

    /// The name of the resource, and why it has no effect.
    pub(crate) fn summary(&self) -> String {
        let (IgnoreReason::Unsupported(reason)
        | IgnoreReason::Broken(reason)
        | IgnoreReason::NoSecret { reason, .. }
        | IgnoreReason::BrokenPart(reason)
        | IgnoreReason::DeniesAll(reason)
        | IgnoreReason::OtherKind(reason)
        | IgnoreReason::UnsupportedPart(reason)) = &self.reason;
        format!("{} ({reason})", self.name)
    }

    pub(crate) fn log(&self) {
        let Self {
            path,
            kind,
            name,
            reason,
        } = self;
        let path = path.display();

        match reason {
            IgnoreReason::Unsupported(reason)
            | IgnoreReason::Broken(reason)
            | IgnoreReason::NoSecret { reason, .. } => {
                tracing::warn!(%path, kind, name, "the resource is ignored: {reason}");
            }
            IgnoreReason::BrokenPart(reason) => {
                tracing::warn!(%path, kind, name, "a part of the resource is ignored: {reason}");
            }
            IgnoreReason::DeniesAll(reason) => {
                tracing::error!(
                    %path,
                    name,
                    "rules that cannot be read deny everything that they guard: {reason}"
                );
            }
            IgnoreReason::OtherKind(other) => {
                tracing::warn!(
                    %path,
                    name,
                    "the file is of kind {other}; it is read as a Configuration"
                );
            }
            IgnoreReason::UnsupportedPart(part) => {
                tracing::info!(%path, kind, name, "{part} is not supported and is ignored")
            }
        }
    }
}
