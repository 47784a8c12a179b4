//! Filtered scans over the rows of all partitions.
//!
//! Rows are sorted by namespace, type, id and key. So a scan starts at the first row that its
//! filter may match, skips types and ids without a match, and ends after the last match. If a scan
//! has read too many rows, or large ones, it ends early and reports where the next request
//! continues, so that no match is lost.
//!
//! The filters do no I/O. The caller of [`walk`] passes the function that reads the rows.
//!
//! Two other things are stored under actor keys: a *bucket* holds keys of the state API, and a
//! *companion* holds further rows of a workflow instance, in a namespace that sorts last.

use std::collections::BTreeSet;

use callboard_types::bucket::{self, StateBucket};
use callboard_types::{ActorKey, COMPANIONS_NAMESPACE, is_topic_namespace};

use crate::GatheredRows;
use crate::owner::reads::ScanPosition;
use crate::protocol::scan::ListedRow;

/// The decision of a filter about one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilterVerdict {
    /// The row belongs in the response.
    Match,
    /// The row does not match, and neither does any row up to this position.
    SkipTo(ScanPosition),
    /// The row does not match, and neither does any row after it.
    Stop,
}

/// A filter for sorted rows.
pub trait RowFilter {
    /// Returns a position up to which no row matches, or `None` if no row can match at all.
    fn start(&self) -> Option<ScanPosition>;

    /// Decides whether a row matches, and if not, how far the scan can skip.
    fn evaluate(&self, actor: &ActorKey, key: &str) -> FilterVerdict;

    /// Whether the rows of workflows can match.
    fn includes_workflows(&self) -> bool {
        false
    }
}

/// The limits of one response.
#[derive(Debug, Clone, Copy)]
pub struct ResponseBounds {
    /// The maximum number of rows in the response.
    pub limit: usize,
    /// The size limit. The row that reaches it is the last one of the response.
    pub max_bytes: usize,
    /// How many rows are read at a time.
    pub page_size: usize,
    /// The number of rows read after which the response ends with the current page.
    pub max_visited: usize,
}

/// The rows that match, in order.
#[derive(Debug)]
pub struct FilteredRows<R> {
    /// The rows of this response.
    pub rows: Vec<R>,
    /// Where the next request continues. `None` if there are no more rows.
    pub more: Option<ScanPosition>,
}

/// Finds the rows after the position `after` that match `filter`.
///
/// `read` returns the rows that follow a position, in order. `position` returns the position of a
/// row.
///
/// # Errors
///
/// The first error of `read`.
pub async fn walk<R, E, F>(
    filter: &impl RowFilter,
    after: Option<ScanPosition>,
    bounds: ResponseBounds,
    position: impl Fn(&R) -> ScanPosition,
    mut read: impl FnMut(ScanPosition, usize) -> F,
) -> Result<FilteredRows<R>, E>
where
    R: ListedRow,
    F: Future<Output = Result<GatheredRows<R>, E>>,
{
    let mut rows = Vec::new();
    let Some(start) = filter.start() else {
        return Ok(FilteredRows { rows, more: None });
    };

    let mut after = match after {
        Some(after) => after.max(start),
        None => start,
    };
    let mut visited = 0;
    let mut bytes = 0;
    loop {
        let GatheredRows { rows: page, more } = read(after.clone(), bounds.page_size).await?;
        // A page that is shorter because its rows are large counts as a whole one.
        visited += bounds.page_size;

        for row in page {
            let row_position = position(&row);
            // An earlier `SkipTo` has moved the scan past this row.
            if row_position <= after {
                continue;
            }

            let (actor, key) = &row_position;
            let mut verdict = filter.evaluate(actor, key);
            if verdict == FilterVerdict::Match
                && actor.is_service_key()
                && !filter.includes_workflows()
            {
                verdict = FilterVerdict::SkipTo(after_type(actor));
            }

            after = row_position;
            match verdict {
                FilterVerdict::Match => {
                    bytes += row.size();
                    rows.push(row);
                    if rows.len() == bounds.limit || bytes >= bounds.max_bytes {
                        return Ok(FilteredRows {
                            rows,
                            more: Some(after),
                        });
                    }
                }
                FilterVerdict::SkipTo(to) => after = after.max(to),
                FilterVerdict::Stop => return Ok(FilteredRows { rows, more: None }),
            }
        }

        if !more {
            return Ok(FilteredRows { rows, more: None });
        }
        if visited >= bounds.max_visited {
            return Ok(FilteredRows {
                rows,
                more: Some(after),
            });
        }
    }
}

/// The rows of all namespaces, or of one.
pub struct NamespaceRows<'a, J> {
    /// The namespace to scan, or `None` for all.
    pub only: Option<&'a str>,
    /// Evaluates a row with the filter for its namespace, which is the first argument. See
    /// [`evaluate_from_start`].
    pub evaluate_in: J,
}

impl<J: Fn(&str, &ActorKey, &str) -> FilterVerdict> RowFilter for NamespaceRows<'_, J> {
    fn start(&self) -> Option<ScanPosition> {
        Some(before_actor(self.only.unwrap_or_default(), "", ""))
    }

    fn evaluate(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
        let namespace = bucket::app_namespace(&actor.namespace);
        if self.only.is_some_and(|only| only != namespace) {
            return FilterVerdict::Stop;
        }

        // Lists of state do not show the rows of pub/sub. They follow all other rows of their
        // namespace.
        let is_hidden = is_topic_namespace(&actor.namespace);
        let verdict = if is_hidden {
            FilterVerdict::Stop
        } else {
            (self.evaluate_in)(namespace, actor, key)
        };

        match verdict {
            FilterVerdict::Stop if self.only.is_none() => {
                FilterVerdict::SkipTo(after_namespace(namespace))
            }
            verdict @ (FilterVerdict::Match | FilterVerdict::SkipTo(_) | FilterVerdict::Stop) => {
                verdict
            }
        }
    }
}

/// The rows of an export: those of a filter, with workflow instances and their companions.
pub struct ExportedRows<F, W> {
    /// Selects the rows of actors and buckets.
    pub filter: F,
    /// Whether the export includes the instance of this key or companion. `None` if it includes no
    /// workflows.
    pub has_instance: Option<W>,
}

impl<F: RowFilter, W: Fn(&ActorKey) -> bool> RowFilter for ExportedRows<F, W> {
    fn start(&self) -> Option<ScanPosition> {
        self.filter.start()
    }

    fn evaluate(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
        let verdict = self.filter.evaluate(actor, key);
        let Some(has_instance) = &self.has_instance else {
            return verdict;
        };

        if actor.is_companion() || (actor.is_workflow_instance() && verdict == FilterVerdict::Match)
        {
            if has_instance(actor) {
                FilterVerdict::Match
            } else {
                FilterVerdict::SkipTo(after_actor(actor))
            }
        } else if verdict == FilterVerdict::Stop {
            // The companions sort after all other rows, so the scan must go on to them.
            FilterVerdict::SkipTo(before_actor(COMPANIONS_NAMESPACE, "", ""))
        } else {
            verdict
        }
    }

    fn includes_workflows(&self) -> bool {
        self.has_instance.is_some()
    }
}

/// Evaluates a row for a scan that did not begin at the start of `filter`. Any skip goes at least
/// to that start.
pub fn evaluate_from_start(filter: &impl RowFilter, actor: &ActorKey, key: &str) -> FilterVerdict {
    match filter.evaluate(actor, key) {
        FilterVerdict::SkipTo(to) => match filter.start() {
            Some(start) => FilterVerdict::SkipTo(to.max(start)),
            None => FilterVerdict::Stop,
        },
        verdict @ (FilterVerdict::Match | FilterVerdict::Stop) => verdict,
    }
}

/// The rows of one namespace, optionally of one type and one id.
#[derive(Debug)]
pub struct ActorRows<'a> {
    /// The namespace to scan.
    pub namespace: &'a str,
    /// The actor type to match, or `None` for all.
    pub actor_type: Option<&'a str>,
    /// The actor id to match, or `None` for all.
    pub id: Option<&'a str>,
}

impl ActorRows<'_> {
    /// Whether the rows of `actor` match.
    pub fn contains(&self, actor: &ActorKey) -> bool {
        *actor.namespace == *self.namespace
            && self
                .actor_type
                .is_none_or(|actor_type| *actor.actor_type == *actor_type)
            && self.id.is_none_or(|id| *actor.actor_id == *id)
    }
}

impl RowFilter for ActorRows<'_> {
    fn start(&self) -> Option<ScanPosition> {
        // Rows sort by type before id, so the id narrows the start only together with a type.
        let id = self.actor_type.and(self.id).unwrap_or_default();
        Some(before_actor(
            self.namespace,
            self.actor_type.unwrap_or_default(),
            id,
        ))
    }

    fn evaluate(&self, actor: &ActorKey, _key: &str) -> FilterVerdict {
        let actor_type = &*actor.actor_type;
        let id = &*actor.actor_id;
        if *actor.namespace != *self.namespace
            || self.actor_type.is_some_and(|wanted| actor_type > wanted)
        {
            return FilterVerdict::Stop;
        }

        match (self.actor_type, self.id) {
            (Some(wanted), _) if actor_type < wanted => FilterVerdict::SkipTo(before_actor(
                self.namespace,
                wanted,
                self.id.unwrap_or_default(),
            )),
            (_, None) => FilterVerdict::Match,
            (_, Some(wanted)) if id == wanted => FilterVerdict::Match,
            (_, Some(wanted)) if id < wanted => {
                FilterVerdict::SkipTo(before_actor(self.namespace, actor_type, wanted))
            }
            (Some(_), Some(_)) => FilterVerdict::Stop,
            (None, Some(_)) => FilterVerdict::SkipTo(after_type(actor)),
        }
    }
}

/// The rows of one namespace whose Dapr key `app||type||id||key` begins with a prefix. The parts
/// may themselves contain `||`, so the joined text is compared.
pub struct PrefixRows<'a, A> {
    /// The namespace to scan.
    pub namespace: &'a str,
    /// The beginning of the Dapr keys to match.
    pub prefix: &'a str,
    /// All apps that have registered types.
    pub apps: BTreeSet<&'a str>,
    /// Returns the app of a type.
    pub app_for_type: A,
}

impl<'a, A: Fn(&str) -> &'a str> RowFilter for PrefixRows<'a, A> {
    fn start(&self) -> Option<ScanPosition> {
        let first_types = self
            .apps
            .iter()
            .filter_map(|app| match strip_part(self.prefix, app) {
                PrefixRest::All => Some(""),
                PrefixRest::Remainder(rest) => Some(first_part(rest)),
                PrefixRest::Mismatch => None,
            });
        first_types
            .min()
            .map(|actor_type| before_actor(self.namespace, actor_type, ""))
    }

    fn evaluate(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
        let actor_type = &*actor.actor_type;
        let id = &*actor.actor_id;
        if *actor.namespace != *self.namespace {
            return FilterVerdict::Stop;
        }

        let type_prefix = match strip_part(self.prefix, (self.app_for_type)(actor_type)) {
            PrefixRest::All => return FilterVerdict::Match,
            PrefixRest::Remainder(rest) => rest,
            PrefixRest::Mismatch => return self.skip_type(actor),
        };
        let id_prefix = match strip_part(type_prefix, actor_type) {
            PrefixRest::All => return FilterVerdict::Match,
            PrefixRest::Remainder(rest) => rest,
            PrefixRest::Mismatch => return self.skip_type(actor),
        };

        match strip_part(id_prefix, id) {
            PrefixRest::All => FilterVerdict::Match,
            PrefixRest::Remainder(rest) => match_key_prefix(actor, key, rest),
            // An id that matches begins with the first part of the remaining prefix, so it does not
            // sort before that.
            PrefixRest::Mismatch if id < first_part(id_prefix) => FilterVerdict::SkipTo(
                before_actor(self.namespace, actor_type, first_part(id_prefix)),
            ),
            PrefixRest::Mismatch if id > id_prefix => FilterVerdict::SkipTo(after_type(actor)),
            PrefixRest::Mismatch => FilterVerdict::SkipTo(after_actor(actor)),
        }
    }
}

/// Selects the rows of one actor or bucket whose key begins with `key_prefix`.
fn match_key_prefix(actor: &ActorKey, key: &str, key_prefix: &str) -> FilterVerdict {
    if key.starts_with(key_prefix) {
        FilterVerdict::Match
    } else if key < key_prefix {
        // A skip includes its position, so stop short of the prefix, which may itself be a key.
        let mut predecessor = key_prefix.to_owned();
        predecessor.pop();
        FilterVerdict::SkipTo((actor.clone(), predecessor))
    } else {
        FilterVerdict::SkipTo(after_actor(actor))
    }
}

/// All state rows of one namespace whose Dapr key begins with a prefix: first those of actors, then
/// those of buckets.
pub struct StateRowsByPrefix<'a, A>(pub PrefixRows<'a, A>);

impl<'a, A: Fn(&str) -> &'a str> RowFilter for StateRowsByPrefix<'a, A> {
    fn start(&self) -> Option<ScanPosition> {
        self.0.start().or_else(|| Some(self.first_bucket()))
    }

    fn evaluate(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
        let Self(actor_rows) = self;
        match StateBucket::from_storage_key(actor)
            .filter(|bucket| bucket.namespace == actor_rows.namespace)
        {
            Some(bucket) => {
                let bucket_prefix = bucket.full_key_prefix();
                match actor_rows.prefix.strip_prefix(&*bucket_prefix) {
                    Some(rest) => match_key_prefix(actor, key, rest),
                    None if bucket_prefix.starts_with(actor_rows.prefix) => FilterVerdict::Match,
                    None => FilterVerdict::SkipTo(after_actor(actor)),
                }
            }
            None => match actor_rows.evaluate(actor, key) {
                FilterVerdict::Stop if *actor.namespace == *actor_rows.namespace => {
                    FilterVerdict::SkipTo(self.first_bucket())
                }
                verdict @ (FilterVerdict::Match
                | FilterVerdict::SkipTo(_)
                | FilterVerdict::Stop) => verdict,
            },
        }
    }
}

impl<A> StateRowsByPrefix<'_, A> {
    /// Returns the position before the first bucket. Buckets sort right after the actors of their
    /// namespace.
    fn first_bucket(&self) -> ScanPosition {
        before_actor(&bucket::bucket_namespace(self.0.namespace), "", "")
    }
}

impl<A> PrefixRows<'_, A> {
    /// Returns the verdict for a row whose type does not match.
    fn skip_type(&self, actor: &ActorKey) -> FilterVerdict {
        let actor_type = &*actor.actor_type;
        // A type that matches begins with the remaining prefix, or is shorter and sorts before it.
        let is_beyond = self
            .apps
            .iter()
            .all(|app| match strip_part(self.prefix, app) {
                PrefixRest::All => false,
                PrefixRest::Remainder(rest) => actor_type > rest && !actor_type.starts_with(rest),
                PrefixRest::Mismatch => true,
            });

        if is_beyond {
            FilterVerdict::Stop
        } else {
            FilterVerdict::SkipTo(after_type(actor))
        }
    }
}

/// The values that apps have in this bucket, and in those that differ from it only by a later
/// partition key.
pub struct StoreValueRows(pub StateBucket);

impl RowFilter for StoreValueRows {
    fn start(&self) -> Option<ScanPosition> {
        Some((self.0.storage_key(), String::new()))
    }

    fn evaluate(&self, actor: &ActorKey, _key: &str) -> FilterVerdict {
        let StateBucket {
            namespace,
            store,
            prefix,
            ..
        } = &self.0;
        let is_same_store = |found: &StateBucket| {
            found.namespace == *namespace && found.store == *store && found.prefix == *prefix
        };

        match StateBucket::from_storage_key(actor).filter(is_same_store) {
            Some(found) if bucket::is_reserved(&found.partition_key) => {
                FilterVerdict::SkipTo(after_actor(actor))
            }
            Some(_) => FilterVerdict::Match,
            None => FilterVerdict::Stop,
        }
    }
}

/// The remainder of a prefix after `part||`.
enum PrefixRest<'a> {
    /// Nothing remains, so everything after the part matches.
    All,
    Remainder(&'a str),
    /// The prefix does not match the part.
    Mismatch,
}

/// Strips `part` and the following separator from `prefix`.
fn strip_part<'a>(prefix: &'a str, part: &str) -> PrefixRest<'a> {
    match prefix.strip_prefix(part) {
        Some(rest) => match rest.strip_prefix("||") {
            Some("") => PrefixRest::All,
            Some(rest) => PrefixRest::Remainder(rest),
            None if "||".starts_with(rest) => PrefixRest::All,
            None => PrefixRest::Mismatch,
        },
        None if part.starts_with(prefix) => PrefixRest::All,
        None => PrefixRest::Mismatch,
    }
}

fn first_part(prefix: &str) -> &str {
    // A `|` at the end may be the first half of a separator.
    let part = prefix.split("||").next().unwrap_or_default();
    if part.len() == prefix.len() {
        part.strip_suffix('|').unwrap_or(part)
    } else {
        part
    }
}

/// Returns the position before all rows of an actor. No row has an empty key.
pub fn before_actor(namespace: &str, actor_type: &str, id: &str) -> ScanPosition {
    (ActorKey::new(namespace, actor_type, id), String::new())
}

/// Returns the position after all rows of a namespace, including those of its buckets and of
/// pub/sub. Their internal namespaces append a NUL to its name, so they sort before `\x01`.
pub fn after_namespace(namespace: &str) -> ScanPosition {
    before_actor(&format!("{namespace}\x01"), "", "")
}

/// Returns the position after all rows of the actor's type: before the next possible name.
fn after_type(actor: &ActorKey) -> ScanPosition {
    (actor.after_type(), String::new())
}

fn after_actor(actor: &ActorKey) -> ScanPosition {
    (actor.successor(), String::new())
}

#[cfg(test)]
mod tests;
