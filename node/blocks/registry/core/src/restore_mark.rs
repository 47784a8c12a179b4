//! The restore mark, which allows only one restore at a time. The mark is one row of the registry,
//! so each change of it is atomic.
//!
//! ```text
//!   Begin -> Checking -> Loading -> Completing -> Close
//!               '-----------'-----> Abandoning -> Close
//! ```
//!
//! A *run* is one attempt at a restore, by one `callboard restore` command. A *hold* keeps clients
//! away from the data that is being restored.
//!
//! The partitions get their hold after `Begin`, and lose it before `Close`. So the mark is open as
//! long as any data is held, and no row is loaded after any data is served again. A command that
//! repeats the same plan takes the restore over under a higher run. It need not wait for the
//! earlier command, whose requests are refused from then on.
//!
//! A *recovery*, which rebuilds the cluster after the loss of a majority and raises its generation,
//! may lose rows that a run has sent. So it ends the run, and the next one sends all rows again.
//!
//! The mark is in backups, too. If a restore was loading at the moment of a backup, the backup has
//! only a part of its rows. The restore of that backup then ends with the same restore open.

use std::collections::BTreeSet;

use callboard_machine::partition::HoldScope;
use serde::{Deserialize, Serialize};

/// The cluster's record of restores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreMark {
    /// The number of the latest run. It only increases.
    pub run: u64,
    /// The unfinished restore, if any.
    pub open: Option<OpenRestore>,
}

/// A restore that runs, or was interrupted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OpenRestore {
    /// The data to restore.
    pub plan: RestorePlan,
    /// When its first run began, in microseconds since 1970.
    pub since: i64,
    /// The current phase.
    pub phase: RestorePhase,
    /// Whether the topics are left unchanged, because the cluster already had events.
    pub keeps_topics: bool,
    /// The identifier of the step sequence. See [`RestoreRequest::sequence`].
    pub sequence: String,
    /// How many steps of that sequence the cluster has committed.
    pub steps: u64,
    /// The recovery generation in which its latest run began.
    #[serde(default)]
    pub generation: u64,
    /// The restore that was loading at the moment of the backup. It is open when this one is
    /// complete.
    #[serde(default)]
    pub inherited: Option<Box<OpenRestore>>,
}

/// The selection of rows to restore. Two commands with equal plans have the same result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestorePlan {
    /// The path of the manifest. It begins with the id of the backup.
    pub manifest: String,
    /// The point in time to restore, in microseconds since 1970.
    pub time: i64,
    /// The value of `--at`, in microseconds since 1970.
    pub at: Option<i64>,
    /// The namespace of `types`.
    pub namespace: String,
    /// The actor types from `--type`. Empty means the whole backup.
    pub types: BTreeSet<String>,
    /// The actor ids from `--id`.
    pub ids: BTreeSet<String>,
    /// Whether `--without-reminders` was passed.
    pub without_reminders: bool,
    /// Whether `--without-topics` was passed.
    pub without_topics: bool,
}

/// The phases of an [`OpenRestore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RestorePhase {
    /// The partitions get their hold, and a node checks what the cluster has. No row is written
    /// yet.
    Checking,
    /// The command sends rows.
    Loading,
    /// All rows are loaded, and the partitions lose their hold.
    Completing,
    /// The restore is abandoned, and the partitions lose their hold.
    Abandoning,
}

/// A command's request to begin or continue a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The data to restore.
    pub plan: RestorePlan,
    /// The identifier of the step sequence. Two runs of a plan with the same value take the same
    /// steps in the same order.
    pub sequence: String,
    /// Whether `--overwrite` was passed.
    pub overwrite: bool,
    /// The highest revision that the backup proves.
    pub highest: u64,
}

/// The cluster state that a command needs before it reads a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreTarget {
    /// The id of the cluster.
    pub cluster: String,
    /// A user-facing name for one kind of data in the cluster, or `None` if the cluster is empty.
    pub data: Option<String>,
    /// The maximum number of partitions that the cluster can reach. The shards of outboxes and
    /// actors depend on it.
    pub max_partitions: u32,
    /// The unfinished restore, if any.
    pub open: Option<OpenRestore>,
}

/// A change of the mark.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MarkChange {
    /// Begins a run.
    Begin(Box<RestoreRequest>),
    /// A step of the run with this number.
    Of(u64, RunStep),
    /// An operator gives up the open restore. The run number increases even if there is none,
    /// because a recovery may have lost the mark of a hold.
    Abandon,
}

/// A step that a run records in the mark. Each step may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunStep {
    /// The cluster may accept the rows.
    Accept {
        /// The value for [`OpenRestore::keeps_topics`].
        keeps_topics: bool,
    },
    /// The cluster may not accept the rows.
    Refuse,
    /// The cluster has committed this many steps.
    Progress(u64),
    /// The cluster has all rows.
    Complete,
    /// No partition has the hold any more.
    Close,
}

/// Why a restore may not begin or continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreRefusal {
    /// Another restore is open. The field describes it.
    Other(String),
    /// A restore is in the phase `Abandoning`.
    Abandoning,
    /// The run was abandoned, or taken over by another command.
    Replaced,
    /// A recovery has ended the run.
    Recovered,
    /// A recovery happened during the phase `Completing`, in which no row may be loaded again.
    RecoveredAtEnd,
    /// The cluster is not empty. The field names the kind of data.
    HasData(String),
}

impl std::fmt::Display for RestoreRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Other(open) => write!(
                f,
                "another restore runs or was interrupted: {open}. Nothing was changed. Wait for \
                 it, repeat its command, or give it up with `callboard restore --abandon`"
            ),
            Self::Abandoning => f.write_str(
                "a restore is partly abandoned. Run `callboard restore --abandon` again",
            ),
            Self::Replaced => {
                f.write_str("this restore was abandoned, or another command has taken it over")
            }
            Self::Recovered => f.write_str(
                "the cluster was recovered during this restore, and may have lost \
                 rows of it",
            ),
            Self::RecoveredAtEnd => f.write_str(
                "the cluster was recovered at the end of this restore, and may have lost rows of \
                 it. Clients may have written since. Run `callboard restore --abandon`, and then \
                 restore again with --overwrite",
            ),
            Self::HasData(data) => write!(
                f,
                "the cluster is not empty: it has {data}. Nothing was changed. Restore into a \
                 new cluster, restore only some actors with --type, or replace what the backup \
                 has with --overwrite"
            ),
        }
    }
}

impl std::error::Error for RestoreRefusal {}

impl RestoreMark {
    /// Applies a change, and returns the new mark. `now` is in microseconds since 1970.
    /// `generation` is the cluster's recovery generation.
    ///
    /// # Errors
    ///
    /// Another restore is open, or the run of the step has ended.
    pub fn apply(
        self,
        change: MarkChange,
        now: i64,
        generation: u64,
    ) -> Result<Self, RestoreRefusal> {
        // Using the clock keeps the number above those of runs that a recovery has lost.
        let next_run = self
            .run
            .saturating_add(1)
            .max(u64::try_from(now).unwrap_or_default());

        match change {
            MarkChange::Begin(request) => Ok(Self {
                run: next_run,
                open: Some(begin_run(self.open, *request, now, generation)?),
            }),
            MarkChange::Abandon => Ok(Self {
                run: next_run,
                open: self.open.map(|open| open.abandon(generation)),
            }),
            MarkChange::Of(run, step) => {
                self.check_run(run, generation)?;
                let successor = if step == RunStep::Close {
                    self.successor()
                } else {
                    None
                };
                Ok(match successor {
                    Some(next) => Self {
                        run: next_run,
                        open: Some(OpenRestore {
                            generation,
                            ..next.clone()
                        }),
                    },
                    None => Self {
                        run,
                        open: self.open.and_then(|open| open.advance(step)),
                    },
                })
            }
        }
    }

    /// Checks that this run may continue in this recovery generation.
    ///
    /// # Errors
    ///
    /// It is not the latest run, or a recovery has ended it.
    pub fn check_run(&self, run: u64, generation: u64) -> Result<(), RestoreRefusal> {
        if run != self.run {
            return Err(RestoreRefusal::Replaced);
        }

        let before_recovery = self
            .open
            .as_ref()
            .filter(|open| open.generation < generation);
        match before_recovery {
            Some(open) if open.phase == RestorePhase::Completing => {
                Err(RestoreRefusal::RecoveredAtEnd)
            }
            Some(_) => Err(RestoreRefusal::Recovered),
            None => Ok(()),
        }
    }

    /// Returns the inherited restore that becomes open after `Close`.
    pub fn successor(&self) -> Option<&OpenRestore> {
        self.open
            .as_ref()
            .filter(|open| open.phase == RestorePhase::Completing)?
            .inherited
            .as_deref()
    }

    /// Returns the restore that is only partly contained in a backup with this mark. Its progress
    /// is reset, since none of its steps counts in another cluster.
    pub fn half_done(&self) -> Option<OpenRestore> {
        let open = self
            .open
            .as_ref()
            .filter(|open| open.phase == RestorePhase::Loading)
            .or(self.successor())?;
        Some(OpenRestore {
            steps: 0,
            inherited: None,
            ..open.clone()
        })
    }
}

/// Opens a restore, or takes over the open one if it has the same plan.
fn begin_run(
    open: Option<OpenRestore>,
    request: RestoreRequest,
    now: i64,
    generation: u64,
) -> Result<OpenRestore, RestoreRefusal> {
    let RestoreRequest { plan, sequence, .. } = request;
    let Some(open) = open else {
        return Ok(OpenRestore {
            plan,
            since: now,
            phase: RestorePhase::Checking,
            keeps_topics: false,
            sequence,
            steps: 0,
            generation,
            inherited: None,
        });
    };

    open.check_continues(&plan)?;
    let is_recovered = open.generation < generation;
    if is_recovered && open.phase == RestorePhase::Completing {
        return Err(RestoreRefusal::RecoveredAtEnd);
    }

    let steps = if open.sequence == sequence && !is_recovered {
        open.steps
    } else {
        0
    };
    Ok(OpenRestore {
        sequence,
        steps,
        generation,
        ..open
    })
}

impl OpenRestore {
    /// Checks that a command with this plan may take the restore over.
    ///
    /// # Errors
    ///
    /// The plan differs, or the restore is being abandoned.
    pub fn check_continues(&self, plan: &RestorePlan) -> Result<(), RestoreRefusal> {
        if self.phase == RestorePhase::Abandoning {
            return Err(RestoreRefusal::Abandoning);
        }
        if self.plan == *plan {
            Ok(())
        } else {
            Err(RestoreRefusal::Other(self.plan.to_string()))
        }
    }

    /// Moves to `Abandoning`, unless all rows are loaded and no recovery has happened since.
    fn abandon(self, generation: u64) -> Self {
        let is_fully_loaded =
            self.phase == RestorePhase::Completing && self.generation >= generation;
        if is_fully_loaded {
            self
        } else {
            Self {
                phase: RestorePhase::Abandoning,
                generation,
                ..self
            }
        }
    }

    /// Applies a step, and returns `None` if it closes the restore. A step that does not fit the
    /// phase is a late repetition, and changes nothing.
    fn advance(self, step: RunStep) -> Option<Self> {
        use RestorePhase::{Abandoning, Checking, Completing, Loading};
        match (self.phase, step) {
            (Checking, RunStep::Accept { keeps_topics }) => Some(Self {
                phase: Loading,
                keeps_topics,
                ..self
            }),
            (Checking, RunStep::Refuse) => Some(Self {
                phase: Abandoning,
                ..self
            }),
            (Loading, RunStep::Progress(steps)) => Some(Self {
                steps: steps.max(self.steps),
                ..self
            }),
            (Loading, RunStep::Complete) => Some(Self {
                phase: Completing,
                ..self
            }),
            (Completing | Abandoning, RunStep::Close) => None,
            (Checking | Loading | Completing | Abandoning, _) => Some(self),
        }
    }
}

impl RestoreRequest {
    /// Checks that a whole backup goes only into an empty cluster, unless `overwrite` is set.
    /// `data` is as in [`RestoreTarget`].
    ///
    /// # Errors
    ///
    /// The cluster has data that the restore may not replace.
    pub fn check_data(&self, data: Option<&str>) -> Result<(), RestoreRefusal> {
        let obstacle = data.filter(|_| self.plan.is_whole() && !self.overwrite);
        match obstacle {
            Some(data) => Err(RestoreRefusal::HasData(data.to_owned())),
            None => Ok(()),
        }
    }
}

impl RestorePlan {
    /// Whether the plan restores the whole backup rather than selected actors.
    pub fn is_whole(&self) -> bool {
        self.types.is_empty()
    }

    /// Whether both plans may write the same actor.
    pub fn overlaps(&self, other: &Self) -> bool {
        let shares_id =
            self.ids.is_empty() || other.ids.is_empty() || !self.ids.is_disjoint(&other.ids);
        let shares_type =
            self.namespace == other.namespace && !self.types.is_disjoint(&other.types);
        self.is_whole() || other.is_whole() || (shares_type && shares_id)
    }

    /// Returns the data that partitions must hold during this restore.
    pub fn scope(&self) -> HoldScope {
        let Self {
            namespace,
            types,
            ids,
            ..
        } = self.clone();

        if self.is_whole() {
            HoldScope::Whole
        } else {
            HoldScope::Actors {
                namespace,
                types,
                ids,
            }
        }
    }
}

/// Formats the backup id and the flags of the command. Long lists are truncated.
impl std::fmt::Display for RestorePlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const MAX_LISTED: usize = 5;

        write!(
            f,
            "backup {}",
            self.manifest.split('/').next().unwrap_or_default()
        )?;
        if let Some(at) = self.at.and_then(chrono::DateTime::from_timestamp_micros) {
            write!(
                f,
                " --at {}",
                at.to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true)
            )?;
        }

        for (flag, names) in [("--type", &self.types), ("--id", &self.ids)] {
            for name in names.iter().take(MAX_LISTED) {
                write!(f, " {flag} {}", name.escape_debug())?;
            }
            if names.len() > MAX_LISTED {
                write!(f, " and {} more", names.len() - MAX_LISTED)?;
            }
        }

        if self.without_reminders {
            f.write_str(" --without-reminders")?;
        }
        if self.without_topics {
            f.write_str(" --without-topics")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::RestorePhase::{Abandoning, Checking, Completing, Loading};
    use super::*;

    fn begin(manifest: &str, sequence: &str) -> MarkChange {
        let plan = RestorePlan {
            manifest: manifest.to_owned(),
            ..RestorePlan::default()
        };
        MarkChange::Begin(Box::new(RestoreRequest {
            plan,
            sequence: sequence.to_owned(),
            ..Default::default()
        }))
    }

    #[test]
    fn one_restore_is_open_at_a_time_and_only_its_latest_run_goes_on() {
        let mut mark = RestoreMark::default();
        for (change, expected) in [
            (begin("a", "s"), Ok(Some((Checking, 0)))),
            (
                begin("b", "s"),
                Err(RestoreRefusal::Other("backup a".to_owned())),
            ),
            (
                MarkChange::Of(
                    1,
                    RunStep::Accept {
                        keeps_topics: false,
                    },
                ),
                Ok(Some((Loading, 0))),
            ),
            (
                MarkChange::Of(1, RunStep::Progress(7)),
                Ok(Some((Loading, 7))),
            ),
            (MarkChange::Of(1, RunStep::Close), Ok(Some((Loading, 7)))),
            (begin("a", "s"), Ok(Some((Loading, 7)))),
            (
                MarkChange::Of(1, RunStep::Complete),
                Err(RestoreRefusal::Replaced),
            ),
            (begin("a", "t"), Ok(Some((Loading, 0)))),
            (
                MarkChange::Of(3, RunStep::Complete),
                Ok(Some((Completing, 0))),
            ),
            // Some partitions may serve already, so no row may be loaded again.
            (begin("a", "u"), Ok(Some((Completing, 0)))),
            (MarkChange::Of(4, RunStep::Close), Ok(None)),
            (MarkChange::Of(4, RunStep::Complete), Ok(None)),
            (begin("b", "s"), Ok(Some((Checking, 0)))),
            (MarkChange::Abandon, Ok(Some((Abandoning, 0)))),
            (begin("b", "s"), Err(RestoreRefusal::Abandoning)),
            (MarkChange::Of(6, RunStep::Close), Ok(None)),
            (
                MarkChange::Of(5, RunStep::Complete),
                Err(RestoreRefusal::Replaced),
            ),
        ] {
            let changed = mark.clone().apply(change.clone(), 0, 0);
            mark = changed.clone().unwrap_or(mark);
            assert_eq!(
                changed.map(|mark| mark.open.map(|open| (open.phase, open.steps))),
                expected,
                "{change:?}"
            );
        }
    }

    #[test]
    fn a_recovery_ends_the_run_and_no_step_before_it_counts() {
        let mut mark = RestoreMark::default();
        for (generation, change, expected) in [
            (0, begin("a", "s"), Ok(Some((Checking, 0)))),
            (
                0,
                MarkChange::Of(
                    1,
                    RunStep::Accept {
                        keeps_topics: false,
                    },
                ),
                Ok(Some((Loading, 0))),
            ),
            (
                0,
                MarkChange::Of(1, RunStep::Progress(7)),
                Ok(Some((Loading, 7))),
            ),
            (
                5,
                MarkChange::Of(1, RunStep::Progress(9)),
                Err(RestoreRefusal::Recovered),
            ),
            (
                5,
                MarkChange::Of(1, RunStep::Complete),
                Err(RestoreRefusal::Recovered),
            ),
            (5, begin("a", "s"), Ok(Some((Loading, 0)))),
            (
                5,
                MarkChange::Of(2, RunStep::Complete),
                Ok(Some((Completing, 0))),
            ),
            (
                6,
                MarkChange::Of(2, RunStep::Complete),
                Err(RestoreRefusal::RecoveredAtEnd),
            ),
            (6, begin("a", "s"), Err(RestoreRefusal::RecoveredAtEnd)),
            (6, MarkChange::Abandon, Ok(Some((Abandoning, 0)))),
            (6, MarkChange::Of(3, RunStep::Close), Ok(None)),
        ] {
            let changed = mark.clone().apply(change.clone(), 0, generation);
            mark = changed.clone().unwrap_or(mark);
            assert_eq!(
                changed.map(|mark| mark.open.map(|open| (open.phase, open.steps))),
                expected,
                "{change:?}"
            );
        }
    }

    #[test]
    fn plans_overlap_if_they_may_name_the_same_actor() {
        let names = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let plan = |types, ids| RestorePlan {
            types: names(types),
            ids: names(ids),
            ..RestorePlan::default()
        };
        let others = [
            plan("", ""),
            plan("Cat", ""),
            plan("Cat Dog", "tom"),
            plan("Cat", "kim"),
            plan("Dog", ""),
        ];
        assert_eq!(
            others.map(|other| plan("Cat", "tom").overlaps(&other)),
            [true, true, true, false, false]
        );
    }

    #[test]
    fn a_cluster_with_data_takes_only_an_undo_or_an_overwrite() {
        let whole = RestoreRequest::default();
        assert_eq!(
            [None, Some("state")].map(|data| whole.check_data(data).is_ok()),
            [true, false]
        );
        let plan = RestorePlan {
            types: ["Cat".to_owned()].into(),
            ..RestorePlan::default()
        };
        for request in [
            RestoreRequest {
                plan,
                ..whole.clone()
            },
            RestoreRequest {
                overwrite: true,
                ..whole
            },
        ] {
            assert_eq!(request.check_data(Some("state")), Ok(()));
        }
    }
}
