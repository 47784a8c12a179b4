//! Imports, deploys and lists the bundles of API proxies, in the shape of Apigee's management API,
//! so that its tools work.
//!
//! An import accepts an incomplete bundle, because tools send its parts one by one. A deployment
//! needs a bundle without errors. Otherwise its response lists all errors.
//!
//! This file routes requests, and `call` has their types. `revisions` imports and exports, `deploy`
//! deploys, and `organization` manages products, apps, target servers and maps. Everything is
//! stored in the replicated rows of the registry.

mod call;
mod deploy;
mod organization;
mod revisions;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::error;
use callboard_ingress_core::bundle::BundleKind;
use callboard_ingress_core::organization::is_organization_path;
use callboard_ingress_core::routing::compile_route;
use callboard_registry_core::bundles;
use callboard_registry_core::environment::put_request;
use callboard_registry_core::{HandlerResponse, RegistryRequest, RowStore, Verb};
use http::{Request, Response, StatusCode};
use serde_json::json;

use super::bundle::{BundleSource, kind_name};
use super::certificates::HostCertificates;
use super::deployments::check_environment;
use super::environment::{DEFAULT_ENVIRONMENT, LoadedEnvironment};
use super::follow::LiveDeployments;
use super::maps::KeyValueMaps;
use super::store::{ClusterDeployments, ClusterEnvironment, ClusterOrganization};
pub use call::ManagementError;
use call::{ManagementCall, ManagementResult, parse_bundle_kind, parse_revision, refuse};

/// The maximum size of an uploaded zip or single file.
const MAX_BODY_BYTES: u64 = 15 << 20;
/// How long a deployment waits until this node serves it.
pub(crate) const SERVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The parts of this API. They need different rights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagedSubject {
    /// Bundles and their deployments.
    Bundles,
    /// Products, developers, apps, target servers, flow hooks and key value maps. Their responses
    /// have secrets.
    Organization,
}

/// Returns the part of this API that `path` belongs to, or `None` if it belongs to a different API.
pub fn subject_for_path(path: &str) -> Option<ManagedSubject> {
    if !path.starts_with("/v1/o/") && !path.starts_with("/v1/organizations/") {
        return None;
    }

    let decoded = segments(path);
    let names: Vec<&str> = decoded.iter().map(String::as_str).collect();
    Some(if is_organization_path(&names) {
        ManagedSubject::Organization
    } else {
        ManagedSubject::Bundles
    })
}

/// The decoded segments after `v1`, `organizations` and the organization's name.
fn segments(path: &str) -> Vec<String> {
    let names = path.trim_matches('/').split('/').skip(3);
    names
        .map(|name| {
            percent_encoding::percent_decode_str(name)
                .decode_utf8_lossy()
                .into_owned()
        })
        .collect()
}

/// Handles the requests of the API. It has no state of its own: bundles and deployments are rows of
/// the registry.
pub(crate) struct ManagementApi<'a> {
    pub deployments: &'a LiveDeployments,
    pub maps: &'a KeyValueMaps,
}

impl ManagementApi<'_> {
    /// Handles a request. `subject` is the part of the API that the caller is authorized for, and
    /// no other part is reachable.
    pub async fn handle(&self, subject: ManagedSubject, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let body = match body.collect(MAX_BODY_BYTES).await {
            Ok(body) => body,
            Err(error) => return refuse(error.status(), error.to_string()).into_response(),
        };

        let decoded = segments(head.uri.path());
        let call = ManagementCall {
            verb: &head.method,
            path: decoded.iter().map(String::as_str).collect(),
            query: callboard_ingress_core::message::pairs::pairs(
                head.uri.query().unwrap_or_default(),
            )
            .collect(),
            headers: &head.headers,
            body,
        };

        // A load balancer may have sent the client's last request to another node, so this node
        // first catches up to see that change.
        self.deployments.store.registry.catch_up().await;
        if subject == ManagedSubject::Organization {
            return Box::pin(organization::handle(self, &call))
                .await
                .unwrap_or_else(ManagementError::into_response);
        }

        let result = match (call.verb.as_str(), &*call.path, call.parameter("format")) {
            (
                "GET",
                [kind @ ("apis" | "sharedflows"), name, "revisions", revision],
                Some("bundle"),
            ) => self.export(kind, name, revision).await,
            _ => self
                .dispatch(&call)
                .await
                .map(|value| error::json(value.to_string())),
        };
        result.unwrap_or_else(ManagementError::into_response)
    }

    /// Routes a request about bundles or deployments to its handler.
    async fn dispatch(&self, call: &ManagementCall<'_>) -> ManagementResult {
        let not_found = || {
            refuse(
                StatusCode::NOT_FOUND,
                format!("{} {:?} is not known", call.verb, call.path),
            )
        };
        let verb = call.verb.as_str();
        match (verb, &*call.path) {
            ("GET", []) => {
                let name = self.organization_name();
                let environments = self.environments().await;
                Ok(json!({ "name": name, "environments": environments }))
            }
            ("GET", ["environments" | "e"]) => Ok(json!(self.environments().await)),
            ("GET", ["environments" | "e", _, "virtualhosts"]) => Ok(json!(["default"])),
            ("GET", ["environments" | "e", _, "virtualhosts", name]) => {
                let port = self
                    .deployments
                    .config
                    .port
                    .map(|port| port.number)
                    .unwrap_or_default();
                Ok(json!({ "name": name, "port": port.to_string(), "hostAliases": ["localhost"] }))
            }
            ("GET", ["environments" | "e", environment_name, "deployments"]) => {
                self.list_environment_deployments(environment_name).await
            }
            (
                _,
                [
                    "environments" | "e",
                    environment_name,
                    kind,
                    name,
                    rest @ ..,
                ],
            ) => {
                let kind = parse_bundle_kind(kind).ok_or_else(not_found)?;
                match (verb, rest) {
                    ("POST", ["revisions", revision, "deployments"]) => {
                        self.deploy(environment_name, kind, name, parse_revision(revision)?)
                            .await
                    }
                    ("DELETE", ["revisions", revision, "deployments"]) => {
                        self.undeploy(
                            environment_name,
                            kind,
                            name,
                            Some(parse_revision(revision)?),
                        )
                        .await
                    }
                    ("DELETE", ["deployments"]) => {
                        self.undeploy(environment_name, kind, name, None).await
                    }
                    ("GET", ["deployments"]) => {
                        self.deployed_revision(environment_name, kind, name).await
                    }
                    _ => Err(not_found()),
                }
            }
            (_, [kind, rest @ ..]) => {
                let kind = parse_bundle_kind(kind).ok_or_else(not_found)?;
                self.dispatch_bundle_request(call, kind, rest)
                    .await
                    .unwrap_or_else(|| Err(not_found()))
            }
            _ => Err(not_found()),
        }
    }

    /// Routes a request below `apis` or `sharedflows`. Returns `None` if there is no such endpoint.
    async fn dispatch_bundle_request(
        &self,
        call: &ManagementCall<'_>,
        kind: BundleKind,
        path: &[&str],
    ) -> Option<ManagementResult> {
        let kind_text = kind_name(kind);
        Some(match (call.verb.as_str(), path) {
            ("GET", []) => {
                self.read_rows(|rows| json!(bundles::names(rows, kind_text)))
                    .await
            }
            ("POST", []) => self.import(call, kind).await,
            ("GET", [name]) => {
                let revisions = self.revisions(kind, name).await;
                revisions
                    .map(|revisions| json!({ "name": name, "revision": revisions, "metaData": {} }))
            }
            ("DELETE", [name]) => self
                .write_registry(
                    Verb::Delete,
                    &["bundles", kind_text, name],
                    &[],
                    Bytes::new(),
                )
                .await
                .map(|_| json!({ "name": name })),
            ("GET", [name, "revisions"]) => self
                .revisions(kind, name)
                .await
                .map(|revisions| json!(revisions)),
            ("GET", [name, "deployments"]) => self.list_bundle_deployments(kind, name).await,
            ("POST", [name, "deployments"]) => self.change_deployment(call, kind, name).await,
            ("DELETE", [name, "revisions", revision]) => {
                let path = ["bundles", kind_text, name, revision];
                self.write_registry(Verb::Delete, &path, &[], Bytes::new())
                    .await
                    .map(|_| json!({ "name": name, "revision": revision }))
            }
            ("GET", [name, "revisions", revision, rest @ ..]) => match parse_revision(revision) {
                Ok(number) => self.describe(kind, name, number, rest).await,
                Err(refused) => Err(refused),
            },
            ("POST", [name, "revisions", revision, part]) => {
                self.add_part(call, kind, name, revision, part).await
            }
            _ => return None,
        })
    }

    fn organization_name(&self) -> String {
        self.deployments
            .served()
            .environment
            .settings
            .organization
            .clone()
    }

    async fn read_rows<T>(&self, read: impl FnOnce(&RowStore) -> T) -> Result<T, ManagementError> {
        let found = self.deployments.store.registry.read_rows(read).await;
        found.ok_or_else(|| {
            refuse(
                StatusCode::SERVICE_UNAVAILABLE,
                "this node has not received the registry's rows yet",
            )
        })
    }

    async fn environments(&self) -> Vec<String> {
        let mut names = self
            .read_rows(bundles::environments)
            .await
            .unwrap_or_default();
        let local_name = self.deployments.served().environment.settings.name.clone();
        names.push(if local_name.is_empty() {
            DEFAULT_ENVIRONMENT.to_owned()
        } else {
            local_name
        });

        names.sort();
        names.dedup();
        names
    }

    /// Changes the registry, and waits until this node has the change.
    async fn write_registry(
        &self,
        verb: Verb,
        path: &[&str],
        query: &[(&str, &str)],
        body: Bytes,
    ) -> Result<HandlerResponse, ManagementError> {
        self.commit(bundles::request(
            verb,
            path,
            query,
            body,
            clock::wall().as_secs(),
        ))
        .await
    }

    /// Sends a request to the registry, and turns an unsuccessful status into an error.
    pub async fn commit(
        &self,
        request: RegistryRequest,
    ) -> Result<HandlerResponse, ManagementError> {
        let response = self
            .deployments
            .store
            .registry
            .handle_request(request)
            .await;
        match response.status.is_success() {
            true => Ok(response),
            false => Err(refuse(
                response.status,
                String::from_utf8_lossy(&response.body).into_owned(),
            )),
        }
    }

    /// What the cluster has deployed in an environment, and the shared flows of this node's
    /// directory.
    async fn bundles_in(
        &self,
        rows: &ClusterDeployments,
        environment_name: &str,
    ) -> Vec<BundleSource> {
        let cluster_bundles = self
            .deployments
            .store
            .read_bundles(rows, environment_name, &[])
            .await
            .bundles;
        self.deployments
            .served()
            .local_shared_flows()
            .chain(cluster_bundles)
            .collect()
    }

    /// The environment file, with what the management API has added.
    async fn load_environment(
        &self,
        rows: &ClusterDeployments,
    ) -> Result<Arc<LoadedEnvironment>, ManagementError> {
        let file = self
            .deployments
            .environment_for(rows.environment.as_ref())
            .await;
        let reason = "this node cannot read the environment file";
        let file = file.ok_or_else(|| refuse(StatusCode::SERVICE_UNAVAILABLE, reason))?;
        Ok(file.with_managed(&self.load_organization(rows).await?.content))
    }

    async fn load_organization(
        &self,
        rows: &ClusterDeployments,
    ) -> Result<Arc<ClusterOrganization>, ManagementError> {
        let reason = "this node cannot read the target servers of the cluster";
        self.deployments
            .organization_for(rows)
            .await
            .ok_or_else(|| refuse(StatusCode::SERVICE_UNAVAILABLE, reason))
    }

    pub async fn load_deployments(&self) -> Result<ClusterDeployments, ManagementError> {
        let reason = "this node does not know yet what is deployed";
        self.deployments
            .store
            .deployments()
            .await
            .ok_or_else(|| refuse(StatusCode::SERVICE_UNAVAILABLE, reason))
    }

    /// Replaces the cluster's environment file, if everything that is deployed can run with it.
    pub async fn set_environment(&self, text: Bytes) -> Result<(), ManagementError> {
        let bad_request = |reason: String| refuse(StatusCode::BAD_REQUEST, reason);
        let yaml =
            callboard_util::text::decode(&text).map_err(|error| bad_request(error.to_string()))?;
        let (source, directory) = ("", None);
        let environment =
            LoadedEnvironment::parse(&yaml, source, directory).map_err(bad_request)?;
        if environment.is_blank {
            return Err(bad_request(crate::environment::BLANK_FILE.to_owned()));
        }
        HostCertificates::new(&environment.settings.certificates)
            .map_err(|error| bad_request(error.to_string()))?;
        for (path, route) in &environment.settings.routes {
            compile_route(path, route, &environment.settings)
                .map_err(|error| bad_request(error.to_string()))?;
        }

        let document =
            ClusterEnvironment::document(yaml.into_owned().into(), &environment.settings);
        let deployments = self.load_deployments().await?;
        let bundles = self
            .bundles_in(&deployments, &environment.settings.name)
            .await;
        // An operator must be able to replace a file that cannot be read, so such a file counts as
        // empty.
        let before = self
            .deployments
            .environment_for(deployments.environment.as_ref())
            .await
            .unwrap_or_default();
        let managed = self.load_organization(&deployments).await?;
        let before = before.with_managed(&managed.content);
        let environment = environment.with_managed(&managed.content);

        let check_result =
            spawn_blocking(move || check_environment(&bundles, &before, &environment));
        let check_result = check_result
            .await
            .map_err(|error| refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        check_result.map_err(bad_request)?;

        let request = put_request(DEFAULT_ENVIRONMENT, document, clock::wall().as_secs());
        self.commit(request).await.map(|_| ())
    }
}
