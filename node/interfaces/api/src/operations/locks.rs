//! Distributed locks. A lock is a value in the built-in store: the name of the lock's owner. It
//! expires with the lock.
//!
//! A write may take longer than its lock lasts, for example while the log has no majority. So the
//! node reads the lock back and measures the time since it has asked for it. It grants only a lock
//! that has not expired by either.
//!
//! The fencing token of a lock is the revision of its last write, so each grant has a higher one
//! than the one before. Source: Kleppmann, "How to do distributed locking", 2016.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::owner::Error as OwnerError;
use callboard_base::clock;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{ActorOp, CommandRejection};
use callboard_proto::dapr::runtime::unlock_response::Status;
use callboard_proto::dapr::runtime::{TryLockRequest, UnlockRequest};
use callboard_types::ActorKey;
use callboard_types::bucket::LOCK_BUCKET;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::actors::errors::common;
use super::state::bucket_place;
use crate::context::NodeContext;

/// How often `unlock` reads a lock again if it has changed meanwhile.
const MAX_TRIES: usize = 8;
/// How often one request writes its lock at most.
const MAX_WRITES: usize = 4;
/// The header with the fencing token of a lock.
const FENCING_TOKEN: HeaderName = HeaderName::from_static("callboard-fencing-token");

/// How an app asks for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockRequestKind {
    /// Dapr's request: the lock must be free. It is refused at once if the lock is taken, even by
    /// the same owner.
    Take,
    /// The owner must still have the lock. It then lasts for the given time from now on.
    Prolong,
}

/// The answer to a request for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockAnswer {
    Granted { token: u64 },
    Refused,
}

impl LockAnswer {
    pub fn is_granted(self) -> bool {
        self != Self::Refused
    }

    /// The headers of the answer, over HTTP and gRPC.
    pub fn headers(self) -> HeaderMap {
        match self {
            Self::Granted { token } => {
                HeaderMap::from_iter([(FENCING_TOKEN, HeaderValue::from(token))])
            }
            Self::Refused => HeaderMap::new(),
        }
    }
}

/// Takes or prolongs a lock for the owner that the app names.
///
/// # Errors
///
/// There is no such lock store, the request is incomplete, or the store does not answer before the
/// lock expires.
pub async fn lock(
    node: &NodeContext,
    kind: LockRequestKind,
    asked: &TryLockRequest,
) -> Result<LockAnswer, ApiError> {
    let TryLockRequest {
        store_name,
        resource_id,
        lock_owner,
        expiry_in_seconds,
    } = asked;
    let bucket = bucket(node, store_name, resource_id, lock_owner)?;
    let lasts = u64::try_from(*expiry_in_seconds)
        .ok()
        .filter(|seconds| *seconds > 0)
        .map(Duration::from_secs);
    let lasts = lasts.ok_or_else(|| {
        lacking(format!(
            "ExpiryInSeconds is not positive in lock store {store_name}"
        ))
    })?;
    let lock = WantedLock {
        node,
        bucket,
        resource: resource_id,
        owner: lock_owner,
        lasts,
    };
    // The revision of the lock, if this request has written it and must write it again.
    let (mut written, mut writes) = (None, 0);
    for _ in 0..MAX_WRITES {
        let revision = match kind {
            LockRequestKind::Take => written.take(),
            LockRequestKind::Prolong => match lock
                .revision()
                .await
                .map_err(|error| not_granted(writes, &error))?
            {
                Some(revision) => Some(revision),
                None => return Ok(LockAnswer::Refused),
            },
        };
        let begun = clock::monotonic();
        match lock.write(revision).await {
            Ok(()) => writes += 1,
            Err(error) if !is_changed(&error) => return Err(not_granted(writes, &error)),
            Err(_) if revision.is_none() => return Ok(LockAnswer::Refused),
            Err(_) => continue,
        }
        let read = lock
            .revision()
            .await
            .map_err(|error| not_granted(writes, &error))?;
        let took = clock::monotonic().saturating_since(begun);
        written = own_revision(read, took, lasts);
        if let Some(token) = written.filter(|_| may_grant(took, lasts, writes)) {
            return Ok(LockAnswer::Granted { token });
        }
    }
    let why = "failed to try acquiring lock: it has expired or changed each time before it could \
               be granted";
    Err(ApiError::new(ApiCode::OutcomeUnknown, why))
}

/// The revision that a request has `read` back, if it is that of its own write, which began `took`
/// ago. After the lock's time, another request with the same owner may have taken the lock.
fn own_revision(read: Option<u64>, took: Duration, lasts: Duration) -> Option<u64> {
    read.filter(|_| took < lasts)
}

/// Whether a lock may be granted whose write number `writes` began `took` ago. If the first write
/// has used up much of the lock's time, the node writes it again, so that the app gets the time
/// that it has asked for.
fn may_grant(took: Duration, lasts: Duration, writes: usize) -> bool {
    took < if writes == 1 { lasts / 4 } else { lasts }
}

/// The error of a request that has written its lock `writes` times. After a write the app may have
/// the lock.
fn not_granted(writes: usize, error: &Error) -> ApiError {
    const WHAT: &str = "failed to try acquiring lock";
    match writes {
        0 => failed(ApiCode::TryLock, WHAT, error),
        _ => ApiError::new(ApiCode::OutcomeUnknown, format!("{WHAT}: {error}")),
    }
}

/// A lock that an app asks for.
struct WantedLock<'a> {
    node: &'a NodeContext,
    bucket: ActorKey,
    resource: &'a str,
    owner: &'a str,
    lasts: Duration,
}

impl WantedLock<'_> {
    /// The revision of the stored lock. `None`: the lock is free, or has another owner.
    async fn revision(&self) -> Result<Option<u64>, Error> {
        let stored = self.node.actors.state(&self.bucket, self.resource).await?;
        Ok(stored
            .filter(|lock| lock.value == self.owner.as_bytes())
            .map(|lock| lock.revision))
    }

    /// Writes the lock if the stored one has this revision; with `None`, if the lock is free.
    async fn write(&self, revision: Option<u64>) -> Result<(), Error> {
        let (now, key) = (clock::wall(), self.resource.to_owned());
        let lock = ActorOp::Upsert {
            key: key.clone(),
            value: Bytes::copy_from_slice(self.owner.as_bytes()),
            expires_at: Some(now.saturating_add(self.lasts)),
        };
        self.node
            .actors
            .write(
                &self.bucket,
                vec![ActorOp::Expect { key, revision }, lock],
                now,
            )
            .await
    }
}

/// Releases a lock, if this owner has it.
///
/// # Errors
///
/// There is no such lock store, or the request is incomplete.
pub async fn unlock(node: &NodeContext, asked: &UnlockRequest) -> Result<Status, ApiError> {
    let UnlockRequest {
        store_name,
        resource_id,
        lock_owner,
    } = asked;
    let bucket = bucket(node, store_name, resource_id, lock_owner)?;
    let failed = |error: &Error| failed(ApiCode::Unlock, "failed to release lock", error);
    for _ in 0..MAX_TRIES {
        let Some(lock) = node
            .actors
            .state(&bucket, resource_id)
            .await
            .map_err(|error| failed(&error))?
        else {
            return Ok(Status::LockDoesNotExist);
        };
        if lock.value != lock_owner.as_bytes() {
            return Ok(Status::LockBelongsToOthers);
        }
        let key = resource_id.clone();
        let as_seen = ActorOp::Expect {
            key: key.clone(),
            revision: Some(lock.revision),
        };
        match node
            .actors
            .write(
                &bucket,
                vec![as_seen, ActorOp::Delete { key }],
                clock::wall(),
            )
            .await
        {
            Ok(()) => return Ok(Status::Success),
            Err(error) if is_changed(&error) => {}
            Err(error) => return Err(failed(&error)),
        }
    }
    Ok(Status::InternalError)
}

/// Where the locks of a store are.
fn bucket(
    node: &NodeContext,
    store: &str,
    resource: &str,
    owner: &str,
) -> Result<ActorKey, ApiError> {
    let resources = node.resources.now();
    let Some(found) = resources.locks.iter().find(|lock| lock.name == store) else {
        return Err(match resources.locks.is_empty() {
            true => ApiError::new(
                ApiCode::LockStoreNotConfigured,
                "lock store is not configured",
            ),
            false => ApiError::new(
                ApiCode::LockStoreNotFound,
                format!("lock store {store} not found"),
            ),
        });
    };
    for (field, text) in [("ResourceId", resource), ("LockOwner", owner)] {
        if text.is_empty() {
            return Err(lacking(format!("{field} is empty in lock store {store}")));
        }
    }
    Ok(bucket_place(node, found, LOCK_BUCKET))
}

fn lacking(why: String) -> ApiError {
    ApiError::new(ApiCode::MalformedRequest, why)
}

/// Whether the lock is not as the write expects it.
fn is_changed(error: &Error) -> bool {
    matches!(
        error,
        Error::Owner(OwnerError::Rejected(CommandRejection::Unexpected { .. }))
    )
}

fn failed(code: ApiCode, what: &str, error: &Error) -> ApiError {
    common(error).unwrap_or_else(|| ApiError::new(code, format!("{what}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_is_read_back_after_its_time_may_be_of_another_request() {
        for (read, took, expected) in [
            (Some(2), 2_999, Some(2)),
            (Some(2), 3_000, None),
            (Some(2), 4_000, None),
            (None, 5, None),
        ] {
            assert_eq!(
                own_revision(read, Duration::from_millis(took), Duration::from_secs(3)),
                expected,
                "{took} ms"
            );
        }
    }

    #[test]
    fn a_late_lock_is_written_again_and_an_expired_one_is_never_granted() {
        for (took, writes, expected) in [
            (5, 1, true),
            (749, 1, true),
            (750, 1, false),
            (4_000, 1, false),
            (750, 2, true),
            (2_999, 2, true),
            (3_000, 2, false),
            (4_000, MAX_WRITES, false),
        ] {
            let is_granted = may_grant(Duration::from_millis(took), Duration::from_secs(3), writes);
            assert_eq!(is_granted, expected, "write {writes} took {took} ms");
        }
    }
}
