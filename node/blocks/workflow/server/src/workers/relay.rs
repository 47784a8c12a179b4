//! Finds the node that has the stream of a response's item, and sends the response there.
//!
//! A completion token names that node. Without a token, the other nodes of the app are asked for an
//! item with the response's key. That is a guess, so it is never made for a worker that
//! evidently belongs to this node: the late result of one execution could be taken for that of the
//! next.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_network::node_client::LinkError;
use callboard_proto::calls::RelayWorkResponse;
use callboard_types::{GatewayIdentity, NodeId};
use callboard_workflow_core::workers::{
    FoundItem, ResponseKey, WorkKind, is_javascript, token_issuer,
};
use futures_util::FutureExt;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::handle::Workers;
use super::intake::WorkIntake;
use crate::senders::is_sidecar_of;

/// How long a response waits for a link to the node of its stream.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
const LINK_RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often a response is sent again in the background.
const MAX_LATER_ATTEMPTS: usize = 100;
/// How long the node of the stream may take to store a result.
const RELAY_TIMEOUT: Duration = Duration::from_secs(30);

/// Asks a node for the item to which a response without a token would belong.
#[derive(Serialize, Deserialize)]
pub struct FindItem {
    /// The app of the worker. Nodes of other apps find nothing.
    namespace: String,
    app: String,
    key: ResponseKey,
}

callboard_network::declare_calls! {
    "workflow-item" from GatewaysIf(may_find): FindItem => Option<FoundItem>;
}

/// Whether an enrolled gateway may send this query: a sidecar, about the items of its own app.
fn may_find(query: &FindItem, sender: &GatewayIdentity) -> bool {
    is_sidecar_of(sender, &query.namespace, &query.app)
}

/// Returns the item that another node of this app looks for.
pub fn find_item(intake: &WorkIntake, query: &FindItem) -> Option<FoundItem> {
    let config = &intake.context.config;
    if query.namespace != config.namespace || query.app != config.app_id {
        return None;
    }
    intake.streams.find(&query.key)
}

/// The sender of a worker's response.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResponseOrigin<'a> {
    /// The remote address of the connection.
    pub client: Option<SocketAddr>,
    /// The `user-agent` header of the call.
    pub user_agent: &'a str,
}

/// An item that is at a stream of another node.
pub(crate) struct RemoteItem {
    node: NodeId,
    kind: WorkKind,
    /// Its token, if the worker has not returned that.
    missing_token: String,
}

impl Workers {
    /// Returns the item of a response if it is at another node of this app.
    pub(crate) async fn find_elsewhere(
        &self,
        key: &ResponseKey,
        token: &str,
        origin: ResponseOrigin<'_>,
    ) -> Option<RemoteItem> {
        let (node, missing_token) = if token.is_empty() {
            self.guess_item(key, origin).await?
        } else {
            let issuer = token_issuer(token).filter(|node| *node != self.intake.context.node)?;
            self.intake.context.other_app_nodes().get(&issuer)?;
            (issuer, String::new())
        };

        Some(RemoteItem {
            node,
            kind: key.kind(),
            missing_token,
        })
    }

    /// Sends an encoded response to the node of its item. Returns whether that node has taken it.
    pub(crate) async fn relay(&self, item: &RemoteItem, response: Bytes) -> bool {
        let context = &self.intake.context;
        let relayed = RelayWorkResponse {
            namespace: context.config.namespace.clone(),
            app: context.config.app_id.clone(),
            is_turn: item.kind == WorkKind::Turn,
            response,
            missing_token: item.missing_token.clone(),
        };

        let deadline = clock::runtime() + LINK_TIMEOUT;
        loop {
            match context
                .links
                .request(item.node, &relayed, RELAY_TIMEOUT)
                .await
            {
                Ok(outcome) => return outcome.is_done,
                Err(LinkError::NotSent(_)) if clock::runtime() < deadline => {
                    tokio::time::sleep(LINK_RETRY_DELAY).await;
                }
                Err(_) => return false,
            }
        }
    }

    /// Keeps trying to [`relay`](Self::relay) a response in the background, while the node of its
    /// item runs.
    pub(crate) fn relay_later(&self, item: RemoteItem, response: Bytes) {
        let workers = self.clone();
        let retries = async move {
            for _ in 0..MAX_LATER_ATTEMPTS {
                tokio::time::sleep(LINK_TIMEOUT).await;
                let is_running = workers
                    .intake
                    .context
                    .other_app_nodes()
                    .contains(&item.node);
                if !is_running || workers.relay(&item, response.clone()).await {
                    return;
                }
            }
        };

        let tasks = &self.intake.context.tasks;
        let retries = tasks.stop_token().run_until_cancelled_owned(retries);
        tasks.spawn(TaskKind::Work, "workflow relay", retries.map(drop));
    }

    /// Checks that a relayed response is meant for this node's app.
    pub(crate) fn accept_relay(&self, relayed: &RelayWorkResponse) -> Option<()> {
        let config = &self.intake.context.config;
        if relayed.namespace != config.namespace || relayed.app != config.app_id {
            return None;
        }

        if !relayed.missing_token.is_empty() {
            self.intake.note_guessed_response();
        }
        Some(())
    }

    /// Returns the other node that has the item with this key, and that item's token. There is none
    /// if the nodes have different work with this key.
    async fn guess_item(
        &self,
        key: &ResponseKey,
        ResponseOrigin { client, user_agent }: ResponseOrigin<'_>,
    ) -> Option<(NodeId, String)> {
        let streams = &self.intake.streams;
        let local = streams.find(key);
        let is_local_client = client.is_none_or(|client| client.ip().to_canonical().is_loopback());
        if local.as_ref().is_some_and(|item| item.is_open)
            || (is_local_client && (is_javascript(user_agent) || streams.has_client(client)))
        {
            return None;
        }

        let queries = self.intake.context.queries.get()?;
        let config = &self.intake.context.config;
        let query = &FindItem {
            namespace: config.namespace.clone(),
            app: config.app_id.clone(),
            key: key.clone(),
        };
        let found = self
            .intake
            .context
            .other_app_nodes()
            .into_iter()
            .map(|node| async move { Some((node, queries.query(node, query).await??)) });
        let found = join_all(Vec::from_iter(found)).await;

        let found: Vec<_> = found.into_iter().flatten().collect();

        // An item that this node has abandoned shows which work the response is for.
        let id = &local.as_ref().or(found.first().map(|(_, item)| item))?.id;
        if found.iter().any(|(_, item)| item.id != *id) {
            return None;
        }

        // The open dispatch comes first. An abandoned one counts only if this node has none.
        let (node, item) = found.iter().max_by_key(|(_, item)| item.is_open)?;
        (item.is_open || local.is_none()).then(|| (*node, item.token.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::senders::tests::assert_only_own_app;

    #[test]
    fn a_sidecar_looks_only_for_the_items_of_its_app() {
        assert_only_own_app(|namespace, app, sender| {
            let key = ResponseKey {
                task: None,
                instance: "order".to_owned(),
            };
            may_find(
                &FindItem {
                    namespace,
                    app,
                    key,
                },
                sender,
            )
        });
    }
}
