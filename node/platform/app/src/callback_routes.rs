//! The routes at which an HTTP app receives events: those of its subscriptions and of its input
//! bindings.
//!
//! The app trusts a request at such a route, because it has the token of the node. So the routes
//! are closed to callers from outside the cluster. They are closed for all verbs, because the
//! handlers of Dapr's Go package take any verb.
//!
//! The resource files name some routes, and each process of the app lists the others. Until it has
//! done so, any path may be a route, and no request from outside reaches it.
//!
//! An app may load other code while its port stays open, so an external request that finds a stale
//! list makes the node fetch it again. The methods at which actors receive events count as routes,
//! too.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_base::clock;
use callboard_dapr::pubsub::subscription::{TopicSubscription, actor_method_route};
use callboard_policy::path_readings;
use callboard_resources::Resources;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long requests wait for the list of a process that has started. Later ones are refused at
/// once.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// The age at which an external request makes the node fetch the list again.
const LIST_TTL: Duration = Duration::from_secs(10);

/// Why a request from outside does not reach the app.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallbackRefusal {
    /// The path is a callback.
    #[error("this method takes events, and the route does not name it")]
    Closed,
    /// The app has not listed its routes, so any path may be a callback.
    #[error("the app has not answered GET /dapr/subscribe")]
    Unlisted,
}

/// Routes in every form in which an app may interpret them: lowercase, without a leading or
/// trailing slash.
pub type RouteSet = BTreeSet<String>;

/// The routes of one app.
#[derive(Default)]
pub struct CallbackRoutes {
    /// The routes from the resource files, cached with the version that they came from.
    declared: Mutex<(Weak<Resources>, Arc<RouteSet>)>,
    /// The routes in the last list of the app.
    listed: watch::Sender<Arc<RouteSet>>,
    /// The routes of the subscriptions that the daprd of `--forward-to` has last reported.
    forwarded: Mutex<Arc<RouteSet>>,
    /// The process of the app that external requests may reach, because its list is no longer
    /// awaited.
    settled_process: watch::Sender<Option<u64>>,
    /// The app process whose list is awaited, and the deadline of that wait.
    list_deadline: Mutex<Option<(u64, Instant)>>,
    age: watch::Sender<RouteListAge>,
}

#[derive(Debug, Clone, Copy, Default)]
enum RouteListAge {
    /// The app has not returned a list yet, or the node never requests one.
    #[default]
    Unknown,
    /// The list needs no check before this instant.
    Fresh(Instant),
    /// The node is fetching the list again. Requests wait for the response until this instant.
    Stale(Instant),
}

impl CallbackRoutes {
    /// Replaces the routes of the app's list. A route may lack its first `/`, and may have a query.
    pub fn set_listed<'a>(&self, routes: impl IntoIterator<Item = &'a str>) {
        let routes = Arc::new(route_set(routes));
        self.listed.send_if_modified(|current| {
            let previous = std::mem::replace(current, routes.clone());
            previous != routes
        });
    }

    /// Replaces the routes of daprd's subscriptions, whose files the node may lack.
    pub fn set_forwarded<'a>(&self, routes: impl IntoIterator<Item = &'a str>) {
        *self.forwarded.lock() = Arc::new(route_set(routes));
    }

    /// Subscribes to the routes in the app's latest list.
    pub fn listed(&self) -> watch::Receiver<Arc<RouteSet>> {
        self.listed.subscribe()
    }

    /// Lets external requests reach this process of the app, once it has returned its list or keeps
    /// failing to do so.
    pub fn settle(&self, app_process: u64) {
        self.settled_process.send_replace(Some(app_process));
    }

    pub(super) fn is_settled(&self, app_process: u64) -> bool {
        *self.settled_process.borrow() == Some(app_process)
    }

    /// Waits for [`settle`](Self::settle), unless requests have already waited too long for this
    /// process.
    pub(super) async fn wait_for_list(&self, app_process: u64) {
        let deadline = {
            let mut list_deadline = self.list_deadline.lock();
            list_deadline.take_if(|(process, _)| *process != app_process);
            let (_, deadline) = *list_deadline
                .get_or_insert_with(|| (app_process, clock::runtime() + LIST_TIMEOUT));
            deadline
        };

        let mut settled = self.settled_process.subscribe();
        let _ = tokio::time::timeout_at(
            deadline,
            settled.wait_for(|process| *process == Some(app_process)),
        )
        .await;
    }

    /// Marks the list as just fetched, and waits until a request needs a newer one.
    pub async fn wait_until_stale(&self) {
        self.age
            .send_replace(RouteListAge::Fresh(clock::runtime() + LIST_TTL));
        let mut ages = self.age.subscribe();
        let _ = ages
            .wait_for(|age| matches!(age, RouteListAge::Stale(_)))
            .await;
    }

    /// Triggers a fetch if the list is stale, and waits briefly for the response.
    pub(super) async fn refresh(&self) {
        let now = clock::runtime();
        self.age.send_if_modified(|age| {
            let has_expired = matches!(*age, RouteListAge::Fresh(deadline) if deadline <= now);
            if has_expired {
                *age = RouteListAge::Stale(now + LIST_TIMEOUT);
            }
            has_expired
        });

        let age = *self.age.borrow();
        let RouteListAge::Stale(deadline) = age else {
            return;
        };
        let mut ages = self.age.subscribe();
        // Boxed, so that this rare wait does not enlarge the future of every request.
        let _ = Box::pin(tokio::time::timeout_at(
            deadline,
            ages.wait_for(|age| matches!(age, RouteListAge::Fresh(_))),
        ))
        .await;
    }

    /// Whether the app may read the path as one of the routes. A path with `..` may lead anywhere,
    /// so it counts if there is any route.
    pub(super) fn contains(&self, path: &str, resources: Option<&Arc<Resources>>) -> bool {
        let listed = self.listed.borrow().clone();
        let forwarded = self.forwarded.lock().clone();
        let declared = resources.map(|resources| self.declared_routes(resources));

        let has_path = |routes: Arc<RouteSet>| {
            !routes.is_empty()
                && (path_readings::has_traversal(path)
                    || lookup_keys(path).any(|key| routes.contains(&key)))
        };
        has_path(listed) || has_path(forwarded) || declared.is_some_and(has_path)
    }

    /// Returns the routes of the resource files, and rebuilds the cache if the files have changed.
    fn declared_routes(&self, resources: &Arc<Resources>) -> Arc<RouteSet> {
        let (version, routes) = &mut *self.declared.lock();
        if version.as_ptr() != Arc::as_ptr(resources) {
            let topic_routes: Vec<String> = resources
                .subscriptions
                .iter()
                .map(Arc::as_ref)
                .flat_map(delivery_routes)
                .collect();
            let cron_routes = resources
                .bindings
                .iter()
                .filter_map(|binding| Some(binding.cron()?.route.path()));
            let other_routes = resources.unsupported_routes.iter().map(String::as_str);

            *routes = Arc::new(route_set(
                topic_routes
                    .iter()
                    .map(String::as_str)
                    .chain(cron_routes)
                    .chain(other_routes),
            ));
            *version = Arc::downgrade(resources);
        }
        routes.clone()
    }
}

/// Returns the routes at which a subscription delivers events. The route of an actor's method omits
/// the actor id.
pub fn delivery_routes(subscription: &TopicSubscription) -> Vec<String> {
    let actor_routes = subscription
        .actor
        .iter()
        .map(|target| actor_method_route(&target.actor_type, &target.method));
    subscription
        .rules
        .iter()
        .map(|rule| rule.path.clone())
        .chain(actor_routes)
        .collect()
}

/// Returns the route of a call to `/actors/{type}/{id}/method/{method}`, as [`delivery_routes`]
/// writes it.
pub(super) fn actor_call_route(path: &str) -> Option<String> {
    let (actor_type, rest) = path.strip_prefix("/actors/")?.split_once('/')?;
    let (_id, rest) = rest.split_once('/')?;
    Some(actor_method_route(
        actor_type,
        rest.strip_prefix("method/")?,
    ))
}

fn route_set<'a>(routes: impl IntoIterator<Item = &'a str>) -> RouteSet {
    routes.into_iter().flat_map(lookup_keys).collect()
}

fn lookup_keys(path: &str) -> impl Iterator<Item = String> {
    let readings = path_readings::readings(path).into_iter();
    readings.map(|reading| path_readings::fold_case(reading.trim_matches('/')).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_known_in_every_spelling() {
        let routes = CallbackRoutes::default();
        routes.set_listed(["paid", "/Events/new/?v=1", "/süß"]);
        for path in [
            "/paid",
            "/PAID/",
            "//p%61id",
            "/paid;x",
            "/paid%3F",
            "/events%2Fnew",
            "/S%C3%9C%C3%9F",
            "/x/..;/y",
        ] {
            assert!(routes.contains(path, None), "{path}");
        }
        for path in ["/", "/paid/7", "/unpaid", "/events"] {
            assert!(!routes.contains(path, None), "{path}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_finds_an_old_list_waits_for_the_next_one() {
        let routes = CallbackRoutes::default();
        let asking = async {
            routes.wait_until_stale().await;
            routes.set_listed(["/next"]);
            routes.wait_until_stale().await;
        };
        let requests = async {
            routes.refresh().await;
            tokio::time::advance(LIST_TTL).await;
            assert!(!routes.contains("/next", None));
            routes.refresh().await;
            assert!(routes.contains("/next", None));
        };
        tokio::select! {
            biased;
            () = asking => panic!("the app is asked too often"),
            () = requests => {}
        }
    }
}
