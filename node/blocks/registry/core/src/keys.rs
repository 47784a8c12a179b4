//! The tables of the registry, and the encoding of their keys.
//!
//! A key is the number of its table followed by string parts, each with a terminator. Keys
//! therefore sort by table and then part by part, and all rows of a service or a tenant form one
//! range. Once released, a table's number and the order of its key parts never change.

use std::marker::PhantomData;

use bytes::{BufMut, Bytes, BytesMut};
use callboard_machine::registry::LARGE_ROWS_FIRST_BYTE;
pub use callboard_machine::registry::is_large;

/// A table of the registry. Its number is the first byte of its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RegistryTable {
    /// Services. Key: domain, project, service id.
    Service = 1,
    /// Service ids by name. Key: domain, project, environment, application, name, version.
    ServiceName = 2,
    /// Service ids by alias. Key: domain, project, environment, application, alias, version.
    ServiceAlias = 3,
    /// Instances. Key: domain, project, service id, instance id.
    Instance = 4,
    /// A marker written whenever an instance of a service is added, removed or changed. Key:
    /// domain, project, service id.
    InstanceChange = 5,
    /// The summary and digest of each contract. Key: domain, project, service id, schema id.
    Schema = 6,
    /// The tags of each service. Key: domain, project, service id.
    Tags = 7,
    /// The access rules of services. Key: domain, project, service id, rule id.
    Rule = 8,
    /// The providers that each consumer uses. Key: domain, project, consumer id, and the provider's
    /// environment, application and name.
    Provider = 9,
    /// The consumers of each provider. Key: domain, project, the provider's environment,
    /// application and name, and consumer id.
    Consumer = 10,
    /// The schemas that use each contract text. Key: digest, domain, project, service id, schema
    /// id.
    ContractUser = 11,
    /// A marker written whenever a schema starts or stops using a contract text. Key: digest.
    ContractChange = 12,
    /// The addresses that an operator has taken offline. Key: domain, project, service id.
    OfflineMarks = 13,
    /// Accounts. Key: name.
    Account = 20,
    /// Roles. Key: name.
    Role = 21,
    /// The secret that signs tokens. Accounts are on as long as it exists. Its key has no parts.
    ///
    /// An enrolled sidecar has this row without the secret, and the marker `change`, which is
    /// written whenever accounts or roles change.
    TokenSecret = 22,
    /// Configuration values. Key: domain, project, id.
    Configuration = 30,
    /// The number of configuration values and of their changes. Key: domain.
    ConfigurationChange = 31,
    /// Registry engines, each of which is a domain. Key: id.
    Engine = 40,
    /// The operations performed on each engine. Key: engine id, job id.
    EngineJob = 41,
    /// A single row with the engine port that was allocated last.
    EnginePort = 42,
    /// Applications and their tenants. Key: AppId.
    Application = 50,
    /// The interface, group, version and application of each Dubbo contract. Key: digest.
    DubboService = 51,
    /// The part of an `IngressEnvironmentContent` row that every backup includes. Key: environment.
    ///
    /// Proxies must not run without it, so its number is lower than those of the bundle tables: a
    /// restore stores it first.
    IngressEnvironmentExcerpt = 59,
    /// The bundles of the HTTP ingress. Key: kind, name, revision.
    BundleRevision = 60,
    /// The digest and size of each file of a bundle. Key: kind, name, revision, path.
    BundleFile = 61,
    /// The deployed revision of each bundle. Key: environment, kind, name.
    BundleDeployment = 62,
    /// The digest of each `IngressEnvironmentContent` row. Key: environment.
    IngressEnvironmentDigest = 64,
    /// The state of restores. The key `floor` holds the lowest revision of configuration values
    /// since the last restore, and `run` holds the progress of a restore. `hold` exists while a
    /// whole backup is being restored.
    Restore = 70,
    /// The apps that own each name. Key: namespace, kind, name.
    NameOwner = 80,
    /// The apps that have run with `--name-owners`. A row is rewritten whenever its app uses more
    /// of a limit. Key: namespace, app id.
    KnownApp = 81,
    /// The text of each contract. Key: digest.
    ///
    /// The rows of this and all later tables are large: only replicas of the registry hold them.
    Contract = LARGE_ROWS_FIRST_BYTE,
    /// Configuration values at each revision. Key: domain, project, configuration id, revision.
    ConfigurationHistory = 129,
    /// The methods derived from each contract. Key: digest.
    ContractMethods = 130,
    /// The content of each file of a bundle. Key: kind, name, revision, path.
    BundleContent = 131,
    /// The environment files of the ingress, each preceded by a salt and a line break. Key:
    /// environment.
    IngressEnvironmentContent = 132,
    /// The methods that running instances report. No replica stores these rows. Key: a
    /// `ContractQuery` as JSON.
    LearnedMethods = 200,
}

impl RegistryTable {
    /// Every table. An enrolled gateway gets nothing of one that is missing here.
    pub(crate) const ALL: [Self; 37] = [
        Self::Service,
        Self::ServiceName,
        Self::ServiceAlias,
        Self::Instance,
        Self::InstanceChange,
        Self::Schema,
        Self::Tags,
        Self::Rule,
        Self::Provider,
        Self::Consumer,
        Self::ContractUser,
        Self::ContractChange,
        Self::OfflineMarks,
        Self::Account,
        Self::Role,
        Self::TokenSecret,
        Self::Configuration,
        Self::ConfigurationChange,
        Self::Engine,
        Self::EngineJob,
        Self::EnginePort,
        Self::Application,
        Self::DubboService,
        Self::IngressEnvironmentExcerpt,
        Self::BundleRevision,
        Self::BundleFile,
        Self::BundleDeployment,
        Self::IngressEnvironmentDigest,
        Self::Restore,
        Self::NameOwner,
        Self::KnownApp,
        Self::Contract,
        Self::ConfigurationHistory,
        Self::ContractMethods,
        Self::BundleContent,
        Self::IngressEnvironmentContent,
        Self::LearnedMethods,
    ];

    /// Whether an encoded key or prefix belongs to this table.
    pub fn contains(self, key: &[u8]) -> bool {
        key.first() == Some(&(self as u8))
    }
}

/// The tables whose keys begin with a domain.
pub(crate) const DOMAIN_TABLES: [RegistryTable; 14] = [
    RegistryTable::Service,
    RegistryTable::ServiceName,
    RegistryTable::ServiceAlias,
    RegistryTable::Instance,
    RegistryTable::InstanceChange,
    RegistryTable::Schema,
    RegistryTable::Tags,
    RegistryTable::Rule,
    RegistryTable::Provider,
    RegistryTable::Consumer,
    RegistryTable::OfflineMarks,
    RegistryTable::Configuration,
    RegistryTable::ConfigurationChange,
    RegistryTable::ConfigurationHistory,
];

/// The tables with passwords, keys or tokens. A digest is useless without its content, so it counts
/// too.
const SECRET_TABLES: [RegistryTable; 4] = [
    RegistryTable::Account,
    RegistryTable::TokenSecret,
    RegistryTable::IngressEnvironmentDigest,
    RegistryTable::IngressEnvironmentContent,
];

/// Whether the row with this key may leave the cluster only in an encrypted backup.
pub fn is_secret(key: &[u8]) -> bool {
    SECRET_TABLES.iter().any(|table| table.contains(key))
}

/// Terminates each part of a key.
const END: u8 = 0;
/// Within a part, the bytes 0 and 1 become this byte and their value plus one, which keeps the
/// order.
const ESCAPE: u8 = 1;

/// The key of a row that holds a `T`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowKey<T> {
    bytes: Bytes,
    value_type: PhantomData<fn() -> T>,
}

impl<T> RowKey<T> {
    /// Encodes a key from its parts. With fewer parts than the table has, the result is the prefix
    /// of all keys that start with them.
    pub fn new(table: RegistryTable, parts: &[&str]) -> Self {
        let mut key =
            BytesMut::with_capacity(1 + parts.iter().map(|part| part.len() + 1).sum::<usize>());
        key.put_u8(table as u8);

        for part in parts {
            for byte in part.bytes() {
                if byte <= ESCAPE {
                    key.put_u8(ESCAPE);
                    key.put_u8(byte + 1);
                } else {
                    key.put_u8(byte);
                }
            }
            key.put_u8(END);
        }

        Self {
            bytes: key.freeze(),
            value_type: PhantomData,
        }
    }

    /// Wraps an encoded key. This is the inverse of [`Self::bytes`].
    pub(crate) fn from_bytes(bytes: Bytes) -> Self {
        Self {
            bytes,
            value_type: PhantomData,
        }
    }

    /// Returns the encoded key, as used in the store and the log.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// Returns the key of the lowest change count that a domain of configuration values may have. The
/// row exists only after a restore.
pub(crate) fn revision_floor_key() -> RowKey<u64> {
    RowKey::new(RegistryTable::Restore, &["floor"])
}

/// Decodes the string parts of a key.
pub(crate) fn decode_parts(key: &[u8]) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = key.iter().skip(1);

    while let Some(byte) = bytes.next() {
        match *byte {
            END => parts.push(String::from_utf8_lossy(&std::mem::take(&mut part)).into_owned()),
            ESCAPE => part.extend(bytes.next().map(|escaped| escaped.saturating_sub(1))),
            plain => part.push(plain),
        }
    }
    parts
}

/// Returns the prefix by which rows are counted: the table and the first two parts. In most tables
/// these parts are the tenant. A key with no further part is counted by its table alone.
pub(crate) fn count_prefix(key: &[u8]) -> &[u8] {
    let mut ends = key
        .iter()
        .enumerate()
        .skip(1)
        .filter(|(_, byte)| **byte == END)
        .map(|(index, _)| index + 1);
    match (ends.next(), ends.next()) {
        (Some(_), Some(second)) if second < key.len() => &key[..second],
        _ => &key[..key.len().min(1)],
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(texts: &[&str]) -> Bytes {
        RowKey::<()>::new(RegistryTable::Instance, texts)
            .bytes()
            .clone()
    }

    #[test]
    fn keys_keep_their_bytes() {
        assert_eq!(
            key(&["ab", "", "\0\u{1}c"]).as_ref(),
            b"\x04ab\0\0\x01\x01\x01\x02c\0"
        );
    }

    #[test]
    fn a_family_is_a_tenant_or_a_table() {
        assert_eq!(
            count_prefix(&key(&["d", "p", "s", "i"])),
            key(&["d", "p"]).as_ref()
        );
        assert_eq!(
            count_prefix(&key(&["name"])),
            [RegistryTable::Instance as u8]
        );
        assert_eq!(
            count_prefix(&key(&["d", "p"])),
            [RegistryTable::Instance as u8]
        );
        assert_eq!(count_prefix(b""), b"");
    }

    proptest! {
        #[test]
        fn keys_sort_as_their_texts_and_can_be_read(
            one in proptest::collection::vec("[\0\u{1}\u{2}ab]{0,3}", 1..4),
            other in proptest::collection::vec("[\0\u{1}\u{2}ab]{0,3}", 1..4),
        ) {
            let of = |texts: &[String]| key(&texts.iter().map(String::as_str).collect::<Vec<_>>());
            prop_assert_eq!(of(&one).cmp(&of(&other)), one.cmp(&other));
            prop_assert_eq!(decode_parts(&of(&one)), one);
        }
    }
}
