//! Dapr's YAML resources and Configuration files, as far as this runtime supports them.
//!
//! ```text
//!   files            finds and reads the files
//!   document         the fields that all kinds of resources have
//!   unquoted         names that YAML reads as numbers or booleans
//!   misspelling      finds rules under a wrong name or in a wrong place
//!   endpoint         HTTPEndpoint: a name for an external URL
//!   store            state stores: names for the built-in one
//!   binding          cron, HTTP, SMTP and files
//!   encryption       encryption of state values
//!   pubsub           names for the built-in broker, and Subscriptions
//!   forwarded        Components that a daprd serves
//!   same_server      Components that name the same server
//!   broker_checks    the subscriptions that the built-in broker cannot honour
//!   remote           Components that name a server on another host, and need a choice
//!   resiliency       Resiliency: timeouts, retries and circuit breakers
//!   secrets          secret stores: local ones, that of Kubernetes, and stand-ins
//!   kubernetes_api   reads objects with the rights of the pod
//!   pod_review       finds the pod that a service account token belongs to
//!   configuration    features, access control, the parts of the API
//!   workflow         limits and retention of workflows, and WorkflowAccessPolicy
//!   telemetry_parts  logs, traces and metrics
//!   startup_config   the settings that the node needs before it reads the resources
//!   unused           what operators see of ignored resources
//!   resources        all of them together
//!     pipelines      middleware, and the pipelines that name it
//!     twin_stores    warns of stores that name the same server
//!     current        the current resources
//!     reload         reads them again when their files change
//!   executor         runs retries, timeouts and circuit breakers
//!   middleware       runs HTTP middleware
//! ```
//!
//! A Resiliency defines policies for calls ([`executor::PolicyExecutors`]). A state store of any
//! type becomes a name for the built-in store. A secret store provides secrets for the other
//! resources. Middleware runs if a pipeline names it. A pub/sub component of any type becomes a
//! name for the built-in broker. Components without a module above and unknown kinds are ignored,
//! and the log names them.
//!
//! A resource is skipped if its scopes name only other apps, or if its namespace is not the node's.
//! It is an error if two resources that are used have the same kind and name, or if a directory or
//! a whole Configuration file cannot be read. A broken document or file in a resource directory is
//! reported and skipped, as in Dapr, unless it is a WorkflowAccessPolicy.
//!
//! Sources: Dapr's reference pages "Component spec", "Resiliency spec", "HTTPEndpoint spec" and
//! "Configuration spec".
//!
//! # Guarantees
//!
//! - An error in a scope grants access to no topic; no event makes an expression run for long
//!   (`pubsub.rs`; `node/platform/dapr/src/pubsub/expression.rs`).
//! - The Kubernetes secret store reads only the Secret that is named, and never one of Callboard's
//!   own Helm chart (`secrets/kubernetes.rs`).
//! - A service account token proves a pod only if it has the audience of this cluster, and the pod
//!   still runs in a namespace that may enrol (`pod_review.rs`).
//! - A broken resource file changes nothing; a pipeline runs with all its handlers; a misspelled
//!   rule grants no access (`{resources/reload,resources/pipelines,misspelling}.rs`).

pub mod api;
mod binding;
mod broker_checks;
mod configuration;
mod document;
mod encryption;
mod endpoint;
mod error;
pub mod executor;
mod files;
mod forwarded;
pub mod kubernetes_api;
pub mod middleware;
mod misspelling;
pub mod pod_review;
mod pubsub;
pub mod remote;
pub mod resiliency;
mod resources;
mod same_server;
mod secrets;
mod startup_config;
mod store;
mod telemetry_parts;
mod unquoted;
mod unused;
mod workflow;

pub use binding::{
    BINDING_TYPES, BindingComponent, BindingTarget, CronBinding, DirectoryBinding, HttpBinding,
    SmtpBinding,
};
pub use configuration::Configuration;
pub use document::{
    EnvVars, ResourceMetadata, ResourceReader, is_truthy, may_read_variable, merge_keys,
};
pub use encryption::StateEncryption;
pub use endpoint::HttpEndpoint;
pub use error::{Error, IgnoredResource, ResourceFault};
pub use files::{ResourceFiles, read_text};
pub use forwarded::{FORWARDED_ACTOR_ADVICE, ForwardedComponent};
pub use misspelling::{may_have_rules, resembles};
pub use resources::current::{LiveResources, ResourcePart};
pub use resources::{ResourceCheck, Resources, reload};
pub use secrets::SecretStores;
pub use secrets::lookup::{SecretLookupError, SecretTexts};
pub use startup_config::{TracingSpecError, has_access_list, metrics, tracing, trust_domain};
pub use store::{StateComponent, StateOutbox};
pub use unused::UnusedResource;
pub use workflow::access::WorkflowAccessList;
