//! Keeps actors active when the *shared store*, the storage node that all nodes of a machine use,
//! moves to another process, with all of its partitions at once.
//!
//! Normally an owner sends a *notice* to the next one, so that activations continue. Here the next
//! owners do not run yet, so the notices go into a file beside the store.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use callboard_cluster_core::placement::DrainCause;
use callboard_os::checksum;
use callboard_proto::calls as wire;
use callboard_util::Instant;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;

use crate::host::sessions::PING_INTERVAL;
use crate::owner::{NextOwner, OwnerState, StoreHandover};
use crate::protocol::convert_handover;
use crate::runtime::Actors;

/// The file in which the last holder has described the partitions that it has quiesced.
const HANDOVER_FILE: &str = "handed";
/// How late the ping of a host may arrive. Calls wait meanwhile, so this is short.
const MAX_PING_DELAY: Duration = Duration::from_millis(100);

/// Quiesces and retires all owners within `timeout`, and writes their state into the data directory
/// `dir`. Turns that run after `by` are cut off.
///
/// Then it waits for the next ping of the hosts, whose response tells them of the hand-over. A host
/// that misses this response ends its actors when its lease expires.
pub async fn hand_over(actors: &Actors, dir: &Path, by: Instant, timeout: Duration) {
    let notices = Mutex::new(BTreeMap::new());
    let owners = actors.owners().all();

    let quiesced = async {
        OwnerState::quiesce(&actors.owners().serving(), NextOwner::StartsAtOnce, by).await;
        let retired = owners.iter().map(|owner| async {
            let ended = owner.hand_over(DrainCause::Shutdown { by }).await;
            owner.retire();

            // No turn can continue, because this node closes its links before the next one starts.
            // So a notice with turns is dropped, and its partition begins as after a failure.
            if let Some(notice) = ended.notice.filter(|notice| notice.turns.is_empty()) {
                notices.lock().insert(owner.id(), notice);
            }
        });
        join_all(retired).await;
    };

    if tokio::time::timeout(timeout, quiesced).await.is_err() {
        tracing::info!(
            "some partitions of the shared store are not handed over: their active actors end"
        );
    }
    actors.owners().handed_turns().cut_all();

    let handover = StoreHandover {
        partitions: notices.into_inner(),
        types: actors.configured_types(),
    };
    if let Err(error) = write_handover(dir, &handover) {
        tracing::warn!(
            %error,
            "the state of the partitions cannot be written down: active actors end"
        );
    }

    tokio::time::sleep(PING_INTERVAL + MAX_PING_DELAY).await;
}

/// Reads and removes the record of the store's last holder. It is valid for the next epoch only.
///
/// # Errors
///
/// The file exists, and cannot be read or removed.
pub fn take_handover(dir: &Path) -> io::Result<StoreHandover> {
    let file = dir.join(HANDOVER_FILE);
    let bytes = match fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(StoreHandover::default());
        }
        Err(error) => return Err(error),
    };
    fs::remove_file(&file)?;

    // If this cannot be read, the active actors end, which is always safe.
    let handover =
        checksum::unseal_bytes(&bytes).and_then(|bytes| wire::StoreHandover::decode(bytes).ok());
    Ok(handover
        .map(convert_handover::decode_store_handover)
        .unwrap_or_default())
}

fn write_handover(dir: &Path, handover: &StoreHandover) -> io::Result<()> {
    let encoded = convert_handover::encode_store_handover(handover).encode_to_vec();
    fs::write(dir.join(HANDOVER_FILE), checksum::seal_bytes(encoded))
}

#[cfg(test)]
mod tests {
    use callboard_actors_core::fence::ExpiredHosts;
    use callboard_dapr::actor_config::ActorTypeConfig;
    use callboard_types::{Epoch, PartitionId};

    use super::*;
    use crate::owner::HandoverNotice;

    #[test]
    fn the_handover_of_a_holder_is_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let notice = |epoch| HandoverNotice {
            epoch: Epoch(epoch),
            expired: ExpiredHosts::default(),
            turns: Vec::new(),
        };
        let partitions = BTreeMap::from([
            (PartitionId(0), notice(3)),
            (PartitionId(9), notice(70_000)),
        ]);
        let types = [(("default".into(), "Cat".into()), ActorTypeConfig::default())].into();
        let handover = StoreHandover { partitions, types };
        write_handover(dir.path(), &handover).unwrap();
        assert_eq!(take_handover(dir.path()).unwrap(), handover);
        assert_eq!(take_handover(dir.path()).unwrap(), StoreHandover::default());
    }
}
