//! Lists with a filter over the rows of all partitions.
//!
//! Rows are sorted by namespace, type, id and key. So a list starts at the first row that its
//! filter may match, skips types and ids without a match, and ends behind the last match. If an
//! answer has read too many rows, or has large ones, it ends early and says where the next request
//! continues, so that no match is lost.
//!
//! The filters are pure code. The caller of [`walk`] passes the function that reads the rows.

use std::collections::BTreeSet;

use callboard_actors::GatheredRows;
use callboard_actors::owner::reads::ScanPosition;
use callboard_actors::protocol::scan::ListedRow;
use callboard_types::bucket::{self, StateBucket};
use callboard_types::{ActorKey, COMPANIONS_NAMESPACE, is_of_topics};

/// What a filter decides about a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilterVerdict {
    Wanted,
    /// The row does not match, and neither does any row up to this position.
    Jump(ScanPosition),
    /// The row does not match, and neither does any row behind it.
    Beyond,
}

/// A filter for sorted rows.
pub trait RowFilter {
    /// No row up to this position matches. `None` if no row at all can match.
    fn start(&self) -> Option<ScanPosition>;
    fn judge(&self, actor: &ActorKey, key: &str) -> FilterVerdict;

    /// Whether the rows of workflows can match.
    fn shows_workflows(&self) -> bool {
        false
    }
}

/// The limits of one answer.
#[derive(Debug, Clone, Copy)]
pub struct AnswerBounds {
    /// The most rows in the answer.
    pub limit: usize,
    /// The row with which the answer reaches this size is its last one.
    pub bytes: usize,
    /// How many rows are read at a time.
    pub page: usize,
    /// After this many rows have been read, the answer ends with the current page.
    pub visited: usize,
}

/// The rows that match, in order.
#[derive(Debug)]
pub struct FilteredRows<R> {
    pub rows: Vec<R>,
    /// Where the next request continues. `None` if there are no more rows.
    pub more: Option<ScanPosition>,
}

/// Finds the rows behind `after` that match `filter`. `read` returns the next rows behind a
/// position, in order. `position` returns the position of a row.
pub async fn walk<R, E, F>(
    filter: &impl RowFilter,
    after: Option<ScanPosition>,
    bounds: AnswerBounds,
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
    let mut after = after.map_or_else(|| start.clone(), |after| after.max(start.clone()));
    let (mut visited, mut bytes) = (0, 0);
    loop {
        let GatheredRows { rows: page, more } = read(after.clone(), bounds.page).await?;
        // A page that is shorter because its rows are large counts as a whole one.
        visited += bounds.page;
        for row in page {
            let at = position(&row);
            // The filter has skipped this row.
            if at <= after {
                continue;
            }
            let mut verdict = filter.judge(&at.0, &at.1);
            if verdict == FilterVerdict::Wanted && at.0.is_of_service() && !filter.shows_workflows()
            {
                verdict = FilterVerdict::Jump(behind_type(&at.0));
            }
            after = at;
            match verdict {
                FilterVerdict::Wanted => {
                    bytes += row.size();
                    rows.push(row);
                    if rows.len() == bounds.limit || bytes >= bounds.bytes {
                        return Ok(FilteredRows {
                            rows,
                            more: Some(after),
                        });
                    }
                }
                FilterVerdict::Jump(to) => after = after.max(to),
                FilterVerdict::Beyond => return Ok(FilteredRows { rows, more: None }),
            }
        }
        if !more {
            return Ok(FilteredRows { rows, more: None });
        }
        if visited >= bounds.visited {
            return Ok(FilteredRows {
                rows,
                more: Some(after),
            });
        }
    }
}

/// The rows of all namespaces, or of one.
pub struct NamespaceRows<'a, J> {
    /// `None`: all namespaces.
    pub only: Option<&'a str>,
    /// Judges a row by the filter for its namespace, which is the first argument. See
    /// [`judge_from_start`].
    pub judge_in: J,
}

impl<J: Fn(&str, &ActorKey, &str) -> FilterVerdict> RowFilter for NamespaceRows<'_, J> {
    fn start(&self) -> Option<ScanPosition> {
        Some(before(self.only.unwrap_or_default(), "", ""))
    }

    fn judge(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
        let namespace = bucket::namespace_of_apps(&actor.namespace);
        if self.only.is_some_and(|only| only != namespace) {
            return FilterVerdict::Beyond;
        }
        // Lists of state do not show the rows of pub/sub. They follow all other rows of their
        // namespace.
        let is_hidden = is_of_topics(&actor.namespace);
        let verdict = if is_hidden {
            FilterVerdict::Beyond
        } else {
            (self.judge_in)(namespace, actor, key)
        };
        match verdict {
            FilterVerdict::Beyond if self.only.is_none() => {
                FilterVerdict::Jump(behind_namespace(namespace))
            }
            verdict @ (FilterVerdict::Wanted | FilterVerdict::Jump(_) | FilterVerdict::Beyond) => {
                verdict
            }
        }
    }
}

/// The rows of an export: those of a filter, with workflow instances and their companions.
pub struct ExportedRows<F, W> {
    pub filter: F,
    /// Whether the export has the instance of this key or companion. `None`: it has no workflows.
    pub has_instance: Option<W>,
}

impl<F: RowFilter, W: Fn(&ActorKey) -> bool> RowFilter for ExportedRows<F, W> {
    fn start(&self) -> Option<ScanPosition> {
        self.filter.start()
    }

    fn judge(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
        let verdict = self.filter.judge(actor, key);
        let Some(has_instance) = &self.has_instance else {
            return verdict;
        };
        if actor.is_companion() || (actor.is_instance() && verdict == FilterVerdict::Wanted) {
            if has_instance(actor) {
                FilterVerdict::Wanted
            } else {
                FilterVerdict::Jump(behind_id(actor))
            }
        } else if verdict == FilterVerdict::Beyond {
            FilterVerdict::Jump(before(COMPANIONS_NAMESPACE, "", ""))
        } else {
            verdict
        }
    }

    fn shows_workflows(&self) -> bool {
        self.has_instance.is_some()
    }
}

/// The verdict of a filter for a list that has not begun at the start of that filter: a jump goes
/// at least there.
pub fn judge_from_start(filter: &impl RowFilter, actor: &ActorKey, key: &str) -> FilterVerdict {
    match filter.judge(actor, key) {
        FilterVerdict::Jump(to) => filter.start().map_or(FilterVerdict::Beyond, |start| {
            FilterVerdict::Jump(to.max(start))
        }),
        verdict @ (FilterVerdict::Wanted | FilterVerdict::Beyond) => verdict,
    }
}

/// The rows of one namespace, optionally of one type and one id.
#[derive(Debug)]
pub struct ActorRows<'a> {
    pub namespace: &'a str,
    pub actor_type: Option<&'a str>,
    pub id: Option<&'a str>,
}

impl ActorRows<'_> {
    pub fn holds(&self, actor: &ActorKey) -> bool {
        *actor.namespace == *self.namespace
            && self
                .actor_type
                .is_none_or(|kind| *actor.actor_type == *kind)
            && self.id.is_none_or(|id| *actor.actor_id == *id)
    }
}

impl RowFilter for ActorRows<'_> {
    fn start(&self) -> Option<ScanPosition> {
        let id = self.actor_type.and(self.id).unwrap_or_default();
        Some(before(
            self.namespace,
            self.actor_type.unwrap_or_default(),
            id,
        ))
    }

    fn judge(&self, actor: &ActorKey, _key: &str) -> FilterVerdict {
        let (kind, id) = (&*actor.actor_type, &*actor.actor_id);
        if *actor.namespace != *self.namespace || self.actor_type.is_some_and(|only| kind > only) {
            return FilterVerdict::Beyond;
        }
        match (self.actor_type, self.id) {
            (Some(only), _) if kind < only => {
                FilterVerdict::Jump(before(self.namespace, only, self.id.unwrap_or_default()))
            }
            (_, None) => FilterVerdict::Wanted,
            (_, Some(only)) if id == only => FilterVerdict::Wanted,
            (_, Some(only)) if id < only => FilterVerdict::Jump(before(self.namespace, kind, only)),
            (Some(_), Some(_)) => FilterVerdict::Beyond,
            (None, Some(_)) => FilterVerdict::Jump(behind_type(actor)),
        }
    }
}

/// The rows of one namespace whose Dapr key `app||type||id||key` begins with a prefix. The parts
/// may themselves contain `||`, so the joined text counts.
pub struct PrefixRows<'a, A> {
    pub namespace: &'a str,
    pub prefix: &'a str,
    /// All apps that have registered types.
    pub apps: BTreeSet<&'a str>,
    /// Returns the app of a type.
    pub app_of: A,
}

impl<'a, A: Fn(&str) -> &'a str> RowFilter for PrefixRows<'a, A> {
    fn start(&self) -> Option<ScanPosition> {
        let first = self
            .apps
            .iter()
            .filter_map(|app| match rest(self.prefix, app) {
                PrefixRest::All => Some(""),
                PrefixRest::Of(rest) => Some(first_part(rest)),
                PrefixRest::None => None,
            });
        first.min().map(|kind| before(self.namespace, kind, ""))
    }

    fn judge(&self, actor: &ActorKey, key: &str) -> FilterVerdict {
        let (kind, id) = (&*actor.actor_type, &*actor.actor_id);
        if *actor.namespace != *self.namespace {
            return FilterVerdict::Beyond;
        }
        let of_app = match rest(self.prefix, (self.app_of)(kind)) {
            PrefixRest::All => return FilterVerdict::Wanted,
            PrefixRest::Of(rest) => rest,
            PrefixRest::None => return self.other_type(actor),
        };
        let of_type = match rest(of_app, kind) {
            PrefixRest::All => return FilterVerdict::Wanted,
            PrefixRest::Of(rest) => rest,
            PrefixRest::None => return self.other_type(actor),
        };
        match rest(of_type, id) {
            PrefixRest::All => FilterVerdict::Wanted,
            PrefixRest::Of(rest) => by_key(actor, key, rest),
            // An id that matches begins with the first part of the remaining prefix, so it does not
            // sort before that.
            PrefixRest::None if id < first_part(of_type) => {
                FilterVerdict::Jump(before(self.namespace, kind, first_part(of_type)))
            }
            PrefixRest::None if id > of_type => FilterVerdict::Jump(behind_type(actor)),
            PrefixRest::None => FilterVerdict::Jump(behind_id(actor)),
        }
    }
}

/// Selects the rows of one actor or bucket whose key begins with a text.
fn by_key(at: &ActorKey, key: &str, beginning: &str) -> FilterVerdict {
    if key.starts_with(beginning) {
        FilterVerdict::Wanted
    } else if key < beginning {
        // This position is right before the first key that may match.
        let mut short = beginning.to_owned();
        short.pop();
        FilterVerdict::Jump((at.clone(), short))
    } else {
        FilterVerdict::Jump(behind_id(at))
    }
}

/// All state rows of one namespace whose Dapr key begins with a prefix: first those of actors, then
/// those of buckets.
pub struct StateRowsByPrefix<'a, A>(pub PrefixRows<'a, A>);

impl<'a, A: Fn(&str) -> &'a str> RowFilter for StateRowsByPrefix<'a, A> {
    fn start(&self) -> Option<ScanPosition> {
        self.0.start().or_else(|| Some(self.first_bucket()))
    }

    fn judge(&self, at: &ActorKey, key: &str) -> FilterVerdict {
        match StateBucket::at(at).filter(|bucket| bucket.namespace == self.0.namespace) {
            Some(bucket) => {
                let beginning = bucket.beginning();
                match self.0.prefix.strip_prefix(&*beginning) {
                    Some(rest) => by_key(at, key, rest),
                    None if beginning.starts_with(self.0.prefix) => FilterVerdict::Wanted,
                    None => FilterVerdict::Jump(behind_id(at)),
                }
            }
            None => match self.0.judge(at, key) {
                FilterVerdict::Beyond if *at.namespace == *self.0.namespace => {
                    FilterVerdict::Jump(self.first_bucket())
                }
                verdict @ (FilterVerdict::Wanted
                | FilterVerdict::Jump(_)
                | FilterVerdict::Beyond) => verdict,
            },
        }
    }
}

impl<A> StateRowsByPrefix<'_, A> {
    /// Buckets sort right behind the actors of their namespace.
    fn first_bucket(&self) -> ScanPosition {
        before(&bucket::namespace_of(self.0.namespace), "", "")
    }
}

impl<A> PrefixRows<'_, A> {
    /// The verdict for a row whose type does not match.
    fn other_type(&self, actor: &ActorKey) -> FilterVerdict {
        let kind = &*actor.actor_type;
        // A type that matches begins with the remaining prefix, or is shorter and sorts before it.
        let is_beyond = self.apps.iter().all(|app| match rest(self.prefix, app) {
            PrefixRest::All => false,
            PrefixRest::Of(rest) => kind > rest && !kind.starts_with(rest),
            PrefixRest::None => true,
        });
        if is_beyond {
            FilterVerdict::Beyond
        } else {
            FilterVerdict::Jump(behind_type(actor))
        }
    }
}

/// The values that apps have in this bucket, and in those that differ from it only by a later
/// partition key.
pub struct StoreValueRows(pub StateBucket);

impl RowFilter for StoreValueRows {
    fn start(&self) -> Option<ScanPosition> {
        Some((self.0.place(), String::new()))
    }

    fn judge(&self, at: &ActorKey, _key: &str) -> FilterVerdict {
        let StateBucket {
            namespace,
            store,
            prefix,
            ..
        } = &self.0;
        let is_wanted = |found: &StateBucket| {
            found.namespace == *namespace && found.store == *store && found.prefix == *prefix
        };
        match StateBucket::at(at).filter(is_wanted) {
            Some(found) if bucket::is_reserved(&found.partition_key) => {
                FilterVerdict::Jump(behind_id(at))
            }
            Some(_) => FilterVerdict::Wanted,
            None => FilterVerdict::Beyond,
        }
    }
}

/// What remains of a prefix behind `part||`.
enum PrefixRest<'a> {
    /// Nothing remains, so everything behind the part matches.
    All,
    Of(&'a str),
    /// The prefix does not match the part.
    None,
}

fn rest<'a>(prefix: &'a str, part: &str) -> PrefixRest<'a> {
    match prefix.strip_prefix(part) {
        Some(rest) => match rest.strip_prefix("||") {
            Some("") => PrefixRest::All,
            Some(rest) => PrefixRest::Of(rest),
            None if "||".starts_with(rest) => PrefixRest::All,
            None => PrefixRest::None,
        },
        None if part.starts_with(prefix) => PrefixRest::All,
        None => PrefixRest::None,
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

/// The position before all rows of an actor. No row has an empty key.
pub fn before(namespace: &str, actor_type: &str, id: &str) -> ScanPosition {
    (ActorKey::new(namespace, actor_type, id), String::new())
}

/// The position behind all actors, buckets and marks of a namespace. The keys of the last two
/// continue it with a NUL.
pub fn behind_namespace(namespace: &str) -> ScanPosition {
    before(&format!("{namespace}\x01"), "", "")
}

/// The position behind all rows of the actor's type: before the next possible name.
fn behind_type(actor: &ActorKey) -> ScanPosition {
    before(&actor.namespace, &format!("{}\0", actor.actor_type), "")
}

fn behind_id(actor: &ActorKey) -> ScanPosition {
    before(
        &actor.namespace,
        &actor.actor_type,
        &format!("{}\0", actor.actor_id),
    )
}

#[cfg(test)]
mod tests;
