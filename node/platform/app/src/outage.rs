//! Decides when an app that takes no calls is a problem for the operator. `channel/liveness.rs`
//! supplies the observations.
//!
//! In each rollout, a sidecar starts before its app and ends after it. So a closed port is a
//! problem only if it lasts.

use std::time::Duration;

use callboard_base::problems::{Problem, kinds};
use callboard_dapr::actor_config::MAX_DRAIN;
use callboard_util::Instant;

use crate::AppView;

/// How long an app may need from the start of its node until it is healthy.
pub const START_GRACE: Duration = Duration::from_secs(60);
/// How long a node may keep running after its app has ended.
const EXIT_GRACE: Duration = Duration::from_secs(10);
/// An app that ends again within this time is in a crash loop, and gets no grace.
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(60);

/// Tracks how long the app has been down.
#[derive(Debug)]
pub struct AppOutage {
    /// When the app was last healthy, if ever.
    healthy_at: Option<Instant>,
    /// When the app was last down after it had been healthy.
    down_at: Option<Instant>,
    /// The end of the grace period, after which an app that is still down is reported.
    grace_until: Instant,
}

impl AppOutage {
    /// Starts tracking. `now` is the start of the node.
    pub fn new(now: Instant) -> Self {
        Self {
            healthy_at: None,
            down_at: None,
            grace_until: now.saturating_add(START_GRACE),
        }
    }

    /// Records the current view of the app, and returns its problem, if it has one.
    pub fn observe(&mut self, now: Instant, view: &AppView, app_id: &str) -> Option<Problem> {
        if view.healthy {
            self.healthy_at = Some(now);
        }

        let is_draining = view.is_ending
            && self
                .healthy_at
                .is_some_and(|at| now.saturating_since(at) < MAX_DRAIN);
        if view.healthy || is_draining {
            let was_recently_down = self
                .down_at
                .is_some_and(|at| now.saturating_since(at) < CRASH_LOOP_WINDOW);
            self.grace_until = if was_recently_down {
                now
            } else {
                now.saturating_add(EXIT_GRACE)
            };
            return None;
        }

        self.down_at = self.healthy_at.is_some().then_some(now);
        if view.is_starting() && now < self.grace_until {
            return None;
        }

        let (symptom, advice) = if view.port_open {
            ("fails its health checks", "read the log of the app")
        } else {
            (
                "does not answer its node",
                "start the app, and check that it listens on the port of --app-port",
            )
        };
        Some(Problem::new(
            kinds::APP_DOWN,
            format!("app {app_id} {symptom}"),
            advice,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows each view for its number of seconds, and returns the first second with a problem.
    fn first_listed(phases: &[(&AppView, usize)]) -> Option<u64> {
        let mut outage = AppOutage::new(Instant(0));
        let views = phases
            .iter()
            .flat_map(|(view, seconds)| std::iter::repeat_n(*view, *seconds));
        (0..).zip(views).find_map(|(second, view)| {
            outage
                .observe(Instant(second * 1_000_000), view, "")
                .map(|_| second)
        })
    }

    #[test]
    fn an_app_is_listed_if_it_fails_or_stays_away_but_not_while_it_starts_or_ends() {
        let closed = AppView::default();
        let ending = AppView {
            is_ending: true,
            ..AppView::default()
        };
        let warming_up = AppView {
            port_open: true,
            ..AppView::default()
        };
        let unhealthy = AppView {
            config_read: true,
            ..warming_up.clone()
        };
        let healthy = AppView {
            healthy: true,
            ..unhealthy.clone()
        };

        let pod = [
            (&closed, 30),
            (&warming_up, 20),
            (&healthy, 100),
            (&ending, 25),
            (&closed, 5),
        ];
        assert_eq!(first_listed(&pod), None);
        assert_eq!(first_listed(&[(&closed, 100)]), Some(60));
        assert_eq!(first_listed(&[(&warming_up, 100)]), Some(60));
        assert_eq!(first_listed(&[(&healthy, 1), (&closed, 100)]), Some(10));
        assert_eq!(first_listed(&[(&healthy, 1), (&ending, 100)]), Some(69));
        assert_eq!(first_listed(&[(&healthy, 1), (&unhealthy, 100)]), Some(1));
        assert_eq!(
            first_listed(&[(&healthy, 1), (&closed, 2), (&healthy, 1), (&closed, 2)]),
            Some(4)
        );
    }
}
