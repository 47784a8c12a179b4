//! `restore`: loads a backup, or selected actors from it, into a running cluster.
//!
//! The cluster records an unfinished (*open*) restore and its progress in a row, the *mark*, so
//! that the same command can resume it. Each such attempt is a *run*.
//!
//! 1. Ask the cluster what it has. A whole backup needs an empty cluster, `--overwrite`, or the
//!    mark of the same restore.
//! 2. Read and check the whole backup. Until here nothing is written.
//! 3. Begin a run. The cluster stops serving what the restore covers, checks again what it has, and
//!    raises its revisions, so that it issues no ETag of the backup again.
//! 4. Give the rows to the loader, which records its progress in the mark.
//! 5. Complete the run. The cluster serves the data.
//!
//! Unlike revisions, the fencing tokens of activations need not be raised: each contains the id of
//! its cluster.

mod selection;

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use callboard_admin::body::RawJson;
use callboard_admin::client::AdminClient;
use callboard_admin::requests::{
    AbandonRestore, BeginRestore, CompleteRestore, InspectRestoreTarget,
};
use callboard_backup::{
    BackupChoice, BackupRecord, BackupStore, FoldedRows, RecordName, RestorePoint, time_text,
};
use callboard_registry_core::restore::half_done;
use callboard_registry_core::restore_mark::{
    OpenRestore, RestoreMark, RestorePhase, RestorePlan, RestoreRequest, RestoreTarget,
};
use callboard_types::Timestamp;
use callboard_util::human::size;
use chrono::DateTime;
use clap::Args;
use parking_lot::Mutex;
use selection::{
    BackupContents, NO_SUCH_ACTOR, RestoredRows, UnseenNames, cluster_choice, layout_for,
};

use crate::backups::{BackupPlaceArgs, print_forwarded};
use crate::context::{ClientContext, NodeSelector};
use crate::loader::{ImportClient, LoadTotals, RowLoader, is_workflow_type, parse_response};
use crate::progress_line::ProgressLine;
use crate::store_layout::{SourceKeyUses, SourceLayout};
use crate::table::printable;

pub(crate) use selection::belongs_to_topics;

/// The number of rows between progress updates.
const PROGRESS_INTERVAL_ROWS: usize = 256;
const INCOMPLETE: &str = "the restore is not complete. While `callboard status` names it, its \
                          data answers 503. Run the same command again, or `callboard restore \
                          --abandon`";
/// The warning that events from outboxes and actors may be reordered.
///
/// Their shard is chosen by `PartitionMap::colocated_shard`, and events keep their order only
/// within one shard.
const ORDER_MAY_CHANGE: &str = "Warning: outboxes and actors may publish to other shards than in \
     the backup, so their new events can overtake their restored ones. To keep the order, let \
     them publish nothing until `callboard topics` shows no lag. If you back this cluster up \
     before that, the same holds after a restore of that backup. See `callboard help \
     backup-restore`.";
const CHILDREN_NOT_RESTORED: &str = "Warning: a child workflow is restored only if --type and \
     --id cover it, too. If another child has ended since the backup, its parent waits for ever. \
     `callboard workflows show` names such a child.";

#[derive(Debug, Args)]
#[command(mut_arg("url", |url| url.required(false).required_unless_present("abandon")))]
pub struct RestoreArgs {
    #[command(flatten)]
    place: Option<BackupPlaceArgs>,
    /// Give up the restore that runs or was interrupted; the cluster then serves the part that it
    /// has
    #[arg(long, conflicts_with_all = ["url", "key_file", "at", "type", "overwrite"])]
    abandon: bool,
    /// Restore this moment, such as 2026-03-01T14:30:00Z; without this the latest one
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<Timestamp>,
    #[command(flatten)]
    rows: RestoredRows,
    /// Restore although the cluster has data: what the backup has replaces it, and the rest stays
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    node: NodeSelector,
}

/// Runs, resumes or abandons a restore.
pub async fn run(
    context: ClientContext<'_>,
    args: RestoreArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let RestoreArgs {
        place,
        abandon,
        at,
        rows: selection,
        overwrite,
        node,
    } = args;
    let context = context.with_node(node);
    let store = match place {
        Some(location) if !abandon => Some(location.open(context.env)?),
        Some(_) | None => None,
    };
    let node = context.client()?;
    let client = ImportClient::new(node.clone());
    let Some(store) = store else {
        return abandon_restore(&client, out).await;
    };

    let target: RestoreTarget = parse_response(client.request(InspectRestoreTarget {}).await)?;
    let point = choose_point(&store, at, &selection, overwrite, &target).await?;
    let mut request = build_request(&point, at, &selection, overwrite, &target);
    match &target.open {
        Some(open) => open.check_continues(&request.plan)?,
        None => request.check_data(target.data.as_deref())?,
    }
    describe_backup(&point, at, &selection, out)?;

    let (mut rows, mut contents) = read_backup(&store, &point, &selection).await?;
    if overwrite && target.open.is_none() {
        check_layouts(&context, &store, &point, &contents.layouts).await?;
        let candidates = std::mem::take(&mut contents.key_uses);
        claim_key_uses(&context, &store, &point, candidates).await?;
    }
    if !selection.is_whole() {
        request.plan.namespace = contents.only_namespace()?;
        check_not_half_done(&mut rows, &request.plan)?;
    }

    let response = client
        .send(BeginRestore {}, RawJson::from_value(&request)?)
        .await;
    let RestoreMark { run, open } = parse_response(response)?;
    let open = open.context("the node's answer names no restore")?;
    describe_run(&open, &target, &point, &contents, out)?;

    // A restore that is completing has written all rows, so the loader skips every step.
    let completed_steps = if open.phase == RestorePhase::Completing {
        u64::MAX
    } else {
        open.steps
    };
    let loader = RowLoader::for_restore(node, run, completed_steps);
    let mut unseen = UnseenNames::new(&selection);
    let mut key_uses = SourceKeyUses::default();
    let totals = load(rows, loader, &open, &mut unseen, &mut key_uses)
        .await
        .context(INCOMPLETE)?;
    let completed: RestoreMark =
        parse_response(client.request(CompleteRestore { run }).await).context(INCOMPLETE)?;

    report_outcome(&selection, &totals, &completed, &unseen, out)?;
    key_uses.print_unmarked(out)?;
    Ok(0)
}

/// Builds the request that begins or resumes the restore.
fn build_request(
    point: &RestorePoint,
    at: Option<Timestamp>,
    selection: &RestoredRows,
    overwrite: bool,
    target: &RestoreTarget,
) -> RestoreRequest {
    RestoreRequest {
        plan: selection.plan(point, at, target.open.as_ref()),
        sequence: env!("CARGO_PKG_VERSION").to_owned(),
        overwrite,
        highest: point
            .summary
            .highest
            .max(u64::try_from(point.summary.last_cut.as_micros()).unwrap_or_default()),
    }
}

/// Prints how the run affects topics, and whether it resumes an interrupted restore.
fn describe_run(
    open: &OpenRestore,
    target: &RestoreTarget,
    point: &RestorePoint,
    contents: &BackupContents,
    out: &mut impl Write,
) -> std::io::Result<()> {
    if open.keeps_topics {
        writeln!(
            out,
            "The topics of the cluster stay as they are: no events and no cursors are restored."
        )?;
    } else if contents.has_topics
        && point.summary.origin.max_partitions != Some(target.max_partitions)
    {
        writeln!(out, "{ORDER_MAY_CHANGE}")?;
    }

    if target.open.is_some() {
        writeln!(out, "Continuing the restore that was interrupted.")?;
    }
    Ok(())
}

/// Prints what was restored. Fails if a `--type` or `--id` matched nothing in the backup.
fn report_outcome(
    selection: &RestoredRows,
    totals: &LoadTotals,
    completed: &RestoreMark,
    unseen: &UnseenNames,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    // Reading the backup may have found the actor's name only in its deletion. Then nothing was
    // loaded.
    ensure!(
        selection.is_whole() || totals.actors + totals.actor_rows.reminders.written > 0,
        "{NO_SUCH_ACTOR}"
    );

    writeln!(out, "Restored {}.", format_totals(totals))?;
    describe_successor(completed, out)?;
    if !selection.is_whole() && selection.ids.is_empty() {
        writeln!(
            out,
            "Actors that had no keys and no reminders at that moment are not changed, and not \
             deleted."
        )?;
    }

    let missing = unseen.flags();
    ensure!(
        missing.is_empty(),
        "the backup has nothing of {missing} at that moment; only the others are restored"
    );
    Ok(())
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    let time = DateTime::parse_from_rfc3339(text)
        .map_err(|_| "write it with its zone, as 2026-03-01T14:30:00Z")?;
    Ok(Timestamp::from_micros(time.timestamp_micros()))
}

async fn abandon_restore(client: &ImportClient, out: &mut impl Write) -> anyhow::Result<u8> {
    let mark: RestoreMark = parse_response(client.request(AbandonRestore {}).await)?;
    match &mark.open {
        None => writeln!(out, "No restore was open. The cluster serves all its data.")?,
        Some(OpenRestore {
            plan,
            phase: RestorePhase::Completing,
            ..
        }) => {
            writeln!(
                out,
                "The restore of {plan} had written all rows. It is complete."
            )?;
        }
        Some(OpenRestore { plan, .. }) => {
            writeln!(
                out,
                "Abandoned the restore of {plan}. The cluster keeps and serves the part that it \
                 has got."
            )?;
        }
    }

    describe_successor(&mark, out)?;
    Ok(0)
}

/// Reports a restore that was unfinished when the backup was taken, and so is open here too.
fn describe_successor(mark: &RestoreMark, out: &mut impl Write) -> std::io::Result<()> {
    let Some(OpenRestore { plan, .. }) = mark.successor() else {
        return Ok(());
    };
    writeln!(
        out,
        "At the moment of the backup, the restore of {plan} had not ended. So it is open here, \
         too, and its data answers 503. Run its command again, or `callboard restore --abandon`."
    )
}

/// Refuses a restore point at which another restore had written only a part of these actors. The
/// mark of the backup sorts before all actors, and is taken out of `rows`.
fn check_not_half_done(rows: &mut FoldedRows, plan: &RestorePlan) -> anyhow::Result<()> {
    let mark = rows.next_if(|row| matches!(row, BackupRecord::Registry { .. }))?;
    if let Some(BackupRecord::Registry { value, .. }) = mark
        && let Some(OpenRestore { plan: other, .. }) = half_done(&value)
        && other.overlaps(plan)
    {
        bail!(
            "at that moment the restore of {other} had not ended; nothing was changed. Choose \
             another moment with --at"
        );
    }
    Ok(())
}

/// Prints which backup is being restored, and the warnings that apply to it.
fn describe_backup(
    point: &RestorePoint,
    at: Option<Timestamp>,
    selection: &RestoredRows,
    out: &mut impl Write,
) -> std::io::Result<()> {
    let cluster = printable(&point.summary.origin.cluster_name);
    writeln!(
        out,
        "Backup {} of cluster {cluster}, as of {}.",
        point.summary.id,
        time_text(point.time)
    )?;
    for note in &point.notes {
        writeln!(out, "{note}")?;
    }

    if at.is_some_and(|at| at > point.time) {
        writeln!(out, "The backup ends before the moment of --at.")?;
    }
    if selection
        .types
        .iter()
        .any(|actor_type| is_workflow_type(actor_type))
    {
        writeln!(out, "{CHILDREN_NOT_RESTORED}")?;
    }
    if selection.is_whole() && !point.summary.origin.has_secrets {
        writeln!(
            out,
            "It was made without a key, so it has no secrets. See `callboard help backup-restore`."
        )?;
    }
    print_forwarded(&point.summary.origin, out)
}

/// Chooses the backup and the point in time to restore.
async fn choose_point(
    store: &BackupStore,
    at: Option<Timestamp>,
    selection: &RestoredRows,
    overwrite: bool,
    target: &RestoreTarget,
) -> anyhow::Result<RestorePoint> {
    // The backup may have grown since the interruption. The rest must come from the same restore
    // point as the rows already loaded.
    if let Some(OpenRestore { plan, .. }) = &target.open
        && let Some(point) = store
            .find(&plan.manifest, Timestamp::from_micros(plan.time))
            .await?
    {
        return Ok(point);
    }

    let cluster = cluster_choice(selection, overwrite, target.cluster.clone());
    Ok(store.choose(BackupChoice { at, cluster }).await?)
}

/// Reads and checks the whole backup.
async fn read_backup(
    store: &BackupStore,
    point: &RestorePoint,
    selection: &RestoredRows,
) -> anyhow::Result<(FoldedRows, BackupContents)> {
    let contents = Arc::new(Mutex::new(BackupContents::default()));
    let shared_contents = contents.clone();
    let selection = selection.clone();
    let keep = move |name: &RecordName| {
        let is_kept = selection.contains(name);
        if is_kept {
            shared_contents.lock().record(name, &selection);
        }
        is_kept
    };

    let mut line = ProgressLine::new();
    let total_bytes = point.summary.bytes;
    let progress = move |done: u64| {
        line.show(
            "Reading",
            done as f64 / total_bytes.max(1) as f64,
            &size(done),
        )
    };
    let rows = store
        .fold(point, &std::env::temp_dir(), keep, progress)
        .await
        .context("nothing was changed")?;
    Ok((rows, std::mem::take(&mut contents.lock())))
}

/// Fails if a state store has a different layout in the backup than in the cluster.
///
/// On a mismatch the backup is read again, because the rows with that layout may have been deleted
/// before the restore point.
async fn check_layouts(
    context: &ClientContext<'_>,
    store: &BackupStore,
    point: &RestorePoint,
    layouts: &BTreeSet<SourceLayout>,
) -> anyhow::Result<()> {
    for layout in layouts {
        if layout.fits(context).await? {
            continue;
        }

        let conflicting_layout = Some(layout.clone());
        let keep = move |name: &RecordName| layout_for(name) == conflicting_layout;
        let ignore_progress = |_bytes: u64| {};
        let mut rows = store
            .fold(point, &std::env::temp_dir(), keep, ignore_progress)
            .await?;
        if rows.next().transpose()?.is_some() {
            return Err(layout.conflict());
        }
    }
    Ok(())
}

/// Makes the cluster's stores treat `partitionKey` as those of the backup do, or fails.
///
/// `candidates` comes from the names of rows, including deleted ones. So those rows are read again.
async fn claim_key_uses(
    context: &ClientContext<'_>,
    store: &BackupStore,
    point: &RestorePoint,
    candidates: SourceKeyUses,
) -> anyhow::Result<()> {
    if candidates.is_empty() {
        return Ok(());
    }

    let keep = move |name: &RecordName| matches!(name, RecordName::State { actor, .. } if candidates.depends_on(actor));
    let ignore_progress = |_bytes: u64| {};
    let rows = store
        .fold(point, &std::env::temp_dir(), keep, ignore_progress)
        .await?;

    let mut key_uses = SourceKeyUses::default();
    for row in rows {
        if let BackupRecord::State { actor, key, value } = row? {
            key_uses.add_row(&actor, &key, &value.value)?;
        }
    }
    key_uses.claim(context).await
}

/// Passes the rows to the loader and displays the progress.
async fn load(
    mut rows: FoldedRows,
    mut loader: RowLoader,
    open: &OpenRestore,
    unseen: &mut UnseenNames,
    key_uses: &mut SourceKeyUses,
) -> anyhow::Result<LoadTotals> {
    let mut line = ProgressLine::new();
    for index in 0_usize.. {
        // This blocks on files. The command has nothing else to do meanwhile.
        let Some(row) = rows.next() else { break };
        let row = row?;
        if open.keeps_topics
            && let BackupRecord::State { actor, .. } = &row
            && belongs_to_topics(&actor.namespace)
        {
            continue;
        }

        if let BackupRecord::State { actor, key, value } = &row {
            // This only serves a warning, so too many stores must not stop the restore.
            let _ = key_uses.add_row(actor, key, &value.value);
        }
        unseen.mark_seen(&row);
        loader.push(row).await?;
        if index.is_multiple_of(PROGRESS_INTERVAL_ROWS) {
            line.show("Restoring", rows.fraction(), &loader.totals().to_string());
        }
    }

    loader
        .finish_with_progress(|fraction| {
            line.show("Restoring reminders and the registry", fraction, "")
        })
        .await
}

fn format_totals(totals: &LoadTotals) -> String {
    let reminders = totals.actor_rows.reminders.written + totals.actor_rows.reminders.same;
    format!(
        "{totals}, {reminders} reminders and jobs, and {} rows of the registry",
        totals.registry
    )
}
