//! Decides when the job of a cron binding is a *stray*: no instance of the app has its binding any
//! more, so it would tick in vain for ever.
//!
//! A node knows only its own resource files. During a rolling update of an app, some instances have
//! a binding and others do not. A node without it refuses the tick, and the owner tries an instance
//! at random again. If one node has refused the same tick many times, each other instance has very
//! probably refused it, too: the chance that it was never asked is about `2^-REFUSALS`, with any
//! number of instances. Then the node deletes the job. If that was wrong, an instance with the
//! binding recreates the job.

use std::collections::BTreeMap;

/// How often one node refuses a tick before it deletes the job.
const REFUSALS: u32 = 20;
/// The maximum number of jobs for which a node counts refusals.
const MAX_JOBS: usize = 1_024;

/// The ticks that this node has refused. Maps each job to its latest tick number and the count of
/// refusals.
#[derive(Debug, Default)]
pub(crate) struct RefusedTicks(BTreeMap<String, (u64, u32)>);

impl RefusedTicks {
    /// Counts a refusal of tick number `tick`. Returns whether the job is to be deleted.
    pub fn record_refusal(&mut self, job: &str, tick: u64) -> bool {
        if self.0.len() >= MAX_JOBS {
            self.0.clear();
        }

        let earlier_refusals = self
            .0
            .remove(job)
            .filter(|(latest, _)| *latest == tick)
            .map_or(0, |(_, count)| count);
        let is_stray = earlier_refusals + 1 >= REFUSALS;
        if !is_stray {
            self.0.insert(job.to_owned(), (tick, earlier_refusals + 1));
        }
        is_stray
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_deleted_only_if_no_other_instance_takes_its_tick() {
        let mut refused = RefusedTicks::default();
        for tick in 1..100 {
            assert!(
                (1..REFUSALS).all(|_| !refused.record_refusal("job", tick)),
                "another instance has taken tick {tick}"
            );
        }
        assert!(!refused.record_refusal("other", 99));
        assert!(refused.record_refusal("job", 99));
        assert!(
            !refused.record_refusal("job", 99),
            "a job that is made again begins with no refusals"
        );
    }
}
