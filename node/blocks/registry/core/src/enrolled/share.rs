//! Selects the rows that an enrolled gateway gets.
//!
//! A key is data, too. So neither a deletion nor the position of a copy names a row outside the
//! share.

use bytes::Bytes;
use callboard_machine::registry::RowWrite;
use callboard_types::GatewayRole;

use crate::accounts::switch::{WITHHELD_SECRET, access_change_key};
use crate::keys::{RegistryTable, RowKey, is_large, revision_floor_key};
use crate::restore::hold_key;
use crate::store::{RowStore, StoredRow};

/// The maximum length of a key that a gateway reads. The store cannot look up keys of any length.
const MAX_KEY_BYTES: usize = 16 << 10;

/// The rows that an enrolled gateway may have.
#[derive(Debug, Clone)]
pub struct RowShare {
    /// The key prefixes of these rows, in ascending order.
    prefixes: Vec<Bytes>,
}

impl RowShare {
    /// Returns the share of a gateway with this role and namespace.
    pub fn new(role: GatewayRole, namespace: &str) -> Self {
        let mut prefixes: Vec<Bytes> = RegistryTable::ALL
            .into_iter()
            .flat_map(|table| shared_prefixes(table, role, namespace))
            .collect();
        prefixes.sort();
        Self { prefixes }
    }

    /// Whether the gateway may read the large row with this key from a replica.
    pub fn may_read(&self, key: &[u8]) -> bool {
        is_large(key) && key.len() <= MAX_KEY_BYTES && self.contains(key)
    }

    /// Returns the writes of one command as the gateway gets them.
    pub fn filter_writes(&self, writes: &[RowWrite]) -> Vec<RowWrite> {
        let mut shared = Vec::new();
        for write in writes {
            match write {
                RowWrite::Put { key, value } if self.contains(key) => {
                    let value = if RegistryTable::TokenSecret.contains(key) {
                        Bytes::from_static(WITHHELD_SECRET)
                    } else {
                        value.clone()
                    };
                    let key = key.clone();
                    shared.push(RowWrite::Put { key, value });
                }
                RowWrite::Delete { key } | RowWrite::DeleteBelow { prefix: key }
                    if self.contains(key) =>
                {
                    shared.push(write.clone());
                }
                // The range may still cover parts of the share.
                RowWrite::DeleteBelow { prefix } => {
                    let covered = self.prefixes.iter().filter(|own| own.starts_with(prefix));
                    shared.extend(
                        covered
                            .cloned()
                            .map(|prefix| RowWrite::DeleteBelow { prefix }),
                    );
                }
                RowWrite::Put { .. } | RowWrite::Delete { .. } => {}
            }
        }

        // The gateway learns only that it must have its clients' tokens checked again.
        let marker = access_change_key().bytes().clone();
        if writes.iter().any(changes_accounts) && self.contains(&marker) {
            shared.push(RowWrite::Put {
                key: marker,
                value: Bytes::from_static(WITHHELD_SECRET),
            });
        }
        shared
    }

    /// Copies about `limit` bytes of the share, starting at the key `from`. Also returns the key at
    /// which the next part begins, or `None` after the last row.
    pub fn copy(
        &self,
        rows: &RowStore,
        from: &[u8],
        limit: usize,
    ) -> (Vec<StoredRow>, Option<Bytes>) {
        let shared = self
            .prefixes
            .iter()
            .flat_map(|prefix| rows.scan_from(prefix, from));

        let mut copied = Vec::new();
        let mut bytes = 0;
        for row in shared {
            if bytes >= limit {
                return (copied, Some(Bytes::copy_from_slice(row.key())));
            }
            bytes += row.key().len() + row.value().len();

            copied.push(if RegistryTable::TokenSecret.contains(row.key()) {
                // The gateway may have missed changes of accounts, so the row counts as changed.
                StoredRow::new(row.key(), rows.index().max(row.revision()), WITHHELD_SECRET)
            } else {
                row.clone()
            });
        }
        (copied, None)
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// Returns the key prefixes of the rows that a gateway gets of one table.
fn shared_prefixes(table: RegistryTable, role: GatewayRole, namespace: &str) -> Vec<Bytes> {
    use GatewayRole::{Ingress, Sidecar};
    use RegistryTable as Table;

    let below = |parts: &[&str]| vec![RowKey::<()>::new(table, parts).bytes().clone()];
    let only_for = |allowed, prefixes| if role == allowed { prefixes } else { vec![] };

    match table {
        Table::Service
        | Table::ServiceName
        | Table::ServiceAlias
        | Table::Instance
        | Table::InstanceChange
        | Table::Schema
        | Table::Tags
        | Table::Rule
        | Table::Provider
        | Table::Consumer
        | Table::OfflineMarks
        | Table::NameOwner => below(&[namespace]),

        Table::Configuration | Table::ConfigurationChange | Table::ConfigurationHistory => {
            only_for(Sidecar, below(&[namespace]))
        }

        // These rows have only the ids and namespaces of apps, which any app may call.
        Table::KnownApp => below(&[]),

        // The row shows that accounts are on. Its value is withheld.
        Table::TokenSecret => only_for(Sidecar, below(&[])),

        // The mark of a restore is left out, because it names actor types of any namespace.
        Table::Restore => vec![
            revision_floor_key().bytes().clone(),
            hold_key().bytes().clone(),
        ],

        Table::IngressEnvironmentExcerpt
        | Table::IngressEnvironmentDigest
        | Table::IngressEnvironmentContent
        | Table::BundleRevision
        | Table::BundleFile
        | Table::BundleDeployment
        | Table::BundleContent => only_for(Ingress, below(&[])),

        Table::Account | Table::Role => vec![],

        // The keys of these rows do not begin with a domain. Replicas run the requests that read
        // them.
        Table::Contract
        | Table::ContractUser
        | Table::ContractChange
        | Table::ContractMethods
        | Table::LearnedMethods
        | Table::DubboService
        | Table::Application
        | Table::Engine
        | Table::EngineJob
        | Table::EnginePort => vec![],
    }
}

fn changes_accounts(write: &RowWrite) -> bool {
    let (RowWrite::Put { key, .. }
    | RowWrite::Delete { key }
    | RowWrite::DeleteBelow { prefix: key }) = write;
    RegistryTable::Account.contains(key) || RegistryTable::Role.contains(key)
}
