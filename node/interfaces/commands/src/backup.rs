//! `callboard backup URL`: makes one backup of the running cluster.
//!
//! The driver, which copies the data into the backup, runs in this process and reads the cluster
//! over its API. So the directory and the credentials of the bucket are those of the operator, and
//! no node sees the encryption key.

use std::io::Write;
use std::time::Duration;

use anyhow::anyhow;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::BackupAge;
use callboard_admin::requests::GetStatus;
use callboard_backup::driver::{self, DriverProgress};
use callboard_backup::{SECRETS, time_text};
use callboard_util::human;
use clap::Args;
use futures_util::future::join_all;

use crate::backup_source::ApiSource;
use crate::backups::{BackupPlaceArgs, print_forwarded};
use crate::client::ApiEndpoint;
use crate::context::{ClientContext, NodeSelector};
use crate::operator_client::OperatorClient;
use crate::progress_line::ProgressLine;
use crate::table::printable;

/// The maximum number of nodes to fall back to if the chosen one fails.
const MAX_FALLBACK_NODES: usize = 4;
/// How long a fallback node may take to report its cluster id.
const FALLBACK_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(flatten)]
    place: BackupPlaceArgs,
    /// Without a key, leave out accounts, products, apps and tokens
    #[arg(long)]
    without_secrets: bool,
    #[command(flatten)]
    node: NodeSelector,
}

pub async fn run(
    context: ClientContext<'_>,
    args: BackupArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let store = args.place.open(context.env)?;
    let context = context.with_node(args.node);
    let source = ApiSource::new(clients(&context).await?, args.without_secrets);
    store
        .try_write()
        .await
        .map_err(|error| anyhow!("no backup was made: {}", printable(&error.to_string())))?;

    let mut line = ProgressLine::new();
    let show_progress = |progress: &DriverProgress| {
        let full_copy = progress.base.unwrap_or_default();
        let wait_reason = progress
            .failure
            .as_ref()
            .map(|reason| format!(", waits: {}", printable(reason)))
            .unwrap_or_default();
        line.show(
            "Backing up",
            full_copy.fraction,
            &format!("{} rows{wait_reason}", full_copy.rows),
        );
    };

    let result = driver::back_up_once(&source, &store, show_progress).await;
    line.end();
    let summary =
        result.map_err(|error| anyhow!("no backup was made: {}", printable(&error.to_string())))?;

    writeln!(
        out,
        "Backed up {} rows and {} changes ({}) to {}.\n\
         The backup is {}. It has the cluster as it was at {}.",
        summary.rows,
        summary.changes,
        human::size(summary.bytes),
        store.url(),
        summary.id,
        time_text(summary.last_cut),
    )?;
    if !store.is_encrypted() {
        writeln!(out, "It is not encrypted, and leaves out {SECRETS}.")?;
    }
    print_forwarded(&summary.origin, out)?;
    Ok(0)
}

/// Returns clients for the chosen node and, as fallbacks, for a few other local nodes of its
/// cluster.
///
/// A wrong address or token fails here immediately, whereas the driver would retry for a minute.
async fn clients(context: &ClientContext<'_>) -> anyhow::Result<Vec<OperatorClient>> {
    let first = context.client()?;
    let status = first.request(GetStatus {}).await?;

    let running = context.running_nodes();
    let others = running
        .iter()
        .filter(|node| !node.is_enrolled && status.name.as_ref() == Some(&node.cluster));
    let others = others
        .filter_map(|node| ApiEndpoint::parse(&node.http_address).ok())
        .filter(|other| *other != first.endpoint);
    // A backup that begins over TLS never continues in clear text.
    let others = others.filter(|other| other.is_tls == first.endpoint.is_tls);

    // Several clusters may share a name, so each node must confirm the cluster id.
    let probes = others
        .take(MAX_FALLBACK_NODES)
        .map(async |other: ApiEndpoint| {
            let other = OperatorClient::new(other, context.operator_token());
            let other_status =
                tokio::time::timeout(FALLBACK_PROBE_TIMEOUT, other.request(GetStatus {}))
                    .await
                    .ok()?
                    .ok()?;
            (other_status.cluster == status.cluster).then_some(other)
        });
    let others = join_all(probes).await;

    Ok([first]
        .into_iter()
        .chain(others.into_iter().flatten())
        .collect())
}

/// Formats the line of `callboard status` for one `--backup-to`.
pub fn status_line(backup: &BackupAge) -> String {
    let age = match backup.age_seconds {
        None => "none yet".to_owned(),
        Some(seconds) => format!("{} old", human::seconds(seconds)),
    };
    let encryption = if backup.encrypted {
        "encrypted"
    } else {
        "not encrypted, without secrets"
    };
    let full_progress = backup
        .full_percent
        .map(|percent| format!("; a full one is {percent} % done"))
        .unwrap_or_default();

    printable(&format!(
        "{age}, in {} ({encryption}){full_progress}",
        backup.to
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_tells_the_age_and_whether_secrets_are_left_out() {
        let first = BackupAge {
            to: "/backups".to_owned(),
            full_percent: Some(40),
            ..BackupAge::default()
        };
        let line =
            "none yet, in /backups (not encrypted, without secrets); a full one is 40 % done";
        assert_eq!(status_line(&first), line);
        let later = BackupAge {
            age_seconds: Some(300),
            encrypted: true,
            full_percent: None,
            ..first
        };
        assert_eq!(status_line(&later), "5 min old, in /backups (encrypted)");
    }
}
