//! Tells other nodes which timers have been deleted or replaced here.
//!
//! A timer stays on the node where it was created, and its actor may have moved on. This node
//! remembers a deletion only for a while, and the actor may move again before the next tick. So the
//! timer's own node must learn of it.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_network::queries::NodeQueryClient;
use callboard_types::{ActorKey, GatewayIdentity, Timestamp};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::host::timers::{HostTimers, instance_number};
use crate::protocol::gateway_rights::may_host;

/// How long a notice waits for others, to share a message.
const LINGER: Duration = Duration::from_millis(100);
const MAX_PER_MESSAGE: usize = 500;
/// Further notices are not sent. This node still refuses the ticks that it gets.
const MAX_QUEUED: usize = 100_000;
/// How often a message is sent while a node that is up does not respond, and the delay in between.
const MAX_ATTEMPTS: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Timers of one namespace that have ended.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EndedTimers {
    namespace: String,
    timers: Vec<EndedTimer>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct EndedTimer {
    actor_type: String,
    id: String,
    /// `None` stands for all timers of the actor.
    name: Option<String>,
    /// Only a timer with a lower instance number has ended.
    before: u64,
}

callboard_network::declare_calls! {
    "timers-ended" from GatewaysIf(may_end): EndedTimers => ();
}

fn may_end(notice: &EndedTimers, sender: &GatewayIdentity) -> bool {
    notice.actors().all(|(actor, _)| may_host(sender, &actor))
}

impl EndedTimers {
    /// Removes these timers from this node.
    pub fn apply(&self, timers: &HostTimers) {
        for (actor, timer) in self.actors() {
            timers.remove_older(&actor, timer.name.as_deref(), timer.before);
        }
    }

    fn actors(&self) -> impl Iterator<Item = (ActorKey, &EndedTimer)> {
        self.timers.iter().map(|timer| {
            let actor = ActorKey::new(&*self.namespace, &*timer.actor_type, &*timer.id);
            (actor, timer)
        })
    }
}

/// The notices that this node has not sent yet.
#[derive(Default)]
pub(crate) struct TimerNotices {
    queued: Mutex<Vec<(String, EndedTimer)>>,
    has_queued: Notify,
}

impl TimerNotices {
    /// Ends the actor's timer of this name on all nodes, or without a name all its timers. A timer
    /// that was created at `at` or later stays.
    pub fn announce(&self, actor: &ActorKey, name: Option<&str>, at: Timestamp) {
        let timer = EndedTimer {
            actor_type: actor.actor_type.to_string(),
            id: actor.actor_id.to_string(),
            name: name.map(str::to_owned),
            before: instance_number(at),
        };

        let mut queued = self.queued.lock();
        if queued.len() < MAX_QUEUED {
            queued.push((actor.namespace.to_string(), timer));
            self.has_queued.notify_one();
        }
    }

    /// Sends the notices. Never returns.
    pub async fn send(&self, queries: &NodeQueryClient) {
        let mut unconfirmed: Vec<(usize, EndedTimers)> = Vec::new();
        loop {
            if unconfirmed.is_empty() {
                self.has_queued.notified().await;
                tokio::time::sleep(LINGER).await;
            } else {
                tokio::time::sleep(RETRY_DELAY).await;
            }

            let mut by_namespace = BTreeMap::<String, Vec<EndedTimer>>::new();
            for (namespace, timer) in std::mem::take(&mut *self.queued.lock()) {
                by_namespace.entry(namespace).or_default().push(timer);
            }

            for (namespace, timers) in by_namespace {
                let messages = timers.chunks(MAX_PER_MESSAGE).map(|timers| EndedTimers {
                    namespace: namespace.clone(),
                    timers: timers.to_vec(),
                });
                unconfirmed.extend(messages.map(|message| (1, message)));
            }

            let sent = unconfirmed.into_iter().map(async |(attempt, message)| {
                let gathered = queries.query_namespace(&message.namespace, &message).await;
                let is_missed = !gathered.unresponsive.is_empty();
                (is_missed && attempt < MAX_ATTEMPTS).then_some((attempt + 1, message))
            });
            unconfirmed = join_all(sent).await.into_iter().flatten().collect();
        }
    }
}
