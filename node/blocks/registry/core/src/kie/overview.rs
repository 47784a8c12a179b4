//! The configuration values of all tenants, for operators, page by page.

use std::collections::BTreeMap;

use super::model::{ConfigRow, NewConfigValue};
use crate::draft::read;
use crate::keys::{self, RegistryTable, RowKey};
use crate::response::Failure;
use crate::store::RowStore;
use crate::tenant::Tenant;

/// How many rows are read for one page. If few of them match, the page ends early.
const MAX_VISITED: usize = 20_000;

/// The position of a value: domain, project and id.
pub type KieCursor = [String; 3];

/// The filter and the page of a listing.
#[derive(Debug, Clone, Default)]
pub struct KieListing<'a> {
    /// The domain to list, or `None` for all.
    pub domain: Option<&'a str>,
    /// The project to list, or `None` for all.
    pub project: Option<&'a str>,
    /// The key to list, or `None` for all.
    pub key: Option<&'a str>,
    /// The last row of the previous page.
    pub after: Option<KieCursor>,
    /// The page size, at least 1.
    pub limit: usize,
}

/// A value in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KieOverview {
    /// The owner of the value.
    pub tenant: Tenant,
    /// The id, which is unique within the tenant.
    pub id: String,
    /// The key, which identifies the value together with the labels.
    pub key: String,
    /// The labels, by name.
    pub labels: BTreeMap<String, String>,
    /// `enabled` or `disabled`.
    pub status: String,
    /// The text, or `None` if it is long and therefore only on replicas.
    pub text: Option<String>,
    /// The length of the text, in bytes.
    pub size: usize,
    /// The revision of its last change.
    pub revision: u64,
}

impl KieListing<'_> {
    /// Returns one page, and the cursor for the next.
    ///
    /// # Errors
    ///
    /// [`Failure::Corrupt`]: a stored row cannot be read.
    pub fn page(&self, store: &RowStore) -> Result<(Vec<KieOverview>, Option<KieCursor>), Failure> {
        let row_key =
            |parts: &[&str]| RowKey::<ConfigRow>::new(RegistryTable::Configuration, parts);
        let after: Vec<&str> = self.after.iter().flatten().map(String::as_str).collect();
        let prefix = row_key(self.domain.as_slice());
        let first = row_key(&after);
        let rows = store
            .scan_from(prefix.bytes(), first.bytes())
            .filter(|row| row.key() != first.bytes());

        let mut values = Vec::new();
        for (visited, row) in rows.enumerate() {
            let Ok(cursor) = KieCursor::try_from(keys::decode_parts(row.key())) else {
                continue;
            };
            let [_, row_project, _] = &cursor;
            if self.project.is_none_or(|project| project == *row_project) {
                let value = overview(&cursor, read(row.value())?);
                if self.key.is_none_or(|key| key == value.key) {
                    values.push(value);
                }
            }
            if values.len() >= self.limit || visited >= MAX_VISITED {
                return Ok((values, Some(cursor)));
            }
        }
        Ok((values, None))
    }
}

/// The id of the value with this key and these labels.
pub fn value_id(tenant: &Tenant, key: &str, labels: &BTreeMap<String, String>) -> String {
    NewConfigValue {
        key: key.to_owned(),
        labels: labels.clone(),
        ..NewConfigValue::default()
    }
    .id(tenant)
}

fn overview(cursor: &KieCursor, row: ConfigRow) -> KieOverview {
    let [domain, project, id] = cursor.clone();
    let size = row.text_length();
    let is_long = row.is_long();
    let value = row.shown;

    KieOverview {
        tenant: Tenant { domain, project },
        id,
        key: value.key,
        labels: value.labels,
        status: value.status,
        text: (!is_long).then_some(value.value),
        size,
        revision: value.update_revision,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kie::test_client::{create, send};
    use crate::memory::MemoryRegistry;

    #[test]
    fn pages_have_the_values_of_all_tenants_once() {
        let mut registry = MemoryRegistry::default();
        let id = create(
            &mut registry,
            &json!({ "key": "a", "value": "1", "labels": { "app": "shop" } }),
        );
        create(
            &mut registry,
            &json!({ "key": "b", "value": "x".repeat(2_000) }),
        );
        send(
            &mut registry,
            "POST /v1/other/kie/kv",
            &json!({ "key": "a", "value": "2" }),
        );
        let page = |listing: KieListing<'_>| listing.page(&registry.store).unwrap();
        let (first, after) = page(KieListing {
            limit: 2,
            ..KieListing::default()
        });
        let (rest, end) = page(KieListing {
            limit: 2,
            after,
            ..KieListing::default()
        });
        assert_eq!((first.len(), rest.len(), end), (2, 1, None));
        assert!(
            first
                .iter()
                .any(|value| value.text.is_none() && value.size == 2_000)
        );
        let (one, _) = page(KieListing {
            project: Some("default"),
            key: Some("a"),
            limit: 9,
            ..KieListing::default()
        });
        assert_eq!(
            one.iter()
                .map(|value| value_id(&value.tenant, "a", &value.labels))
                .collect::<Vec<_>>(),
            [id]
        );
    }
}
