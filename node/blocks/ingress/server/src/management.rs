//! Imports, deploys and lists bundles, in the shape of the vendor's management API, so that its
//! tools work.
//!
//! An import accepts an incomplete bundle, because tools send its parts one by one. A deployment
//! needs a bundle without errors. Otherwise its response lists all errors.

mod organization;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::error;
use callboard_ingress_core::bundle::{BundleFiles, BundleKind, XmlElement};
use callboard_ingress_core::organization::is_organization_path;
use callboard_ingress_core::routing::compile_route;
use callboard_registry_core::bundles::{self, BundleDeployment};
use callboard_registry_core::environment::put_request;
use callboard_registry_core::{HandlerResponse, RegistryRequest, RowStore, Verb};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use serde_json::{Value, json};

use super::bundle::{BundleSource, kind_name};
use super::certificates::HostCertificates;
use super::deployments::{DeployedBundle, check, check_environment, local_proxies};
use super::environment::{DEFAULT_ENVIRONMENT, LoadedEnvironment};
use super::follow::LiveDeployments;
use super::maps::KeyValueMaps;
use super::store::{ClusterDeployments, ClusterEnvironment, ClusterOrganization};

/// The maximum size of an uploaded zip or single file.
const MAX_BODY_BYTES: u64 = 15 << 20;
/// The maximum number of files that are stored concurrently.
const MAX_CONCURRENT_WRITES: usize = 16;
/// How long a deployment waits until this node serves it.
pub(crate) const SERVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The status and the message with which a management request is refused.
pub struct ManagementError(pub StatusCode, pub String);

type ManagementResult = Result<Value, ManagementError>;

fn refuse(status: StatusCode, reason: impl Into<String>) -> ManagementError {
    ManagementError(status, reason.into())
}

impl ManagementError {
    /// The error as JSON, in the shape of the vendor's API.
    pub fn into_response(self) -> Response<Body> {
        let Self(status, message) = self;
        let mut response = error::json(
            json!({ "code": "ingress", "message": message, "contexts": [] }).to_string(),
        );
        *response.status_mut() = status;
        response
    }
}

impl From<ManagementError> for Response<Body> {
    fn from(error: ManagementError) -> Self {
        error.into_response()
    }
}

/// A request, with the segments of its path.
pub(crate) struct ManagementCall<'a> {
    pub verb: &'a Method,
    /// The segments after the name of the organization.
    pub path: Vec<&'a str>,
    pub query: Vec<(String, String)>,
    headers: &'a HeaderMap,
    pub body: Bytes,
}

impl ManagementCall<'_> {
    fn parameter(&self, name: &str) -> Option<&str> {
        self.query
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    }
}

/// The parts of this API. They need different rights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagedSubject {
    /// Bundles and their deployments.
    Bundles,
    /// Products, developers, apps, target servers, flow hooks and key value maps. Their responses
    /// have secrets.
    Organization,
}

/// Returns the part of this API that `path` belongs to, or `None` if it belongs to another API.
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

fn parse_bundle_kind(segment: &str) -> Option<BundleKind> {
    match segment {
        "apis" => Some(BundleKind::Proxy),
        "sharedflows" => Some(BundleKind::SharedFlow),
        _ => None,
    }
}

fn parse_revision(text: &str) -> Result<u32, ManagementError> {
    text.parse()
        .map_err(|_| refuse(StatusCode::BAD_REQUEST, format!("{text:?} is no revision")))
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

        // A load balancer may have sent the client's last request to another node.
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

    /// Exports a revision as a zip that can be imported again.
    async fn export(
        &self,
        kind: &str,
        name: &str,
        revision: &str,
    ) -> Result<Response<Body>, ManagementError> {
        let kind = parse_bundle_kind(kind).unwrap_or(BundleKind::Proxy);
        let bundle = self
            .load_revision(kind, name, parse_revision(revision)?)
            .await?;
        let zip = tokio::task::spawn_blocking(move || bundle.files.to_zip()).await;
        let zip =
            zip.map_err(|error| refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        let zip =
            zip.map_err(|error| refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;

        let mut response = Response::new(Body::full(zip));
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/zip"));
        Ok(response)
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
            ("GET", []) => Ok(
                json!({ "name": self.organization_name(), "environments": self.environments().await }),
            ),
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
                .store(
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
                self.store(Verb::Delete, &path, &[], Bytes::new())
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

    async fn revisions(
        &self,
        kind: BundleKind,
        name: &str,
    ) -> Result<Vec<String>, ManagementError> {
        let revisions = self
            .read_rows(|rows| bundles::revisions(rows, (kind_name(kind), name)))
            .await?;
        if revisions.is_empty() {
            return Err(refuse(StatusCode::NOT_FOUND, format!("there is no {name}")));
        }

        Ok(revisions
            .iter()
            .map(|(number, _)| number.to_string())
            .collect())
    }

    /// Changes the registry, and waits until this node has the change.
    async fn store(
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

    /// Imports a zip as the next revision of a bundle.
    async fn import(&self, call: &ManagementCall<'_>, kind: BundleKind) -> ManagementResult {
        let zip = read_zip(call).await?;
        let files = tokio::task::spawn_blocking(move || BundleFiles::from_zip(&zip)).await;
        let files =
            files.map_err(|error| refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        let files = files.map_err(|error| refuse(StatusCode::BAD_REQUEST, error.to_string()))?;
        if files.kind != kind {
            let reason = format!(
                "the zip has {}, not {}",
                files.kind.directory(),
                kind.directory()
            );
            return Err(refuse(StatusCode::BAD_REQUEST, reason));
        }

        let name = call
            .parameter("name")
            .map(str::to_owned)
            .or_else(|| super::sources::declared_name(&files));
        let name =
            name.ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "the bundle needs a name"))?;

        let revision = self.add_revision(&files, &name).await?;
        Ok(json!({ "name": name, "revision": revision.to_string(), "type": "Application" }))
    }

    /// Stores the files as a new revision.
    async fn add_revision(&self, files: &BundleFiles, name: &str) -> Result<u32, ManagementError> {
        let kind = kind_name(files.kind);
        let created = self
            .store(Verb::Post, &["bundles", kind, name], &[], Bytes::new())
            .await?;
        let revision: String = serde_json::from_slice(&created.body).unwrap_or_default();

        let path = ["bundles", kind, name, &revision];
        let writes = files.files.iter().map(|(file, content)| async {
            self.store(Verb::Put, &path, &[("path", file)], content.clone())
                .await
        });
        let writes: Vec<_> = writes.collect();
        stream::iter(writes)
            .buffer_unordered(MAX_CONCURRENT_WRITES)
            .try_collect::<Vec<_>>()
            .await?;

        parse_revision(&revision)
    }

    /// Adds a file to a revision.
    async fn add_part(
        &self,
        call: &ManagementCall<'_>,
        kind: BundleKind,
        name: &str,
        revision: &str,
        part: &str,
    ) -> ManagementResult {
        let root = XmlElement::parse_bundle_file(&String::from_utf8_lossy(&call.body)).ok();
        let declared_name = root.and_then(|root| root.attribute("name").map(str::to_owned));
        let part_name = call.parameter("name").map(str::to_owned).or(declared_name);
        let part_name =
            part_name.filter(|name| !name.is_empty() && !name.split('/').any(|part| part == ".."));
        let part_name =
            part_name.ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "the part needs a name"))?;

        let path = match part {
            "policies" | "proxies" | "targets" | "sharedflows" => format!("{part}/{part_name}.xml"),
            "resources" | "resourcefiles" => {
                let directory = call.parameter("type").unwrap_or_default();
                if directory.is_empty() || directory.contains(['/', '.']) {
                    return Err(refuse(StatusCode::BAD_REQUEST, "the resource needs a type"));
                }
                format!("resources/{directory}/{part_name}")
            }
            _ => {
                return Err(refuse(
                    StatusCode::NOT_FOUND,
                    format!("bundles have no {part}"),
                ));
            }
        };

        let bundle = ["bundles", kind_name(kind), name, revision];
        self.store(Verb::Put, &bundle, &[("path", &path)], call.body.clone())
            .await?;
        Ok(json!({ "name": part_name }))
    }

    /// Describes the contents of a revision, or one of its proxy endpoints.
    async fn describe(
        &self,
        kind: BundleKind,
        name: &str,
        revision: u32,
        path: &[&str],
    ) -> ManagementResult {
        let BundleSource { files, .. } = self.load_revision(kind, name, revision).await?;
        let names = |directory: &str| -> Vec<String> {
            let documents = files.documents(directory).filter_map(|(path, text)| {
                let root = XmlElement::parse_bundle_file(&String::from_utf8_lossy(text)).ok();
                let declared_name = root.and_then(|root| root.attribute("name").map(str::to_owned));
                declared_name
                    .or_else(|| Some(path.rsplit('/').next()?.trim_end_matches(".xml").to_owned()))
            });
            documents.collect()
        };

        match path {
            [] => {
                let resources: Vec<_> = files
                    .files
                    .keys()
                    .filter(|path| path.starts_with("resources/"))
                    .collect();
                Ok(json!({
                    "name": name,
                    "revision": revision.to_string(),
                    "policies": names("policies"),
                    "proxies": names("proxies"),
                    "targetEndpoints": names("targets"),
                    "sharedFlows": names("sharedflows"),
                    "resources": resources,
                }))
            }
            ["policies" | "proxies" | "targets"] => Ok(json!(names(path[0]))),
            ["proxies", endpoint] => {
                let roots = files.documents("proxies").filter_map(|(_, text)| {
                    XmlElement::parse_bundle_file(&String::from_utf8_lossy(text)).ok()
                });
                let endpoint_root = roots
                    .into_iter()
                    .find(|root| root.attribute("name") == Some(endpoint));
                let endpoint_root = endpoint_root.ok_or_else(|| {
                    refuse(
                        StatusCode::NOT_FOUND,
                        format!("there is no endpoint {endpoint}"),
                    )
                })?;

                let path = endpoint_root
                    .child("HTTPProxyConnection")
                    .and_then(|connection| connection.child_text("BasePath"));
                let connection =
                    json!({ "basePath": path.unwrap_or("/"), "virtualHost": ["default"] });
                Ok(json!({ "name": endpoint, "connection": connection }))
            }
            _ => Err(refuse(
                StatusCode::NOT_FOUND,
                format!("a revision has no {}", path.join("/")),
            )),
        }
    }

    /// Deploys a revision in place of another one, if it has no errors. Returns once this node
    /// serves it.
    async fn deploy(
        &self,
        environment_name: &str,
        kind: BundleKind,
        name: &str,
        revision: u32,
    ) -> ManagementResult {
        let warnings = self
            .check_revision(environment_name, kind, name, revision)
            .await?;

        let text = revision.to_string();
        let kind_text = kind_name(kind);
        self.store(
            Verb::Put,
            &["deployments", environment_name, kind_text, name],
            &[("revision", &text)],
            Bytes::new(),
        )
        .await?;

        if self.serves_environment(environment_name) {
            let is_this_revision = |bundle: &DeployedBundle| {
                bundle.name == name
                    && bundle.kind == kind
                    && bundle.revision == revision
                    && bundle.environment == environment_name
            };
            let mut changes = self.deployments.changes();
            let is_served = changes.wait_for(|_| {
                let served = self.deployments.served();
                served.deployed.iter().any(is_this_revision)
            });
            // The deployment is in the log, so it will be served, even if this takes longer.
            let _ = tokio::time::timeout(SERVE_TIMEOUT, is_served).await;

            let served = self.deployments.served();
            let deployed = served
                .deployed
                .iter()
                .find(|bundle| is_this_revision(bundle));
            if let Some(error) = deployed.and_then(|bundle| bundle.error.as_ref()) {
                return Err(refuse(
                    StatusCode::CONFLICT,
                    format!("it is deployed, but not served here: {error}"),
                ));
            }
        }

        let mut response = deployment_json(kind, environment_name, name, revision, "deployed");
        response["warnings"] = warnings.into();
        Ok(response)
    }

    async fn load_revision(
        &self,
        kind: BundleKind,
        name: &str,
        revision: u32,
    ) -> Result<BundleSource, ManagementError> {
        let found = self
            .deployments
            .store
            .read_revision(kind, name, revision)
            .await;
        found.ok_or_else(|| {
            refuse(
                StatusCode::NOT_FOUND,
                format!("there is no revision {revision} of {name}"),
            )
        })
    }

    /// Compiles the revision as this node would serve it. Returns the warnings.
    async fn check_revision(
        &self,
        environment_name: &str,
        kind: BundleKind,
        name: &str,
        revision: u32,
    ) -> Result<Vec<String>, ManagementError> {
        let found = self.load_revision(kind, name, revision).await?;
        let bundle = BundleSource {
            environment: environment_name.to_owned(),
            ..found
        };
        let deployments = self.load_deployments().await?;

        // A node without an environment of its own serves the deployments of all environments.
        let local_name = self.deployments.served().environment.settings.name.clone();
        let peer_environment = if self.serves_environment(environment_name) {
            &*local_name
        } else {
            environment_name
        };
        let others = self
            .deployments
            .store
            .read_bundles(&deployments, peer_environment, &[])
            .await
            .bundles;

        let environment = self.load_environment(&deployments).await?;
        let local = local_proxies(
            &self.deployments.served(),
            &self.deployments.config,
            &environment,
        );

        let check_result =
            tokio::task::spawn_blocking(move || check(bundle, &others, &environment, local));
        let check_result = check_result
            .await
            .map_err(|error| refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        check_result.map_err(|problems| refuse(StatusCode::BAD_REQUEST, problems))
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

    fn serves_environment(&self, environment_name: &str) -> bool {
        let local_name = self.deployments.served().environment.settings.name.clone();
        self.deployments.is_serving() && (local_name.is_empty() || local_name == environment_name)
    }

    /// Undeploys a bundle. If `revision` is given, it must be the deployed one.
    ///
    /// Refuses to undeploy a shared flow that a hook runs.
    async fn undeploy(
        &self,
        environment_name: &str,
        kind: BundleKind,
        name: &str,
        revision: Option<u32>,
    ) -> ManagementResult {
        if kind == BundleKind::SharedFlow {
            let environment = self
                .load_environment(&self.load_deployments().await?)
                .await?;
            if let Some((point, _)) = environment
                .settings
                .hooks_in(environment_name)
                .find(|(_, hook)| hook.shared_flow == name)
            {
                return Err(refuse(
                    StatusCode::CONFLICT,
                    format!("{} runs {name}; remove the hook first", point.name()),
                ));
            }
        }

        let path = ["deployments", environment_name, kind_name(kind), name];
        let revision = revision.map(|revision| revision.to_string());
        let query: Vec<_> = revision
            .iter()
            .map(|revision| ("revision", &**revision))
            .collect();
        let response = self
            .store(Verb::Delete, &path, &query, Bytes::new())
            .await?;

        let before: Option<BundleDeployment> = serde_json::from_slice(&response.body).ok();
        let revision = before.map_or(0, |deployment| deployment.revision);
        Ok(deployment_json(
            kind,
            environment_name,
            name,
            revision,
            "undeployed",
        ))
    }

    /// Deploys or undeploys, as a form says: `action=undeploy&env=test&revision=1`.
    async fn change_deployment(
        &self,
        call: &ManagementCall<'_>,
        kind: BundleKind,
        name: &str,
    ) -> ManagementResult {
        let form = String::from_utf8_lossy(&call.body).into_owned();
        let fields: Vec<_> = callboard_ingress_core::message::pairs::pairs(&form)
            .chain(call.query.iter().cloned())
            .collect();
        let field = |name: &str| {
            fields
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| &**value)
        };

        let environment_name = field("env").unwrap_or(DEFAULT_ENVIRONMENT);
        match field("action") {
            Some("undeploy") => {
                self.undeploy(
                    environment_name,
                    kind,
                    name,
                    field("revision").map(parse_revision).transpose()?,
                )
                .await
            }
            Some("deploy") => {
                self.deploy(
                    environment_name,
                    kind,
                    name,
                    parse_revision(field("revision").unwrap_or_default())?,
                )
                .await
            }
            Some(_) | None => Err(refuse(
                StatusCode::BAD_REQUEST,
                "the action must be deploy or undeploy",
            )),
        }
    }

    async fn deployed_revision(
        &self,
        environment_name: &str,
        kind: BundleKind,
        name: &str,
    ) -> ManagementResult {
        let deployed = self
            .read_rows(|rows| bundles::deployed(rows, environment_name))
            .await?;
        let deployment = deployed
            .into_iter()
            .find(|(deployed_kind, bundle, _)| deployed_kind == kind_name(kind) && bundle == name);
        let (_, _, deployment) = deployment.ok_or_else(|| {
            refuse(
                StatusCode::NOT_FOUND,
                format!("{name} is not deployed in {environment_name}"),
            )
        })?;

        Ok(json!({
            "environment": environment_name,
            "name": name,
            "revision": [revision_entry(deployment.revision)],
        }))
    }

    async fn list_environment_deployments(&self, environment_name: &str) -> ManagementResult {
        let deployed = self
            .read_rows(|rows| bundles::deployed(rows, environment_name))
            .await?;
        let entries_for = |kind: BundleKind| -> Vec<Value> {
            let matching = deployed
                .iter()
                .filter(|(deployed_kind, ..)| deployed_kind == kind_name(kind));
            matching
                .map(|(_, name, deployment)| {
                    json!({ "name": name, "revision": [revision_entry(deployment.revision)] })
                })
                .collect()
        };

        Ok(json!({
            "name": environment_name,
            "aPIProxy": entries_for(BundleKind::Proxy),
            "sharedFlow": entries_for(BundleKind::SharedFlow),
        }))
    }

    async fn list_bundle_deployments(&self, kind: BundleKind, name: &str) -> ManagementResult {
        let by_environment = self.read_rows(|rows| {
            let names = bundles::environments(rows);
            names
                .into_iter()
                .map(|environment_name| {
                    (bundles::deployed(rows, &environment_name), environment_name)
                })
                .collect::<Vec<_>>()
        });

        let entry =
            |(deployed, environment_name): (Vec<(String, String, BundleDeployment)>, String)| {
                let (_, _, deployment) =
                    deployed.into_iter().find(|(deployed_kind, bundle, _)| {
                        deployed_kind == kind_name(kind) && bundle == name
                    })?;
                let revision = revision_entry(deployment.revision);
                Some(json!({ "name": environment_name, "revision": [revision] }))
            };

        let environments: Vec<Value> = by_environment
            .await?
            .into_iter()
            .filter_map(entry)
            .collect();
        Ok(json!({ "name": name, "environment": environments }))
    }

    /// Replaces the cluster's environment file, if everything that is deployed can run with it.
    pub async fn set_environment(&self, text: Bytes) -> Result<(), ManagementError> {
        let yaml = String::from_utf8_lossy(&text).into_owned();
        let bad_request = |reason: String| refuse(StatusCode::BAD_REQUEST, reason);
        let environment = LoadedEnvironment::parse(&yaml, "", None).map_err(bad_request)?;
        HostCertificates::new(&environment.settings.certificates)
            .map_err(|error| bad_request(error.to_string()))?;
        for (path, route) in &environment.settings.routes {
            compile_route(path, route, &environment.settings)
                .map_err(|error| bad_request(error.to_string()))?;
        }

        let document = ClusterEnvironment::document(text, &environment.settings);
        let deployments = self.load_deployments().await?;
        let bundles = self
            .bundles_in(&deployments, &environment.settings.name)
            .await;
        // An operator must be able to replace a file that cannot be read.
        let before = self
            .deployments
            .environment_for(deployments.environment.as_ref())
            .await
            .unwrap_or_default();
        let managed = self.load_organization(&deployments).await?;
        let before = before.with_managed(&managed.content);
        let environment = environment.with_managed(&managed.content);

        let check_result =
            tokio::task::spawn_blocking(move || check_environment(&bundles, &before, &environment));
        let check_result = check_result
            .await
            .map_err(|error| refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        check_result.map_err(bad_request)?;

        let request = put_request(DEFAULT_ENVIRONMENT, document, clock::wall().as_secs());
        self.commit(request).await.map(|_| ())
    }
}

fn revision_entry(revision: u32) -> Value {
    json!({
        "name": revision.to_string(),
        "state": "deployed",
        "configuration": { "basePath": "/" },
        "server": [],
    })
}

fn deployment_json(
    kind: BundleKind,
    environment_name: &str,
    name: &str,
    revision: u32,
    state: &str,
) -> Value {
    let title = match kind {
        BundleKind::Proxy => "aPIProxy",
        BundleKind::SharedFlow => "sharedFlow",
    };

    json!({
        title: name,
        "name": revision.to_string(),
        "environment": environment_name,
        "revision": revision.to_string(),
        "state": state,
        "configuration": { "basePath": "/" },
        "server": [{ "status": state, "type": ["message-processor"] }],
    })
}

/// The zip of an import: the body itself, or the first file of a form.
async fn read_zip(call: &ManagementCall<'_>) -> Result<Bytes, ManagementError> {
    let content_type = call
        .headers
        .get(CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok())
        .unwrap_or_default();
    let Ok(boundary) = multer::parse_boundary(content_type) else {
        return Ok(call.body.clone());
    };

    let body = call.body.clone();
    let mut form = multer::Multipart::new(
        stream::once(async move { Ok::<_, std::convert::Infallible>(body) }),
        boundary,
    );
    let unreadable = |error: multer::Error| refuse(StatusCode::BAD_REQUEST, error.to_string());
    match form.next_field().await.map_err(unreadable)? {
        Some(field) => field.bytes().await.map_err(unreadable),
        None => Err(refuse(StatusCode::BAD_REQUEST, "the form has no file")),
    }
}
