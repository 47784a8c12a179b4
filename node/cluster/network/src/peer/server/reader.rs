//! Reads an accepted link: first the peer's hello, which names it, then its frames until the link
//! ends. The peer is *dismissed*, that is told to send no more calls, when this node stops, the two
//! are no longer in one cluster, or the peer is an enrolled gateway whose certificate has expired.

use std::sync::Arc;
use std::time::Duration;

use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Frames, Hello, Reason};
use tokio::sync::watch;
use tonic::{Status, Streaming};

use super::LinkAcceptor;
use crate::mtls::{CertifiedGateway, until_expired};
use crate::peer::config::PeerLane;
use crate::peer::counters::increment;
use crate::peer::hello::{self, HelloRefusal, NodeIdentity};
use crate::peer::http2;
use crate::peer::processes::ProcessLink;
use crate::peer::session::PeerSession;
use crate::peer::tunnels::CarrierLink;

/// How long a dismissed peer has to close the link itself.
const DISMISSAL_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn read_hello(inbound: &mut Streaming<Frames>) -> Result<Hello, Status> {
    let message = inbound.message().await?.unwrap_or_default();
    let mut frames = message.frames.into_iter();
    match (frames.next().and_then(|frame| frame.content), frames.next()) {
        (Some(Content::Hello(hello)), None) => Ok(hello),
        (_, _) => Err(Status::invalid_argument(
            "the first message must be exactly one hello",
        )),
    }
}

/// Reads the messages of one peer on one link.
pub(super) struct FrameReader {
    pub acceptor: LinkAcceptor,
    pub session: Arc<PeerSession>,
    pub peer_hello: Hello,
    pub lane: PeerLane,
    pub identity: watch::Receiver<Arc<NodeIdentity>>,
    pub carrier: Option<CarrierLink>,
    pub gateway: Option<CertifiedGateway>,
    pub _process_link: ProcessLink,
}

impl FrameReader {
    pub(super) async fn read(self, mut inbound: Streaming<Frames>) {
        let session = self.session.clone();
        let counters = self.acceptor.counters.clone();
        // If this task panics or is aborted, the session must end too. Otherwise handlers would
        // keep working for it.
        let mut guard = SessionReaderGuard(Some(&session));
        let mut assembler = session.new_assembler();
        let peer = session.peer().clone();
        let lane = self.lane.name();
        let mut dismissed = std::pin::pin!(self.wait_until_dismissed());

        loop {
            let message = tokio::select! {
                biased;
                () = &mut dismissed => return,
                message = next_message(&session, &mut inbound) => message,
            };

            // Lets other tasks of this thread run even if this peer sends without a pause.
            tokio::task::coop::consume_budget().await;
            match message {
                Ok(Some(frames)) => {
                    if let Some(carrier) = &self.carrier {
                        carrier.on_frames(&frames);
                    }
                    if let Err(violation) = session.on_frames(&mut assembler, frames) {
                        increment(&counters.violations);
                        tracing::warn!(
                            %peer,
                            lane,
                            %violation,
                            "a peer broke the protocol; its link ends"
                        );
                        session.on_violation(violation);
                        guard.disarm();
                        return;
                    }
                }
                Ok(None) => {
                    // The writer ends the session when all calls have their responses.
                    session.on_peer_finished();
                    guard.disarm();
                    return;
                }
                Err(status) => {
                    tracing::debug!(
                        %peer,
                        lane,
                        why = %http2::describe(&status),
                        "an accepted link was lost"
                    );
                    return;
                }
            }
        }
    }

    /// Resolves when this node stops reading from the peer: it stops, or its cluster is no longer
    /// that of the peer.
    async fn wait_until_dismissed(&self) {
        let cut = self.acceptor.cut.child_token();
        let closing = self.acceptor.closing.child_token();
        let mut identity = self.identity.clone();
        let became_incompatible = async {
            loop {
                if identity.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
                let local_identity = identity.borrow_and_update().clone();
                let in_cluster = hello::check_same_cluster(
                    &local_identity,
                    &self.peer_hello.cluster_name,
                    self.session.peer(),
                );
                if let Err(refusal) =
                    hello::check_common_protocol(&local_identity, &self.peer_hello).and(in_cluster)
                {
                    return refusal;
                }
            }
        };

        tokio::select! {
            biased;
            () = cut.cancelled() => {}
            () = closing.cancelled() => self.drain("the node is stopping").await,
            () = until_expired(self.gateway.as_ref()) => {
                self.drain("the certificate of the link has expired").await;
            }
            refusal = became_incompatible => {
                self.acceptor.record_refusal(self.session.peer().node, &refusal);
                self.session.dismiss(&refusal);
                // The timeout is the normal case. Then the connection is cut.
                let _ = tokio::time::timeout(DISMISSAL_TIMEOUT, cut.cancelled()).await;
            }
        }
    }

    /// Refuses further calls, and lets the running ones finish until this node cuts its links.
    async fn drain(&self, reason: &str) {
        let refusal = HelloRefusal {
            reason: Reason::Busy,
            text: reason.to_owned(),
            recovery_generation: self.identity.borrow().recovery_generation,
        };
        self.session.dismiss(&refusal);
        self.acceptor.cut.child_token().cancelled().await;
    }
}

/// Waits until the session has capacity for more responses, then reads the next message.
async fn next_message(
    session: &PeerSession,
    inbound: &mut Streaming<Frames>,
) -> Result<Option<Frames>, Status> {
    session.wait_for_capacity().await;
    inbound.message().await
}

/// Ends the session when dropped, unless it is disarmed.
struct SessionReaderGuard<'a>(Option<&'a PeerSession>);

impl SessionReaderGuard<'_> {
    /// Leaves it to the writer to end the session once it has sent everything.
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for SessionReaderGuard<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.0 {
            session.end();
        }
    }
}
