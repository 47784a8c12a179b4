//! Collects the documents in resource files that are meant for this node.
//!
//! It also notes whether any file may define a state store or a pub/sub component. If so, the node
//! must not add the default one, which has neither encryption nor scopes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::document::{ResourceDocument, ResourceReader, WORKFLOW_POLICY};
use crate::error::{Error, IgnoreReason, IgnoredResource};
use crate::files::ResourceFiles;
use crate::workflow::access::{self, WorkflowAccessList};
use crate::{document, forwarded, pubsub, secrets, store};

/// The kinds of resources that have an effect in a resource directory. Only these need unique
/// names.
const USED_KINDS: [&str; 4] = ["Component", "HTTPEndpoint", "Resiliency", WORKFLOW_POLICY];

/// The kind and the name of a resource.
pub(super) type ResourceKey = (String, String);

/// The documents that are meant for this node, with their files.
#[derive(Default)]
pub(super) struct FoundDocuments {
    pub documents: Vec<(PathBuf, ResourceDocument)>,
    pub texts: BTreeMap<ResourceKey, String>,
    /// The documents and files that are broken or partly ignored.
    pub complaints: Vec<IgnoredResource>,
    /// Warnings about documents, also about those for other apps.
    pub warnings: Vec<String>,
    /// Whether any document is a state store, even one for another app.
    pub may_define_store: bool,
    /// Whether any document is a pub/sub component, even one for another app.
    pub may_define_pubsub: bool,
    /// The names of all secret stores, also of those for other apps.
    pub secret_stores: BTreeSet<String>,
    /// The names of all Components, also of those for other apps.
    pub component_names: BTreeSet<String>,
    /// The routes at which a daprd may deliver events.
    pub forwarded_routes: Vec<String>,
}

impl FoundDocuments {
    pub(super) fn add_file(
        &mut self,
        text: &str,
        path: &Path,
        reader: ResourceReader<'_>,
    ) -> Result<(), Error> {
        for text in document::split(text) {
            let routes = forwarded::callback_routes(text, reader)
                .map_err(|reason| Error::WithoutEffect(format!("{}: {reason}", path.display())))?;
            self.forwarded_routes.extend(routes);

            match ResourceDocument::parse(text) {
                Ok(Some(other))
                    if other.kind != WORKFLOW_POLICY && access::is_mentioned_in(text) =>
                {
                    return Err(broken_policy(
                        path,
                        &format!("the kind of its document is {}", other.kind),
                    ));
                }
                Err(reason) if access::is_mentioned_in(text) => {
                    return Err(broken_policy(path, &reason));
                }
                Ok(Some(document)) => self.add_document(document, text, path, reader)?,
                Ok(None) => {}
                Err(reason) => {
                    // If a broken document looks like a state store, there must be no default
                    // store: it would store values without encryption.
                    self.may_define_store |= store::is_mentioned_in(text);
                    self.may_define_pubsub |= pubsub::is_mentioned_in(text);
                    let reason = IgnoreReason::Broken(format!("it is not valid: {reason}"));
                    self.complaints.push(IgnoredResource {
                        path: path.to_owned(),
                        kind: String::new(),
                        name: String::new(),
                        reason,
                    });
                }
            }
        }
        Ok(())
    }

    /// Takes the access policies out of the documents. A file that cannot be read may have one, so
    /// it makes the list deny everything.
    pub(super) fn take_workflow_access(
        &mut self,
        app_id: &str,
        files: &ResourceFiles,
    ) -> Result<WorkflowAccessList, Error> {
        let mut list = WorkflowAccessList::for_app(app_id);
        if !files.unreadable.is_empty() {
            list.deny_by_default();
        }

        for (path, document) in self
            .documents
            .extract_if(.., |(_, document)| document.kind == WORKFLOW_POLICY)
        {
            list.add_policy(document)
                .map_err(|reason| broken_policy(&path, &reason))?;
        }
        Ok(list)
    }

    /// Records a file that cannot be read. It may have a state store, so there must be no default
    /// store.
    pub(super) fn add_unreadable_file(&mut self, path: &Path, reason: &str) {
        self.may_define_store = true;
        self.may_define_pubsub = true;
        let reason = IgnoreReason::Broken(format!("the file cannot be read: {reason}"));
        self.complaints.push(IgnoredResource {
            path: path.to_owned(),
            kind: String::new(),
            name: String::new(),
            reason,
        });
    }

    pub(super) fn add_document(
        &mut self,
        document: ResourceDocument,
        text: &str,
        path: &Path,
        reader: ResourceReader<'_>,
    ) -> Result<(), Error> {
        let (kind, name) = document.key();
        self.may_define_store |= store::is_intended_store(&document);
        self.may_define_pubsub |= pubsub::is_intended_component(&document);
        if kind == "Component" {
            self.component_names.insert(name.clone());
        }
        if secrets::is_store(&document) {
            self.secret_stores.insert(name.clone());
        }

        if document.has_nested_scopes {
            self.warnings.push(format!(
                "{}: {kind} {name:?} has scopes below spec. Dapr ignores them there, but here \
                 they apply: put them beside spec, or remove them",
                path.display()
            ));
        }
        if !document.is_for(reader) {
            tracing::debug!(
                kind,
                name,
                "a resource is skipped: it is meant for other apps"
            );
            return Ok(());
        }

        let earlier = self
            .texts
            .insert((kind.clone(), name.clone()), text.to_owned());
        if earlier.is_some() && USED_KINDS.contains(&kind.as_str()) {
            return Err(Error::Duplicate {
                kind,
                name,
                path: path.to_owned(),
            });
        }
        self.documents.push((path.to_owned(), document));
        Ok(())
    }
}

fn broken_policy(path: &Path, reason: &str) -> Error {
    Error::WithoutEffect(format!(
        "{}: a {WORKFLOW_POLICY} cannot be used: {reason}",
        path.display()
    ))
}
