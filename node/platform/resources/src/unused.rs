//! The resources that have no effect, in words that every reader of the cluster API may see.

use crate::error::{IgnoreReason, IgnoredResource};

/// A resource that the node ignores as a whole.
#[derive(Debug)]
pub struct UnusedResource {
    /// `metadata.name`. Empty if the document cannot be read.
    pub name: String,
    /// `spec.type` if it is known, or else the kind of the resource.
    pub kind: String,
    /// Why the resource is ignored. The text quotes no value from the file.
    pub reason: String,
    /// Whether the node does not support the resource. Otherwise it has an error, or lacks a secret.
    pub is_unsupported: bool,
}

impl UnusedResource {
    /// Describes an ignored resource. Returns `None` if only a part of it is ignored.
    pub(crate) fn from_ignored(
        ignored: &IgnoredResource,
        spec_type: Option<&String>,
    ) -> Option<Self> {
        let kind = spec_type.unwrap_or(&ignored.kind).clone();
        let path = ignored.path.display();
        let reason = match &ignored.reason {
            // An error may quote a password, so only the log has its text.
            IgnoreReason::Broken(_) => {
                format!("{path} has an error: the node's log has the details")
            }
            IgnoreReason::Unsupported(public) | IgnoreReason::NoSecret { public, .. } => {
                format!("{public} ({path})")
            }
            IgnoreReason::BrokenPart(_)
            | IgnoreReason::DeniesAll(_)
            | IgnoreReason::OtherKind(_)
            | IgnoreReason::UnsupportedPart(_) => return None,
        };

        Some(Self {
            name: ignored.name.clone(),
            kind,
            reason,
            is_unsupported: ignored.fault().is_none(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_an_unused_resource_quotes_no_error() {
        for (kind, why) in [
            ("state.redis", IgnoreReason::Broken("hunter2".into())),
            (
                "bindings.http",
                IgnoreReason::NoSecret {
                    reason: "hunter2".into(),
                    public: String::new(),
                },
            ),
        ] {
            let ignored = IgnoredResource {
                path: "db.yaml".into(),
                kind: "Component".into(),
                name: "db".into(),
                reason: why,
            };
            let reason = UnusedResource::from_ignored(&ignored, Some(&kind.to_owned()))
                .unwrap()
                .reason;
            assert!(
                reason.contains("db.yaml") && !reason.contains("hunter2"),
                "{reason}"
            );
        }
    }
}
