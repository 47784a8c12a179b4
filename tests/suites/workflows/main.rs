//! Workflows on real nodes, with the worker of the harness.
//!
//! Section "Workflows" of `CONFORMANCE.md` maps the tests of Dapr's own suite to these.

mod access;
mod api;
mod backlog;
mod backup;
mod bench;
mod bulk;
mod control;
mod crashes;
mod cross_app;
mod damage;
mod deployments;
mod events;
mod ids;
mod limits;
mod million;
mod operators;
mod recursion;
mod replicas;
mod rerun;
mod retries;
mod running;
mod search;
mod stage;
mod streams;
mod tombstones;
mod versions;
