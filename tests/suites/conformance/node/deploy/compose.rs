//! The nodes of the compose file.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{DATA, Start, documents, image, strings};

/// The services that are nodes, by name: the service, and how it starts the binary.
pub fn nodes() -> BTreeMap<String, (Value, Start)> {
    let file = documents("compose/compose.yaml").remove(0);
    let services = file["services"].as_object().expect("services");
    let nodes = services.iter().filter(|(_, service)| {
        service["image"]
            .as_str()
            .is_some_and(|i| i.starts_with("callboard"))
    });
    let nodes = nodes.map(|(name, service)| {
        let own = service["environment"]
            .as_object()
            .expect("variables")
            .iter();
        let own =
            own.map(|(name, value)| (name.clone(), value.as_str().expect("a string").to_owned()));
        let environment = image::environment().into_iter().chain(own).collect();
        (
            name.clone(),
            (
                service.clone(),
                Start {
                    words: strings(&service["command"]),
                    environment,
                },
            ),
        )
    });
    nodes.collect()
}

#[test]
fn compose_starts_nodes_that_find_each_other() {
    let nodes = nodes();
    assert_eq!(nodes.len(), 3);
    let all: Vec<_> = nodes.keys().map(|name| format!("{name}:50002")).collect();
    for (name, (service, start)) in &nodes {
        assert_eq!(
            start.value("advertise"),
            Some(&**name),
            "others reach it under its service's name"
        );
        assert_eq!(start.value("join"), Some(&*all.join(",")));
        assert_eq!(
            start.value("bootstrap-expect"),
            Some(&*nodes.len().to_string())
        );
        assert_eq!(start.value("data-dir"), Some(DATA));
        assert_eq!(
            strings(&service["volumes"]),
            [format!("{name}:{DATA}")],
            "each has data of its own"
        );
        assert_eq!(
            start.value("dapr-listen-addresses"),
            None,
            "the Dapr API is for the app alone"
        );
        assert!(service["ports"].is_null(), "only nginx is published");
        start.passes();
    }
}

#[test]
fn compose_leaves_a_node_time_to_drain() {
    for (name, (service, start)) in nodes() {
        let grace = service["stop_grace_period"]
            .as_str()
            .and_then(|time| time.strip_suffix('s'))
            .expect("seconds");
        assert!(
            grace.parse::<u64>().expect("a number") >= start.time_to_stop(),
            "{name}: {grace} s"
        );
    }
}
