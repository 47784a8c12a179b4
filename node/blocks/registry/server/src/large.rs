//! Reads large rows, such as contracts and histories. Unlike other rows, which every node has in
//! memory, they exist only on the disks of the registry's replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::clock;
use callboard_proto::calls as wire;
use callboard_raft::{RegistryReplica, RegistryRow};
use callboard_registry_core::draft::LargeRow;

use crate::context::{ATTEMPT_DELAY, REQUEST_TIMEOUT, RegistryContext};
use crate::rows::LocalRows;

/// About how many bytes of rows are read at once. A message between nodes has at most 64 MiB, and a
/// row 16 MiB.
pub const CHUNK_BYTES: usize = 16 << 20;

/// The large rows that a request reads, by key.
pub type FetchedRows = BTreeMap<Bytes, LargeRow>;

/// Reads a large row from this node's replica. Returns `None` if the disk cannot be read.
pub fn read_row(replica: &RegistryReplica, key: &Bytes) -> Option<LargeRow> {
    match replica.row(key) {
        Ok(Some(RegistryRow {
            revision, value, ..
        })) => Some(LargeRow::Found { revision, value }),
        Ok(None) => Some(LargeRow::Absent),
        Err(error) => {
            tracing::error!(%error, "a row of the registry cannot be read");
            None
        }
    }
}

/// Reads the rows of `keys` in order until they total at least `limit` bytes. Returns `None` if a
/// read fails.
pub fn read_chunk(
    keys: &[Bytes],
    limit: usize,
    read: impl Fn(&Bytes) -> Option<LargeRow>,
) -> Option<Vec<(Bytes, LargeRow)>> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for key in keys {
        if bytes >= limit {
            break;
        }
        let row = read(key)?;
        if let LargeRow::Found { value, .. } = &row {
            bytes += value.len();
        }
        rows.push((key.clone(), row));
    }
    Some(rows)
}

/// Reads large rows from the replica of this node, or from that of another node.
pub struct LargeRowReader {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
}

impl LargeRowReader {
    pub fn new(context: Arc<RegistryContext>, rows: Arc<LocalRows>) -> Self {
        Self { context, rows }
    }

    /// Reads one row from a replica that is as recent as this node. Returns `None` if no replica
    /// responds.
    pub async fn read(&self, key: Bytes) -> Option<LargeRow> {
        let mut fetched = FetchedRows::new();
        self.fetch(vec![key.clone()], &mut fetched).await;
        fetched.remove(&key)
    }

    /// Adds the rows of `keys` to `fetched`, from a replica that is as recent as this node. Returns
    /// `false` if no replica responds.
    ///
    /// Only one chunk is read. The handler requests the remaining rows if it needs them.
    pub async fn fetch(&self, keys: Vec<Bytes>, fetched: &mut FetchedRows) -> bool {
        let index = self.rows.index();
        if let Some(replica) = self.context.groups.registry()
            && replica.applied_index() >= index
        {
            fetched.extend(
                read_chunk(&keys, CHUNK_BYTES, |key| read_row(&replica, key)).unwrap_or_default(),
            );
            return true;
        }

        let deadline = clock::monotonic().saturating_add(REQUEST_TIMEOUT);
        for attempt in 0.. {
            if let Some(wire::RegistryRows { rows, unread }) =
                self.fetch_remote(&keys, index, attempt).await
            {
                // A key that was read but has no row in the response is absent.
                let read_count = keys.len().saturating_sub(unread as usize);
                fetched.extend(
                    keys.into_iter()
                        .take(read_count)
                        .map(|key| (key, LargeRow::Absent)),
                );
                for wire::RegistryRow {
                    key,
                    revision,
                    value,
                } in rows
                {
                    fetched.insert(key, LargeRow::Found { revision, value });
                }
                return true;
            }

            if clock::monotonic() >= deadline {
                break;
            }
            tokio::time::sleep(ATTEMPT_DELAY).await;
        }
        false
    }

    async fn fetch_remote(
        &self,
        keys: &[Bytes],
        index: u64,
        attempt: usize,
    ) -> Option<wire::RegistryRows> {
        let node = self.context.replica_node(attempt)?;
        let request = wire::RegistryRead {
            keys: keys.to_vec(),
            index,
        };
        self.context
            .links
            .request(node, &request, REQUEST_TIMEOUT)
            .await
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_that_are_too_large_for_one_message_are_read_in_pieces() {
        let read = |key: &Bytes| match &**key {
            b"damaged" => None,
            b"absent" => Some(LargeRow::Absent),
            _ => Some(LargeRow::Found {
                revision: 1,
                value: Bytes::from_static(&[0; 60]),
            }),
        };
        let count = |keys: &[&'static str]| {
            let keys: Vec<Bytes> = keys
                .iter()
                .map(|key| Bytes::from_static(key.as_bytes()))
                .collect();
            read_chunk(&keys, 100, read).map(|rows| rows.len())
        };
        assert_eq!(count(&["a", "absent", "b", "c", "damaged"]), Some(3));
        assert_eq!(count(&["c", "absent"]), Some(2));
        assert_eq!(count(&["c", "damaged"]), None);
    }
}
