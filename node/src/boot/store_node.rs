//! Starts the node of the shared store: the one storage node that all nodes of a machine use. It
//! runs as a second node in one of their processes, and moves to another process when that one
//! ends.
//!
//! It is wired like the node beside the app, but has no servers.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use callboard_actors::owner::{NextOwner, OwnerState};
use callboard_actors::store_handover;
use callboard_api::BuildingBlocks;
use callboard_cluster::ClusterMember;
use callboard_cluster::join::JoinMode;
use callboard_cluster::local_node::LocalSetup;
use callboard_cluster::shared_store::{StoreParts, StoreWiring};
use callboard_util::Instant;
use tokio::sync::watch;

use super::wiring::{self, WiredNode};

/// Starts the store's node each time the process takes the store.
#[derive(Default)]
pub struct StoreStarter {
    /// The building blocks of the latest start, for the metrics of the process. A strong reference
    /// would keep the store open.
    pub blocks: watch::Sender<Weak<BuildingBlocks>>,
}

#[async_trait]
impl StoreWiring for StoreStarter {
    async fn start(
        &self,
        setup: LocalSetup,
        mode: JoinMode<'_>,
    ) -> anyhow::Result<(ClusterMember, Box<dyn StoreParts>)> {
        let handover = store_handover::take_handover(&setup.dir)
            .context("read what the last holder has written down")?;
        let WiredNode { member, blocks, .. } = wiring::start(setup, mode, handover).await?;
        let blocks = Arc::new(blocks);
        self.blocks.send_replace(Arc::downgrade(&blocks));
        let parts: Box<dyn StoreParts> = Box::new(StoreBlocks(blocks));
        Ok((member, parts))
    }
}

struct StoreBlocks(Arc<BuildingBlocks>);

#[async_trait]
impl StoreParts for StoreBlocks {
    async fn wait_until_idle(&self, turn_deadline: Instant) -> bool {
        OwnerState::quiesce(
            &self.0.actors.owners().serving(),
            NextOwner::StartsAtOnce,
            turn_deadline,
        )
        .await
    }

    async fn hand_over(&self, dir: &Path, turn_deadline: Instant, limit: Duration) {
        store_handover::hand_over(&self.0.actors, dir, turn_deadline, limit).await;
    }
}
