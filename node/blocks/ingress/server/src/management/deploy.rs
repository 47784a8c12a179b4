//! The part of the Apigee-compatible management API that deploys and undeploys revisions of
//! bundles, and lists what is deployed.
//!
//! A revision is compiled before its deployment is stored, so that the caller gets its errors and
//! no node gets a broken proxy.

use bytes::Bytes;
use callboard_base::blocking::spawn_blocking;
use callboard_ingress_core::bundle::BundleKind;
use callboard_registry_core::Verb;
use callboard_registry_core::bundles::{self, BundleDeployment};
use http::StatusCode;
use serde_json::{Value, json};

use super::call::{ManagementCall, ManagementError, ManagementResult, parse_revision, refuse};
use super::{ManagementApi, SERVE_TIMEOUT};
use crate::bundle::{BundleSource, kind_name};
use crate::deployments::{DeployedBundle, check, local_proxies};
use crate::environment::DEFAULT_ENVIRONMENT;

impl ManagementApi<'_> {
    /// Deploys a revision in place of another one, if it has no errors. Returns once this node
    /// serves it.
    pub(super) async fn deploy(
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
        self.write_registry(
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
            let until_served = changes.wait_for(|_| {
                let served = self.deployments.served();
                served.deployed.iter().any(is_this_revision)
            });
            // The deployment is in the Raft log, so it will be served, even if this takes longer.
            let _ = tokio::time::timeout(SERVE_TIMEOUT, until_served).await;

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

        let check_result = spawn_blocking(move || check(bundle, &others, &environment, local));
        let check_result = check_result
            .await
            .map_err(|error| refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        check_result.map_err(|problems| refuse(StatusCode::BAD_REQUEST, problems))
    }

    fn serves_environment(&self, environment_name: &str) -> bool {
        let local_name = self.deployments.served().environment.settings.name.clone();
        self.deployments.is_serving() && (local_name.is_empty() || local_name == environment_name)
    }

    /// Undeploys a bundle. If `revision` is given, it must be the deployed one.
    ///
    /// Refuses to undeploy a shared flow that a hook runs.
    pub(super) async fn undeploy(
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
            .write_registry(Verb::Delete, &path, &query, Bytes::new())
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
    pub(super) async fn change_deployment(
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

    pub(super) async fn deployed_revision(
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

    pub(super) async fn list_environment_deployments(
        &self,
        environment_name: &str,
    ) -> ManagementResult {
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

    pub(super) async fn list_bundle_deployments(
        &self,
        kind: BundleKind,
        name: &str,
    ) -> ManagementResult {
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
