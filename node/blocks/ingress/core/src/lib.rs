//! The request processing of the HTTP ingress, the cluster's API gateway. This crate uses no
//! network, clock or task.
//!
//! Teams describe API proxies in the Apigee format: bundles of XML files with flows, policies and
//! targets. A bundle is compiled once, when it is deployed. Then [`flow::run()`] takes each request
//! through the steps of its proxy. It asks an [`outside::Outside`] to send calls, and continues
//! with the responses.
//!
//! | module | what |
//! |---|---|
//! | [`message`] | HTTP messages |
//! | [`variable`] | flow variables: their names, and their values in one request |
//! | [`extract`] | JSONPath, XPath, and patterns in texts |
//! | [`template`], [`condition`] | texts with variables; when a step runs |
//! | [`bundle`] | the files of a bundle, and the list of its problems |
//! | [`environment`] | the environment file: target servers, keys, maps |
//! | [`flow_hook`] | shared flows that run for all proxies of an environment |
//! | [`cipher_suites`] | what lists of TLS protocols and ciphers allow |
//! | [`secret`] | values that it names by a file or a variable of the node |
//! | [`entity`], [`directory`] | API products, developers and apps; what a key may call |
//! | [`organization`] | the management API for these, and for target servers and maps |
//! | [`outside`], [`fault`] | what a flow asks of the node; what ends a flow |
//! | `compile` | what every part of a bundle needs while it is read |
//! | [`target`] | URLs, connections and load balancers |
//! | `policy` | what steps do: ServiceCallout, AssignMessage and others |
//! | [`flow`] | proxies, their endpoints, and the way of a request |
//! | `xml_shape` | how large an XML document may be |
//! | [`cache`] | the entries that all nodes share, and the budgets of proxies |
//! | [`quota`] | counts requests |
//! | [`concurrency`] | caps the calls that run at the same time |
//! | [`route_settings`], `route_policies` | what a route without a bundle asks of a request; the policies for it |
//! | `route_tokens`, `route_redirects` | where a route finds a JWT; where the redirects of its target lead |
//! | [`routing`] | which endpoint gets a request |
//! | [`testing`] | a node without a network, for unit tests and fuzzing. Release builds lack it |
//!
//! Elements, variables and error codes follow Apigee's "API proxy configuration reference", "Flow
//! variables reference" and the reference page of each policy.
//!
//! # Terms
//!
//! - A *step* of a flow is one run of a policy.
//! - In a work budget, a *step* is a unit of CPU work: about that of reading one byte.
//!
//! # Guarantees
//!
//! - A request skips no step that another reading of its verb, host or path would run
//!   (`condition/readings.rs`, `node/platform/policy/src/verb_readings.rs`).
//! - A step, condition or TLS setting of a bundle has its effect, or the bundle is refused
//!   (`bundle/unread.rs`, `target/tls.rs`).
//! - A condition or check that cannot decide fails the request; a JWT never chooses its algorithm
//!   (`condition.rs`, `policy/checks`, `node/platform/jwt/src/keys.rs`).
//! - No step computes for long on a worker; a step that its budget has cut short ends the flow
//!   (`variable/state.rs`, `checkpoint`; `flow/steps.rs`, `settle`).
//! - A key opens only what its API products have; a token of the environment goes only to its hosts
//!   (`directory.rs`; `target/authentication.rs`).
//! - An OAuth code or refresh token is exchanged once, and a second use revokes its family; a
//!   revoked token is refused everywhere within a second, or the node returns 503
//!   (`policy/oauth/issue/grant.rs`, `spend`; `node/blocks/ingress/server/src/oauth_tokens.rs`).
//! - A cache entry is never evicted: it expires, or a flow removes it; a look-up that fails is not
//!   a miss (`cache/ledger.rs`, asked in `node/blocks/ingress/server/src/caches/writer.rs`;
//!   `policy/caches.rs`).

pub mod bundle;
pub mod cache;
pub mod cipher_suites;
mod compile;
pub mod concurrency;
pub mod condition;
pub mod directory;
pub mod entity;
pub mod environment;
pub mod extract;
pub mod fault;
pub mod flow;
pub mod flow_hook;
pub mod message;
pub mod organization;
pub mod outside;
mod policy;
pub mod quota;
mod route_policies;
mod route_redirects;
pub mod route_settings;
mod route_tokens;
pub mod routing;
pub mod secret;
pub mod target;
pub mod template;
#[cfg(any(test, debug_assertions))]
pub mod testing;
pub mod variable;
mod xml_shape;

pub use policy::POLICY_TYPES;
