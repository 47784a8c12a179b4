//! One type for each route. Its fields are the parameters of the path and of the query.
//!
//! The comments become the texts of the OpenAPI description. The first sentence of a type is its
//! summary.

use serde::{Deserialize, Serialize};

use crate::parameters::{
    AcceptedLoss, NodeParameter, NotableKind, PageLimit, StatsSeconds, WaitSeconds,
};

/// Gives each type what all requests need. `#[serde(flatten)]` does not work in them.
macro_rules! requests {
    ($($request:item)*) => {$(
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[cfg_attr(test, derive(utoipa::ToSchema, utoipa::IntoParams), into_params(parameter_in = Query))]
        #[serde(deny_unknown_fields)]
        $request
    )*};
}

mod workflows;

pub use workflows::*;

requests! {
    /// Reads a summary of the cluster, with its problems.
    pub struct GetStatus {}

    /// Lists all registered nodes.
    #[derive(Default)]
    pub struct ListNodes {
        /// The nodes also measure their disks.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub sizes: bool,
    }

    /// Lists all Raft groups with their replicas.
    pub struct ListPartitions {}

    /// Lists the groups that are moving.
    pub struct ListMoves {}

    /// Proves that the node can commit a write. Otherwise the response is 503, and says why.
    pub struct CheckReady {}

    /// Moves all replicas of a node to other nodes.
    #[derive(Default)]
    pub struct DrainNode {
        /// The id of a storage node. Default: the asked node. For another one, the response comes at
        /// once.
        pub node: Option<NodeParameter>,
        /// When the response comes at the latest. The work goes on after it.
        #[serde(default)]
        pub wait: WaitSeconds,
    }

    /// Drains the asked node, which then leaves the cluster and stops.
    #[derive(Default)]
    pub struct LeaveCluster {
        /// The id of the asked node, as a check. Another id gets 409.
        pub node: Option<NodeParameter>,
        /// When the response comes at the latest. The work goes on after it.
        #[serde(default)]
        pub wait: WaitSeconds,
    }

    /// Removes a dead node from the cluster.
    pub struct RemoveNode {
        /// The id of the dead node.
        pub node: NodeParameter,
        /// When the response comes at the latest. The work goes on after it.
        #[serde(default)]
        pub wait: WaitSeconds,
    }

    /// Splits the partitions until there are so many. It does not wait for that: the status shows
    /// the progress.
    #[derive(Default)]
    pub struct SplitPartitions {
        /// The present number, doubled once or several times; at most 128.
        pub count: u32,
    }

    /// Reads the number of copies.
    pub struct GetReplicas {}

    /// Sets the number of copies. It does not wait for them.
    #[derive(Default)]
    pub struct SetReplicas {
        /// 1, 3, 5 or 7.
        pub count: u32,
        /// A `count` of 1 needs `one-copy`.
        pub accept: Option<String>,
    }

    /// Gives up the nodes that do not answer.
    #[derive(Default)]
    pub struct RecoverCluster {
        /// Without it, the response only lists what would be lost.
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

    /// Finds the console of the asked node.
    #[derive(Default)]
    pub struct GetConsole {
        /// The response has a ticket for one login.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub login: bool,
    }

    /// Reads the OpenAPI description of this API.
    pub struct GetOpenapi {}
}

requests! {
    /// Lists the actors that have state or reminders.
    #[derive(Default)]
    pub struct ListActors {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only ids that begin with this text.
        pub prefix: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Reads what is stored of an actor.
    #[derive(Default)]
    pub struct GetActor {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Deletes the state and the reminders of an actor.
    #[derive(Default)]
    pub struct DeleteActor {
        /// Default: the namespace that has the name, first that of the node.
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
        /// Default: the namespace that has the name, first that of the node.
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
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
        /// The key of the value.
        pub key: String,
        /// The response is 409 if the value has another etag by now.
        pub etag: Option<String>,
    }

    /// Deletes one value of an actor.
    #[derive(Default)]
    pub struct DeleteActorValue {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The type of the actor.
        #[serde(rename = "type")]
        pub actor_type: String,
        /// The id of the actor.
        pub id: String,
        /// The key of the value.
        pub key: String,
        /// The response is 409 if the value has another etag by now.
        pub etag: Option<String>,
    }

    /// Reads one value by `key`, or lists rows by `prefix` as JSON lines. The list ends when a page
    /// has fewer lines than `limit`, and none of them has `more`.
    #[derive(Default)]
    pub struct GetState {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// `app||type||id||key`. With `type` and `id`, only the last part.
        pub key: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only the actor with this id.
        pub id: Option<String>,
        /// Lists the rows whose whole key begins with this text, which may be empty.
        pub prefix: Option<String>,
        /// The list goes on with reminders and jobs.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub reminders: bool,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }
}

requests! {
    /// Lists the apps that run, also those without a port.
    pub struct ListApps {}

    /// Reads the Components and subscriptions of an app. The response is 404 if no instance of it
    /// runs.
    pub struct GetApp {
        /// The namespace of the app. Without it: that of the node, or else the first one that has
        /// the app.
        pub namespace: Option<String>,
        /// The app id.
        pub id: String,
    }

    /// Lists the values of a state store that have one key prefix.
    pub struct ListStoreValues {
        /// Without it: that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub store: String,
        /// The whole `keyPrefix`, which is mostly the app id. Without it: the keys that have none.
        pub prefix: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }
}

requests! {
    /// Lists the turns and deliveries that run, the calls that wait, and deadlocks.
    #[derive(Default)]
    pub struct ListCalls {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
    }

    /// Lists the active actors.
    #[derive(Default)]
    pub struct ListActivations {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only ids that begin with this text.
        pub prefix: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Reads what an actor does at this moment.
    #[derive(Default)]
    pub struct GetActivation {
        /// Default: that of the node.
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
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// The period.
        #[serde(default)]
        pub seconds: StatsSeconds,
    }

    /// Lists the last turns of an actor.
    #[derive(Default)]
    pub struct ListTurns {
        /// Only this namespace.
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
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only calls of this kind.
        pub only: Option<NotableKind>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
    }

    /// Reads the steps of a trace.
    #[derive(Default)]
    pub struct GetTrace {
        /// The id of the trace: 32 hexadecimal digits.
        pub trace: String,
    }
}

requests! {
    /// Lists reminders by actor and name.
    #[derive(Default)]
    pub struct ListReminders {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only the actor with this id.
        pub id: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists jobs by app and name.
    #[derive(Default)]
    pub struct ListJobs {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only the jobs of this app.
        pub app: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists reminders and jobs, the next firing first.
    #[derive(Default)]
    pub struct ListFirings {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only the jobs of this app.
        pub app: Option<String>,
        /// Only the actor with this id.
        pub id: Option<String>,
        /// Only reminders or jobs with this name.
        pub name: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists the firings that were given up.
    #[derive(Default)]
    pub struct ListDroppedFirings {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only the jobs of this app.
        pub app: Option<String>,
        /// Only the actor with this id.
        pub id: Option<String>,
        /// Only reminders or jobs with this name.
        pub name: Option<String>,
        /// Only the dropped firing with this number.
        pub occurrence: Option<u64>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Fires one page of reminders or jobs once more. It needs either `type` or `app`.
    #[derive(Default)]
    pub struct FireReminders {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only the jobs of this app.
        pub app: Option<String>,
        /// Only the actor with this id.
        pub id: Option<String>,
        /// Only reminders or jobs with this name.
        pub name: Option<String>,
        /// Repeats the dropped firings.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub dropped: bool,
        /// Only the dropped firing with this number.
        pub occurrence: Option<u64>,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Deletes one page of reminders or jobs. It needs either `type` or `app`.
    #[derive(Default)]
    pub struct DeleteReminders {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// Only this actor type.
        #[serde(rename = "type")]
        pub actor_type: Option<String>,
        /// Only the jobs of this app.
        pub app: Option<String>,
        /// Only the actor with this id.
        pub id: Option<String>,
        /// Only reminders or jobs with this name.
        pub name: Option<String>,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }
}

requests! {
    /// Lists topics with their consumer groups.
    #[derive(Default)]
    pub struct ListTopics {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this Component.
        pub pubsub: Option<String>,
        /// Only this topic.
        pub topic: Option<String>,
    }

    /// Lists the events that a topic keeps.
    #[derive(Default)]
    pub struct ListEvents {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The list has the delayed events instead.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub delayed: bool,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists the parked events of a group.
    #[derive(Default)]
    pub struct ListParked {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Reads an event.
    #[derive(Default)]
    pub struct GetEvent {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// As a list names it, such as `3-17`.
        pub event: String,
        /// The consumer group that has parked the event.
        pub group: Option<String>,
    }

    /// Gives parked events new attempts.
    #[derive(Default)]
    pub struct RedeliverParked {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// Only this event, such as `3-17`.
        pub event: Option<String>,
    }

    /// Gives dead letters back to the groups that have given them up. Each goes back only once.
    #[derive(Default)]
    pub struct SendBackLetters {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the dead letter topic.
        pub topic: String,
        /// Only those that this consumer group has given up.
        pub group: Option<String>,
        /// Only this event, such as `3-17`. If it cannot go back, the response is 409.
        pub event: Option<String>,
    }

    /// Moves a consumer group back or forward to a time.
    #[derive(Default)]
    pub struct SeekConsumerGroup {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// `oldest`, `now`, a past time in RFC 3339, or a duration before now such as `90m`.
        pub to: String,
        /// Actors apply each event from that time on once more.
        #[serde(default, skip_serializing_if = "std::ops::Not::not", rename = "applyAgain")]
        pub apply_again: bool,
    }

    /// Deletes parked events.
    #[derive(Default)]
    pub struct DiscardParked {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// The name of the Component.
        pub pubsub: String,
        /// The name of the topic.
        pub topic: String,
        /// The consumer group.
        pub group: String,
        /// Only this event, such as `3-17`.
        pub event: Option<String>,
    }

    /// Deletes the kept and the delayed events of a topic. Parked events stay.
    #[derive(Default)]
    pub struct PurgeTopic {
        /// Default: the namespace that has the name, first that of the node.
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
        /// Default: the namespace that has the name, first that of the node.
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
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this store.
        pub store: Option<String>,
    }

    /// Lists the items of configuration stores.
    #[derive(Default)]
    pub struct ListSettings {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// Only this store.
        pub store: Option<String>,
        /// Only this key. Its value is then never cut.
        pub key: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists the texts that an item has had.
    #[derive(Default)]
    pub struct GetSettingHistory {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// May be left out if there is only one store.
        pub store: Option<String>,
        /// The key of the value.
        pub key: String,
    }

    /// Sets an item to the text in the body.
    #[derive(Default)]
    pub struct SetSetting {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// May be left out if there is only one store.
        pub store: Option<String>,
        /// The key of the value.
        pub key: String,
    }

    /// Deletes an item.
    #[derive(Default)]
    pub struct DeleteSetting {
        /// Default: the namespace that has the name, first that of the node.
        pub namespace: Option<String>,
        /// May be left out if there is only one store.
        pub store: Option<String>,
        /// The key of the value.
        pub key: String,
    }

    /// Lists the values of kie.
    #[derive(Default)]
    pub struct ListKieValues {
        /// Only this domain.
        pub domain: Option<String>,
        /// Only this project.
        pub project: Option<String>,
        /// Only this key. Its value is then never cut.
        pub key: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists the texts that a value of kie has had.
    #[derive(Default)]
    pub struct GetKieHistory {
        /// Default: `default`.
        pub domain: Option<String>,
        /// Default: `default`.
        pub project: Option<String>,
        /// The key of the value.
        pub key: String,
        /// `name=value,name=value`.
        pub labels: Option<String>,
    }

    /// Sets a value of kie to the text in the body. A new value is enabled.
    #[derive(Default)]
    pub struct SetKieValue {
        /// Default: `default`.
        pub domain: Option<String>,
        /// Default: `default`.
        pub project: Option<String>,
        /// The key of the value.
        pub key: String,
        /// `name=value,name=value`.
        pub labels: Option<String>,
    }

    /// Deletes a value of kie.
    #[derive(Default)]
    pub struct DeleteKieValue {
        /// Default: `default`.
        pub domain: Option<String>,
        /// Default: `default`.
        pub project: Option<String>,
        /// The key of the value.
        pub key: String,
        /// `name=value,name=value`.
        pub labels: Option<String>,
    }
}

requests! {
    /// Lists the owners of actor types, consumer groups and services.
    #[derive(Default)]
    pub struct ListNames {
        /// Only this namespace.
        pub namespace: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Adds an app to the owners of a name.
    #[derive(Default)]
    pub struct ShareName {
        /// Default: that of the node.
        pub namespace: Option<String>,
        /// `actor-type`, `consumer-group` or `service`.
        pub kind: String,
        /// As apps write it.
        pub name: String,
        /// The id of the app.
        pub app: String,
    }

    /// Makes an app the only owner of a name.
    #[derive(Default)]
    pub struct MoveName {
        /// Default: that of the node.
        pub namespace: Option<String>,
        /// `actor-type`, `consumer-group` or `service`.
        pub kind: String,
        /// As apps write it.
        pub name: String,
        /// The id of the app.
        pub app: String,
    }

    /// Takes a name from its owners. The response has the owners that it had.
    #[derive(Default)]
    pub struct FreeName {
        /// Default: that of the node.
        pub namespace: Option<String>,
        /// `actor-type`, `consumer-group` or `service`.
        pub kind: String,
        /// As apps write it.
        pub name: String,
    }
}

requests! {
    /// Lists the services of the registry.
    #[derive(Default)]
    pub struct ListServices {
        /// Only this domain.
        pub domain: Option<String>,
        /// Only this project.
        pub project: Option<String>,
        /// Only the service with this name or id.
        pub service: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists the instances of services.
    #[derive(Default)]
    pub struct ListInstances {
        /// Only this domain.
        pub domain: Option<String>,
        /// Only this project.
        pub project: Option<String>,
        /// Only the service with this name or id.
        pub service: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists the contracts of services.
    #[derive(Default)]
    pub struct ListSchemas {
        /// Only this domain.
        pub domain: Option<String>,
        /// Only this project.
        pub project: Option<String>,
        /// Only the service with this name or id.
        pub service: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Lists the methods of services. `limit` counts contracts.
    #[derive(Default)]
    pub struct ListMethods {
        /// Only this domain.
        pub domain: Option<String>,
        /// Only this project.
        pub project: Option<String>,
        /// Only the service with this name or id.
        pub service: Option<String>,
        /// The most rows of the response.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor that the last page has given.
        pub after: Option<String>,
    }

    /// Gives the account `root` a new password, without the old one.
    pub struct SetRootPassword {}
}

requests! {
    /// Lists the bundles that the asked node serves.
    pub struct ListProxies {}

    /// Records the next request that the asked node gets for a proxy. If none comes, the response
    /// is 404.
    #[derive(Default)]
    pub struct TraceProxy {
        /// The name of the proxy.
        pub name: String,
        /// How many seconds the node waits for a request. Default: 30. More than 300 count as 300.
        pub wait: Option<u64>,
    }

    /// Replaces the environment file of the cluster by the body.
    pub struct SetEnvironment {}
}

requests! {
    /// Finds one moment in all logs.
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
        /// Replaces rows that exist.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub overwrite: bool,
        /// The run of a restore. An import has none.
        pub run: Option<u64>,
    }

    /// Commits the rows of many actors. The body has the binary form that `callboard import`
    /// writes.
    #[derive(Default)]
    pub struct ImportActors {
        /// Replaces rows that exist.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub overwrite: bool,
        /// The run of a restore. An import has none.
        pub run: Option<u64>,
    }

    /// Registers an actor type for an app.
    pub struct ImportActorType {}

    /// Puts all later revisions above the number in the body.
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

    /// Records how far a restore has come.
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
