//! Chooses and calls instances of registry services that have no sidecar, at their own endpoints.
//!
//! A call goes to the instance with the fewest calls in flight. An instance that could not be
//! reached, or that has failed several times in a row, is *ejected*: calls avoid it for a while, if
//! there are others.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use callboard_base::clock;
use callboard_config::RegistryScope;
use callboard_http::body::Body;
use callboard_http::client::http1::SendError;
use callboard_policy::resiliency::ejection::{CALLEE_EJECTION, OutlierDetector};
use callboard_registry_core::Tenant;
use callboard_registry_core::v4::callable::{CallableInstance, CallableService};
use callboard_registry_server::ServiceRegistry;
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::external::{self, ExternalClient};

/// The maximum number of cached services. A full cache is cleared.
const MAX_SERVICES: usize = 10_000;
/// How long a call waits until its node has read the registry.
const LOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// An instance of a service, as this node knows it from its own calls.
struct ServiceInstance {
    url: String,
    instance_id: String,
    in_flight: AtomicU32,
    outlier: OutlierDetector,
}

/// The instance that was chosen for a call.
///
/// The call counts as in flight until this is dropped, including while the node connects. Otherwise
/// an unresponsive instance would look idle, and attract all calls.
pub(crate) struct CalledInstance(Arc<ServiceInstance>);

impl CalledInstance {
    fn new(instance: &Arc<ServiceInstance>) -> Self {
        instance.in_flight.fetch_add(1, Ordering::Relaxed);
        Self(instance.clone())
    }

    pub fn url(&self) -> &str {
        &self.0.url
    }

    /// Whether calls avoid it, because it could not be reached a moment ago, or has failed too
    /// often.
    pub fn is_ejected(&self) -> bool {
        self.0.outlier.is_ejected(clock::monotonic)
    }

    /// Opens a connection if there is none. Sends no request. For `deadline`, see
    /// [`InstanceTimeoutGuard`].
    pub async fn ensure_connected(
        &self,
        client: &ExternalClient,
        deadline: Option<Instant>,
    ) -> Result<(), external::Error> {
        let _guard = InstanceTimeoutGuard {
            instance: self,
            deadline,
        };
        client
            .connect_instance(self.url())
            .await
            .inspect_err(|_| self.eject())
    }

    /// Sends the request once, and counts the result for or against the instance.
    pub async fn call(
        &self,
        client: &ExternalClient,
        request: Request<Body>,
        deadline: Option<Instant>,
    ) -> Result<Response<Body>, external::Error> {
        let guard = InstanceTimeoutGuard {
            instance: self,
            deadline,
        };
        let result = client.call_instance(self.url(), request).await;
        drop(guard);

        match &result {
            Ok(response) => self.record_response(response.status()),
            // The instance is not to blame if the caller's body has failed, or this node calls it
            // too often.
            Err(external::Error::Send(SendError::Body(_) | SendError::Busy(_))) => {}
            Err(external::Error::Send(_)) => self.eject(),
            Err(_) => {}
        }
        result
    }

    /// Counts a response for outlier detection. Only 502, 503 and 504 are failures, because they
    /// concern the instance and not the request.
    fn record_response(&self, status: StatusCode) {
        match status {
            StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => self.record_failure(),
            _ => self.0.outlier.record_success(),
        }
    }

    fn record_failure(&self) {
        self.0
            .outlier
            .record_failure(&CALLEE_EJECTION, clock::monotonic());
    }

    fn eject(&self) {
        self.0.outlier.eject(&CALLEE_EJECTION, clock::monotonic());
    }
}

/// A guard that records a failure of the instance if it is dropped after the call's deadline.
///
/// If it is dropped earlier, the instance has responded or the caller has left.
struct InstanceTimeoutGuard<'a> {
    instance: &'a CalledInstance,
    deadline: Option<Instant>,
}

impl Drop for InstanceTimeoutGuard<'_> {
    fn drop(&mut self) {
        if self
            .deadline
            .is_some_and(|deadline| deadline <= clock::runtime())
        {
            self.instance.record_failure();
        }
    }
}

impl Drop for CalledInstance {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The result of a lookup.
pub(crate) enum FoundService {
    Unknown,
    /// The service is served only by nodes.
    ServedByNodes,
    /// The access rules of the service do not admit the caller.
    Refused,
    /// The service exists, and no instance of it is up.
    Down,
    Instance(CalledInstance),
}

/// The cached result of looking a service up in the registry.
#[derive(Default)]
struct CachedService {
    /// The log index at which the entry was last refreshed.
    index: u64,
    /// The revision that [`ServiceRegistry::find_callable`] returned.
    revision: Option<u64>,
    callees: ServiceCallees,
}

#[derive(Default)]
enum ServiceCallees {
    #[default]
    Unknown,
    ServedByNodes,
    Refused,
    Instances(Vec<Arc<ServiceInstance>>),
}

/// The services of the registry as one caller sees them, with the load and the failures of their
/// instances.
pub struct ServiceDirectory {
    registry: Arc<ServiceRegistry>,
    scope: RegistryScope,
    /// Domain and project of `scope`.
    tenant: Tenant,
    /// The app that calls.
    caller: String,
    /// The cached services by target. Each has its own lock, because it may take long to read
    /// thousands of instances.
    cache: Mutex<HashMap<String, Arc<Mutex<CachedService>>>>,
}

impl ServiceDirectory {
    /// Creates a directory for `caller`, the app id that access rules see. Names without an
    /// application are looked up in `scope`.
    pub fn new(registry: Arc<ServiceRegistry>, scope: RegistryScope, caller: String) -> Self {
        let tenant = Tenant {
            domain: scope.domain.clone(),
            project: scope.project.clone(),
        };
        Self {
            registry,
            scope,
            tenant,
            caller,
            cache: Mutex::default(),
        }
    }

    /// Chooses an instance of `target`: the name of a service, or `application:name`.
    pub(crate) fn choose(&self, target: &str) -> FoundService {
        let entry = self.cache_entry(target);
        let mut service = entry.lock();
        let index = self.registry.index();
        if service.index != index {
            self.refresh(target, &mut service);
            service.index = index;
        }

        match &service.callees {
            ServiceCallees::Unknown => FoundService::Unknown,
            ServiceCallees::ServedByNodes => FoundService::ServedByNodes,
            ServiceCallees::Refused => FoundService::Refused,
            ServiceCallees::Instances(instances) => {
                least_loaded(instances).map_or(FoundService::Down, FoundService::Instance)
            }
        }
    }

    /// Whether the cluster has `--name-owners`.
    pub(crate) fn has_name_owners(&self) -> bool {
        self.registry.names().is_enabled()
    }

    /// Whether this node has read the registry.
    pub(crate) fn is_loaded(&self) -> bool {
        self.registry.index() > 0
    }

    /// Waits until this node has read the registry. Returns `false` on timeout.
    pub(crate) async fn wait_until_loaded(&self) -> bool {
        tokio::time::timeout(
            LOAD_TIMEOUT,
            self.changes().wait_for(|reached| *reached > 0),
        )
        .await
        .is_ok()
    }

    /// Subscribes to changes of the registry's rows on this node.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.registry.watch()
    }

    fn cache_entry(&self, target: &str) -> Arc<Mutex<CachedService>> {
        let mut cache = self.cache.lock();
        if let Some(service) = cache.get(target) {
            return service.clone();
        }
        if cache.len() >= MAX_SERVICES {
            cache.clear();
        }
        cache.entry(target.to_owned()).or_default().clone()
    }

    /// Refreshes a cache entry from the registry.
    fn refresh(&self, target: &str, service: &mut CachedService) {
        let (application, name) = target
            .split_once(':')
            .unwrap_or((&self.scope.application, target));
        let name = [&*self.scope.environment, application, name];
        let caller = (&*self.scope.application, &*self.caller);

        let found = self
            .registry
            .find_callable(&self.tenant, name, caller, service.revision);
        let Some((revision, found)) = found else {
            return;
        };

        service.revision = Some(revision);
        let previous = match &service.callees {
            ServiceCallees::Instances(instances) => &instances[..],
            ServiceCallees::Unknown | ServiceCallees::ServedByNodes | ServiceCallees::Refused => {
                &[]
            }
        };
        service.callees = match found {
            CallableService::Unknown => ServiceCallees::Unknown,
            CallableService::ProvidedByNodes => ServiceCallees::ServedByNodes,
            CallableService::Refused => ServiceCallees::Refused,
            CallableService::Found(instances) => ServiceCallees::Instances(
                instances
                    .into_iter()
                    .map(|instance| reuse_or_create(instance, previous))
                    .collect(),
            ),
        };
    }
}

/// Returns the matching instance of `previous`, to keep its state from earlier calls, or else a new
/// one.
fn reuse_or_create(
    instance: CallableInstance,
    previous: &[Arc<ServiceInstance>],
) -> Arc<ServiceInstance> {
    let CallableInstance { instance_id, url } = instance;
    let same = previous
        .iter()
        .find(|existing| existing.instance_id == instance_id && existing.url == url);
    same.cloned().unwrap_or_else(|| {
        Arc::new(ServiceInstance {
            url,
            instance_id,
            in_flight: AtomicU32::new(0),
            outlier: OutlierDetector::default(),
        })
    })
}

/// Chooses the instance with the fewest calls in flight, preferring those not ejected. Ties are
/// broken at random.
fn least_loaded(instances: &[Arc<ServiceInstance>]) -> Option<CalledInstance> {
    let random_start = rand::random_range(0..instances.len().max(1));
    let (head, tail) = instances.split_at(random_start.min(instances.len()));

    let load = |instance: &&Arc<ServiceInstance>| {
        (
            instance.outlier.is_ejected(clock::monotonic),
            instance.in_flight.load(Ordering::Relaxed),
        )
    };
    tail.iter()
        .chain(head)
        .min_by_key(load)
        .map(CalledInstance::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(id: &str, before: &[Arc<ServiceInstance>]) -> Arc<ServiceInstance> {
        reuse_or_create(
            CallableInstance {
                instance_id: id.to_owned(),
                url: format!("http://{id}"),
            },
            before,
        )
    }

    #[test]
    fn calls_go_to_the_least_loaded_instance_that_can_be_reached() {
        let instances = [instance("a", &[]), instance("b", &[])];
        let chosen = || least_loaded(&instances).unwrap();
        let (first, second) = (chosen(), chosen());
        assert_ne!(
            first.url(),
            second.url(),
            "a call counts from the choice on, before there is a connection"
        );
        drop(second);
        let other = chosen();
        assert_ne!(other.url(), first.url());
        other.eject();
        assert_eq!(chosen().url(), first.url());
        first.eject();
        drop(other);
        assert_ne!(
            chosen().url(),
            first.url(),
            "if all are ejected, the load counts"
        );
        assert!(least_loaded(&[]).is_none());
    }

    #[test]
    fn an_instance_that_cannot_serve_three_times_in_a_row_is_ejected() {
        let instance = CalledInstance::new(&instance("a", &[]));
        for status in [502, 503, 404, 504, 502] {
            instance.record_response(StatusCode::from_u16(status).unwrap());
            assert!(!instance.is_ejected(), "{status}");
        }
        instance.record_response(StatusCode::SERVICE_UNAVAILABLE);
        assert!(instance.is_ejected());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_its_time_limit_ends_is_a_failure_of_the_instance_and_one_without_a_caller_is_not()
     {
        let instance = CalledInstance::new(&instance("a", &[]));
        let limit = Duration::from_secs(1);
        let begin = || InstanceTimeoutGuard {
            instance: &instance,
            deadline: Some(clock::runtime() + limit),
        };
        for _ in 0..CALLEE_EJECTION.max_failures {
            assert!(!instance.is_ejected());
            drop(begin());
            let late = begin();
            tokio::time::advance(limit).await;
            drop(late);
        }
        assert!(instance.is_ejected());
    }

    #[test]
    fn an_instance_keeps_its_load_when_the_registry_changes() {
        let first = instance("a", &[]);
        let _called = CalledInstance::new(&first);
        assert!(Arc::ptr_eq(
            &instance("a", std::slice::from_ref(&first)),
            &first
        ));
        assert!(!Arc::ptr_eq(
            &instance("b", std::slice::from_ref(&first)),
            &first
        ));
    }
}
