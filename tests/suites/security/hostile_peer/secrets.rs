//! What must not leak, and the search for it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use callboard_machine::meta::MetaRow;
use callboard_network::mtls::token;
use callboard_proto::calls as wire;
use callboard_raft::{RegistryUpdate, Storable};
use callboard_registry_core::keys::RegistryTable;
use callboard_tests::enrolment;
use memchr::memmem;
use prost::Message;
use serde_json::Value;

use super::peer::Peer;
use super::production::{Production, planted};

/// How a full member gets a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// It has a copy.
    Replicated,
    /// It can ask a storage node.
    Readable,
    /// It computes it from another secret.
    Derived,
    /// It has had it, or never gets it.
    Unknown,
}

struct Secret {
    name: &'static str,
    value: Vec<u8>,
    exposure: Exposure,
}

impl Secret {
    /// Whether `haystack` has the value: as it is, in Base64, in hex, or as a JSON array.
    fn is_in(&self, haystack: &[u8]) -> bool {
        let each_byte = |format: fn(&u8) -> String| self.value.iter().map(format);
        let hex: String = each_byte(|byte| format!("{byte:02x}")).collect();
        let array = each_byte(u8::to_string).collect::<Vec<_>>().join(",");
        // In a longer text, the value may begin anywhere in a group of three bytes.
        let base64 = [0, 1, 2].map(|skipped| {
            let rest = &self.value[skipped..];
            STANDARD.encode(&rest[..rest.len() / 3 * 3])
        });

        let texts = base64.iter().chain([&hex, &array]).map(String::as_bytes);
        let mut forms = [self.value.as_slice()].into_iter().chain(texts);
        forms.any(|form| memmem::find(haystack, form).is_some())
    }
}

pub struct Secrets(Vec<Secret>);

impl Secrets {
    /// Returns what was planted in `prod`, and the secrets of the cluster.
    pub async fn collect(production: &Production) -> Self {
        let mut secrets = Self(Vec::new());
        for (values, exposure) in [
            (&planted::IN_PARTITIONS[..], Exposure::Readable),
            (&planted::IN_REGISTRY, Exposure::Replicated),
            (&[planted::ENVIRONMENT], Exposure::Readable),
            (
                &[planted::IN_TRANSIT, planted::ROOT_PASSWORD],
                Exposure::Unknown,
            ),
        ] {
            for value in values {
                secrets.add(value, value.as_bytes(), exposure);
            }
        }

        secrets.add_current(production).await;
        secrets
    }

    /// Adds the secrets that the cluster has now, as a full member reads them.
    pub async fn add_current(&mut self, production: &Production) {
        let is_planted = |secret: &Secret| secret.name.as_bytes() == secret.value;
        for former in self.0.iter_mut().filter(|secret| !is_planted(secret)) {
            former.exposure = Exposure::Unknown;
        }

        let storage = &production.storage;
        let join_token = enrolment::print_token(storage, &[]).await;
        let join_secret = token::decode(&join_token).expect("a join token");
        let operator_token = storage.token("operator").expect("an operator's token");
        self.add("the join token", join_token.as_bytes(), Exposure::Unknown);
        self.add("the join secret", &join_secret.0, Exposure::Replicated);
        self.add(
            "the operator's token",
            operator_token.as_bytes(),
            Exposure::Derived,
        );

        let member = Peer::with_join_token(storage).await;
        self.add_from_meta(&member.meta);
        self.add_from_registry(&member).await;
    }

    pub fn assert_absent(&self, place: &str, haystack: &[u8]) {
        let found = self.0.iter().filter(|secret| secret.is_in(haystack));
        let found: Vec<_> = found.map(|secret| secret.name).collect();
        assert!(found.is_empty(), "found in {place}: {found:?}");
    }

    /// Asserts that the search finds each secret with one of these exposures.
    pub fn assert_present(&self, place: &str, haystack: &[u8], exposures: &[Exposure]) {
        let exposed = self.0.iter().filter(|it| exposures.contains(&it.exposure));
        let missing = exposed.filter(|secret| !secret.is_in(haystack));
        let missing: Vec<_> = missing.map(|secret| secret.name).collect();
        assert!(missing.is_empty(), "not found in {place}: {missing:?}");
    }

    fn add(&mut self, name: &'static str, value: &[u8], exposure: Exposure) {
        assert!(value.len() >= 16, "{name} could be found by chance");
        self.0.push(Secret {
            name,
            value: value.to_vec(),
            exposure,
        });
    }

    fn add_from_meta(&mut self, rows: &[MetaRow]) {
        let key = rows.iter().find_map(|row| match row {
            MetaRow::Keys(keys) => Some(keys.current),
            _ => None,
        });
        let operator_secret = rows.iter().find_map(|row| match row {
            MetaRow::Cluster {
                operator_secret, ..
            } => Some(operator_secret.as_ref()?.secret),
            _ => None,
        });

        for (name, secret) in [("the key", key), ("the operator secret", operator_secret)] {
            self.add(name, &secret.expect(name).0, Exposure::Replicated);
        }
    }

    async fn add_from_registry(&mut self, member: &Peer) {
        let request = wire::RegistryFollow {
            from: Some(bytes::Bytes::new()),
            ..wire::RegistryFollow::default()
        };
        let update = member.fetch(
            member.storage,
            "RegistryFollow",
            request.encode_to_vec().into(),
        );
        let Ok(RegistryUpdate::Copy { rows, .. }) = RegistryUpdate::decode(&update.await) else {
            panic!("the response is no copy of the rows");
        };
        let first_row = |table: RegistryTable| -> Value {
            let row = rows.iter().find(|row| row.key[0] == table as u8);
            serde_json::from_slice(&row.expect("the table has a row").value).expect("JSON")
        };

        for (name, value) in [
            (
                "the hash of root's password",
                &first_row(RegistryTable::Account)["passwordHash"],
            ),
            (
                "the key that signs tokens",
                &first_row(RegistryTable::TokenSecret),
            ),
        ] {
            self.add(
                name,
                value.as_str().expect(name).as_bytes(),
                Exposure::Replicated,
            );
        }
    }
}
