//! Handles the requests that owners on other nodes send to this node as the host of their actors:
//! converts the message, calls the host, converts the result.

use std::sync::Arc;

use callboard_actors_core::fence::{DeleteResponse, SessionId, TokenRenewal};
use callboard_base::clock;
use callboard_http::trace_context::SpanContext;
use callboard_network::peer::{PeerFailure, PeerId};
use callboard_proto::{Any, calls as wire};
use callboard_types::{ClusterId, NodeId};

use super::actor_host::ActorHost;
use super::dispatch::TurnDispatch;
use super::removal::OngoingTurns;
use super::sessions::HostSessions;
use crate::protocol::convert::{self, InvalidMessage};
use crate::protocol::failure;
use crate::protocol::handover::EpochSeal;
use crate::protocol::host_error::Error;

impl From<InvalidMessage> for PeerFailure {
    fn from(invalid: InvalidMessage) -> Self {
        Self::rejected(invalid)
    }
}

/// The host's service for other nodes; clones share it.
#[derive(Clone)]
pub struct HostService {
    /// The host on this node.
    pub host: ActorHost,
    /// The leases under which it acts for owners on other nodes.
    pub sessions: HostSessions,
    /// Completes the tokens of requests, which do not name their cluster.
    pub cluster: ClusterId,
}

impl HostService {
    /// Runs one request of a turn.
    ///
    /// # Errors
    ///
    /// The message is invalid, the lease from the owner has expired, the fencing token is stale,
    /// or the app does not respond.
    pub async fn dispatch(
        self: Arc<Self>,
        from: Arc<PeerId>,
        message: wire::Dispatch,
    ) -> Result<wire::AppResponse, PeerFailure> {
        let actor = convert::decode_actor(message.actor)?;
        let token = convert::decode_token(self.cluster, message.token)?;
        let call = convert::decode_request(message.request)?;

        let session = SessionId {
            owner: from.node,
            number: message.session,
        };
        let turn = TurnDispatch {
            token,
            opens: message.opens,
            has_other_host: message.has_other_host,
            chain: convert::decode_chain(message.chain),
            idle_deadline: convert::decode_instant(message.idle_ms, clock::monotonic()),
            session: Some(session),
            tick: message.tick.map(convert::decode_tick),
            is_gated: message.gated,
            state: message.state.map(convert::decode_carried).map(Box::new),
            span: SpanContext::from_headers(&call.headers),
            call,
        };

        let response = if self.sessions.ensure_lease(session, token.partition).await {
            let sessions = self.sessions.clone();
            let permitted = move || sessions.permits(session, token.partition);
            self.host.dispatch(&actor, turn, permitted).await
        } else {
            Err(Error::Lapsed)
        };
        response
            .map(|response| convert::encode_response(*response))
            .map_err(|error| failure::encode_host_error(&error).into())
    }

    /// Ends an activation, and says whether the app has responded to the `DELETE`.
    ///
    /// # Errors
    ///
    /// The message is invalid.
    pub async fn deactivate(
        self: Arc<Self>,
        message: wire::Deactivate,
    ) -> Result<wire::Deactivated, PeerFailure> {
        let actor = convert::decode_actor(message.actor)?;
        let token = convert::decode_token(self.cluster, message.token)?;
        let span =
            callboard_http::trace_context::SpanContext::parse(message.traceparent.as_bytes());
        let response = self
            .host
            .remover()
            .deactivate(&actor, token, ongoing_turns(message.cut), span)
            .await;
        Ok(wire::Deactivated {
            answered: response != DeleteResponse::Missing,
        })
    }

    /// Refuses tokens of older epochs from here on, and reports the partition's activations and
    /// running turns.
    pub fn seal(&self, owner: NodeId, seal: &EpochSeal) -> wire::SealReport {
        let report = self.host.seal(seal);
        // The new owner may keep these instances, so start pinging it for leases.
        if !report.activations.is_empty() || !report.running.is_empty() {
            self.sessions.wake(owner);
        }
        convert::encode_seal_report(&report, self.sessions.number(owner), clock::monotonic())
    }

    /// Gives activations tokens of the next epoch, and says for each whether it continues.
    ///
    /// # Errors
    ///
    /// An entry is invalid. Activations before it keep their new tokens.
    pub async fn retoken(
        self: Arc<Self>,
        from: Arc<PeerId>,
        message: wire::Retoken,
    ) -> Result<wire::Retokened, PeerFailure> {
        let session = SessionId {
            owner: from.node,
            number: message.session,
        };

        let mut lives = Vec::with_capacity(message.tokens.len());
        for token in message.tokens {
            let actor = convert::decode_actor(token.actor)?;
            let renewal = TokenRenewal {
                from: convert::decode_token(self.cluster, token.from)?,
                to: convert::decode_token(self.cluster, token.to)?,
                is_in_turn: token.in_turn,
            };
            self.sessions.record_adoption(session, renewal.to.partition);
            lives.push(self.host.renew_token(&actor, renewal, Some(session)));
        }
        Ok(wire::Retokened { lives })
    }

    /// Responds when no turn of the actor's instance runs any more, or when the limit has passed.
    ///
    /// # Errors
    ///
    /// The message is invalid.
    pub async fn wait_quiet(
        self: Arc<Self>,
        message: wire::Quiet,
    ) -> Result<wire::Nothing, PeerFailure> {
        let actor = convert::decode_actor(message.actor)?;
        let limit = convert::decode_duration(message.limit_ms).min(self.host.turn_limit());
        self.host
            .remover()
            .settle(&actor, limit, ongoing_turns(message.cut))
            .await;
        Ok(wire::Nothing {})
    }

    /// Runs a job of the node's app.
    ///
    /// # Errors
    ///
    /// A header is invalid, the node has a different app by now, or the app does not respond.
    pub async fn run_job(
        self: Arc<Self>,
        message: wire::RunJob,
    ) -> Result<wire::AppResponse, PeerFailure> {
        let wire::RunJob {
            app_id,
            name,
            type_url,
            data,
            headers,
        } = message;
        let data = Any {
            type_url,
            value: data.into(),
        };

        let response = self
            .host
            .run_job(&app_id, &name, data, convert::decode_headers(headers)?)
            .await;
        response
            .map(convert::encode_response)
            .map_err(|error| failure::encode_host_error(&Error::App(error)).into())
    }

    /// The actor types of the app with their configuration. The list is empty while the app hosts
    /// none.
    pub fn hosted(&self) -> wire::Hosted {
        let hosted = self
            .host
            .hosted()
            .unwrap_or_else(|| Arc::new(callboard_dapr::actor_config::HostedTypes::none()));
        convert::encode_hosted(&hosted)
    }
}

fn ongoing_turns(cut: bool) -> OngoingTurns {
    if cut {
        OngoingTurns::Cut
    } else {
        OngoingTurns::Finish
    }
}
