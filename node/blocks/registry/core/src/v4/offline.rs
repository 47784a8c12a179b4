//! Keeps the instances that an operator has taken offline out of service.
//!
//! The mark is on an address of a service, because a restart may delete the row of an instance
//! and change its id. Each registration applies the marks, so readers need only the row: its
//! status is `OUTOFSERVICE`, and a reserved property holds the status that it has reported.

use std::collections::BTreeSet;

use http::StatusCode;

use super::center::is_center;
use crate::call::{Call, Route, RunsAt};
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::model::MicroServiceInstance;
use crate::request::{RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

pub(crate) const OUT_OF_SERVICE: &str = "OUTOFSERVICE";
/// The property of an offline instance with the status that it gets back.
const REPORTED_STATUS: &str = "callboard.reportedStatus";
/// The maximum number of offline addresses of one service.
const MAX_MARKS: usize = 1_000;
const MAX_ADDRESS_BYTES: usize = 300;

/// The methods of `/internal/offline/{domain}/{project}/{service id}/{address}`.
pub(crate) const ROUTES: &[Route] = &[
    (Verb::Put, RunsAt::Leader, change_mark),
    (Verb::Delete, RunsAt::Leader, change_mark),
];

/// Whether an operator lets the instances at an address get calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstanceAvailability {
    /// They have the status that they report.
    Online,
    /// They are out of service.
    Offline,
}

/// Builds the request that sets or removes the mark of `address`, which is `host:port`.
///
/// `now` is in seconds since the Unix epoch. The response is 404 if the service has neither an
/// instance nor a mark there.
pub fn mark_request(
    tenant: &Tenant,
    service_id: &str,
    address: &str,
    availability: InstanceAvailability,
    now: i64,
) -> RegistryRequest {
    let verb = match availability {
        InstanceAvailability::Online => Verb::Delete,
        InstanceAvailability::Offline => Verb::Put,
    };
    let path = [
        "internal",
        "offline",
        &tenant.domain,
        &tenant.project,
        service_id,
        address,
    ];
    RegistryRequest::internal(verb, &path, "", "", now)
}

fn change_mark(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let [domain, project, service_id, address] = [1, 2, 3, 4].map(|index| call.parameter(index));
    let tenant = Tenant {
        domain: domain.to_owned(),
        project: project.to_owned(),
    };
    let availability = if call.request.verb == Some(Verb::Put) {
        InstanceAvailability::Offline
    } else {
        InstanceAvailability::Online
    };

    let service = draft.get(&tenant.service(service_id))?;
    if service.is_some_and(|service| is_center(&tenant, &service)) {
        return Err(RegistryError::invalid("this instance belongs to the registry itself").into());
    }
    let instances = draft.scan(&tenant.instances(service_id))?;
    let is_known = instances
        .iter()
        .any(|instance| instance.address() == Some(address))
        || marks(&tenant, service_id, draft)?.contains(address);
    if !is_known {
        return Ok(HandlerResponse::text(StatusCode::NOT_FOUND, ""));
    }

    set_availability(&tenant, service_id, address, availability, draft)?;
    Ok(HandlerResponse::empty())
}

/// Returns the offline addresses of a service. The commit is refused if they change meanwhile.
pub(crate) fn marks(
    tenant: &Tenant,
    service_id: &str,
    draft: &mut Draft<'_>,
) -> Result<BTreeSet<String>, Failure> {
    Ok(draft
        .get(&tenant.offline_marks(service_id))?
        .unwrap_or_default())
}

/// Sets or removes the mark of one address.
pub(crate) fn set_availability(
    tenant: &Tenant,
    service_id: &str,
    address: &str,
    availability: InstanceAvailability,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let mut marks = marks(tenant, service_id, draft)?;
    match availability {
        InstanceAvailability::Online => {
            marks.remove(address);
        }
        InstanceAvailability::Offline => {
            marks.insert(address.to_owned());
            if marks.len() > MAX_MARKS {
                let detail = format!("a service has at most {MAX_MARKS} offline addresses");
                return Err(RegistryError::invalid(detail).into());
            }
        }
    }

    store_marks(tenant, service_id, &marks, draft)
}

/// Replaces the offline addresses of a service, and applies them to its stored instances.
pub(crate) fn store_marks(
    tenant: &Tenant,
    service_id: &str,
    marks: &BTreeSet<String>,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let key = tenant.offline_marks(service_id);
    if marks.is_empty() {
        draft.delete(&key);
    } else {
        draft.put(&key, marks);
    }

    // Reading the marker makes the commit fail if an instance registers after the scan.
    let marker = tenant.instance_change(service_id);
    draft.get(&marker)?;
    for stored in draft.scan(&tenant.instances(service_id))? {
        let key = tenant.instance(service_id, &stored.instance_id);
        if stored.is_offline() != stored.is_marked(marks)
            && let Some(instance) = draft.get(&key)?
        {
            draft.put(&key, &instance.into_reported().with_marks(marks));
            draft.put(&marker, &());
        }
    }
    Ok(())
}

impl MicroServiceInstance {
    /// Returns `host:port` of the least endpoint, because clients send them in any order.
    pub(crate) fn address(&self) -> Option<&str> {
        let endpoint = self.endpoints.iter().min()?;
        let rest = endpoint
            .split_once("://")
            .map_or(&**endpoint, |(_, rest)| rest);
        let address = rest.split(['/', '?']).next()?;
        (1..=MAX_ADDRESS_BYTES)
            .contains(&address.len())
            .then_some(address)
    }

    /// Whether a mark has been applied to this row.
    pub(crate) fn is_offline(&self) -> bool {
        self.properties.contains_key(REPORTED_STATUS)
    }

    fn is_marked(&self, marks: &BTreeSet<String>) -> bool {
        self.address()
            .is_some_and(|address| marks.contains(address))
    }

    /// Converts an instance as its client reports it to the row that is stored.
    pub(crate) fn with_marks(mut self, marks: &BTreeSet<String>) -> Self {
        self.properties.remove(REPORTED_STATUS);
        if self.is_marked(marks) {
            let reported = std::mem::replace(&mut self.status, OUT_OF_SERVICE.to_owned());
            self.properties.insert(REPORTED_STATUS.to_owned(), reported);
        }
        self
    }

    /// Reverses [`Self::with_marks`].
    pub(crate) fn into_reported(mut self) -> Self {
        if let Some(reported) = self.properties.remove(REPORTED_STATUS) {
            self.status = reported;
        }
        self
    }
}

#[cfg(test)]
mod tests;
