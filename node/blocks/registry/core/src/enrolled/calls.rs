//! Decides which requests an enrolled gateway may send, and replaces what it says about itself.
//!
//! A sidecar passes on the requests of its clients, which then count as those of its app and need
//! an account as usual. An *internal* request needs no account, so only those are allowed that an
//! honest gateway makes for its own app.

use std::collections::BTreeSet;

use callboard_types::{GatewayRole, NodeId};
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::accounts;
use crate::kie::reads_default_values;
use crate::model::NewDependency;
use crate::nacos::LeaseName;
use crate::names::{NameClaim, OwnedKind, OwnedName, claim_request, through_sidecar};
use crate::request::{HEADERS, NACOS_CALL, RegistryRequest, SidecarCaller, Verb};

/// The maximum size of a request's path, query and headers together. Handlers make keys of them,
/// and rely on the limits of the node that has read the request.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// The maximum size of an internal request's list of names, leases or dependencies.
const MAX_LIST_BYTES: usize = 4 << 20;
/// The maximum length of a name in such a list, which becomes a part of a key.
const MAX_NAME_BYTES: usize = 2 << 10;

/// Why an enrolled gateway may not send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ForbiddenCall {
    /// The request changes the cluster, or is for another app or namespace.
    #[error("an enrolled gateway cannot make this request: send it to a storage node")]
    NotForGateways,
    /// The request is a client's, and the gateway is an ingress.
    #[error("an enrolled ingress does not serve the registry: ask a sidecar or a storage node")]
    NotForIngress,
    /// The head is larger than any that a client needs.
    #[error("the path, the query and the headers have more than {MAX_HEAD_BYTES} bytes")]
    HeadTooLarge,
}

/// An enrolled gateway that calls the registry, as its certificate names it.
#[derive(Debug, Clone)]
pub struct EnrolledCaller {
    /// Its node id, which is also the id of its app's instance.
    pub node: NodeId,
    /// Only a sidecar has clients.
    pub role: GatewayRole,
    /// The only app for which it speaks.
    pub app: SidecarCaller,
}

impl EnrolledCaller {
    /// Checks a request of this gateway, and returns it as one of the gateway's app.
    ///
    /// `now` is the receiver's time in seconds since the Unix epoch. `first_host` returns the app
    /// that has first hosted an actor type of the gateway's namespace.
    ///
    /// # Errors
    ///
    /// An honest gateway of this role and app does not send such a request.
    pub fn admit(
        &self,
        request: RegistryRequest,
        now: i64,
        first_host: impl Fn(&str) -> Option<String>,
    ) -> Result<RegistryRequest, ForbiddenCall> {
        self.check(&request)?;

        let seed = request.seed;
        let request = if request.is_internal && request.path == ["internal", "names"] {
            // A claim is not marked as the app's, because it may delete the services of another app
            // of the namespace.
            let claims = self
                .parse_own_claims(&request.body)
                .ok_or(ForbiddenCall::NotForGateways)?;
            claim_request(&self.app, &with_first_hosts(claims, first_host), now)
        } else {
            through_sidecar(request, &self.app)
        };

        Ok(RegistryRequest {
            // Lockouts count by this name. A gateway could invent addresses.
            client: format!("{}/{}", self.app.namespace, self.app.app_id),
            is_from_enrolled_gateway: true,
            now,
            seed,
            ..request
        })
    }

    /// Checks that this gateway may send the request. The gateway also calls this itself, to give
    /// its clients the reason.
    ///
    /// # Errors
    ///
    /// An honest gateway of this role and app does not send such a request.
    pub fn check(&self, request: &RegistryRequest) -> Result<(), ForbiddenCall> {
        if head_bytes(request) > MAX_HEAD_BYTES {
            return Err(ForbiddenCall::HeadTooLarge);
        }

        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        let is_allowed = match (self.role, request.is_internal) {
            (GatewayRole::Sidecar, false) => is_open_to_clients(&path),
            (GatewayRole::Sidecar, true) => {
                self.is_for_own_app(request, &path) || self.is_for_own_clients(request, &path)
            }
            (GatewayRole::Ingress, false) => return Err(ForbiddenCall::NotForIngress),
            (GatewayRole::Ingress, true) => self.is_for_own_app(request, &path),
        };
        if is_allowed {
            Ok(())
        } else {
            Err(ForbiddenCall::NotForGateways)
        }
    }

    /// Derives the id under which the leader commits a request of this gateway.
    ///
    /// The group responds to a known id with the stored response, and changes nothing. So a gateway
    /// must not be able to choose the id of another node's request.
    pub fn request_id(&self, chosen: u128) -> u128 {
        let SidecarCaller { namespace, app_id } = &self.app;
        let digest = Sha256::digest(format!("{}/{namespace}/{app_id}/{chosen}", self.node));

        let mut id = [0; 16];
        id.copy_from_slice(&digest[..16]);
        u128::from_be_bytes(id)
    }

    /// Whether an internal request catches up with the leader, claims names for the gateway's app,
    /// or keeps that app registered.
    fn is_for_own_app(&self, request: &RegistryRequest, path: &[&str]) -> bool {
        match (request.verb, path) {
            (Some(Verb::Post), ["internal", "names"]) => {
                self.parse_own_claims(&request.body).is_some()
            }
            (Some(verb), ["v4", _, "registry", rest @ ..]) => match (verb, rest) {
                // The guard of `names` checks the name of the service.
                (Verb::Get, ["version" | "existence"]) | (Verb::Post, ["microservices"]) => true,
                (Verb::Put, ["microservices", _, "schemas", name]) => *name == self.app.app_id,
                (Verb::Put, ["microservices", _, "instances", instance, "status"])
                | (Verb::Delete, ["microservices", _, "instances", instance]) => {
                    *instance == self.node.to_string()
                }
                _ => false,
            },
            _ => false,
        }
    }

    /// Whether an internal request is one that a sidecar makes for clients that it has admitted.
    fn is_for_own_clients(&self, request: &RegistryRequest, path: &[&str]) -> bool {
        let namespace = &self.app.namespace;
        match (request.verb, path) {
            // A websocket sends a heartbeat, or a session of Nacos ends.
            (Some(Verb::Put), ["v4", _, "registry", rest @ ..] | ["registry", "v3", rest @ ..]) => {
                matches!(rest, ["microservices", _, "instances", _, "heartbeat"])
            }
            (Some(Verb::Delete), [NACOS_CALL, "services", _, _, _]) => true,

            (Some(Verb::Put), [NACOS_CALL, "leases"]) => {
                parse_list::<Vec<LeaseName>>(&request.body)
                    .is_some_and(|leases| leases.iter().all(|[domain, ..]| domain == namespace))
            }
            (Some(Verb::Put), ["internal", "dependencies"]) => {
                parse_list::<Vec<NewDependency>>(&request.body).is_some_and(|dependencies| {
                    dependencies.iter().all(|dependency| {
                        dependency.tenant.domain == *namespace
                            && dependency.provider.iter().all(|part| is_short(part))
                    })
                })
            }

            // With `--registry-open-configuration`. The sidecar has these rows anyway.
            _ => reads_default_values(&through_sidecar(request.clone(), &self.app)),
        }
    }

    /// Parses the body of a claim. Returns `None` unless it claims only actor types and consumer
    /// groups, for the gateway's own app.
    ///
    /// An app gets the name of a service only by registering it, which checks for reserved names.
    fn parse_own_claims(&self, body: &[u8]) -> Option<BTreeSet<NameClaim>> {
        let (namespace, app_id, claims): (_, _, BTreeSet<NameClaim>) = parse_list(body)?;
        let is_valid = |claim: &NameClaim| match claim.name.kind {
            OwnedKind::ActorType => is_short(&claim.name.text) && !claim.is_of_component,
            OwnedKind::ConsumerGroup => is_short(&claim.name.text),
            OwnedKind::Service => false,
        };

        let is_own = SidecarCaller { namespace, app_id } == self.app;
        (is_own && claims.iter().all(is_valid)).then_some(claims)
    }
}

/// Whether a read depends on rows that no enrolled gateway has, so that a replica must run it.
///
/// Other reads find this out while they run, and fail with
/// [`Failure::NeedsRows`](crate::Failure::NeedsRows).
pub fn needs_replica(request: &RegistryRequest) -> bool {
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    matches!(
        *path,
        ["health"]
            | ["registry", "v3", "health"]
            | ["v4", _, "registry", "health"]
            | ["v4", _, "admin", ..]
            | ["v4", "self-perms"]
            | ["v2", _, "enginemgr", ..]
            | ["pop", ..]
    )
}

/// Whether a client of a sidecar may call this path. Its handler is confined to the namespace.
fn is_open_to_clients(path: &[&str]) -> bool {
    match path {
        // Accounts and roles apply to all domains, so they are managed at the storage nodes.
        ["v4", rest @ ..] if accounts::routes(rest).is_some() => {
            matches!(rest, ["token" | "self-perms"])
        }
        ["v4", _, "registry" | "govern" | "admin", ..]
        | ["registry", "v3", ..]
        | ["version" | "health"]
        | ["v1", ..]
        | ["v2", _, "enginemgr", ..]
        | ["v3", "auth", "tokens"]
        | ["pop" | "nacos", ..]
        | [
            NACOS_CALL,
            "services" | "instances" | "heartbeats" | "definitions" | "configs",
            ..,
        ] => true,
        _ => false,
    }
}

/// Replaces the first hosts that a gateway has named. They would get it names beyond its limit.
fn with_first_hosts(
    claims: BTreeSet<NameClaim>,
    first_host: impl Fn(&str) -> Option<String>,
) -> BTreeSet<NameClaim> {
    let correct = |claim: NameClaim| {
        let first_host = match claim.name.kind {
            OwnedKind::ActorType => first_host(&claim.name.text),
            OwnedKind::ConsumerGroup | OwnedKind::Service => None,
        };
        let name = OwnedName {
            first_host,
            ..claim.name
        };
        NameClaim { name, ..claim }
    };
    claims.into_iter().map(correct).collect()
}

fn parse_list<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    if body.len() > MAX_LIST_BYTES {
        return None;
    }
    serde_json::from_slice(body).ok()
}

fn is_short(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES
}

/// Returns the size of the path, the query, and the headers that handlers read.
fn head_bytes(request: &RegistryRequest) -> usize {
    let path = request.path.iter().map(|segment| segment.len() + 1);
    let query = request
        .query
        .iter()
        .map(|(name, value)| name.len() + value.len() + 1);
    let headers = HEADERS
        .into_iter()
        .filter_map(|name| request.headers.get(name))
        .map(|value| value.len());
    path.chain(query).chain(headers).sum()
}
