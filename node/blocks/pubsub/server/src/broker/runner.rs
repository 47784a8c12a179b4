//! The task that delivers one shard of a topic. Each consumer group with a subscriber has a
//! [`GroupWindow`], which tracks the events that it is working on.
//!
//! The task owns all windows, so there is no lock. Reads, deliveries and commits run side by side
//! as its *steps*. Only one commit of outcomes runs at a time, and the next one takes all that have
//! come meanwhile.
//!
//! A delivery to an app is a *job*, which a planned move of the partition waits for, until the log
//! has its outcome. So such a move repeats no event. A delivery to an actor is not a job: the
//! actor's *mark*, its record of handled events, makes a repeat safe, and its turn has a drain of
//! its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors::owner::RunningJob;
use callboard_base::clock;
use callboard_machine::partition::topic::{ShardHead, TopicOp};
use callboard_pubsub_core::shard::classifier::{ClassifiedEvents, EventClassifier};
use callboard_pubsub_core::shard::directory::{GroupOffers, SubscriberDirectory, SubscriberOffer};
use callboard_pubsub_core::shard::outcome::DeliveryOutcome;
use callboard_pubsub_core::shard::window::{GroupOutcomes, GroupWindow, PlannedDelivery};
use callboard_util::Instant;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;

use super::seek;
use super::shard_log::{RETRY_DELAY, ShardLog};
use super::upkeep::{NextUpkeep, ShardUpkeep, UPKEEP_DELAY, UPKEEP_INTERVAL, UpkeepEnd};

/// An outcome waits this long for others, to share their commit.
const COMMIT_LINGER: Duration = Duration::from_millis(10);
/// The number of outcomes at which they are committed without waiting for more.
const COMMIT_THRESHOLD: usize = 1_024;
/// How often the task checks whether a handover has ended without a move.
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why [`ShardRunner::run`] has returned.
pub(super) enum RunnerEnd {
    /// The shard has been empty for a while, and nothing is in flight.
    Empty,
    /// A restore or an operator has replaced rows that the windows rely on.
    Outdated,
}

/// The result of one step. Each `String` is the name of a group.
enum ShardStep {
    Opened(String, Option<Box<GroupWindow>>),
    Read(String, ClassifiedEvents),
    /// The classifiers of the windows whose groups an operator's seek has moved.
    Moved(Vec<Arc<EventClassifier>>),
    Delivered(
        String,
        PlannedDelivery,
        Vec<DeliveryOutcome>,
        Option<RunningJob>,
    ),
    /// The committed outcomes, and the windows whose failures the log may have ignored, as in
    /// `Moved`.
    Recorded(Vec<(String, GroupOutcomes)>, Vec<Arc<EventClassifier>>),
    /// The commit that appends due delayed events to the shard has ended.
    Released,
    /// The result of a round of upkeep, or `None` if it has failed.
    UpkeepEnded(Option<UpkeepEnd>),
}

/// The phase of committing outcomes to the log.
#[derive(Clone, Copy)]
enum RecordPhase {
    Idle,
    Gathering { until: Instant },
    Committing,
}

/// The state of one shard's task.
pub(super) struct ShardRunner {
    log: Arc<ShardLog>,
    head: ShardHead,
    offers: BTreeMap<String, GroupOffers>,
    windows: BTreeMap<String, GroupWindow>,
    /// The groups whose window is being opened, or whose events are being read.
    reading: BTreeSet<String>,
    /// The groups that need no window while another group that calls the same actors and method has
    /// one.
    standby: BTreeSet<String>,
    steps: FuturesUnordered<BoxFuture<'static, ShardStep>>,
    recording: RecordPhase,
    /// Whether a release of delayed events is being committed.
    is_releasing: bool,
    /// The jobs of the deliveries whose outcomes are buffered.
    jobs: Vec<RunningJob>,
    /// When the task began, or a group last lost its subscribers.
    watched_since: Instant,
    /// When the last round of upkeep ended, or `None` while one runs.
    last_upkeep_at: Option<Instant>,
    next_upkeep: NextUpkeep,
    /// The first change since the last round began.
    changed_at: Option<Instant>,
}

impl ShardRunner {
    pub fn new(log: Arc<ShardLog>, head: ShardHead) -> Self {
        let now = clock::monotonic();
        Self {
            log,
            head,
            offers: BTreeMap::new(),
            windows: BTreeMap::new(),
            reading: BTreeSet::new(),
            standby: BTreeSet::new(),
            steps: FuturesUnordered::new(),
            recording: RecordPhase::Idle,
            is_releasing: false,
            jobs: Vec::new(),
            watched_since: now,
            last_upkeep_at: Some(now),
            next_upkeep: NextUpkeep {
                after: UPKEEP_INTERVAL,
                has_ephemeral_group: false,
            },
            changed_at: Some(now),
        }
    }

    /// Delivers events until the shard is empty or the windows are outdated.
    ///
    /// `heads` has the head of the shard after each entry that changes it.
    pub async fn run(mut self, heads: &mut watch::Receiver<ShardHead>) -> RunnerEnd {
        let mut directory = self.log.context.directory.subscribe();
        let mut seeks = self.log.context.seeks.subscribe();
        self.on_directory(&mut directory);

        loop {
            let now = clock::monotonic();
            if self.has_ended(now) {
                return RunnerEnd::Empty;
            }

            let timeout = self
                .begin_steps(now)
                .saturating_since(now)
                .min(UPKEEP_INTERVAL);
            // Without a window, a change matters only for the upkeep. Once that is planned,
            // publishes wake no task.
            let follows_head = !self.windows.is_empty() || self.changed_at.is_none();
            let end = tokio::select! {
                biased;
                Ok(()) = directory.changed() => {
                    self.on_directory(&mut directory);
                    None
                }
                Ok(()) = seeks.changed() => {
                    self.check_for_seeks();
                    None
                }
                Some(step) = self.steps.next() => self.on_step(step, heads),
                Ok(()) = heads.changed(), if follows_head => self.on_head(heads),
                () = tokio::time::sleep(timeout) => None,
            };
            if let Some(end) = end {
                return end;
            }
        }
    }

    fn has_ended(&self, now: Instant) -> bool {
        let is_quiet = self.changed_at.is_none()
            && self.upkeep_at() <= now
            && !self.next_upkeep.has_ephemeral_group;
        let is_idle = self.steps.is_empty() && matches!(self.recording, RecordPhase::Idle);
        is_quiet && is_idle && self.head.events() == 0 && self.head.pinned() == 0
    }

    fn on_directory(&mut self, directory: &mut watch::Receiver<Arc<SubscriberDirectory>>) {
        let offers = directory
            .borrow_and_update()
            .groups_for(&self.log.shard.topic);

        // Restart the watch time: even if the wall clock jumps ahead, a group that has just left
        // must not look as if it had been away for days.
        if self.offers.keys().any(|group| !offers.contains_key(group)) {
            self.watched_since = clock::monotonic();
        }
        if self.offers != offers {
            self.changed_at.get_or_insert_with(clock::monotonic);
        }

        self.standby
            .retain(|group| offers.get(group) == self.offers.get(group));
        self.offers = offers;
        for (group, window) in &mut self.windows {
            window.set_offers(self.offers.get(group).cloned().unwrap_or_default());
            window.set_outliers(|node| {
                self.log
                    .context
                    .outliers
                    .detector(&self.log.shard.topic, group, node)
            });
        }
    }

    fn on_head(&mut self, heads: &mut watch::Receiver<ShardHead>) -> Option<RunnerEnd> {
        let head = *heads.borrow_and_update();
        let before = std::mem::replace(&mut self.head, head);
        if head.next < before.next || head.first < before.first {
            return Some(RunnerEnd::Outdated);
        }

        if head.first > before.first {
            for window in self.windows.values_mut() {
                window.skip_to(head.first);
            }
        }
        self.changed_at.get_or_insert_with(clock::monotonic);
        None
    }

    fn on_step(
        &mut self,
        step: ShardStep,
        heads: &mut watch::Receiver<ShardHead>,
    ) -> Option<RunnerEnd> {
        match step {
            ShardStep::Opened(group, window) => {
                self.reading.remove(&group);
                let is_redundant = window
                    .as_ref()
                    .is_some_and(|window| self.has_window_for_target(&window.classifier().terms));
                if is_redundant {
                    self.standby.insert(group);
                } else if let Some(mut window) = window {
                    window.set_offers(self.offers.get(&group).cloned().unwrap_or_default());
                    window.set_outliers(|node| {
                        self.log
                            .context
                            .outliers
                            .detector(&self.log.shard.topic, &group, node)
                    });
                    window.skip_to(self.head.first);
                    self.windows.insert(group, *window);
                }
            }
            ShardStep::Moved(moved) => self.retire(&moved),
            ShardStep::Read(group, events) => {
                self.reading.remove(&group);
                self.windows
                    .get_mut(&group)?
                    .admit(events, clock::monotonic_and_wall());
            }
            ShardStep::Delivered(group, planned, outcomes, job) => {
                let window = self.windows.get_mut(&group)?;
                window.settle(planned, outcomes, clock::monotonic_and_wall());
                // The job lasts until the buffered outcomes are committed.
                if window.buffered_count() > 0 {
                    self.jobs.extend(job);
                }
            }
            ShardStep::Released => self.is_releasing = false,
            ShardStep::Recorded(committed, moved) => {
                self.retire(&moved);
                for (group, outcomes) in committed {
                    if let Some(window) = self.windows.get_mut(&group) {
                        window.mark_recorded(outcomes);
                    }
                }
                self.recording = RecordPhase::Idle;
                self.changed_at.get_or_insert_with(clock::monotonic);
            }
            ShardStep::UpkeepEnded(Some(UpkeepEnd::CursorGone)) => {
                return Some(RunnerEnd::Outdated);
            }
            ShardStep::UpkeepEnded(Some(UpkeepEnd::Done(next))) => {
                self.last_upkeep_at = Some(clock::monotonic());
                self.next_upkeep = next;
            }
            ShardStep::UpkeepEnded(None) => {
                self.last_upkeep_at = Some(clock::monotonic());
                // Treating the failure as a change schedules the next round soon.
                self.changed_at = self.last_upkeep_at;
            }
        }

        // Steps may be ready all the time, and must not hide a change of the shard.
        if heads.has_changed().unwrap_or(false) {
            self.on_head(heads)
        } else {
            None
        }
    }

    /// Starts all steps that can start. Returns when to check again if nothing happens before.
    fn begin_steps(&mut self, now: Instant) -> Instant {
        let opened = self.windows.len();
        self.windows
            .retain(|group, window| !window.is_finished() || self.reading.contains(group));
        if self.windows.len() < opened {
            self.changed_at.get_or_insert(now);
        }

        self.begin_opening();
        let deliver_at = self.begin_deliveries(now);
        self.begin_reads();
        deliver_at
            .min(self.begin_release(now))
            .min(self.begin_record(now))
            .min(self.begin_upkeep(now))
    }

    /// Whether a window gives the events to the same actors and method. A second one would park a
    /// failed event twice.
    fn has_window_for_target(&self, terms: &SubscriberOffer) -> bool {
        let mut targets = self
            .windows
            .values()
            .map(|window| window.classifier().terms.actor_target());
        terms.actor_target().is_some() && targets.any(|target| target == terms.actor_target())
    }

    /// Starts a step that finds the windows whose groups a seek has moved.
    fn check_for_seeks(&mut self) {
        let opened: Vec<_> = self
            .windows
            .values()
            .map(|window| window.classifier().clone())
            .collect();
        if !opened.is_empty() {
            let log = self.log.clone();
            self.steps.push(Box::pin(async move {
                ShardStep::Moved(seek::find_moved(&log, opened).await)
            }));
        }
    }

    fn retire(&mut self, moved: &[Arc<EventClassifier>]) {
        for classifier in moved {
            let window = self.windows.get_mut(&classifier.terms.group);
            if let Some(window) =
                window.filter(|window| Arc::ptr_eq(window.classifier(), classifier))
            {
                window.retire();
            }
        }
    }

    /// Starts opening a window for each group that has a subscriber and needs one.
    fn begin_opening(&mut self) {
        for (group, offers) in &self.offers {
            if self.windows.contains_key(group) || self.reading.contains(group) {
                continue;
            }
            let Some(terms) = offers.values().next().cloned() else {
                continue;
            };
            if self.standby.contains(group) && self.has_window_for_target(&terms) {
                continue;
            }

            self.reading.insert(group.clone());
            let (log, group) = (self.log.clone(), group.clone());
            self.steps.push(Box::pin(async move {
                let window = log.open_window(terms).await.unwrap_or_else(|error| {
                    tracing::debug!(
                        shard = %log.shard,
                        %group,
                        %error,
                        "cannot read a cursor yet; trying again"
                    );
                    None
                });
                if window.is_none() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                ShardStep::Opened(group, window.map(Box::new))
            }));
        }
    }

    /// Starts all deliveries that the windows allow, and returns when to check again.
    fn begin_deliveries(&mut self, now: Instant) -> Instant {
        let mut wakes_at = Instant::MAX;
        for (group, window) in &mut self.windows {
            while let Some(node) = window.choose(now, self.head.next) {
                let Ok(job) = self.log.epoch.begin_work() else {
                    return now.saturating_add(HANDOVER_POLL_INTERVAL);
                };

                let log = self.log.clone();
                let group = group.clone();
                let planned = window.begin(node, now);
                let job = planned.actor_id.is_none().then_some(job);
                // Only the first event matters, because a delivery to an actor has just one.
                let history = &window.classifier().stored.history;
                let marks = planned
                    .events
                    .first()
                    .and_then(|(position, _)| history.marks_name_at(*position));

                self.steps.push(Box::pin(async move {
                    let outcomes = log.deliver(group.clone(), marks, &planned).await;
                    ShardStep::Delivered(group, planned, outcomes, job)
                }));
            }
            wakes_at = wakes_at.min(window.wakes_at(now).unwrap_or(Instant::MAX));
        }
        wakes_at
    }

    fn begin_reads(&mut self) {
        let shard_end = self.head.next;
        for (group, window) in &self.windows {
            if self.reading.contains(group) {
                continue;
            }
            let Some(from) = window.next_read_position(shard_end) else {
                continue;
            };

            self.reading.insert(group.clone());
            let (log, group) = (self.log.clone(), group.clone());
            let classifier = window.classifier().clone();
            self.steps.push(Box::pin(async move {
                let events = log
                    .read_classified(classifier, from, shard_end)
                    .await
                    .unwrap_or_default();
                if events.is_empty() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                ShardStep::Read(group, events)
            }));
        }
    }

    /// Starts releasing the delayed events that are due, and returns when to check again.
    ///
    /// The head names the delayed event that is due first, so the task keeps none of them in
    /// memory.
    fn begin_release(&mut self, now: Instant) -> Instant {
        if self.is_releasing {
            return Instant::MAX;
        }
        let Some(first) = self.head.delayed.first else {
            return Instant::MAX;
        };
        let Some(until) = self.log.epoch.trusted_time() else {
            return now.saturating_add(RETRY_DELAY);
        };
        if until < first.due_at {
            let remaining = first.due_at.saturating_since(until);
            return now.saturating_add(clock::wall_sleep(remaining));
        }
        let Ok(job) = self.log.epoch.begin_work() else {
            return now.saturating_add(RETRY_DELAY);
        };

        let log = self.log.clone();
        self.is_releasing = true;
        self.steps.push(Box::pin(async move {
            let outcome = log.commit(vec![TopicOp::Release { until }]).await;
            drop(job);
            if let Err(error) = outcome {
                tracing::debug!(
                    shard = %log.shard,
                    %error,
                    "cannot release delayed events yet; trying again"
                );
                tokio::time::sleep(RETRY_DELAY).await;
            }
            ShardStep::Released
        }));
        Instant::MAX
    }

    /// Starts committing the buffered outcomes once they have lingered, and returns when to check
    /// again.
    fn begin_record(&mut self, now: Instant) -> Instant {
        let buffered: usize = self.windows.values().map(GroupWindow::buffered_count).sum();
        let until = match self.recording {
            RecordPhase::Idle if buffered > 0 => now.saturating_add(COMMIT_LINGER),
            RecordPhase::Gathering { until } => until,
            RecordPhase::Idle | RecordPhase::Committing => return Instant::MAX,
        };
        if now < until && buffered < COMMIT_THRESHOLD {
            self.recording = RecordPhase::Gathering { until };
            return until;
        }

        let windows = self
            .windows
            .iter_mut()
            .filter(|(_, window)| window.buffered_count() > 0);
        let outcomes: Vec<_> = windows
            .map(|(group, window)| (group.clone(), window.take_outcomes()))
            .collect();

        // After a seek, the log ignores a failure. So windows with failures are checked for a seek
        // before they continue, or their next event could raise the actor's mark past the failed
        // one.
        let failed = outcomes
            .iter()
            .filter(|(_, outcomes)| !outcomes.failures.is_empty());
        let failed: Vec<_> = failed
            .filter_map(|(group, _)| Some(self.windows.get(group)?.classifier().clone()))
            .collect();

        let log = self.log.clone();
        let jobs = std::mem::take(&mut self.jobs);
        self.recording = RecordPhase::Committing;
        self.steps.push(Box::pin(async move {
            log.record(&outcomes).await;
            drop(jobs);
            let moved = if failed.is_empty() {
                Vec::new()
            } else {
                seek::find_moved(&log, failed).await
            };
            ShardStep::Recorded(outcomes, moved)
        }));
        Instant::MAX
    }

    fn upkeep_at(&self) -> Instant {
        match (self.last_upkeep_at, self.changed_at) {
            (None, _) => Instant::MAX,
            (Some(_), Some(changed_at)) => changed_at.saturating_add(UPKEEP_DELAY),
            (Some(last_upkeep_at), None) => last_upkeep_at.saturating_add(self.next_upkeep.after),
        }
    }

    fn begin_upkeep(&mut self, now: Instant) -> Instant {
        if now < self.upkeep_at() {
            return self.upkeep_at();
        }

        self.last_upkeep_at = None;
        self.changed_at = None;
        // A seek may have come while a window was opened, or may have committed after its request
        // had failed.
        self.check_for_seeks();

        let opened: BTreeSet<String> = self.windows.keys().cloned().collect();
        let running = opened.iter().chain(self.offers.keys()).cloned().collect();
        let upkeep = ShardUpkeep {
            opened,
            running,
            watched_for: now.saturating_since(self.watched_since),
        };
        let log = self.log.clone();
        self.steps.push(Box::pin(async move {
            let end = upkeep.run(&log).await;
            if let Err(error) = &end {
                tracing::debug!(
                    shard = %log.shard,
                    %error,
                    "cannot trim a shard yet; trying again"
                );
            }
            ShardStep::UpkeepEnded(end.ok())
        }));
        Instant::MAX
    }
}
