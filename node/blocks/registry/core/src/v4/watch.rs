//! Builds the frames that are sent to watchers. `GET microservices/{id}/watcher` is a websocket
//! that reports new, changed and removed instances of the service's providers.
//!
//! A consumer is notified about each provider on which it has a stored dependency. A frame is a
//! JSON text:
//!
//! | action | meaning |
//! |---|---|
//! | `CREATE`, `UPDATE`, `DELETE` | the instance in the frame is new, has changed, is gone |
//! | `EXPIRE` | the consumer may see different instances now: it has to find the provider again |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::access::is_admitted;
use super::dependencies::{find_consumer_ids, find_provider_ids, load_services, to_provider_name};
use crate::call::Call;
use crate::caller::CallerAccess;
use crate::draft::Draft;
use crate::keys::{self, RegistryTable};
use crate::model::{MicroService, ServiceKey};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::store::{RowChange, RowStore, StoredRow};
use crate::tenant::Tenant;

/// The only frame for the watcher of a service that does not exist. The connection is closed after
/// it.
pub const UNKNOWN_SERVICE: &str = "service does not exist";
/// The maximum number of frames in one page of existing instances.
const MAX_PAGE_FRAMES: usize = 1_000;

/// Whether this node has a watcher of the service with this id.
pub type IsWatched<'a> = &'a dyn Fn(&Tenant, &str) -> bool;

/// A frame and the services whose watchers receive it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchFrame {
    /// The tenant of the consumers.
    pub tenant: Tenant,
    /// The services whose watchers get the text.
    pub consumer_ids: Vec<String>,
    /// JSON, for one text frame of a websocket.
    pub text: Bytes,
}

/// Rejects a request to a websocket endpoint that does not request an upgrade.
///
/// These are `GET microservices/{id}/watcher` and
/// `GET microservices/{id}/instances/{id}/heartbeat`.
pub(crate) fn without_upgrade(_call: &Call<'_>, _draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::text(
        StatusCode::BAD_REQUEST,
        "Bad Request",
    ))
}

#[derive(Deserialize)]
struct ProviderFrame {
    key: ServiceKey,
}

/// Whether the provider in this frame is visible to the watching account. Without this check, a
/// watch would reveal what discovery refuses.
pub fn is_frame_visible(frame: &[u8], access: &CallerAccess) -> bool {
    if !access.is_limited() {
        return true;
    }
    let Ok(ProviderFrame { key }) = serde_json::from_slice(frame) else {
        return false;
    };

    let ServiceKey {
        environment,
        app_id,
        service_name,
        ..
    } = key;
    access.may_see(&MicroService {
        environment,
        app_id,
        service_name,
        ..MicroService::default()
    })
}

/// One page of frames for existing instances, in row order.
#[derive(Debug, Default)]
pub struct FramePage {
    /// JSON texts, at most 1,000.
    pub frames: Vec<Bytes>,
    /// The key at which the next page begins, or `None` on the last page.
    pub next: Option<Box<[u8]>>,
}

/// Returns one page of frames for a new watcher: the instances that its service may use.
///
/// `from` is the `next` of the previous page, or empty for the first. Returns `None` if there is no
/// such service.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn initial_frames(
    tenant: &Tenant,
    consumer_id: &str,
    from: &[u8],
    rows: &Draft<'_>,
) -> Result<Option<FramePage>, Failure> {
    existing_instance_frames(tenant, consumer_id, from, rows, |_provider| true)
}

/// Returns one page of frames for the existing instances of the providers that pass `filter`.
fn existing_instance_frames(
    tenant: &Tenant,
    consumer_id: &str,
    from: &[u8],
    rows: &Draft<'_>,
    filter: impl Fn(&MicroService) -> bool,
) -> Result<Option<FramePage>, Failure> {
    let Some(consumer) = rows.peek(&tenant.service(consumer_id))? else {
        return Ok(None);
    };

    let mut page = FramePage::default();
    let mut providers =
        load_services(tenant, &find_provider_ids(tenant, consumer_id, rows)?, rows)?;
    providers.sort_by(|left, right| left.service_id.cmp(&right.service_id));

    for provider in providers.into_iter().filter(filter) {
        let instances = tenant.instances(&provider.service_id);
        let mut instances = rows.scan_from(&instances, from).peekable();
        if instances.peek().is_none() {
            continue;
        }

        match admission(tenant, &consumer, &provider, rows)? {
            Some(true) => {}
            Some(false) => continue,
            None => {
                page.frames
                    .push(frame_text("EXPIRE", tenant, &provider, b"{}"));
                continue;
            }
        }

        for (key, instance) in instances {
            if page.frames.len() >= MAX_PAGE_FRAMES {
                page.next = Some(key.into());
                return Ok(Some(page));
            }
            page.frames
                .push(frame_text("UPDATE", tenant, &provider, instance));
        }
    }
    Ok(Some(page))
}

/// Returns the frames caused by one transaction, whose `changes` are already applied to `rows`.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn frames_for_changes(
    changes: &[RowChange],
    rows: &Draft<'_>,
    is_watched: IsWatched<'_>,
) -> Result<Vec<WatchFrame>, Failure> {
    let removed = removed_rows(changes);
    let no_large_rows = |_: &Bytes| None;
    let removed = Draft::new(&removed, &no_large_rows, 0);

    let mut frames = Vec::new();
    let implied = implied_instance_changes(changes, rows);
    for (provider, changes) in
        group_by_service(RegistryTable::Instance, changes.iter().chain(&implied))
    {
        let Some(audience) = Audience::for_provider(&provider, &[rows, &removed], is_watched)?
        else {
            continue;
        };
        let (audience, expiry) = audience.retain_admitted(rows)?;
        frames.extend(expiry);
        frames.extend(
            changes
                .into_iter()
                .filter_map(|change| audience.instance_frame(change)),
        );
    }

    push_dependency_frames(&mut frames, changes, rows, is_watched)?;
    push_access_frames(&mut frames, changes, rows, is_watched)?;
    Ok(frames)
}

/// Adds frames for the existing instances of providers on which a consumer newly depends.
///
/// A dependency is stored shortly after discovery has revealed it, so the consumer may have missed
/// a change in between.
fn push_dependency_frames(
    frames: &mut Vec<WatchFrame>,
    changes: &[RowChange],
    rows: &Draft<'_>,
    is_watched: IsWatched<'_>,
) -> Result<(), Failure> {
    for ((tenant, consumer_id), changes) in group_by_service(RegistryTable::Provider, changes) {
        let new_keys: BTreeSet<_> = changes
            .iter()
            .filter(|change| change.before.is_none())
            .map(|change| keys::decode_parts(&change.key))
            .collect();

        if !new_keys.is_empty() && is_watched(&tenant, &consumer_id) {
            // After domain, project and consumer id, a key has the name of the provider.
            let is_new = |provider: &MicroService| {
                new_keys
                    .iter()
                    .any(|key| key.get(3..) == Some(&to_provider_name(provider)))
            };
            let page = existing_instance_frames(&tenant, &consumer_id, b"", rows, is_new)?
                .unwrap_or_default();

            let frame = |text| WatchFrame {
                tenant: tenant.clone(),
                consumer_ids: vec![consumer_id.clone()],
                text,
            };
            frames.extend(page.frames.into_iter().map(frame));
            // There are too many instances for one page, so the consumer must discover them itself.
            if page.next.is_some() {
                frames.extend(expire_frames(&tenant, &consumer_id, rows, is_new)?);
            }
        }
    }
    Ok(())
}

/// Adds `EXPIRE` frames for the consumers that a change of access rules or tags may affect.
fn push_access_frames(
    frames: &mut Vec<WatchFrame>,
    changes: &[RowChange],
    rows: &Draft<'_>,
    is_watched: IsWatched<'_>,
) -> Result<(), Failure> {
    let rules = group_by_service(RegistryTable::Rule, changes);
    let tags = group_by_service(RegistryTable::Tags, changes);
    for provider in rules.keys().chain(tags.keys()).collect::<BTreeSet<_>>() {
        frames.extend(
            Audience::for_provider(provider, &[rows], is_watched)?
                .and_then(|audience| audience.frame("EXPIRE", b"{}")),
        );
    }

    // Access rules of providers look at the tags of their consumers.
    for (tenant, consumer_id) in tags
        .into_keys()
        .filter(|(tenant, consumer_id)| is_watched(tenant, consumer_id))
    {
        frames.extend(expire_frames(&tenant, &consumer_id, rows, |_provider| {
            true
        })?);
    }
    Ok(())
}

/// Synthesizes changes for the untouched instances of services that were added or removed.
///
/// This happens only while a node copies the rows, when a service and its instances can arrive in
/// different chunks. A frame names the service, so instance changes produce no frames while it is
/// missing.
fn implied_instance_changes(changes: &[RowChange], rows: &Draft<'_>) -> Vec<RowChange> {
    let changed: BTreeSet<&[u8]> = changes
        .iter()
        .filter(|change| has_new_value(change))
        .map(|change| &*change.key)
        .collect();

    let mut instances = Vec::new();
    for ((tenant, service_id), changes) in group_by_service(RegistryTable::Service, changes) {
        let existed = changes
            .first()
            .is_some_and(|change| change.before.is_some());
        let exists = changes.last().is_some_and(|change| change.after.is_some());
        if existed == exists {
            continue;
        }

        let prefix = tenant.instances(&service_id);
        for (key, revision, value) in rows
            .scan_with_revisions(&prefix)
            .filter(|(key, ..)| !changed.contains(key))
        {
            let row = Some(StoredRow::new(key, revision, value));
            let (before, after) = if exists { (None, row) } else { (row, None) };
            instances.push(RowChange {
                key: key.into(),
                before,
                after,
            });
        }
    }
    instances
}

/// Whether the consumer may use the provider. Returns `None` if the rules exceed the budget, in
/// which case the consumer must find the provider again. That request has a larger budget, and does
/// not run on a worker thread of the async runtime.
fn admission(
    tenant: &Tenant,
    consumer: &MicroService,
    provider: &MicroService,
    rows: &Draft<'_>,
) -> Result<Option<bool>, Failure> {
    match is_admitted(tenant, consumer, provider, rows) {
        Err(_) if rows.budget().check().is_err() => Ok(None),
        admitted => admitted.map(Some),
    }
}

/// Returns the `EXPIRE` frames that make a consumer discover its providers again.
fn expire_frames(
    tenant: &Tenant,
    consumer_id: &str,
    rows: &Draft<'_>,
    filter: impl Fn(&MicroService) -> bool,
) -> Result<Vec<WatchFrame>, Failure> {
    let providers = load_services(tenant, &find_provider_ids(tenant, consumer_id, rows)?, rows)?;
    let expiry = |provider| {
        let audience = Audience {
            tenant: tenant.clone(),
            provider,
            consumer_ids: vec![consumer_id.to_owned()],
        };
        audience.frame("EXPIRE", b"{}")
    };
    Ok(providers
        .into_iter()
        .filter(filter)
        .filter_map(expiry)
        .collect())
}

/// Tenant and id of a service.
type ServiceRef = (Tenant, String);

/// Groups the changes that alter a value in `table` by the service to which they belong.
fn group_by_service<'a>(
    table: RegistryTable,
    changes: impl IntoIterator<Item = &'a RowChange>,
) -> BTreeMap<ServiceRef, Vec<&'a RowChange>> {
    let mut services: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for change in changes
        .into_iter()
        .filter(|change| table.contains(&change.key) && has_new_value(change))
    {
        if let [domain, project, service_id, ..] = &*keys::decode_parts(&change.key) {
            let tenant = Tenant {
                domain: domain.clone(),
                project: project.clone(),
            };
            services
                .entry((tenant, service_id.clone()))
                .or_default()
                .push(change);
        }
    }
    services
}

fn has_new_value(change: &RowChange) -> bool {
    change.before.as_ref().map(StoredRow::value) != change.after.as_ref().map(StoredRow::value)
}

/// Collects the deleted services and dependencies.
///
/// A service is deleted together with its instances, and its consumers must still be notified of
/// them.
fn removed_rows(changes: &[RowChange]) -> RowStore {
    let mut removed = RowStore::default();
    for change in changes.iter().filter(|change| change.after.is_none()) {
        let is_needed = RegistryTable::Service.contains(&change.key)
            || RegistryTable::Consumer.contains(&change.key);
        if is_needed && let Some(row) = &change.before {
            removed.put(row.clone());
        }
    }
    removed
}

/// The watched consumers of a provider.
struct Audience {
    tenant: Tenant,
    provider: MicroService,
    consumer_ids: Vec<String>,
}

impl Audience {
    /// Finds the watched consumers of a provider. Returns `None` if the provider is in none of
    /// `sources`.
    fn for_provider(
        (tenant, provider_id): &ServiceRef,
        sources: &[&Draft<'_>],
        is_watched: IsWatched<'_>,
    ) -> Result<Option<Self>, Failure> {
        let mut provider = None;
        for rows in sources {
            provider = provider.or(rows.peek(&tenant.service(provider_id))?);
        }
        let Some(provider) = provider else {
            return Ok(None);
        };

        let mut consumer_ids = BTreeSet::new();
        for rows in sources {
            consumer_ids.extend(find_consumer_ids(tenant, &provider, rows)?);
        }
        let consumer_ids = consumer_ids
            .into_iter()
            .filter(|consumer_id| is_watched(tenant, consumer_id))
            .collect();

        Ok(Some(Self {
            tenant: tenant.clone(),
            provider,
            consumer_ids,
        }))
    }

    /// Keeps only the consumers that may use the provider. Also returns an `EXPIRE` frame for those
    /// whose [`admission`] is undecided.
    fn retain_admitted(mut self, rows: &Draft<'_>) -> Result<(Self, Option<WatchFrame>), Failure> {
        let mut admitted = Vec::new();
        for consumer_id in std::mem::take(&mut self.consumer_ids) {
            let Some(consumer) = rows.peek(&self.tenant.service(&consumer_id))? else {
                continue;
            };
            match admission(&self.tenant, &consumer, &self.provider, rows)? {
                Some(true) => admitted.push(consumer_id),
                Some(false) => {}
                None => self.consumer_ids.push(consumer_id),
            }
        }

        // Only the undecided consumers are left in `self`.
        let expiry = self.frame("EXPIRE", b"{}");
        Ok((
            Self {
                consumer_ids: admitted,
                ..self
            },
            expiry,
        ))
    }

    fn instance_frame(&self, change: &RowChange) -> Option<WatchFrame> {
        match (&change.before, &change.after) {
            (None, Some(row)) => self.frame("CREATE", row.value()),
            (Some(_), Some(row)) => self.frame("UPDATE", row.value()),
            (Some(row), None) => self.frame("DELETE", row.value()),
            (None, None) => None,
        }
    }

    /// Builds a frame for this audience, or returns `None` if it is empty.
    fn frame(&self, action: &str, instance: &[u8]) -> Option<WatchFrame> {
        let Self {
            tenant,
            provider,
            consumer_ids,
        } = self;
        (!consumer_ids.is_empty()).then(|| WatchFrame {
            tenant: tenant.clone(),
            consumer_ids: consumer_ids.clone(),
            text: frame_text(action, tenant, provider, instance),
        })
    }
}

/// Encodes a frame as JSON. Clients read `instance` in every frame, so it is present even if empty.
fn frame_text(action: &str, tenant: &Tenant, provider: &MicroService, instance: &[u8]) -> Bytes {
    let MicroService {
        environment,
        app_id,
        service_name,
        alias,
        version,
        ..
    } = provider.clone();
    let key = json!(ServiceKey {
        tenant: tenant.name(),
        environment,
        app_id,
        service_name,
        alias,
        version
    });

    let head = format!("{{\"action\":\"{action}\",\"key\":{key},\"instance\":");
    [head.as_bytes(), instance, b"}"].concat().into()
}

#[cfg(test)]
mod tests;
