//! Finds workflow instances in all partitions.
//!
//! Each owner responds with the first matches of its partition, and the requesting node merges
//! them. A cursor is a position in an order that all partitions share, so it stays valid when they
//! move or split.
//!
//! At an owner, `service` takes the calls, `scan` reads the index, `count` counts its entries,
//! `corruption` checks suspect instances, and `problems` reports stuck ones to operators.

mod corruption;
mod count;
mod problems;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_actors::Actors;
use callboard_proto::calls::workflow_search::Listing;
use callboard_proto::calls::{WorkflowMatch, WorkflowSearch};
use callboard_proto::taskhub::WorkflowState;
use callboard_types::Timestamp;
use callboard_workflow_core::events::from_wire;
use callboard_workflow_core::index::position_at;
use callboard_workflow_core::keys::{InstanceKey, WorkflowApp};
use callboard_workflow_core::requests::InstancePrecondition;

pub use self::count::InstanceCount;
use self::count::WorkflowCountRequest;
pub(crate) use self::problems::WorkflowProblems;
use self::service::SearchService;
use crate::scan::MAX_PAGE;
use crate::suspects::SuspectsByEpoch;

/// A filter for instances. A field that is not set matches all.
#[derive(Debug, Default, Clone)]
pub struct InstanceQuery {
    /// The namespace of their app.
    pub namespace: Option<String>,
    /// The id of their app.
    pub app: Option<String>,
    /// The name of their workflow.
    pub name: Option<String>,
    /// Numbers of `OrchestrationStatus`.
    pub statuses: Vec<i32>,
    /// The prefix of their ids.
    pub id_prefix: String,
    /// The earliest creation time, inclusive.
    pub created_from: Option<Timestamp>,
    /// The latest creation time, exclusive.
    pub created_before: Option<Timestamp>,
    /// The size of the page. It is clamped to the range 1 to 1,024.
    pub limit: usize,
    /// [`SearchPage::next`] of the page before.
    pub cursor: Option<String>,
}

impl InstanceQuery {
    /// Whether the instance with this key and state matches the filter.
    pub fn matches(&self, key: &InstanceKey, state: &WorkflowState) -> bool {
        let allows =
            |filter: &Option<String>, name: &str| filter.as_deref().is_none_or(|only| only == name);
        let created = from_wire(state.created_timestamp);

        allows(&self.namespace, &key.namespace)
            && allows(&self.app, &key.app)
            && allows(&self.name, &state.name)
            && key.id.starts_with(&self.id_prefix)
            && (self.statuses.is_empty() || self.statuses.contains(&state.workflow_status))
            && self.created_from.is_none_or(|from| from <= created)
            && self.created_before.is_none_or(|before| created < before)
    }

    /// Converts the filter to the request for an owner, which has no limit yet.
    fn to_search(&self) -> WorkflowSearch {
        // Newer instances sort first, so the bounds swap.
        let earlier_than =
            |at: Timestamp| position_at(Timestamp::from_micros(at.as_micros().saturating_sub(1)));

        WorkflowSearch {
            namespace: self.namespace.clone(),
            app: self.app.clone(),
            name: self.name.clone(),
            statuses: self.statuses.clone(),
            id_prefix: self.id_prefix.clone(),
            from: self.created_before.map(earlier_than).unwrap_or_default(),
            until: self.created_from.map(earlier_than),
            ..Default::default()
        }
    }
}

/// An instance that matches a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundInstance {
    /// Which instance it is.
    pub key: InstanceKey,
    /// The name of its workflow.
    pub name: String,
    /// The number of an `OrchestrationStatus`.
    pub status: i32,
    /// When it was accepted.
    pub created: Timestamp,
    /// When it has last changed.
    pub updated: Timestamp,
}

impl FoundInstance {
    /// Returns a precondition that no later execution with this id meets.
    pub fn precondition(&self) -> InstancePrecondition {
        InstancePrecondition {
            name: self.name.clone(),
            created: Some(self.created.as_micros()),
        }
    }
}

/// One page of results.
#[derive(Debug)]
pub struct SearchPage<T> {
    /// The results, in the order of the list.
    pub items: Vec<T>,
    /// The cursor of the next page, which a URL need not escape. `None`: this is the last one.
    pub next: Option<String>,
}

/// Why a search has failed.
#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    /// No page has given this cursor.
    #[error("the continuation token is invalid")]
    InvalidCursor,
    /// An owner has not responded. The whole search fails, because a list without its partition
    /// would look complete.
    #[error(transparent)]
    Actors(#[from] callboard_actors::Error),
}

/// The search of one node. Clones share it.
#[derive(Clone)]
pub struct InstanceSearch {
    actors: Actors,
    /// Keeps the service alive, because the owners hold it only weakly.
    _service: Arc<SearchService>,
}

impl InstanceSearch {
    /// Registers the search service. The owners of this node then serve searches, and report stuck
    /// instances as problems.
    pub(crate) fn new(
        actors: Actors,
        problems: WorkflowProblems,
        suspects: Arc<SuspectsByEpoch>,
    ) -> Self {
        let service = Arc::new(SearchService::new(problems, suspects));
        actors.add_service(&service);
        Self {
            actors,
            _service: service,
        }
    }

    /// Returns one page of the matching instances, the newest first.
    ///
    /// # Errors
    ///
    /// The cursor is not valid, or an owner does not respond.
    pub async fn find(
        &self,
        query: &InstanceQuery,
    ) -> Result<SearchPage<FoundInstance>, SearchError> {
        let found = |found: WorkflowMatch| FoundInstance {
            key: InstanceKey::new(found.namespace, found.app, found.id),
            name: found.name,
            status: found.status,
            created: Timestamp::from_micros(found.created),
            updated: Timestamp::from_micros(found.updated),
        };
        self.page(
            query.to_search(),
            query.cursor.as_deref(),
            query.limit,
            found,
        )
        .await
    }

    /// Counts the matching instances by the number of their status, up to a limit. It ignores the
    /// prefix of ids, and the page.
    ///
    /// # Errors
    ///
    /// An owner does not respond.
    pub async fn count(
        &self,
        query: &InstanceQuery,
    ) -> Result<BTreeMap<i32, InstanceCount>, SearchError> {
        let limit = count::partition_limit(self.actors.partitions().map().count());
        let search = WorkflowSearch {
            limit,
            ..query.to_search()
        };

        let is_idempotent = true;
        let parts = self
            .actors
            .call_services(
                |_partition| true,
                WorkflowCountRequest { search },
                is_idempotent,
            )
            .await?;
        Ok(count::sum(&parts, limit))
    }

    /// Returns one page of the ids of an app that begin with `prefix`, in the order of their bytes.
    ///
    /// # Errors
    ///
    /// As [`Self::find`].
    pub async fn ids(
        &self,
        app: &WorkflowApp,
        prefix: &str,
        token: Option<&str>,
        limit: usize,
    ) -> Result<SearchPage<String>, SearchError> {
        let search = WorkflowSearch {
            listing: Listing::Ids.into(),
            namespace: Some(app.namespace.to_string()),
            app: Some(app.app.to_string()),
            id_prefix: prefix.to_owned(),
            ..Default::default()
        };
        self.page(search, token, limit, |found| found.position)
            .await
    }

    /// Returns the apps that have instances, in order.
    ///
    /// # Errors
    ///
    /// An owner does not respond.
    pub async fn apps(&self) -> Result<Vec<WorkflowApp>, SearchError> {
        let found = self
            .query_owners(&WorkflowSearch {
                listing: Listing::Apps.into(),
                limit: MAX_PAGE as u32,
                ..Default::default()
            })
            .await?;

        let apps: BTreeSet<_> = found
            .into_iter()
            .map(|found| WorkflowApp::new(found.namespace, found.app))
            .collect();
        Ok(apps.into_iter().collect())
    }

    async fn page<T>(
        &self,
        mut search: WorkflowSearch,
        cursor: Option<&str>,
        limit: usize,
        to_item: impl Fn(WorkflowMatch) -> T,
    ) -> Result<SearchPage<T>, SearchError> {
        let from = URL_SAFE_NO_PAD
            .decode(cursor.unwrap_or_default())
            .ok()
            .and_then(|text| String::from_utf8(text).ok());
        search.from = search.from.max(from.ok_or(SearchError::InvalidCursor)?);
        let limit = limit.clamp(1, MAX_PAGE);
        // One more match says where the next page begins.
        search.limit = limit as u32 + 1;

        let mut found = self.query_owners(&search).await?;
        found.sort_by(|a, b| a.position.cmp(&b.position));
        let next = found
            .get(limit)
            .map(|first| URL_SAFE_NO_PAD.encode(&first.position));
        Ok(SearchPage {
            items: found.into_iter().take(limit).map(to_item).collect(),
            next,
        })
    }

    async fn query_owners(
        &self,
        search: &WorkflowSearch,
    ) -> Result<Vec<WorkflowMatch>, callboard_actors::Error> {
        let is_idempotent = true;
        let parts = self
            .actors
            .call_services(|_partition| true, search.clone(), is_idempotent)
            .await?;
        Ok(parts.into_iter().flat_map(|part| part.matches).collect())
    }
}
