//! `restore`: loads a backup, or selected actors from it, into a running cluster.
//!
//! 1. Ask the cluster what it has. A whole backup needs an empty one, `--overwrite`, or the mark of
//!    the same restore.
//! 2. Read and check the whole backup. Until here nothing is written.
//! 3. Begin a run. The cluster holds what the restore covers, checks again what it has, and raises
//!    its revisions.
//! 4. Give the rows to the loader, which keeps a mark of its progress in the cluster.
//! 5. Complete the run. The cluster serves the data.
//!
//! The fencing tokens of activations need no such step: each contains the id of its cluster.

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
    BackupChoice, BackupRecord, BackupStore, ClusterChoice, FoldedRows, RecordName, RestorePoint,
    time_text,
};
use callboard_registry_core::restore::{half_done, is_mark};
use callboard_registry_core::restore_mark::{
    OpenRestore, RestoreMark, RestorePhase, RestorePlan, RestoreRequest, RestoreTarget,
};
use callboard_types::{
    COMPANIONS_NAMESPACE, ShardKey, Timestamp, bucket, is_actor_idempotency_namespace,
    is_topic_namespace, target_namespace,
};
use callboard_util::human::size;
use chrono::DateTime;
use clap::Args;
use parking_lot::Mutex;

use crate::backups::BackupPlaceArgs;
use crate::context::{ClientContext, NodeSelector};
use crate::loader::{ImportClient, LoadTotals, RowLoader, is_workflow_type, parse_response};
use crate::progress_line::ProgressLine;
use crate::store_layout::SourceLayout;
use crate::table::printable;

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
const CHILDREN_NOT_RESTORED: &str = "Warning: a child workflow is restored only if --type and --id cover \
                             it, too. If another child has ended since the backup, its parent \
                             waits for ever. `callboard workflows show` names such a child.";
const NO_SUCH_ACTOR: &str = "the backup has no such actor at that moment; no actor was changed";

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

/// Which rows of the backup the user wants.
#[derive(Debug, Clone, Default, Args)]
struct RestoredRows {
    /// Only actors of this type, also while the cluster serves; each becomes as it was. Can be
    /// repeated
    #[arg(id = "type", long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Only the actor with this id. Can be repeated
    #[arg(id = "id", long = "id", value_name = "ID", requires = "type")]
    ids: Vec<String>,
    /// The namespace of the type, if several have it
    #[arg(long, value_name = "NAME", requires = "type")]
    namespace: Option<String>,
    /// Leave out all reminders and jobs, so that a copy for tests does nothing by itself
    #[arg(long)]
    without_reminders: bool,
    /// Leave out all events and consumer groups, so that a copy for tests delivers nothing
    #[arg(long)]
    without_topics: bool,
}

/// The values of `--type` and `--id` that no row has matched yet.
struct UnseenNames {
    types: BTreeSet<String>,
    ids: BTreeSet<String>,
}

/// A summary of the selected rows, derived from their names. Includes rows that were deleted before
/// the restore point.
#[derive(Default)]
struct BackupContents {
    /// The namespaces of the actors selected by `--type`.
    namespaces: BTreeSet<String>,
    layouts: BTreeSet<SourceLayout>,
    has_topics: bool,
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
    let store = place
        .filter(|_| !abandon)
        .map(|place| place.open(context.env))
        .transpose()?;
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

    let (mut rows, contents) = read_backup(&store, &point, &selection).await?;
    if overwrite && target.open.is_none() {
        check_layouts(&context, &store, &point, &contents.layouts).await?;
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

    let completed_steps = if open.phase == RestorePhase::Completing {
        u64::MAX
    } else {
        open.steps
    };
    let loader = RowLoader::for_restore(node, run, completed_steps);
    let mut unseen = UnseenNames::new(&selection);
    let totals = load(rows, loader, &open, &mut unseen)
        .await
        .context(INCOMPLETE)?;
    let completed: RestoreMark =
        parse_response(client.request(CompleteRestore { run }).await).context(INCOMPLETE)?;

    report_outcome(&selection, &totals, &completed, &unseen, out)?;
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
    // The backup may only have the deletion of an actor.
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
    Ok(())
}

/// Decides which cluster's backup to use if the URL holds backups of several clusters.
fn cluster_choice(
    selection: &RestoredRows,
    overwrite: bool,
    target_cluster: String,
) -> ClusterChoice {
    match (selection.is_whole(), overwrite) {
        // A partial restore undoes a mistake, using the cluster's own backup.
        (false, _) => ClusterChoice::Prefer(target_cluster),
        // A new cluster may already back itself up to the same URL.
        (true, false) => ClusterChoice::Avoid(target_cluster),
        // The user may mean the cluster's own backup or that of its predecessor, and a wrong guess
        // destroys data.
        (true, true) => ClusterChoice::Any,
    }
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

fn layout_for(name: &RecordName) -> Option<SourceLayout> {
    let RecordName::State { actor, key } = name else {
        return None;
    };
    SourceLayout::from_row(actor, key)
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

        let conflicting = Some(layout.clone());
        let mut rows = store
            .fold(
                point,
                &std::env::temp_dir(),
                move |name| layout_for(name) == conflicting,
                drop,
            )
            .await?;
        if rows.next().transpose()?.is_some() {
            return Err(layout.conflict());
        }
    }
    Ok(())
}

/// Passes the rows to the loader and displays the progress.
async fn load(
    mut rows: FoldedRows,
    mut loader: RowLoader,
    open: &OpenRestore,
    unseen: &mut UnseenNames,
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

/// Whether a restore without topics leaves these rows out. The idempotency keys and companions of
/// actors are restored.
pub(crate) fn belongs_to_topics(namespace: &str) -> bool {
    namespace != COMPANIONS_NAMESPACE && is_topic_namespace(target_namespace(namespace))
}

fn format_totals(totals: &LoadTotals) -> String {
    let reminders = totals.actor_rows.reminders.written + totals.actor_rows.reminders.same;
    format!(
        "{totals}, {reminders} reminders and jobs, and {} rows of the registry",
        totals.registry
    )
}

impl BackupContents {
    fn record(&mut self, name: &RecordName, selection: &RestoredRows) {
        let (RecordName::State { actor, .. } | RecordName::Reminder { actor, .. }) = name else {
            return;
        };

        if selection.is_whole() {
            self.layouts.extend(layout_for(name));
            // The shard without a topic has only consumer groups.
            self.has_topics = self.has_topics
                || ShardKey::from_storage_key(actor)
                    .is_some_and(|shard| !shard.topic.name.is_empty());
        } else if !actor.is_companion() {
            self.namespaces
                .insert(target_namespace(&actor.namespace).to_owned());
        }
    }

    /// Returns the namespace of the selected actors. Fails unless there is exactly one.
    fn only_namespace(&self) -> anyhow::Result<String> {
        let names: Vec<String> = self.namespaces.iter().map(|name| printable(name)).collect();
        ensure!(
            names.len() < 2,
            "the namespaces {} have such actors; name one with --namespace",
            names.join(", ")
        );
        self.namespaces.first().cloned().context(NO_SUCH_ACTOR)
    }
}

impl UnseenNames {
    fn new(selection: &RestoredRows) -> Self {
        Self {
            types: selection.types.iter().cloned().collect(),
            ids: selection.ids.iter().cloned().collect(),
        }
    }

    fn mark_seen(&mut self, row: &BackupRecord) {
        // An actor of which the backup has only idempotency keys is not replaced.
        if let BackupRecord::State { actor, .. } | BackupRecord::Reminder { actor, .. } = row
            && !is_actor_idempotency_namespace(&actor.namespace)
        {
            self.types.remove(&*actor.actor_type);
            self.ids.remove(&*actor.actor_id);
        }
    }

    /// Formats the names as command-line flags. The result is empty if there are none.
    fn flags(&self) -> String {
        let types = self.types.iter().map(|name| format!("--type {name}"));
        types
            .chain(self.ids.iter().map(|id| format!("--id {id}")))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

impl RestoredRows {
    fn is_whole(&self) -> bool {
        self.types.is_empty()
    }

    /// Builds the plan for restoring these rows from `point`.
    ///
    /// Without `--namespace`, the namespace is unknown until the backup is read. The namespace of
    /// `open` is used until then.
    fn plan(
        &self,
        point: &RestorePoint,
        at: Option<Timestamp>,
        open: Option<&OpenRestore>,
    ) -> RestorePlan {
        RestorePlan {
            manifest: point.name.clone(),
            time: point.time.as_micros(),
            at: at.map(Timestamp::as_micros),
            namespace: self
                .namespace
                .as_ref()
                .or(open.map(|open| &open.plan.namespace))
                .cloned()
                .unwrap_or_default(),
            types: self.types.iter().cloned().collect(),
            ids: self.ids.iter().cloned().collect(),
            without_reminders: self.without_reminders,
            without_topics: self.without_topics,
        }
    }

    fn contains(&self, name: &RecordName) -> bool {
        match name {
            RecordName::Reminder { .. } if self.without_reminders => false,
            RecordName::State { actor, .. }
                if self.without_topics && belongs_to_topics(&actor.namespace) =>
            {
                false
            }
            RecordName::ActorType { .. } => self.is_whole(),
            RecordName::Registry { key } => self.is_whole() || is_mark(key),
            RecordName::State { actor, .. } | RecordName::Reminder { actor, .. } => {
                let [namespace, actor_type, actor_id] = actor.primary();
                let namespace = target_namespace(namespace);
                let is_selected = !bucket::is_bucket_namespace(namespace)
                    && self
                        .namespace
                        .as_deref()
                        .is_none_or(|only| only == namespace)
                    && self
                        .types
                        .iter()
                        .any(|selected| selected.as_str() == actor_type)
                    && (self.ids.is_empty()
                        || self
                            .ids
                            .iter()
                            .any(|selected| selected.as_str() == actor_id));
                self.is_whole() || is_selected
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use callboard_machine::partition::StateValue;
    use callboard_types::ActorKey;

    use super::*;

    #[test]
    fn topics_can_be_left_out_and_an_undo_has_none() {
        let cat = ActorKey::new("default", "Cat", "tom");
        let shard = callboard_types::TopicKey::new("default", "pubsub", "orders")
            .shard(0)
            .storage_key();
        let keys = [&shard, &cat].map(callboard_types::idempotency_storage_key);
        assert_eq!(
            keys.map(|place| belongs_to_topics(&place.namespace)),
            [true, false]
        );
        let names = [shard, callboard_types::marks_storage_key(&cat), cat];
        let names = names.map(|actor| RecordName::State {
            actor,
            key: String::new(),
        });
        let kept = |rows: RestoredRows| names.each_ref().map(|name| rows.contains(name));
        assert_eq!(kept(RestoredRows::default()), [true; 3]);
        assert_eq!(
            kept(RestoredRows {
                without_topics: true,
                ..RestoredRows::default()
            }),
            [false, false, true]
        );
        let cats = RestoredRows {
            types: vec!["Cat".to_owned()],
            ..RestoredRows::default()
        };
        assert_eq!(kept(cats), [false, false, true]);
    }

    #[test]
    fn a_companion_is_restored_with_its_primary() {
        let actor = callboard_types::companion_storage_key(
            &ActorKey::new("default", "Cat", "tom"),
            "group",
            "",
        );
        let name = RecordName::State {
            actor,
            key: String::new(),
        };
        assert!(
            RestoredRows {
                without_topics: true,
                ..RestoredRows::default()
            }
            .contains(&name)
        );
        let only = |id: &str| RestoredRows {
            types: vec!["Cat".to_owned()],
            ids: vec![id.to_owned()],
            ..RestoredRows::default()
        };
        assert_eq!(
            ["tom", "felix"].map(|id| only(id).contains(&name)),
            [true, false]
        );
    }

    #[test]
    fn consumer_groups_alone_are_no_topics() {
        let shard = callboard_types::TopicKey::new("default", "pubsub", "orders")
            .shard(0)
            .storage_key();
        let (groups, cat) = (
            ShardKey::for_groups("default", "pubsub").storage_key(),
            ActorKey::new("default", "Cat", "tom"),
        );
        let mut contents = BackupContents::default();
        for (actor, has_topics) in [
            (cat.clone(), false),
            (groups, false),
            (shard, true),
            (cat, true),
        ] {
            contents.record(
                &RecordName::State {
                    actor,
                    key: String::new(),
                },
                &RestoredRows::default(),
            );
            assert_eq!(contents.has_topics, has_topics);
        }
    }

    #[test]
    fn a_cluster_is_never_overwritten_with_a_backup_that_was_guessed() {
        let (all, own) = (RestoredRows::default(), || "own".to_owned());
        let cats = RestoredRows {
            types: vec!["Cat".to_owned()],
            ..RestoredRows::default()
        };
        assert_eq!(cluster_choice(&all, true, own()), ClusterChoice::Any);
        assert_eq!(
            cluster_choice(&all, false, own()),
            ClusterChoice::Avoid(own())
        );
        assert_eq!(
            cluster_choice(&cats, false, own()),
            ClusterChoice::Prefer(own())
        );
    }

    #[test]
    fn a_name_that_the_backup_lacks_is_reported() {
        let (types, ids) = (
            ["Cat", "Dog"].map(str::to_owned).to_vec(),
            ["tom", "felics"].map(str::to_owned).to_vec(),
        );
        let mut unseen = UnseenNames::new(&RestoredRows {
            types,
            ids,
            ..RestoredRows::default()
        });
        let value = StateValue {
            value: Bytes::new(),
            expires_at: None,
            revision: 1,
        };
        let keys =
            callboard_types::idempotency_storage_key(&ActorKey::new("default", "Dog", "felics"));
        unseen.mark_seen(&BackupRecord::State {
            actor: keys,
            key: "k".to_owned(),
            value: value.clone(),
        });
        unseen.mark_seen(&BackupRecord::State {
            actor: ActorKey::new("default", "Cat", "tom"),
            key: "k".to_owned(),
            value,
        });
        assert_eq!(unseen.flags(), "--type Dog, --id felics");
        assert_eq!(UnseenNames::new(&RestoredRows::default()).flags(), "");
    }

    #[test]
    fn only_the_named_actors_are_restored() {
        let state = |namespace: &str, kind: &str, id: &str| RecordName::State {
            actor: ActorKey::new(namespace, kind, id),
            key: "k".to_owned(),
        };
        let names = [
            state("default", "Cat", "tom"),
            state("default", "Cat", "felix"),
            state("default", "Dog", "tom"),
            state("test", "Cat", "tom"),
            state(&bucket::bucket_namespace("default"), "Cat", "tom"),
            RecordName::Reminder {
                actor: ActorKey::new("default", "Cat", "tom"),
                name: "nap".to_owned(),
            },
            RecordName::Registry { key: Bytes::new() },
        ];
        let kept = |rows: &RestoredRows| {
            (0..names.len())
                .filter(|at| rows.contains(&names[*at]))
                .collect::<Vec<_>>()
        };
        let cats = RestoredRows {
            types: vec!["Cat".to_owned()],
            ..RestoredRows::default()
        };
        let tom = RestoredRows {
            ids: vec!["tom".to_owned()],
            namespace: Some("default".to_owned()),
            ..cats.clone()
        };
        assert_eq!(kept(&RestoredRows::default()), [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(
            kept(&RestoredRows {
                without_reminders: true,
                ..RestoredRows::default()
            }),
            [0, 1, 2, 3, 4, 6]
        );
        assert_eq!(kept(&cats), [0, 1, 3, 5]);
        assert_eq!(kept(&tom), [0, 5]);
    }
}
