//! The rows that hold what is derived from a contract, keyed by the digest of its text. They are
//! written with the contract, so that a query of the catalogue never has to parse one.

use callboard_machine::registry::RowWrite;
use callboard_util::work::WorkBudget;

use super::derive::derive;
use super::methods::{ContractMethods, DubboService};
use crate::draft::{Draft, encode};
use crate::keys::{RegistryTable, RowKey};

/// Derives a contract's methods, and returns the writes that store them.
pub fn derived_rows(digest: &str, text: &str, budget: &WorkBudget) -> Vec<RowWrite> {
    let derived = derive(text, budget);
    let dubbo = derived
        .dubbo
        .as_ref()
        .map(|dubbo| (dubbo_key(digest).bytes().clone(), encode(dubbo)));
    let methods = (methods_key(digest).bytes().clone(), encode(&derived));

    dubbo
        .into_iter()
        .chain([methods])
        .map(|(key, value)| RowWrite::Put { key, value })
        .collect()
}

/// Deletes the rows derived from a contract. Call this whenever its text is deleted.
pub fn delete_derived_rows(digest: &str, draft: &mut Draft<'_>) {
    draft.delete(&dubbo_key(digest));
    draft.delete(&methods_key(digest));
}

/// Returns the key of a contract's Dubbo service. The row exists only for a Dubbo definition.
pub fn dubbo_key(digest: &str) -> RowKey<DubboService> {
    RowKey::new(RegistryTable::DubboService, &[digest])
}

/// Returns the key of the methods derived from the contract with this digest.
pub fn methods_key(digest: &str) -> RowKey<ContractMethods> {
    RowKey::new(RegistryTable::ContractMethods, &[digest])
}
