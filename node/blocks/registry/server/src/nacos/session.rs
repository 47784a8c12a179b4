//! The session of one Nacos client: its registered instances and its subscriptions.
//!
//! Nacos ties both to the client's gRPC stream. While the session lasts, the node renews the leases
//! of the instances (`sessions.rs`) and pushes changes (`stream.rs`).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use bytes::Bytes;
use callboard_registry_core::nacos::{
    LeaseName, NacosInterest, NacosLogin, NacosName, NacosOperation, NacosRefusal,
};
use callboard_registry_core::{Draft, HandlerResponse, RegistryRequest, admit};
use callboard_util::work::{REQUEST_STEPS, WorkBudget};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::context::{RegistryAudience, RegistryContext};
use crate::names::NameKeeper;
use crate::refusals::failure_response;
use crate::requests::RequestRouter;
use crate::rows::LocalRows;
use crate::runner::COMPUTE_USER;
use crate::subscribers::{NacosSubscribers, NacosSubscription, PendingPushes, SharedHosts};
use crate::watchers::WatcherTable;

/// The limit on the instances of one session, and on its subscriptions.
const MAX_PER_SESSION: usize = 10_000;
/// The maximum number of services from which a client's instances are removed concurrently.
const MAX_CONCURRENT_REMOVALS: usize = 16;

/// The parts of the registry that sessions and the HTTP API use.
pub struct SessionParts {
    pub context: Arc<RegistryContext>,
    pub rows: Arc<LocalRows>,
    pub router: Arc<RequestRouter>,
    pub names: Arc<NameKeeper>,
    pub watchers: Arc<WatcherTable>,
    pub subscribers: Arc<NacosSubscribers>,
}

impl SessionParts {
    /// Parses a request with `read`, in the compute pool if it is large.
    pub async fn parse<R: Clone + Send + 'static, T: Send + 'static>(
        &self,
        request: &R,
        read: impl Fn(&R, &WorkBudget) -> Result<T, NacosRefusal> + Send + 'static,
    ) -> Result<T, NacosRefusal> {
        if let Some(parsed) = WorkBudget::try_inline(|budget| read(request, budget)) {
            return parsed;
        }

        let request = request.clone();
        let pool = self.context.tasks.external_compute();
        pool.run(COMPUTE_USER, REQUEST_STEPS, move |budget| {
            read(&request, budget)
        })
        .await?
    }

    /// Checks that the caller may make the request, and returns its domain.
    pub async fn admit(
        &self,
        mut request: RegistryRequest,
    ) -> Result<String, Box<HandlerResponse>> {
        self.router.replicas.add_token_verdict(&mut request).await;

        let settings = self.router.settings.get();
        let no_large_rows = |_: &Bytes| None;
        match admit(
            &request,
            &settings,
            &Draft::new(&self.rows.read(), &no_large_rows, 0),
        ) {
            Ok((call, _)) => Ok(call.tenant.domain),
            Err(failure) => Err(Box::new(failure_response(&request, failure))),
        }
    }

    /// Runs a request, and returns the body of its successful response.
    pub async fn execute(&self, request: RegistryRequest) -> Result<Bytes, NacosRefusal> {
        // Boxed, because this large future would otherwise be part of the task of every stream.
        let response = Box::pin(self.router.dispatch(request)).await;
        self.names.on_response(&response);
        if response.status.is_success() {
            Ok(response.body)
        } else {
            Err(response.into())
        }
    }
}

/// The state of one client, which lasts as long as its stream.
pub struct NacosSession {
    pub parts: Arc<SessionParts>,
    /// A random id, which is stored in the rows of the session's instances.
    pub id: String,
    /// The address of the client.
    pub client: String,
    audience: RegistryAudience,
    /// The subscriptions whose changes have not been pushed yet.
    pub pending: Arc<PendingPushes>,
    /// The number of liveness checks since the last message of the client.
    pub idle_checks: AtomicU32,
    /// Cancelled when the node ends the session, which closes the stream. The instances stay until
    /// their leases expire, so that the client can take them over after it reconnects.
    pub dismissed: CancellationToken,
    /// Registrations run one at a time, so that `holdings` has the result of the last one.
    registering: tokio::sync::Mutex<()>,
    holdings: Mutex<SessionHoldings>,
}

#[derive(Default)]
struct SessionHoldings {
    /// The login of the last registration or subscription. Like a websocket, a session stays open
    /// after this token expires.
    login: NacosLogin,
    instances: HashMap<NacosName, Vec<LeaseName>>,
    subscriptions: HashMap<Arc<NacosInterest>, NacosSubscription>,
}

impl NacosSession {
    pub fn new(parts: Arc<SessionParts>, client: String, audience: RegistryAudience) -> Self {
        Self {
            dismissed: parts.context.shutdown.child_token(),
            parts,
            id: format!("{:032x}", rand::random::<u128>()),
            client,
            audience,
            pending: Arc::default(),
            idle_checks: AtomicU32::default(),
            registering: tokio::sync::Mutex::default(),
            holdings: Mutex::default(),
        }
    }

    /// Runs an operation of the client, and returns the response of its handler.
    pub async fn run(
        &self,
        operation: &NacosOperation,
        name: &NacosName,
        login: &NacosLogin,
        body: Bytes,
    ) -> Result<Bytes, NacosRefusal> {
        let request = RegistryRequest {
            body,
            ..self.build_request(operation, name, login)
        };
        if !matches!(
            operation,
            NacosOperation::Register | NacosOperation::Deregister
        ) {
            return self.parts.execute(request).await;
        }

        let _guard = self.registering.lock().await;
        if self.dismissed.is_cancelled() {
            return Err(NacosRefusal::no_session());
        }
        if *operation == NacosOperation::Register
            && self.count_instances_except(name) >= MAX_PER_SESSION
        {
            return Err(NacosRefusal::over_limit(format!(
                "the connection has {MAX_PER_SESSION} instances already"
            )));
        }

        // After an error, the request may still have been committed. No node renews those
        // instances, so they expire.
        let response = self.parts.execute(request).await?;
        let leases: Vec<LeaseName> = serde_json::from_slice(&response).unwrap_or_default();

        let mut holdings = self.holdings.lock();
        holdings.login = login.clone();
        if leases.is_empty() {
            holdings.instances.remove(name);
        } else {
            holdings.instances.insert(name.clone(), leases);
        }
        Ok(response)
    }

    /// Adds subscriptions, if the client may read the first one. The others need the same right.
    pub async fn subscribe(
        &self,
        interests: &[NacosInterest],
        login: &NacosLogin,
    ) -> Result<(), NacosRefusal> {
        let Some((read_operation, name)) = interests.first().map(NacosInterest::read_operation)
        else {
            return Ok(());
        };
        let domain = self.admit(&read_operation, name, login).await?;

        let mut holdings = self.holdings.lock();
        holdings.login = login.clone();
        for interest in interests {
            if holdings.subscriptions.contains_key(interest) {
                continue;
            }

            let subject = interest.subject(&domain);
            let interest = Arc::new(interest.clone());
            let subscription = self.parts.subscribers.subscribe(
                &self.client,
                subject,
                interest.clone(),
                self.pending.clone(),
            );
            match subscription {
                Some(subscription) if holdings.subscriptions.len() < MAX_PER_SESSION => {
                    holdings.subscriptions.insert(interest, subscription);
                }
                Some(_) | None => {
                    return Err(NacosRefusal::over_limit(
                        "the connection or its address has too many subscriptions",
                    ));
                }
            }
        }
        Ok(())
    }

    pub fn unsubscribe(&self, interests: &[NacosInterest]) {
        let mut holdings = self.holdings.lock();
        for interest in interests {
            holdings.subscriptions.remove(interest);
        }
    }

    /// Schedules a push even without a change, if the client still has this subscription.
    pub fn push_again(&self, interest: &NacosInterest) {
        if let Some((interest, _)) = self.holdings.lock().subscriptions.get_key_value(interest) {
            self.pending.mark(interest.clone(), SharedHosts::default());
        }
    }

    pub fn login(&self) -> NacosLogin {
        self.holdings.lock().login.clone()
    }

    /// Checks that the client may run the operation, and returns its domain.
    pub async fn admit(
        &self,
        operation: &NacosOperation,
        name: &NacosName,
        login: &NacosLogin,
    ) -> Result<String, NacosRefusal> {
        let request = self.build_request(operation, name, login);
        // Boxed, because the future would otherwise be part of the task of every stream.
        Box::pin(self.parts.admit(request))
            .await
            .map_err(|response| (*response).into())
    }

    /// The services in which the client has instances.
    pub fn services(&self) -> Vec<NacosName> {
        self.holdings.lock().instances.keys().cloned().collect()
    }

    pub fn is_unused(&self) -> bool {
        let holdings = self.holdings.lock();
        holdings.instances.is_empty() && holdings.subscriptions.is_empty()
    }

    pub fn leases(&self) -> Vec<LeaseName> {
        self.holdings
            .lock()
            .instances
            .values()
            .flatten()
            .cloned()
            .collect()
    }

    /// Whether the client believes that it still has one of the instances in `gone`. Returns
    /// `false` while a registration runs, because that may have replaced them.
    pub fn relies_on(&self, gone: &HashSet<LeaseName>) -> bool {
        let Ok(_guard) = self.registering.try_lock() else {
            return false;
        };
        self.holdings
            .lock()
            .instances
            .values()
            .flatten()
            .any(|lease| gone.contains(lease))
    }

    /// Removes the instances of a client that has left. Those that cannot be removed now expire
    /// with their leases.
    pub async fn withdraw(&self) {
        let _guard = self.registering.lock().await;
        let remove = |name: NacosName| async move {
            let request =
                self.build_request(&NacosOperation::Deregister, &name, &NacosLogin::default());
            self.parts
                .router
                .dispatch(RegistryRequest {
                    is_internal: true,
                    app: None,
                    ..request
                })
                .await;
        };

        stream::iter(self.services())
            .for_each_concurrent(MAX_CONCURRENT_REMOVALS, remove)
            .await;
    }

    fn count_instances_except(&self, name: &NacosName) -> usize {
        self.holdings
            .lock()
            .instances
            .iter()
            .filter(|(other, _)| *other != name)
            .map(|(_, leases)| leases.len())
            .sum()
    }

    fn build_request(
        &self,
        operation: &NacosOperation,
        name: &NacosName,
        login: &NacosLogin,
    ) -> RegistryRequest {
        let request = RegistryRequest {
            client: self.client.clone(),
            ..operation.request(name, &self.id, login)
        };
        match self.audience {
            RegistryAudience::OwnApp => self.parts.names.attribute_to_app(request),
            RegistryAudience::Clients => request,
        }
    }
}
