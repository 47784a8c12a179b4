//! Enrolled gateways in the meta group: the tokens with which they enrol, the proofs that are
//! revoked, and what such a gateway may propose and read.
//!
//! An enrolled gateway follows the meta log like any node without a replica. But it gets a
//! *redacted* log, in which random bytes replace every secret. So its state has the same shape as
//! that of a full member, and a key that is derived from it by mistake opens nothing.

use callboard_types::{GatewayIdentity, GatewayRole, NodeId};

use super::command::MetaCommand;
use super::row::MetaRow;
use super::state::{
    ClusterSecret, ClusterSecrets, MetaState, NodeRecord, OperatorSecret, StoredRole,
};

impl MetaState {
    /// Returns the identity of a registered node, if it is an enrolled gateway.
    pub fn gateway(&self, node: NodeId) -> Option<&GatewayIdentity> {
        self.nodes.get(&node)?.gateway.as_ref()
    }
}

impl MetaCommand {
    /// Returns the command to propose for the enrolled gateway `sender`, or `None` if it may not
    /// send this one.
    ///
    /// It may register and remove itself, and register the actor types of its app.
    pub fn restrict_to_gateway(
        self,
        sender: NodeId,
        identity: &GatewayIdentity,
    ) -> Option<MetaCommand> {
        match self {
            MetaCommand::PutNode { node, record } | MetaCommand::StartNode { node, record } => {
                let record = record.restrict_to_gateway(identity);
                (node == sender).then_some(MetaCommand::PutNode { node, record })
            }
            MetaCommand::RemoveNode { node } => (node == sender).then_some(self),
            MetaCommand::RegisterTypes {
                ref namespace,
                ref app_id,
                ..
            } => {
                let is_own_app =
                    identity.role == GatewayRole::Sidecar && identity.is_app(namespace, app_id);
                is_own_app.then_some(self)
            }
            MetaCommand::Bootstrap { .. }
            | MetaCommand::Place { .. }
            | MetaCommand::GroupInitialized { .. }
            | MetaCommand::PlaceMeta { .. }
            | MetaCommand::Settled { .. }
            | MetaCommand::SetReplicas { .. }
            | MetaCommand::SetPartitions { .. }
            | MetaCommand::BeginSplit { .. }
            | MetaCommand::FinishSplit { .. }
            | MetaCommand::RaiseGeneration { .. }
            | MetaCommand::SetKeys { .. }
            | MetaCommand::FinishUpgrade { .. }
            | MetaCommand::AddEnrolmentToken { .. }
            | MetaCommand::Revoke { .. } => None,
        }
    }
}

impl NodeRecord {
    /// Keeps what an enrolled gateway may say about itself, and nothing that affects the cluster.
    #[must_use]
    pub fn restrict_to_gateway(self, identity: &GatewayIdentity) -> Self {
        Self {
            name: self.name,
            zone: self.zone,
            node_start: self.node_start,
            address: self.address,
            protocol: self.protocol,
            role: StoredRole::Gateway,
            leaving: false,
            weight: 1,
            operator_secret: None,
            wants_name_owners: false,
            is_storage_by_choice: false,
            gateway: Some(identity.clone()),
        }
    }
}

/// Removes from commands and rows what one enrolled gateway must not read.
#[derive(Debug, Clone, Copy)]
pub struct MetaRedaction<'a> {
    /// The gateway that reads them.
    pub reader: &'a GatewayIdentity,
    /// Random bytes that replace each secret.
    pub placeholder: ClusterSecret,
}

impl MetaRedaction<'_> {
    /// Returns the command as the gateway gets it, or `None` if it is omitted.
    pub fn command(&self, command: MetaCommand) -> Option<MetaCommand> {
        match command {
            MetaCommand::PutNode { node, record } => Some(MetaCommand::PutNode {
                node,
                record: self.record(record),
            }),
            MetaCommand::StartNode { node, record } => Some(MetaCommand::StartNode {
                node,
                record: self.record(record),
            }),
            MetaCommand::SetKeys {
                version,
                current: _,
                token,
            } => Some(MetaCommand::SetKeys {
                version,
                current: self.placeholder,
                token: token.map(|_| self.placeholder),
            }),
            MetaCommand::RegisterTypes { ref namespace, .. } => {
                self.reader.may_see(namespace).then_some(command)
            }
            MetaCommand::AddEnrolmentToken { .. } => None,
            MetaCommand::Bootstrap { .. }
            | MetaCommand::RemoveNode { .. }
            | MetaCommand::Place { .. }
            | MetaCommand::GroupInitialized { .. }
            | MetaCommand::PlaceMeta { .. }
            | MetaCommand::Settled { .. }
            | MetaCommand::SetReplicas { .. }
            | MetaCommand::SetPartitions { .. }
            | MetaCommand::BeginSplit { .. }
            | MetaCommand::FinishSplit { .. }
            | MetaCommand::RaiseGeneration { .. }
            | MetaCommand::FinishUpgrade { .. }
            | MetaCommand::Revoke { .. } => Some(command),
        }
    }

    /// Returns the row as the gateway gets it, or `None` if it is omitted.
    pub fn row(&self, row: MetaRow) -> Option<MetaRow> {
        match row {
            MetaRow::Cluster {
                cluster,
                settings,
                next_replica,
                generation,
                operator_secret,
            } => Some(MetaRow::Cluster {
                cluster,
                settings,
                next_replica,
                generation,
                operator_secret: self.operator_secret(operator_secret),
            }),
            MetaRow::Node(node, record) => Some(MetaRow::Node(node, self.record(record))),
            MetaRow::Keys(keys) => Some(MetaRow::Keys(ClusterSecrets {
                version: keys.version,
                current: self.placeholder,
                previous: keys.previous.map(|_| self.placeholder),
                token: keys.token.map(|_| self.placeholder),
            })),
            MetaRow::Type { ref namespace, .. } => self.reader.may_see(namespace).then_some(row),
            MetaRow::EnrolmentToken(..) => None,
            MetaRow::Partition(..)
            | MetaRow::Meta(_)
            | MetaRow::Protocol(_)
            | MetaRow::Revoked(..) => Some(row),
        }
    }

    fn record(&self, record: NodeRecord) -> NodeRecord {
        NodeRecord {
            operator_secret: self.operator_secret(record.operator_secret),
            ..record
        }
    }

    fn operator_secret(&self, secret: Option<OperatorSecret>) -> Option<OperatorSecret> {
        secret.map(|secret| OperatorSecret {
            version: secret.version,
            secret: self.placeholder,
        })
    }
}

#[cfg(test)]
mod tests;
