//! `services`, `instances` and `schemas`: lists of the service registry, for all tenants.

use std::io::{IsTerminal, Write};

use anyhow::bail;
use clap::Args;

use crate::client::ApiRequest;
use crate::cluster::{RowQuery, RowRange, pages, show};
use crate::context::{ClientContext, OutputForm, ReportArgs};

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

/// What is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryListKind {
    Services,
    Instances,
    Schemas,
}

/// Titles of columns, and the fields in them.
type Columns = &'static [(&'static str, &'static str)];

/// The first columns of each row. They identify the service.
const SERVICE: Columns = &[
    ("DOMAIN", "domain"),
    ("PROJECT", "project"),
    ("ENVIRONMENT", "environment"),
    ("APPLICATION", "application"),
    ("NAME", "name"),
    ("VERSION", "version"),
];

impl RegistryListKind {
    /// The last part of its path, and its field, in the cluster API.
    const fn name(self) -> &'static str {
        match self {
            Self::Services => "services",
            Self::Instances => "instances",
            Self::Schemas => "schemas",
        }
    }

    const fn columns(self) -> Columns {
        match self {
            Self::Services => &[
                ("INSTANCES", "instances"),
                ("UP", "up"),
                ("REGISTERED BY", "registeredBy"),
                ("CATALOGUE APPID", "catalogueAppId"),
            ],
            Self::Instances => &[("HOST", "host"), ("STATUS", "status"), ("ENDPOINTS", "endpoints")],
            Self::Schemas => &[("SCHEMA", "schema"), ("BYTES", "size"), ("SUMMARY", "summary")],
        }
    }
}

pub async fn list(
    context: ClientContext<'_>,
    kind: RegistryListKind,
    service: Option<String>,
    RegistryListArgs { domain, project, range, report }: RegistryListArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = &context.at(report.node);
    let query = RowQuery { domain, project, service, range, ..RowQuery::default() };
    let path = |name| format!("/cluster/v1/{name}");
    let found = pages(context, &path(kind.name()), kind.name(), &query).await?.rows;
    if report.form == OutputForm::Json {
        writeln!(out, "{}", serde_json::to_string_pretty(&found)?)?;
        return Ok(0);
    }
    if let Some(service) = query.service.as_ref().filter(|_| found.is_empty() && query.range.after.is_none())
        && pages(context, &path("services"), "services", &query).await?.rows.is_empty()
    {
        bail!("there is no service {service}; `callboard services` lists them");
    }
    show(&found, &[SERVICE, kind.columns()].concat(), out)?;
    Ok(0)
}

/// The password is no argument, because other users can read the arguments of a process.
pub async fn reset_root_password(context: &ClientContext<'_>, out: &mut impl Write) -> anyhow::Result<u8> {
    let mut password = context.env.get("CALLBOARD_REGISTRY_ROOT_PASSWORD").unwrap_or_default().to_owned();
    if password.is_empty() {
        if std::io::stdin().is_terminal() {
            write!(std::io::stderr(), "The new password of root: ")?;
        }
        std::io::stdin().read_line(&mut password)?;
    }
    let body = serde_json::json!({ "password": password.trim_end_matches(['\r', '\n']) }).to_string().into();
    let path = "/cluster/v1/registry/root-password".to_owned();
    let request = ApiRequest { method: "PUT".into(), path, body, ..ApiRequest::default() };
    context.endpoint()?.ask(request.token(context.token())).await?.ok()?;
    writeln!(out, "root has the new password, and its old tokens have ended")?;
    Ok(0)
}
