//! The endpoints of ServiceComb's registry API, and the node at which each handler runs.

use super::{
    admin, batch_find, dependencies, discovery, existence, govern, instances, removal, rules,
    schemas, services, statistics, tags, watch,
};
use crate::call::{Route, RunsAt};
use crate::request::Verb;

/// Returns the routes of the endpoint at `path`, or `None` if there is no such endpoint.
pub fn routes(path: &[&str]) -> Option<&'static [Route]> {
    use RunsAt::{AnyNode, Leader};
    use Verb::{Delete, Get, Post, Put};
    Some(match path {
        ["microservices"] => &[
            (Get, AnyNode, services::list),
            (Post, Leader, services::create),
            (Delete, Leader, removal::delete_many),
        ],
        ["microservices", _] => &[
            (Get, AnyNode, services::get),
            (Delete, Leader, removal::delete),
        ],
        ["microservices", _, "properties"] => &[(Put, Leader, services::put_properties)],
        ["microservices", _, "instances"] => &[
            (Get, AnyNode, discovery::list),
            (Post, Leader, instances::register),
        ],
        ["microservices", _, "instances", _] => &[
            (Get, AnyNode, discovery::get),
            (Delete, Leader, instances::unregister),
        ],
        ["microservices", _, "instances", _, "status"] => &[(Put, Leader, instances::put_status)],
        ["microservices", _, "instances", _, "properties"] => {
            &[(Put, Leader, instances::put_properties)]
        }
        ["microservices", _, "instances", _, "heartbeat"] => &[
            (Get, AnyNode, watch::without_upgrade),
            (Put, Leader, instances::heartbeat),
        ],
        ["microservices", _, "providers"] => &[(Get, AnyNode, dependencies::list_providers)],
        ["microservices", _, "consumers"] => &[(Get, AnyNode, dependencies::list_consumers)],
        ["microservices", _, "watcher"] => &[(Get, AnyNode, watch::without_upgrade)],
        ["microservices", _, "schemas"] => &[
            (Get, AnyNode, schemas::list),
            (Post, Leader, schemas::replace),
        ],
        ["microservices", _, "schemas", _] => &[
            (Get, AnyNode, schemas::get),
            (Put, Leader, schemas::put),
            (Delete, Leader, schemas::delete),
        ],
        ["microservices", _, "tags"] => &[(Get, AnyNode, tags::get), (Post, Leader, tags::post)],
        ["microservices", _, "tags", _] => {
            &[(Put, Leader, tags::put), (Delete, Leader, tags::delete)]
        }
        ["microservices", _, "rules"] => {
            &[(Get, AnyNode, rules::list), (Post, Leader, rules::post)]
        }
        ["microservices", _, "rules", _] => {
            &[(Put, Leader, rules::put), (Delete, Leader, rules::delete)]
        }
        ["heartbeats"] => &[(Put, Leader, instances::heartbeats)],
        ["existence"] => &[(Get, AnyNode, existence::get)],
        ["instances"] => &[(Get, AnyNode, discovery::find)],
        ["instances", "status"] => &[(Put, Leader, instances::put_status_of_matching)],
        ["instances", "action"] => &[(Post, AnyNode, batch_find::query)],
        ["dependencies"] => &[
            (Post, Leader, dependencies::add),
            (Put, Leader, dependencies::replace),
        ],
        ["version"] => &[(Get, AnyNode, admin::version)],
        ["health"] => &[(Get, AnyNode, admin::health)],
        ["health", "readiness"] => &[(Get, AnyNode, admin::readiness)],
        _ => return None,
    })
}

/// Returns the routes of an endpoint under `/v4/{project}/govern`.
pub fn govern_routes(path: &[&str]) -> Option<&'static [Route]> {
    use RunsAt::AnyNode;
    use Verb::Get;
    Some(match path {
        ["microservices"] => &[(Get, AnyNode, govern::list)],
        ["microservices", _] => &[(Get, AnyNode, govern::get)],
        ["relations"] => &[(Get, AnyNode, statistics::relations)],
        ["apps"] => &[(Get, AnyNode, statistics::apps)],
        ["statistics"] => &[(Get, AnyNode, statistics::get)],
        _ => return None,
    })
}

/// Returns the routes of an endpoint under `/v4/{project}/admin`.
pub fn admin_routes(path: &[&str]) -> Option<&'static [Route]> {
    use RunsAt::AnyNode;
    use Verb::{Delete, Get};
    Some(match path {
        ["dump"] => &[(Get, AnyNode, admin::dump)],
        ["clusters"] => &[(Get, AnyNode, admin::clusters)],
        ["alarms"] => &[
            (Get, AnyNode, admin::alarms),
            (Delete, AnyNode, admin::clear_alarms),
        ],
        _ => return None,
    })
}

/// The methods of `/v1/syncer/health`.
pub const SYNCER: &[Route] = &[(Verb::Get, RunsAt::AnyNode, admin::syncer_health)];

/// The methods of `/internal/dependencies`, which only nodes call.
pub const INTERNAL_DEPENDENCIES: &[Route] =
    &[(Verb::Put, RunsAt::Leader, dependencies::store_discovered)];
