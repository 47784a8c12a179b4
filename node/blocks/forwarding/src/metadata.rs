//! Compares daprd's metadata with the node's settings.
//!
//! A daprd with the wrong flags fails no call. But it may run a schedule or an actor that the node
//! runs too, or deliver no events.
//!
//! Source: the response to `GET /v1.0/metadata` of Dapr 1.18.

use callboard_base::problems::Problem;
use callboard_config::Config;
use callboard_resources::Resources;
use serde_json::Value;

use crate::problems::FORWARDING_MISMATCH;

/// The types of Components that daprd may need for the forwarded ones, or for its own pipelines.
const SUPPORTING_TYPES: [&str; 2] = ["secretstores.", "middleware."];

/// What the node expects of its daprd.
pub(crate) struct ExpectedDaprd<'a> {
    app_id: &'a str,
    app_port: Option<u64>,
    /// The forwarded Components that this app may use.
    components: Vec<&'a str>,
    /// The Component and the topic of each Subscription resource that the node leaves to daprd.
    subscriptions: Vec<(&'a str, &'a str)>,
}

impl<'a> ExpectedDaprd<'a> {
    pub fn new(config: &'a Config, resources: &'a Resources) -> Self {
        let subscriptions = resources
            .subscriptions
            .iter()
            .filter(|subscription| resources.forwarded.contains_key(&subscription.pubsub))
            .map(|subscription| (&*subscription.pubsub, &*subscription.topic))
            .collect();

        Self {
            app_id: &config.app_id,
            app_port: config.app.as_ref().map(|app| app.port.into()),
            components: resources.forwarded.keys().map(String::as_str).collect(),
            subscriptions,
        }
    }

    /// Returns a problem for each difference.
    pub fn compare(&self, metadata: &Value) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut report = |subject: &str, what: &str, advice: &str| {
            let what = format!("the daprd of --forward-to {what}");
            problems.push(Problem::new(FORWARDING_MISMATCH, what, advice).with_subject(subject));
        };

        let app_port = metadata["appConnectionProperties"]["port"].as_u64();
        if metadata["id"] != self.app_id || app_port != self.app_port {
            report(
                "--app-id",
                "does not serve the node's app",
                "give both the same --app-id and --app-port",
            );
        }
        // Until the app listens, the status is `INITIALIZING` with and without placement.
        if metadata["actorRuntime"]["runtimeStatus"] == "RUNNING"
            || !metadata["scheduler"].is_null()
        {
            report(
                "--placement-host-address",
                "may run actors, reminders or jobs a second time",
                "give it no --placement-host-address and no --scheduler-host-address",
            );
        }

        let mut missing = self.components.clone();
        for component in items(&metadata["components"]) {
            let name = component["name"].as_str().unwrap_or_default();
            let kind = component["type"].as_str().unwrap_or_default();
            missing.retain(|expected| *expected != name);

            let is_supporting = SUPPORTING_TYPES
                .iter()
                .any(|prefix| kind.starts_with(prefix));
            if !is_supporting && !self.components.contains(&name) {
                report(
                    name,
                    &format!("has the Component {name}, which is not forwarded for this app"),
                    "give it only the forwarded Components, or the app may get events and ticks twice",
                );
            }
        }
        for name in missing {
            report(
                name,
                &format!("lacks the Component {name}"),
                "check its --resources-path and its log",
            );
        }

        for &(pubsub, topic) in &self.subscriptions {
            let is_subscribed = items(&metadata["subscriptions"])
                .any(|listed| listed["pubsubname"] == pubsub && listed["topic"] == topic);
            if !is_subscribed {
                report(
                    &format!("{pubsub}/{topic}"),
                    &format!("lacks the Subscription to topic {topic} of {pubsub}"),
                    "move its file into daprd's --resources-path, or the app gets no events",
                );
            }
        }
        problems
    }
}

/// Returns the routes at which daprd delivers the events of its subscriptions.
pub(crate) fn subscription_routes(metadata: &Value) -> impl Iterator<Item = &str> {
    items(&metadata["subscriptions"])
        // daprd gives a stream the placeholder `/` as its route.
        .filter(|subscription| subscription["type"] != "STREAMING")
        .flat_map(|subscription| items(&subscription["rules"]))
        .filter_map(|rule| rule["path"].as_str())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_difference_from_the_node_is_a_problem() {
        let expected = ExpectedDaprd {
            app_id: "shop",
            app_port: Some(8080),
            components: vec!["bus"],
            subscriptions: vec![("bus", "orders")],
        };
        let matching = json!({
            "id": "shop",
            "appConnectionProperties": {"port": 8080},
            "actorRuntime": {"runtimeStatus": "INITIALIZING"},
            "components": [{"name": "bus"}, {"name": "env", "type": "secretstores.local.env"}],
            "subscriptions": [{"pubsubname": "bus", "topic": "orders"}],
        });
        assert_eq!(expected.compare(&matching), []);

        for (field, value, part) in [
            ("id", json!("billing"), "node's app"),
            ("appConnectionProperties", json!({}), "node's app"),
            (
                "actorRuntime",
                json!({"runtimeStatus": "RUNNING"}),
                "actors",
            ),
            ("scheduler", json!({"connected_addresses": ["a:1"]}), "jobs"),
            (
                "components",
                json!([{"name": "bus"}, {"name": "tick"}]),
                "has the Component tick",
            ),
            ("components", Value::Null, "lacks the Component bus"),
            (
                "subscriptions",
                json!([{"pubsubname": "bus", "topic": "news"}]),
                "lacks the Subscription to topic orders",
            ),
        ] {
            let mut metadata = matching.clone();
            metadata[field] = value;
            let problems = expected.compare(&metadata);
            assert!(
                matches!(&problems[..], [problem] if problem.what.contains(part)),
                "{problems:?}"
            );
        }
    }

    #[test]
    fn a_stream_has_no_route() {
        let metadata = json!({"subscriptions": [
            {"type": "STREAMING", "rules": [{"path": "/"}]},
            {"type": "DECLARATIVE", "rules": [{"path": "/paid"}]},
        ]});
        assert_eq!(Vec::from_iter(subscription_routes(&metadata)), ["/paid"]);
    }
}
