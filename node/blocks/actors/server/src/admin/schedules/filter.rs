//! Selects the reminders or jobs that an operator's request is about.
//!
//! Jobs are stored as reminders of a reserved actor type for each app, so one filter serves both.

use std::collections::BTreeSet;

use callboard_admin::requests::{DeleteReminders, FireReminders};
use callboard_dapr::reminder::job;
use callboard_http::error::{ApiCode, ApiError};
use callboard_types::ActorKey;

use crate::Error;
use crate::admin::context::ActorAdmin;
use crate::admin::errors::read_failed;
use crate::admin::namespaces::{choose_namespace, namespace_for_type};
use crate::admin::pages::{bounds, decode_position};
use crate::filtered_scan::{ActorRows, FilteredRows, RowFilter, walk};
use crate::owner::reads::ScanPosition;
use crate::protocol::scan::ReminderRow;

/// The reminders or jobs that a request is about. `None` matches all.
pub(super) struct ScheduleFilter {
    pub(super) namespace: Option<String>,
    pub(super) actor_type: Option<String>,
    pub(super) id: Option<String>,
    pub(super) name: Option<String>,
}

impl ScheduleFilter {
    /// Selects the jobs of an app, if the request names one.
    pub(super) fn with_app(mut self, app: Option<String>) -> Self {
        self.actor_type = app.as_deref().map(job::actor_type_for).or(self.actor_type);

        // The actor id of a job is its name.
        let selects_jobs = self
            .actor_type
            .as_deref()
            .and_then(job::parse_app_id)
            .is_some();
        if selects_jobs && self.id.is_none() {
            self.id = self.name.clone();
        }
        self
    }

    /// Validates the filter for a request that fires or deletes.
    ///
    /// A missing parameter means "all". Ignoring a parameter would therefore affect more reminders
    /// than the caller meant, so it is refused instead.
    fn for_change(self, app: Option<String>) -> Result<Self, ApiError> {
        if self.actor_type.is_some() && app.is_some() {
            return Err(ApiError::bad_request("give type or app, not both"));
        }
        Ok(self.with_app(app))
    }

    pub(super) fn for_deletion(request: &DeleteReminders) -> Result<Self, ApiError> {
        let DeleteReminders {
            namespace,
            actor_type,
            app,
            id,
            name,
            ..
        } = request.clone();
        Self {
            namespace,
            actor_type,
            id,
            name,
        }
        .for_change(app)
    }

    pub(super) fn for_firing(request: &FireReminders) -> Result<Self, ApiError> {
        let FireReminders {
            namespace,
            actor_type,
            app,
            id,
            name,
            dropped,
            occurrence,
            ..
        } = request.clone();
        if dropped && request.parked {
            return Err(ApiError::bad_request("give dropped or parked, not both"));
        }
        if occurrence.is_some() && !dropped {
            return Err(ApiError::bad_request("occurrence needs dropped=true"));
        }

        Self {
            namespace,
            actor_type,
            id,
            name,
        }
        .for_change(app)
    }

    /// Resolves the namespace, because a change applies to one type in one namespace.
    pub(super) fn in_one_namespace(self, admin: &ActorAdmin) -> Result<Self, ApiError> {
        let actor_type = self
            .actor_type
            .as_deref()
            .ok_or_else(|| ApiError::bad_request("type or app is missing"))?;

        let requested = self.namespace.as_deref();
        let namespace = match job::parse_app_id(actor_type) {
            Some(app_id) => {
                let running = admin.actors.app_namespaces(app_id);
                choose_namespace(
                    &admin.actors,
                    requested,
                    running.iter().map(String::as_str).collect::<BTreeSet<_>>(),
                )?
            }
            None => namespace_for_type(&admin.actors, requested, actor_type)?,
        };

        Ok(Self {
            namespace: Some(namespace),
            ..self
        })
    }

    /// Returns the filter for a scan. `namespace` applies only if the request has named none.
    pub(super) fn rows<'b>(&'b self, namespace: &'b str) -> ActorRows<'b> {
        let namespace = self.namespace.as_deref().unwrap_or(namespace);
        ActorRows {
            namespace,
            actor_type: self.actor_type.as_deref(),
            id: self.id.as_deref(),
        }
    }

    pub(super) fn matches(&self, actor: &ActorKey, name: &str) -> bool {
        self.rows(&actor.namespace).contains(actor)
            && self.name.as_deref().is_none_or(|only| only == name)
    }

    /// Reads one page of the selected reminders, ordered by actor and name. The namespace must have
    /// been resolved by `in_one_namespace`.
    pub(super) async fn page(
        &self,
        admin: &ActorAdmin,
        after: Option<&str>,
        limit: usize,
    ) -> Result<FilteredRows<ReminderRow>, ApiError> {
        let rows = self.rows("");
        if let (Some(actor_type), Some(id), Some(name)) =
            (rows.actor_type, rows.id, self.name.as_deref())
        {
            let actor = ActorKey::new(rows.namespace, actor_type, id);
            return match admin.actors.reminder(&actor, name).await {
                Ok(reminder) => Ok(FilteredRows {
                    rows: vec![(actor, name.to_owned(), reminder)],
                    more: None,
                }),
                Err(Error::ReminderNotFound(_)) => Err(not_found()),
                Err(error) => Err(read_failed(error)),
            };
        }

        let mut found = find_reminders(admin, after, &rows, limit).await?;
        found
            .rows
            .retain(|(actor, name, _)| self.matches(actor, name));
        Ok(found)
    }
}

/// Reads one page of reminders, ordered by actor and name.
pub(super) async fn find_reminders(
    admin: &ActorAdmin,
    after: Option<&str>,
    filter: &impl RowFilter,
    limit: usize,
) -> Result<FilteredRows<ReminderRow>, ApiError> {
    let position =
        |(actor, name, _): &ReminderRow| -> ScanPosition { (actor.clone(), name.clone()) };
    let read = |after, limit| admin.actors.scan_reminders(Some(after), limit);
    walk(
        filter,
        decode_position(after)?,
        bounds(limit),
        position,
        read,
    )
    .await
    .map_err(read_failed)
}

pub(super) fn not_found() -> ApiError {
    ApiError::new(
        ApiCode::NotFound,
        "there is no such reminder, job or dropped firing",
    )
}

#[cfg(test)]
mod tests {
    use callboard_admin::AdminRequest;

    use super::*;

    #[test]
    fn a_change_refuses_a_parameter_that_it_would_ignore() {
        for (text, may_delete, may_fire) in [
            ("type=P", true, true),
            ("namespace=n&type=P&id=a&name=r&after=c", true, true),
            ("app=shop&name=backup", true, true),
            ("type=P&dropped=true&occurrence=3", false, true),
            ("type=P&actorId=a", false, false),
            ("type=P&id=&name=", false, false),
            ("type=P&name", false, false),
            ("type=P&app=shop", false, false),
            ("type=P&occurrence=3", false, false),
        ] {
            let deletes = DeleteReminders::decode(&[], text)
                .is_ok_and(|request| ScheduleFilter::for_deletion(&request).is_ok());
            let fires = FireReminders::decode(&[], text)
                .is_ok_and(|request| ScheduleFilter::for_firing(&request).is_ok());
            assert_eq!((deletes, fires), (may_delete, may_fire), "{text}");
        }
    }
}
