//! The handlers for requests from other nodes about groups and membership.

use callboard_network::meta::MetaClient;
use callboard_network::peer::{Kind, PeerCall, PeerFailure, PeerHandlers};
use callboard_proto::calls as wire;

use crate::joined_node::JoinedNode;
use crate::reports::LocalReporter;
use crate::{bootstrap, join, status_report};

/// Registers the handlers for the messages of the groups, the meta group's commands and log, and
/// requests to join.
pub fn serve_groups(handlers: PeerHandlers, joined: &JoinedNode) -> PeerHandlers {
    let groups = joined.groups().clone();
    let meta = &joined.meta;

    handlers
        .serve_from(meta, MetaClient::handle_propose)
        .serve_from(meta, MetaClient::handle_follow)
        .serve_from(meta, join::handle_join)
        .serve(&(meta.clone(), joined.node()), bootstrap::respond_as_member)
        .on(Kind::Raft, move |call: PeerCall| {
            let groups = groups.clone();
            async move { groups.receive(call.body).await.map_err(PeerFailure::busy) }
        })
}

/// Responds with the status of this node, for operators.
pub async fn handle_report(
    reporter: LocalReporter,
    _: wire::ReportQuery,
) -> Result<wire::Report, PeerFailure> {
    let sync_wait = reporter.probe_disk().await;
    Ok(status_report::encode(&reporter.report(sync_wait)))
}
