//! The state of the app as the node observes it. This module only draws conclusions; `supervise`
//! makes the observations.
//!
//! First the app's port opens. With health checks, a first probe must then succeed. Then
//! `/dapr/config` is read: once for each process of the app, and again if a type is called that the
//! app did not declare. The app hosts the types that it declares while it is healthy. If a health
//! check fails, the types are withdrawn; if one passes again, they return without another request.
//!
//! The app's process counts as ended only on proof: a refused connection while no request is under
//! way, or the report of the parent process. All steps then start again, with a higher process
//! number. A connection reset, a timeout or a failed check proves nothing.
//!
//! A server that shuts down gracefully closes its port first, and then finishes its requests.
//! During that time, the app gets no new requests, but its running turns still count.
//!
//! Only consecutive failures count. Dapr also counts those between successful checks, so that three
//! late responses in a month take an app out of service.

use std::sync::Arc;

use callboard_dapr::actor_config::HostedTypes;

use super::AppView;

/// Which observations the supervisor makes.
#[derive(Debug, Clone, Copy)]
pub struct ObservationPlan {
    /// How many failed checks make the app unhealthy. `None` without health checks.
    pub failure_threshold: Option<u32>,
    /// Whether `/dapr/config` is fetched.
    pub read_config: bool,
}

/// An observation of the app.
#[derive(Debug)]
pub enum AppEvent {
    /// The port accepted a connection.
    Accepted,
    /// The port refused a connection, so no process listens on it.
    Refused,
    /// The port refused a connection, and the app has not finished its last requests.
    Closed,
    /// The parent process reports that the app's process has ended.
    Gone,
    /// A health probe succeeded or failed.
    Probed { healthy: bool },
    /// The response to `/dapr/config`. `None` if the app hosts no types.
    Config(Option<HostedTypes>),
    /// The response to a later request for `/dapr/config`. Another process may listen now, even if
    /// the port was never seen closed.
    ConfigRefreshed(HostedTypes),
}

/// What the supervisor does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservationStep {
    /// Dial until the port opens.
    Dial,
    /// Probe until the first success.
    Probe,
    ReadConfig,
    /// Watch the port and, with health checks, probe the app.
    Watch,
}

/// A change of the app that is logged for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppStatusChange {
    /// The app's port has closed.
    Gone,
    /// The app's port is open, but its health checks fail.
    Unhealthy,
    /// The app's health checks pass, for the first time or again.
    Healthy,
}

impl AppStatusChange {
    /// Classifies the change between two views. Returns `None` if no variant applies, for example
    /// if the port has just opened.
    pub fn between(before: &AppView, after: &AppView) -> Option<Self> {
        match (before.port_open, after.port_open) {
            (true, false) => Some(Self::Gone),
            (true, true) if before.healthy && !after.healthy => Some(Self::Unhealthy),
            (true, true) if !before.healthy && after.healthy => Some(Self::Healthy),
            (_, _) => None,
        }
    }
}

/// The state machine that derives the [`AppView`] from observations of the app.
#[derive(Debug)]
pub struct AppState {
    plan: ObservationPlan,
    view: AppView,
    /// The number of consecutive failed health checks.
    failures: u32,
    /// The types that this process of the app has declared. Kept while the app is unhealthy.
    types: Option<Arc<HostedTypes>>,
    /// Whether the end of the process has been counted since the port was last open.
    is_end_counted: bool,
}

impl AppState {
    pub fn new(plan: ObservationPlan) -> Self {
        Self {
            plan,
            view: AppView::default(),
            failures: 0,
            types: None,
            is_end_counted: false,
        }
    }

    pub fn view(&self) -> &AppView {
        &self.view
    }

    pub fn next_step(&self) -> ObservationStep {
        if !self.view.port_open {
            ObservationStep::Dial
        } else if self.plan.failure_threshold.is_some()
            && !self.view.healthy
            && !self.view.config_read
        {
            ObservationStep::Probe
        } else if !self.view.config_read {
            ObservationStep::ReadConfig
        } else {
            ObservationStep::Watch
        }
    }

    /// Applies one observation. Returns whether the view changed.
    pub fn apply(&mut self, event: AppEvent) -> bool {
        match event {
            AppEvent::Accepted => self.on_accepted(),
            // The first refusal proves that no process of the app runs, even if this node never saw
            // the port open. Instances from before a restart of the node are then gone, too.
            AppEvent::Refused => !self.is_end_counted && self.on_gone(),
            AppEvent::Closed => self.on_closed(),
            AppEvent::Gone => self.on_gone(),
            AppEvent::Probed { healthy: true } => self.on_healthy(),
            AppEvent::Probed { healthy: false } => self.on_failure(),
            AppEvent::Config(types) => self.on_config(types),
            AppEvent::ConfigRefreshed(types) => self.on_config_refreshed(types),
        }
    }

    fn on_accepted(&mut self) -> bool {
        if self.view.port_open {
            return false;
        }

        if self.view.is_ending {
            // The port was closed and is open again, so a new process listens and the old one has
            // ended.
            self.on_gone();
        }

        self.view.port_open = true;
        self.is_end_counted = false;
        self.view.healthy = self.plan.failure_threshold.is_none();
        self.view.config_read = self.view.healthy && !self.plan.read_config;
        true
    }

    fn on_closed(&mut self) -> bool {
        if !self.view.port_open {
            return false;
        }

        self.reset(AppView {
            app_process: self.view.app_process,
            is_ending: true,
            ..AppView::default()
        });
        true
    }

    fn on_gone(&mut self) -> bool {
        self.is_end_counted = true;
        self.reset(AppView {
            app_process: self.view.app_process + 1,
            ..AppView::default()
        });
        true
    }

    /// Forgets all observations, since they do not apply to the app's next process.
    fn reset(&mut self, view: AppView) {
        self.types = None;
        self.failures = 0;
        self.view = view;
    }

    fn on_healthy(&mut self) -> bool {
        self.failures = 0;
        if self.view.healthy || !self.view.port_open {
            return false;
        }

        self.view.healthy = true;
        if !self.plan.read_config {
            self.view.config_read = true;
        }
        self.view.hosted = self.types.clone();
        true
    }

    fn on_failure(&mut self) -> bool {
        let Some(threshold) = self.plan.failure_threshold else {
            return false;
        };
        if !self.view.healthy {
            return false;
        }

        self.failures += 1;
        if self.failures < threshold {
            return false;
        }

        self.failures = 0;
        self.view.healthy = false;
        self.view.hosted = None;
        true
    }

    fn on_config(&mut self, types: Option<HostedTypes>) -> bool {
        if !self.view.port_open || self.view.config_read {
            return false;
        }

        self.view.config_read = true;
        self.set_types(types);
        true
    }

    fn on_config_refreshed(&mut self, types: HostedTypes) -> bool {
        let is_unchanged = self
            .types
            .as_ref()
            .is_some_and(|current| current.digest == types.digest);
        if !self.view.config_read || is_unchanged {
            return false;
        }

        self.set_types(Some(types));
        // The view has only changed if it shows the types, which it does while the app is healthy.
        self.view.healthy
    }

    fn set_types(&mut self, types: Option<HostedTypes>) {
        self.types = types.map(Arc::new);
        if self.view.healthy {
            self.view.hosted = self.types.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use callboard_dapr::actor_config::ActorTypeConfig;

    use super::*;

    fn types() -> Option<HostedTypes> {
        Some(HostedTypes::default())
    }

    fn plain() -> AppState {
        AppState::new(ObservationPlan {
            failure_threshold: None,
            read_config: true,
        })
    }

    fn checked(threshold: u32) -> AppState {
        AppState::new(ObservationPlan {
            failure_threshold: Some(threshold),
            read_config: true,
        })
    }

    #[test]
    fn without_checks_an_open_port_is_a_healthy_app_and_its_config_is_read_once() {
        let mut app = plain();
        assert_eq!(app.next_step(), ObservationStep::Dial);
        assert!(app.apply(AppEvent::Accepted));
        assert!(app.view().healthy);
        assert_eq!(app.next_step(), ObservationStep::ReadConfig);
        assert!(app.apply(AppEvent::Config(types())));
        assert_eq!(app.next_step(), ObservationStep::Watch);
        assert!(app.view().hosted.is_some());
        assert!(
            !app.apply(AppEvent::Config(None)),
            "a second answer of the same process is ignored"
        );
        assert!(app.view().hosted.is_some());
    }

    #[test]
    fn an_app_that_is_asked_again_may_name_other_types() {
        let cats = || {
            HostedTypes::new(
                [("cat".into(), ActorTypeConfig::default())].into(),
                Vec::new(),
            )
        };
        let mut app = checked(1);
        assert!(
            !app.apply(AppEvent::ConfigRefreshed(cats())),
            "the first answer is still missing"
        );
        app.apply(AppEvent::Accepted);
        app.apply(AppEvent::Probed { healthy: true });
        app.apply(AppEvent::Config(types()));
        assert!(
            !app.apply(AppEvent::ConfigRefreshed(HostedTypes::default())),
            "the answer is the same"
        );
        assert!(app.apply(AppEvent::ConfigRefreshed(cats())));
        assert_eq!(app.view().hosted.as_deref(), Some(&cats()));
        assert_eq!(app.view().app_process, 0);
        app.apply(AppEvent::Probed { healthy: false });
        assert!(
            !app.apply(AppEvent::ConfigRefreshed(HostedTypes::default())),
            "an unhealthy app hosts nothing"
        );
        app.apply(AppEvent::Probed { healthy: true });
        assert_eq!(app.view().hosted.as_deref(), Some(&HostedTypes::default()));
    }

    #[test]
    fn the_first_refused_connection_proves_that_the_process_has_ended() {
        let mut app = plain();
        assert!(
            app.apply(AppEvent::Refused),
            "even if the port was never seen open: the node may have restarted"
        );
        assert!(!app.apply(AppEvent::Refused));
        assert_eq!(app.view().app_process, 1);
        app.apply(AppEvent::Accepted);
        app.apply(AppEvent::Config(types()));
        assert!(app.apply(AppEvent::Refused));
        assert_eq!(app.view().app_process, 2);
        assert!(app.view().hosted.is_none() && !app.view().config_read && !app.view().healthy);
        assert!(
            !app.apply(AppEvent::Refused),
            "the same end is not counted twice"
        );
        app.apply(AppEvent::Accepted);
        assert_eq!(
            app.next_step(),
            ObservationStep::ReadConfig,
            "the next process is asked again"
        );
    }

    #[test]
    fn a_process_that_has_closed_its_port_lives_until_its_last_request_has_ended() {
        let mut app = plain();
        app.apply(AppEvent::Accepted);
        app.apply(AppEvent::Config(types()));
        assert!(app.apply(AppEvent::Closed));
        assert!(app.view().hosted.is_none() && !app.view().port_open);
        assert!(!app.apply(AppEvent::Closed));
        assert_eq!(app.view().app_process, 0);
        assert!(app.apply(AppEvent::Refused));
        assert_eq!(app.view().app_process, 1);
        app.apply(AppEvent::Accepted);
        app.apply(AppEvent::Closed);
        assert!(app.apply(AppEvent::Accepted));
        assert_eq!(
            app.view().app_process,
            2,
            "the next process may listen before the last one has ended"
        );
    }

    #[test]
    fn with_checks_nothing_is_hosted_before_the_first_success() {
        let mut app = checked(3);
        app.apply(AppEvent::Accepted);
        assert!(!app.view().healthy);
        assert_eq!(app.next_step(), ObservationStep::Probe);
        assert!(!app.apply(AppEvent::Probed { healthy: false }));
        assert!(app.apply(AppEvent::Probed { healthy: true }));
        assert_eq!(app.next_step(), ObservationStep::ReadConfig);
        app.apply(AppEvent::Config(types()));
        assert!(app.view().hosted.is_some());
    }

    #[test]
    fn the_threshold_counts_failures_in_a_row() {
        let mut app = checked(3);
        app.apply(AppEvent::Accepted);
        app.apply(AppEvent::Probed { healthy: true });
        app.apply(AppEvent::Config(types()));
        for healthy in [false, false, true, false, false] {
            assert!(!app.apply(AppEvent::Probed { healthy }));
            assert!(app.view().healthy);
        }
        assert!(app.apply(AppEvent::Probed { healthy: false }));
        assert!(!app.view().healthy && app.view().hosted.is_none());
        assert!(app.view().config_read, "the types are kept");
        assert_eq!(app.next_step(), ObservationStep::Watch);
    }

    #[test]
    fn one_success_restores_the_types_without_asking_again() {
        let mut app = checked(1);
        app.apply(AppEvent::Accepted);
        app.apply(AppEvent::Probed { healthy: true });
        app.apply(AppEvent::Config(types()));
        app.apply(AppEvent::Probed { healthy: false });
        assert!(app.view().hosted.is_none());
        assert!(app.apply(AppEvent::Probed { healthy: true }));
        assert!(app.view().hosted.is_some());
        assert_eq!(
            app.view().app_process,
            0,
            "a failed check does not prove that the process has ended"
        );
    }

    #[test]
    fn a_config_that_arrives_while_unhealthy_hosts_nothing_yet() {
        let mut app = checked(1);
        app.apply(AppEvent::Accepted);
        app.apply(AppEvent::Probed { healthy: true });
        app.apply(AppEvent::Probed { healthy: false });
        app.apply(AppEvent::Config(types()));
        assert!(app.view().hosted.is_none());
        app.apply(AppEvent::Probed { healthy: true });
        assert!(app.view().hosted.is_some());
    }

    #[test]
    fn a_disabled_config_is_never_read() {
        let mut app = AppState::new(ObservationPlan {
            failure_threshold: None,
            read_config: false,
        });
        app.apply(AppEvent::Accepted);
        assert_eq!(app.next_step(), ObservationStep::Watch);
        assert!(app.view().config_read && app.view().hosted.is_none());
    }

    #[test]
    fn an_app_whose_config_is_not_read_is_ready_when_its_first_check_passes() {
        let mut app = AppState::new(ObservationPlan {
            failure_threshold: Some(1),
            read_config: false,
        });
        app.apply(AppEvent::Accepted);
        assert_eq!(app.next_step(), ObservationStep::Probe);
        assert!(!app.view().config_read, "it is not ready before that");
        app.apply(AppEvent::Probed { healthy: true });
        assert!(app.view().config_read && app.view().healthy);
        assert_eq!(app.next_step(), ObservationStep::Watch);
    }

    #[test]
    fn the_loss_and_the_return_of_the_app_are_each_reported_once() {
        let mut app = checked(1);
        let mut news = |event| {
            let before = app.view().clone();
            app.apply(event);
            AppStatusChange::between(&before, app.view())
        };
        assert_eq!(news(AppEvent::Refused), None, "the app had not started yet");
        assert_eq!(news(AppEvent::Accepted), None);
        assert_eq!(
            news(AppEvent::Probed { healthy: true }),
            Some(AppStatusChange::Healthy)
        );
        assert_eq!(news(AppEvent::Config(types())), None);
        assert_eq!(
            news(AppEvent::Probed { healthy: false }),
            Some(AppStatusChange::Unhealthy)
        );
        assert_eq!(news(AppEvent::Probed { healthy: false }), None);
        assert_eq!(
            news(AppEvent::Probed { healthy: true }),
            Some(AppStatusChange::Healthy)
        );
        assert_eq!(news(AppEvent::Refused), Some(AppStatusChange::Gone));
        assert_eq!(news(AppEvent::Gone), None);
        assert_eq!(news(AppEvent::Accepted), None);
        assert_eq!(news(AppEvent::Gone), Some(AppStatusChange::Gone));
    }

    #[test]
    fn a_reported_exit_counts_even_before_the_port_has_opened() {
        let mut app = plain();
        assert!(app.apply(AppEvent::Gone));
        assert_eq!(app.view().app_process, 1);
    }
}
