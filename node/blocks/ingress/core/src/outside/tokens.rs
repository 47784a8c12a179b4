//! Where OAuth tokens are kept: values with a time to live, which all nodes share.
//!
//! Every write names the revision that it replaces. So of two requests that use the same code, only
//! one succeeds, provided that their values differ: see [`TokenWrite::value`].

use bytes::Bytes;

/// A value of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredToken {
    /// The value, which is opaque to the store.
    pub value: Bytes,
    /// The revision, which changes with each write of the key.
    pub revision: u64,
}

/// How old the result of a read may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenFreshness {
    /// The result includes every write that was acknowledged before.
    Latest,
    /// A value may be up to one second stale. An absent key is as with `Latest`, so a new token is
    /// valid at once.
    RecentIfPresent,
    /// A value, and also its absence, may be up to one second stale.
    Recent,
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenWrite {
    /// The key. It contains a hash, never the token.
    pub key: String,
    /// The revision that the key must have. `None`: it must be absent.
    pub replaces: Option<u64>,
    /// The new value. A write also counts as done if the key has exactly this value, so that it can
    /// be retried. Writers of which only one may succeed must therefore write distinct values.
    pub value: Bytes,
    /// When the store forgets the key, in milliseconds since 1970.
    pub kept_until: i64,
}

/// The cluster did not respond in time. A write may still have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("The store of tokens is not available")]
pub struct TokenStoreUnavailable;

/// The tokens of one Apigee environment, as a proxy's policies access them.
pub trait TokenStore: Send + Sync {
    /// Reads a key. Returns `None` if it is absent.
    ///
    /// # Errors
    ///
    /// The cluster does not respond. An older value is never returned instead, because it may be
    /// revoked.
    fn read_token(
        &self,
        key: &str,
        freshness: TokenFreshness,
    ) -> impl Future<Output = Result<Option<StoredToken>, TokenStoreUnavailable>> + Send;

    /// Writes a key by compare-and-set. Returns `true` once the value is on disk, and `false` if
    /// the key has a different revision.
    ///
    /// # Errors
    ///
    /// The cluster does not respond.
    fn write_token(
        &self,
        write: TokenWrite,
    ) -> impl Future<Output = Result<bool, TokenStoreUnavailable>> + Send;
}
