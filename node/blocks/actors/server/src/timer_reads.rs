//! Reads the timers of an actor.
//!
//! A timer stays on the node where it was created, so each host of the actor's type may have some.
//! The notice of a deletion or a replacement may still be on its way (`timer_notices.rs`). So each
//! node also reports its deletions, and the latest change of a name counts.

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_actors_core::timer::TimerRequest;
use callboard_network::queries::NodeQueryClient;
use callboard_types::{ActorKey, GatewayIdentity, NodeId};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::host::timers::HostTimers;
use crate::protocol::gateway_rights::may_host;

/// How many bytes the timers of one node may have in a list.
const MAX_LISTED_BYTES: usize = 2 << 20;

/// Asks for an actor's timer of one name, or for all its timers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimerQuery {
    namespace: String,
    actor_type: String,
    id: String,
    name: Option<String>,
}

/// The creation or the deletion of a timer on one node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimerChange {
    name: String,
    /// The timer's instance number, or the time of the deletion in the same unit.
    at: u64,
    timer: Option<RegisteredTimer>,
}

/// A timer as its app has registered it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RegisteredTimer {
    /// Compact JSON text.
    pub data: Option<String>,
    pub callback: String,
    pub due_time: String,
    pub period: String,
    pub ttl: String,
}

callboard_network::declare_calls! {
    "timers" from GatewaysIf(may_read): TimerQuery => Result<Vec<TimerChange>, String>;
}

fn may_read(query: &TimerQuery, sender: &GatewayIdentity) -> bool {
    may_host(sender, &query.actor())
}

impl TimerQuery {
    pub fn new(actor: &ActorKey, name: Option<&str>) -> Self {
        Self {
            namespace: actor.namespace.to_string(),
            actor_type: actor.actor_type.to_string(),
            id: actor.actor_id.to_string(),
            name: name.map(str::to_owned),
        }
    }

    /// Returns the timers of this node, and the deletions that it remembers.
    ///
    /// # Errors
    ///
    /// A list would be too large.
    pub fn respond(&self, timers: &HostTimers) -> Result<Vec<TimerChange>, String> {
        let mut changes = timers.changes(&self.actor());
        if let Some(wanted) = &self.name {
            changes.retain(|(name, _, _)| name == wanted);
        } else {
            let sizes = changes.iter().filter_map(|(name, _, request)| {
                let request = request.as_deref()?;
                let texts = [
                    name,
                    &request.callback,
                    &request.due_time,
                    &request.period,
                    &request.ttl,
                ];
                let data = request.data.as_ref().map_or(0, Bytes::len);
                Some(data + texts.into_iter().map(String::len).sum::<usize>())
            });
            if sizes.sum::<usize>() > MAX_LISTED_BYTES {
                return Err(format!(
                    "the timers have more than {MAX_LISTED_BYTES} bytes: read them by name"
                ));
            }
        }

        let changes = changes.into_iter().map(|(name, at, request)| TimerChange {
            name,
            at,
            timer: request.as_deref().map(RegisteredTimer::from),
        });
        Ok(changes.collect())
    }

    /// Returns the timers of this node and of the `others`, by name.
    ///
    /// # Errors
    ///
    /// One of the others has not responded, so a timer could be missing. Or a list is too large.
    pub async fn gather(
        &self,
        local: &HostTimers,
        others: Vec<NodeId>,
        queries: &NodeQueryClient,
    ) -> Result<BTreeMap<String, RegisteredTimer>, String> {
        let responses = others.into_iter().map(|node| async move {
            let response = queries.query(node, self).await;
            response.ok_or_else(|| format!("the node {} has not responded", queries.name(node)))?
        });
        let mut changes: Vec<_> = try_join_all(responses)
            .await?
            .into_iter()
            .flatten()
            .collect();
        changes.extend(self.respond(local)?);
        changes.sort_by_key(|change| (change.at, change.timer.is_some()));

        let mut timers = BTreeMap::new();
        for TimerChange { name, timer, .. } in changes {
            match timer {
                Some(timer) => timers.insert(name, timer),
                None => timers.remove(&name),
            };
        }
        Ok(timers)
    }

    fn actor(&self) -> ActorKey {
        ActorKey::new(&*self.namespace, &*self.actor_type, &*self.id)
    }
}

impl From<&TimerRequest> for RegisteredTimer {
    fn from(request: &TimerRequest) -> Self {
        let data = request.data.as_deref();
        Self {
            data: data.map(|json| String::from_utf8_lossy(json).into_owned()),
            callback: request.callback.clone(),
            due_time: request.due_time.clone(),
            period: request.period.clone(),
            ttl: request.ttl.clone(),
        }
    }
}
