//! The work that an owner does without a caller: it deactivates idle actors and fires due
//! reminders.
//!
//! One task per epoch sleeps until the next actor becomes idle or the next reminder is due, and
//! starts a limited number at a time. Every change that makes something due earlier wakes the task.
//! A call to an active actor does not, because it can only delay the moment when the actor becomes
//! idle.
//!
//! The earliest reminders are in the *due table*, which this task refills from the stored index of
//! due times.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::due::{DueEntry, DueKey, IndexScan, ReminderFiring, ReminderId};
use callboard_actors_core::mailbox::DeactivationTurn;
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock::{self, OwnClock};
use callboard_base::shares::PermitShares;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_machine::partition::PartitionEffect;
use callboard_raft::{DueCursor, OwnerLease, PartitionReplica};
use callboard_types::Timestamp;
use callboard_util::Instant;
use tokio::sync::OwnedSemaphorePermit;

use super::context::OwnerContext;
use super::host_catalog::HostCatalog;
use super::reminder_firing::ReminderRunner;
use super::scheduler::TurnScheduler;
use super::table::MaintenanceWakes;

/// How many deactivations and how many firings are started at a time.
const BATCH_SIZE: usize = 256;
/// How long idle actors wait while their type has no permit for a deactivation.
const PERMIT_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The maximum sleep of the task, because the wall clock may be set forward.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What one pass over the table found.
struct MaintenancePass {
    idle: Vec<(DeactivationTurn, OwnedSemaphorePermit)>,
    due: Vec<ReminderFiring>,
    refill: Option<IndexScan>,
    sleep: Duration,
}

/// The maintenance of one epoch. It also fills the due table: from the store, and from entries that
/// the log applies.
pub(super) struct OwnerMaintenance {
    partition: PartitionReplica,
    lease: OwnerLease,
    scheduler: Arc<TurnScheduler>,
    pub reminders: Arc<ReminderRunner>,
    deactivations: Arc<PermitShares>,
    catalog: Arc<HostCatalog>,
    clock: OwnClock,
    tasks: Tasks,
}

impl OwnerMaintenance {
    pub fn new(
        context: &OwnerContext,
        partition: PartitionReplica,
        lease: OwnerLease,
        scheduler: Arc<TurnScheduler>,
        reminders: Arc<ReminderRunner>,
    ) -> Self {
        Self {
            partition,
            lease,
            scheduler,
            reminders,
            deactivations: context.deactivations.clone(),
            catalog: context.hosts.catalog().clone(),
            clock: context.clock.clone(),
            tasks: context.tasks.clone(),
        }
    }

    /// Runs until it is dropped at the end of the epoch.
    pub async fn run(&self) {
        let mut app = self.catalog.local().app();
        let mut directory = self.catalog.directory();
        loop {
            let pass = self.take_due_work();
            for (deactivation, permit) in pass.idle {
                self.scheduler
                    .spawn_deactivation(deactivation, Some(permit));
            }
            for firing in pass.due {
                self.tasks.spawn(
                    TaskKind::Work,
                    "reminder",
                    self.reminders.clone().fire(firing),
                );
            }

            if let Some(scan) = pass.refill {
                self.refill(scan).await;
                continue;
            }

            tokio::select! {
                biased;
                () = self.scheduler.maintenance_wake.notified() => {}
                changed = app.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.release_parked();
                }
                changed = directory.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.release_parked();
                }
                () = tokio::time::sleep(pass.sleep) => {}
            }
        }
    }

    /// Fires reminders that waited for a host, if an app hosts their type now.
    fn release_parked(&self) {
        let hosts = &self.catalog;
        let mut table = self.scheduler.table();
        table
            .parked
            .retain(|(namespace, name), _| !hosts.hosts_type(namespace, name));
        table
            .due
            .unpark(|namespace, name| hosts.hosts_type(namespace, name));
    }

    /// Takes the deactivations and firings that are due, and computes how long the task may sleep.
    fn take_due_work(&self) -> MaintenancePass {
        let (now, wall) = clock::monotonic_and_wall();
        let may_fire = self.lease.check().is_ok() && self.clock.is_trusted(now, wall);
        let mut table = self.scheduler.table();
        let may_fire = may_fire && !table.owner.is_stopping();

        let idle = table
            .owner
            .mailboxes
            .expire_permitted(now, BATCH_SIZE, |actor_type| {
                self.deactivations.try_permit(actor_type)
            });
        let (due, refill) = if may_fire {
            (
                table.due.take_due(wall, BATCH_SIZE),
                table.due.begin_refill(),
            )
        } else {
            (Vec::new(), None)
        };

        let next_idle = table
            .owner
            .mailboxes
            .next_idle_deadline()
            .unwrap_or(Instant::MAX);
        // Idle actors that got no permit for their deactivation are not in `next_idle`, so retry
        // them soon.
        let retry_at = now.saturating_add(PERMIT_RETRY_DELAY);
        let next_idle = if table.owner.mailboxes.has_passed_over() {
            next_idle.min(retry_at)
        } else {
            next_idle
        };
        let next_due = if may_fire {
            table.due.next_due().unwrap_or(Timestamp::MAX)
        } else {
            Timestamp::MAX
        };
        table.next_wakes = MaintenanceWakes {
            idle: next_idle,
            due: next_due,
        };

        let has_more = idle.len() == BATCH_SIZE || due.len() == BATCH_SIZE;
        let until_next = next_idle
            .saturating_since(now)
            .min(next_due.saturating_since(wall))
            .min(clock::wall_sleep(POLL_INTERVAL));
        MaintenancePass {
            idle,
            due,
            refill,
            sleep: if has_more { Duration::ZERO } else { until_next },
        }
    }

    /// Loads the next part of the due-time index into memory.
    async fn refill(&self, scan: IndexScan) {
        let reader = self.partition.reader();
        let after = scan.after.as_ref().map(|key| DueCursor {
            due: key.due,
            actor: key.id.actor.clone(),
            name: key.id.name.to_string(),
        });
        let limit = scan.limit;
        let rows = spawn_blocking(move || reader.scan_due(after.as_ref(), limit)).await;

        let error = match rows {
            Ok(Ok(rows)) => {
                let exhausted = rows.len() < limit;
                let entries = rows.into_iter().map(|row| DueEntry {
                    key: DueKey {
                        due: row.cursor.due,
                        id: ReminderId {
                            actor: row.cursor.actor,
                            name: row.cursor.name.into(),
                        },
                    },
                    reminder_version: row.reminder_version,
                    occurrence: row.occurrence,
                });
                self.scheduler
                    .table()
                    .due
                    .refill(entries.collect(), exhausted);
                return;
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };

        self.scheduler.table().due.refill_failed();
        tracing::error!(partition = %self.partition.id(), error, "cannot read the due reminders");
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    /// Updates the due table from the log. The log calls this while it applies entries, so it must
    /// never wait.
    pub fn on_applied(&self, effects: &[PartitionEffect]) {
        let mut table = self.scheduler.table();
        for effect in effects {
            match effect {
                PartitionEffect::ReminderSet {
                    actor,
                    name,
                    reminder,
                } => {
                    let id = ReminderId {
                        actor: actor.clone(),
                        name: name.as_str().into(),
                    };
                    table.recheck_parked(&id);
                    let key = DueKey {
                        due: reminder.due,
                        id,
                    };
                    table.due.put(DueEntry {
                        key,
                        reminder_version: reminder.reminder_version,
                        occurrence: reminder.occurrence,
                    });

                    if reminder.due < table.next_wakes.due {
                        self.scheduler.maintenance_wake.notify_one();
                    }
                }
                PartitionEffect::ReminderGone {
                    actor,
                    name,
                    reminder_version,
                } => {
                    let id = ReminderId {
                        actor: actor.clone(),
                        name: name.as_str().into(),
                    };
                    table.recheck_parked(&id);
                    table.due.remove(&id, *reminder_version);
                }
                PartitionEffect::ClockLowered { by_micros } => {
                    tracing::error!(
                        partition = %self.partition.id(), by_micros,
                        "the partition's stored clock was ahead and has been set back"
                    );
                }
                PartitionEffect::Claimed { .. } | PartitionEffect::ShardChanged { .. } => {}
            }
        }
    }
}
