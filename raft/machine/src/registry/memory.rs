//! Rows in memory, for tests and the simulation.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;

use super::apply::RegistryRows;

/// [`RegistryRows`] in two ordered maps. No call fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryRows {
    /// Revision and value, by key.
    pub rows: BTreeMap<Bytes, (u64, Bytes)>,
    /// Log index and response, by the id of the command.
    pub outcomes: BTreeMap<u128, (u64, Bytes)>,
}

impl RegistryRows for MemoryRows {
    type Error = Infallible;

    fn revision(&self, key: &Bytes) -> Result<Option<u64>, Infallible> {
        Ok(self.rows.get(key).map(|(revision, _)| *revision))
    }

    fn contains_prefix(&self, prefix: &Bytes) -> Result<bool, Infallible> {
        Ok(self
            .rows
            .range(prefix.clone()..)
            .next()
            .is_some_and(|(key, _)| key.starts_with(prefix)))
    }

    fn put(&mut self, key: &Bytes, revision: u64, value: &Bytes) -> Result<(), Infallible> {
        self.rows.insert(key.clone(), (revision, value.clone()));
        Ok(())
    }

    fn delete(&mut self, key: &Bytes) -> Result<(), Infallible> {
        self.rows.remove(key);
        Ok(())
    }

    fn delete_prefix(&mut self, prefix: &Bytes) -> Result<(), Infallible> {
        self.rows.retain(|key, _| !key.starts_with(prefix));
        Ok(())
    }

    fn outcome(&self, id: u128) -> Result<Option<(u64, Bytes)>, Infallible> {
        Ok(self.outcomes.get(&id).cloned())
    }

    fn record_outcome(
        &mut self,
        id: u128,
        revision: u64,
        response: &Bytes,
    ) -> Result<(), Infallible> {
        self.outcomes.insert(id, (revision, response.clone()));
        Ok(())
    }

    fn forget_outcomes(&mut self, before: u64) -> Result<(), Infallible> {
        self.outcomes.retain(|_, (revision, _)| *revision >= before);
        Ok(())
    }
}
