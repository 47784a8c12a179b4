//! OAuth tokens in memory, for tests.

use std::collections::BTreeMap;

use super::TestIngress;
use crate::outside::tokens::{
    StoredToken, TokenFreshness, TokenStore, TokenStoreUnavailable, TokenWrite,
};

/// The token store of a [`TestIngress`]. Nothing expires.
#[derive(Debug, Default)]
pub struct MemoryTokens {
    /// The stored tokens, by key.
    pub values: BTreeMap<String, StoredToken>,
    /// Whether all reads and writes fail.
    pub is_down: bool,
    /// Whether to simulate another request that writes each key between a read and the write that
    /// follows it.
    pub is_contested: bool,
}

impl TokenStore for TestIngress {
    async fn read_token(
        &self,
        key: &str,
        _: TokenFreshness,
    ) -> Result<Option<StoredToken>, TokenStoreUnavailable> {
        let tokens = self.tokens.lock();
        if tokens.is_down {
            Err(TokenStoreUnavailable)
        } else {
            Ok(tokens.values.get(key).cloned())
        }
    }

    async fn write_token(&self, write: TokenWrite) -> Result<bool, TokenStoreUnavailable> {
        let mut tokens = self.tokens.lock();
        if tokens.is_down {
            return Err(TokenStoreUnavailable);
        }

        let competing_writes = if tokens.is_contested { 1 } else { 0 };
        let revision = tokens
            .values
            .get(&write.key)
            .map(|stored| stored.revision + competing_writes);
        if revision == write.replaces {
            tokens.values.insert(
                write.key,
                StoredToken {
                    value: write.value,
                    revision: revision.unwrap_or(0) + 1,
                },
            );
        }
        Ok(revision == write.replaces)
    }
}
