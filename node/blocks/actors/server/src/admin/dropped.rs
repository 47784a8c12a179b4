//! The list of dropped firings, without those that an operator has repeated with success.
//!
//! A partition keeps its dropped firings until newer ones displace them. A repeated one has a
//! *mark*: a key in one of the node's own stores. The mark is set before the firing runs, so two
//! requests never run the same one.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_machine::limits::MAX_OPS;
use callboard_machine::partition::{ActorOp, DroppedFiring};
use callboard_types::bucket::{REPEATED_FIRINGS_STORE, StateBucket};
use callboard_types::key_hash;
use callboard_types::{ActorKey, Timestamp};
use parking_lot::Mutex;

use crate::{Actors, Error};

/// How long a mark lasts if the result of its firing is never known. The firing is then listed
/// again.
const PENDING_MARK_TTL: Duration = Duration::from_secs(300);

/// The key that marks one dropped firing.
pub(super) struct RepeatMark(String);

impl RepeatMark {
    pub fn new(actor: &ActorKey, name: &str, reminder_version: u64, occurrence: u64) -> Self {
        let id = format!("{}\0{name}", actor.actor_id);
        let hash = key_hash(&actor.namespace, &actor.actor_type, &id);
        Self(format!("{hash:016x}-{reminder_version}-{occurrence}"))
    }

    pub fn for_dropped(firing: &DroppedFiring) -> Self {
        Self::new(
            &firing.actor,
            &firing.name,
            firing.reminder_version,
            firing.occurrence,
        )
    }

    /// Runs `firing` unless it is marked, and returns whether it ran. The mark stays if it succeeds.
    pub async fn run_once(
        self,
        actors: &Actors,
        firing: impl Future<Output = Result<(), String>>,
    ) -> Result<bool, String> {
        let is_absent = ActorOp::Expect {
            key: self.0.clone(),
            revision: None,
        };
        let pending = self.set(Some(clock::wall().saturating_add(PENDING_MARK_TTL)));
        match write(actors, vec![is_absent, pending]).await {
            Ok(()) => {}
            Err(error) if error.is_conflict() => return Ok(false),
            Err(error) => return Err(format!("a dropped firing was not repeated: {error}")),
        }

        let outcome = firing.await;
        let change = match outcome {
            Ok(()) => self.set(None),
            Err(_) => ActorOp::Delete { key: self.0 },
        };
        let recorded = write(actors, vec![change]).await;
        outcome?;
        recorded
            .map_err(|error| format!("a firing has succeeded, but may be listed again: {error}"))?;
        Ok(true)
    }

    fn set(&self, expires_at: Option<Timestamp>) -> ActorOp {
        ActorOp::Upsert {
            key: self.0.clone(),
            value: Bytes::from_static(b"true"),
            expires_at,
        }
    }
}

/// Returns the latest dropped firings that `filter` accepts and that have no mark.
pub(super) async fn list(
    actors: &Actors,
    filter: impl Fn(&DroppedFiring) -> bool,
    limit: usize,
) -> Result<Vec<DroppedFiring>, Error> {
    let marks = read_marks(actors).await?;
    let is_listed = |firing: &DroppedFiring| {
        filter(firing) && !marks.contains(&RepeatMark::for_dropped(firing).0)
    };
    actors.scan_dropped(is_listed, limit).await
}

/// Deletes the marks of firings that no partition keeps any more. After an error they stay until
/// the next call.
pub(super) async fn forget_unlisted(actors: &Actors) {
    let forget = async {
        let unlisted = Mutex::new(read_marks(actors).await?);
        let keep_mark = |firing: &DroppedFiring| {
            unlisted.lock().remove(&RepeatMark::for_dropped(firing).0);
            false
        };
        actors.scan_dropped(keep_mark, 1).await?;

        let keys = Vec::from_iter(unlisted.into_inner());
        for keys in keys.chunks(MAX_OPS) {
            let deletions = keys.iter().map(|key| ActorOp::Delete { key: key.clone() });
            write(actors, deletions.collect()).await?;
        }
        Ok::<_, Error>(())
    };

    if let Err(error) = forget.await {
        tracing::debug!(%error, "old marks of repeated firings stay for now");
    }
}

async fn read_marks(actors: &Actors) -> Result<BTreeSet<String>, Error> {
    let mut marks = BTreeSet::new();
    loop {
        let after = marks.last().map(String::as_str);
        let (rows, has_more) = actors.state_page(&bucket(), after).await?;
        let is_last_page = !has_more || rows.is_empty();
        marks.extend(rows.into_iter().map(|row| row.key));
        if is_last_page {
            return Ok(marks);
        }
    }
}

async fn write(actors: &Actors, ops: Vec<ActorOp>) -> Result<(), Error> {
    actors.write(&bucket(), ops, clock::wall()).await
}

/// One bucket has the marks of all namespaces.
fn bucket() -> ActorKey {
    StateBucket {
        namespace: "default".to_owned(),
        store: REPEATED_FIRINGS_STORE.to_owned(),
        prefix: String::new(),
        partition_key: String::new(),
    }
    .storage_key()
}
