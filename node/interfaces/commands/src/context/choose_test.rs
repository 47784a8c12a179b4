//! Which node a command is sent to.

use std::path::PathBuf;

use callboard_types::ClusterId;

use super::*;

fn node(app_id: &str, name: &str, port: u16) -> RunningNode {
    RunningNode {
        app_id: app_id.into(),
        node_name: name.into(),
        namespace: "default".into(),
        cluster: "default".into(),
        standalone: false,
        is_enrolled: false,
        pid: 1,
        started_ticks: 1,
        created: 1,
        http_port: port,
        grpc_port: 2,
        peer_port: 3,
        metrics_port: None,
        ingress_port: None,
        app_port: None,
        http_address: format!("127.0.0.1:{port}"),
        command: String::new(),
        data_dir: PathBuf::from("/data"),
        app_log: None,
        node_log: None,
        template: None,
        max_body: 4,
        read_buffer: 4,
        cluster_id: None,
        realm: NodeRealm::default(),
    }
}

fn selector(flag: &str, value: &str) -> NodeSelector {
    let value = Some(value.to_owned());
    match flag {
        "app-id" => NodeSelector {
            app_id: value,
            address: None,
        },
        _ => NodeSelector {
            address: value,
            app_id: None,
        },
    }
}

fn found(
    selector: &NodeSelector,
    port: Option<&str>,
    running: &[RunningNode],
) -> (String, Option<String>) {
    let chosen = choose_node(selector, CommandScope::Node, port, running)
        .unwrap_or_else(|error| panic!("{error:#}"));
    (chosen.endpoint.authority, chosen.reason)
}

fn refused(selector: &NodeSelector, running: &[RunningNode]) -> String {
    format!(
        "{:#}",
        choose_node(selector, CommandScope::Node, None, running).unwrap_err()
    )
}

#[test]
fn a_node_that_the_user_names_is_used_without_a_message() {
    let running = [node("shop", "shop", 3500), node("cart", "cart", 3501)];
    assert_eq!(
        found(&selector("app-id", "cart"), Some("9"), &running),
        ("127.0.0.1:3501".into(), None)
    );
    assert_eq!(
        found(&selector("address", "1.2.3.4:5"), Some("9"), &running),
        ("1.2.3.4:5".into(), None)
    );
}

#[test]
fn a_message_names_a_node_that_the_user_did_not_name() {
    let one = [node("shop", "shop", 3500)];
    let (at, because) = found(&NodeSelector::default(), None, &one);
    assert_eq!(at, "127.0.0.1:3500");
    assert!(because.is_some_and(|because| because.contains("app id shop")));
    let several = [node("shop", "shop", 3500), node("cart", "cart", 3501)];
    let (at, because) = found(&NodeSelector::default(), Some("3501"), &several);
    assert_eq!(at, "127.0.0.1:3501");
    assert!(because.is_some_and(|because| because.contains("DAPR_HTTP_PORT")));
}

#[test]
fn several_nodes_are_listed_with_the_flags_that_select_them() {
    let running = [
        node("shop", "shop", 3500),
        node("shop", "shop-2", 3502),
        node("cart", "cart", 3501),
    ];
    let text = refused(&NodeSelector::default(), &running);
    for line in [
        "3 nodes run here; say which one is meant:",
        "  --address 127.0.0.1:3500  (node shop of app id shop)",
        "  --address 127.0.0.1:3502  (node shop-2 of app id shop)",
        "  --app-id cart  (node cart at 127.0.0.1:3501)",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line:?} is not in\n{text}"
        );
    }
    let text = refused(&selector("app-id", "shop"), &running);
    assert!(
        text.starts_with("--app-id shop: 2 nodes") && text.contains("--address 127.0.0.1:3502"),
        "{text}"
    );
    assert!(!text.contains("cart"), "{text}");
    let text = refused(&selector("app-id", "none"), &running);
    assert!(
        text.starts_with("--app-id none: no such node") && text.contains("cart (127.0.0.1:3501)"),
        "{text}"
    );
    assert!(refused(&NodeSelector::default(), &[]).contains("callboard run"));
}

#[test]
fn a_command_about_the_cluster_can_use_any_of_its_nodes() {
    let running = [node("shop", "shop", 3500), node("shop", "shop-2", 3502)];
    let of = |running: &[RunningNode]| {
        choose_node(
            &NodeSelector::default(),
            CommandScope::Cluster,
            None,
            running,
        )
    };
    let chosen = of(&running).unwrap();
    assert_eq!(chosen.endpoint.authority, "127.0.0.1:3500");
    assert!(
        chosen
            .reason
            .is_some_and(|because| because.contains("2 nodes of cluster default"))
    );
    let other = RunningNode {
        cluster: "other".into(),
        ..node("cart", "cart", 3501)
    };
    assert!(of(&[running[0].clone(), other]).is_err());
    let standalone = RunningNode {
        standalone: true,
        ..node("cart", "cart", 3501)
    };
    assert!(of(&[running[0].clone(), standalone]).is_err());
    assert_eq!(
        found(&selector("app-id", "shop-2"), None, &running),
        ("127.0.0.1:3502".into(), None)
    );
}

#[test]
fn two_services_count_as_one_cluster_only_if_its_id_is_the_same() {
    for (other_cluster, is_chosen) in [(Some(1), true), (Some(2), false), (None, false)] {
        let running = [Some(1), other_cluster].map(|cluster| RunningNode {
            cluster_id: cluster.map(ClusterId),
            realm: NodeRealm {
                ephemeral: false,
                service_user: Some(100),
            },
            ..node("shop", "shop", 3500)
        });

        let chosen = choose_node(
            &NodeSelector::default(),
            CommandScope::Cluster,
            None,
            &running,
        );
        assert_eq!(chosen.is_ok(), is_chosen, "{other_cluster:?}");
    }
}

#[test]
fn an_enrolled_gateway_is_chosen_last_and_gets_no_request_of_an_operator() {
    let gateway = RunningNode {
        is_enrolled: true,
        ..node("blog", "blog", 3500)
    };
    let running = [gateway, node("storage", "storage", 3501)];
    let choose = |selector: NodeSelector, port_from_env, running: &[RunningNode]| {
        let chosen = choose_node(&selector, CommandScope::Cluster, port_from_env, running)?;
        ensure_full_member(&chosen.endpoint, running).map(|()| chosen.endpoint.authority)
    };

    let chosen = choose(NodeSelector::default(), None, &running);
    assert_eq!(chosen.unwrap(), "127.0.0.1:3501");

    for refused in [
        choose(NodeSelector::default(), None, &running[..1]),
        choose(NodeSelector::default(), Some("3500"), &running),
        choose(selector("app-id", "blog"), None, &running),
        choose(selector("address", "127.0.0.1:3500"), None, &running),
    ] {
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("is an enrolled gateway"), "{error}");
    }
}
