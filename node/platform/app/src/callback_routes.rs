//! The routes at which an HTTP app takes events: those of its subscriptions and of its input
//! bindings.
//!
//! The app believes a request at such a route, because it has the token of the node. So the routes
//! are closed to callers from outside the cluster. They are closed for all verbs, because the
//! handlers of Dapr's Go package take any verb.
//!
//! The resource files name some routes, and each process of the app lists the others. Until it has
//! done so, any path may be a route, and no request from outside reaches it.
//!
//! An app may load other code while its port stays open. So a request from outside that finds an
//! old list makes the node ask again. The methods at which actors take events count as routes, too.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_base::clock;
use callboard_dapr::pubsub::subscription::{TopicSubscription, route_of_method};
use callboard_policy::path_readings;
use callboard_resources::Resources;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long requests wait for the list of a process that has started. Later ones are refused at
/// once.
const LISTED_WITHIN: Duration = Duration::from_secs(1);
/// After this time, a request from outside makes the node ask the app again.
const FRESH_FOR: Duration = Duration::from_secs(10);

/// Why a request from outside does not reach the app.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallbackRefusal {
    /// The path is a callback.
    #[error("this method takes events, and the route does not name it")]
    Closed,
    /// Any path may be a callback.
    #[error("the app has not answered GET /dapr/subscribe")]
    Unlisted,
}

/// Routes in all their readings: in small letters, and without a slash at either end.
pub type RouteSet = BTreeSet<String>;

/// The routes of one app.
#[derive(Default)]
pub struct CallbackRoutes {
    /// The routes of the files, and the version of the files that has them.
    declared: Mutex<(Weak<Resources>, Arc<RouteSet>)>,
    /// The routes in the last list of the app.
    listed: watch::Sender<Arc<RouteSet>>,
    /// The process of the app that is served with `listed`.
    settled: watch::Sender<Option<u64>>,
    /// A process, and until when requests wait for its list.
    awaited: Mutex<Option<(u64, Instant)>>,
    age: watch::Sender<RouteListAge>,
}

#[derive(Debug, Clone, Copy, Default)]
enum RouteListAge {
    /// The app has given no list yet, or the node never asks it.
    #[default]
    Unknown,
    /// The list needs no check before this instant.
    Fresh(Instant),
    /// The node asks again. Requests wait for the answer until this instant.
    Stale(Instant),
}

impl CallbackRoutes {
    /// Replaces the routes of the app's list. A route may lack its first `/`, and may have a query.
    pub fn set_listed<'a>(&self, routes: impl IntoIterator<Item = &'a str>) {
        let routes = Arc::new(route_set(routes));
        self.listed
            .send_if_modified(|known| std::mem::replace(known, routes.clone()) != routes);
    }

    /// The routes in the last list of the app, and each change of them.
    pub fn listed(&self) -> watch::Receiver<Arc<RouteSet>> {
        self.listed.subscribe()
    }

    /// Lets requests from outside reach this process of the app. It has given its list, or keeps
    /// failing to do so.
    pub fn settle(&self, app_process: u64) {
        self.settled.send_replace(Some(app_process));
    }

    pub(super) fn is_settled(&self, app_process: u64) -> bool {
        *self.settled.borrow() == Some(app_process)
    }

    /// Waits for [`settle`](Self::settle), unless requests have already waited too long for this
    /// process.
    pub(super) async fn wait_for_list(&self, app_process: u64) {
        let until = {
            let mut awaited = self.awaited.lock();
            awaited.take_if(|(process, _)| *process != app_process);
            awaited
                .get_or_insert_with(|| (app_process, clock::runtime() + LISTED_WITHIN))
                .1
        };
        let mut settled = self.settled.subscribe();
        let _ = tokio::time::timeout_at(
            until,
            settled.wait_for(|process| *process == Some(app_process)),
        )
        .await;
    }

    /// Notes that the app has just been asked, and waits until a request needs a later list.
    pub async fn wait_until_stale(&self) {
        self.age
            .send_replace(RouteListAge::Fresh(clock::runtime() + FRESH_FOR));
        let mut ages = self.age.subscribe();
        let _ = ages
            .wait_for(|age| matches!(age, RouteListAge::Stale(_)))
            .await;
    }

    /// If the list is old, lets the node ask again, and waits briefly for the answer.
    pub(super) async fn refresh(&self) {
        let now = clock::runtime();
        self.age.send_if_modified(|age| {
            let has_expired = matches!(*age, RouteListAge::Fresh(until) if until <= now);
            if has_expired {
                *age = RouteListAge::Stale(now + LISTED_WITHIN);
            }
            has_expired
        });
        let age = *self.age.borrow();
        let RouteListAge::Stale(until) = age else {
            return;
        };
        let mut ages = self.age.subscribe();
        // Boxed, because it is rare.
        let _ = Box::pin(tokio::time::timeout_at(
            until,
            ages.wait_for(|age| matches!(age, RouteListAge::Fresh(_))),
        ))
        .await;
    }

    /// Whether the app may read the path as one of the routes. A path with `..` may lead anywhere.
    pub(super) fn contains(&self, path: &str, resources: Option<&Arc<Resources>>) -> bool {
        let listed = self.listed.borrow().clone();
        let declared = resources.map(|resources| self.declared_in(resources));
        let has_path = |routes: Arc<RouteSet>| {
            !routes.is_empty()
                && (path_readings::climbs(path) || keys_of(path).any(|key| routes.contains(&key)))
        };
        has_path(listed) || declared.is_some_and(has_path)
    }

    fn declared_in(&self, resources: &Arc<Resources>) -> Arc<RouteSet> {
        let (version, routes) = &mut *self.declared.lock();
        if version.as_ptr() != Arc::as_ptr(resources) {
            let of_topics: Vec<String> = resources
                .subscriptions
                .iter()
                .map(Arc::as_ref)
                .flat_map(routes_of)
                .collect();
            let of_cron = resources
                .bindings
                .iter()
                .filter_map(|binding| Some(binding.cron()?.route.path()));
            let of_others = resources.unsupported_routes.iter().map(String::as_str);
            *routes = Arc::new(route_set(
                of_topics
                    .iter()
                    .map(String::as_str)
                    .chain(of_cron)
                    .chain(of_others),
            ));
            *version = Arc::downgrade(resources);
        }
        routes.clone()
    }
}

/// The routes at which a subscription delivers events. That of an actor's method lacks the id of
/// the actor.
pub fn routes_of(subscription: &TopicSubscription) -> Vec<String> {
    let of_actors = subscription
        .actor
        .iter()
        .map(|to| route_of_method(&to.actor_type, &to.method));
    subscription
        .rules
        .iter()
        .map(|rule| rule.path.clone())
        .chain(of_actors)
        .collect()
}

/// The route of a call to `/actors/{type}/{id}/method/{method}`, as [`routes_of`] writes it.
pub(super) fn route_of_actor_call(path: &str) -> Option<String> {
    let (actor_type, rest) = path.strip_prefix("/actors/")?.split_once('/')?;
    let (_id, rest) = rest.split_once('/')?;
    Some(route_of_method(actor_type, rest.strip_prefix("method/")?))
}

fn route_set<'a>(routes: impl IntoIterator<Item = &'a str>) -> RouteSet {
    routes.into_iter().flat_map(keys_of).collect()
}

fn keys_of(path: &str) -> impl Iterator<Item = String> {
    let readings = path_readings::readings(path).into_iter();
    readings.map(|reading| path_readings::folded(reading.trim_matches('/')).into_owned())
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
            tokio::time::advance(FRESH_FOR).await;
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
