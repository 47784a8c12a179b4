//! `import`: copies the state and reminders of data directories into a running cluster.
//!
//! ```text
//!   nacos      the configurations of Nacos
//!   foreign    Redis and JSON lines. The other parts are for directories
//!   source     a directory that no node uses, and the copy of it that is opened
//!   rows       its content, as requests
//!   progress   which requests an interrupted import has done
//! ```
//!
//! Several directories may hold replicas of the same partition if their nodes were in one cluster.
//! Only the latest replica is read: the others are missing the latest writes and still have deleted
//! values.
//!
//! An import restores whatever is missing from the cluster, even values that were deleted and
//! reminders that have fired, so it must not run twice by accident. A directory is marked once it
//! is fully imported, and an interrupted import resumes where it stopped.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use callboard_actors::protocol::convert::encode_ops;
use callboard_actors::protocol::load::LoadedActor;
use callboard_admin::client::AdminClient;
use callboard_admin::requests::GetStatus;
use callboard_base::clock;
use callboard_base::tasks::ShutdownSignal;
use callboard_machine::partition::ActorOp;
use callboard_os::signals;
use callboard_raft::PartitionReader;
use callboard_types::{ClusterId, PartitionId, PartitionMap, Timestamp, bucket};
use clap::Args;

use crate::context::{ClientContext, NodeSelector};
use crate::loader::{ImportClient, LoadMode, LoadTotals, RoundSize, assign_type};
use crate::progress_line::ProgressLine;
use crate::store_layout::{SourceKeyUses, SourceLayout};
pub use foreign::importable_rows;
use progress::{ImportProgress, RequestDigest};
use rows::{ImportBatch, batches};
use source::{ImportSource, StoreCopy};

mod foreign;
mod nacos;
mod progress;
mod rows;
mod source;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// redis://HOST:PORT/DB, a file of JSON lines (- for standard input), or the data directories
    /// of the stopped nodes of one cluster; or nacos://USER@HOST:PORT, or a zip that Nacos has
    /// exported. It is not changed
    #[arg(id = "dir", value_name = "SOURCE", required = true)]
    directories: Vec<PathBuf>,
    /// Replace what the cluster has under the same names; without this it is kept
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    foreign: foreign::ForeignArgs,
    #[command(flatten)]
    node: NodeSelector,
}

/// The cluster that receives an import, and the state of that import.
struct ImportTarget<'a> {
    client: ImportClient,
    cluster: &'a str,
    overwrite: bool,
    /// The start time of the first attempt, which a resumed import keeps.
    started_at: Timestamp,
    /// The record of completed requests, or `None` if its file cannot be written.
    progress: Option<ImportProgress>,
    totals: LoadTotals,
}

/// One round of the import: the actors that are sent in the next request.
#[derive(Default)]
struct ImportRound {
    actors: Vec<LoadedActor>,
    /// One entry per element of `actors`.
    receipts: Vec<ImportReceipt>,
    size: RoundSize,
}

/// What is recorded once the cluster has committed one element of a round.
#[derive(Clone, Copy)]
struct ImportReceipt {
    /// The digest for the progress file.
    digest: RequestDigest,
    /// Whether it adds to the actor count: it is an actor's first batch, and not of a state store.
    is_counted: bool,
}

pub async fn run(
    context: ClientContext<'_>,
    args: ImportArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = context.with_node(args.node);
    let mode = if args.overwrite {
        LoadMode::Overwrite
    } else {
        LoadMode::Keep
    };
    if let [source] = &*args.directories
        && let Some(source) = nacos::NacosSource::detect(source)
    {
        return nacos::run(&context, source, args.foreign, mode, out).await;
    }

    let password = context.env.get("REDISCLI_AUTH");
    if let Some(source) =
        foreign::ForeignSource::from_args(&args.directories, &args.foreign, password)?
    {
        return foreign::run(&context, source, args.foreign, mode, out).await;
    }

    let node = context.client()?;
    let status = node.request(GetStatus {}).await?;
    let cluster = status
        .cluster
        .as_deref()
        .context("the node has no cluster yet: try again soon")?;

    let sources = lock_sources(&args.directories)?;
    if !args.overwrite && sources.values().all(|source| source.is_imported(cluster)) {
        writeln!(
            out,
            "The cluster has all of it already. --overwrite brings everything back as it was there."
        )?;
        return Ok(0);
    }

    let now = clock::wall();
    let progress = sources
        .values()
        .next()
        .and_then(|source| open_progress(source, now));
    let started_at = progress
        .as_ref()
        .map_or(now, |progress| progress.started_at);
    let client = ImportClient::new(node);
    let totals = LoadTotals::default();
    let mut target = ImportTarget {
        client,
        cluster,
        overwrite: args.overwrite,
        started_at,
        progress,
        totals,
    };

    let mut copies = Vec::new();
    let result = import_sources(&context, &mut target, sources.values(), &mut copies, out).await;
    for copy in copies {
        copy.close().await;
    }
    result?;

    mark_imported(&sources, cluster);
    if let Some(progress) = target.progress
        && let Err(error) = progress.remove()
    {
        print_note(format_args!(
            "The list of what is imported cannot be removed: {error}"
        ));
    }

    writeln!(out, "Read {}.\n", target.totals)?;
    target.totals.print(out)?;
    Ok(0)
}

/// Locks each directory as a source, only once even if several paths lead to it.
fn lock_sources(directories: &[PathBuf]) -> anyhow::Result<BTreeMap<PathBuf, ImportSource>> {
    let mut sources: BTreeMap<PathBuf, ImportSource> = BTreeMap::new();
    for directory in directories {
        let path = directory
            .canonicalize()
            .unwrap_or_else(|_| directory.clone());
        if let Entry::Vacant(entry) = sources.entry(path) {
            entry.insert(ImportSource::lock(directory)?);
        }
    }
    Ok(sources)
}

/// Marks each source as imported into `cluster`. A failure only prints a warning.
fn mark_imported(sources: &BTreeMap<PathBuf, ImportSource>, cluster: &str) {
    for source in sources.values() {
        if let Err(error) = source.mark_imported(cluster) {
            print_note(format_args!(
                "{} cannot be marked as imported: {error}. Nodes will keep logging that it can \
                 be imported. Another import would bring back what the cluster has deleted since",
                source.path.display()
            ));
        }
    }
}

/// Opens the progress file of `source`. If that fails, warns and returns `None`.
fn open_progress(source: &ImportSource, now: Timestamp) -> Option<ImportProgress> {
    match ImportProgress::open(&source.path, now) {
        Ok(progress) => {
            if progress.is_resumed() {
                let path = progress.path().display();
                print_note(format_args!(
                    "Continuing the import that was interrupted. To begin again, remove {path}"
                ));
            }
            Some(progress)
        }
        Err(error) => {
            let path = source.path.display();
            print_note(format_args!(
                "If this import is interrupted, it cannot be continued: {path}: {error}"
            ));
            None
        }
    }
}

/// Opens a copy of each directory and imports the rows, until the user interrupts it.
async fn import_sources(
    context: &ClientContext<'_>,
    target: &mut ImportTarget<'_>,
    sources: impl Iterator<Item = &ImportSource>,
    copies: &mut Vec<StoreCopy>,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    // From now on a signal does not end the process, so that the copies can be removed.
    let shutdown = ShutdownSignal::default();
    let _signals = signals::watch(&shutdown)?;

    let mut latest = LatestReplicas::default();
    for source in sources {
        let copy = source.open().await?;
        let should_import = target.overwrite || !source.is_imported(target.cluster);
        latest.add(&copy, should_import);
        copies.push(copy);
        anyhow::ensure!(!shutdown.graceful.is_cancelled(), "interrupted");
    }
    latest.print_missing();

    // Check all layouts first, so that a conflict stops the import before it writes anything.
    let partitions = latest.readers();
    let mut key_uses = SourceKeyUses::default();
    for batch in partitions
        .iter()
        .flat_map(|reader| batches(reader.clone(), target.started_at))
    {
        anyhow::ensure!(!shutdown.graceful.is_cancelled(), "interrupted");
        let batch = batch.context("read the copy of the store")?;
        if let Some(ActorOp::Upsert { key, value, .. }) = batch.ops.first() {
            key_uses.add_row(&batch.actor, key, value)?;
        }
        check_layout(context, batch).await?;
    }
    key_uses.claim(context).await?;
    key_uses.print_unmarked(out)?;
    let states: Vec<_> = copies.iter().map(StoreCopy::cluster_state).collect();
    let types: BTreeMap<_, _> = states.iter().flat_map(|state| &state.types).collect();
    for ((namespace, actor_type), app) in types {
        assign_type(&context.client()?, namespace, actor_type, app).await?;
    }

    let imported = tokio::select! {
        biased;
        () = shutdown.graceful.cancelled() => Err(anyhow::anyhow!("interrupted")),
        imported = target.import(partitions) => imported,
    };
    imported.with_context(|| {
        format!(
            "stopped after {}; run the same command again to continue",
            target.totals
        )
    })
}

/// Fails if the batch belongs to a state store whose layout (`partitionBy`) conflicts with the
/// cluster's.
async fn check_layout(context: &ClientContext<'_>, batch: ImportBatch) -> anyhow::Result<()> {
    // Yield, so that the task that watches for signals can run.
    tokio::task::consume_budget().await;

    if batch.is_first
        && let Some(ActorOp::Upsert { key, .. }) = batch.ops.first()
        && let Some(layout) = SourceLayout::from_row(&batch.actor, key)
        && !layout.fits(context).await?
    {
        return Err(layout.conflict());
    }
    Ok(())
}

/// Prints to stderr. Errors are ignored.
fn print_note(text: impl Display) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// The latest replica of each partition.
#[derive(Default)]
struct LatestReplicas {
    replicas: BTreeMap<(ClusterId, PartitionId), SourceReplica>,
    /// The largest partition map that any store of each cluster knows of.
    partition_maps: BTreeMap<ClusterId, PartitionMap>,
}

/// One replica of a partition in a source directory.
struct SourceReplica {
    position: SourcePosition,
    reader: PartitionReader,
    should_import: bool,
}

/// How recent a replica is: the recovery generation of its cluster, and the revision of its last
/// entry.
type SourcePosition = (u64, u64);

impl LatestReplicas {
    /// Adds the partitions of a store copy. If `should_import` is false, its partitions are only
    /// compared with others and not imported.
    fn add(&mut self, copy: &StoreCopy, should_import: bool) {
        let state = copy.cluster_state();
        let cluster = state.cluster.unwrap_or(ClusterId(0));
        let map = self
            .partition_maps
            .entry(cluster)
            .or_insert_with(|| state.partition_map());
        *map = map.with_count(map.count().max(state.partition_map().count()));

        for partition in copy.partitions() {
            *map = map.with_count(map.count().max(partition.id().0 + 1));
            let reader = partition.reader();
            let position = (
                state.recovery_generation,
                reader.revision().unwrap_or_default(),
            );

            let key = (cluster, partition.id());
            let is_newer = self
                .replicas
                .get(&key)
                .is_none_or(|latest| latest.position < position);
            if is_newer {
                let replica = SourceReplica {
                    position,
                    reader,
                    should_import,
                };
                self.replicas.insert(key, replica);
            }
        }
    }

    fn print_missing(&self) {
        for (cluster, map) in &self.partition_maps {
            let partitions = map.count();
            let found = self.replicas.keys().filter(|(id, _)| id == cluster).count();
            if found < partitions as usize {
                print_note(format_args!(
                    "Note: {found} of the {partitions} partitions of a cluster are there; the \
                     others are in the data directories of its other nodes."
                ));
            }
        }
    }

    /// Returns a reader for each partition to import.
    fn readers(self) -> Vec<PartitionReader> {
        self.replicas
            .iter()
            .filter(|(_, replica)| replica.should_import)
            .map(|(&(cluster, partition), replica)| {
                self.without_child_rows(cluster, partition, &replica.reader)
            })
            .collect()
    }

    /// Narrows `reader` to the rows that its partition kept after its splits.
    ///
    /// A replica from before a split also has stale rows of the children. These are imported only
    /// if no child is among the sources.
    fn without_child_rows(
        &self,
        cluster: ClusterId,
        partition: PartitionId,
        reader: &PartitionReader,
    ) -> PartitionReader {
        let Some(map) = self.partition_maps.get(&cluster) else {
            return reader.clone();
        };

        let is_child = |child| {
            map.parent_range(child)
                .is_some_and(|parent| parent.partition == partition)
        };
        let last_child = self
            .replicas
            .keys()
            .copied()
            .filter(|(id, child)| *id == cluster && is_child(*child))
            .map(|(_, child)| child)
            .max();

        let Some(split_range) = last_child.and_then(|child| map.parent_range(child)) else {
            return reader.clone();
        };
        let kept_half = split_range.halves()[0];
        reader.within(kept_half)
    }
}

impl ImportTarget<'_> {
    /// Sends the rows of all partitions that no earlier run has sent.
    async fn import(&mut self, partitions: Vec<PartitionReader>) -> anyhow::Result<()> {
        let revisions: Result<Vec<u64>, _> =
            partitions.iter().map(PartitionReader::revision).collect();
        let max_revision = revisions
            .context("read the copy of the store")?
            .into_iter()
            .max();
        self.client
            .raise_revisions(max_revision.unwrap_or_default())
            .await?;

        let mut round = ImportRound::default();
        let mut line = ProgressLine::new();
        let count = partitions.len();
        for (done, reader) in partitions.into_iter().enumerate() {
            for batch in batches(reader, self.started_at) {
                let ImportBatch {
                    actor,
                    is_first,
                    ops,
                } = batch.context("read the copy of the store")?;

                // The time must be the same in each run, since the digest covers it.
                let digest = progress::digest(
                    self.cluster,
                    self.overwrite,
                    &encode_ops(&actor, self.started_at, &ops),
                );
                if self
                    .progress
                    .as_ref()
                    .is_some_and(|progress| progress.contains(digest))
                {
                    continue;
                }

                for op in &ops {
                    round.size.add(&actor, op);
                }
                let is_counted = is_first && !bucket::is_bucket_namespace(&actor.namespace);
                round.receipts.push(ImportReceipt { digest, is_counted });
                round.actors.push(LoadedActor { actor, ops });

                if round.size.is_full() {
                    self.send(std::mem::take(&mut round)).await?;
                    line.show(
                        "Importing",
                        done as f64 / count as f64,
                        &self.totals.to_string(),
                    );
                }
            }
        }

        self.send(round).await
    }

    /// Sends one round, and records each committed part in the progress file.
    async fn send(
        &mut self,
        ImportRound {
            actors, receipts, ..
        }: ImportRound,
    ) -> anyhow::Result<()> {
        let progress = &mut self.progress;
        let mut actor_count = 0;
        let on_commit = |index: usize| {
            let ImportReceipt { digest, is_counted } = receipts[index];
            if is_counted {
                actor_count += 1;
            }
            if let Some(file) = progress.as_mut()
                && let Err(error) = file.add(digest)
            {
                print_note(format_args!(
                    "If this import is interrupted, parts of it will be done again: {error}"
                ));
                *progress = None;
            }
        };

        let result = self
            .client
            .load(&actors, self.overwrite, &mut self.totals, on_commit)
            .await;
        self.totals.actors += actor_count;
        result
    }
}
