//! The request types of the cluster API, one for each route. Their fields are the parameters of the
//! path and of the query.
//!
//! A *parked* event is one that a consumer group has given up on, and that is kept for an operator.
//! *Kie* is ServiceComb's configuration service.
//!
//! The comments become the texts of the OpenAPI description. The first sentence of a type is its
//! summary.

use serde::{Deserialize, Serialize};

use crate::parameters::{
    AcceptedLoss, NodeParameter, NotableKind, PageLimit, StatsSeconds, StepWaitSeconds,
    TokenSeconds, WaitSeconds,
};

/// Adds the derives and attributes that all request types need. `#[serde(flatten)]` does not work
/// in them.
macro_rules! requests {
    ($($request:item)*) => {$(
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[cfg_attr(
            test,
            derive(utoipa::ToSchema, utoipa::IntoParams),
            into_params(parameter_in = Query)
        )]
        #[serde(deny_unknown_fields)]
        $request
    )*};
}

mod workflows;

pub use workflows::*;

requests! {
    /// Reads a summary of the cluster, with its problems.
    pub struct GetStatus {}

    /// Takes past events off the list of problems. They return if they happen again. A condition
    /// cannot be acknowledged: it ends with its cause. If nothing matches, the response is 404.
    #[derive(Default)]
    pub struct AcknowledgeProblems {
        /// The kind, such as `turns-cut`.
        pub kind: String,
        /// Selects only this subject.
        pub subject: Option<String>,
    }

    /// Lists all registered nodes.
    #[derive(Default)]
    pub struct ListNodes {
        /// Whether the nodes also measure their disks.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub sizes: bool,
    }

    /// Lists all Raft groups with their replicas.
    pub struct ListPartitions {}

    /// Lists the groups that are moving.
    pub struct ListMoves {}

    /// Checks that the node can commit a write. Otherwise the response is 503, and says why.
    pub struct CheckReady {}

    /// Moves all replicas of a node to other nodes.
    #[derive(Default)]
    pub struct DrainNode {
        /// The id of a storage node. Defaults to the node that receives the request. For another
        /// node, the response is immediate.
        pub node: Option<NodeParameter>,
        /// The maximum time to wait for completion. The operation continues after that.
        #[serde(default)]
        pub wait: WaitSeconds,
    }

    /// Drains the receiving node, which then leaves the cluster and stops.
    #[derive(Default)]
    pub struct LeaveCluster {
        /// The id of the receiving node, as a check. Another id gets 409.
        pub node: Option<NodeParameter>,
        /// The maximum time to wait for completion. The operation continues after that.
        #[serde(default)]
        pub wait: WaitSeconds,
    }

    /// Removes a dead node from the cluster.
    pub struct RemoveNode {
        /// The id of the dead node.
        pub node: NodeParameter,
        /// The maximum time to wait for completion. The operation continues after that.
        #[serde(default)]
        pub wait: WaitSeconds,
    }

    /// Splits the partitions until there are `count`. It does not wait: the status shows the
    /// progress.
    #[derive(Default)]
    pub struct SplitPartitions {
        /// The target number: the current one, doubled once or several times; at most 128.
        pub count: u32,
    }

    /// Reads the number of replicas.
    pub struct GetReplicas {}

    /// Sets the number of replicas. It does not wait for them.
    #[derive(Default)]
    pub struct SetReplicas {
        /// The number of replicas: 1, 3, 5 or 7.
        pub count: u32,
        /// The confirmation `one-copy`, which a `count` of 1 requires.
        pub accept: Option<String>,
    }

    /// Recovers the cluster by giving up the nodes that do not respond.
    #[derive(Default)]
    pub struct RecoverCluster {
        /// Confirms the loss. Without it, the response only lists what would be lost.
        pub accept: Option<AcceptedLoss>,
    }

    /// Lists the version of each node.
    pub struct GetUpgrade {}

    /// Switches the cluster to the latest protocol.
    pub struct FinishUpgrade {}

    /// Replaces the keys of the links between nodes, and the join token.
    pub struct RotateKeys {}

    /// Replaces the tokens of operators and readers. The new ones are in the files of storage
    /// nodes.
    pub struct RotateTokens {}

    /// Finds the console of the queried node.
    #[derive(Default)]
    pub struct GetConsole {
        /// Whether to include a single-use login ticket.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub login: bool,
    }

    /// Reads the OpenAPI description of this API.
    pub struct GetOpenapi {}
}

requests! {
    /// Lists the enrolment tokens, the enrolled gateways and the revoked proofs.
    pub struct ListEnrolments {}

    /// Makes a token with which the gateways of one app enrol.
    #[derive(Default)]
    pub struct CreateEnrolmentToken {
        /// The namespace of the app.
        pub namespace: String,
        /// The id of the app.
        pub app: String,
        /// Whether the gateways get the role of an ingress, and not that of a sidecar.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub ingress: bool,
        /// For how long gateways get certificates with the token.
        #[serde(default)]
        pub seconds: TokenSeconds,
    }

    /// Revokes proofs, and ends the links of their gateways. Give `node`, or `proof`, or
    /// `namespace` with `app`.
    #[derive(Default)]
    pub struct RevokeProofs {
        /// Selects the proof of the enrolled gateway with this id.
        pub node: Option<NodeParameter>,
        /// Selects the proof with this id.
        pub proof: Option<String>,
        /// The namespace of `app`.
        pub namespace: Option<String>,
        /// Selects the tokens of this app, and the proofs of its registered gateways.
        pub app: Option<String>,
    }
}

requests! {
    /// Lists the actors that have state or reminders.
    #[derive(Default)]
    pub struct ListActors {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only ids that begin with this text.
        pub prefix: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Reads the stored state and reminders of an actor.
    #[derive(Default)]
    pub struct GetActor {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Deletes the state and the reminders of an actor. If it has none and its type is unknown, the
    /// response is 404.
    #[derive(Default)]
    pub struct DeleteActor {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
    }

    /// Calls a method of an actor with the body. The header `Idempotency-Key` works as in the API
    /// of actors.
    #[derive(Default)]
    pub struct CallActor {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
        /// The method of the actor.
        pub method: String,
    }

    /// Sets one value of an actor. The value keeps its expiry.
    #[derive(Default)]
    pub struct SetActorValue {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
        /// The key of the value.
        pub key: String,
        /// The expected ETag. The response is 409 if the value has a different one.
        pub etag: Option<String>,
    }

    /// Deletes one value of an actor.
    #[derive(Default)]
    pub struct DeleteActorValue {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
        /// The key of the value.
        pub key: String,
        /// The expected ETag. The response is 409 if the value has a different one.
        pub etag: Option<String>,
    }

    /// Reads one value by `key`, or lists rows by `prefix` as JSON lines. The list ends when a page
    /// has fewer lines than `limit`, and none of them has `more`.
    #[derive(Default)]
    pub struct GetState {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// The key, as `app||type||id||key`. With `type` and `id`, only the last part.
        pub key: Option<String>,
        /// With `key`: the type of the actor.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// With `key`: the id of the actor.
        pub id: Option<String>,
        /// Lists the rows whose whole key begins with this text, which may be empty.
        pub prefix: Option<String>,
        /// Whether the list continues with reminders and jobs.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub reminders: bool,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }
}

requests! {
    /// Lists the running apps, including those without a port.
    pub struct ListApps {}

    /// Reads the Components and subscriptions of an app. The response is 404 if no instance of it
    /// runs.
    pub struct GetApp {
        /// The namespace of the app. Defaults to the node's own, or else the first one that has
        /// the app.
        pub namespace: Option<String>,
        /// The app id.
        pub id: String,
    }

    /// Lists the values of a state store that have one key prefix.
    pub struct ListStoreValues {
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub store: String,
        /// The whole `keyPrefix`, usually the app id. If omitted, selects the keys without a
        /// prefix.
        pub prefix: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }
}

requests! {
    /// Lists the turns and deliveries that run, the calls that wait, and deadlocks.
    #[derive(Default)]
    pub struct ListCalls {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
    }

    /// Lists the active actors.
    #[derive(Default)]
    pub struct ListActivations {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only ids that begin with this text.
        pub prefix: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Reads the current activity of an actor.
    #[derive(Default)]
    pub struct GetActivation {
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
    }

    /// Reads the statistics of calls.
    #[derive(Default)]
    pub struct GetStats {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// The period.
        #[serde(default)]
        pub seconds: StatsSeconds,
    }

    /// Lists the last turns of an actor.
    #[derive(Default)]
    pub struct ListTurns {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
    }

    /// Lists slow and failed calls.
    #[derive(Default)]
    pub struct ListTraces {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only calls of this kind.
        pub only: Option<NotableKind>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
    }

    /// Reads the steps of a trace.
    #[derive(Default)]
    pub struct GetTrace {
        /// The id of the trace: 32 hexadecimal digits, or a whole `traceparent`.
        pub trace: String,
    }
}

requests! {
    /// Lists reminders by actor and name.
    #[derive(Default)]
    pub struct ListReminders {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only the actor with this id.
        pub id: Option<String>,
        /// Selects only those that are parked.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub parked: bool,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists jobs by app and name.
    #[derive(Default)]
    pub struct ListJobs {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only the jobs of this app.
        pub app: Option<String>,
        /// Selects only those that are parked.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub parked: bool,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists reminders and jobs, the next firing first.
    #[derive(Default)]
    pub struct ListFirings {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only the jobs of this app.
        pub app: Option<String>,
        /// Selects only the actor with this id.
        pub id: Option<String>,
        /// Selects only reminders or jobs with this name.
        pub name: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists the firings that were given up.
    #[derive(Default)]
    pub struct ListDroppedFirings {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only the jobs of this app.
        pub app: Option<String>,
        /// Selects only the actor with this id.
        pub id: Option<String>,
        /// Selects only reminders or jobs with this name.
        pub name: Option<String>,
        /// Selects only the dropped firing with this number.
        pub occurrence: Option<u64>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Fires one page of reminders or jobs once more. It needs either `type` or `app`.
    #[derive(Default)]
    pub struct FireReminders {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only the jobs of this app.
        pub app: Option<String>,
        /// Selects only the actor with this id.
        pub id: Option<String>,
        /// Selects only reminders or jobs with this name.
        pub name: Option<String>,
        /// Selects only those that are parked.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub parked: bool,
        /// Repeats the dropped firings. Those that succeed leave their list.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub dropped: bool,
        /// Selects only the dropped firing with this number.
        pub occurrence: Option<u64>,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Deletes one page of reminders or jobs. It needs either `type` or `app`.
    #[derive(Default)]
    pub struct DeleteReminders {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// Selects only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Selects only the jobs of this app.
        pub app: Option<String>,
        /// Selects only the actor with this id.
        pub id: Option<String>,
        /// Selects only reminders or jobs with this name.
        pub name: Option<String>,
        /// Selects only those that are parked.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub parked: bool,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Moves the clock of a test cluster forward. It stops at each due time, and waits for the
    /// reminders, jobs, workflows and events that are due. Other clusters respond with 409.
    pub struct AdvanceClock {
        /// The distance, such as `90m`, `24h` or `30d`.
        pub by: String,
        /// How many seconds the clock waits for a piece of work that makes no progress. With 0, it
        /// moves in one step, and waits for nothing.
        #[serde(default)]
        pub wait: StepWaitSeconds,
    }
}

requests! {
    /// Lists topics with their consumer groups.
    #[derive(Default)]
    pub struct ListTopics {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this Component.
        pub pubsub: Option<String>,
        /// Selects only this topic.
        pub topic: Option<String>,
    }

    /// Lists the events that a topic keeps.
    #[derive(Default)]
    pub struct ListEvents {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// Whether to list the delayed events instead.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub delayed: bool,
        /// Selects only the events that this consumer group has failed, and will try again.
        pub retrying: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists the parked events of a group.
    #[derive(Default)]
    pub struct ListParked {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Reads an event.
    #[derive(Default)]
    pub struct GetEvent {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The event as a list names it, such as `3-17`.
        pub event: String,
        /// The consumer group that has parked the event.
        pub group: Option<String>,
    }

    /// Redelivers parked events.
    #[derive(Default)]
    pub struct RedeliverParked {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// Selects only this event, such as `3-17`.
        pub event: Option<String>,
    }

    /// Sends dead letters back to the groups that have given them up. Each goes back only once.
    #[derive(Default)]
    pub struct SendBackLetters {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the dead letter topic.
        pub topic: String,
        /// Selects only those that this consumer group has given up.
        pub group: Option<String>,
        /// Selects only this event, such as `3-17`. If it cannot go back, the response is 409.
        pub event: Option<String>,
    }

    /// Moves a consumer group back or forward to a time.
    #[derive(Default)]
    pub struct SeekConsumerGroup {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// `oldest`, `now`, a past time in RFC 3339, or a duration before now such as `90m`.
        pub to: String,
        /// Whether actors apply each event since that time again.
        #[serde(default, skip_serializing_if = "std::ops::Not::not", rename = "applyAgain")]
        pub apply_again: bool,
    }

    /// Deletes parked events.
    #[derive(Default)]
    pub struct DiscardParked {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// Selects only this event, such as `3-17`.
        pub event: Option<String>,
    }

    /// Deletes the kept and the delayed events of a topic. Parked events stay.
    #[derive(Default)]
    pub struct PurgeTopic {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
    }

    /// Deletes the cursor and the parked events of a group. If it has a subscriber, the response
    /// is 409.
    #[derive(Default)]
    pub struct RemoveConsumerGroup {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
    }
}

requests! {
    /// Lists the configuration stores of running apps.
    #[derive(Default)]
    pub struct ListSettingStores {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this store.
        pub store: Option<String>,
    }

    /// Lists the items of configuration stores.
    #[derive(Default)]
    pub struct ListSettings {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// Selects only this store.
        pub store: Option<String>,
        /// Selects only this key. Its value is then never truncated.
        pub key: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists the versions of an item.
    #[derive(Default)]
    pub struct GetSettingHistory {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the store. Optional if there is only one.
        pub store: Option<String>,
        /// The key of the value.
        pub key: String,
    }

    /// Sets an item to the text in the body.
    #[derive(Default)]
    pub struct SetSetting {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the store. Optional if there is only one.
        pub store: Option<String>,
        /// The key of the value.
        pub key: String,
        /// The expected revision. The response is 409 if the item has a different one.
        pub revision: Option<u64>,
        /// Whether an existing item is kept. The response is then 409.
        #[serde(default, rename = "ifAbsent", skip_serializing_if = "std::ops::Not::not")]
        pub if_absent: bool,
    }

    /// Deletes an item.
    #[derive(Default)]
    pub struct DeleteSetting {
        /// The namespace. Defaults to one that has the name, preferring the node's own.
        pub namespace: Option<String>,
        /// The name of the store. Optional if there is only one.
        pub store: Option<String>,
        /// The key of the value.
        pub key: String,
    }

    /// Lists the values of kie.
    #[derive(Default)]
    pub struct ListKieValues {
        /// Selects only this domain.
        pub domain: Option<String>,
        /// Selects only this project.
        pub project: Option<String>,
        /// Selects only this key. Its value is then never truncated.
        pub key: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists the versions of a kie value.
    #[derive(Default)]
    pub struct GetKieHistory {
        /// The domain. Defaults to `default`.
        pub domain: Option<String>,
        /// The project. Defaults to `default`.
        pub project: Option<String>,
        /// The key of the value.
        pub key: String,
        /// The labels, as `name=value,name=value`.
        pub labels: Option<String>,
    }

    /// Sets a value of kie to the text in the body. A new value is enabled.
    #[derive(Default)]
    pub struct SetKieValue {
        /// The domain. Defaults to `default`.
        pub domain: Option<String>,
        /// The project. Defaults to `default`.
        pub project: Option<String>,
        /// The key of the value.
        pub key: String,
        /// The labels, as `name=value,name=value`.
        pub labels: Option<String>,
        /// `text`, `string`, `ini`, `json`, `yaml`, `properties` or `xml`. Defaults to the format
        /// that the value has, or else to the extension of its key. JSON and YAML must be valid.
        #[serde(rename = "type")]
        pub value_type: Option<String>,
        /// The expected revision. The response is 409 if the value has a different one.
        pub revision: Option<u64>,
        /// Whether an existing value is kept. The response is then 409.
        #[serde(default, rename = "ifAbsent", skip_serializing_if = "std::ops::Not::not")]
        pub if_absent: bool,
    }

    /// Deletes a value of kie.
    #[derive(Default)]
    pub struct DeleteKieValue {
        /// The domain. Defaults to `default`.
        pub domain: Option<String>,
        /// The project. Defaults to `default`.
        pub project: Option<String>,
        /// The key of the value.
        pub key: String,
        /// The labels, as `name=value,name=value`.
        pub labels: Option<String>,
    }
}

requests! {
    /// Lists the owners of actor types, consumer groups and services.
    #[derive(Default)]
    pub struct ListNames {
        /// Selects only this namespace.
        pub namespace: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Adds an app to the owners of a name.
    #[derive(Default)]
    pub struct ShareName {
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// `actor-type`, `consumer-group` or `service`.
        pub kind: String,
        /// The name as apps write it.
        pub name: String,
        /// The id of the app.
        pub app: String,
    }

    /// Makes an app the only owner of a name.
    #[derive(Default)]
    pub struct MoveName {
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// `actor-type`, `consumer-group` or `service`.
        pub kind: String,
        /// The name as apps write it.
        pub name: String,
        /// The id of the app.
        pub app: String,
    }

    /// Releases a name. The response lists its former owners.
    #[derive(Default)]
    pub struct FreeName {
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// `actor-type`, `consumer-group` or `service`.
        pub kind: String,
        /// The name as apps write it.
        pub name: String,
    }
}

requests! {
    /// Lists the services of the registry.
    #[derive(Default)]
    pub struct ListServices {
        /// Selects only this domain.
        pub domain: Option<String>,
        /// Selects only this project.
        pub project: Option<String>,
        /// Selects only the service with this name or id.
        pub service: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists the instances of services.
    #[derive(Default)]
    pub struct ListInstances {
        /// Selects only this domain.
        pub domain: Option<String>,
        /// Selects only this project.
        pub project: Option<String>,
        /// Selects only the service with this name or id.
        pub service: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Takes the instances of a service at one address offline, or brings them back. An address
    /// stays offline when its instance registers again.
    pub struct MarkInstance {
        /// The domain of the service.
        pub domain: String,
        /// The project of the service.
        pub project: String,
        /// The id of the service.
        pub service: String,
        /// `host:port`, as in the list of instances.
        pub address: String,
        /// Whether the address is offline from now on.
        pub offline: bool,
    }

    /// Lists the contracts of services.
    #[derive(Default)]
    pub struct ListSchemas {
        /// Selects only this domain.
        pub domain: Option<String>,
        /// Selects only this project.
        pub project: Option<String>,
        /// Selects only the service with this name or id.
        pub service: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Lists the methods of services. `limit` counts contracts.
    #[derive(Default)]
    pub struct ListMethods {
        /// Selects only this domain.
        pub domain: Option<String>,
        /// Selects only this project.
        pub project: Option<String>,
        /// Selects only the service with this name or id.
        pub service: Option<String>,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Gives the account `root` a new password, without the old one.
    pub struct SetRootPassword {}
}

requests! {
    /// Lists the bundles that the queried node serves, or else an enrolled ingress.
    pub struct ListProxies {}

    /// Records the next request that the queried node or an enrolled ingress gets for a proxy. If
    /// none comes, the response is 404.
    #[derive(Default)]
    pub struct TraceProxy {
        /// The name of the proxy, or the path of the route.
        pub name: String,
        /// How many seconds the node waits for a request. Default: 30. More than 300 count as 300.
        pub wait: Option<u64>,
    }

    /// Replaces the environment file of the cluster by the body.
    pub struct SetEnvironment {}
}

requests! {
    /// Takes a cut: one moment in all logs.
    pub struct CutBackup {}

    /// Reads one page of rows for a backup.
    pub struct ReadBackupRows {}

    /// Reads one page of changes for a backup. If the cluster has lost them, the response is 409.
    pub struct ReadBackupChanges {}
}

requests! {
    /// Commits the rows of one actor together. The body has the binary form that `callboard import`
    /// writes.
    #[derive(Default)]
    pub struct ImportActor {
        /// Whether to replace existing rows.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub overwrite: bool,
        /// The run of a restore. An import has none.
        pub run: Option<u64>,
    }

    /// Commits the rows of many actors. The body has the binary form that `callboard import`
    /// writes.
    #[derive(Default)]
    pub struct ImportActors {
        /// Whether to replace existing rows.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub overwrite: bool,
        /// The run of a restore. An import has none.
        pub run: Option<u64>,
    }

    /// Registers an actor type for an app.
    pub struct ImportActorType {}

    /// Raises all future revisions above the number in the body.
    pub struct RaiseRevisions {}

    /// Finds out whether the cluster has data, or an open restore.
    pub struct InspectRestoreTarget {}

    /// Begins a run of a restore. The cluster holds its data until the restore ends.
    pub struct BeginRestore {}

    /// Writes rows of one table of the registry, as `callboard restore` sends them.
    #[derive(Default)]
    pub struct RestoreRegistryRows {
        /// The number of the run.
        pub run: u64,
    }

    /// Records the progress of a restore.
    #[derive(Default)]
    pub struct RecordRestoreProgress {
        /// The number of the run.
        pub run: u64,
        /// How many steps the cluster has committed.
        pub steps: u64,
    }

    /// Ends a restore that has sent all rows.
    #[derive(Default)]
    pub struct CompleteRestore {
        /// The number of the run.
        pub run: u64,
    }

    /// Gives up the open restore.
    pub struct AbandonRestore {}
}
