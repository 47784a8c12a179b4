//! Imports rows of another store into an actor: rows that the actor lacks and, with `overwrite`,
//! rows that differ.
//!
//! The owner compares the rows before it takes the actor's turn, so that an import without new rows
//! does not end the activation. The command states what the comparison found, and the log rejects
//! it if the actor has changed since. The owner then compares again.
//!
//! Rows that begin with `DeleteActor` come from a restore, and replace all that the actor has. Many
//! inactive actors get their rows in one entry of the log ([`OwnerImport::load`]), by the same
//! comparison.

use std::fmt::Debug;
use std::sync::Arc;

use callboard_actors_core::mailbox::RequestKind;
use callboard_base::clock;
use callboard_machine::partition::idempotency::{KeyOp, USAGE_KEY};
use callboard_machine::partition::{self, ActorOp, CommandRejection};
use callboard_raft::PartitionReader;
use callboard_types::{ActorKey, Timestamp, bucket, idempotency_storage_key};
use callboard_util::Instant;

use super::reads::OwnerReads;
use super::services::EpochServices;
use super::turn::TurnRunner;
use super::writes::OwnerWrites;
use crate::protocol::load::{BatchOutcome, LoadedActor, PartitionLoad};
use crate::protocol::owner_error::Error;
use crate::protocol::{ImportCounts, ImportedRows, LoadTerms};

/// How many times one request compares the rows. If the actor changes each time, the caller gets
/// the error and may try again.
const MAX_ATTEMPTS: usize = 5;

/// What an import will write.
#[derive(Debug, Default, PartialEq)]
struct ImportPlan {
    imported: ImportedRows,
    ops: Vec<ActorOp>,
    /// How many reminders the import adds to those that the actor has. Those of workflows do not
    /// count: they have limits of their own.
    added_reminders: usize,
}

/// Imports rows with the reads, writes and turns of one epoch.
pub(super) struct OwnerImport<'a> {
    pub reads: &'a OwnerReads,
    pub writes: &'a Arc<OwnerWrites>,
    pub turns: &'a TurnRunner,
    pub services: &'a EpochServices,
    /// How many reminders an actor may have.
    pub max_reminders: usize,
}

impl OwnerImport<'_> {
    /// Writes the rows of `ops` that the actor needs, in one commit and in a turn of its own.
    pub async fn run(
        &self,
        actor: &ActorKey,
        ops: &[ActorOp],
        terms: LoadTerms,
        begins_by: Instant,
    ) -> Result<ImportedRows, Error> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let plan = self.plan(actor, ops, terms.overwrite).await?;
            if plan.ops.is_empty() {
                return Ok(plan.imported);
            }

            self.writes.check_disk(&plan.ops)?;
            let needs_turn = needs_turn(actor, &plan.ops);
            let kind = if replaces_actor(&plan.ops) {
                RequestKind::Restore
            } else {
                RequestKind::Exclusive
            };
            partition::check_actor(actor).and_then(|()| partition::check_ops(&plan.ops))?;

            let actors = vec![LoadedActor {
                actor: actor.clone(),
                ops: plan.ops,
            }];
            let load = PartitionLoad {
                terms,
                actors,
                ..PartitionLoad::default()
            };
            let writes = self.writes.clone();
            let commit = async move { writes.commit_batch(load, Vec::new()).await };
            let result = if needs_turn {
                self.turns
                    .run_exclusive_turn(kind, actor, begins_by, commit)
                    .await
            } else {
                commit.await
            };
            self.services.notify_imported(actor);

            match result {
                Ok(()) => return Ok(plan.imported),
                Err(Error::Rejected(
                    CommandRejection::Unexpected { .. } | CommandRejection::ReminderExists { .. },
                )) if attempts < MAX_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes the rows of all inactive actors in one entry. The outcome names the others, and those
    /// whose rows break a limit: they need [`Self::run`], which ends the activation or gives the
    /// reason.
    pub async fn load(&self, load: &PartitionLoad) -> Result<BatchOutcome, Error> {
        let mut outcome = BatchOutcome::default();
        let mut turns = Vec::new();
        let mut accepted = Vec::new();
        for (index, loaded) in load.actors.iter().enumerate() {
            self.writes.check_disk(&loaded.ops)?;
            // A running restore has exclusive use of the data that it covers.
            if !self
                .writes
                .restore_hold()
                .admits(load.terms.run, &loaded.actor)
            {
                return Err(CommandRejection::Restoring.into());
            }
            if needs_turn(&loaded.actor, &loaded.ops) {
                let Some(turn) = self.turns.try_turn_if_inactive(&loaded.actor).await else {
                    outcome.left.push(index);
                    continue;
                };
                turns.push(turn);
            }
            accepted.push((index, loaded.clone()));
        }

        let overwrite = load.terms.overwrite;
        let limit = self.max_reminders;
        let now = clock::wall();
        let plan_all = move |reader: &PartitionReader| {
            let plan = |(index, loaded): (usize, LoadedActor)| {
                let actor = loaded.actor.clone();
                plan_for_batch(reader, loaded, overwrite, limit, now)
                    .map(|plan| (index, actor, plan))
            };
            accepted
                .into_iter()
                .map(plan)
                .collect::<Result<Vec<_>, _>>()
        };
        let plans = self.reads.scan(plan_all).await?;

        let mut writes = Vec::new();
        for (index, actor, plan) in plans {
            let Some(ImportPlan { imported, ops, .. }) = plan else {
                outcome.left.push(index);
                continue;
            };
            outcome.count(&actor, imported);
            if !ops.is_empty() {
                writes.push(LoadedActor { actor, ops });
            }
        }
        if writes.is_empty() && load.revision_floor == 0 && load.hold.is_none() {
            return Ok(outcome);
        }

        let written: Vec<_> = writes.iter().map(|loaded| loaded.actor.clone()).collect();
        let planned = PartitionLoad {
            actors: writes,
            hold: load.hold.clone(),
            ..*load
        };
        let committed = self.writes.commit_batch(planned, turns).await;
        for actor in &written {
            self.services.notify_imported(actor);
        }

        match committed {
            // A row has changed since the comparison, so the caller has to import each actor alone.
            Err(Error::Rejected(rejection)) if rejection != CommandRejection::Restoring => {
                Ok(BatchOutcome::all_deferred(load.actors.len()))
            }
            committed => committed.map(|()| outcome),
        }
    }

    /// Plans the import of one actor, and checks the limit of its reminders.
    async fn plan(
        &self,
        actor: &ActorKey,
        ops: &[ActorOp],
        overwrite: bool,
    ) -> Result<ImportPlan, Error> {
        let limit = self.max_reminders;
        let key = actor.clone();
        let ops = ops.to_vec();
        let now = clock::wall();
        let plan = self
            .reads
            .scan(move |reader| compare(reader, &key, ops, overwrite, now))
            .await?;

        if plan.added_reminders > 0 {
            self.reads
                .admit_reminders(actor, 0, plan.added_reminders, limit)
                .await?;
        }
        Ok(plan)
    }
}

/// Whether writing `ops` needs the actor's turn.
///
/// SDKs keep the state of an active actor in memory, but not its reminders. The keys of the state
/// API and of workflows have no turns.
fn needs_turn(actor: &ActorKey, ops: &[ActorOp]) -> bool {
    !bucket::is_bucket_namespace(&actor.namespace)
        && !actor.is_service_key()
        && !ops
            .iter()
            .all(|op| matches!(op, ActorOp::PutReminder { .. }))
}

fn replaces_actor(ops: &[ActorOp]) -> bool {
    ops.first() == Some(&ActorOp::DeleteActor)
}

/// Plans what a batch writes for an actor that no app can change meanwhile. Returns `None` if the
/// rows break a limit.
fn plan_for_batch(
    reader: &PartitionReader,
    LoadedActor { actor, ops }: LoadedActor,
    overwrite: bool,
    max_reminders: usize,
    now: Timestamp,
) -> Result<Option<ImportPlan>, callboard_storage::Error> {
    let mut plan = compare(reader, &actor, ops, overwrite, now)?;

    let replaces = replaces_actor(&plan.ops);
    let needs_count = replaces || plan.added_reminders > 0;
    let reminders = if needs_count {
        reader.count_reminders(&actor, max_reminders)?
    } else {
        0
    };
    // Drop the `DeleteActor` if the actor has nothing to delete. Each one deletes a range of keys,
    // and a million deleted ranges would make every read of the store slow.
    if replaces && reminders == 0 && reader.scan_state(Some(&actor), None, 1, now)?.is_empty() {
        plan.ops.remove(0);
    }

    let fits = partition::check_actor(&actor)
        .and_then(|()| partition::check_ops(&plan.ops))
        .is_ok();
    Ok((fits && reminders + plan.added_reminders <= max_reminders).then_some(plan))
}

/// Compares the imported rows with the stored ones, and plans the operations to commit.
fn compare(
    reader: &PartitionReader,
    actor: &ActorKey,
    ops: Vec<ActorOp>,
    overwrite: bool,
    now: Timestamp,
) -> Result<ImportPlan, callboard_storage::Error> {
    let mut plan = ImportPlan::default();
    let replaces = replaces_actor(&ops);
    // The rows of a workflow instance fit only each other, so an import keeps all of them or none.
    if replaces
        && !overwrite
        && actor.is_service_key()
        && !reader.scan_state(Some(actor), None, 1, now)?.is_empty()
    {
        return plan_keeping_all(reader, actor, ops, now);
    }

    if replaces {
        plan.ops.push(ActorOp::DeleteActor);
        // Forget the actor's idempotency keys: a response stored with one must not report an effect
        // that the restore takes back.
        if reader
            .state(&idempotency_storage_key(actor), USAGE_KEY, now)?
            .is_some()
        {
            plan.ops.push(ActorOp::Key(KeyOp::ForgetAll));
        }
    }

    for op in ops {
        match &op {
            // The value has expired since it was read from the other store.
            ActorOp::Upsert {
                expires_at: Some(end),
                ..
            } if *end <= now => {}
            ActorOp::Upsert { .. } if replaces => {
                plan.imported.state.written += 1;
                plan.ops.push(op);
            }
            ActorOp::Upsert {
                key,
                value,
                expires_at,
            } => {
                let existing = reader.state(actor, key, now)?;
                let is_same = existing
                    .as_ref()
                    .map(|existing| existing.value == *value && existing.expires_at == *expires_at);
                let should_write = plan.imported.state.count(is_same, overwrite);
                if should_write {
                    plan.ops.push(ActorOp::Expect {
                        key: key.clone(),
                        revision: existing.map(|existing| existing.revision),
                    });
                    plan.ops.push(op);
                }
            }
            ActorOp::PutReminder {
                name, spec, due, ..
            } => {
                let stored = reader.reminder(actor, name)?;
                let existing = if replaces { None } else { stored };
                let is_same = existing
                    .as_ref()
                    .map(|existing| existing.spec == *spec && existing.due == *due);
                let should_write = plan.imported.reminders.count(is_same, overwrite);
                if should_write {
                    if existing.is_none() && !actor.is_service_key() {
                        plan.added_reminders += 1;
                    }
                    plan.ops.push(ActorOp::PutReminder {
                        name: name.clone(),
                        spec: spec.clone(),
                        due: *due,
                        overwrite,
                    });
                }
            }
            // An import contains no other operations.
            ActorOp::Delete { .. }
            | ActorOp::Expect { .. }
            | ActorOp::DeleteReminder { .. }
            | ActorOp::ReminderFired { .. }
            | ActorOp::ReminderDropped { .. }
            | ActorOp::ReminderDiscarded { .. }
            | ActorOp::Intent { .. }
            | ActorOp::DeleteActor
            | ActorOp::Key(_)
            | ActorOp::Topic { .. } => {}
        }
    }
    Ok(plan)
}

/// Plans an import that writes nothing: each row that would be written counts as kept.
fn plan_keeping_all(
    reader: &PartitionReader,
    actor: &ActorKey,
    ops: Vec<ActorOp>,
    now: Timestamp,
) -> Result<ImportPlan, callboard_storage::Error> {
    let rows = ops
        .into_iter()
        .skip_while(|op| *op == ActorOp::DeleteActor)
        .collect();
    let overwrite = false;
    let mut imported = compare(reader, actor, rows, overwrite, now)?.imported;

    for counts in [&mut imported.state, &mut imported.reminders] {
        counts.kept += std::mem::take(&mut counts.written);
    }
    Ok(ImportPlan {
        imported,
        ..ImportPlan::default()
    })
}

impl ImportCounts {
    /// Counts a row, and says whether to write it. `is_same` says whether the actor has the same
    /// row; `None`: it has none.
    fn count(&mut self, is_same: Option<bool>, overwrite: bool) -> bool {
        let (count, should_write) = match is_same {
            Some(true) => (&mut self.same, false),
            Some(false) if !overwrite => (&mut self.kept, false),
            Some(false) | None => (&mut self.written, true),
        };
        *count += 1;
        should_write
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::stage_test::{Stage, TIMEOUT, cat, upsert, with_timeout};
    use super::super::writes::StateWrite;
    use super::*;

    const OVERWRITE: LoadTerms = LoadTerms {
        overwrite: true,
        run: None,
    };

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_value_that_has_expired_on_its_way_replaces_no_other() {
        let stage = Stage::open().await;
        let write = StateWrite {
            author: None,
            ops: vec![upsert("food", "fish")],
            now: clock::wall(),
        };
        with_timeout(stage.owner.writes.commit(&cat("felix"), write))
            .await
            .expect("a write");
        let expires_at = Some(Timestamp::from_secs(1));
        let rows = [ActorOp::Upsert {
            key: "food".to_owned(),
            value: Bytes::new(),
            expires_at,
        }];
        let begins_by = clock::monotonic().saturating_add(TIMEOUT);
        let imported = with_timeout(stage.owner.requests.import().run(
            &cat("felix"),
            &rows,
            OVERWRITE,
            begins_by,
        ))
        .await
        .expect("an import");
        assert_eq!(imported, ImportedRows::default());
        assert!(stage.stored("felix", "food").is_some());
        stage.end().await;
    }

    fn replacing(id: &str) -> LoadedActor {
        LoadedActor {
            actor: cat(id),
            ops: vec![ActorOp::DeleteActor, upsert("food", "ants")],
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_batch_replaces_inactive_actors_and_leaves_active_ones_out() {
        let mut stage = Stage::open().await;
        let write = StateWrite {
            author: None,
            ops: vec![upsert("mood", "bad")],
            now: clock::wall(),
        };
        with_timeout(stage.owner.writes.commit(&cat("tom"), write))
            .await
            .expect("a write");
        let mut call = stage.call("felix");
        stage.next_app_request(&mut call).await.respond();
        with_timeout(call).await.expect("a call");

        let actors = ["tom", "felix", "anna"].map(replacing).to_vec();
        let load = PartitionLoad {
            revision_floor: 1 << 52,
            hold: None,
            terms: OVERWRITE,
            actors,
        };
        let outcome = with_timeout(stage.owner.requests.load(&load))
            .await
            .expect("a batch");
        assert_eq!(
            (outcome.left, outcome.of_actors.state.written),
            (vec![1], 2)
        );
        let revisions =
            ["tom", "felix", "anna"].map(|id| stage.stored(id, "food").map(|value| value.revision));
        assert_eq!(revisions, [Some(1 << 52), None, Some(1 << 52)]);
        assert_eq!(stage.stored("tom", "mood"), None);
        assert!(
            !stage.owner.scheduler.has_activation(&cat("tom")),
            "its turn has ended"
        );
        stage.end().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_restore_waits_for_the_running_turn_and_ends_the_activation_before_it_writes() {
        let mut stage = Stage::open().await;
        let mut call = stage.call("felix");
        let running = stage.next_app_request(&mut call).await;
        let (owner, begins_by) = (
            stage.owner.clone(),
            clock::monotonic().saturating_add(TIMEOUT),
        );
        let mut restore = Box::pin(async move {
            let LoadedActor { actor, ops } = replacing("felix");
            let import = owner.requests.import();
            import.run(&actor, &ops, OVERWRITE, begins_by).await
        });
        stage.assert_blocked(&mut restore).await;
        running.respond();
        with_timeout(call).await.expect("a call");
        let removal = stage.next_app_request(&mut restore).await;
        assert_eq!(
            (removal.line.as_str(), stage.stored("felix", "food")),
            ("DELETE /actors/Cat/felix", None)
        );
        removal.respond();
        with_timeout(restore).await.expect("a restore");
        assert!(stage.stored("felix", "food").is_some());
        stage.end().await;
    }

    #[test]
    fn a_row_is_written_if_it_is_missing_or_if_it_differs_and_may_be_overwritten() {
        let mut counts = ImportCounts::default();
        let written = [None, Some(true), Some(false)].map(|is_same| counts.count(is_same, false));
        assert_eq!(
            (written, counts),
            (
                [true, false, false],
                ImportCounts {
                    written: 1,
                    kept: 1,
                    same: 1
                }
            )
        );
        let written = [None, Some(true), Some(false)].map(|is_same| counts.count(is_same, true));
        assert_eq!(
            (written, counts),
            (
                [true, false, true],
                ImportCounts {
                    written: 3,
                    kept: 1,
                    same: 2
                }
            )
        );
    }
}
