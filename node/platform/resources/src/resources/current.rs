//! Shares the current Dapr resources with all requests, and swaps them when their files change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use callboard_telemetry::traces::spec::ApiLoggingSpec;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::Resources;
use crate::remote::RemoteComponent;

/// The parts of the resources that requests need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ResourcePart {
    /// At least one HTTPEndpoint.
    Endpoints = 1,
    /// At least one Resiliency.
    Resiliency = 2,
    /// Rules for callers, or a trust domain that is not the default.
    AccessControl = 4,
    /// Rules that say which parts of the API are offered.
    Api = 8,
    /// Settings for the log of API calls.
    ApiLogging = 16,
    /// Middleware before the HTTP API.
    ApiPipeline = 32,
    /// Middleware before the app.
    AppPipeline = 64,
    /// Components that name a remote server, without a confirmation of the built-in one.
    Unconfirmed = 128,
}

/// The current resources, shared by all parts of the node. Querying a part that no file has costs
/// only one relaxed load.
#[derive(Debug, Default)]
pub struct LiveResources {
    current: RwLock<Arc<Resources>>,
    /// The parts that the resources have, as bits.
    parts: AtomicU8,
    /// The Components whose data the cluster has, so that they need no confirmation.
    settled: RwLock<BTreeSet<String>>,
    replaced: watch::Sender<()>,
}

impl LiveResources {
    /// Shares `resources` until [`replace`](Self::replace) is called.
    pub fn new(resources: Resources) -> Arc<Self> {
        let live = Self::default();
        live.replace(Arc::new(resources));
        Arc::new(live)
    }

    /// The current resources. The returned value does not change, so one request sees one version.
    pub fn current(&self) -> Arc<Resources> {
        self.current.read().clone()
    }

    /// Returns the current resources if they have this part.
    pub fn current_with(&self, part: ResourcePart) -> Option<Arc<Resources>> {
        (self.parts.load(Ordering::Relaxed) & part as u8 != 0).then(|| self.current())
    }

    /// Checks that no Component that `is_used` accepts waits for the user's choice.
    ///
    /// # Errors
    ///
    /// The first such Component.
    pub fn check_chosen(
        &self,
        is_used: impl Fn(&RemoteComponent) -> bool,
    ) -> Result<(), RemoteComponent> {
        let Some(resources) = self.current_with(ResourcePart::Unconfirmed) else {
            return Ok(());
        };
        let mut used = resources
            .unconfirmed
            .iter()
            .filter(|remote| is_used(remote));
        used.find(|remote| !self.settled.read().contains(&remote.name))
            .map_or(Ok(()), |remote| Err(remote.clone()))
    }

    /// The Components that wait for the user's choice.
    pub fn unchosen(&self) -> Vec<RemoteComponent> {
        let mut unchosen = self.current().unconfirmed.clone();
        unchosen.retain(|remote| !self.settled.read().contains(&remote.name));
        unchosen
    }

    /// Records that the cluster has the data of a Component.
    pub fn settle(&self, name: &str) {
        if self.settled.write().insert(name.to_owned()) {
            self.replaced.send_replace(());
        }
    }

    /// Returns a receiver that sees a change after each later [`replace`](Self::replace) and
    /// [`settle`](Self::settle).
    pub fn changes(&self) -> watch::Receiver<()> {
        self.replaced.subscribe()
    }

    /// Replaces the resources. Requests that have begun continue with the old ones.
    pub fn replace(&self, resources: Arc<Resources>) {
        let configuration = &resources.configuration;
        let parts = [
            (ResourcePart::Endpoints, !resources.endpoints.is_empty()),
            (ResourcePart::Resiliency, resources.executors.is_some()),
            (
                ResourcePart::AccessControl,
                configuration.access.is_some() || configuration.has_own_trust_domain(),
            ),
            (ResourcePart::Unconfirmed, !resources.unconfirmed.is_empty()),
            (ResourcePart::Api, configuration.api.is_some()),
            (
                ResourcePart::ApiLogging,
                configuration.telemetry.api_logging != ApiLoggingSpec::default(),
            ),
            (
                ResourcePart::ApiPipeline,
                !resources.api_pipeline.is_empty(),
            ),
            (
                ResourcePart::AppPipeline,
                !resources.app_pipeline.is_empty(),
            ),
        ];
        let parts = parts
            .into_iter()
            .filter(|(_, is_present)| *is_present)
            .fold(0, |parts, (part, _)| parts | part as u8);

        let mut current = self.current.write();
        *current = resources;
        self.parts.store(parts, Ordering::Relaxed);
        self.replaced.send_replace(());
    }
}
