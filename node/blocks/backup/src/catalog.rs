//! Decides which manifest restores a moment, and which backups may be deleted.
//!
//! A backup has a chain of numbered *manifests*. Each makes it restorable up to one *cut*, a
//! consistent moment of the cluster. Clocks may jump, so only the position in the cluster's history
//! (`history.rs`) says which backup is the latest. Times count where the operator has named one:
//! for `--at`, and for the retention.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_types::Timestamp;

use crate::history::HistoryPosition;
use crate::names::{BackupId, ManifestName, cluster_tag};
use crate::times::time_text;

/// The number of later backups, complete or not, after which a backup without a manifest is
/// abandoned.
const MAX_LATER_ATTEMPTS: usize = 3;
/// The maximum number of branch tips that are compared in one backup.
const MAX_TIPS: usize = 4;
/// How soon after a moment a backup must have a cut in order to cover it. An idle cluster has one
/// each minute.
const COVERAGE_WINDOW: Duration = Duration::from_secs(120);

/// Which moment to restore, and of which cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupChoice {
    /// The moment to restore, or `None` for the latest.
    pub at: Option<Timestamp>,
    /// The cluster to choose if several have backups under the URL.
    pub cluster: ClusterChoice,
}

/// A filter on backups by cluster id. It is ignored if it would leave none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ClusterChoice {
    /// The backups of all clusters.
    #[default]
    Any,
    /// The backups of this cluster.
    Prefer(String),
    /// The backups of all other clusters.
    Avoid(String),
}

/// A summary of a backup, derived from its manifests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupOutline {
    pub id: BackupId,
    /// The chain of manifests, or `None` if the backup is still being written or was interrupted.
    pub chain: Option<ChainOutline>,
}

/// A summary of the chain of manifests that leads to a moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChainOutline {
    pub first: ManifestName,
    /// The manifest with the first cut at or after the wanted moment, or else the last one.
    pub end: ManifestName,
    /// The position of `end` in the history, or `None` if it cannot be read.
    pub position: Option<HistoryPosition>,
    /// The lowest manifest number that is missing before `end`.
    pub gap: Option<u64>,
}

impl ChainOutline {
    /// Outlines the chain that restores `at`. `last` is the latest of the [`tips`]. The caller sets
    /// `position`.
    pub fn new(names: &[ManifestName], last: &ManifestName, at: Option<Timestamp>) -> Option<Self> {
        // A writer that has repeated its first manifest may have left two. The one with the later
        // cut counts, because every branch covers that cut.
        let first = names
            .iter()
            .filter(|name| name.number == 1)
            .max()
            .or_else(|| names.iter().min())?;

        // A manifest with a later time than the last one was written with a wrong clock, so it is
        // ignored.
        let covering = at.and_then(|at| {
            names
                .iter()
                .filter(|name| (at..=last.cut).contains(&name.cut))
                .min()
        });
        let end = covering.unwrap_or(last);

        let numbers: BTreeSet<u64> = names.iter().map(|name| name.number).collect();
        let gap = (1..end.number).find(|number| !numbers.contains(number));
        Some(Self {
            first: first.clone(),
            end: end.clone(),
            position: None,
            gap,
        })
    }

    /// Returns a key by which a later backup of the same cluster sorts higher. The times decide
    /// only between backups with the same rows.
    pub fn rank(&self) -> (Option<HistoryPosition>, Timestamp, Timestamp) {
        (self.position, self.end.cut, self.first.cut)
    }
}

/// Returns the manifests with which a branch may end, the highest number first. Two writers make
/// two branches, and the longer one need not be the later one.
pub(crate) fn tips(names: &[ManifestName]) -> Vec<ManifestName> {
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for name in names {
        *counts.entry(name.number).or_default() += 1;
    }

    // A branch ends at a number that more manifests have than the next number.
    let is_tip =
        |name: &&ManifestName| counts.get(&name.number) > counts.get(&name.number.wrapping_add(1));
    let mut tips: Vec<_> = names.iter().filter(is_tip).collect();
    tips.sort_by_key(|name| (name.number, *name));
    tips.into_iter().rev().take(MAX_TIPS).cloned().collect()
}

/// Returns the backups that have a manifest, and that begin no later than `at`.
pub(crate) fn restorable(
    backups: &[BackupOutline],
    at: Timestamp,
) -> Vec<(&BackupId, &ChainOutline)> {
    let complete = backups
        .iter()
        .filter_map(|backup| Some((&backup.id, backup.chain.as_ref()?)));
    complete
        .filter(|(_, chain)| chain.first.cut <= at)
        .collect()
}

/// Chooses the backup nearest to the requested moment. The error says why there is none.
pub(crate) fn choose<'a>(
    backups: &'a [BackupOutline],
    choice: &BackupChoice,
) -> Result<(&'a BackupId, &'a ChainOutline), String> {
    let at = choice.at.unwrap_or(Timestamp::MAX);
    let mut candidates = restorable(backups, at);
    let candidate_count = candidates.len();

    let covers =
        |chain: &ChainOutline| (at..at.saturating_add(COVERAGE_WINDOW)).contains(&chain.end.cut);
    // Sort the best candidate of each cluster last, so that it wins in the map. A backup whose
    // position is unknown may be the latest.
    candidates.sort_by_key(|(_, chain)| (covers(chain), chain.position.is_none(), chain.rank()));
    let best: BTreeMap<&str, _> = candidates
        .into_iter()
        .map(|(id, chain)| (id.cluster_tag(), (id, chain)))
        .collect();

    let is_wanted = |id: &BackupId| match &choice.cluster {
        ClusterChoice::Any => true,
        ClusterChoice::Prefer(cluster) => id.cluster_tag() == cluster_tag(cluster),
        ClusterChoice::Avoid(cluster) => id.cluster_tag() != cluster_tag(cluster),
    };
    let mut best: Vec<_> = best.into_values().collect();
    if best.iter().any(|&(id, _)| is_wanted(id)) {
        best.retain(|&(id, _)| is_wanted(id));
    }

    match best[..] {
        [] => Err(explain_no_backup(backups)),
        [(id, chain)] if chain.position.is_none() && candidate_count > 1 => Err(format!(
            "{} is damaged or of a later version, and may be of the latest backup. To use \
             another backup, add its id to the path, after a `/`",
            chain.end.path(id)
        )),
        [only] => Ok(only),
        _ => {
            let to_line = |(id, chain): (&BackupId, &ChainOutline)| {
                format!("\n  {id}  up to {}", time_text(chain.end.cut))
            };
            let lines: String = best.into_iter().map(to_line).collect();
            Err(format!(
                "it has backups of several clusters. Add one of these to its path, after a \
                 `/`:{lines}"
            ))
        }
    }
}

fn explain_no_backup(backups: &[BackupOutline]) -> String {
    let earliest = restorable(backups, Timestamp::MAX)
        .into_iter()
        .map(|(_, chain)| chain.first.cut)
        .min();
    match (earliest, backups.last()) {
        (Some(earliest), _) => format!(
            "the earliest moment that can be restored is {}",
            time_text(earliest)
        ),
        (None, Some(BackupOutline { id, .. })) => {
            format!(
                "it has no whole backup. {id}/manifests is missing: that backup was cut off, or \
                 is being written"
            )
        }
        (None, None) => "it has no backup".to_owned(),
    }
}

/// Returns the backup that ends last among those without a gap that begin by `horizon`. Those
/// before it are not needed for later moments. It need not be the one that begins last: two drivers
/// may each begin a backup, and one of them stops.
pub(crate) fn oldest_needed(
    backups: &[BackupOutline],
    horizon: Timestamp,
) -> Option<(&BackupId, &ChainOutline)> {
    let sound = restorable(backups, horizon)
        .into_iter()
        .filter(|(_, chain)| chain.gap.is_none());
    sound.max_by_key(|(_, chain)| chain.rank())
}

/// Returns the backups that `needed` replaces, and those that will never be complete. All of
/// `backups` are continuous backups of one cluster. A time after `now` is that of a wrong clock.
pub(crate) fn obsolete(
    backups: &[BackupOutline],
    needed: Option<&ChainOutline>,
    now: Timestamp,
) -> Vec<BackupId> {
    let is_replaced = |chain: &ChainOutline, needed: &ChainOutline| {
        let is_misdated = chain.first.cut > now && chain.position < needed.position;
        is_misdated || (chain.first.cut < needed.first.cut && chain.position <= needed.position)
    };
    let is_obsolete = |backup: &&BackupOutline| match &backup.chain {
        Some(chain) => needed.is_some_and(|needed| is_replaced(chain, needed)),
        None => {
            let is_later = |other: &&BackupOutline| {
                backup.id.began() < other.id.began() && other.id.began() <= now
            };
            let later: Vec<_> = backups.iter().filter(is_later).collect();
            later.len() >= MAX_LATER_ATTEMPTS || later.iter().any(|other| other.chain.is_some())
        }
    };

    backups
        .iter()
        .filter(is_obsolete)
        .map(|backup| backup.id.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its manifests have these cuts, in seconds. A cut of 0 stands for a missing manifest.
    fn backup(cluster: &str, began: i64, cuts: &[i64], at: Option<i64>) -> BackupOutline {
        let present = (1..).zip(cuts).filter(|(_, cut)| **cut > 0);
        let names: Vec<_> = present
            .map(|(number, cut)| ManifestName::new(number, second(*cut), b""))
            .collect();
        let chain = names
            .last()
            .and_then(|last| ChainOutline::new(&names, last, at.map(second)));
        // A clock that is ahead adds a multiple of 1,000 seconds.
        let place = |cut: Timestamp| HistoryPosition {
            entries: cut.as_secs().unsigned_abs() % 1_000,
            ..HistoryPosition::default()
        };
        let chain = chain.map(|chain| ChainOutline {
            position: Some(place(chain.end.cut)),
            ..chain
        });
        BackupOutline {
            id: BackupId::new(second(began), cluster, 0),
            chain,
        }
    }

    fn second(second: i64) -> Timestamp {
        Timestamp::from_secs(second)
    }

    #[test]
    fn the_backup_that_comes_nearest_to_the_moment_is_chosen() {
        for (at, chosen) in [
            (None, Some((1, 50))),
            (Some(9), None),
            (Some(10), Some((0, 10))),
            (Some(11), Some((0, 20))),
            (Some(35), Some((0, 30))),
            (Some(41), Some((1, 50))),
            (Some(99), Some((1, 50))),
        ] {
            let backups = [
                backup("a", 1, &[10, 20, 30], at),
                backup("a", 25, &[40, 50], at),
                backup("a", 60, &[], at),
            ];
            let found = choose(
                &backups,
                &BackupChoice {
                    at: at.map(second),
                    cluster: ClusterChoice::Any,
                },
            );
            let expected =
                chosen.map(|(index, cut): (usize, i64)| (&backups[index].id, second(cut)));
            assert_eq!(
                found.ok().map(|(id, chain)| (id, chain.end.cut)),
                expected,
                "{at:?}"
            );
        }
    }

    #[test]
    fn the_backup_of_another_cluster_is_never_chosen_by_its_time() {
        let backups = [
            backup("old", 1, &[10], None),
            backup("new", 20, &[30], None),
        ];
        let chosen = |cluster| {
            choose(&backups, &BackupChoice { at: None, cluster }).map(|(id, _)| id.clone())
        };
        assert_eq!(
            chosen(ClusterChoice::Avoid("new".into())),
            Ok(backups[0].id.clone())
        );
        assert_eq!(
            chosen(ClusterChoice::Prefer("new".into())),
            Ok(backups[1].id.clone())
        );
        for cluster in [
            ClusterChoice::Any,
            ClusterChoice::Avoid("third".into()),
            ClusterChoice::Prefer("third".into()),
        ] {
            let text = chosen(cluster).unwrap_err();
            assert!(
                backups
                    .iter()
                    .all(|backup| text.contains(backup.id.as_str())),
                "{text}"
            );
        }
    }

    #[test]
    fn every_moment_since_the_horizon_stays_restorable() {
        let backups = [
            backup("a", 1, &[10, 20], None),
            backup("a", 15, &[], None),
            backup("a", 25, &[30, 40], None),
            backup("a", 45, &[50, 0, 70], None),
            backup("a", 75, &[], None),
        ];
        for (horizon, removed) in [
            (5, vec![1]),
            (29, vec![1]),
            (30, vec![0, 1]),
            (999, vec![0, 1]),
        ] {
            let needed = oldest_needed(&backups, second(horizon)).map(|(_, chain)| chain);
            let expected: Vec<_> = removed
                .into_iter()
                .map(|index: usize| backups[index].id.clone())
                .collect();
            assert_eq!(
                obsolete(&backups, needed, second(999)),
                expected,
                "{horizon}"
            );
        }
    }

    #[test]
    fn a_backup_that_was_given_up_does_not_replace_an_older_one_that_goes_on() {
        let backups = [
            backup("a", 1, &[10, 20, 90], None),
            backup("a", 2, &[12, 14], None),
        ];
        for horizon in [13, 50, 999] {
            let (id, needed) = oldest_needed(&backups, second(horizon)).unwrap();
            assert_eq!(*id, backups[0].id, "{horizon}");
            assert!(
                obsolete(&backups, Some(needed), second(999)).is_empty(),
                "{horizon}"
            );
        }
    }

    #[test]
    fn a_time_in_the_future_makes_no_backup_the_latest_and_removes_no_other() {
        let all = |at| {
            let cuts: [(i64, &[i64]); 4] = [
                (1, &[10, 9_020]),
                (9_020, &[9_022]),
                (25, &[30, 9_040, 50]),
                (60, &[]),
            ];
            cuts.map(|(began, cuts)| backup("a", began, cuts, at))
        };
        for (at, cut) in [(None, 50), (Some(10), 10), (Some(35), 50), (Some(55), 50)] {
            let choice = BackupChoice {
                at: at.map(second),
                cluster: ClusterChoice::Any,
            };
            assert_eq!(
                choose(&all(at), &choice).unwrap().1.end.cut,
                second(cut),
                "{at:?}"
            );
        }
        let mut backups = all(None);
        for (horizon, removed) in [(15, 0), (55, 2)] {
            let needed = oldest_needed(&backups, second(horizon)).map(|(_, chain)| chain);
            let expected: Vec<_> = backups[..removed]
                .iter()
                .map(|backup| backup.id.clone())
                .collect();
            assert_eq!(obsolete(&backups, needed, second(70)), expected);
        }
        backups[0].chain.as_mut().unwrap().position = None;
        assert!(
            choose(&backups, &BackupChoice::default())
                .unwrap_err()
                .contains(backups[0].id.as_str())
        );
    }

    #[test]
    fn attempts_that_fail_again_and_again_do_not_fill_the_bucket() {
        let backups: Vec<_> = (1..=4).map(|began| backup("a", began, &[], None)).collect();
        assert_eq!(
            obsolete(&backups, None, second(999)),
            [backups[0].id.clone()]
        );
    }
}
