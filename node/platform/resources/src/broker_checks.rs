//! Finds where the built-in broker cannot stand in for the one that a Component names. The node
//! never connects to that broker, so a user who expects events to reach it must be told: by an
//! error of `--check`, or by a *problem* that operators see in the status.
//!
//! No message contains an address, because that may come from a secret.

use std::sync::Arc;

use callboard_base::problems::{Problem, kinds};
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::subscription::TopicSubscription;

use crate::error::ResourceFault;

const REMOTE_BROKER_MESSAGE: &str =
    "names a broker on another host, but no event goes to that broker or comes from it";
const ADVICE: &str = "if the built-in broker is meant, start with --built-in-broker, \
                      or add `- {name: builtInBroker, value: \"true\"}` to spec.metadata; \
                      to keep that broker, see `callboard help forwarding`";

/// Lists the Components that name a broker on another host, and lack the setting `builtInBroker`.
pub(super) fn unconfirmed_remote(components: &[Arc<PubsubComponent>]) -> Vec<String> {
    let remote = components
        .iter()
        .filter(|component| component.is_remote && !component.rules.is_confirmed);
    remote.map(|component| component.name.clone()).collect()
}

/// Builds the `--check` error for a Component that names a remote broker.
pub(super) fn remote_fault(name: &str) -> ResourceFault {
    ResourceFault {
        subject: format!("Component {name:?}"),
        reason: format!("it {REMOTE_BROKER_MESSAGE}; {ADVICE}"),
    }
}

/// Builds the problem for a Component that names a remote broker.
pub(super) fn remote_problem(name: String) -> Problem {
    Problem::new(
        kinds::BROKER_NOT_REACHED,
        format!("the Component {name} {REMOTE_BROKER_MESSAGE}"),
        ADVICE,
    )
    .with_subject(name)
}

/// Returns a `--check` error for each subscription that the broker cannot honour.
pub(super) fn refused_subscriptions(
    components: &[Arc<PubsubComponent>],
    subscriptions: &[Arc<TopicSubscription>],
) -> Vec<ResourceFault> {
    let refusal = |subscription: &Arc<TopicSubscription>| {
        let component = components
            .iter()
            .find(|candidate| candidate.name == subscription.pubsub)?;
        let reason = subscription.terms(component).err()?.to_string();
        Some(ResourceFault {
            subject: format!(
                "Subscription to {:?} of {:?}",
                subscription.topic, subscription.pubsub
            ),
            reason,
        })
    };
    subscriptions.iter().filter_map(refusal).collect()
}
