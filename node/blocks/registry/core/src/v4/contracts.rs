//! The texts of contracts (API descriptions). A *schema* is a service's named reference to one. All
//! schemas with equal texts, of all services, share one row.
//!
//! A text is stored as long as a schema has it. Each of these schemas has a row that says so, and
//! the request that deletes the last of these rows deletes the text. [`contract_change`] makes this
//! safe among concurrent requests: every request that adds or removes such a row writes it, but
//! only removals depend on its revision. So a removal runs again when another request came first,
//! and many services can upload the same text at the same time without conflicts.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use super::rows::{contract, contract_change, contract_users};
use crate::contract::delete_derived_rows;
use crate::draft::Draft;
use crate::keys::RowKey;
use crate::model::SchemaRecord;
use crate::response::Failure;
use crate::tenant::Tenant;

/// SHA-256 of the text, in hexadecimal digits.
pub fn text_digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// Names a schema of a service.
#[derive(Debug, Clone, Copy)]
pub struct SchemaKey<'a> {
    pub tenant: &'a Tenant,
    pub service_id: &'a str,
    pub schema_id: &'a str,
}

impl SchemaKey<'_> {
    fn user_key(self, digest: &str) -> RowKey<()> {
        self.tenant
            .contract_user(digest, self.service_id, self.schema_id)
    }
}

/// Records that `schema` uses this text, and stores the text if it is the first user.
pub fn add_user(
    schema: SchemaKey<'_>,
    digest: &str,
    text: &String,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let row = contract(digest);
    if !draft.has_prefix_after_writes(&contract_users(digest)) {
        draft.put(&row, text);
        draft.derive_later(digest, text);
    } else if draft.peek(&row)?.is_none() {
        // An earlier request has stored the text: it need not go to the replicas again.
        draft.expect_present(&row);
    }

    draft.put(&schema.user_key(digest), &());
    draft.put(&contract_change(digest), &());
    Ok(())
}

/// Records that these schemas stop using the texts with these digests, and deletes the texts that
/// have no users left.
pub fn remove_users<'s>(
    users: impl IntoIterator<Item = (SchemaKey<'s>, &'s str)>,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let mut digests = BTreeSet::new();
    for (schema, digest) in users {
        draft.delete(&schema.user_key(digest));
        digests.insert(digest);
    }

    for digest in digests {
        let change = contract_change(digest);
        // Reading the marker makes the commit conflict with a concurrent change of the users.
        draft.get(&change)?;
        if draft.has_prefix_after_writes(&contract_users(digest)) {
            draft.put(&change, &());
        } else {
            draft.delete(&change);
            draft.delete(&contract(digest));
            delete_derived_rows(digest, draft);
        }
    }
    Ok(())
}

/// Reads the texts of these schemas, by digest.
///
/// # Errors
///
/// [`Failure::NeedsRows`] names all texts that are not on this node. It also names a text that is
/// gone: then the other rows of this node are older than the text's deletion, and the handler must
/// run again on newer ones.
pub fn read_texts<'r>(
    records: impl IntoIterator<Item = &'r SchemaRecord>,
    draft: &mut Draft<'_>,
) -> Result<BTreeMap<String, String>, Failure> {
    let digests: BTreeSet<&str> = records.into_iter().map(|record| &*record.digest).collect();
    let mut texts = BTreeMap::new();
    let mut missing = Vec::new();
    for digest in digests {
        let key = contract(digest);
        match draft.get_large(&key) {
            Ok(Some(text)) => {
                texts.insert(digest.to_owned(), text);
            }
            Ok(None) => missing.push(key.bytes().clone()),
            Err(Failure::NeedsRows(keys)) => missing.extend(keys),
            Err(failure @ (Failure::Response(_) | Failure::Corrupt(_))) => return Err(failure),
        }
    }

    if missing.is_empty() {
        Ok(texts)
    } else {
        Err(Failure::NeedsRows(missing))
    }
}
