//! Makes the timeouts of the app's Resiliency policies part of the settings of its actor types. So
//! they reach the owners, which apply them to the calls of all apps.

use std::sync::Arc;

use callboard_base::tasks::TaskKind;
use callboard_dapr::actor_config::HostedTypes;
use callboard_resources::LiveResources;

use super::{AppChannel, AppChannelInner};

impl AppChannel {
    /// Applies the policies in `resources`, now and after each change.
    #[must_use]
    pub fn with_call_timeouts(self, resources: Arc<LiveResources>) -> Self {
        let mut changes = resources.changes();
        let _ = self.inner.resiliency.set(resources);
        self.inner.publish_view();

        let inner = self.inner.clone();
        let follow = async move {
            let stop = inner.tasks.stop_token();
            while let Some(Ok(())) = stop.run_until_cancelled(changes.changed()).await {
                inner.publish_view();
            }
        };
        let tasks = &self.inner.tasks;
        tasks.spawn(TaskKind::Service, "call-timeouts", follow);
        self
    }
}

impl AppChannelInner {
    /// Returns the types with their timeouts, or `None` if there are no policies.
    pub(super) fn apply_call_timeouts(&self, hosted: &HostedTypes) -> Option<HostedTypes> {
        let resources = self.resiliency.get()?.current();
        let rules = &resources.executors.as_ref()?.actors;

        let mut types = hosted.types.clone();
        for (name, config) in &mut types {
            config.call_timeout = rules.get(name).and_then(|executor| executor.rule.timeout);
        }
        Some(HostedTypes::new(types, hosted.warnings.clone()))
    }
}
