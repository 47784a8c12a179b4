//! The meta group as every node uses it: to read the state, propose commands, and follow the log
//! without a replica.
//!
//! The *meta state* holds the cluster's nodes, settings, keys, actor types and placement table.

use std::sync::Arc;
use std::time::Duration;

use callboard_machine::meta::{MetaCommand, MetaResponse, MetaState};
use callboard_storage::Error;
use callboard_types::GroupId;
use tokio::sync::watch;

use super::groups::Groups;
use super::inner::GroupsInner;
use crate::convert::follow::{MetaLogPosition, MetaUpdate};
use crate::error::{FeedError, ProposeError};
use crate::type_config::{LogProposal, ProposalResponse};

/// The meta group, as every node reads it.
#[derive(Clone)]
pub struct MetaHandle {
    inner: Arc<GroupsInner>,
}

impl MetaHandle {
    /// Returns a receiver of the meta state, which wakes at each change.
    pub fn watch(&self) -> watch::Receiver<Arc<MetaState>> {
        self.inner.meta_publisher.watch()
    }

    /// The last received state.
    pub fn state(&self) -> Arc<MetaState> {
        self.inner.meta_publisher.state()
    }

    /// Whether this node leads the group, so that the state has everything that was committed. On
    /// other nodes it may be a little old, and right after a start it may be as old as the last
    /// flush of the state store (`flush_interval`).
    ///
    /// The check is local: a deposed leader returns `true` until it notices that it no longer
    /// leads.
    pub fn is_latest(&self) -> bool {
        self.inner
            .replica(GroupId::Meta)
            .is_some_and(|replica| *replica.leading().borrow())
    }

    /// Proposes a command to the replica on this node, and waits until it has been applied. Nothing
    /// is forwarded.
    ///
    /// # Errors
    ///
    /// `NotReady`: this node has no replica that leads, or too many proposals are in flight.
    /// `Unknown`: the command may be in the log. `Stopped`: the group has ended.
    pub async fn propose(&self, command: MetaCommand) -> Result<MetaResponse, ProposeError> {
        self.inner.propose_meta(command).await
    }
}

impl Groups {
    /// Returns a handle to the meta state and its log. It works with or without a replica on this
    /// node.
    pub fn meta(&self) -> MetaHandle {
        MetaHandle {
            inner: self.inner.clone(),
        }
    }

    /// Adopts the meta state of another node, on an empty data directory. It is on disk when this
    /// returns.
    ///
    /// # Errors
    ///
    /// As [`Groups::apply_meta_update`], or `Storage` if the flush fails.
    pub async fn adopt(&self, update: MetaUpdate) -> Result<MetaLogPosition, FeedError> {
        let position = self.inner.apply_meta_update(update)?;
        let db = self.inner.stores.state.clone();
        tokio::task::spawn_blocking(move || db.flush())
            .await
            .map_err(|_| Error::Stopped)??;
        Ok(position)
    }

    /// Returns the position that this node has reached in the meta log.
    pub fn meta_position(&self) -> MetaLogPosition {
        self.inner.meta_publisher.position()
    }

    /// Returns the changes of the meta log after `after`. Waits up to `wait` for one, and otherwise
    /// returns an empty update.
    pub async fn meta_update(&self, after: MetaLogPosition, wait: Duration) -> MetaUpdate {
        self.inner.meta_publisher.wait_for_update(after, wait).await
    }

    /// Applies an update of the meta log from another node, and wakes the tasks that watch the
    /// state. Parts that are known already change nothing.
    ///
    /// # Errors
    ///
    /// `Gap`: the update does not continue what this node has. `Generation`: it predates a recovery
    /// of the cluster that this node knows of. `Storage`: the node's copy cannot be written.
    pub fn apply_meta_update(&self, update: MetaUpdate) -> Result<MetaLogPosition, FeedError> {
        self.inner.apply_meta_update(update)
    }
}

impl GroupsInner {
    pub(crate) async fn propose_meta(
        &self,
        command: MetaCommand,
    ) -> Result<MetaResponse, ProposeError> {
        let group = GroupId::Meta;
        let replica = self.replica(group).ok_or(ProposeError::NotReady {
            group,
            leader: None,
        })?;

        let proposal = LogProposal::Meta(Arc::new(command));
        match replica.propose(proposal).await?.response {
            ProposalResponse::Meta(response) => Ok(response),
            response @ (ProposalResponse::Blank
            | ProposalResponse::Partition(_)
            | ProposalResponse::Registry(_)) => Err(ProposeError::Stopped(format!(
                "the meta group answered {response:?}"
            ))),
        }
    }

    /// Applies an update of the meta state, and saves it for the next start. An incremental update
    /// is not saved if the copy is already out of date and this node has a replica.
    fn apply_meta_update(&self, update: MetaUpdate) -> Result<MetaLogPosition, FeedError> {
        let mut copy = self.meta_copy.lock();
        let Some(applied) = self.meta_publisher.apply_update(update)? else {
            return Ok(self.meta_publisher.position());
        };

        let db = &self.stores.state;
        let index = applied.position.index;
        match applied.dirty {
            Some(dirty) if copy.is_at(applied.before.index) => {
                copy.write_changes(&**db, &applied.state, &dirty, index)?
            }
            // The copy is out of date, but may stay so: the local replica saves the state.
            Some(_) if self.replica(GroupId::Meta).is_some() => {}
            // Rewrite everything: the copy is out of date, or the changes are unknown (`None`).
            Some(_) | None => copy.replace(db, &self.stores.row_prefixes, &applied.state, index)?,
        }
        Ok(applied.position)
    }

    /// Saves the meta state for the next start. Called before the replica that has saved it so far
    /// is dropped.
    pub(crate) fn save_meta_copy(&self) -> Result<(), Error> {
        let mut copy = self.meta_copy.lock();
        let index = self.meta_publisher.position().index;
        copy.replace(
            &self.stores.state,
            &self.stores.row_prefixes,
            &self.meta_publisher.state(),
            index,
        )
    }
}
