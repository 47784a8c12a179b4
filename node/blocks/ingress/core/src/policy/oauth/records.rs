//! The stored records of OAuth tokens and authorization codes. The key is the SHA-256 of the token,
//! so the store cannot leak a token.
//!
//! `RevokeOAuthV2` does not search for tokens. It raises a [`RevocationMark`] of the app, of the
//! end user, or of both. A token records the generations of its marks when it is issued, and is
//! revoked when one of them is higher. So the result does not depend on the clocks of the nodes.
//!
//! The tokens that come from one code or one login are a *family*, which has a mark, too. A second
//! use of its code or of one of its refresh tokens sets that mark permanently (RFC 9700, sections
//! 4.2.4 and 4.14.2).
//!
//! Records are JSON. Keys and field names are part of the disk format.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use callboard_types::bucket::OAUTH_STORE;
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::fault::FlowFault;
use crate::outside::tokens::{TokenFreshness, TokenStore, TokenStoreUnavailable, TokenWrite};
use crate::outside::{QuotaKind, QuotaRequest, ScopedKey};

pub const MINUTE_MS: i64 = 60_000;
pub const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
/// The maximum lifetime of a token.
pub const MAX_LIFETIME_MS: i64 = 730 * DAY_MS;
/// The maximum total size of the names and values of a token's attributes.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;
/// The maximum size of the records that a node stores for one app and token kind within their
/// retention period.
const MAX_STORED_BYTES: u64 = 1 << 30;
/// How often a change is tried while other requests change the same key.
const MAX_ATTEMPTS: usize = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OAuthTokenKind {
    #[default]
    Access,
    Refresh,
    Code,
}

impl OAuthTokenKind {
    /// Returns the store key of a token. Each kind has its own keys, so a refresh token is not
    /// valid as an access token.
    pub fn key(self, token: &str) -> String {
        format!("{}/{}", self.letter(), digest(token))
    }

    fn letter(self) -> char {
        match self {
            Self::Access => 'a',
            Self::Refresh => 'r',
            Self::Code => 'c',
        }
    }
}

/// Returns the SHA-256 of `text` in base64url, which is also the method `S256` of RFC 7636.
pub fn digest(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(text.as_bytes()))
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OAuthTokenStatus {
    #[default]
    Approved,
    /// The token is revoked. `ValidateToken` can approve it again.
    Revoked,
    /// The token was exchanged or deleted, and counts as absent. Holds the id of that request,
    /// which makes its write unique.
    Used(String),
}

/// The refresh token of an access token, or the latest access token of a refresh token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerToken {
    pub key: String,
    pub issued_at: i64,
    pub expires_at: i64,
}

/// The parameters of an authorization request. The request that exchanges the code must match them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CodeBinding {
    pub redirect_uri: String,
    /// Whether the client sent the URI, in which case it must send it again (RFC 6749, section
    /// 4.1.3).
    pub is_uri_given: bool,
    pub state: String,
    /// The [`digest`] of the code verifier (RFC 7636).
    pub challenge: Option<String>,
    /// Whether the bundle keeps the challenge in an attribute. It may then get the verifier from
    /// elsewhere.
    pub is_checked_by_bundle: bool,
}

/// A token or a code. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenRecord {
    pub kind: OAuthTokenKind,
    pub client_id: String,
    pub app_id: String,
    pub end_user: String,
    pub grant_type: String,
    /// The granted scopes, separated by spaces.
    pub scope: String,
    /// The products that the token grants access to, as long as its client's API key still has
    /// them.
    pub products: Vec<String>,
    pub attributes: BTreeMap<String, String>,
    /// The attributes that are omitted from responses.
    pub hidden: BTreeSet<String>,
    pub issued_at: i64,
    pub expires_at: i64,
    pub status: OAuthTokenStatus,
    /// When it was issued, or approved again.
    pub approved_at: i64,
    /// The generations of its marks at `approved_at`, in the order of [`read_marks`].
    pub generations: Vec<i64>,
    /// The id of its family. Empty if its grant has neither a code nor a refresh token, or it was
    /// deleted.
    pub family: String,
    pub refresh_count: u64,
    pub partner: Option<PartnerToken>,
    pub binding: Option<CodeBinding>,
}

impl TokenRecord {
    pub fn is_used(&self) -> bool {
        matches!(self.status, OAuthTokenStatus::Used(_))
    }

    /// Returns whether the token is revoked by its status or by one of the `marks` from
    /// [`read_marks`].
    pub fn is_revoked(&self, marks: &[RevocationMark]) -> bool {
        let is_marked = marks.iter().enumerate().any(|(index, mark)| {
            let level = if self.kind == OAuthTokenKind::Access {
                mark.access
            } else {
                mark.refresh
            };
            level.generation > self.generations.get(index).copied().unwrap_or(0)
                || self.approved_at < level.before
        });
        is_marked || self.status != OAuthTokenStatus::Approved
    }

    /// Approves the token, which exempts it from earlier revocations. A used token stays used.
    pub fn approve(&mut self, marks: &[RevocationMark], now: i64) {
        if !self.is_used() {
            self.status = OAuthTokenStatus::Approved;
            self.approved_at = now;
            self.generations = marks.iter().map(|mark| mark.access.generation).collect();
        }
    }

    pub fn revoke(&mut self) {
        if !self.is_used() {
            self.status = OAuthTokenStatus::Revoked;
        }
    }

    pub fn as_partner(&self, key: &str) -> PartnerToken {
        PartnerToken {
            key: key.to_owned(),
            issued_at: self.issued_at,
            expires_at: self.expires_at,
        }
    }

    /// Returns the request that counts the record against `MAX_STORED_BYTES`.
    pub fn storage_quota_request(&self, now: i64) -> QuotaRequest {
        let key = format!("{} {}", self.kind.letter(), self.app_id);
        QuotaRequest {
            key: ScopedKey {
                store: OAUTH_STORE.to_owned(),
                scope: String::new(),
                key,
            },
            allowed: MAX_STORED_BYTES,
            window: self.retain_until().abs_diff(now),
            kind: QuotaKind::Rolling,
            weight: serde_json::to_vec(self).map_or(0, |value| value.len() as u64),
            is_distributed: false,
        }
    }

    /// Returns when the store may drop the record.
    ///
    /// A record outlasts its token, so that a client can learn that the token has expired.
    fn retain_until(&self) -> i64 {
        let grace_period = if self.kind == OAuthTokenKind::Code {
            10 * MINUTE_MS
        } else {
            3 * DAY_MS
        };
        self.expires_at.saturating_add(grace_period)
    }
}

/// The thresholds below which tokens of one kind are revoked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevocationLevel {
    /// Tokens that recorded a lower generation are revoked.
    generation: i64,
    /// Tokens that were approved before this time are revoked.
    before: i64,
}

/// Which tokens of an app, an end user or a family are revoked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevocationMark {
    access: RevocationLevel,
    /// The level for refresh tokens and codes. It is never above `access`.
    refresh: RevocationLevel,
}

/// A revocation by `RevokeOAuthV2`. One of the ids may be empty.
pub struct TokenRevocation {
    pub app_id: String,
    pub end_user: String,
    /// The time before which tokens are revoked, or `None` for all existing tokens.
    pub before: Option<i64>,
    /// Whether refresh tokens and codes are revoked, too.
    pub cascades: bool,
}

impl TokenRevocation {
    /// Raises the revocation mark in the store, retrying if another request changes it first.
    pub async fn store(&self, store: &impl TokenStore, now: i64) -> Result<(), FlowFault> {
        let key = mark_key(&self.app_id, &self.end_user);
        for _ in 0..MAX_ATTEMPTS {
            let stored = read_stored::<RevocationMark>(store, &key, TokenFreshness::Latest).await?;
            let mark = self.raise_mark(stored.map(|(mark, _)| mark).unwrap_or_default(), now);

            let revision = stored.map(|(_, revision)| revision);
            // The mark must outlast every token that it revokes.
            if write_stored(store, &key, revision, &mark, now + MAX_LIFETIME_MS + DAY_MS).await? {
                return Ok(());
            }
        }

        Err(TokenStoreUnavailable.into())
    }

    fn raise_mark(&self, mut mark: RevocationMark, now: i64) -> RevocationMark {
        // Using the time keeps generations increasing even after the store has dropped the mark.
        let generation = now.max(mark.access.generation.saturating_add(1));
        let raise = |level: &mut RevocationLevel| match self.before {
            Some(before) => level.before = level.before.max(before),
            None => level.generation = generation,
        };

        raise(&mut mark.access);
        if self.cascades {
            raise(&mut mark.refresh);
        }
        mark
    }
}

/// Revokes all tokens of a family, including those that another request is issuing at this moment.
pub async fn revoke_family(
    store: &impl TokenStore,
    family: &str,
    now: i64,
) -> Result<(), FlowFault> {
    let key = family_key(family);
    if store
        .read_token(&key, TokenFreshness::Latest)
        .await?
        .is_none()
    {
        let level = RevocationLevel {
            generation: 0,
            before: i64::MAX,
        };
        let mark = RevocationMark {
            access: level,
            refresh: level,
        };
        // If another request comes first, it writes the same mark.
        write_stored(store, &key, None, &mark, now + MAX_LIFETIME_MS + DAY_MS).await?;
    }
    Ok(())
}

fn family_key(family: &str) -> String {
    format!("f/{family}")
}

fn mark_key(app_id: &str, end_user: &str) -> String {
    format!(
        "m/{}",
        digest(&format!("{}:{app_id}{end_user}", app_id.len()))
    )
}

/// Reads the revocation marks that apply to a token.
///
/// The order is: the app; the end user and the pair of both, if there is an end user; the family,
/// if there is one.
pub async fn read_marks(
    store: &impl TokenStore,
    record: &TokenRecord,
    freshness: TokenFreshness,
) -> Result<Vec<RevocationMark>, FlowFault> {
    let mut keys = vec![mark_key(&record.app_id, "")];
    if !record.end_user.is_empty() {
        keys.extend([
            mark_key("", &record.end_user),
            mark_key(&record.app_id, &record.end_user),
        ]);
    }
    if !record.family.is_empty() {
        keys.push(family_key(&record.family));
    }

    let mut marks = Vec::new();
    for key in keys {
        let stored = read_stored::<RevocationMark>(store, &key, freshness).await?;
        marks.push(stored.map(|(mark, _)| mark).unwrap_or_default());
    }
    Ok(marks)
}

/// Returns the record and its revision, unless it is missing or used.
pub async fn find_record(
    store: &impl TokenStore,
    key: &str,
    freshness: TokenFreshness,
) -> Result<Option<(TokenRecord, u64)>, FlowFault> {
    Ok(read_stored::<TokenRecord>(store, key, freshness)
        .await?
        .filter(|(record, _)| !record.is_used()))
}

/// Writes a record. Returns `false` if the key does not have the revision `replaces`.
pub async fn write_record(
    store: &impl TokenStore,
    key: &str,
    replaces: Option<u64>,
    record: &TokenRecord,
) -> Result<bool, FlowFault> {
    let attribute_bytes: usize = record
        .attributes
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if attribute_bytes > MAX_ATTRIBUTE_BYTES {
        let text = "The attributes of the token are too large";
        return Err(FlowFault::new(
            StatusCode::BAD_REQUEST,
            "steps.oauth.v2.invalid_request",
            text,
        ));
    }

    write_stored(store, key, replaces, record, record.retain_until()).await
}

/// Stores a newly issued token.
///
/// Returns `false` if an external server chose the token, and it is revoked here or belongs to
/// another client.
pub async fn add_record(
    store: &impl TokenStore,
    key: &str,
    record: &TokenRecord,
) -> Result<bool, FlowFault> {
    if write_record(store, key, None, record).await? {
        return Ok(true);
    }

    let Some((stored, revision)) =
        read_stored::<TokenRecord>(store, key, TokenFreshness::Latest).await?
    else {
        return Ok(false);
    };
    let is_reissue =
        stored.client_id == record.client_id && stored.status == OAuthTokenStatus::Approved;
    if !is_reissue && !stored.is_used() {
        return Ok(false);
    }
    write_record(store, key, Some(revision), record).await
}

/// Applies `change` to a record, retrying on conflicts. Returns the result, or `None` if there is
/// no such record.
pub async fn change_record(
    store: &impl TokenStore,
    key: &str,
    change: &(dyn Fn(&mut TokenRecord) + Sync),
) -> Result<Option<TokenRecord>, FlowFault> {
    for _ in 0..MAX_ATTEMPTS {
        let Some((stored, revision)) = find_record(store, key, TokenFreshness::Latest).await?
        else {
            return Ok(None);
        };

        let mut record = stored.clone();
        change(&mut record);
        if record == stored || write_record(store, key, Some(revision), &record).await? {
            return Ok(Some(record));
        }
    }

    Err(TokenStoreUnavailable.into())
}

/// Reads and decodes a value, and returns it with its revision.
pub async fn read_stored<T: DeserializeOwned>(
    store: &impl TokenStore,
    key: &str,
    freshness: TokenFreshness,
) -> Result<Option<(T, u64)>, FlowFault> {
    let Some(stored) = store.read_token(key, freshness).await? else {
        return Ok(None);
    };
    let value = serde_json::from_slice(&stored.value).map_err(|_| TokenStoreUnavailable)?;
    Ok(Some((value, stored.revision)))
}

async fn write_stored(
    store: &impl TokenStore,
    key: &str,
    replaces: Option<u64>,
    value: &impl Serialize,
    kept_until: i64,
) -> Result<bool, FlowFault> {
    let value = serde_json::to_vec(value).map_err(|_| TokenStoreUnavailable)?;
    Ok(store
        .write_token(TokenWrite {
            key: key.to_owned(),
            replaces,
            value: value.into(),
            kept_until,
        })
        .await?)
}

impl From<TokenStoreUnavailable> for FlowFault {
    fn from(error: TokenStoreUnavailable) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "steps.oauth.v2.temporarily_unavailable",
            error.to_string(),
        )
    }
}
