//! Accounts for the cache usage of each API proxy, so that one cannot fill the shared cache, which
//! never evicts. An entry is charged to the proxy that wrote it last.

use std::collections::{BTreeMap, BTreeSet};

use super::{CacheEntryId, CacheError};

/// The bytes charged for an entry in addition to its id and its value. With it, a budget also
/// limits the number of entries.
const ENTRY_OVERHEAD: usize = 512;

/// The share of a budget that one entry uses.
#[derive(Debug, Clone)]
pub struct CacheCharge {
    /// The proxy whose budget is charged.
    pub proxy: String,
    /// The size of the encoded value.
    pub value_bytes: usize,
    /// The expiry time, in milliseconds since 1970.
    pub expires_at: i64,
}

/// The charges of all entries of one environment.
#[derive(Debug, Default)]
pub struct CacheLedger {
    charges: BTreeMap<CacheEntryId, CacheCharge>,
    by_expiry: BTreeSet<(i64, CacheEntryId)>,
    /// The sum of the charges, by proxy.
    used: BTreeMap<String, u64>,
}

impl CacheLedger {
    /// Charges an entry that is about to be written against `budget`, in bytes.
    ///
    /// # Errors
    ///
    /// [`CacheError::Full`] if the proxy would grow beyond its budget. No other entry is evicted.
    pub fn admit(
        &mut self,
        id: CacheEntryId,
        charge: CacheCharge,
        budget: u64,
        now: i64,
    ) -> Result<(), CacheError> {
        while let Some((expires_at, expired)) = self.by_expiry.first()
            && *expires_at <= now
        {
            let expired = expired.clone();
            self.release(&expired);
        }

        let used = self.used.get(&charge.proxy).copied().unwrap_or(0);
        let replaced = self
            .charges
            .get(&id)
            .filter(|old| old.proxy == charge.proxy)
            .map_or(0, |old| old.cost(&id));
        // A proxy that is already over its budget may still write, as long as it does not grow.
        if used - replaced + charge.cost(&id) > budget.max(used) {
            return Err(CacheError::Full);
        }

        self.record(id, charge);
        Ok(())
    }

    /// Charges an entry that is already stored, regardless of the budget.
    pub fn record(&mut self, id: CacheEntryId, charge: CacheCharge) {
        self.release(&id);
        *self.used.entry(charge.proxy.clone()).or_default() += charge.cost(&id);
        self.by_expiry.insert((charge.expires_at, id.clone()));
        self.charges.insert(id, charge);

        debug_assert_eq!(
            self.charges.len(),
            self.by_expiry.len(),
            "each charge has one entry in the expiry index"
        );
    }

    /// Refunds the charge of an entry to its proxy.
    pub fn release(&mut self, id: &CacheEntryId) {
        let Some((id, charge)) = self.charges.remove_entry(id) else {
            return;
        };
        if let Some(used) = self.used.get_mut(&charge.proxy) {
            *used -= charge.cost(&id);
        }
        self.by_expiry.remove(&(charge.expires_at, id));
    }
}

impl CacheCharge {
    fn cost(&self, id: &CacheEntryId) -> u64 {
        (id.0.len() + self.value_bytes + ENTRY_OVERHEAD) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_proxy_gets_room_only_when_an_entry_ends() {
        let mut ledger = CacheLedger::default();
        // The budget has capacity for two entries, and each lives for 10 ms.
        for (now, proxy, id, is_admitted, why) in [
            (0, "p", "a", true, "empty"),
            (1, "p", "b", true, "exactly full"),
            (2, "p", "c", false, "full"),
            (3, "p", "a", true, "it replaces an entry"),
            (4, "q", "x", true, "another budget"),
            (5, "p", "x", false, "the replaced entry is of another proxy"),
            (10, "p", "c", false, "a was renewed"),
            (11, "p", "c", true, "b has expired"),
            (11, "q", "c", true, "q takes the entry over"),
            (11, "p", "d", true, "c counts for q"),
        ] {
            let charge = CacheCharge {
                proxy: proxy.to_owned(),
                value_bytes: 487,
                expires_at: now + 10,
            };
            assert_eq!(
                ledger
                    .admit(CacheEntryId(id.to_owned()), charge, 2_000, now)
                    .is_ok(),
                is_admitted,
                "{why}"
            );
        }
    }
}
