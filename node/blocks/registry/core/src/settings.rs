//! The settings that the registry's handlers read in addition to the request and the rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use callboard_types::RegistryQuotas;
use callboard_types::Timestamp;

use crate::cluster::EngineCluster;
use crate::error::{ErrorCode, RegistryError};
use crate::token::TokenSigner;

/// The operator's registry settings, and the node's view of its cluster.
#[derive(Debug, Clone, Default)]
pub struct RegistrySettings {
    /// The quotas. Only the leader's apply, because it runs all requests that write.
    pub quotas: RegistryQuotas,
    /// Whether the contracts of services in production may be changed.
    pub schemas_editable: bool,
    /// Whether the catalogue shows types and paths as in the manual of Alibaba's SAE: a list with
    /// one text, which is a JSON list.
    pub methods_double_encoded: bool,
    /// The cluster id and the recovery generation. They keep a client from confusing equal
    /// revisions of two clusters, or from before and after a recovery.
    pub history: String,
    /// When the cluster was last recovered after it had lost a majority, in microseconds
    /// since 1970, or 0 if it never was.
    pub recovery_generation: u64,
    /// When this node last became the leader of the registry, by its wall clock.
    pub leads_since: Timestamp,
    /// The version of this binary, as `callboard --version` prints it.
    pub version: String,
    /// The account settings. If `None`, accounts are off and every client may do everything.
    pub accounts: Option<AccountSettings>,
    /// Names or aliases of services that consumers of every tenant find. They belong to application
    /// `default` of domain and project `default`. If they are in several environments, those in
    /// `production` count.
    pub shared_services: BTreeSet<String>,
    /// The properties that every instance gets, regardless of what its app sends.
    pub instance_properties: BTreeMap<String, String>,
    /// The ports for new engines, or `None` for the default range.
    pub engine_ports: Option<RangeInclusive<u16>>,
    /// The ports of engines that this node cannot open. Another program may be listening there.
    pub closed_engine_ports: BTreeSet<u16>,
    /// Whether this node is an enrolled gateway, which has only a share of the rows.
    pub is_enrolled: bool,
    /// The view of the cluster, which the node keeps up to date.
    pub cluster: EngineCluster,
}

/// The settings that apply while accounts are on.
#[derive(Debug, Clone)]
pub struct AccountSettings {
    /// The signer of tokens, or `None` on an enrolled gateway, which does not get the secret.
    pub tokens: Option<TokenSigner>,
}

impl AccountSettings {
    /// Returns the signer. An enrolled gateway needs it only if no storage node has checked the
    /// token of a request.
    pub(crate) fn signer(&self) -> Result<&TokenSigner, RegistryError> {
        let detail = "no storage node that checks tokens can be reached";
        self.tokens
            .as_ref()
            .ok_or_else(|| RegistryError::new(ErrorCode::Unavailable, detail))
    }
}
