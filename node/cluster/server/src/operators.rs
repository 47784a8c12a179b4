//! The tokens with which operators use the cluster API: one that may do everything, and one that
//! may only read.
//!
//! A node that wants them (`Config::wants_operator_token`) registers with the cluster's secret, or
//! with a new one if the cluster has none. As long as such a node is registered, all nodes require
//! the tokens: an app could otherwise simply call a node that does not require them. Each node
//! derives both tokens from the secret. A storage node keeps them in files that only its user can
//! read. Commands find them there, also while the cluster has no majority. A gateway has no such
//! files, because it runs beside an app or faces the outside.
//!
//! Every member can read the secret. So a node also refuses links from other OS users of its
//! machine, unless encrypted links decide who is a member.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_base::blocking::spawn_blocking;
use callboard_cluster_core::OperatorRole;
use callboard_machine::meta::{MetaCommand, MetaResponse, NodeRecord, OperatorSecret, StoredRole};
use callboard_network::mtls::authority::derive_key;
use callboard_os::discovery::NodeRegistry;
use callboard_os::small_files::write_secret;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::joined_node::JoinedNode;
use crate::meta_records::secret_after;

/// How long to wait for a committed change to reach this node.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a starting gateway waits for the token files of a storage node.
const TOKEN_FILE_TIMEOUT: Duration = Duration::from_secs(5);
const TOKEN_FILE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Derives the token of `role`: `callboard-operator-` or `callboard-reader-`, followed by 256 bits.
pub fn derive_token(role: OperatorRole, secret: &OperatorSecret) -> String {
    let prefix = format!("callboard-{}-", role.name());
    let key = derive_key(&secret.secret, &prefix);
    format!("{prefix}{}", URL_SAFE_NO_PAD.encode(key))
}

/// Keeps the tokens of a node in sync with its cluster.
pub struct OperatorTokens {
    joined: Arc<JoinedNode>,
    /// The secret in the node's own record. It counts before the cluster has committed that record.
    own_secret: Option<OperatorSecret>,
    /// The role in that record. It counts while the cluster has no record of the node.
    own_role: StoredRole,
    /// The start number in that record.
    own_start: u64,
    /// Whether the cluster requires tokens only since this node started, and because of it.
    is_first_to_require: bool,
    current: watch::Sender<Option<OperatorSecret>>,
    /// Held while the files are written.
    adopting: Mutex<()>,
}

/// Why the tokens are not replaced.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// No node requires tokens.
    #[error(
        "this cluster asks for no tokens: all its ports are on loopback, and neither a token nor \
         mTLS is set"
    )]
    NotWanted,
    /// The meta group has not committed the change in time, or this node has not stored it.
    #[error("the tokens may not be replaced yet: {0}")]
    Unconfirmed(String),
}

impl OperatorTokens {
    /// Adopts the current secret and updates the token files. `record` is what the node registers.
    pub(crate) fn start(joined: Arc<JoinedNode>, record: &NodeRecord) -> anyhow::Result<Arc<Self>> {
        let is_first_to_require =
            record.operator_secret.is_some() && !joined.meta.state().wants_operator_token();
        let tokens = Self {
            joined,
            own_secret: record.operator_secret,
            own_role: record.role,
            own_start: record.node_start,
            is_first_to_require,
            current: watch::Sender::new(None),
            adopting: Mutex::new(()),
        };

        tokens.adopt()?;
        Ok(Arc::new(tokens))
    }

    /// Watches the secret of the valid tokens, which is `None` if operators need no token.
    pub fn watch(&self) -> watch::Receiver<Option<OperatorSecret>> {
        self.current.subscribe()
    }

    /// Waits until commands of this machine find the tokens. A gateway that is the first to require
    /// them does so immediately, but the storage nodes write their files only after its record is
    /// committed.
    pub async fn wait_for_files(&self) {
        if !self.is_first_to_require || self.node_role() == StoredRole::Storage {
            return;
        }

        let state = self.joined.meta.state();
        let mut storage = NodeRegistry::for_current_user().other_members(&self.joined.local.dir);
        storage.retain(|entry| {
            state
                .nodes
                .get(&entry.node)
                .is_some_and(|record| record.role == StoredRole::Storage)
        });

        let written = async {
            while !storage
                .iter()
                .all(|entry| OperatorRole::Operator.token_file(&entry.data_dir).exists())
            {
                tokio::time::sleep(TOKEN_FILE_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(TOKEN_FILE_TIMEOUT, written)
            .await
            .is_err()
        {
            tracing::warn!(
                "commands may not find the operator's token yet: a storage node has not written it"
            );
        }
    }

    /// Replaces both tokens on all nodes. A node that is down accepts the old ones until it has
    /// caught up.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn rotate(self: &Arc<Self>) -> Result<(), Error> {
        let meta = &self.joined.meta;
        let node = self.joined.node();
        let secret = secret_after(self.required_secret().ok_or(Error::NotWanted)?.version);

        let rotation = async {
            let current = meta
                .state()
                .nodes
                .get(&node)
                .cloned()
                .context("this node is not registered yet")?;
            // The copy may still have the record of the join. The cluster would take that for one
            // from an earlier start, and ignore its secret.
            let record = NodeRecord {
                operator_secret: Some(secret),
                node_start: current.node_start.max(self.own_start),
                ..current
            };
            let command = MetaCommand::StartNode { node, record };
            if let MetaResponse::Rejected(rejection) = meta.propose(command).await? {
                return Err(rejection.into());
            }

            let mut state = meta.watch();
            let is_new_secret = |current: OperatorSecret| current.version >= secret.version;
            let arrived = state.wait_for(|state| state.operator_secret.is_some_and(is_new_secret));
            tokio::time::timeout(APPLY_TIMEOUT, arrived).await??;
            self.adopt_off_thread().await
        };

        rotation
            .await
            .map_err(|error: anyhow::Error| Error::Unconfirmed(format!("{error:#}")))
    }

    /// Follows the cluster until the node's tasks stop.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut state = self.joined.meta.watch();
        let mut last_role = None;
        loop {
            state.mark_unchanged();
            let current = *self.current.borrow();
            let role = self.node_role();
            let role_changed = last_role.replace(role) != Some(role);
            if (role_changed || self.required_secret() != current)
                && let Err(error) = self.adopt_off_thread().await
            {
                tracing::error!("commands do not find the operator's token: {error:#}");
            }

            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                Ok(()) = state.changed() => {}
            }
        }
    }

    /// Returns the secret whose tokens this node must require, if any.
    fn required_secret(&self) -> Option<OperatorSecret> {
        let state = self.joined.meta.state();
        let is_required = self.own_secret.is_some() || state.wants_operator_token();
        if !is_required {
            return None;
        }
        state.operator_secret.or(self.own_secret)
    }

    fn node_role(&self) -> StoredRole {
        self.joined
            .meta
            .state()
            .nodes
            .get(&self.joined.node())
            .map_or(self.own_role, |record| record.role)
    }

    async fn adopt_off_thread(self: &Arc<Self>) -> anyhow::Result<()> {
        let tokens = self.clone();
        spawn_blocking(move || tokens.adopt()).await?
    }

    /// Adopts the required secret, and writes or removes the token files.
    ///
    /// The node requires the tokens even if it cannot write their files.
    fn adopt(&self) -> anyhow::Result<()> {
        let _adopting = self.adopting.lock();
        let secret = self.required_secret();
        let local = &self.joined.local;
        local.guard_links(secret.as_ref());

        let is_storage = self.node_role() == StoredRole::Storage;
        let on_disk = if is_storage { secret } else { None };
        let written = OperatorRole::ALL.into_iter().try_for_each(|role| {
            let file = role.token_file(&local.dir);
            let line = on_disk.map(|secret| derive_token(role, &secret) + "\n");
            let existing = std::fs::read_to_string(&file).ok();
            let written = match &line {
                _ if line == existing => Ok(()),
                Some(line) => write_secret(&file, line.as_bytes()),
                None => std::fs::remove_file(&file),
            };
            written.with_context(|| format!("write {}", file.display()))
        });

        self.current.send_replace(secret);
        written
    }
}
