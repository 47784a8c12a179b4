//! The handlers of the cluster API for the HTTP ingress. With them, operators list the proxies that
//! this node serves, trace a request, and replace the environment file.

use std::time::Duration;

use bytes::Bytes;
use callboard_admin::cluster::{
    DeployedProxyRow, ProxiesAnswer, ProxyTraceAnswer, ProxyTraceStep, ProxyTraceVariable,
};
use callboard_admin::requests::{ListProxies, SetEnvironment, TraceProxy};
use callboard_cluster_core::OperatorRole;
use callboard_http::error::{ApiCode, ApiError};

use crate::deployments::DEFAULT_ENVIRONMENT;
use crate::ingress::Ingress;
use crate::management::ManagementError;
use crate::traces::RequestTrace;

/// The default time that a caller waits for a request to trace.
const DEFAULT_WAIT_SECS: u64 = 30;
const MAX_WAIT_SECS: u64 = 300;

/// Lists what is deployed at this node. `port` is the bound port of the ingress, if it has one.
///
/// # Errors
///
/// Never fails. All handlers of the cluster API return a `Result`.
pub async fn proxies(
    ingress: &Ingress,
    _: ListProxies,
    port: Option<u16>,
) -> Result<ProxiesAnswer, ApiError> {
    let served = ingress.served();
    let deployed = served.deployed.iter().map(|bundle| {
        let endpoints = served
            .table
            .proxy(&bundle.name)
            .map(|proxy| &*proxy.endpoints)
            .unwrap_or_default();
        DeployedProxyRow {
            name: bundle.name.clone(),
            kind: bundle.kind_name().to_owned(),
            revision: bundle.revision,
            environment: bundle.environment.clone(),
            paths: endpoints
                .iter()
                .map(|endpoint| String::from(&*endpoint.identity.base_path))
                .collect(),
            error: bundle.error.as_ref().map(ToString::to_string),
        }
    });

    let environment = &served.environment.settings.name;
    let environment = if environment.is_empty() {
        DEFAULT_ENVIRONMENT
    } else {
        environment
    };

    Ok(ProxiesAnswer {
        port,
        environment: environment.to_owned(),
        proxies: deployed.collect(),
    })
}

/// Waits for the next request to a proxy, and returns its trace. An operator with the role `Reader`
/// gets no variable values: any of them may be a secret from a key value map, even indirectly
/// through a cache, a script or an encoding.
///
/// # Errors
///
/// This node serves no such proxy, too many callers wait, or no request arrives in time.
pub async fn trace(
    ingress: &Ingress,
    request: TraceProxy,
    role: Option<OperatorRole>,
) -> Result<ProxyTraceAnswer, ApiError> {
    let name = request.name.as_str();
    if ingress.served().table.proxy(name).is_none() {
        return Err(ApiError::new(
            ApiCode::NotFound,
            format!("this node serves no proxy {name}; --app-id or --address asks another one"),
        ));
    }

    let wait = request.wait.unwrap_or(DEFAULT_WAIT_SECS).min(MAX_WAIT_SECS);
    let next = ingress.traces.subscribe_next(name);
    let next =
        next.ok_or_else(|| ApiError::new(ApiCode::Overloaded, "too many callers wait for traces"))?;

    match tokio::time::timeout(Duration::from_secs(wait), next).await {
        Ok(Ok(mut trace)) => {
            if role == Some(OperatorRole::Reader) {
                for step in &mut trace.steps {
                    step.hide_values();
                }
            }
            Ok(trace_response(trace))
        }
        Ok(Err(_)) | Err(_) => {
            let text = format!("no request came for {name} within {wait} seconds");
            Err(ApiError::new(ApiCode::NotFound, text))
        }
    }
}

fn trace_response(
    RequestTrace {
        proxy,
        revision,
        request,
        status,
        took,
        steps,
    }: RequestTrace,
) -> ProxyTraceAnswer {
    let steps = steps.into_iter().map(|step| {
        let [read, written] = [step.read, step.written].map(|variables| {
            variables
                .into_iter()
                .map(|variable| ProxyTraceVariable {
                    name: variable.name,
                    value: variable.value,
                })
                .collect::<Vec<_>>()
        });
        ProxyTraceStep {
            flow: step.flow,
            step: step.step,
            skipped: step.skipped,
            begun: step.begun,
            took: step.took,
            fault: step.fault,
            read,
            written,
        }
    });

    ProxyTraceAnswer {
        proxy,
        revision,
        request,
        status,
        took,
        steps: steps.collect(),
    }
}

/// Replaces the cluster's environment file.
///
/// # Errors
///
/// The file is invalid or cannot be stored. The error has the format of the management API.
pub async fn set_environment(
    ingress: &Ingress,
    _: SetEnvironment,
    text: Bytes,
) -> Result<(), ManagementError> {
    ingress.set_environment(text).await
}
