//! `services`, `instances` and `schemas`: lists of the service registry, for all tenants.
//! `instances offline` and `online`, and `reset-root-password`, are here too.

use std::io::{IsTerminal, Write};

use anyhow::{bail, ensure};
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{
    NewRootPassword, RegisteredService, ServiceInstanceRow, ServiceLabel, ServiceSchemaRow,
};
use callboard_admin::requests::{
    ListInstances, ListSchemas, ListServices, MarkInstance, SetRootPassword,
};
use callboard_registry_core::nacos::operator_domain;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::context::{ClientContext, NodeSelector, OutputForm, ReportArgs};
use crate::paging::{PagedRequest, RowRange, fetch_pages};
use crate::table;

#[derive(Debug, Args)]
pub struct RegistryListArgs {
    /// Only services of this domain
    #[arg(long, value_name = "NAME")]
    domain: Option<String>,
    /// Only services of this project
    #[arg(long, value_name = "NAME")]
    project: Option<String>,
    #[command(flatten)]
    range: RowRange,
    #[command(flatten)]
    report: ReportArgs,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct InstancesCommand {
    #[command(subcommand)]
    change: Option<InstanceAction>,
    #[command(flatten)]
    list: RegistryListArgs,
    /// Name or id of a service
    service: Option<String>,
}

#[derive(Debug, Subcommand)]
enum InstanceAction {
    /// Take the instances at an address out of service; they stay so when they register again
    Offline(InstanceSelector),
    /// Bring the instances at an address back into service
    Online(InstanceSelector),
}

#[derive(Debug, Args)]
struct InstanceSelector {
    /// The address, as `callboard instances` lists it
    #[arg(id = "instance", value_name = "HOST:PORT")]
    address: String,
    /// Only the service of this name or id; without it all services at the address
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Only services of this domain
    #[arg(long, value_name = "NAME")]
    domain: Option<String>,
    #[command(flatten)]
    node: NodeSelector,
}

/// The first columns of each row. They identify the service.
const SERVICE_TITLES: &[&str] = &[
    "DOMAIN",
    "PROJECT",
    "ENVIRONMENT",
    "APPLICATION",
    "NAME",
    "VERSION",
];

pub async fn services(
    context: ClientContext<'_>,
    args: RegistryListArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let titles = ["INSTANCES", "UP", "REGISTERED BY", "CATALOGUE APPID"];
    let cells = |row: RegisteredService| {
        (
            row.service,
            [
                row.instances.to_string(),
                row.up.to_string(),
                row.registered_by,
                row.catalogue_app_id,
            ],
        )
    };

    let service_name = None;
    let request = args.services_request(None);
    list(context, args, service_name, request, titles, cells, out).await
}

pub async fn instances(
    context: ClientContext<'_>,
    command: InstancesCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    match command.change {
        Some(action) => mark_instances(context, action, out).await,
        None => list_instances(context, command.list, command.service, out).await,
    }
}

/// Marks an address in each selected service. A provider of Dubbo has one for each interface.
async fn mark_instances(
    context: ClientContext<'_>,
    action: InstanceAction,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let offline = matches!(action, InstanceAction::Offline(_));
    let (InstanceAction::Offline(selector) | InstanceAction::Online(selector)) = action;
    let address = selector.address;
    let context = &context.with_node(selector.node);

    let request = ListInstances {
        domain: operator_domain(selector.domain.as_deref(), None),
        service: selector.service,
        ..ListInstances::default()
    };
    let mut rows = fetch_pages(context, request, &RowRange::default())
        .await?
        .rows;
    rows.retain(|row| row.address.as_ref() == Some(&address));
    rows.dedup_by(|row, previous| row.service == previous.service);
    ensure!(
        !rows.is_empty(),
        "there is no instance at {address}; `callboard instances` lists the addresses"
    );

    let state = if offline { "offline" } else { "online" };
    for row in rows {
        let service = row.service;
        let name = table::printable(&format!("{} of {}", service.name, service.domain));
        if !offline && !row.offline {
            writeln!(
                out,
                "{name} at {address} has no mark. Its own status is {}.",
                row.status
            )?;
            continue;
        }

        let request = MarkInstance {
            domain: service.domain,
            project: service.project,
            service: service.service_id,
            address: address.clone(),
            offline,
        };
        context.request(request).await?;
        writeln!(
            out,
            "{name} at {address} is {state} for clients of the registry."
        )?;
    }
    Ok(0)
}

async fn list_instances(
    context: ClientContext<'_>,
    args: RegistryListArgs,
    service_name: Option<String>,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ListServices {
        domain,
        project,
        service,
        limit,
        after,
    } = args.services_request(service_name.clone());
    let request = ListInstances {
        domain,
        project,
        service,
        limit,
        after,
    };

    let cells = |row: ServiceInstanceRow| {
        let status = if row.offline {
            "OFFLINE".to_owned()
        } else {
            row.status
        };
        (
            row.service,
            [
                row.host,
                status,
                row.endpoints.join(", "),
                table::optional(row.address),
            ],
        )
    };
    list(
        context,
        args,
        service_name,
        request,
        ["HOST", "STATUS", "ENDPOINTS", "ADDRESS"],
        cells,
        out,
    )
    .await
}

pub async fn schemas(
    context: ClientContext<'_>,
    args: RegistryListArgs,
    service_name: String,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let ListServices {
        domain,
        project,
        service,
        limit,
        after,
    } = args.services_request(Some(service_name.clone()));
    let request = ListSchemas {
        domain,
        project,
        service,
        limit,
        after,
    };

    let cells = |row: ServiceSchemaRow| {
        (
            row.service,
            [row.schema, table::optional(row.size), row.summary],
        )
    };
    list(
        context,
        args,
        Some(service_name),
        request,
        ["SCHEMA", "BYTES", "SUMMARY"],
        cells,
        out,
    )
    .await
}

impl RegistryListArgs {
    fn services_request(&self, service: Option<String>) -> ListServices {
        ListServices {
            domain: operator_domain(self.domain.as_deref(), self.project.as_deref()),
            project: self.project.clone(),
            service,
            ..Default::default()
        }
    }
}

/// Prints the rows of `request`. `cells` gives the service of a row, and its cells under `titles`.
async fn list<R: PagedRequest<Row: Serialize>, const N: usize>(
    context: ClientContext<'_>,
    args: RegistryListArgs,
    service: Option<String>,
    request: R,
    titles: [&str; N],
    cells: impl Fn(R::Row) -> (ServiceLabel, [String; N]),
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let service_request = args.services_request(service.clone());
    let RegistryListArgs { range, report, .. } = args;
    let context = &context.with_node(report.node);
    let found = fetch_pages(context, request, &range).await?.rows;
    if report.form == OutputForm::Json {
        return table::print_json(&found, out);
    }

    // Distinguish an unknown service from one that has no rows.
    if found.is_empty()
        && range.after.is_none()
        && let Some(service) = service
        && fetch_pages(context, service_request, &range)
            .await?
            .rows
            .is_empty()
    {
        bail!("there is no service {service}; `callboard services` lists them");
    }

    let rows = found.into_iter().map(cells).map(|(label, row_cells)| {
        let ServiceLabel {
            domain,
            project,
            environment,
            application,
            name,
            version,
            ..
        } = label;
        [domain, project, environment, application, name, version]
            .into_iter()
            .chain(row_cells)
            .collect::<Vec<_>>()
    });
    table::print_or_none(out, &[SERVICE_TITLES, &titles[..]].concat(), rows)?;
    Ok(0)
}

/// Sets the registry's root password, read from the environment or from standard input.
///
/// It is not a command-line argument, because other users can read the arguments of a process.
pub async fn reset_root_password(
    context: &ClientContext<'_>,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let mut password = context
        .env
        .get("CALLBOARD_REGISTRY_ROOT_PASSWORD")
        .unwrap_or_default()
        .to_owned();
    if password.is_empty() {
        if std::io::stdin().is_terminal() {
            write!(std::io::stderr(), "The new password of root: ")?;
        }
        std::io::stdin().read_line(&mut password)?;
    }
    let password = password.trim_end_matches(['\r', '\n']).to_owned();

    context
        .send(SetRootPassword {}, NewRootPassword { password })
        .await?;
    writeln!(
        out,
        "root has the new password, and its old tokens have ended"
    )?;
    Ok(0)
}
