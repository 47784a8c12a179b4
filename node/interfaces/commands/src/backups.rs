//! `backups`: lists the backups under a URL, or verifies one. It needs no node.
//!
//! A *cut* is a point at which a backup can be restored. A backup covers the time from its first
//! cut to its last.

use std::io::Write;
use std::path::PathBuf;

use callboard_backup::{
    BackupChoice, BackupKey, BackupOrigin, BackupStore, BackupSummary, BackupUrl, Error,
    KEY_VARIABLE, ListedBackup, time_text,
};
use callboard_os::env::ProcessEnv;
use callboard_util::human::{pluralize, size};
use clap::Args;
use serde_json::{Value, json};

use crate::progress_line::ProgressLine;
use crate::table;

const TITLES: [&str; 8] = [
    "BACKUP", "CLUSTER", "FROM", "TO", "ROWS", "CHANGES", "SIZE", "STATE",
];

/// Where backups lie, and their key.
#[derive(Debug, Args)]
pub struct BackupPlaceArgs {
    /// A folder, or s3://, gs:// or az://BUCKET/PATH; URL/ID reads one backup
    // A text, because clap would repeat a URL with a secret in its error.
    #[arg(value_name = "URL")]
    url: String,
    /// File with the key that encrypts the backups; or set CALLBOARD_BACKUP_KEY to the key
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct BackupsArgs {
    #[command(flatten)]
    place: BackupPlaceArgs,
    /// Read the newest backup through, and name each object that is missing or damaged
    #[arg(long)]
    verify: bool,
    /// Print the list as JSON
    #[arg(long, conflicts_with = "verify")]
    json: bool,
}

impl BackupPlaceArgs {
    /// Loads the encryption key and opens the store, without sending a request.
    pub(crate) fn open(&self, env: &ProcessEnv) -> anyhow::Result<BackupStore> {
        let file = self
            .key_file
            .clone()
            .or_else(|| env.get("CALLBOARD_BACKUP_KEY_FILE").map(PathBuf::from));
        // An empty variable indicates a bug in a script, and must not turn the encryption off. So
        // it is passed on as an empty key instead of counting as unset.
        let empty_key_if_blank = || env.is_blank(KEY_VARIABLE).then(String::new);
        let key = BackupKey::load(file.as_deref(), |name| {
            env.get(name).map(str::to_owned).or_else(empty_key_if_blank)
        })?;

        Ok(BackupStore::open(&BackupUrl::parse(&self.url)?, key)?)
    }
}

pub async fn run(env: &ProcessEnv, args: BackupsArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let store = args.place.open(env)?;
    if args.verify {
        return verify(&store, out).await;
    }

    let backups = store.list().await?;
    if args.json {
        writeln!(
            out,
            "{}",
            json!({ "backups": backups.iter().map(to_json).collect::<Vec<_>>() })
        )?;
    } else if backups.is_empty() {
        writeln!(out, "{} has no backup.", store.url())?;
    } else {
        table::print(out, &TITLES, &backups.iter().map(row).collect::<Vec<_>>())?;
    }

    let errors = backups
        .into_iter()
        .filter_map(|backup| backup.summary.err())
        .collect();
    fail_if_any(errors, "not all backups can be read")
}

/// Reads the whole backup, and fails if an object is missing or corrupt.
async fn verify(store: &BackupStore, out: &mut impl Write) -> anyhow::Result<u8> {
    let restore_point = store.choose(BackupChoice::default()).await?;
    let BackupSummary {
        id,
        origin,
        first_cut,
        last_cut,
        rows,
        changes,
        bytes,
        ..
    } = &restore_point.summary;

    let mut line = ProgressLine::new();
    let progress =
        |done: u64| line.show("Reading", done as f64 / (*bytes).max(1) as f64, &size(done));
    let report = store.verify(&restore_point, progress).await;
    line.end();
    let report = report?;

    for note in restore_point.notes.iter().chain(&report.notes) {
        writeln!(out, "{note}")?;
    }
    fail_if_any(report.problems, &format!("backup {id} is damaged"))?;

    let objects = pluralize(report.objects, "object", "objects");
    writeln!(
        out,
        "Backup {id} is whole: {rows} rows and {changes} changes in {objects}, {}.",
        size(*bytes)
    )?;
    writeln!(
        out,
        "It restores any moment from {} to {}.",
        time_text(*first_cut),
        time_text(*last_cut)
    )?;
    if !origin.has_secrets {
        writeln!(out, "It has no secrets, because it was made without a key.")?;
    }
    print_forwarded(origin, out)?;
    Ok(0)
}

/// Names the forwarded Components whose data a backup lacks, if there are any.
pub(crate) fn print_forwarded(origin: &BackupOrigin, out: &mut impl Write) -> std::io::Result<()> {
    if origin.forwarded.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = origin
        .forwarded
        .iter()
        .map(|name| table::printable(name))
        .collect();
    writeln!(
        out,
        "It lacks the data of the Components that a daprd serves: {}.",
        names.join(", ")
    )
}

fn fail_if_any(problems: Vec<Error>, title: &str) -> anyhow::Result<u8> {
    let lines: String = problems
        .iter()
        .map(|error| format!("\n  {}", table::printable(&error.to_string())))
        .collect();
    anyhow::ensure!(lines.is_empty(), "{title}:{lines}");
    Ok(0)
}

fn row(backup: &ListedBackup) -> Vec<String> {
    let mut cells = vec![backup.id.to_string()];
    if let Ok(Some(summary)) = &backup.summary {
        cells.extend([
            summary.origin.cluster_name.clone(),
            time_text(summary.first_cut),
            time_text(summary.last_cut),
        ]);
        cells.extend([
            summary.rows.to_string(),
            summary.changes.to_string(),
            size(summary.bytes),
        ]);
    }
    cells.resize(TITLES.len() - 1, "-".to_owned());

    let state = match &backup.summary {
        Ok(Some(summary)) if summary.is_encrypted => "whole, encrypted",
        Ok(Some(summary)) if summary.origin.has_secrets => "whole",
        Ok(Some(_)) => "whole, no secrets",
        Ok(None) => "unfinished",
        Err(_) => "unreadable",
    };
    cells.push(state.to_owned());
    cells
}

fn to_json(backup: &ListedBackup) -> Value {
    let id = backup.id.as_str();
    match &backup.summary {
        Ok(Some(summary)) => json!({
            "id": id, "state": "whole", "origin": summary.origin,
            "isEncrypted": summary.is_encrypted,
            "from": time_text(summary.first_cut), "to": time_text(summary.last_cut),
            "rows": summary.rows, "changes": summary.changes, "bytes": summary.bytes,
        }),
        Ok(None) => json!({ "id": id, "state": "unfinished" }),
        Err(error) => json!({ "id": id, "state": "unreadable", "error": error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use callboard_backup::{BackupCut, BackupRecord};
    use callboard_types::Timestamp;

    use super::*;

    async fn printed(directory: &std::path::Path, verify: bool) -> anyhow::Result<String> {
        let place = BackupPlaceArgs {
            url: directory.display().to_string(),
            key_file: None,
        };
        let mut out = Vec::new();
        run(
            &ProcessEnv::default(),
            BackupsArgs {
                place,
                verify,
                json: false,
            },
            &mut out,
        )
        .await?;
        Ok(String::from_utf8(out)?)
    }

    #[tokio::test]
    async fn backups_are_listed_and_a_missing_object_fails_the_command() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        assert!(
            printed(directory, false)
                .await
                .unwrap()
                .ends_with("has no backup.\n")
        );
        assert!(printed(directory, true).await.is_err());
        let store = BackupStore::open(
            &BackupUrl::parse(directory.to_str().unwrap()).unwrap(),
            None,
        )
        .unwrap();
        let (cluster, cluster_name, version) = ("1".to_owned(), "shop".to_owned(), "0".to_owned());
        let origin = BackupOrigin {
            cluster,
            cluster_name,
            version,
            is_continuous: false,
            has_secrets: false,
            forwarded: [].into(),
            max_partitions: None,
        };
        let mut writer = store.begin(origin, Timestamp(0)).unwrap();
        let row = BackupRecord::Registry {
            key: "k".into(),
            value: "v".into(),
            revision: 1,
        };
        writer.add_rows(&[row]).await.unwrap();
        writer
            .commit(BackupCut {
                at: Timestamp(1),
                highest: 0,
                resume: Value::Null,
            })
            .await
            .unwrap();
        let (id, list) = (
            writer.id().as_str(),
            printed(directory, false).await.unwrap(),
        );
        assert!(
            list.contains(&format!("{id}  shop")) && list.ends_with("whole, no secrets\n"),
            "{list}"
        );
        assert!(
            printed(directory, true)
                .await
                .unwrap()
                .contains("is whole: 1 rows")
        );
        std::fs::remove_dir_all(directory.join(id).join("rows")).unwrap();
        let error = printed(directory, true).await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("{id}/rows/0000000001-")) && error.ends_with("is missing"),
            "{error}"
        );
    }
}
