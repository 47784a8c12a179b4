//! Decides whether an app may use a name (an actor type, a consumer group or a service), and gives
//! it the name if that is free. The parent module has the rule.
//!
//! A node first decides on its own rows ([`preview`]). It queries the leader only if that would
//! write a row. So an app keeps its names while the registry has no leader.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{
    ClaimVerdict, FormerOwners, MAX_NAMES, NameClaim, NameOwners, NameRefusal, OwnedKind,
    OwnedName, OwnedPeriod, OwnerReason, PATH, app_key,
};
use super::services;
use crate::call::Call;
use crate::draft::{Draft, encode, read};
use crate::keys::{RegistryTable, RowKey, decode_parts};
use crate::request::{RegistryRequest, SidecarCaller, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::store::RowStore;

const DAY: i64 = 24 * 3_600;
/// The idle time after which a consumer group may be evicted to free capacity. The broker forgets
/// it after seven days. Some apps use a new group at each start.
const GROUP_IDLE_SECONDS: i64 = 9 * DAY;

/// The verdicts on claims, according to the rows of one node.
#[derive(Debug, Default)]
pub struct ClaimPreview {
    /// The verdict on each claim. A claim that is missing here is undecided.
    pub verdicts: BTreeMap<NameClaim, ClaimVerdict>,
    /// Whether the leader has nothing to store for these claims.
    pub is_stored: bool,
}

/// Decides claims without storing them. `now` is in seconds since the Unix epoch.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn preview(
    rows: &RowStore,
    app: &SidecarCaller,
    claims: &BTreeSet<NameClaim>,
    now: i64,
) -> Result<ClaimPreview, Failure> {
    let mut draft = Draft::new(rows, &|_| None, 0);
    let verdicts = NameClaimant::new(app, now).claim_all(claims, &mut draft)?;
    Ok(ClaimPreview {
        verdicts,
        is_stored: draft.writes().is_empty(),
    })
}

/// Builds the request that stores the app's id, and assigns it the claimed names that are free.
pub fn claim_request(
    app: &SidecarCaller,
    claims: &BTreeSet<NameClaim>,
    now: i64,
) -> RegistryRequest {
    RegistryRequest::internal(
        Verb::Post,
        &PATH,
        "",
        encode(&(&app.namespace, &app.app_id, claims)),
        now,
    )
}

pub fn post(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let (namespace, app_id, claims) = read(&call.request.body)?;
    NameClaimant::new(&SidecarCaller { namespace, app_id }, call.request.now)
        .claim_all(&claims, draft)?;
    Ok(HandlerResponse::empty())
}

/// Whether the owners of a name are stored.
pub fn has_owners(rows: &RowStore, namespace: &str, name: &OwnedName) -> bool {
    rows.get(name.key(namespace).bytes()).is_some()
}

/// Returns the stored names of one kind that an app owns, alone or with others.
pub fn owned_names(rows: &RowStore, app: &SidecarCaller, kind: OwnedKind) -> BTreeSet<String> {
    owned_rows(rows, app, kind).into_keys().collect()
}

/// Returns the ownership period of each stored name of one kind that an app owns, or lost to its
/// current owners.
pub fn ownership_periods(
    rows: &RowStore,
    app: &SidecarCaller,
    kind: OwnedKind,
) -> BTreeMap<String, OwnedPeriod> {
    select(rows, &app.namespace, kind, |owners| {
        owners.period_for(&app.app_id)
    })
}

/// Whether a name such as `shop.prod` is the id and the namespace of a known app. A service may
/// have such a name, but must not get the calls of that app while it is stopped.
pub fn is_app_with_namespace(rows: &RowStore, name: &str) -> bool {
    name.split_once('.')
        .is_some_and(|(app_id, namespace)| rows.get(app_key(namespace, app_id).bytes()).is_some())
}

fn owned_rows(
    rows: &RowStore,
    app: &SidecarCaller,
    kind: OwnedKind,
) -> BTreeMap<String, NameOwners> {
    select(rows, &app.namespace, kind, |owners| {
        owners.apps.contains(&app.app_id).then_some(owners)
    })
}

/// Returns the stored names of one kind for whose owners `pick` has a result.
fn select<T>(
    rows: &RowStore,
    namespace: &str,
    kind: OwnedKind,
    pick: impl Fn(NameOwners) -> Option<T>,
) -> BTreeMap<String, T> {
    let prefix = RowKey::<()>::new(RegistryTable::NameOwner, &[namespace, kind.as_str()]);
    let entries = rows.scan(prefix.bytes()).filter_map(|row| {
        Some((
            decode_parts(row.key()).pop()?,
            read::<NameOwners>(row.value()).ok()?,
        ))
    });
    entries
        .filter_map(|(text, owners)| Some((text, pick(owners)?)))
        .collect()
}

/// The kinds of names that an app gets by having them as its id. With an actor type, it would also
/// get the state that another app has written.
const TAKEN_BY_ID: [OwnedKind; 2] = [OwnedKind::ConsumerGroup, OwnedKind::Service];

/// Returns the owners of a name, even if it has no row yet, or `None` if it is free.
pub fn find_owners(
    namespace: &str,
    name: &OwnedName,
    now: i64,
    draft: &mut Draft<'_>,
) -> Result<Option<NameOwners>, Failure> {
    let stored = draft.get(&name.key(namespace))?;
    // An app with this id takes precedence over one that has only used the name first.
    if TAKEN_BY_ID.contains(&name.kind)
        && stored.as_ref().is_none_or(NameOwners::is_acquired_by_use)
        && draft.get(&app_key(namespace, &name.text))?.is_some()
    {
        return Ok(Some(NameOwners::only(&name.text, OwnerReason::AppId, now)));
    }
    if stored.is_some() {
        return Ok(stored);
    }

    // A service without an owner's row was not registered by an app, and no app may take it.
    if name.kind == OwnedKind::Service && services::exists(draft.stored(), namespace, &name.text)? {
        return Ok(Some(NameOwners::new(
            BTreeSet::new(),
            OwnerReason::FirstUse,
            now,
        )));
    }

    Ok(name
        .first_host
        .as_ref()
        .map(|app_id| NameOwners::only(app_id, OwnerReason::FirstUse, now)))
}

/// Replaces the owners of a name. If an app loses a service name, the services with that name are
/// deleted.
pub fn replace_owners(
    namespace: &str,
    name: &OwnedName,
    owners: &NameOwners,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let key = name.key(namespace);
    let before = draft.get(&key)?;
    let losers: BTreeSet<String> = before
        .as_ref()
        .map(|before| &before.apps - &owners.apps)
        .unwrap_or_default();
    if !losers.is_empty() && name.kind == OwnedKind::Service {
        services::delete_all(namespace, &name.text, draft)?;
    }

    let former = if losers.is_empty() {
        before.and_then(|before| before.former)
    } else {
        Some(FormerOwners {
            apps: losers,
            until: owners.written_at.saturating_add(1),
        })
    };
    draft.put(
        &key,
        &NameOwners {
            former,
            ..owners.clone()
        },
    );
    Ok(())
}

/// Makes the claims of one app in one draft.
pub struct NameClaimant<'a> {
    app: &'a SidecarCaller,
    now: i64,
    /// How many more names of each kind the app may take. It is computed when the app takes the
    /// first of that kind.
    capacity: BTreeMap<OwnedKind, usize>,
}

impl<'a> NameClaimant<'a> {
    pub fn new(app: &'a SidecarCaller, now: i64) -> Self {
        Self {
            app,
            now,
            capacity: BTreeMap::new(),
        }
    }

    fn claim_all(
        &mut self,
        claims: &BTreeSet<NameClaim>,
        draft: &mut Draft<'_>,
    ) -> Result<BTreeMap<NameClaim, ClaimVerdict>, Failure> {
        self.claim_id(draft)?;
        claims
            .iter()
            .map(|claim| Ok((claim.clone(), self.claim(claim, draft)?)))
            .collect()
    }

    /// Stores the app's id, and takes that name from apps that have only used it first.
    fn claim_id(&self, draft: &mut Draft<'_>) -> Result<(), Failure> {
        let SidecarCaller { namespace, app_id } = self.app;
        if draft.get(&app_key(namespace, app_id))?.is_none() {
            self.write_app(draft)?;
        }

        for name in TAKEN_BY_ID.map(|kind| OwnedName::new(kind, app_id)) {
            if draft
                .get(&name.key(namespace))?
                .is_some_and(|owners| owners.is_acquired_by_use())
            {
                replace_owners(
                    namespace,
                    &name,
                    &NameOwners::only(app_id, OwnerReason::AppId, self.now),
                    draft,
                )?;
            }
        }
        Ok(())
    }

    /// Decides one claim, and writes the resulting ownership to the draft.
    pub fn claim(
        &mut self,
        claim: &NameClaim,
        draft: &mut Draft<'_>,
    ) -> Result<ClaimVerdict, Failure> {
        let NameClaim {
            name,
            is_of_component,
        } = claim;
        let Some(owners) = find_owners(&self.app.namespace, name, self.now, draft)? else {
            return self.take(claim, BTreeSet::new(), draft);
        };

        let is_owner = owners.apps.contains(&self.app.app_id);
        match (owners.reason, is_of_component) {
            // A group that a Component names takes precedence over a first use.
            (OwnerReason::FirstUse, true) => self.take(claim, BTreeSet::new(), draft),
            (OwnerReason::Component, true) if !is_owner => self.take(claim, owners.apps, draft),
            (OwnerReason::Component, false) => {
                Ok(ClaimVerdict::Refused(NameRefusal::OwnedByComponent))
            }
            (_, false) if !is_owner => Ok(ClaimVerdict::Refused(NameRefusal::OwnedBy(owners.apps))),
            (_, _) => self.confirm(name, owners, draft),
        }
    }

    /// Grants a name that the app has. Writes its row if that is missing, or must show that a group
    /// is still used.
    fn confirm(
        &self,
        name: &OwnedName,
        owners: NameOwners,
        draft: &mut Draft<'_>,
    ) -> Result<ClaimVerdict, Failure> {
        let key = name.key(&self.app.namespace);
        let needs_refresh = name.kind == OwnedKind::ConsumerGroup
            && self.now.saturating_sub(owners.written_at) >= DAY;
        if needs_refresh || draft.peek(&key)?.is_none() {
            draft.put(
                &key,
                &NameOwners {
                    written_at: self.now,
                    ..owners
                },
            );
        }
        Ok(ClaimVerdict::Granted)
    }

    /// Gives the name to the app, in addition to `apps`, unless it is reserved or the app has too
    /// many.
    fn take(
        &mut self,
        claim: &NameClaim,
        mut apps: BTreeSet<String>,
        draft: &mut Draft<'_>,
    ) -> Result<ClaimVerdict, Failure> {
        if claim.name.is_reserved {
            return Ok(ClaimVerdict::Refused(NameRefusal::Reserved));
        }

        let kind = claim.name.kind;
        let capacity = match self.capacity.get(&kind) {
            Some(capacity) => *capacity,
            None => self.reclaim_capacity(kind, draft)?,
        };
        self.capacity.insert(kind, capacity.saturating_sub(1));
        if capacity == 0 {
            return Ok(ClaimVerdict::Refused(NameRefusal::TooMany));
        }

        apps.insert(self.app.app_id.clone());
        let reason = if claim.is_of_component {
            OwnerReason::Component
        } else {
            OwnerReason::FirstUse
        };
        replace_owners(
            &self.app.namespace,
            &claim.name,
            &NameOwners::new(apps, reason, self.now),
            draft,
        )?;
        self.write_app(draft)?;
        Ok(ClaimVerdict::Pending)
    }

    /// Returns how many more names the app may take. At its limit, its long-unused consumer groups
    /// are evicted first.
    fn reclaim_capacity(&self, kind: OwnedKind, draft: &mut Draft<'_>) -> Result<usize, Failure> {
        let mut taken = owned_rows(draft.stored(), self.app, kind);
        taken.retain(|_, owners| owners.is_acquired_by_use());
        let mut count = taken.len();

        if count >= MAX_NAMES && kind == OwnedKind::ConsumerGroup {
            for text in taken.keys() {
                let key = OwnedName::new(kind, text).key(&self.app.namespace);
                let is_idle = draft.get(&key)?.is_some_and(|owners| {
                    self.now.saturating_sub(owners.written_at) >= GROUP_IDLE_SECONDS
                });
                if is_idle {
                    draft.delete(&key);
                    count -= 1;
                }
            }
        }

        Ok(MAX_NAMES.saturating_sub(count))
    }

    /// Writes the app's row. Two requests that do this conflict, so they cannot exceed a limit
    /// together.
    pub fn write_app(&self, draft: &mut Draft<'_>) -> Result<(), Failure> {
        let key = app_key(&self.app.namespace, &self.app.app_id);
        draft.get(&key)?;
        draft.put(&key, &());
        Ok(())
    }
}
