//! Stores the environment file of the HTTP ingress, which may have private keys and other secrets.
//!
//! Its text is therefore a *large row*: only replicas have it, and an ingress fetches it. All other
//! nodes have its digest. The large row begins with a random salt, so the digest does not help to
//! guess a weak secret.
//!
//! The API products, apps and keys of the ingress are a second document in the same tables.
//!
//! An unencrypted backup has neither document. So the same commit stores an *excerpt* without
//! secrets as an ordinary row. It has what a proxy must not run without: the flow hooks, which
//! attach shared flows to every proxy.

use bytes::Bytes;
use http::StatusCode;
use sha2::{Digest, Sha256};

use crate::bundles::{refuse, request};
use crate::call::{Call, Route, RunsAt};
use crate::draft::{Draft, read};
use crate::error::RegistryError;
use crate::keys::{RegistryTable, RowKey};
use crate::request::{RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::store::RowStore;

/// The maximum size of an environment file, in bytes.
const MAX_ENVIRONMENT: usize = 1 << 20;
/// The maximum size of the document in a [`replace_request`], in bytes.
const MAX_REPLACED: usize = 8 << 20;
/// The maximum size of an excerpt, in bytes.
const MAX_EXCERPT: usize = 64 << 10;

/// The digest and excerpt of a document, which every node holds. After a restore, the excerpt may
/// be that of a different text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DocumentSummary {
    /// The [`digest`] of the row with the [`content_key`], or empty if there is no such row.
    pub digest: String,
    /// The part that every backup includes, or empty if there is none.
    pub excerpt: String,
}

/// A document that is to be stored.
pub struct IngressDocument {
    /// The content, which may contain secrets.
    pub text: Bytes,
    /// The secret-free part, stored as [`DocumentSummary::excerpt`].
    pub excerpt: String,
    /// A random number.
    pub salt: u128,
}

/// Returns the summary of a document, or `None` if neither a digest nor an excerpt is stored.
pub fn summary(store: &RowStore, name: &str) -> Option<DocumentSummary> {
    let text = |key: RowKey<String>| {
        store
            .get(key.bytes())
            .and_then(|row| read(row.value()).ok())
            .unwrap_or_default()
    };
    let summary = DocumentSummary {
        digest: text(digest_key(name)),
        excerpt: text(excerpt_key(name)),
    };
    (summary != DocumentSummary::default()).then_some(summary)
}

/// The key of the large row.
pub fn content_key(name: &str) -> RowKey<Bytes> {
    RowKey::new(RegistryTable::IngressEnvironmentContent, &[name])
}

/// The digest of the large row. Nodes use it as the name of their copy.
pub fn digest(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

/// Extracts the file from the large row. Returns `None` if the row is malformed.
pub fn strip_salt(content: &[u8]) -> Option<&str> {
    std::str::from_utf8(content)
        .ok()?
        .split_once('\n')
        .map(|(_salt, text)| text)
}

/// Builds the request that replaces the environment file.
pub fn put_request(name: &str, document: IngressDocument, now: i64) -> RegistryRequest {
    let salt = format!("{:032x}", document.salt);
    let query = [("salt", salt.as_str()), ("excerpt", &document.excerpt)];
    request(
        Verb::Put,
        &["environments", name, "content"],
        &query,
        document.text,
        now,
    )
}

/// Builds a request that replaces a document only if its row still has the [`digest`] `expected`.
/// Otherwise the response is 412. An empty digest expects that there is no row.
pub fn replace_request(
    name: &str,
    expected: &str,
    document: IngressDocument,
    now: i64,
) -> RegistryRequest {
    let salt = format!("{:032x}", document.salt);
    let query = [
        ("salt", salt.as_str()),
        ("excerpt", &document.excerpt),
        ("expected", expected),
    ];
    request(
        Verb::Put,
        &["environments", name, "replacement"],
        &query,
        document.text,
        now,
    )
}

/// Returns the routes under `/internal/environments`, which only nodes call.
pub(crate) fn routes(path: &[&str]) -> Option<&'static [Route]> {
    Some(match path {
        [_, "content"] => &[(Verb::Put, RunsAt::Leader, put)],
        [_, "replacement"] => &[(Verb::Put, RunsAt::Leader, replace)],
        _ => return None,
    })
}

fn digest_key(name: &str) -> RowKey<String> {
    RowKey::new(RegistryTable::IngressEnvironmentDigest, &[name])
}

fn excerpt_key(name: &str) -> RowKey<String> {
    RowKey::new(RegistryTable::IngressEnvironmentExcerpt, &[name])
}

fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let text = body_text(call, MAX_ENVIRONMENT)?;
    write(call, call.parameter(1), &text, draft)?;
    Ok(HandlerResponse::empty())
}

fn replace(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let name = call.parameter(1);
    let current = draft.get(&digest_key(name))?.unwrap_or_default();
    if current != call.request.query("expected").unwrap_or_default() {
        return Err(refuse(
            StatusCode::PRECONDITION_FAILED,
            "the document has changed",
        ));
    }

    write(call, name, &body_text(call, MAX_REPLACED)?, draft)?;
    Ok(HandlerResponse::empty())
}

fn write(call: &Call<'_>, name: &str, text: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let salt = call
        .request
        .query("salt")
        .ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "the salt is missing"))?;
    let excerpt = call.request.query("excerpt").unwrap_or_default().to_owned();
    if excerpt.len() > MAX_EXCERPT {
        let reason = format!("the flow hooks have at most {} KiB", MAX_EXCERPT >> 10);
        return Err(refuse(StatusCode::PAYLOAD_TOO_LARGE, &reason));
    }

    draft.put(&excerpt_key(name), &excerpt);
    let content = format!("{salt}\n{text}");
    draft.put(&digest_key(name), &digest(content.as_bytes()));
    draft.put_bytes(&content_key(name), content.into());
    Ok(())
}

fn body_text(call: &Call<'_>, limit: usize) -> Result<String, Failure> {
    let text = std::str::from_utf8(&call.request.body)
        .map_err(|error| RegistryError::invalid(error.to_string()))?;
    if text.len() > limit {
        let reason = format!("an environment has at most {} MiB", limit >> 20);
        return Err(refuse(StatusCode::PAYLOAD_TOO_LARGE, &reason));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryRegistry;

    const FILE: &str = "name: prod\napiKeys: [{key: s3cret}]";

    fn document(text: &'static str, salt: u128) -> IngressDocument {
        IngressDocument {
            text: text.into(),
            excerpt: "hooks".to_owned(),
            salt,
        }
    }

    fn run(registry: &mut MemoryRegistry, request: &RegistryRequest) {
        assert_eq!(registry.run(request).0.status, StatusCode::OK);
    }

    /// The file as an ingress gets it. No small row may have its secret.
    fn fetched(registry: &MemoryRegistry) -> String {
        assert!(
            registry
                .store
                .scan(b"")
                .all(|row| !String::from_utf8_lossy(row.value()).contains("s3cret"))
        );
        let (_, content) = registry.rows.rows.get(content_key("prod").bytes()).unwrap();
        assert_eq!(
            summary(&registry.store, "prod").unwrap().digest,
            digest(content)
        );
        strip_salt(content).unwrap().to_owned()
    }

    #[test]
    fn every_node_gets_only_a_digest_which_depends_on_the_salt() {
        let mut registry = MemoryRegistry::default();
        let digests = [1, 2].map(|salt| {
            run(&mut registry, &put_request("prod", document(FILE, salt), 7));
            assert_eq!(fetched(&registry), FILE);
            summary(&registry.store, "prod")
        });
        assert_ne!(digests[0], digests[1]);
    }

    #[test]
    fn an_excerpt_is_small_and_is_restored_before_any_deployment() {
        let mut registry = MemoryRegistry::default();
        run(&mut registry, &put_request("prod", document(FILE, 1), 7));
        let large = IngressDocument {
            excerpt: "x".repeat(MAX_EXCERPT + 1),
            ..document(FILE, 2)
        };
        assert_eq!(
            registry.run(&put_request("prod", large, 7)).0.status,
            StatusCode::PAYLOAD_TOO_LARGE
        );
        assert_eq!(summary(&registry.store, "prod").unwrap().excerpt, "hooks");
        let key = excerpt_key("prod");
        assert!(
            !crate::keys::is_secret(key.bytes())
                && key.bytes()[0] < RegistryTable::BundleDeployment as u8
        );
    }

    #[test]
    fn of_two_changes_of_the_same_document_only_the_first_is_stored() {
        let mut registry = MemoryRegistry::default();
        run(
            &mut registry,
            &replace_request("prod", "", document("first", 1), 7),
        );
        let late = registry
            .run(&replace_request("prod", "", document("late", 2), 7))
            .0;
        assert_eq!(
            (late.status, &*fetched(&registry)),
            (StatusCode::PRECONDITION_FAILED, "first")
        );
        let seen = summary(&registry.store, "prod").unwrap().digest;
        run(
            &mut registry,
            &replace_request("prod", &seen, document("second", 3), 7),
        );
        assert_eq!(fetched(&registry), "second");
    }
}
