//! Clusters of three nodes and more, seen from outside: each node accepts every call, and any one
//! node may fail.

mod actor_events;
mod backlog;
mod backup;
mod bindings;
mod carried_state;
mod compose;
mod damage;
mod deadlocks;
mod delayed;
mod events;
mod failing_subscribers;
mod failover;
mod far_join;
mod forming;
mod gateways;
mod growth;
mod grpc;
mod handovers;
mod import;
mod moves;
mod mtls;
mod numbers;
mod observed;
mod operate;
mod orphans;
mod parked;
mod partition_keys;
mod problems;
mod reads;
mod remote_components;
mod reported;
mod retries;
mod rolling;
mod routing;
mod splits;
mod spread;
mod state;
mod statistics;
mod thirty;
mod tracing;
mod transfers;
mod upgrades;

/// The actor type that the apps of these tests host, unless a test says otherwise.
const CAT: &str = "cat";
