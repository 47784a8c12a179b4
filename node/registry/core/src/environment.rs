//! The environment file of the HTTP ingress. It may have private keys and other secrets.
//!
//! So its text is a large row: only replicas have it, and an ingress fetches it. All other nodes have only a digest.
//! The large row begins with a random salt, so the digest does not help to guess a weak secret.
//!
//! The products, apps and keys of the ingress are a second document in the same tables.

use bytes::Bytes;
use http::StatusCode;
use sha2::{Digest, Sha256};

use crate::answer::{Failure, Handled, RegistryAnswer};
use crate::bundles::{refuse, request};
use crate::call::{Call, Route, RunsAt};
use crate::draft::{Draft, read};
use crate::error::RegistryError;
use crate::keys::{RegistryTable, RowKey};
use crate::request::{RegistryRequest, Verb};
use crate::store::RowStore;

/// The largest environment file.
const MAX_ENVIRONMENT: usize = 1 << 20;
/// The largest document of a [`replace_request`].
const MAX_REPLACED: usize = 8 << 20;

/// What every node knows about an environment file: the [`digest`] of the row with the [`content_key`].
pub fn stored_digest(store: &RowStore, name: &str) -> Option<String> {
    read(store.get(digest_key(name).bytes())?.value()).ok()
}

/// The key of the large row.
pub fn content_key(name: &str) -> RowKey<Bytes> {
    RowKey::new(RegistryTable::IngressEnvironmentContent, &[name])
}

/// The digest of the large row. Nodes use it as the name of their copy.
pub fn digest(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

/// The file in the large row. `None`: the row has another form.
pub fn text_of(content: &[u8]) -> Option<&str> {
    std::str::from_utf8(content).ok()?.split_once('\n').map(|(_salt, text)| text)
}

/// Replaces the environment file. `salt`: a random number.
pub fn put_request(name: &str, text: Bytes, salt: u128, now: i64) -> RegistryRequest {
    request(Verb::Put, &["environments", name, "content"], &[("salt", &format!("{salt:032x}"))], text, now)
}

/// Replaces a document only if its row still has the [`digest`] `expected`. Otherwise the answer is 412. An empty
/// digest expects that there is no row. `salt`: a random number.
pub fn replace_request(name: &str, expected: &str, text: Bytes, salt: u128, now: i64) -> RegistryRequest {
    let salt = format!("{salt:032x}");
    let query = [("salt", salt.as_str()), ("expected", expected)];
    request(Verb::Put, &["environments", name, "replacement"], &query, text, now)
}

/// The methods below `/internal/environments`, which only nodes call.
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

fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    write(call, call.parameter(1), &given_text(call, MAX_ENVIRONMENT)?, draft)?;
    Ok(RegistryAnswer::empty())
}

fn replace(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let name = call.parameter(1);
    let current = draft.get(&digest_key(name))?.unwrap_or_default();
    if current != call.request.query("expected").unwrap_or_default() {
        return Err(refuse(StatusCode::PRECONDITION_FAILED, "the document has changed"));
    }
    write(call, name, &given_text(call, MAX_REPLACED)?, draft)?;
    Ok(RegistryAnswer::empty())
}

fn write(call: &Call<'_>, name: &str, text: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let salt = call.request.query("salt").ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "the salt is missing"))?;
    let content = format!("{salt}\n{text}");
    draft.put(&digest_key(name), &digest(content.as_bytes()));
    draft.put_bytes(&content_key(name), content.into());
    Ok(())
}

fn given_text(call: &Call<'_>, limit: usize) -> Result<String, Failure> {
    let text = std::str::from_utf8(&call.request.body).map_err(|error| RegistryError::invalid(error.to_string()))?;
    if text.len() > limit {
        let why = format!("an environment has at most {} MiB", limit >> 20);
        return Err(refuse(StatusCode::PAYLOAD_TOO_LARGE, &why));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryRegistry;

    const FILE: &str = "name: prod\napiKeys: [{key: s3cret}]";

    fn run(registry: &mut MemoryRegistry, request: &RegistryRequest) {
        assert_eq!(registry.run(request).0.status, StatusCode::OK);
    }

    /// The file as an ingress gets it. No small row may have its secret.
    fn fetched(registry: &MemoryRegistry) -> String {
        assert!(registry.store.below(b"").all(|row| !String::from_utf8_lossy(row.value()).contains("s3cret")));
        let (_, content) = registry.rows.rows.get(content_key("prod").bytes()).unwrap();
        assert_eq!(stored_digest(&registry.store, "prod"), Some(digest(content)));
        text_of(content).unwrap().to_owned()
    }

    #[test]
    fn every_node_gets_only_a_digest_which_depends_on_the_salt() {
        let mut registry = MemoryRegistry::default();
        let digests = [1, 2].map(|salt| {
            run(&mut registry, &put_request("prod", FILE.into(), salt, 7));
            assert_eq!(fetched(&registry), FILE);
            stored_digest(&registry.store, "prod")
        });
        assert_ne!(digests[0], digests[1]);
    }

    #[test]
    fn of_two_changes_of_the_same_document_only_the_first_is_stored() {
        let mut registry = MemoryRegistry::default();
        run(&mut registry, &replace_request("prod", "", "first".into(), 1, 7));
        let late = registry.run(&replace_request("prod", "", "late".into(), 2, 7)).0;
        assert_eq!((late.status, &*fetched(&registry)), (StatusCode::PRECONDITION_FAILED, "first"));
        let seen = stored_digest(&registry.store, "prod").unwrap();
        run(&mut registry, &replace_request("prod", &seen, "second".into(), 3, 7));
        assert_eq!(fetched(&registry), "second");
    }
}
