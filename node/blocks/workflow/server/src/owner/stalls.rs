//! Remembers the stalled workflow instances that have left memory, so that they are not loaded and
//! replayed in vain.
//!
//! An instance is *stalled* if the code or the size limit of its workers does not fit its history.
//! Only different workers are worth another replay.

use std::collections::BTreeMap;

use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::workers::WorkersVersion;
use xxhash_rust::xxh3::xxh3_128;

/// How many stalled instances a partition remembers. Further ones are replayed whenever their
/// wake-ups fire.
const MAX_STALLS: usize = 16_384;

/// The version of each app's workers that could not do the work of an instance.
pub(super) type TriedWorkers = Vec<(WorkersVersion, String)>;

/// The workers that each stalled instance has tried, by a digest of its key, which may be long.
#[derive(Default)]
pub(super) struct KnownStalls(BTreeMap<u128, TriedWorkers>);

impl KnownStalls {
    pub fn remember(&mut self, key: &InstanceKey, tried: TriedWorkers) {
        if self.0.len() < MAX_STALLS {
            self.0.insert(digest(key), tried);
        }
    }

    /// Forgets a stall. Call it whenever the rows of the instance may change.
    pub fn forget(&mut self, key: &InstanceKey) {
        self.0.remove(&digest(key));
    }

    pub fn has_tried(&self, key: &InstanceKey, app: &str, workers: WorkersVersion) -> bool {
        let mut tried = self.0.get(&digest(key)).into_iter().flatten();
        tried.any(|(version, tried_app)| *version == workers && tried_app == app)
    }
}

fn digest(InstanceKey { namespace, app, id }: &InstanceKey) -> u128 {
    xxh3_128(format!("{namespace}\0{app}\0{id}").as_bytes())
}

#[cfg(test)]
mod tests {
    use callboard_types::{NodeId, Timestamp};
    use callboard_workflow_core::workers::{WorkerDirectory, WorkerOffer};

    use super::*;

    #[test]
    fn a_stall_counts_until_the_instance_or_the_workers_of_that_app_change() {
        let offer = |app: &str, stream| {
            let streams = [(stream, true)].into();
            (
                1,
                WorkerOffer {
                    namespace: "default".into(),
                    app: app.into(),
                    streams,
                    ..WorkerOffer::default()
                },
            )
        };
        let mut directory = WorkerDirectory::default();
        let mut with_streams = |shop, bank| {
            let offers = [
                (NodeId(1), offer("shop", shop)),
                (NodeId(2), offer("bank", bank)),
            ];
            directory = directory.next(offers.into(), Timestamp(0));
            directory.version("default", "shop")
        };
        let [key, other] = ["a", "b"].map(|id| InstanceKey::new("default", "shop", id));
        let mut stalls = KnownStalls::default();
        let first = with_streams(1, 1);
        stalls.remember(&key, vec![(first, "shop".into())]);
        assert!(!stalls.has_tried(&key, "bank", first));
        assert!(!stalls.has_tried(&other, "shop", first));
        assert!(stalls.has_tried(&key, "shop", with_streams(1, 2)));
        assert!(!stalls.has_tried(&key, "shop", with_streams(2, 2)));
        assert!(
            !stalls.has_tried(&key, "shop", with_streams(1, 2)),
            "a worker that was cut off may not have been asked"
        );
        stalls.forget(&key);
        assert!(!stalls.has_tried(&key, "shop", first));
    }
}
