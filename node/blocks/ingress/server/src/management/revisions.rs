//! The part of the Apigee-compatible management API that imports, exports and describes revisions.
//! A revision is one uploaded version of a bundle, and is not served until it is deployed.

use bytes::Bytes;
use callboard_base::blocking::spawn_blocking;
use callboard_http::body::Body;
use callboard_ingress_core::bundle::{BundleFiles, BundleKind, XmlElement, document_stem};
use callboard_registry_core::Verb;
use callboard_registry_core::bundles;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use serde_json::json;

use super::ManagementApi;
use super::call::{
    ManagementCall, ManagementError, ManagementResult, parse_bundle_kind, parse_revision, refuse,
};
use crate::bundle::{BundleSource, kind_name};

/// The maximum number of files that are stored concurrently.
const MAX_CONCURRENT_WRITES: usize = 16;

impl ManagementApi<'_> {
    /// Exports a revision as a zip that can be imported again.
    pub(super) async fn export(
        &self,
        kind: &str,
        name: &str,
        revision: &str,
    ) -> Result<Response<Body>, ManagementError> {
        let kind = parse_bundle_kind(kind).unwrap_or(BundleKind::Proxy);
        let bundle = self
            .load_revision(kind, name, parse_revision(revision)?)
            .await?;
        let zip = spawn_blocking(move || bundle.files.to_zip()).await;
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

    pub(super) async fn revisions(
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

    /// Imports a zip as the next revision of a bundle.
    pub(super) async fn import(
        &self,
        call: &ManagementCall<'_>,
        kind: BundleKind,
    ) -> ManagementResult {
        let zip = read_zip(call).await?;
        let files = spawn_blocking(move || BundleFiles::from_zip(&zip)).await;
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
            .or_else(|| crate::sources::declared_name(&files));
        let name =
            name.ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "the bundle needs a name"))?;

        let revision = self.add_revision(&files, &name).await?;
        Ok(json!({ "name": name, "revision": revision.to_string(), "type": "Application" }))
    }

    /// Stores the files as a new revision.
    async fn add_revision(&self, files: &BundleFiles, name: &str) -> Result<u32, ManagementError> {
        let kind = kind_name(files.kind);
        let created = self
            .write_registry(Verb::Post, &["bundles", kind, name], &[], Bytes::new())
            .await?;
        let revision: String = serde_json::from_slice(&created.body).unwrap_or_default();

        let path = ["bundles", kind, name, &revision];
        let writes = files.files.iter().map(|(file, content)| async {
            self.write_registry(Verb::Put, &path, &[("path", file)], content.clone())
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
    pub(super) async fn add_part(
        &self,
        call: &ManagementCall<'_>,
        kind: BundleKind,
        name: &str,
        revision: &str,
        part: &str,
    ) -> ManagementResult {
        let root = XmlElement::parse_bundle_file(&call.body).ok();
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
        self.write_registry(Verb::Put, &bundle, &[("path", &path)], call.body.clone())
            .await?;
        Ok(json!({ "name": part_name }))
    }

    /// Describes the contents of a revision, or one of its proxy endpoints.
    pub(super) async fn describe(
        &self,
        kind: BundleKind,
        name: &str,
        revision: u32,
        path: &[&str],
    ) -> ManagementResult {
        let BundleSource { files, .. } = self.load_revision(kind, name, revision).await?;
        let names = |directory: &str| -> Vec<String> {
            let documents = files.documents(directory).filter_map(|(path, text)| {
                let root = XmlElement::parse_bundle_file(text).ok();
                let declared_name = root.and_then(|root| root.attribute("name").map(str::to_owned));
                declared_name.or_else(|| document_stem(path.rsplit('/').next()?).map(str::to_owned))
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
            [directory @ ("policies" | "proxies" | "targets")] => Ok(json!(names(directory))),
            ["proxies", endpoint] => {
                let mut roots = files
                    .documents("proxies")
                    .filter_map(|(_, text)| XmlElement::parse_bundle_file(text).ok());
                let endpoint_root = roots.find(|root| root.attribute("name") == Some(endpoint));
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

    pub(super) async fn load_revision(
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
