//! The operator commands that list, share, move and free the names that apps own: actor types,
//! consumer groups and services. An operator's assignment overrides all other reasons for
//! ownership.

use std::collections::BTreeSet;

use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::claims::{find_owners, replace_owners};
use super::model::{NameOwners, OwnedKind, OwnedName, OwnerReason, PATH};
use super::services;
use crate::bundles::refuse;
use crate::call::Call;
use crate::draft::{Draft, encode, read};
use crate::keys::{RegistryTable, RowKey, decode_parts};
use crate::request::{RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::store::RowStore;

/// The maximum length of a name, namespace or app id in a change, in bytes.
const MAX_TEXT: usize = 2_048;
/// The maximum number of apps that can share one name.
const MAX_APPS: usize = 256;

/// A name with its owners, as the cluster API shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedNameLine {
    /// The namespace of the name and its apps.
    pub namespace: String,
    /// `actor-type`, `consumer-group` or `service`.
    pub kind: String,
    /// The name, as apps spell it.
    pub name: String,
    /// The ids of the owners.
    pub apps: BTreeSet<String>,
    /// Why they own it.
    pub reason: OwnerReason,
}

/// What happens to the current owners of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnerEdit {
    /// The current owners keep the name.
    Share,
    /// The current owners lose the name, and the services with this name are deleted.
    Move,
}

/// An operator's assignment of a name to an app. Neither has to be in use yet. It is idempotent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OwnerChange {
    /// The namespace of the name and the app.
    pub namespace: String,
    /// The name to assign.
    pub name: OwnedName,
    /// The app that gets it.
    pub app_id: String,
    /// What happens to the current owners.
    pub edit: OwnerEdit,
}

impl OwnerChange {
    /// Builds the request for this change. `now` is in seconds since the Unix epoch.
    ///
    /// The response is an [`OwnedNameLine`], or status 400 with a text.
    pub fn request(&self, now: i64) -> RegistryRequest {
        RegistryRequest::internal(Verb::Put, &PATH, "", encode(self), now)
    }
}

pub fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let OwnerChange {
        namespace,
        name,
        app_id,
        edit,
    } = read(&call.request.body)?;
    if [&namespace, &name.text, &app_id]
        .iter()
        .any(|text| text.len() > MAX_TEXT)
    {
        return Err(refuse(
            StatusCode::BAD_REQUEST,
            &format!("a name has at most {MAX_TEXT} bytes"),
        ));
    }
    if app_id.contains(['.', '/']) {
        return Err(refuse(
            StatusCode::BAD_REQUEST,
            "an app id has no dots and no slashes",
        ));
    }

    let mut owners = NameOwners::only(&app_id, OwnerReason::Operator, call.request.now);
    if edit == OwnerEdit::Share
        && let Some(current) = find_owners(&namespace, &name, call.request.now, draft)?
    {
        owners.apps.extend(current.apps);
    }
    if owners.apps.len() > MAX_APPS {
        return Err(refuse(
            StatusCode::BAD_REQUEST,
            &format!("at most {MAX_APPS} apps share a name"),
        ));
    }

    replace_owners(&namespace, &name, &owners, draft)?;
    Ok(HandlerResponse::json(&line(
        [namespace, name.kind.as_str().to_owned(), name.text],
        owners,
    )))
}

/// Builds the request that frees a name. `now` is in seconds since the Unix epoch.
///
/// The response is its last [`OwnedNameLine`], or a text with status 404 (it is not stored) or 409
/// (a service has it).
pub fn free_request(namespace: &str, name: &OwnedName, now: i64) -> RegistryRequest {
    RegistryRequest::internal(Verb::Delete, &PATH, "", encode(&(namespace, name)), now)
}

pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let (namespace, name): (String, OwnedName) = read(&call.request.body)?;
    let key = name.key(&namespace);
    let Some(owners) = draft.get(&key)? else {
        return Err(refuse(
            StatusCode::NOT_FOUND,
            &format!("the namespace {namespace} has no such name"),
        ));
    };
    if name.kind == OwnedKind::Service && services::exists(draft.stored(), &namespace, &name.text)?
    {
        return Err(refuse(
            StatusCode::CONFLICT,
            "a service has this name: delete the service first",
        ));
    }

    draft.delete(&key);
    Ok(HandlerResponse::json(&line(
        [namespace, name.kind.as_str().to_owned(), name.text],
        owners,
    )))
}

/// Lists up to `limit` names of one namespace or of all, following the namespace, kind and name in
/// `after`.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn list(
    rows: &RowStore,
    namespace: Option<&str>,
    after: Option<[String; 3]>,
    limit: usize,
) -> Result<Vec<OwnedNameLine>, Failure> {
    let key = |parts: &[&str]| {
        RowKey::<()>::new(RegistryTable::NameOwner, parts)
            .bytes()
            .clone()
    };
    let prefix = key(namespace.as_slice());
    let cursor: Vec<&str> = after.iter().flatten().map(String::as_str).collect();
    let after = key(&cursor).max(prefix.clone());

    let mut lines = Vec::new();
    for row in rows
        .scan_from(&prefix, &after)
        .filter(|row| *row.key() != *after)
        .take(limit)
    {
        if let Ok(parts) = decode_parts(row.key()).try_into() {
            lines.push(line(parts, read(row.value())?));
        }
    }
    Ok(lines)
}

fn line([namespace, kind, name]: [String; 3], owners: NameOwners) -> OwnedNameLine {
    OwnedNameLine {
        namespace,
        kind,
        name,
        apps: owners.apps,
        reason: owners.reason,
    }
}
