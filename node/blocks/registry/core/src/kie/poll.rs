//! Long polling of configuration values: `GET kv?wait=20s` returns when a value with the requested
//! labels changes, or when the wait times out.

use std::time::Duration;

use bytes::Bytes;

use super::address::parse_read;
use super::model::ConfigRow;
use super::query::{LabelFilter, ValueQuery};
use crate::draft::Draft;
use crate::request::RegistryRequest;
use crate::store::{RowChange, RowStore, StoredRow};

/// A pending long poll. The node waits up to `timeout` for a change that `is_ended_by` accepts, and
/// then runs the handler with `follow_up`.
#[derive(Debug)]
pub struct PollWait {
    /// The key prefix of the rows whose changes matter.
    pub prefix: Bytes,
    /// The `wait` of the query.
    pub timeout: Duration,
    /// The request, with the revision that the response must differ from.
    pub follow_up: RegistryRequest,
    labels: LabelFilter,
}

/// Plans the wait of a long poll. Returns `None` if the node should respond immediately.
///
/// The node must see every change after `stored`, so it subscribes to changes before it calls this.
pub fn plan_poll(request: &RegistryRequest, stored: &RowStore) -> Option<PollWait> {
    let (tenant, _) = parse_read(request).filter(|(_, endpoint)| *endpoint == "kv")?;
    // The handler reports what is wrong with a query.
    let query = ValueQuery::from_request(request).ok()?;

    let no_large_rows = |_: &Bytes| None;
    let draft = Draft::new(stored, &no_large_rows, request.seed);
    let summary = draft
        .peek(&tenant.domain_summary())
        .ok()?
        .unwrap_or_default();
    if !query.is_up_to_date(summary) {
        return None;
    }
    let timeout = query.wait?;

    let mut follow_up = request.clone();
    follow_up.query.retain(|(name, _)| name != "revision");
    follow_up
        .query
        .push(("revision".to_owned(), summary.revision().to_string()));

    Some(PollWait {
        prefix: tenant.config_values().bytes().clone(),
        timeout,
        follow_up,
        labels: query.labels,
    })
}

impl PollWait {
    /// Whether the change is one that the client waits for.
    pub fn is_ended_by(&self, change: &RowChange) -> bool {
        let has_labels = |row: &StoredRow| {
            let stored = serde_json::from_slice::<ConfigRow>(row.value());
            stored.is_ok_and(|stored| self.labels.accepts(&stored.shown.labels))
        };

        let row = change.after.as_ref().or(change.before.as_ref());
        change.key.starts_with(&self.prefix) && row.is_some_and(has_labels)
    }
}

#[cfg(test)]
mod tests;
