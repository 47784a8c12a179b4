//! Takes, prolongs and releases distributed locks. A lock is a value in the built-in store that
//! holds the name of the lock's owner, and has the lock's duration as its TTL.
//!
//! A write may take longer than its lock lasts, for example while the log has no majority. So the
//! node reads the lock back and measures the time since the write began. It grants the lock only if
//! both show that it has not expired.
//!
//! The fencing token of a lock, with which a resource can reject a former holder, is the revision
//! of its last write. So each grant has a higher one than the one before. Source: Kleppmann, "How
//! to do distributed locking", 2016.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::api::errors::common_error;
use callboard_base::clock;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::hints;
use callboard_machine::partition::ActorOp;
use callboard_proto::dapr::runtime::unlock_response::Status;
use callboard_proto::dapr::runtime::{TryLockRequest, UnlockRequest};
use callboard_types::ActorKey;
use callboard_types::bucket::LOCK_BUCKET;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::context::LockApi;
use crate::bucket::bucket_key_unchecked;

/// How often `unlock` reads a lock again if it has changed meanwhile.
const MAX_UNLOCK_ATTEMPTS: usize = 8;
/// The maximum number of times that one request writes its lock.
const MAX_WRITES: usize = 4;
/// The header with the fencing token of a lock.
const FENCING_TOKEN: HeaderName = HeaderName::from_static("callboard-fencing-token");

/// Whether a request acquires a lock or extends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockRequestKind {
    /// Dapr's request: the lock must be free. It is refused at once if the lock is taken, even by
    /// the same owner.
    Take,
    /// The owner must still have the lock. It then lasts for the given time from now on.
    Prolong,
}

/// The response to a request for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockResponse {
    Granted { token: u64 },
    Refused,
}

impl LockResponse {
    pub fn is_granted(self) -> bool {
        self != Self::Refused
    }

    /// The headers of the response, over HTTP and gRPC.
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
/// There is no such lock store, the request is incomplete, or the store does not respond before the
/// lock expires.
pub async fn lock(
    api: &LockApi,
    kind: LockRequestKind,
    request: &TryLockRequest,
) -> Result<LockResponse, ApiError> {
    let TryLockRequest {
        store_name,
        resource_id,
        lock_owner,
        expiry_in_seconds,
    } = request;
    let bucket = resolve_bucket(api, store_name, resource_id, lock_owner)?;
    let ttl = u64::try_from(*expiry_in_seconds)
        .ok()
        .filter(|seconds| *seconds > 0)
        .map(Duration::from_secs);
    let ttl = ttl.ok_or_else(|| {
        malformed_request(format!(
            "ExpiryInSeconds is not positive in lock store {store_name}"
        ))
    })?;
    let lock = RequestedLock {
        api,
        bucket,
        resource: resource_id,
        owner: lock_owner,
        ttl,
    };

    // The revision of the lock, if this request has written it and must write it again.
    let mut written_revision = None;
    let mut writes = 0;
    for _ in 0..MAX_WRITES {
        let expected_revision = match kind {
            LockRequestKind::Take => written_revision.take(),
            LockRequestKind::Prolong => {
                let stored = lock.revision().await;
                match stored.map_err(|error| acquire_error(writes, &error))? {
                    Some(expected_revision) => Some(expected_revision),
                    None => return Ok(LockResponse::Refused),
                }
            }
        };

        let started_at = clock::monotonic();
        match lock.write(expected_revision).await {
            Ok(()) => writes += 1,
            Err(error) if !error.is_conflict() => return Err(acquire_error(writes, &error)),
            // The lock had to be free, and is taken.
            Err(_) if expected_revision.is_none() => return Ok(LockResponse::Refused),
            // The lock has changed or expired since it was read.
            Err(_) => continue,
        }

        let read_revision = lock
            .revision()
            .await
            .map_err(|error| acquire_error(writes, &error))?;
        let elapsed = clock::monotonic().saturating_since(started_at);
        written_revision = own_revision(read_revision, elapsed, ttl);
        if let Some(token) = written_revision
            && may_grant(elapsed, ttl, writes)
        {
            return Ok(LockResponse::Granted { token });
        }
    }

    let message = "failed to try acquiring lock: it has expired or changed each time before it \
                   could be granted";
    Err(ApiError::new(ApiCode::OutcomeUnknown, message))
}

/// Returns the revision that was read back, if it must be that of the request's own write, which
/// began `elapsed` ago.
///
/// After the TTL, another request with the same owner may have taken the lock.
fn own_revision(read_revision: Option<u64>, elapsed: Duration, ttl: Duration) -> Option<u64> {
    read_revision.filter(|_| elapsed < ttl)
}

/// Whether the lock may be granted after `writes` writes, the last of which began `elapsed` ago.
///
/// If the first write has used up a quarter of the TTL or more, the node writes the lock again, so
/// that the app gets the time that it requested.
fn may_grant(elapsed: Duration, ttl: Duration, writes: usize) -> bool {
    elapsed < if writes == 1 { ttl / 4 } else { ttl }
}

/// Builds the error for a request that has written its lock `writes` times. After a write the app
/// may have the lock, so the outcome is unknown.
fn acquire_error(writes: usize, error: &Error) -> ApiError {
    const CONTEXT: &str = "failed to try acquiring lock";
    match writes {
        0 => to_api_error(ApiCode::TryLock, CONTEXT, error),
        _ => ApiError::new(ApiCode::OutcomeUnknown, format!("{CONTEXT}: {error}")),
    }
}

/// A lock that an app requests.
struct RequestedLock<'a> {
    api: &'a LockApi,
    bucket: ActorKey,
    resource: &'a str,
    owner: &'a str,
    ttl: Duration,
}

impl RequestedLock<'_> {
    /// Reads the revision of the stored lock. Returns `None` if the lock is free or has a different
    /// owner.
    async fn revision(&self) -> Result<Option<u64>, Error> {
        let stored = self.api.actors.state(&self.bucket, self.resource).await?;
        Ok(stored
            .filter(|lock| lock.value == self.owner.as_bytes())
            .map(|lock| lock.revision))
    }

    /// Writes the lock if the stored one has this revision; with `None`, if the lock is free.
    async fn write(&self, revision: Option<u64>) -> Result<(), Error> {
        let now = clock::wall();
        let key = self.resource.to_owned();
        let lock = ActorOp::Upsert {
            key: key.clone(),
            value: Bytes::copy_from_slice(self.owner.as_bytes()),
            expires_at: Some(now.saturating_add(self.ttl)),
        };
        self.api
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
pub async fn unlock(api: &LockApi, request: &UnlockRequest) -> Result<Status, ApiError> {
    let UnlockRequest {
        store_name,
        resource_id,
        lock_owner,
    } = request;
    let bucket = resolve_bucket(api, store_name, resource_id, lock_owner)?;
    let to_error = |error: &Error| to_api_error(ApiCode::Unlock, "failed to release lock", error);

    for _ in 0..MAX_UNLOCK_ATTEMPTS {
        let stored = api.actors.state(&bucket, resource_id).await;
        let Some(lock) = stored.map_err(|error| to_error(&error))? else {
            return Ok(Status::LockDoesNotExist);
        };
        if lock.value != lock_owner.as_bytes() {
            return Ok(Status::LockBelongsToOthers);
        }

        let key = resource_id.clone();
        let expect_unchanged = ActorOp::Expect {
            key: key.clone(),
            revision: Some(lock.revision),
        };
        let ops = vec![expect_unchanged, ActorOp::Delete { key }];
        match api.actors.write(&bucket, ops, clock::wall()).await {
            Ok(()) => return Ok(Status::Success),
            Err(error) if error.is_conflict() => {}
            Err(error) => return Err(to_error(&error)),
        }
    }

    Ok(Status::InternalError)
}

/// Validates the fields of a request, and returns the bucket that holds the store's locks.
fn resolve_bucket(
    api: &LockApi,
    store: &str,
    resource: &str,
    owner: &str,
) -> Result<ActorKey, ApiError> {
    crate::store_call::check_chosen(&api.node, store, ApiCode::LockStoreNotConfigured)?;
    let resources = api.node.resources.current();
    let Some(component) = resources.locks.iter().find(|lock| lock.name == store) else {
        let error = if resources.locks.is_empty() {
            ApiError::new(
                ApiCode::LockStoreNotConfigured,
                "lock store is not configured",
            )
        } else {
            ApiError::new(
                ApiCode::LockStoreNotFound,
                format!("lock store {store} not found"),
            )
        };
        let names = resources.locks.iter().map(|lock| lock.name.as_str());
        return Err(error.log_hint(hints::choices("lock stores", names)));
    };

    for (field, text) in [("ResourceId", resource), ("LockOwner", owner)] {
        if text.is_empty() {
            return Err(malformed_request(format!(
                "{field} is empty in lock store {store}"
            )));
        }
    }
    Ok(bucket_key_unchecked(&api.actors, component, LOCK_BUCKET))
}

fn malformed_request(message: String) -> ApiError {
    ApiError::new(ApiCode::MalformedRequest, message)
}

fn to_api_error(code: ApiCode, context: &str, error: &Error) -> ApiError {
    common_error(error).unwrap_or_else(|| ApiError::new(code, format!("{context}: {error}")))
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
