//! The rules of the cache that API proxies share across all nodes: the ids of entries (`id`), their
//! bytes (`encoding`), the budgets of proxies (`ledger`), and the interface that the node
//! implements (`store`).
//!
//! Proxies keep sessions in it, and the ids that they have seen, to detect replays. So an entry is
//! never evicted: it is removed only by its time to live or by `InvalidateCache`.

mod encoding;
mod error;
mod id;
mod ledger;
mod store;

pub use encoding::EncodedCacheValue;
pub use error::CacheError;
pub use id::{CacheEntryId, CacheRemoval};
pub use ledger::{CacheCharge, CacheLedger};
pub use store::{CacheRow, CacheStore, CacheWrite};
