//! What the actors of the cluster do at this moment. Each node answers for the partitions that it
//! owns.
//!
//! The cluster API and the watch for deadlocks ask the same questions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::deadlock::{self, LiveCall, WaitCycle};
use callboard_actors_core::mailbox::ActivationSummary;
use callboard_base::clock;
use callboard_network::questions::{NodeQuestion, NodeQuestions, QuestionHandlers};
use callboard_types::{ActorKey, NodeId};
use callboard_util::Instant;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::host::ActorHost;
use crate::known_partitions::KnownPartitions;
use crate::owner::OwnerState;
use crate::partition_owners::PartitionOwners;

/// How many turns, and how many waiting calls, one node reports: the oldest ones.
const REPORTED: usize = 4_096;
/// How many bytes of names one answer has.
const NAME_BYTES: usize = 1 << 20;
/// How many actors or timers one answer lists.
const LISTED: usize = 1_000;
/// How many slots of the mailboxes one answer looks at, and how many under one lock.
const SLOTS_VISITED: usize = 1 << 18;
const SLOTS_AT_ONCE: usize = 512;

/// The calls of all nodes, and the cycles among them.
#[derive(Debug, Default)]
pub struct CallSurvey {
    /// Turns and waiting calls, the oldest first.
    pub calls: Vec<LiveCall>,
    /// Their members are positions in `calls`.
    pub cycles: Vec<WaitCycle>,
    /// How many turns run, including those that were not reported.
    pub running: usize,
    /// How many calls wait.
    pub waiting: usize,
    /// The nodes that have not answered.
    pub silent: BTreeSet<NodeId>,
    /// The time from the first question to the last answer.
    pub took: Duration,
}

impl CallSurvey {
    /// Asks all nodes for the calls that have run or waited for `least`.
    pub async fn take(questions: &NodeQuestions, least: Duration) -> Self {
        let began = clock::monotonic();
        let gathered = questions.ask_all(&CallsQuestion { least }).await;
        let took = clock::monotonic().saturating_since(began);
        let mut survey = Self {
            silent: gathered.silent,
            took,
            ..Self::default()
        };
        for answer in gathered.answers.into_values() {
            survey.calls.extend(answer.calls);
            survey.running += answer.running;
            survey.waiting += answer.waiting;
        }
        survey
            .calls
            .sort_by_key(|call| (std::cmp::Reverse(call.age_ms), call.id));
        survey.cycles = deadlock::cycles(&survey.calls);
        survey
    }
}

/// Asks these owners for the turns that run in the app of `host`.
pub(crate) async fn turns_at(
    questions: &NodeQuestions,
    owners: BTreeSet<NodeId>,
    host: NodeId,
) -> Vec<LiveCall> {
    let question = CallsQuestion {
        least: Duration::ZERO,
    };
    let responses = join_all(
        owners
            .into_iter()
            .map(|owner| questions.ask(owner, &question)),
    )
    .await;

    let calls = responses
        .into_iter()
        .flatten()
        .flat_map(|response| response.calls);
    calls.filter(|call| call.host == Some(host.0)).collect()
}

#[derive(Serialize, Deserialize)]
struct CallsQuestion {
    least: Duration,
}

#[derive(Serialize, Deserialize)]
struct CallsAnswer {
    calls: Vec<LiveCall>,
    running: usize,
    waiting: usize,
}

impl NodeQuestion for CallsQuestion {
    const NAME: &'static str = "calls";
    type Answer = CallsAnswer;
}

/// Asks for active actors, in the order of their positions: partition, then slot.
#[derive(Debug, Serialize, Deserialize)]
pub struct ActivationsQuestion {
    /// `None`: all namespaces.
    pub namespace: Option<String>,
    /// `None`: all types.
    pub actor_type: Option<String>,
    /// Only ids that begin with this text.
    pub prefix: String,
    /// The first position to look at.
    pub from: (u32, usize),
    /// How many actors a node lists at most.
    pub limit: usize,
}

/// The active actors of one owner.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ActivationsAnswer {
    /// The actors with their positions.
    pub actors: Vec<((u32, usize), LiveActivation)>,
    /// The first position that the node has not looked at. `None`: it has looked at all.
    pub stopped_at: Option<(u32, usize)>,
    /// How many actors are active in its partitions.
    pub active: usize,
}

impl NodeQuestion for ActivationsQuestion {
    const NAME: &'static str = "activations";
    type Answer = ActivationsAnswer;
}

/// An active actor, as its owner sees it.
#[derive(Debug, Serialize, Deserialize)]
pub struct LiveActivation {
    /// Namespace, type and id.
    pub actor: [String; 3],
    /// The node whose app has it.
    pub host: Option<u64>,
    /// The method of the running turn.
    pub method: Option<String>,
    /// The time since its last turn began.
    pub last_turn: Duration,
    /// How many calls wait for it.
    pub waiting: usize,
}

/// Asks what a node knows of one actor: namespace, type and id.
#[derive(Debug, Serialize, Deserialize)]
pub struct LiveActorQuestion(pub [String; 3]);

/// What one node knows of an actor. Only the owner has an activation and calls, but any node may
/// keep timers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LiveActorAnswer {
    /// The partition of the actor.
    pub partition: u32,
    /// Whether this node owns it.
    pub owns: bool,
    /// `None`: the actor is not active.
    pub activation: Option<LiveActivation>,
    /// Its turns and waiting calls, in the order of their arrival.
    pub calls: Vec<LiveCall>,
    /// The name and the period of each timer, and the time until its next tick unless one is under
    /// way.
    pub timers: Vec<(String, String, Option<Duration>)>,
}

impl NodeQuestion for LiveActorQuestion {
    const NAME: &'static str = "actor";
    type Answer = LiveActorAnswer;
}

/// Answers the questions for this node.
#[derive(Clone)]
pub(crate) struct LiveCallReporter {
    pub owners: PartitionOwners,
    pub host: ActorHost,
    /// The number of partitions of the cluster.
    pub partitions: KnownPartitions,
}

impl LiveCallReporter {
    pub fn serve(self, handlers: QuestionHandlers) -> QuestionHandlers {
        let (of_calls, of_all) = (self.clone(), self.clone());
        handlers
            .on(move |question: CallsQuestion| of_calls.calls(question.least))
            .on(move |question: ActivationsQuestion| of_all.activations(&question))
            .on(move |question: LiveActorQuestion| self.actor(&question))
    }

    /// The partitions whose lease this node holds. The calls of any other one may have moved on.
    fn owned(&self) -> Vec<Arc<OwnerState>> {
        self.owners
            .serving()
            .into_iter()
            .filter(|state| state.holds_lease())
            .collect()
    }

    fn calls(&self, least: Duration) -> CallsAnswer {
        let (owned, before) = (self.owned(), clock::monotonic().saturating_sub(least));
        let ages: Vec<(bool, Instant)> = owned
            .iter()
            .flat_map(|state| state.scheduler.calls.ages())
            .collect();
        // How many calls wait or run, and the latest start that is reported.
        let [(running, turns_until), (waiting, waits_until)] = [false, true].map(|waits| {
            let mut starts: Vec<Instant> = ages
                .iter()
                .filter(|age| age.0 == waits)
                .map(|age| age.1)
                .collect();
            let count = starts.len();
            (
                count,
                if count > REPORTED {
                    before.min(*starts.select_nth_unstable(REPORTED).1)
                } else {
                    before
                },
            )
        });
        let mut calls = Vec::new();
        for state in &owned {
            let wanted = |waits: bool, since: Instant| {
                since <= if waits { waits_until } else { turns_until }
            };
            state.scheduler.calls.report(wanted, &mut calls);
        }
        calls.sort_by_key(|call| (call.waits, call.since));
        CallsAnswer {
            calls: within_budget(calls),
            running,
            waiting,
        }
    }

    fn activations(&self, question: &ActivationsQuestion) -> ActivationsAnswer {
        let owned = self.owned();
        let is = |wanted: &Option<String>, name: &str| {
            wanted.as_deref().is_none_or(|wanted| wanted == name)
        };
        let wanted = |key: &ActorKey| {
            is(&question.namespace, &key.namespace)
                && is(&question.actor_type, &key.actor_type)
                && key.actor_id.starts_with(&question.prefix)
        };
        let active = owned.iter().map(|state| state.active_count()).sum();
        let mut answer = ActivationsAnswer {
            active,
            ..ActivationsAnswer::default()
        };
        let (mut visited, mut bytes) = (0, 0);
        for state in owned.iter().filter(|state| state.id().0 >= question.from.0) {
            let partition = state.id().0;
            let mut rest = Some(if partition == question.from.0 {
                question.from.1
            } else {
                0
            });
            while let Some(from) = rest {
                if visited >= SLOTS_VISITED {
                    return ActivationsAnswer {
                        stopped_at: Some((partition, from)),
                        ..answer
                    };
                }
                visited += SLOTS_AT_ONCE;
                let found;
                (found, rest) = state.activations_from((from, SLOTS_AT_ONCE), wanted);
                for (slot, summary) in found {
                    if answer.actors.len() >= question.limit.min(LISTED) || bytes >= NAME_BYTES {
                        return ActivationsAnswer {
                            stopped_at: Some((partition, slot)),
                            ..answer
                        };
                    }
                    let activation = live_activation(state, &summary);
                    bytes += activation.actor.iter().map(String::len).sum::<usize>();
                    answer.actors.push(((partition, slot), activation));
                }
            }
        }
        answer
    }

    fn actor(&self, question: &LiveActorQuestion) -> LiveActorAnswer {
        let [namespace, actor_type, id] = question.0.each_ref().map(String::as_str);
        let actor = ActorKey::new(namespace, actor_type, id);
        let (partition, timers) = (
            self.partitions.map().partition_of(&actor),
            self.host.timers().of(&actor, LISTED),
        );
        let answer = LiveActorAnswer {
            partition: partition.0,
            timers,
            ..LiveActorAnswer::default()
        };
        let Some(state) = self
            .owned()
            .into_iter()
            .find(|state| state.id() == partition)
        else {
            return answer;
        };
        let activation = state
            .activation(&actor)
            .map(|summary| live_activation(&state, &summary));
        let calls = within_budget(state.scheduler.calls.calls_of(&actor));
        LiveActorAnswer {
            owns: true,
            activation,
            calls,
            ..answer
        }
    }
}

/// The first calls, as far as their names fit into one answer.
fn within_budget(calls: Vec<LiveCall>) -> Vec<LiveCall> {
    let mut bytes = 0;
    let fits = |call: &LiveCall| {
        bytes +=
            call.namespace.len() + call.actor_type.len() + call.actor_id.len() + call.method.len();
        bytes <= NAME_BYTES
    };
    calls.into_iter().take_while(fits).collect()
}

fn live_activation(state: &OwnerState, summary: &ActivationSummary) -> LiveActivation {
    let ActorKey {
        namespace,
        actor_type,
        actor_id,
    } = &summary.actor;
    LiveActivation {
        actor: [namespace, actor_type, actor_id].map(|name| name.to_string()),
        host: summary.host.map(|host| host.0),
        method: state.scheduler.calls.method_of(&summary.actor),
        last_turn: clock::monotonic().saturating_since(summary.last_start),
        waiting: summary.waiting,
    }
}
