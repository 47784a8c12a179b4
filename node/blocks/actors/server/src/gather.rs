//! Lists that cover all partitions: queries the owner of each partition for its rows, and merges
//! them into one ordered list. It is limited in rows and in bytes, because values may be large.
//!
//! Owners are found as the router finds them. Reads are idempotent, so a partition is asked again
//! until its owner responds or the time is up. If one owner does not respond in time, the whole
//! list fails with that partition's number, because an incomplete list would look complete.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use callboard_base::clock;
use callboard_machine::partition::DroppedFiring;
use callboard_network::peer::{PeerId, PeerRefusal};
use callboard_proto::calls as wire;
use callboard_raft::StateRow;
use callboard_types::{ActorKey, HashRange};
use callboard_util::Instant;

use crate::error::Error;
use crate::protocol::gateway_rights::GatewayRights;
use crate::protocol::owner_error::Error as OwnerError;
use crate::protocol::scan::{self, ListedRow, PAGE_BYTES, PartitionScan, RowList, ScanPage};
use crate::router::{ActorRouter, RouteTarget};

/// How many state rows of one actor or bucket are read at a time.
const STATE_PAGE_ROWS: usize = 1_000;
/// How many dropped firings a partition keeps.
pub(crate) const MAX_DROPPED_FIRINGS: usize =
    callboard_machine::limits::MAX_DROPPED_FIRINGS as usize;

/// The first rows of all partitions, in order.
#[derive(Debug)]
pub struct GatheredRows<R> {
    /// The rows without a gap between them. Large rows may end the list before its limit.
    pub rows: Vec<R>,
    /// Whether more rows may follow.
    pub more: bool,
}

/// Reads lists from the owners of partitions, and serves such reads for other nodes.
#[derive(Clone)]
pub(crate) struct RowGatherer {
    pub router: Arc<ActorRouter>,
}

impl RowGatherer {
    /// Returns the first rows by `order` that pass `filter`, from all partitions: `limit` rows, or
    /// as many as reach [`PAGE_BYTES`].
    pub async fn gather<R: ListedRow>(
        &self,
        scan: PartitionScan,
        limit: usize,
        order: fn(&R, &R) -> Ordering,
        filter: impl Fn(&R) -> bool,
    ) -> Result<GatheredRows<R>, Error> {
        let deadline = clock::monotonic().saturating_add(self.router.limits.retry_for);
        let mut gathered = GatheredRows {
            rows: Vec::new(),
            more: false,
        };

        // Query the partitions one after the other, so that few rows are in memory.
        let mut pending = VecDeque::from_iter(self.router.partitions.map().ranges());
        while let Some(range) = pending.pop_front() {
            match self.list(range, &scan, deadline).await {
                Ok((rows, more)) => {
                    gathered.more |= more;
                    gathered.merge(rows.into_iter().filter(&filter), limit, order);
                }
                Err(OwnerError::NotServing(_)) if self.router.partitions.has_split(range) => {
                    pending.extend(range.halves())
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(gathered)
    }

    /// Reads one page of the state of an actor, or of a *bucket* (keys of the state API that are
    /// stored like an actor): the rows after the key `after`, in order. The second value says
    /// whether there may be more.
    pub async fn state_page(
        &self,
        bucket: &ActorKey,
        after: Option<&str>,
    ) -> Result<(Vec<StateRow>, bool), Error> {
        let after = after.map(|key| (bucket.clone(), key.to_owned()));
        let scan = PartitionScan {
            list: RowList::State {
                only_actor: Some(bucket.clone()),
                after,
            },
            limit: STATE_PAGE_ROWS,
        };
        let scan = &scan;
        let deadline = clock::monotonic().saturating_add(self.router.limits.retry_for);

        let fetch = |range| async move {
            // Boxed, because the compiler cannot handle a future that is nested so deeply.
            Ok(Box::pin(self.router.query_owner(range, deadline, |target| {
                self.fetch_page(target, range, scan)
            }))
            .await?)
        };
        let mut pages = self
            .router
            .query_ranges(|range| range.contains(bucket), fetch)
            .await?;

        let ScanPage { rows, more } = pages.pop().ok_or_else(wrong_row_kind)?;
        let rows = StateRow::from_scan_rows(rows).ok_or_else(wrong_row_kind)?;
        let more = more || rows.len() >= STATE_PAGE_ROWS;
        Ok((rows, more))
    }

    /// Reads the rows of one partition page by page until there are no more, or `scan.limit` rows,
    /// or [`PAGE_BYTES`]. The second value says whether there may be more.
    async fn list<R: ListedRow>(
        &self,
        range: HashRange,
        scan: &PartitionScan,
        deadline: Instant,
    ) -> Result<(Vec<R>, bool), OwnerError> {
        let mut scan = scan.clone();
        let mut rows: Vec<R> = Vec::new();
        let limit = scan.limit;
        loop {
            let page = self
                .router
                .query_owner(range, deadline, |target| {
                    self.fetch_page(target, range, &scan)
                })
                .await?;
            let more = page.more;
            let found = R::from_scan_rows(page.rows);
            rows.extend(found.ok_or_else(wrong_row_kind)?);

            let at_limit = rows.len() >= limit;
            let has_capacity = !at_limit && rows.iter().map(R::size).sum::<usize>() < PAGE_BYTES;
            match rows.last() {
                Some(last) if more && has_capacity => {
                    scan = PartitionScan {
                        list: last.list_after(&scan.list),
                        limit: limit - rows.len(),
                    };
                }
                Some(_) | None => return Ok((rows, more || at_limit)),
            }
        }
    }

    async fn fetch_page(
        &self,
        target: RouteTarget,
        range: HashRange,
        scan: &PartitionScan,
    ) -> Result<ScanPage, OwnerError> {
        match target {
            RouteTarget::Local(owner) => {
                owner.serving_state_for_range(range)?.reads.list(scan).await
            }
            RouteTarget::Remote(node) => {
                let page = self
                    .router
                    .send_to_owner(node, range.partition, &scan::encode_scan(range, scan))
                    .await?;
                scan::decode_page(&scan.list, page)
                    .map_err(|error| OwnerError::Unknown(error.to_string().into()))
            }
            RouteTarget::Unknown => Err(OwnerError::NotServing(range.partition)),
        }
    }

    /// Handles another node's request for rows of a partition.
    pub async fn handle_scan(
        self,
        from: Arc<PeerId>,
        message: wire::Scan,
    ) -> Result<wire::Scanned, wire::ActorError> {
        let (range, scan) = scan::decode_scan(message).map_err(wire::ActorError::malformed)?;
        let page = self.read_for_peer(&from, range, &scan).await;
        page.map(scan::encode_page)
            .map_err(|error| self.router.encode_refusal(range.partition, &error))
    }

    /// Reads a page at this node's owner. An enrolled gateway gets only rows that it may read.
    async fn read_for_peer(
        &self,
        from: &PeerId,
        range: HashRange,
        scan: &PartitionScan,
    ) -> Result<ScanPage, OwnerError> {
        let rights = GatewayRights::for_peer(from);
        if let Some(rights) = rights {
            rights
                .check_scan(&scan.list)
                .map_err(|part| OwnerError::forbidden(from, part))?;
        }

        let state = self.router.serving_state_for_range(range)?;
        let mut page = state.reads.list(scan).await?;
        if let Some(rights) = rights {
            rights.truncate_page(&mut page);
        }
        Ok(page)
    }
}

fn wrong_row_kind() -> OwnerError {
    OwnerError::Storage("the owner listed rows of another kind".to_owned())
}

pub(crate) fn latest_first(a: &DroppedFiring, b: &DroppedFiring) -> Ordering {
    (b.dropped_at, &b.actor, &b.name).cmp(&(a.dropped_at, &a.actor, &a.name))
}

impl<R: ListedRow> GatheredRows<R> {
    /// Adds the rows of a partition, and keeps the first ones: `limit` rows, or as many as reach
    /// [`PAGE_BYTES`]. So at most the rows of two partitions are in memory.
    ///
    /// The list of each partition must be complete, or reach the same limit. Then no row is missing
    /// between two others.
    fn merge(
        &mut self,
        rows: impl Iterator<Item = R>,
        limit: usize,
        order: fn(&R, &R) -> Ordering,
    ) {
        self.rows.extend(rows);
        self.rows.sort_by(order);

        let mut bytes = 0;
        let mut keep_count = 0;
        for row in self.rows.iter().take(limit) {
            if bytes >= PAGE_BYTES {
                break;
            }
            bytes += row.size();
            keep_count += 1;
        }

        self.more |= keep_count < self.rows.len();
        self.rows.truncate(keep_count);
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::StateValue;
    use callboard_types::Timestamp;

    use super::*;

    fn row(id: &str, key: &str, size: usize) -> StateRow {
        StateRow {
            actor: ActorKey::new("ns", "Cat", id),
            key: key.to_owned(),
            value: StateValue {
                value: vec![0; size].into(),
                expires_at: None,
                revision: 1,
            },
        }
    }

    /// Merges partitions whose rows have these keys, and values of `size` bytes. Returns the keys,
    /// and whether there are more.
    fn merged(partitions: &[&[&str]], size: usize) -> (String, bool) {
        let mut gathered = GatheredRows::<StateRow> {
            rows: Vec::new(),
            more: false,
        };
        for keys in partitions {
            gathered.merge(keys.iter().map(|key| row("felix", key, size)), 4, |a, b| {
                a.key.cmp(&b.key)
            });
        }
        (
            gathered.rows.into_iter().map(|row| row.key).collect(),
            gathered.more,
        )
    }

    #[test]
    fn the_first_rows_of_all_partitions_are_kept_in_order() {
        assert_eq!(
            merged(&[&["b", "e", "i"], &[], &["a", "f", "g"], &["c"]], 1),
            ("abce".to_owned(), true)
        );
        assert_eq!(
            merged(&[&["b"], &[], &["a", "d"], &["c"]], 1),
            ("abcd".to_owned(), false)
        );
    }

    #[test]
    fn a_list_of_large_rows_ends_before_its_limit() {
        // Two rows reach the limit. Each partition has listed so many, and there may be more after
        // them.
        let partitions: [&[&str]; 3] = [&["b", "e"], &["c", "d"], &["a", "f"]];
        assert_eq!(merged(&partitions, PAGE_BYTES / 2), ("ab".to_owned(), true));
    }

    fn firing(id: &str, at: i64) -> DroppedFiring {
        DroppedFiring {
            actor: ActorKey::new("ns", "T", id),
            name: "r".into(),
            reminder_version: 1,
            occurrence: 1,
            due: Timestamp::from_secs(0),
            dropped_at: Timestamp::from_secs(at),
            reason: String::new(),
            data: None,
        }
    }

    #[test]
    fn unwanted_firings_do_not_use_up_the_limit() {
        let mut gathered = GatheredRows {
            rows: Vec::new(),
            more: false,
        };
        for start in [0, 1] {
            let mut kept: Vec<_> = (1..=MAX_DROPPED_FIRINGS as i64)
                .map(|n| firing("noisy", 1_000 * n))
                .collect();
            kept.extend([firing("quiet", 10 + start), firing("quiet", 20 + start)]);
            let wanted = kept
                .into_iter()
                .filter(|firing| &*firing.actor.actor_id == "quiet");
            gathered.merge(wanted, 3, latest_first);
        }
        let at: Vec<_> = gathered
            .rows
            .iter()
            .map(|firing| firing.dropped_at)
            .collect();
        assert_eq!(
            at,
            [21, 20, 11].map(Timestamp::from_secs),
            "the latest three, the latest first"
        );
    }
}
