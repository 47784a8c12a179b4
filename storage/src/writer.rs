//! The group-commit writer: one thread that writes and syncs for all groups of the node.
//!
//! A sync takes as long for one write as for a thousand. So the thread takes all writes that have
//! arrived during the last sync, up to a limit, and commits them as one batch. Under load it waits
//! for more first ([`GatherPolicy`]). Votes, truncations and purges use the same queue as appends,
//! so no write overtakes another.
//!
//! **A failed commit ends the process.** This happens only here. After a failed sync it is unknown
//! which data is on disk. A second sync may succeed although the data of the first one is lost. So
//! the writer does not retry, does not write the rest of the queue, and calls no `done` before the
//! process ends. A test passes its own [`OnFatal`], and then the writer rejects all later writes.
//!
//! Invariants: a write's callback `done` is called exactly once per submission, and in the order of
//! submission for writes that reach the disk. The bytes in the queue and in the current batch never
//! exceed the limit. The writer has no priorities and does not interpret entries.
//!
//! Sources: for group commit, DeWitt et al., "Implementation Techniques for Main Memory Database
//! Systems", 1984; for why a failed sync is not repeated, Rebello et al., "Can Applications Recover
//! from fsync Failures?", 2020.

mod gather;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use callboard_types::GroupId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::gather::GatherPolicy;
use crate::sync_times::{SyncTimer, SyncTimes};
use crate::{Error, LogDb, LogWrite};

/// Limits of the writer.
#[derive(Debug, Clone)]
pub struct WriterConfig {
    /// The maximum bytes that wait or are being written. Further submissions wait.
    pub max_queued_bytes: usize,
    /// The maximum bytes of one batch.
    pub max_batch_bytes: usize,
}

impl Default for WriterConfig {
    fn default() -> Self {
        Self {
            max_queued_bytes: 64 << 20,
            max_batch_bytes: 2 << 20,
        }
    }
}

/// The maximum number of writes of one batch. Limits the time until the first `done` is called.
const MAX_BATCH_WRITES: usize = 4_096;

/// Counters since the start.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriterStats {
    /// Committed batches: each has one sync.
    pub syncs: u64,
    /// Submitted writes in these batches. Divided by `syncs`, it shows how much the batching saves.
    pub writes: u64,
    /// Log entries in these writes.
    pub entries: u64,
    /// The payload bytes of these writes, plus 64 bytes for each write and each entry.
    pub bytes: u64,
    /// Total time of the synced commits, in microseconds.
    pub sync_micros: u64,
}

/// Called on the writer's thread when the write is on disk, in the order of submission. Must be
/// quick, because the next batch waits for it.
pub type CommitCallback = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Called on the writer's thread with the error of a failed commit. The default does not return.
pub type OnFatal = Box<dyn FnOnce(&Error) + Send>;

/// Handle of the writer's thread. Clones share it. The thread ends with [`LogWriter::shutdown`], or
/// after the last handle was dropped and the queue is written.
#[derive(Clone)]
pub struct LogWriter {
    shared: Arc<WriterShared>,
    queue: mpsc::Sender<WriterMessage>,
}

struct WriterShared {
    /// Bytes that may still be queued. Closed when the writer accepts no more writes.
    free_bytes: Arc<Semaphore>,
    capacity: usize,
    stats: Stats,
    timer: Mutex<SyncTimer>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct Stats {
    syncs: AtomicU64,
    writes: AtomicU64,
    entries: AtomicU64,
    bytes: AtomicU64,
    sync_micros: AtomicU64,
}

enum WriterMessage {
    Job(WriteJob),
    /// End after all earlier writes.
    End,
}

struct WriteJob {
    group: GroupId,
    write: LogWrite,
    bytes: usize,
    response: CommitResponse,
    permit: OwnedSemaphorePermit,
}

/// Calls `done` once: with the outcome, or with [`Error::Stopped`] if this is dropped before.
struct CommitResponse(Option<CommitCallback>);

impl CommitResponse {
    fn send(mut self, outcome: Result<(), Error>) {
        if let Some(done) = self.0.take() {
            done(outcome);
        }
    }
}

impl Drop for CommitResponse {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(Error::Stopped));
        }
    }
}

impl LogWriter {
    /// Starts the thread. If a commit fails, it prints the reason and aborts the process.
    ///
    /// # Errors
    ///
    /// [`Error::Io`]: the operating system has refused the thread.
    pub fn start(db: Arc<dyn LogDb>, config: WriterConfig) -> Result<Self, Error> {
        Self::start_with(db, config, Box::new(abort))
    }

    /// Starts the thread like [`LogWriter::start`], but a failed commit calls `on_fatal`. For
    /// tests, which must survive it.
    ///
    /// # Errors
    ///
    /// [`Error::Io`]: the operating system has refused the thread.
    pub fn start_with(
        db: Arc<dyn LogDb>,
        config: WriterConfig,
        on_fatal: OnFatal,
    ) -> Result<Self, Error> {
        let (writer, committer) = Self::without_thread(db, config);
        let thread = std::thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || committer.run(on_fatal))
            .map_err(|error| Error::io("start the log writer's thread", error))?;

        *writer.shared.thread.lock() = Some(thread);
        Ok(writer)
    }

    /// Creates a writer, and the committer that the caller must drive.
    pub(crate) fn without_thread(db: Arc<dyn LogDb>, config: WriterConfig) -> (Self, LogCommitter) {
        // A permit counts a byte, and one call acquires at most u32::MAX of them.
        let capacity = config
            .max_queued_bytes
            .clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));

        let (queue, jobs) = mpsc::channel();
        let shared = Arc::new(WriterShared {
            free_bytes: Arc::new(Semaphore::new(capacity)),
            capacity,
            stats: Stats::default(),
            timer: Mutex::default(),
            thread: Mutex::new(None),
        });

        let committer = LogCommitter {
            db,
            jobs,
            shared: shared.clone(),
            max_batch_bytes: config.max_batch_bytes,
        };
        (Self { shared, queue }, committer)
    }

    /// Queues a write after all earlier ones. Waits while the queue is full. `done` is always
    /// called exactly once. It gets [`Error::Stopped`] if the writer has ended, or if this future
    /// is dropped before the write is queued.
    pub async fn submit(&self, group: GroupId, write: LogWrite, done: CommitCallback) {
        let response = CommitResponse(Some(done));
        let bytes = write.cost();
        // A write that is larger than the whole queue takes all permits. It could never get more.
        let permits = u32::try_from(bytes.min(self.shared.capacity)).expect("the capacity fits");
        let Ok(permit) = self
            .shared
            .free_bytes
            .clone()
            .acquire_many_owned(permits)
            .await
        else {
            // The writer has stopped. Dropping `response` calls `done` with the error.
            return;
        };

        // If the channel is closed, `send` returns the job. Dropping it calls `done` with an error.
        drop(self.queue.send(WriterMessage::Job(WriteJob {
            group,
            write,
            bytes,
            response,
            permit,
        })));
    }

    /// Queues a write like [`LogWriter::submit`], and waits until the write is on disk.
    ///
    /// # Errors
    ///
    /// [`Error::Stopped`]: the writer has ended. If it ended by a failed commit, the write may be
    /// on disk.
    pub async fn write(&self, group: GroupId, write: LogWrite) -> Result<(), Error> {
        let (sender, outcome) = oneshot::channel();
        // If the caller has stopped waiting, the receiver is dropped. The write is done anyway.
        let done = Box::new(move |result| drop(sender.send(result)));
        self.submit(group, write, done).await;
        outcome.await.unwrap_or(Err(Error::Stopped))
    }

    /// Returns the writer's counters. Each is read by itself, so they may differ by one batch.
    pub fn stats(&self) -> WriterStats {
        let Stats {
            syncs,
            writes,
            entries,
            bytes,
            sync_micros,
        } = &self.shared.stats;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        WriterStats {
            syncs: read(syncs),
            writes: read(writes),
            entries: read(entries),
            bytes: read(bytes),
            sync_micros: read(sync_micros),
        }
    }

    /// How long the syncs take. This does not wait for the disk.
    pub fn sync_times(&self) -> SyncTimes {
        self.shared.timer.lock().times(Instant::now())
    }

    /// Accepts no more writes, writes the queue, calls the remaining `done`s and joins the thread.
    /// Blocks. Further calls return at once. Must not be called from a `done`.
    pub fn shutdown(&self) {
        self.shared.free_bytes.close();
        // If the channel is closed, the thread has already ended.
        drop(self.queue.send(WriterMessage::End));

        let thread = self.shared.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the log writer's thread panicked");
        }
    }
}

/// The receiving end of the queue, which builds batches and commits them. The writer's thread owns
/// it, or the simulation does.
pub struct LogCommitter {
    db: Arc<dyn LogDb>,
    jobs: mpsc::Receiver<WriterMessage>,
    shared: Arc<WriterShared>,
    max_batch_bytes: usize,
}

/// Why a batch takes no more writes.
#[derive(Debug, PartialEq)]
enum BatchEnd {
    QueueEmpty,
    Full,
    Shutdown,
}

impl LogCommitter {
    /// Takes the queued writes as one batch, whose sync begins now. Returns `None` if the queue is
    /// empty.
    pub fn begin_queued_batch(&self) -> Option<CommitBatch> {
        let mut jobs = Vec::new();
        self.fill_batch(self.jobs.try_iter(), &mut jobs);
        (!jobs.is_empty()).then(|| self.begin_batch(jobs))
    }

    /// Writes and syncs a batch, and then acknowledges its writes.
    ///
    /// # Errors
    ///
    /// As [`LogDb::commit`]. The caller gets the batch back, because dropping it calls the `done`s.
    pub fn commit(&self, batch: CommitBatch) -> Result<(), (Error, CommitBatch)> {
        if let Err(error) = self.db.commit(&batch.writes) {
            return Err((error, batch));
        }
        let elapsed = self.shared.timer.lock().end(Instant::now());
        self.shared.stats.record(&batch, elapsed);
        batch.acknowledge();
        Ok(())
    }

    fn begin_batch(&self, jobs: Vec<WriteJob>) -> CommitBatch {
        self.shared.timer.lock().begin(Instant::now());
        CommitBatch::new(jobs)
    }

    /// Commits batches until the shutdown, or until a commit fails.
    fn run(self, on_fatal: OnFatal) {
        // If the thread ends for any reason, such as a panic in a `done`, submissions must not wait
        // for capacity any more.
        let _close = CloseOnDrop(self.shared.free_bytes.clone());
        let mut policy = GatherPolicy::default();
        let mut commit_began = Instant::now();

        while let Ok(first) = self.jobs.recv() {
            let wait = policy.period().saturating_sub(commit_began.elapsed());
            let (jobs, end, late_writes) = self.gather(first, wait, std::thread::sleep);
            let writes = jobs.len();

            commit_began = Instant::now();
            if writes > 0
                && let Err((error, _batch)) = self.commit(self.begin_batch(jobs))
            {
                // The batch is dropped after this call, so no `done` is called before the process
                // ends.
                on_fatal(&error);
                return;
            }
            if end == BatchEnd::Shutdown {
                return;
            }
            policy.record_commit(writes, late_writes, commit_began.elapsed());
        }
    }

    /// Builds the batch that begins with `first`, and waits up to `wait` for more writes.
    ///
    /// Returns the jobs, why the batch ended, and, if it waited, how many writes arrived during the
    /// last sleep. It sleeps up to twice, for half of `wait` each, instead of blocking on the
    /// queue, where each write would wake the thread.
    fn gather(
        &self,
        first: WriterMessage,
        wait: Duration,
        mut sleep: impl FnMut(Duration),
    ) -> (Vec<WriteJob>, BatchEnd, Option<usize>) {
        let mut jobs = Vec::new();
        let mut late_writes = None;
        let mut end = self.fill_batch([first].into_iter().chain(self.jobs.try_iter()), &mut jobs);

        for _half in 0..2 {
            if end == BatchEnd::QueueEmpty && !wait.is_zero() {
                sleep(wait / 2);
                let before = jobs.len();
                end = self.fill_batch(self.jobs.try_iter(), &mut jobs);
                late_writes = Some(jobs.len() - before);
            }
        }
        (jobs, end, late_writes)
    }

    /// Adds waiting writes to a batch, up to its limits.
    fn fill_batch(
        &self,
        waiting: impl Iterator<Item = WriterMessage>,
        jobs: &mut Vec<WriteJob>,
    ) -> BatchEnd {
        let mut bytes: usize = jobs.iter().map(|job| job.bytes).sum();
        for message in waiting {
            let WriterMessage::Job(job) = message else {
                return BatchEnd::Shutdown;
            };
            bytes = bytes.saturating_add(job.bytes);
            jobs.push(job);
            if bytes >= self.max_batch_bytes || jobs.len() >= MAX_BATCH_WRITES {
                return BatchEnd::Full;
            }
        }
        BatchEnd::QueueEmpty
    }
}

/// The writes of one commit, and their callbacks.
pub struct CommitBatch {
    writes: Vec<(GroupId, LogWrite)>,
    responses: Vec<(CommitResponse, OwnedSemaphorePermit)>,
    bytes: u64,
}

impl CommitBatch {
    fn new(jobs: Vec<WriteJob>) -> Self {
        let bytes = jobs.iter().map(|job| job.bytes as u64).sum();
        let (writes, responses) = jobs
            .into_iter()
            .map(|job| ((job.group, job.write), (job.response, job.permit)))
            .unzip();
        Self {
            writes,
            responses,
            bytes,
        }
    }

    /// Calls all `done`s in order, and releases the permit of each write.
    fn acknowledge(self) {
        for (response, permit) in self.responses {
            response.send(Ok(()));
            drop(permit);
        }
    }
}

impl Stats {
    fn record(&self, batch: &CommitBatch, elapsed: Duration) {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let entries: usize = batch
            .writes
            .iter()
            .map(|(_, write)| write.entry_count())
            .sum();

        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.writes
            .fetch_add(batch.writes.len() as u64, Ordering::Relaxed);
        self.entries.fetch_add(entries as u64, Ordering::Relaxed);
        self.bytes.fetch_add(batch.bytes, Ordering::Relaxed);
        self.sync_micros.fetch_add(micros, Ordering::Relaxed);
    }
}

impl LogWrite {
    /// Bytes that each write costs besides its payload, for the queue and the keys.
    const OVERHEAD: usize = 64;

    /// Bytes that a write counts towards the writer's limits.
    fn cost(&self) -> usize {
        let payload = match self {
            LogWrite::Append { entries } => entries
                .iter()
                .map(|entry| entry.bytes.len() + Self::OVERHEAD)
                .sum(),
            LogWrite::SetSlot { bytes, .. } => bytes.len(),
            LogWrite::Purge { marker, .. } => marker.len(),
            LogWrite::Truncate { .. } | LogWrite::RemoveGroup => 0,
        };
        payload + Self::OVERHEAD
    }

    fn entry_count(&self) -> usize {
        match self {
            LogWrite::Append { entries } => entries.len(),
            LogWrite::SetSlot { .. }
            | LogWrite::Purge { .. }
            | LogWrite::Truncate { .. }
            | LogWrite::RemoveGroup => 0,
        }
    }
}

struct CloseOnDrop(Arc<Semaphore>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Ends the process after a failed sync. Prints to stderr first, because the log file may be on the
/// same disk.
fn abort(error: &Error) {
    eprintln!(
        "callboard: fatal: the log could not be synced, so what is on disk is unknown: {error}"
    );
    tracing::error!(%error, "fatal: the log could not be synced, so what is on disk is unknown");
    std::process::abort();
}

#[cfg(test)]
mod tests;
