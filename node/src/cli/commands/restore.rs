//! `restore`: brings a backup into a running cluster, or only some actors of it.
//!
//! 1. Ask the cluster what it has. A whole backup needs an empty one, `--overwrite`, or the mark of the same restore.
//! 2. Read and check the whole backup. Until here nothing is written.
//! 3. Raise the revisions, so that no ETag and no token of a lock is given out a second time.
//! 4. Give the rows to the loader, which keeps a mark of its progress in the cluster.
//!
//! The fencing tokens of activations need no such step: each contains the id of its cluster.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use callboard_admin::restore::{RestoreMark, RestoreTarget};
use callboard_backup::{
    BackupChoice, BackupRecord, BackupStore, ClusterChoice, FoldedRows, RecordName, RestorePoint, time_text,
};
use callboard_engine::placement::bucket;
use callboard_types::{Timestamp, is_of_topics, target_namespace};
use chrono::DateTime;
use clap::Args;
use parking_lot::Mutex;

use super::backups::{BackupPlaceArgs, size};
use super::loader::{ImportClient, LoadMode, LoadTotals, RowLoader, parsed};
use super::progress_line::ProgressLine;
use super::{ClientContext, NodeSelector, printable};

/// The progress is shown again after this many rows.
const SHOWN_EVERY: usize = 256;
/// Ends the sequence of a restore that leaves out the rows of pub/sub.
const WITHOUT_TOPICS: &str = " without topics";
const NO_SUCH_ACTOR: &str = "the backup has no such actor at that moment; no actor was changed";

#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    place: BackupPlaceArgs,
    /// Restore this moment, such as 2026-03-01T14:30:00Z; without this the latest one
    #[arg(long, value_name = "TIME", value_parser = moment)]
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
    /// Only actors of this type, also while the cluster serves; each becomes as it was. Can be repeated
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

/// What a restore may do with the cluster.
#[derive(Debug, PartialEq, Eq)]
enum RestoreStart {
    /// It leaves out this many steps, which an interrupted run has taken.
    After(u64),
    /// The cluster has this kind of data.
    HasData(String),
    /// The cluster has a part of another restore, of this moment.
    HasOther(Timestamp),
}

/// The values of `--type` and `--id` of which no row has come yet.
struct UnseenNames {
    types: BTreeSet<String>,
    ids: BTreeSet<String>,
}

pub async fn run(context: ClientContext<'_>, args: RestoreArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    let RestoreArgs { place, at, rows: mut wanted, overwrite, node } = args;
    let context = context.at(node);
    let (store, endpoint) = (place.open(context.env)?, context.endpoint()?);
    let client = ImportClient::new(endpoint.clone(), context.token());
    let mut target = ask_target(&client).await?;
    let keeps_own_topics = wanted.is_whole() && keeps_topics(&target, overwrite);
    wanted.without_topics |= keeps_own_topics;
    if overwrite {
        target.mark = None;
    }
    let (point, mut mark) = choose(&store, at, &wanted, overwrite, &target).await?;
    let is_guarded = wanted.is_whole() && !overwrite;
    if is_guarded {
        check_start(&target, &mark)?;
    }
    let (id, time) = (&point.summary.id, time_text(point.time));
    writeln!(out, "Backup {id} of cluster {}, as of {time}.", printable(&point.summary.origin.cluster_name))?;
    for note in &point.notes {
        writeln!(out, "{note}")?;
    }
    if at.is_some_and(|at| at > point.time) {
        writeln!(out, "The backup ends before the moment of --at.")?;
    }
    if wanted.is_whole() && !point.summary.origin.has_secrets {
        writeln!(out, "It was made without a key, so it has no secrets. See `callboard help backup-restore`.")?;
    }
    if keeps_own_topics {
        writeln!(out, "The topics of the cluster stay as they are: no events and no cursors are restored.")?;
    }

    let rows = read(&store, &point, &wanted).await?;
    if is_guarded {
        // Reading may have taken long.
        mark.steps = check_start(&ask_target(&client).await?, &mark)?;
    }
    if mark.steps > 0 {
        writeln!(out, "Continuing the restore that was interrupted.")?;
    }
    let known = point.summary.highest.max(u64::try_from(point.summary.last_cut.as_micros()).unwrap_or_default());
    client.ask("PUT", "restore/floor", known.to_string().into()).await?.ok().context("raise the revisions")?;
    let mut loader = RowLoader::new(endpoint, context.token(), LoadMode::Replace);
    if wanted.is_whole() {
        loader.keep_mark(mark).await?;
    }
    let mut unseen = UnseenNames::of(&wanted);
    let loaded = load(rows, loader, &mut unseen).await;
    let totals = loaded.context("the restore is not complete; run the same command again")?;
    // The backup may only have the deletion of an actor.
    ensure!(wanted.is_whole() || totals.actors + totals.of_actors.reminders.written > 0, "{NO_SUCH_ACTOR}");
    writeln!(out, "Restored {}.", summary(&totals))?;
    if !wanted.is_whole() && wanted.ids.is_empty() {
        writeln!(out, "Actors that had no keys and no reminders at that moment are not changed, and not deleted.")?;
    }
    let lacking = unseen.flags();
    ensure!(lacking.is_empty(), "the backup has nothing of {lacking} at that moment; only the others are restored");
    Ok(0)
}

fn moment(text: &str) -> Result<Timestamp, String> {
    let time = DateTime::parse_from_rfc3339(text).map_err(|_| "write it with its zone, as 2026-03-01T14:30:00Z")?;
    Ok(Timestamp::from_micros(time.timestamp_micros()))
}

async fn ask_target(client: &ImportClient) -> anyhow::Result<RestoreTarget> {
    parsed(client.ask("POST", "restore/target", Bytes::new()).await?)
}

/// Whose backup is meant, if the URL has those of several clusters. `own` is the id of the target.
fn cluster_choice(wanted: &RestoredRows, overwrite: bool, own: String) -> ClusterChoice {
    match (wanted.is_whole(), overwrite) {
        // A mistake is undone from the cluster's own backup.
        (false, _) => ClusterChoice::Prefer(own),
        // A new cluster may already back itself up to the same URL.
        (true, false) => ClusterChoice::Avoid(own),
        // The user may mean the cluster's own backup or that of its predecessor, and a wrong guess destroys data.
        (true, true) => ClusterChoice::Any,
    }
}

/// What to restore, and the mark of that restore before its first step.
async fn choose(
    store: &BackupStore,
    at: Option<Timestamp>,
    wanted: &RestoredRows,
    overwrite: bool,
    target: &RestoreTarget,
) -> anyhow::Result<(RestorePoint, RestoreMark)> {
    let cluster = cluster_choice(wanted, overwrite, target.cluster.clone());
    let (mut point, mut chosen_at) = (store.choose(BackupChoice { at, cluster }).await?, at);
    let (at, without_reminders) = (at.map(Timestamp::as_micros), wanted.without_reminders);
    // The backup may have grown since the interruption. The rest must be of the same moment as the beginning.
    if let Some(mark) = target.mark.as_ref().filter(|mark| wanted.is_whole() && mark.at == at)
        && mark.origin == point.summary.origin.cluster
        && mark.time != point.time.as_micros()
    {
        let (then, cluster) = (Some(Timestamp::from_micros(mark.time)), ClusterChoice::Prefer(mark.origin.clone()));
        if let Ok(earlier) = store.choose(BackupChoice { at: then, cluster }).await {
            (point, chosen_at) = (earlier, then);
        }
    }
    let version = env!("CARGO_PKG_VERSION");
    let suffix = if wanted.without_topics { WITHOUT_TOPICS } else { "" };
    let sequence = format!("{version} {} {:?}{suffix}", point.name, chosen_at.map(Timestamp::as_micros));
    let (origin, time) = (point.summary.origin.cluster.clone(), point.time.as_micros());
    Ok((point, RestoreMark { origin, time, at, without_reminders, sequence, steps: 0 }))
}

/// The rule "a restore never puts the positions of a shard back". Otherwise a position would be given out twice, and an
/// actor would take a later event for one that it has seen.
fn keeps_topics(target: &RestoreTarget, overwrite: bool) -> bool {
    let has_begun_without = target.mark.as_ref().is_some_and(|mark| mark.sequence.ends_with(WITHOUT_TOPICS));
    target.has_topics && (overwrite || has_begun_without)
}

/// The rule "a whole backup goes only into an empty cluster, or into one that has a beginning of the same restore".
fn start_of(target: &RestoreTarget, own: &RestoreMark) -> RestoreStart {
    let is_same = |mark: &RestoreMark| {
        (&mark.origin, mark.time, mark.without_reminders) == (&own.origin, own.time, own.without_reminders)
    };
    match (&target.mark, &target.data) {
        (Some(mark), _) if is_same(mark) => {
            RestoreStart::After(if mark.sequence == own.sequence { mark.steps } else { 0 })
        }
        (_, None) => RestoreStart::After(0),
        (Some(mark), Some(_)) => RestoreStart::HasOther(Timestamp::from_micros(mark.time)),
        (None, Some(data)) => RestoreStart::HasData(data.clone()),
    }
}

/// How many steps the restore leaves out, if it may start.
fn check_start(target: &RestoreTarget, own: &RestoreMark) -> anyhow::Result<u64> {
    match start_of(target, own) {
        RestoreStart::After(steps) => Ok(steps),
        RestoreStart::HasData(data) => bail!(
            "the cluster is not empty: it has {data}. Nothing was changed. Restore into a new cluster, restore only \
             some actors with --type, or replace what the backup has with --overwrite"
        ),
        RestoreStart::HasOther(time) => bail!(
            "the cluster is not empty: another restore, of the moment {}, was interrupted. Nothing was changed. Repeat \
             that command, or replace what this backup has with --overwrite",
            time_text(time)
        ),
    }
}

/// Reads and checks the whole backup.
async fn read(store: &BackupStore, point: &RestorePoint, wanted: &RestoredRows) -> anyhow::Result<FoldedRows> {
    let namespaces = Arc::new(Mutex::new(BTreeSet::new()));
    let (found, rows) = (namespaces.clone(), wanted.clone());
    let keep = move |name: &RecordName| {
        let is_kept = rows.has(name);
        if let RecordName::State { actor, .. } | RecordName::Reminder { actor, .. } = name
            && is_kept
            && !rows.is_whole()
        {
            found.lock().insert(target_namespace(&actor.namespace).to_owned());
        }
        is_kept
    };
    let (mut line, all) = (ProgressLine::new(), point.summary.bytes);
    let progress = move |done: u64| line.show("Reading", done as f64 / all.max(1) as f64, &size(done));
    let rows = store.fold(point, &std::env::temp_dir(), keep, progress).await.context("nothing was changed")?;
    let namespaces: Vec<String> = namespaces.lock().iter().map(|name| printable(name)).collect();
    ensure!(wanted.is_whole() || !namespaces.is_empty(), "{NO_SUCH_ACTOR}");
    let names = namespaces.join(", ");
    ensure!(namespaces.len() < 2, "the namespaces {names} have such actors; name one with --namespace");
    Ok(rows)
}

async fn load(mut rows: FoldedRows, mut loader: RowLoader, unseen: &mut UnseenNames) -> anyhow::Result<LoadTotals> {
    let mut line = ProgressLine::new();
    for done in 0_usize.. {
        // This blocks on files. The command has nothing else to do meanwhile.
        let Some(row) = rows.next() else { break };
        let row = row?;
        unseen.see(&row);
        loader.push(row).await?;
        if done.is_multiple_of(SHOWN_EVERY) {
            line.show("Restoring", rows.fraction(), &loader.totals().to_string());
        }
    }
    loader.finish_showing(|fraction| line.show("Restoring reminders and the registry", fraction, "")).await
}

fn summary(totals: &LoadTotals) -> String {
    let reminders = totals.of_actors.reminders.written + totals.of_actors.reminders.same;
    format!("{totals}, {reminders} reminders and jobs, and {} rows of the registry", totals.registry)
}

impl UnseenNames {
    fn of(wanted: &RestoredRows) -> Self {
        Self { types: wanted.types.iter().cloned().collect(), ids: wanted.ids.iter().cloned().collect() }
    }

    fn see(&mut self, row: &BackupRecord) {
        if let BackupRecord::State { actor, .. } | BackupRecord::Reminder { actor, .. } = row {
            self.types.remove(&*actor.actor_type);
            self.ids.remove(&*actor.actor_id);
        }
    }

    /// The names with their flags. Empty if there are none.
    fn flags(&self) -> String {
        let types = self.types.iter().map(|name| format!("--type {name}"));
        types.chain(self.ids.iter().map(|id| format!("--id {id}"))).collect::<Vec<_>>().join(", ")
    }
}

impl RestoredRows {
    fn is_whole(&self) -> bool {
        self.types.is_empty()
    }

    fn has(&self, name: &RecordName) -> bool {
        match name {
            RecordName::Reminder { .. } if self.without_reminders => false,
            RecordName::State { actor, .. }
                if self.without_topics && is_of_topics(target_namespace(&actor.namespace)) =>
            {
                false
            }
            RecordName::ActorType { .. } | RecordName::Registry { .. } => self.is_whole(),
            RecordName::State { actor, .. } | RecordName::Reminder { actor, .. } => {
                let namespace = target_namespace(&actor.namespace);
                let is_named = !bucket::is_of_buckets(namespace)
                    && self.namespace.as_deref().is_none_or(|only| only == namespace)
                    && self.types.iter().any(|one| one.as_str() == &*actor.actor_type)
                    && (self.ids.is_empty() || self.ids.iter().any(|one| one.as_str() == &*actor.actor_id));
                self.is_whole() || is_named
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::StateValue;
    use callboard_types::ActorKey;

    use super::*;

    #[test]
    fn a_cluster_with_data_takes_only_the_rest_of_the_same_restore() {
        let (origin, sequence) = ("old".to_owned(), "s".to_owned());
        let own = RestoreMark { origin, time: 5, at: None, without_reminders: false, sequence, steps: 0 };
        let half = RestoreMark { steps: 7, ..own.clone() };
        let other = |time| RestoreStart::HasOther(Timestamp::from_micros(time));
        for (data, mark, start) in [
            (None, None, RestoreStart::After(0)),
            (Some("state"), None, RestoreStart::HasData("state".to_owned())),
            (Some("state"), Some(half.clone()), RestoreStart::After(7)),
            (Some("state"), Some(RestoreMark { sequence: "t".to_owned(), ..half.clone() }), RestoreStart::After(0)),
            (Some("state"), Some(RestoreMark { time: 6, ..half.clone() }), other(6)),
            (Some("state"), Some(RestoreMark { origin: "third".to_owned(), ..half.clone() }), other(5)),
            (Some("state"), Some(RestoreMark { without_reminders: true, ..half.clone() }), other(5)),
            (None, Some(RestoreMark { time: 6, ..half.clone() }), RestoreStart::After(0)),
        ] {
            let data = data.map(str::to_owned);
            let target = RestoreTarget { cluster: "new".to_owned(), data, mark, has_topics: false };
            assert_eq!(start_of(&target, &own), start, "{target:?}");
        }
    }

    #[test]
    fn a_cluster_that_has_events_keeps_its_topics() {
        let mark = |sequence: &str| {
            let (origin, sequence) = (String::new(), sequence.to_owned());
            Some(RestoreMark { origin, time: 5, at: None, without_reminders: false, sequence, steps: 7 })
        };
        for (has_topics, overwrite, mark, keeps) in [
            (false, true, None, false),
            (true, true, None, true),
            (true, false, mark("s"), false),
            (true, false, mark(WITHOUT_TOPICS), true),
        ] {
            let target = RestoreTarget { cluster: String::new(), data: None, mark, has_topics };
            assert_eq!(keeps_topics(&target, overwrite), keeps, "{target:?}");
        }
        let cat = ActorKey::new("default", "Cat", "tom");
        let shard = callboard_types::TopicKey::new("default", "pubsub", "orders").shard(0).place();
        let names = [shard, callboard_types::marks_place(&cat), cat];
        let names = names.map(|actor| RecordName::State { actor, key: String::new() });
        let kept = |rows: RestoredRows| names.each_ref().map(|name| rows.has(name));
        assert_eq!(kept(RestoredRows::default()), [true; 3]);
        assert_eq!(kept(RestoredRows { without_topics: true, ..RestoredRows::default() }), [false, false, true]);
        let cats = RestoredRows { types: vec!["Cat".to_owned()], ..RestoredRows::default() };
        assert_eq!(kept(cats), [false, false, true]);
    }

    #[test]
    fn a_cluster_is_never_overwritten_with_a_backup_that_was_guessed() {
        let (all, own) = (RestoredRows::default(), || "own".to_owned());
        let cats = RestoredRows { types: vec!["Cat".to_owned()], ..RestoredRows::default() };
        assert_eq!(cluster_choice(&all, true, own()), ClusterChoice::Any);
        assert_eq!(cluster_choice(&all, false, own()), ClusterChoice::Avoid(own()));
        assert_eq!(cluster_choice(&cats, false, own()), ClusterChoice::Prefer(own()));
    }

    #[test]
    fn a_name_that_the_backup_lacks_is_reported() {
        let (types, ids) = (["Cat", "Dog"].map(str::to_owned).to_vec(), ["tom", "felics"].map(str::to_owned).to_vec());
        let mut unseen = UnseenNames::of(&RestoredRows { types, ids, ..RestoredRows::default() });
        let value = StateValue { value: Bytes::new(), expires_at: None, revision: 1 };
        unseen.see(&BackupRecord::State { actor: ActorKey::new("default", "Cat", "tom"), key: "k".to_owned(), value });
        assert_eq!(unseen.flags(), "--type Dog, --id felics");
        assert_eq!(UnseenNames::of(&RestoredRows::default()).flags(), "");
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
            state(&bucket::namespace_of("default"), "Cat", "tom"),
            RecordName::Reminder { actor: ActorKey::new("default", "Cat", "tom"), name: "nap".to_owned() },
            RecordName::Registry { key: Bytes::new() },
        ];
        let kept = |rows: &RestoredRows| (0..names.len()).filter(|at| rows.has(&names[*at])).collect::<Vec<_>>();
        let cats = RestoredRows { types: vec!["Cat".to_owned()], ..RestoredRows::default() };
        let tom = RestoredRows { ids: vec!["tom".to_owned()], namespace: Some("default".to_owned()), ..cats.clone() };
        assert_eq!(kept(&RestoredRows::default()), [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(kept(&RestoredRows { without_reminders: true, ..RestoredRows::default() }), [0, 1, 2, 3, 4, 6]);
        assert_eq!(kept(&cats), [0, 1, 3, 5]);
        assert_eq!(kept(&tom), [0, 5]);
    }
}
