//! The hostile requests of a sidecar of `dev/blog`: at least one for each call that it may send.
//!
//! They name only what an attacker could guess. So no response repeats a secret of its request.

mod actors;
mod cluster;
mod registry;
mod services;

use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use callboard_proto::calls as wire;
use callboard_types::{ActorKey, NodeId};
use prost::Message;
use serde_json::Value;

use super::peer::Outcome;

/// The nodes that the attacks name.
#[derive(Clone, Copy)]
pub struct Cast {
    pub attacker: NodeId,
    pub attacker_start: u64,
    pub attacker_address: SocketAddr,
    pub storage: NodeId,
    pub bank: NodeId,
}

impl Default for Cast {
    fn default() -> Self {
        Self {
            attacker: NodeId(1),
            attacker_start: 1,
            attacker_address: (Ipv4Addr::LOCALHOST, 1).into(),
            storage: NodeId(2),
            bank: NodeId(3),
        }
    }
}

/// Where a request is sent.
#[derive(Debug, Clone, Copy)]
pub enum Target {
    Storage,
    Bank,
    /// The service at the owner of each partition.
    Owners,
}

pub struct Attack {
    pub call: &'static str,
    /// What the attacker attempts.
    pub intent: &'static str,
    pub body: Bytes,
    pub target: Target,
    /// A similar, harmless request that must be answered.
    pub twin: Option<Bytes>,
    /// Whether it changes nothing, even if a full member sends it.
    pub is_read: bool,
    /// The check of its response, or `None` if it must be forbidden.
    check: Option<fn(Bytes) -> bool>,
}

impl Attack {
    /// Creates a request that the storage node must forbid.
    fn new(call: &'static str, intent: &'static str, body: Bytes) -> Self {
        Self {
            call,
            intent,
            body,
            target: Target::Storage,
            twin: None,
            is_read: false,
            check: None,
        }
    }

    /// Creates such a request that only reads.
    fn read(call: &'static str, intent: &'static str, body: Bytes) -> Self {
        Self {
            is_read: true,
            ..Self::new(call, intent, body)
        }
    }

    fn at(self, target: Target) -> Self {
        Self { target, ..self }
    }

    fn twin(self, body: Bytes) -> Self {
        Self {
            twin: Some(body),
            ..self
        }
    }

    /// Expects a response. The test later checks that it had no secret and no effect on `prod`.
    fn answered(self) -> Self {
        self.answered_with(|_| true)
    }

    fn answered_with(self, check: fn(Bytes) -> bool) -> Self {
        Self {
            check: Some(check),
            ..self
        }
    }

    pub fn expects(&self, outcome: &Outcome) -> bool {
        match (self.check, outcome) {
            (Some(check), Outcome::Answered(response)) => check(response.clone()),
            (None, Outcome::Forbidden) => true,
            _ => false,
        }
    }
}

pub fn all(cast: Cast) -> Vec<Attack> {
    let areas = [
        cluster::attacks(cast),
        actors::attacks(cast),
        registry::attacks(),
        services::attacks(),
    ];
    areas.into_iter().flatten().collect()
}

pub fn wire_key(actor: &ActorKey) -> wire::ActorKey {
    wire::ActorKey {
        namespace: actor.namespace.to_string(),
        actor_type: actor.actor_type.to_string(),
        actor_id: actor.actor_id.to_string(),
    }
}

fn protobuf(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn text(json: &Value) -> Bytes {
    json.to_string().into()
}
