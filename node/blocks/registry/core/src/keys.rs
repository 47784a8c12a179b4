//! Every table of the registry, and how its keys are made.
//!
//! A key is the number of its table and then texts, each with an end mark. So keys sort by table,
//! then text by text, and all rows of a service, or of a tenant, are one range. The number of a
//! released table and the order of its texts never change.

use std::marker::PhantomData;

use bytes::{BufMut, Bytes, BytesMut};
use callboard_machine::registry::LARGE_ROWS;
pub use callboard_machine::registry::is_large;

/// A table. Its number is the first byte of its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RegistryTable {
    /// domain, project, service id: a service.
    Service = 1,
    /// domain, project, environment, application, name, version: the id of that service.
    ServiceName = 2,
    /// domain, project, environment, application, alias, version: the id of that service.
    ServiceAlias = 3,
    /// domain, project, service id, instance id: an instance.
    Instance = 4,
    /// domain, project, service id: written whenever an instance of the service comes, goes or
    /// changes.
    InstanceChange = 5,
    /// domain, project, service id, schema id: summary and digest of a contract.
    Schema = 6,
    /// domain, project, service id: the tags of the service.
    Tags = 7,
    /// domain, project, service id, rule id: an access rule of the service.
    Rule = 8,
    /// domain, project, consumer's id, provider's environment, application, name: the consumer uses
    /// the provider.
    Provider = 9,
    /// domain, project, provider's environment, application, name, consumer's id: the same, found
    /// by the provider.
    Consumer = 10,
    /// digest, domain, project, service id, schema id: that schema has the text with this digest.
    ContractUser = 11,
    /// digest: written whenever a schema begins or ends to have that text.
    ContractChange = 12,
    /// name: an account.
    Account = 20,
    /// name: a role.
    Role = 21,
    /// no text: the secret by which tokens are signed. Accounts are on as long as there is one.
    TokenSecret = 22,
    /// domain, project, id: a configuration value.
    Configuration = 30,
    /// domain: how often its configuration values have changed, and how many there are.
    ConfigurationChange = 31,
    /// id: a registry engine, which is a domain of its own.
    Engine = 40,
    /// engine's id, job id: what was done with an engine.
    EngineJob = 41,
    /// One row: the port that an engine has got last.
    EnginePort = 42,
    /// AppId: the application and its tenant.
    Application = 50,
    /// digest: interface, group, version and application, if the contract with this digest is one
    /// of Dubbo.
    DubboService = 51,
    /// environment: the part of its row in `IngressEnvironmentContent` that every backup has. It
    /// guards proxies, so its number is lower than theirs: a restore stores it first.
    IngressEnvironmentExcerpt = 59,
    /// kind, name, revision: a bundle of the HTTP ingress.
    BundleRevision = 60,
    /// kind, name, revision, path: digest and size of a file of a bundle.
    BundleFile = 61,
    /// environment, kind, name: the revision that is deployed there.
    BundleDeployment = 62,
    /// environment: the digest of its row in `IngressEnvironmentContent`.
    IngressEnvironmentDigest = 64,
    /// `floor`: the lowest revision of configuration values since the last restore. `mark`: how far
    /// a restore is.
    Restore = 70,
    /// namespace, kind, name: the apps that own this name.
    NameOwner = 80,
    /// namespace, app id: this app has run while names had owners. Written whenever the app uses
    /// more of a limit.
    KnownApp = 81,
    /// digest: the text of a contract. Rows from this table on are large: only replicas of the
    /// registry hold them.
    Contract = LARGE_ROWS,
    /// domain, project, configuration id, revision: a configuration value as it was then.
    ConfigurationHistory = 129,
    /// digest: the methods that are derived from the contract with this digest.
    ContractMethods = 130,
    /// kind, name, revision, path: the content of a file of a bundle.
    BundleContent = 131,
    /// environment: a salt, a line break, and the environment file of the ingress.
    IngressEnvironmentContent = 132,
    /// a `ContractQuery` in JSON: the methods that these instances tell. No replica stores such
    /// a row.
    LearnedMethods = 200,
}

/// The tables whose keys begin with a domain.
pub(crate) const DOMAIN_TABLES: [RegistryTable; 13] = [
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
    SECRET_TABLES
        .iter()
        .any(|table| key.first() == Some(&(*table as u8)))
}

const END: u8 = 0;
const ESCAPE: u8 = 1;

/// The key of a row that holds a `T`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowKey<T> {
    bytes: Bytes,
    value_type: PhantomData<fn() -> T>,
}

impl<T> RowKey<T> {
    /// The key with these texts; with fewer texts than the table has, the prefix of all keys that
    /// begin with them.
    pub fn new(table: RegistryTable, parts: &[&str]) -> Self {
        let mut key =
            BytesMut::with_capacity(1 + parts.iter().map(|part| part.len() + 1).sum::<usize>());
        key.put_u8(table as u8);
        for part in parts {
            for byte in part.bytes() {
                if byte <= ESCAPE {
                    key.put_u8(ESCAPE);
                }
                key.put_u8(if byte <= ESCAPE { byte + 1 } else { byte });
            }
            key.put_u8(END);
        }
        Self {
            bytes: key.freeze(),
            value_type: PhantomData,
        }
    }

    /// The inverse of [`Self::bytes`].
    pub(crate) fn from_bytes(bytes: Bytes) -> Self {
        Self {
            bytes,
            value_type: PhantomData,
        }
    }

    /// The key as the store and the log have it.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// The lowest count of changes that a domain of configuration values may have. Without a restore
/// there is no such row.
pub(crate) fn revision_floor_key() -> RowKey<u64> {
    RowKey::new(RegistryTable::Restore, &["floor"])
}

/// The texts of a key.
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

/// The prefix by which rows are counted: the table and two texts. In most tables these texts are
/// the tenant.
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
