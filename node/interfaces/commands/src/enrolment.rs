//! `enrolments` and `revoke`: commands about gateways that have no join token. `token --app` makes
//! their tokens.
//!
//! A gateway enrols with a *proof*: an enrolment token, or the token of its pod. A revocation is
//! always that of a proof, so it also ends all other gateways that have enrolled with it.

use std::io::{self, Write};

use callboard_admin::client::AdminClient;
use callboard_admin::enrolment::{ListedGateway, ListedIdentity, RevocationOutcome};
use callboard_admin::requests::{ListEnrolments, ListNodes, RevokeProofs};
use clap::{ArgGroup, Args};

use crate::context::{ClientContext, OutputForm, ReportArgs};
use crate::node_lookup::{add_unregistered, find_node};
use crate::table::{self, optional, printable};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["gateway", "proof", "app"])))]
pub struct RevokeArgs {
    /// Name, id or address of an enrolled gateway. All gateways with the same proof go with it
    #[arg(value_name = "NODE")]
    gateway: Option<String>,
    /// The enrolment token or the pod with this id, as `callboard enrolments` shows it
    #[arg(long, value_name = "ID")]
    proof: Option<String>,
    /// All enrolment tokens of this app, and the proofs of its gateways
    #[arg(long, value_name = "ID", requires = "namespace")]
    app: Option<String>,
    /// The namespace of --app
    #[arg(long, value_name = "NAME", conflicts_with_all = ["gateway", "proof"])]
    namespace: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

/// Lists the enrolment tokens, the enrolled gateways and the revoked proofs.
pub async fn list(
    context: ClientContext<'_>,
    args: ReportArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = context.with_node(args.node);
    let list = context.request(ListEnrolments {}).await?;
    if args.form == OutputForm::Json {
        return table::print_json(&list, out);
    }

    writeln!(out, "Enrolment tokens:")?;
    let tokens = list.tokens.into_iter().map(|token| {
        let ListedIdentity {
            proof,
            role,
            namespace,
            app,
            ..
        } = token.identity;
        [proof, role, namespace, app, token.expires_at]
    });
    let titles = ["PROOF", "ROLE", "NAMESPACE", "APP", "EXPIRES"];
    table::print_or_none(out, &titles, tokens)?;

    writeln!(out, "\nEnrolled gateways:")?;
    print_gateways(list.gateways, out)?;

    writeln!(out, "\nRevoked proofs:")?;
    let revoked = list.revoked.into_iter();
    let revoked = revoked.map(|entry| [entry.proof, entry.revoked_at]);
    table::print_or_none(out, &["PROOF", "REVOKED AT"], revoked)?;
    Ok(0)
}

/// Revokes proofs, and lists the gateways that go with them.
pub async fn revoke(
    context: ClientContext<'_>,
    args: RevokeArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = context.with_node(args.report.node);
    let node = match &args.gateway {
        Some(query) => {
            let mut nodes = context.request(ListNodes::default()).await?.nodes;
            let gateways = context.request(ListEnrolments {}).await?.gateways;
            add_unregistered(&mut nodes, gateways);
            Some(find_node(&nodes, query)?.id.clone().try_into()?)
        }
        None => None,
    };

    let request = RevokeProofs {
        node,
        proof: args.proof,
        namespace: args.namespace,
        app: args.app,
    };
    let outcome = context.request(request).await?;
    if args.report.form == OutputForm::Json {
        return table::print_json(&outcome, out);
    }

    print_outcome(outcome, out)?;
    Ok(0)
}

fn print_outcome(outcome: RevocationOutcome, out: &mut impl Write) -> io::Result<()> {
    let proofs = printable(&outcome.proofs.join(", "));
    writeln!(out, "Revoked proofs: {proofs}.")?;

    if outcome.gateways.is_empty() {
        return writeln!(out, "No known gateway has enrolled with them.");
    }
    writeln!(out, "These gateways lose their links:\n")?;
    print_gateways(outcome.gateways, out)
}

fn print_gateways(gateways: Vec<ListedGateway>, out: &mut impl Write) -> io::Result<()> {
    let rows = gateways.into_iter().map(|gateway| {
        let ListedIdentity {
            proof,
            role,
            namespace,
            app,
            revoked,
        } = gateway.identity;
        let revoked = optional(revoked.then_some("yes"));
        [
            gateway.name,
            gateway.id,
            role,
            namespace,
            app,
            proof,
            revoked,
        ]
    });
    let titles = ["NAME", "ID", "ROLE", "NAMESPACE", "APP", "PROOF", "REVOKED"];
    table::print_or_none(out, &titles, rows)
}
