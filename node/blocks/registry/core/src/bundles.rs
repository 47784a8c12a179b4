//! Stores the bundles of the HTTP ingress, and which of their revisions are deployed. As in Apigee,
//! a *bundle* is the files of one API proxy or shared flow. The registry does not interpret them.
//!
//! Only nodes call these endpoints. Unlike other rows, the contents of files are kept only by the
//! replicas of the registry. An ingress fetches those of deployed revisions.

use bytes::Bytes;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::call::{Call, Route, RunsAt};
use crate::draft::{Draft, read};
use crate::keys::{RegistryTable, RowKey};
use crate::request::{RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::store::RowStore;

/// The maximum total size of the files of a revision.
pub(crate) const MAX_REVISION_BYTES: u64 = 15 << 20;
const MAX_FILES: usize = 5_000;
/// The maximum number of revisions of all proxies and shared flows together.
const MAX_TOTAL_REVISIONS: usize = 100_000;
/// The maximum number of revisions of one proxy or shared flow.
const KEPT_REVISIONS: usize = 50;
const MAX_NAME: usize = 255;

/// A revision of a bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BundleRevision {
    /// Seconds since the Unix epoch.
    pub created_at: i64,
}

/// A file of a revision. Its content is a row of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleFile {
    /// The [`digest`] of the content.
    pub digest: String,
    /// The size of the content, in bytes.
    pub size: u64,
}

/// Which revision of a bundle an environment serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleDeployment {
    /// The revision number, starting at 1.
    pub revision: u32,
    /// Seconds since the Unix epoch.
    pub deployed_at: i64,
}

/// Computes the digest of a file's content. Nodes name their local copies after it.
pub fn digest(content: &[u8]) -> String {
    format!("{:032x}", xxh3_128(content))
}

/// A bundle's kind (`proxy` or `sharedflow`) and its name.
pub type BundleName<'a> = (&'a str, &'a str);

/// Returns the bundle routes under `/internal`, which only nodes call.
pub(crate) fn routes(path: &[&str]) -> Option<&'static [Route]> {
    Some(match path {
        ["bundles", _, _] => &[
            (Verb::Post, RunsAt::Leader, create),
            (Verb::Delete, RunsAt::Leader, delete),
        ],
        ["bundles", _, _, _] => &[
            (Verb::Put, RunsAt::Leader, put_file),
            (Verb::Delete, RunsAt::Leader, delete_revision),
        ],
        ["deployments", _, _, _] => &[
            (Verb::Put, RunsAt::Leader, deploy),
            (Verb::Delete, RunsAt::Leader, undeploy),
        ],
        _ => return None,
    })
}

fn revision_key((kind, name): BundleName<'_>, revision: &str) -> RowKey<BundleRevision> {
    RowKey::new(RegistryTable::BundleRevision, &[kind, name, revision])
}

fn revisions_prefix((kind, name): BundleName<'_>) -> RowKey<BundleRevision> {
    RowKey::new(RegistryTable::BundleRevision, &[kind, name])
}

fn file_key((kind, name): BundleName<'_>, revision: &str, path: &str) -> RowKey<BundleFile> {
    RowKey::new(RegistryTable::BundleFile, &[kind, name, revision, path])
}

/// The key of a file's content.
pub fn content_key((kind, name): BundleName<'_>, revision: u32, path: &str) -> RowKey<Bytes> {
    RowKey::new(
        RegistryTable::BundleContent,
        &[kind, name, &revision.to_string(), path],
    )
}

fn deployment_key(environment: &str, (kind, name): BundleName<'_>) -> RowKey<BundleDeployment> {
    RowKey::new(RegistryTable::BundleDeployment, &[environment, kind, name])
}

pub(crate) fn refuse(status: StatusCode, reason: &str) -> Failure {
    Failure::Response(Box::new(HandlerResponse::text(status, reason.to_owned())))
}

/// Reads a bundle's kind and name from the path, starting at segment `index`, and validates the
/// name.
fn bundle_from_path<'a>(call: &'a Call<'_>, index: usize) -> Result<BundleName<'a>, Failure> {
    let (kind, name) = (call.parameter(index), call.parameter(index + 1));
    let is_allowed = |letter: char| letter.is_alphanumeric() || " -_.$%".contains(letter);
    if name.is_empty() || name.len() > MAX_NAME || !name.chars().all(is_allowed) {
        return Err(refuse(
            StatusCode::BAD_REQUEST,
            &format!("{name:?} is no name of a bundle"),
        ));
    }
    Ok((kind, name))
}

/// Creates the next revision, without files. If there are too many, removes the oldest ones that
/// are not deployed.
fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let bundle = bundle_from_path(call, 1)?;
    let existing = draft.scan_with_keys(&revisions_prefix(bundle))?;
    let all = RowKey::<BundleRevision>::new(RegistryTable::BundleRevision, &[]);
    if existing.is_empty() && draft.scan_with_keys(&all)?.len() >= MAX_TOTAL_REVISIONS {
        return Err(refuse(
            StatusCode::BAD_REQUEST,
            "there are too many bundles: delete some",
        ));
    }

    let mut numbers: Vec<u32> = existing
        .iter()
        .filter_map(|(key_parts, _)| key_parts.last()?.parse().ok())
        .collect();
    numbers.sort_unstable();
    let last = numbers.last().copied().unwrap_or(0);
    let surplus = (numbers.len() + 1).saturating_sub(KEPT_REVISIONS);
    let mut removed = 0;
    for number in numbers {
        if removed < surplus && !is_deployed(draft, bundle, Some(&number.to_string()))? {
            remove_revision(bundle, &number.to_string(), draft)?;
            removed += 1;
        }
    }

    let revision = (last + 1).to_string();
    // Reading the key makes two concurrent creations of this revision conflict.
    draft.get(&revision_key(bundle, &revision))?;
    draft.put(
        &revision_key(bundle, &revision),
        &BundleRevision {
            created_at: call.request.now,
        },
    );
    Ok(HandlerResponse::json(&revision))
}

/// Adds or replaces a file of a revision. Its path is in the query.
fn put_file(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let bundle = bundle_from_path(call, 1)?;
    let (kind, name) = bundle;
    let revision = call.parameter(3);
    let path = call.request.query("path").unwrap_or_default();
    let content = call.request.body.clone();

    let row = revision_key(bundle, revision);
    if draft.get(&row)?.is_none() {
        return Err(refuse(StatusCode::NOT_FOUND, "there is no such revision"));
    }
    if is_deployed(draft, bundle, Some(revision))? {
        return Err(refuse(
            StatusCode::CONFLICT,
            "the revision is deployed: import another one",
        ));
    }

    let files = draft.scan_with_keys(&RowKey::<BundleFile>::new(
        RegistryTable::BundleFile,
        &[kind, name, revision],
    ))?;
    let others = files
        .iter()
        .filter(|(key_parts, _)| key_parts.last().is_none_or(|file_path| file_path != path));
    let size = others.map(|(_, file)| file.size).sum::<u64>() + content.len() as u64;
    if size > MAX_REVISION_BYTES || files.len() >= MAX_FILES {
        let reason = format!(
            "a bundle has at most {MAX_FILES} files and {} MiB",
            MAX_REVISION_BYTES >> 20
        );
        return Err(refuse(StatusCode::PAYLOAD_TOO_LARGE, &reason));
    }

    let file = BundleFile {
        digest: digest(&content),
        size: content.len() as u64,
    };
    draft.put(&file_key(bundle, revision, path), &file);
    draft.put_bytes(
        &RowKey::new(RegistryTable::BundleContent, &[kind, name, revision, path]),
        content,
    );
    Ok(HandlerResponse::json(&file))
}

/// Returns whether any environment serves `revision` of the bundle. `None` matches every revision.
fn is_deployed(
    draft: &Draft<'_>,
    bundle: BundleName<'_>,
    revision: Option<&str>,
) -> Result<bool, Failure> {
    let deployments = draft.scan_with_keys(&RowKey::<BundleDeployment>::new(
        RegistryTable::BundleDeployment,
        &[],
    ))?;
    Ok(deployments.iter().any(|(key_parts, deployment)| {
        let is_same = matches!(&**key_parts, [_, kind, name] if (&**kind, &**name) == bundle);
        is_same && revision.is_none_or(|revision| revision == deployment.revision.to_string())
    }))
}

fn remove_revision(
    bundle: BundleName<'_>,
    revision: &str,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let key = revision_key(bundle, revision);
    // Reading the key makes the commit conflict with a concurrent deployment.
    draft.get(&key)?;

    draft.delete(&key);
    let (kind, name) = bundle;
    for table in [RegistryTable::BundleFile, RegistryTable::BundleContent] {
        draft.delete_prefix(&RowKey::<()>::new(table, &[kind, name, revision]));
    }
    Ok(())
}

/// Deletes all revisions of a bundle.
fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let bundle = bundle_from_path(call, 1)?;
    let existing = draft.scan_with_keys(&revisions_prefix(bundle))?;
    if existing.is_empty() {
        return Err(refuse(StatusCode::NOT_FOUND, "there is no such bundle"));
    }
    if is_deployed(draft, bundle, None)? {
        return Err(refuse(
            StatusCode::CONFLICT,
            "the bundle is deployed: undeploy it first",
        ));
    }

    for (key_parts, _) in existing {
        remove_revision(bundle, key_parts.last().map_or("", String::as_str), draft)?;
    }
    Ok(HandlerResponse::empty())
}

fn delete_revision(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let bundle = bundle_from_path(call, 1)?;
    let revision = call.parameter(3);
    if draft.get(&revision_key(bundle, revision))?.is_none() {
        return Err(refuse(StatusCode::NOT_FOUND, "there is no such revision"));
    }
    if is_deployed(draft, bundle, Some(revision))? {
        return Err(refuse(
            StatusCode::CONFLICT,
            "the revision is deployed: undeploy it first",
        ));
    }

    remove_revision(bundle, revision, draft)?;
    Ok(HandlerResponse::empty())
}

/// Deploys the revision named in the query, replacing any deployed one.
fn deploy(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let environment = call.parameter(1);
    let bundle = bundle_from_path(call, 2)?;
    let revision = call.request.query("revision").unwrap_or_default();

    let key = revision_key(bundle, revision);
    let (Ok(number), Some(row)) = (revision.parse(), draft.get(&key)?) else {
        return Err(refuse(StatusCode::NOT_FOUND, "there is no such revision"));
    };
    // Rewriting the row makes a concurrent change or removal of the revision conflict.
    draft.put(&key, &row);

    let deployment = BundleDeployment {
        revision: number,
        deployed_at: call.request.now,
    };
    draft.put(&deployment_key(environment, bundle), &deployment);
    Ok(HandlerResponse::json(&deployment))
}

fn undeploy(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let key = deployment_key(call.parameter(1), bundle_from_path(call, 2)?);
    let revision = call.request.query("revision");
    let deployment = draft.get(&key)?.filter(|deployment| {
        revision.is_none_or(|revision| revision == deployment.revision.to_string())
    });

    match deployment {
        Some(deployment) => {
            draft.delete(&key);
            Ok(HandlerResponse::json(&deployment))
        }
        None => Err(refuse(
            StatusCode::NOT_FOUND,
            "this revision is not deployed there",
        )),
    }
}

/// Builds an internal request to one of these endpoints.
pub fn request(
    verb: Verb,
    path: &[&str],
    query: &[(&str, &str)],
    body: Bytes,
    now: i64,
) -> RegistryRequest {
    let path: Vec<&str> = std::iter::once("internal")
        .chain(path.iter().copied())
        .collect();
    let pair = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    RegistryRequest {
        query: query.iter().map(pair).collect(),
        ..RegistryRequest::internal(verb, &path, "", body, now)
    }
}

/// Returns the rows of `table` under a key prefix, each with the parts of its key. Unreadable rows
/// are skipped.
fn scan_table<T: serde::de::DeserializeOwned>(
    rows: &RowStore,
    table: RegistryTable,
    key_parts: &[&str],
) -> Vec<(Vec<String>, T)> {
    let prefix = RowKey::<T>::new(table, key_parts);
    let entries = rows.scan(prefix.bytes());
    entries
        .filter_map(|row| {
            Some((
                crate::keys::decode_parts(row.key()),
                read(row.value()).ok()?,
            ))
        })
        .collect()
}

/// Lists the deployments of an environment as `(kind, name, deployment)`.
pub fn deployed(store: &RowStore, environment: &str) -> Vec<(String, String, BundleDeployment)> {
    let entries = scan_table(store, RegistryTable::BundleDeployment, &[environment]);
    entries
        .into_iter()
        .filter_map(|(key_parts, deployment)| {
            Some((
                key_parts.get(1)?.clone(),
                key_parts.get(2)?.clone(),
                deployment,
            ))
        })
        .collect()
}

/// Lists the environments that have a deployment.
pub fn environments(store: &RowStore) -> Vec<String> {
    let entries = scan_table::<BundleDeployment>(store, RegistryTable::BundleDeployment, &[]);
    let mut names: Vec<String> = entries
        .into_iter()
        .filter_map(|(key_parts, _)| key_parts.first().cloned())
        .collect();
    names.dedup();
    names
}

/// Lists the files of a revision with their paths.
pub fn files(
    store: &RowStore,
    (kind, name): BundleName<'_>,
    revision: u32,
) -> Vec<(String, BundleFile)> {
    let entries = scan_table(
        store,
        RegistryTable::BundleFile,
        &[kind, name, &revision.to_string()],
    );
    entries
        .into_iter()
        .filter_map(|(key_parts, file)| Some((key_parts.last()?.clone(), file)))
        .collect()
}

/// Lists the revisions of a bundle in ascending order.
pub fn revisions(store: &RowStore, (kind, name): BundleName<'_>) -> Vec<(u32, BundleRevision)> {
    let entries = scan_table(store, RegistryTable::BundleRevision, &[kind, name]);
    let numbered = entries
        .into_iter()
        .filter_map(|(key_parts, revision)| Some((key_parts.last()?.parse().ok()?, revision)));
    let mut revisions: Vec<_> = numbered.collect();
    revisions.sort_by_key(|(number, _)| *number);
    revisions
}

/// Lists the names of all bundles of a kind.
pub fn names(store: &RowStore, kind: &str) -> Vec<String> {
    let entries = scan_table::<BundleRevision>(store, RegistryTable::BundleRevision, &[kind]);
    let mut names: Vec<String> = entries
        .into_iter()
        .filter_map(|(key_parts, _)| key_parts.get(1).cloned())
        .collect();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use callboard_machine::registry::{RegistryCommand, RegistryResponse, apply};

    use super::*;
    use crate::dispatch::handle;
    use crate::memory::MemoryRegistry;

    fn run(
        registry: &mut MemoryRegistry,
        verb: Verb,
        path: &[&str],
        query: &[(&str, &str)],
        body: &str,
    ) -> (u16, String) {
        let (response, _) = registry.run(&request(
            verb,
            path,
            query,
            Bytes::copy_from_slice(body.as_bytes()),
            7,
        ));
        (
            response.status.as_u16(),
            String::from_utf8_lossy(&response.body).into_owned(),
        )
    }

    #[test]
    fn revisions_have_files_and_can_be_deployed() {
        let mut registry = MemoryRegistry::default();
        let bundle = ["bundles", "proxy", "shop"];
        assert_eq!(
            run(&mut registry, Verb::Post, &bundle, &[], ""),
            (200, "\"1\"".to_owned())
        );
        assert_eq!(run(&mut registry, Verb::Post, &bundle, &[], "").1, "\"2\"");
        let second = ["bundles", "proxy", "shop", "2"];
        assert_eq!(
            run(
                &mut registry,
                Verb::Put,
                &second,
                &[("path", "a.xml")],
                "<a/>"
            )
            .0,
            200
        );
        assert_eq!(
            run(
                &mut registry,
                Verb::Put,
                &["bundles", "proxy", "shop", "3"],
                &[("path", "a")],
                ""
            )
            .0,
            404
        );
        let place = ["deployments", "prod", "proxy", "shop"];
        assert_eq!(
            run(&mut registry, Verb::Put, &place, &[("revision", "3")], "").0,
            404
        );
        assert_eq!(
            run(&mut registry, Verb::Put, &place, &[("revision", "2")], "").0,
            200
        );
        let store = &registry.store;
        assert_eq!(
            deployed(store, "prod")[0].2,
            BundleDeployment {
                revision: 2,
                deployed_at: 7
            }
        );
        assert_eq!(files(store, ("proxy", "shop"), 2)[0].0, "a.xml");
        assert_eq!(
            (names(store, "proxy"), environments(store)),
            (vec!["shop".to_owned()], vec!["prod".to_owned()])
        );
        assert_eq!(revisions(store, ("proxy", "shop")).len(), 2);
        assert_eq!(run(&mut registry, Verb::Delete, &bundle, &[], "").0, 409);
        assert_eq!(run(&mut registry, Verb::Delete, &second, &[], "").0, 409);
        assert_eq!(run(&mut registry, Verb::Delete, &place, &[], "").0, 200);
        assert_eq!(run(&mut registry, Verb::Delete, &place, &[], "").0, 404);
        assert_eq!(run(&mut registry, Verb::Delete, &bundle, &[], "").0, 200);
        assert!(
            names(&registry.store, "proxy").is_empty()
                && files(&registry.store, ("proxy", "shop"), 2).is_empty()
        );
    }

    #[test]
    fn a_revision_is_limited() {
        let mut registry = MemoryRegistry::default();
        run(
            &mut registry,
            Verb::Post,
            &["bundles", "proxy", "a"],
            &[],
            "",
        );
        let half = "x".repeat(MAX_REVISION_BYTES as usize / 2 + 1);
        let revision = ["bundles", "proxy", "a", "1"];
        assert_eq!(
            run(&mut registry, Verb::Put, &revision, &[("path", "1")], &half).0,
            200
        );
        assert_eq!(
            run(&mut registry, Verb::Put, &revision, &[("path", "2")], &half).0,
            413
        );
        assert_eq!(
            run(&mut registry, Verb::Put, &revision, &[("path", "1")], "").0,
            200
        );
        assert_eq!(
            run(
                &mut registry,
                Verb::Post,
                &["bundles", "proxy", "a/b"],
                &[],
                ""
            )
            .0,
            400
        );
    }

    #[test]
    fn a_change_conflicts_with_a_concurrent_deployment() {
        let revision = ["bundles", "proxy", "a", "1"];
        let bundle = &revision[..3];
        for (verb, path) in [
            (Verb::Delete, bundle),
            (Verb::Delete, &revision[..]),
            (Verb::Put, &revision[..]),
        ] {
            let mut registry = MemoryRegistry::default();
            run(&mut registry, Verb::Post, bundle, &[], "");

            let change = request(verb, path, &[("path", "a.xml")], Bytes::new(), 7);
            let mut draft = Draft::new(&registry.store, &|_| None, 0);
            assert!(handle(&change, &registry.settings, &mut draft).is_ok());
            let transaction = draft.finish();

            let deployment = ["deployments", "prod", "proxy", "a"];
            run(
                &mut registry,
                Verb::Put,
                &deployment,
                &[("revision", "1")],
                "",
            );

            let index: u64 = 100;
            let command = RegistryCommand {
                id: index.into(),
                checks: transaction.checks,
                writes: transaction.writes,
                response: Bytes::new(),
            };
            let Ok((response, _)) = apply(&mut registry.rows, index, &command);
            assert!(matches!(response, RegistryResponse::Conflict), "{path:?}");
        }
    }
}
