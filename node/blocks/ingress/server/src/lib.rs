//! The HTTP ingress of this node: API proxies in the Apigee format, and routes without a bundle.
//!
//! The pure crate `callboard-ingress-core` decides what happens with a request. This crate gives it
//! a network and time:
//!
//! ```text
//!   ingress      what all requests share; `context`: what it needs from the node
//!   server       takes a request of a client, and sends the response
//!   forwarded    what the ingress believes of a client, and tells a target
//!   flows        runs the flow of a request, and the steps that follow its response
//!   outside      sends the calls that flows ask for, and reads the bodies that they need
//!   scripts      the processes that run scripts
//!   gzip         compresses the responses of routes
//!   background   limits the work after clients have their responses
//!   pace         ends calls if the transfer of a body stops
//!   client       connections to servers outside the cluster
//!   egress       which addresses may be called
//!   caches       the cache that the cluster keeps; `memory`: the responses that this node keeps
//!   maps         key value maps, which the cluster keeps
//!   oauth_tokens OAuth tokens, which the cluster keeps
//!   quotas       counts requests together with other nodes
//!   tls          the TLS port, with its `certificates`
//!   probes       checks the health of target servers
//!   syslog       delivers the lines that flows log
//!   traces       records the steps of requests for users who wait for this
//!   spans        describes requests and calls to the collector of traces
//!   environment  the environment file
//!   secrets      the files and variables of this node that it names
//!   sources      where bundles come from: a directory; `store`: the cluster
//!   bundle       a bundle that has been read from such a source
//!   deployments  compiles bundles, and checks them before a deployment
//!   follow       watches the sources, and replaces what is served
//!   management   Apigee's API for bundles, products, developers, apps, target servers and maps
//!   admin        the handlers of the cluster API, which also query enrolled ingresses
//!   health       what is wrong with the ingress; `problems` and `error`: the kinds and types
//! ```
//!
//! Bundles are rows of the registry group. Their files and the environment file are large rows of
//! it. `deployments.rs` compiles what has changed, and `follow.rs` replaces all that is served in
//! one step. Running requests keep the old table. Products, apps, target servers and maps of the
//! management API are one more large row (`node/blocks/ingress/core/src/organization`), replaced
//! only if it is unchanged. OAuth tokens are general state under their hash, with a TTL. A route is
//! a generated bundle (`node/blocks/ingress/core/src/route_policies.rs`). A CORS preflight or a
//! cache hit sets a shortcut, which skips steps and the target
//! (`node/blocks/ingress/core/src/flow/steps.rs`).
//!
//! A script runs in a child process, because only a kill ends the native loops of QuickJS. A thread
//! of `scripts.rs` lends it the variables of the flow, holds its permit of the compute pool, and
//! counts its memory every 10 ms. An engine serves one request, and is then dropped.
//!
//! A flow moves to the compute pool before a step, unless its messages are small and all its steps
//! together cheap; it returns when it waits. A document is measured before its tree is built. An
//! evaluation that its library cannot interrupt runs in a child process, which the pool charges and
//! kills (`node/blocks/ingress/core/src/extract/isolated.rs`).
//!
//! # Terms
//!
//! A *proxy* is an API in Apigee's format, and a *bundle* is its files. A *flow* is the steps that
//! a request takes in it.
//!
//! - A *step* of a flow is one run of a policy.
//!
//! # The path of one request
//!
//! For example, `GET /v1/weather?near=Berlin`:
//!
//! 1. `server.rs`: reads the request, and finds the proxy by host and path.
//! 2. `flows.rs`: starts the flow, and the steps that follow its response.
//! 3. `node/blocks/ingress/core/src/flow/run.rs`: runs the flows of the proxy. The bundle was
//!    compiled when it was deployed.
//! 4. `node/blocks/ingress/core/src/policy`: a policy reads and writes variables. ServiceCallout
//!    prepares a call.
//! 5. `node/blocks/ingress/core/src/outside.rs`: asks the node to send it. A flow has no other
//!    connection to the outside.
//! 6. `outside.rs`: sends it to a server (`client.rs`, after `egress.rs`), an app or a service
//!    (`node/blocks/invoke/src`), an actor, or another proxy.
//!
//! **Work that a client or an app chooses** has a budget of steps and memory
//! (`node/platform/util/src/work`), and runs in the compute pool
//! (`node/platform/base/src/compute.rs`).
//!
//! # Guarantees
//!
//! - A host that came from a request is called only at a public address, and at the one that was
//!   checked (`egress.rs`).
//! - A proxy with an error is not deployed, and what is served changes as a whole
//!   (`deployments.rs`, `follow.rs`).

// The future of a flow contains the futures of all kinds of calls. Its layout is deeper than the
// default limit.
#![recursion_limit = "256"]

pub mod admin;
mod background;
mod bundle;
mod caches;
mod certificates;
mod client;
mod context;
pub mod deployments;
mod egress;
mod environment;
mod error;
mod flows;
pub mod follow;
mod forwarded;
mod gzip;
mod health;
mod ingress;
pub mod management;
mod maps;
mod memory;
mod oauth_tokens;
mod outside;
mod pace;
mod probes;
pub mod problems;
pub mod quotas;
mod scripts;
mod secrets;
pub mod server;
pub mod sources;
mod spans;
mod store;
mod syslog;
pub mod tls;
pub mod traces;

pub use context::{ActorCaller, IngressContext};
pub use deployments::ServedProxies;
pub use error::{DeploymentError, SourceProblem};
pub use ingress::Ingress;
pub use scripts::process as script_process;

pub use caches::CacheService;
