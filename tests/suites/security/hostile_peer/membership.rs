//! The part of the meta state that no gateway may change.

use callboard_machine::meta::{MetaRow, StoredRole};

use super::peer::Peer;
use super::production::Production;

/// The settings and secrets, the storage nodes, the nodes and types of `prod`, and the placement.
#[derive(Debug, PartialEq)]
pub struct Membership {
    /// What changes only when an operator rotates the keys.
    keys: Vec<MetaRow>,
    facts: Vec<String>,
}

impl Membership {
    pub async fn read(production: &Production) -> Self {
        let rows = Peer::with_join_token(&production.storage).await.meta;
        let mut facts: Vec<_> = rows.iter().filter_map(describe).collect();
        facts.sort();

        let has_keys = |row: &MetaRow| matches!(row, MetaRow::Cluster { .. } | MetaRow::Keys(_));
        let keys = rows.into_iter().filter(has_keys).collect();
        Self { keys, facts }
    }

    /// Takes on the keys that the cluster has now.
    pub async fn with_keys_of(self, production: &Production) -> Self {
        Self {
            keys: Self::read(production).await.keys,
            ..self
        }
    }

    pub async fn assert_unchanged(&self, production: &Production) {
        assert_eq!(Self::read(production).await, *self);
    }
}

/// Returns what must stay true of a row, or `None` if it may come and go.
fn describe(row: &MetaRow) -> Option<String> {
    match row {
        MetaRow::Cluster { settings, .. } => Some(format!("{settings:?}")),
        MetaRow::Node(node, record) => {
            let is_in_prod = record.gateway.as_ref().is_some_and(|it| it.is_in("prod"));
            let is_victim = is_in_prod || record.role == StoredRole::Storage;
            is_victim.then(|| format!("{node} {:?} {}", record.role, record.address))
        }
        MetaRow::Type { namespace, .. } => (namespace != "dev").then(|| format!("{row:?}")),
        MetaRow::Partition(_, record) | MetaRow::Meta(record) => {
            Some(format!("{:?}", record.replicas))
        }
        MetaRow::Protocol(_) | MetaRow::Revoked(..) => Some(format!("{row:?}")),
        MetaRow::Keys(_) | MetaRow::EnrolmentToken(..) => None,
    }
}
