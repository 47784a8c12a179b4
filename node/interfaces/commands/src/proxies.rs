//! `proxies`: deploys the API proxies of the HTTP ingress, and shows what they do.
//!
//! The terms are Apigee's. A *bundle* has the files of a proxy, or of a *shared flow*, which is a
//! list of steps that proxies call. It is imported as a numbered *revision*, and that is deployed
//! in an *environment*.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{anyhow, bail};
use callboard_admin::client::{AdminClient, AdminRefusal};
use callboard_admin::cluster::DeployedProxyRow;
use callboard_admin::requests::{ListProxies, SetEnvironment, TraceProxy};
use callboard_ingress_core::bundle::{BundleFiles, BundleKind, ProblemList};
use callboard_ingress_core::environment::IngressEnvironment;
use callboard_ingress_core::flow::{CompiledProxy, compile};
use callboard_ingress_core::routing::ProxyTable;
use callboard_ingress_server::deployments::{shared_flows, stub_caller};
use callboard_ingress_server::sources::{
    BLANK_FILE, BundleSource, find_bundles, read_bundle, read_environment,
};
use callboard_util::human;
use clap::{Args, Subcommand};
use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::client::{ApiRequest, ApiResponse};
use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::operator_client::ClusterApiError;
use crate::table;

#[derive(Debug, Subcommand)]
pub enum ProxyCommand {
    /// List what a node serves
    List(ReportArgs),
    /// Deploy a bundle of a proxy or a shared flow on all nodes
    Deploy {
        /// Its folder, or a zip; with --revision its name
        #[arg(value_name = "PATH", value_parser = PathBuf::from_str)]
        bundle: PathBuf,
        /// Deploy this earlier revision again
        #[arg(long, value_name = "N")]
        revision: Option<u32>,
        #[command(flatten)]
        to: DeploymentArgs,
    },
    /// Serve a proxy no longer
    Undeploy {
        /// Name of the proxy
        name: String,
        #[command(flatten)]
        from: DeploymentArgs,
    },
    /// Look for mistakes in bundles, without a node
    Check {
        /// Bundles as folders or zips, or folders that have bundles below them
        #[arg(value_name = "PATH", required = true, value_parser = PathBuf::from_str)]
        bundles: Vec<PathBuf>,
        /// The environment file to use
        #[arg(long, value_name = "FILE", value_parser = PathBuf::from_str)]
        environment: Option<PathBuf>,
    },
    /// Show the steps of the next request that a node or an enrolled ingress gets for a proxy or
    /// a route
    Trace {
        /// Name of the proxy, or path of the route
        name: String,
        /// How long to wait for a request
        #[arg(long, value_name = "SECONDS", default_value_t = 30)]
        wait: u64,
        #[command(flatten)]
        report: ReportArgs,
    },
    /// Replace the cluster's environment file: target servers, keys, maps
    Environment {
        #[arg(value_parser = PathBuf::from_str)]
        file: PathBuf,
        #[command(flatten)]
        node: NodeSelector,
    },
}

/// Where a bundle is deployed.
#[derive(Debug, Args)]
pub struct DeploymentArgs {
    /// The environment in which it is deployed [default: that of the node]
    #[arg(long, short, value_name = "NAME")]
    env: Option<String>,
    #[command(flatten)]
    node: NodeSelector,
}

pub async fn run(
    context: ClientContext<'_>,
    command: ProxyCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    match command {
        ProxyCommand::List(report) => list(&context.with_node(report.node), report.form, out).await,
        ProxyCommand::Deploy {
            bundle,
            revision,
            to,
        } => {
            let context = &context.with_node(to.node);
            let environment = resolve_environment(context, to.env).await?;
            match revision {
                Some(revision) => {
                    redeploy(
                        context,
                        &bundle.display().to_string(),
                        revision,
                        &environment,
                        out,
                    )
                    .await
                }
                None => deploy(context, &bundle, &environment, out).await,
            }
        }
        ProxyCommand::Undeploy { name, from } => {
            let context = &context.with_node(from.node);
            let environment = resolve_environment(context, from.env).await?;
            undeploy(context, &name, &environment, out).await
        }
        ProxyCommand::Check {
            bundles,
            environment,
        } => check(&bundles, environment.as_deref(), out),
        ProxyCommand::Trace { name, wait, report } => {
            trace(
                &context.with_node(report.node),
                &name,
                wait,
                report.form,
                out,
            )
            .await
        }
        ProxyCommand::Environment { file, node } => {
            // The cluster gets the contents of certificates and keys, not the names of files on
            // this machine. `{file: PATH}` and `{env: NAME}` stay as they are: each ingress reads
            // them itself.
            let environment = read_environment(Some(&file))?;
            anyhow::ensure!(!environment.is_blank, "{}: {BLANK_FILE}", file.display());
            let text = serde_json::to_vec_pretty(&environment.settings)?;
            context
                .with_node(node)
                .send(SetEnvironment {}, text.into())
                .await
                .map_err(simplify_error)?;
            writeln!(out, "The cluster has the environment of {}", file.display())?;
            Ok(0)
        }
    }
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// A refusal of the management API. The user sees only its message.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
struct ManagementApiRefusal(AdminRefusal);

/// Whether the management API has responded with 404.
fn is_not_found(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<ManagementApiRefusal>()
        .is_some_and(|refusal| refusal.0.status == StatusCode::NOT_FOUND)
}

/// Sends a request to Apigee's management API, which is not part of the cluster API.
async fn call_management_api(
    context: &ClientContext<'_>,
    method: &str,
    path: String,
    body: Vec<u8>,
) -> anyhow::Result<ApiResponse> {
    let request = ApiRequest {
        method: method.to_owned(),
        path,
        headers: Vec::new(),
        body: body.into(),
    };
    let response = context
        .endpoint()?
        .fetch(request.with_operator_token(context.operator_token()))
        .await?;

    if response.status.is_success() {
        return Ok(response);
    }
    Err(ManagementApiRefusal(AdminRefusal::from_response(response.status, &response.body)).into())
}

/// Reduces a refusal of the cluster API to its message, like an error of the management API.
fn simplify_error(error: ClusterApiError) -> anyhow::Error {
    if let ClusterApiError::Refused(refusal) = error {
        anyhow!(refusal.message)
    } else {
        error.into()
    }
}

async fn list(
    context: &ClientContext<'_>,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let response = context
        .request(ListProxies {})
        .await
        .map_err(simplify_error)?;
    if form == OutputForm::Json {
        return table::print_json(&response, out);
    }
    if response.port.is_none() {
        writeln!(
            out,
            "This node serves no proxies: it has no --ingress-port. --app-id or --address asks \
             another one."
        )?;
        return Ok(0);
    }

    if let Some(name) = &response.ingress {
        writeln!(out, "At the enrolled ingress {}:", table::printable(name))?;
    }

    let row = |proxy: DeployedProxyRow| {
        let state = proxy.error.unwrap_or_else(|| "served".to_owned());
        let revision = match proxy.kind.as_str() {
            "route" => "-".to_owned(),
            _ => proxy.revision.to_string(),
        };
        vec![
            proxy.name,
            proxy.kind,
            revision,
            proxy.environment,
            proxy.paths.join(" "),
            proxy.target.unwrap_or_default(),
            state,
        ]
    };
    let rows: Vec<_> = response.proxies.into_iter().map(row).collect();
    table::print(
        out,
        &[
            "NAME",
            "KIND",
            "REVISION",
            "ENVIRONMENT",
            "PATHS",
            "TARGET",
            "STATE",
        ],
        &rows,
    )?;
    Ok(0)
}

/// Returns the requested environment, or else the one that the node serves.
async fn resolve_environment(
    context: &ClientContext<'_>,
    requested: Option<String>,
) -> anyhow::Result<String> {
    if let Some(environment) = requested {
        return Ok(environment);
    }
    Ok(context
        .request(ListProxies {})
        .await
        .map_err(simplify_error)?
        .environment)
}

/// Imports the bundle at `path` as a revision, and deploys that revision.
async fn deploy(
    context: &ClientContext<'_>,
    path: &Path,
    environment: &str,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let BundleSource {
        kind, name, files, ..
    } = read_bundle(path)?;
    let kind = match kind {
        BundleKind::Proxy => "apis",
        BundleKind::SharedFlow => "sharedflows",
    };

    let import = format!(
        "/v1/o/callboard/{kind}?action=import&name={}",
        percent_encode(&name)
    );
    let imported = call_management_api(context, "POST", import, files.to_zip()?).await?;
    let imported: Value = serde_json::from_slice(&imported.body)?;
    let revision = imported["revision"]
        .as_str()
        .and_then(|number| number.parse().ok())
        .unwrap_or_default();

    let warnings = match deploy_revision(context, kind, &name, revision, environment).await {
        Ok(warnings) => warnings,
        Err(error) => {
            // Removes the revision that this command has imported. That is safe even if it is
            // deployed after all, because the node then refuses to delete it.
            let path = format!(
                "/v1/o/callboard/{kind}/{}/revisions/{revision}",
                percent_encode(&name)
            );
            let _ = call_management_api(context, "DELETE", path, Vec::new()).await;
            return Err(error);
        }
    };

    for warning in warnings {
        writeln!(out, "note: {warning}")?;
    }
    writeln!(
        out,
        "Revision {revision} of {name} is deployed in {environment}"
    )?;
    Ok(0)
}

/// Deploys an earlier revision of the proxy `name` or, if there is none, of the shared flow.
async fn redeploy(
    context: &ClientContext<'_>,
    name: &str,
    revision: u32,
    environment: &str,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let mut deployed = deploy_revision(context, "apis", name, revision, environment).await;
    if deployed.as_ref().is_err_and(is_not_found) {
        deployed = deploy_revision(context, "sharedflows", name, revision, environment).await;
    }
    deployed?;

    writeln!(
        out,
        "Revision {revision} of {name} is deployed in {environment}"
    )?;
    Ok(0)
}

/// Undeploys the proxy `name` or, if none is deployed, the shared flow.
async fn undeploy(
    context: &ClientContext<'_>,
    name: &str,
    environment: &str,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let path = |kind| {
        format!(
            "/v1/o/callboard/e/{}/{kind}/{}/deployments",
            percent_encode(environment),
            percent_encode(name)
        )
    };
    let mut undeployed = call_management_api(context, "DELETE", path("apis"), Vec::new()).await;
    if undeployed.as_ref().is_err_and(is_not_found) {
        undeployed = call_management_api(context, "DELETE", path("sharedflows"), Vec::new()).await;
    }
    undeployed?;

    writeln!(out, "{name} is not served any more")?;
    Ok(0)
}

/// Deploys an imported revision and returns the node's warnings.
async fn deploy_revision(
    context: &ClientContext<'_>,
    kind: &str,
    name: &str,
    revision: u32,
    environment: &str,
) -> anyhow::Result<Vec<String>> {
    let environment = percent_encode(environment);
    let name = percent_encode(name);
    let path =
        format!("/v1/o/callboard/e/{environment}/{kind}/{name}/revisions/{revision}/deployments");
    let response: Value = serde_json::from_slice(
        &call_management_api(context, "POST", path, Vec::new())
            .await?
            .body,
    )?;
    Ok(serde_json::from_value(response["warnings"].clone()).unwrap_or_default())
}

/// Prints a line for each bundle, with its errors and warnings, and then the counts.
///
/// Bundles that the user names must be able to run together. Those that are found in a directory
/// are checked one by one, because unrelated bundles often have the same path.
fn check(
    paths: &[PathBuf],
    environment: Option<&Path>,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let environment = read_environment(environment)?;
    let bundle_paths = paths.iter().flat_map(|path| match find_bundles(path) {
        found if found.is_empty() => vec![path.clone()],
        found => found,
    });
    let bundles: Vec<_> = bundle_paths
        .map(|path| (path.clone(), read_bundle(&path)))
        .collect();
    let readable: Vec<BundleSource> = bundles
        .iter()
        .filter_map(|(_, bundle)| bundle.as_ref().ok().cloned())
        .collect();
    let shared = valid_shared_flows(&readable, &environment.settings);

    let mut proxies = Vec::new();
    let mut broken = 0;
    for (path, bundle) in &bundles {
        let mut problems = ProblemList::default();
        let failure = match bundle {
            Err(error) => Some(error.to_string()),
            Ok(bundle) if bundle.kind == BundleKind::SharedFlow => {
                let mut shared = shared.clone();
                shared.insert(bundle.name.clone(), bundle.files.clone());
                // A shared flow is compiled through a stub proxy that calls it.
                let compiled = compile(
                    stub_caller(bundle).source(&shared, &environment.settings),
                    &mut problems,
                );
                compiled.is_none().then(|| problems.to_string())
            }
            Ok(bundle) => {
                let is_named_by_user = paths.contains(path);
                match compile(bundle.source(&shared, &environment.settings), &mut problems) {
                    Some(proxy) if !is_named_by_user => ProxyTable::new([Arc::new(proxy)])
                        .err()
                        .map(|conflict| conflict.to_string()),
                    Some(proxy) => add_unless_conflicting(&mut proxies, proxy),
                    None => Some(problems.to_string()),
                }
            }
        };

        match (failure, bundle) {
            (None, Ok(bundle)) => writeln!(out, "ok      {} ({})", bundle.name, path.display())?,
            (failure, _) => {
                broken += 1;
                let failure = failure.unwrap_or_default().replace('\n', "\n    ");
                writeln!(out, "broken  {}\n    {failure}", path.display())?;
            }
        }
        for warning in &problems.warnings {
            writeln!(out, "    note: {warning}")?;
        }
    }

    if bundles.len() > 1 {
        writeln!(
            out,
            "{} bundles: {} can be deployed, {broken} cannot",
            bundles.len(),
            bundles.len() - broken
        )?;
    }
    if broken > 0 {
        bail!("{broken} of {} bundles cannot be deployed", bundles.len());
    }
    Ok(0)
}

/// Returns the shared flows among `bundles` that compile, by name.
///
/// A shared flow with errors is not deployed, so it does not block a proxy that calls it.
fn valid_shared_flows(
    bundles: &[BundleSource],
    settings: &IngressEnvironment,
) -> BTreeMap<String, Arc<BundleFiles>> {
    let all_shared = shared_flows(bundles);
    let mut shared = all_shared.clone();

    for flow in bundles
        .iter()
        .filter(|bundle| bundle.kind == BundleKind::SharedFlow)
    {
        let compiled = compile(
            stub_caller(flow).source(&all_shared, settings),
            &mut ProblemList::default(),
        );
        if compiled.is_none() {
            shared.remove(&flow.name);
        }
    }
    shared
}

/// Adds `proxy` to `proxies`, or returns a description of its path conflict with them.
fn add_unless_conflicting(
    proxies: &mut Vec<Arc<CompiledProxy>>,
    proxy: CompiledProxy,
) -> Option<String> {
    proxies.push(Arc::new(proxy));
    let conflict = ProxyTable::new(proxies.iter().cloned()).err()?;
    proxies.pop();
    Some(conflict.to_string())
}

/// Waits up to `wait_seconds` for a request to the proxy, and prints its steps.
async fn trace(
    context: &ClientContext<'_>,
    name: &str,
    wait_seconds: u64,
    form: OutputForm,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let response = context
        .request(TraceProxy {
            name: name.to_owned(),
            wait: Some(wait_seconds),
        })
        .await
        .map_err(simplify_error)?;
    if form == OutputForm::Json {
        return table::print_json(&response, out);
    }

    writeln!(
        out,
        "{}: {} in {} ms",
        table::printable(&response.request),
        response.status,
        response.took
    )?;

    for step in &response.steps {
        let skipped = if step.skipped { " (skipped)" } else { "" };
        writeln!(
            out,
            "{:>6} ms  {} / {}{skipped}, {} ms",
            step.begun,
            table::printable(&step.flow),
            table::printable(&step.step),
            step.took
        )?;
        for (variables, sign) in [(&step.read, "<"), (&step.written, ">")] {
            for variable in variables {
                let value = variable
                    .value
                    .as_deref()
                    .map_or("(unset)".to_owned(), one_line);
                let name = table::printable(&variable.name);
                writeln!(out, "             {sign} {name} = {value}")?;
            }
        }
        if let Some(fault) = &step.fault {
            writeln!(out, "             ! {}", table::printable(fault))?;
        }
    }
    Ok(0)
}

/// Formats a value as one short line.
fn one_line(value: &str) -> String {
    const MAX_LENGTH: usize = 100;
    human::ellipsize(&table::printable(value), MAX_LENGTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_404_means_that_there_is_no_such_proxy() {
        let refusal = |status| {
            anyhow::Error::new(ManagementApiRefusal(AdminRefusal::from_response(
                status, b"",
            )))
        };
        assert!(is_not_found(&refusal(StatusCode::NOT_FOUND)));
        assert!(!is_not_found(&refusal(StatusCode::SERVICE_UNAVAILABLE)));
        assert!(!is_not_found(&anyhow!("connection reset")));
    }

    #[test]
    fn a_traced_value_cannot_control_the_terminal() {
        assert_eq!(one_line("a\u{1b}[2J\nb"), "a [2J b");
    }
}
