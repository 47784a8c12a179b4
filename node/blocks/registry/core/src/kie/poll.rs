//! Long polls: `GET kv?wait=20s` is answered when a value with the wanted labels changes, or when
//! the time is over.

use std::time::Duration;

use bytes::Bytes;

use super::address::read_of;
use super::model::ConfigRow;
use super::query::{LabelFilter, ValueQuery};
use crate::draft::Draft;
use crate::request::RegistryRequest;
use crate::store::{RowChange, RowStore, StoredRow};

/// The node waits until a change [`ends`](PollWait::ends) it, at most for `at_most`. Then it runs
/// the handler with `then`.
#[derive(Debug)]
pub struct PollWait {
    /// Only changes of rows whose key begins with it matter.
    pub below: Bytes,
    /// The `wait` of the query.
    pub at_most: Duration,
    /// The request, with the revision that the answer must differ from.
    pub then: RegistryRequest,
    labels: LabelFilter,
}

/// How the node waits before it answers the request. `None`: it answers now. The node must see
/// every change that comes after `stored`, so it subscribes to changes before it calls this
/// function.
pub fn plan_poll(request: &RegistryRequest, stored: &RowStore) -> Option<PollWait> {
    let (tenant, _) = read_of(request).filter(|(_, endpoint)| *endpoint == "kv")?;
    // The handler reports what is wrong with a query.
    let query = ValueQuery::of(request).ok()?;
    let no_large_rows = |_: &Bytes| None;
    let draft = Draft::new(stored, &no_large_rows, request.seed);
    let summary = draft
        .peek(&tenant.domain_summary())
        .ok()?
        .unwrap_or_default();
    let at_most = query.wait.filter(|_| query.is_up_to_date(summary))?;
    let mut then = request.clone();
    then.query.retain(|(name, _)| name != "revision");
    then.query
        .push(("revision".to_owned(), summary.revision().to_string()));
    Some(PollWait {
        below: tenant.key_values().bytes().clone(),
        at_most,
        then,
        labels: query.labels,
    })
}

impl PollWait {
    /// Whether the change is one that the client waits for.
    pub fn ends(&self, change: &RowChange) -> bool {
        let has_labels = |row: &StoredRow| {
            let stored = serde_json::from_slice::<ConfigRow>(row.value());
            stored.is_ok_and(|stored| self.labels.accepts(&stored.shown.labels))
        };
        change.key.starts_with(&self.below)
            && change
                .after
                .as_ref()
                .or(change.before.as_ref())
                .is_some_and(has_labels)
    }
}

#[cfg(test)]
mod tests;
