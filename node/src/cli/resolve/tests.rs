//! How flags and environment become settings: defaults, precedence and errors.

use std::net::IpAddr;

use callboard_config::{AppProtocol, PortChoice};

use super::*;
use crate::cli::port_flags::DAPRD_PEER_PORTS;

fn home() -> ProcessEnv {
    ProcessEnv::from([("HOME", "/home/u")])
}

fn given(pairs: &[(&'static str, &str)]) -> FlagValues {
    let mut given = FlagValues::default();
    for (name, value) in pairs {
        given.set(name, *value);
    }
    given
}

fn launch_as(program: ProgramName, pairs: &[(&'static str, &str)], env: &ProcessEnv) -> NodeLaunch {
    resolve(given(pairs), env, program, None).unwrap_or_else(|errors| panic!("{errors}"))
}

fn launch(pairs: &[(&'static str, &str)]) -> NodeLaunch {
    launch_as(ProgramName::Callboard, pairs, &home())
}

fn errors(pairs: &[(&'static str, &str)]) -> Vec<String> {
    match resolve(given(pairs), &home(), ProgramName::Callboard, None) {
        Ok(launch) => panic!("accepted: {launch:?}"),
        Err(errors) => errors.iter().map(ToString::to_string).collect(),
    }
}

#[test]
fn forwarding_needs_names_and_both_ports_of_a_daprd_on_loopback() {
    let to = ("forward-to", "localhost:3600");
    let grpc = ("forward-grpc-port", "50011");
    let apps = ("forward-apps", "billing,stock.prod");
    let daprd = launch(&[to, grpc, apps]).config.forwarding.unwrap();
    assert_eq!(daprd.grpc.to_string(), "127.0.0.1:50011");
    assert_eq!(daprd.apps, ["billing.default", "stock.prod"]);

    for (flags, part) in [
        (&[grpc, apps][..], "--forward-to"),
        (&[to, apps], "--forward-grpc-port"),
        (&[to, grpc], "--forward-components"),
        (&[("forward-to", "10.0.0.1:3600"), grpc, apps], "loopback"),
        (&[to, grpc, ("forward-apps", "app")], "own app"),
        (&[to, grpc, ("forward-apps", "a/b")], "letters"),
    ] {
        assert!(errors(flags)[0].contains(part), "{flags:?}");
    }
}

#[test]
fn without_flags_a_node_uses_the_loopback_address_and_preferred_ports() {
    let launch = launch(&[]);
    let config = &launch.config;
    assert_eq!(
        (config.app_id.as_str(), config.namespace.as_str()),
        ("app", "default")
    );
    assert!(config.app.is_none());
    assert_eq!(config.ports.http, PortChoice::preferred(3500));
    assert_eq!(config.ports.metrics, Some(PortChoice::preferred(9090)));
    assert_eq!(config.http.listen, callboard_config::loopback());
    assert_eq!(
        (config.http.max_body, config.http.read_buffer),
        (4 << 20, 4 << 10)
    );
    assert!(config.http.h2c && config.sync_log);
    assert_eq!(
        (config.bootstrap.partitions, config.bootstrap.replicas),
        (1, 3)
    );
    assert_eq!(
        launch.data,
        data_dir::DataDirChoice::Shared {
            directory: "/home/u/.local/share/callboard/default".into(),
            name: "app".into()
        }
    );
    assert_eq!(launch.log.outputs, [logging::LogOutput::Stderr].into());
}

#[test]
fn the_ping_interval_of_workers_follows_daprs_variable() {
    for (text, seconds, notices) in [("", 30, 0), ("1m5s", 65, 0), ("0s", 30, 1), ("soon", 30, 1)] {
        let env = ProcessEnv::from([
            ("HOME", "/home/u"),
            ("DAPR_WORKFLOW_HEALTH_PING_INTERVAL", text),
        ]);
        let launch = launch_as(ProgramName::Callboard, &[], &env);
        assert_eq!(launch.config.worker_ping_interval.as_secs(), seconds);
        assert_eq!(launch.notices.len(), notices, "{text}");
    }
}

#[test]
fn dapr_uses_free_ports_unless_they_are_given() {
    let launch = launch_as(ProgramName::Dapr, &[("dapr-grpc-port", "50001")], &home());
    let (ports, any) = (&launch.config.ports, PortChoice::preferred(0));
    assert_eq!(
        (ports.http, ports.grpc, ports.peer, ports.metrics),
        (any, PortChoice::fixed(50_001), any, Some(any))
    );
    assert_eq!(launch.config.http.listen, callboard_config::loopback());
}

#[test]
fn daprd_listens_on_the_port_that_join_assumes() {
    let daprd = |flags: &[(&'static str, &str)]| {
        launch_as(
            ProgramName::Daprd,
            &[&[("app-id", "shop")], flags].concat(),
            &home(),
        )
    };
    let join = ("join", "first");
    assert_eq!(daprd(&[join]).config.join, ["first:50002"]);
    for flag in [
        join,
        ("advertise", "first"),
        ("dapr-internal-grpc-listen-address", "0.0.0.0"),
    ] {
        assert_eq!(
            daprd(&[flag]).config.ports.peer,
            PortChoice::preferred(50002)
        );
    }

    let explicit = daprd(&[join, ("dapr-internal-grpc-port", "7000")]);
    assert_eq!(explicit.config.ports.peer.number, 7000);
    let gateway = daprd(&[join, ("role", "gateway")]);
    assert!(DAPRD_PEER_PORTS.contains(&gateway.config.ports.peer.number));

    for flag in ["app-port", "dapr-grpc-port"] {
        let launch = daprd(&[join, (flag, "50002")]);
        let port = launch.config.ports.peer.number;
        assert!(DAPRD_PEER_PORTS.contains(&port));
        assert!(
            launch
                .notices
                .concat()
                .contains(&format!("--join HOST:{port}"))
        );
    }
}

#[test]
fn daprd_has_fixed_ports_on_all_interfaces_and_requires_an_app_id() {
    let launch = launch_as(ProgramName::Daprd, &[("app-id", "shop")], &home());
    let ports = &launch.config.ports;
    assert_eq!(ports.http, PortChoice::fixed(3500));
    assert_eq!(ports.grpc, PortChoice::fixed(50001));
    assert_eq!(ports.metrics, Some(PortChoice::fixed(9090)));
    assert!(!ports.peer.explicit && DAPRD_PEER_PORTS.contains(&ports.peer.number));
    assert_eq!(
        ports.peer,
        launch_as(ProgramName::Daprd, &[("app-id", "shop")], &home())
            .config
            .ports
            .peer
    );
    assert_eq!(
        launch.config.http.listen,
        callboard_config::all_interfaces()
    );
    assert_eq!(launch.log.outputs, [logging::LogOutput::Stdout].into());
    let error = resolve(FlagValues::default(), &home(), ProgramName::Daprd, None).unwrap_err();
    assert!(error.to_string().contains("--app-id"), "{error}");
}

#[test]
fn an_empty_name_is_a_mistake_and_not_the_default() {
    for flag in ["app-id", "data-dir", "cluster", "node-name"] {
        for value in ["", " "] {
            let found = errors(&[(flag, value)]);
            assert!(
                found.len() == 1 && found[0].starts_with(&format!("--{flag}: empty")),
                "{flag}: {found:?}"
            );
        }
        // The last value counts, as for all flags.
        let (first, last) = if flag == "data-dir" {
            ("", "/d")
        } else {
            ("", "name")
        };
        launch(&[(flag, first), (flag, last)]);
    }
    let error = resolve(given(&[("app-id", "")]), &home(), ProgramName::Daprd, None).unwrap_err();
    assert!(error.to_string().starts_with("--app-id: "), "{error}");
}

#[test]
fn a_given_port_is_fixed_and_zero_or_minus_one_means_any() {
    let config = launch(&[
        ("dapr-http-port", "8000"),
        ("dapr-grpc-port", "0"),
        ("metrics-port", "-1"),
    ])
    .config;
    assert_eq!(config.ports.http, PortChoice::fixed(8000));
    assert_eq!(config.ports.grpc, PortChoice::preferred(0));
    assert_eq!(config.ports.metrics, Some(PortChoice::preferred(0)));
    assert_eq!(
        launch(&[("enable-metrics", "false")]).config.ports.metrics,
        None
    );
}

#[test]
fn all_settings_of_the_app_are_read() {
    let config = launch(&[
        ("app-port", "8080"),
        ("app-protocol", "H2C"),
        ("app-channel-address", "10.0.0.1"),
        ("app-max-concurrency", "7"),
        ("enable-app-health-check", "true"),
        ("app-health-check-path", "live"),
        ("app-health-probe-interval", "2"),
        ("app-health-probe-timeout", "100"),
        ("app-health-threshold", "9"),
        ("disable-init-endpoints", "config,subscribe"),
    ])
    .config;
    let app = config.app.unwrap();
    assert_eq!(
        (app.port, app.address.as_str(), app.protocol),
        (8080, "10.0.0.1", AppProtocol::H2c)
    );
    assert_eq!(app.max_concurrency, Some(7));
    assert!(!app.read_config && !app.read_subscriptions);
    let health = app.health.unwrap();
    assert_eq!((health.path.as_str(), health.threshold), ("/live", 9));
    assert_eq!(
        (health.interval, health.timeout),
        (Duration::from_secs(2), Duration::from_millis(100))
    );
}

#[test]
fn without_a_positive_app_port_there_is_no_app() {
    for port in ["", "0", "-1"] {
        assert!(
            launch(&[("app-port", port)]).config.app.is_none(),
            "{port:?}"
        );
    }
    assert_eq!(
        launch(&[("app-port", "1"), ("app-max-concurrency", "-1")])
            .config
            .app
            .unwrap()
            .max_concurrency,
        None
    );
}

#[test]
fn older_flags_keep_their_meaning() {
    let config = launch(&[
        ("dapr-http-max-request-size", "16"),
        ("dapr-http-read-buffer-size", "8"),
    ])
    .config;
    assert_eq!(
        (config.http.max_body, config.http.read_buffer),
        (16 << 20, 8 << 10)
    );
    let config = launch(&[
        ("max-body-size", "1Mi"),
        ("dapr-http-max-request-size", "16"),
    ])
    .config;
    assert_eq!(config.http.max_body, 1 << 20, "the newer flag wins");
    assert_eq!(
        launch(&[("dapr-http-max-request-size", "-1")])
            .config
            .http
            .max_body,
        4 << 20
    );
    let app = launch(&[
        ("app-port", "1"),
        ("app-ssl", "true"),
        ("app-protocol", "http"),
    ])
    .config
    .app
    .unwrap();
    assert_eq!(app.protocol, AppProtocol::Https);
}

#[test]
fn the_protocol_of_the_app_can_be_grpc() {
    for (protocol, tls, meant) in [
        ("grpc", "false", AppProtocol::Grpc),
        ("GRPCS", "false", AppProtocol::Grpcs),
        ("grpc", "true", AppProtocol::Grpcs),
    ] {
        let given = [
            ("app-port", "1"),
            ("app-protocol", protocol),
            ("app-ssl", tls),
        ];
        assert_eq!(launch(&given).config.app.unwrap().protocol, meant);
        assert!(launch(&given[1..]).config.app.is_none());
    }
}

#[test]
fn addresses_are_unique_and_a_wildcard_replaces_its_family() {
    let listen = |list: &str| {
        launch(&[("dapr-listen-addresses", list)])
            .config
            .http
            .listen
    };
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    assert_eq!(listen("[::1],127.0.0.1,::1"), [ip("::1"), ip("127.0.0.1")]);
    assert_eq!(listen("localhost"), callboard_config::loopback());
    assert_eq!(listen("0.0.0.0,127.0.0.1,::1"), [ip("0.0.0.0"), ip("::1")]);
    let config = launch(&[
        ("dapr-listen-addresses", "127.0.0.1"),
        ("metrics-listen-address", "0.0.0.0"),
    ])
    .config;
    assert_eq!(config.peer_listen, [ip("127.0.0.1")]);
    assert_eq!(config.metrics_listen, [ip("0.0.0.0")]);
}

#[test]
fn the_public_port_is_on_all_interfaces_by_default() {
    let public = launch(&[("dapr-public-port", "3501")]).config.http.public;
    assert_eq!(public.len(), 2);
    assert!(
        public
            .iter()
            .all(|address| address.port() == 3501 && address.ip().is_unspecified())
    );
    let public = launch(&[
        ("dapr-public-port", "3501"),
        ("dapr-public-listen-address", "127.0.0.1"),
    ])
    .config
    .http
    .public;
    assert_eq!(public, ["127.0.0.1:3501".parse::<SocketAddr>().unwrap()]);
}

#[test]
fn the_environment_gives_namespace_tokens_and_transport() {
    let env = ProcessEnv::from([
        ("HOME", "/h"),
        ("NAMESPACE", "prod"),
        ("DAPR_API_TOKEN", "in"),
        ("APP_API_TOKEN", "out"),
        ("DAPR_HTTP_DISABLE_H2C", "true"),
        ("DAPR_HOST_IP", "10.1.1.1"),
        ("CALLBOARD_LOG", "debug"),
    ]);
    let launch = launch_as(ProgramName::Callboard, &[], &env);
    let config = launch.config;
    assert_eq!(config.namespace, "prod");
    assert_eq!(
        (config.api_token.as_deref(), config.app_token.as_deref()),
        (Some("in"), Some("out"))
    );
    assert!(!config.http.h2c);
    assert_eq!(config.advertise.as_deref(), Some("10.1.1.1"));
    assert_eq!(launch.log.filter.as_deref(), Some("debug"));
}

#[test]
fn flags_override_the_environment_and_the_environment_overrides_defaults() {
    let env = ProcessEnv::from([
        ("HOME", "/h"),
        ("CALLBOARD_PARTITIONS", "4"),
        ("CALLBOARD_DATA_DIR", "/from-env"),
        ("DAPR_HOST_IP", "1.1.1.1"),
    ]);
    let from_env = launch_as(ProgramName::Callboard, &[], &env);
    assert_eq!(from_env.config.bootstrap.partitions, 4);
    assert_eq!(
        from_env.data,
        data_dir::DataDirChoice::Explicit("/from-env".into())
    );
    let flags = [
        ("partitions", "8"),
        ("data-dir", "/from-flag"),
        ("advertise", "me"),
    ];
    let from_flag = launch_as(ProgramName::Callboard, &flags, &env);
    assert_eq!(from_flag.config.bootstrap.partitions, 8);
    assert_eq!(
        from_flag.data,
        data_dir::DataDirChoice::Explicit("/from-flag".into())
    );
    assert_eq!(from_flag.config.advertise.as_deref(), Some("me"));
    assert_eq!(launch(&[]).config.bootstrap.partitions, 1);
}

#[test]
fn the_data_folder_is_in_the_users_data_home() {
    let env = ProcessEnv::from([("HOME", "/h"), ("XDG_DATA_HOME", "/xdg")]);
    let directory = |launch: NodeLaunch| launch.data;
    assert_eq!(
        directory(launch_as(
            ProgramName::Callboard,
            &[("app-id", "a b"), ("cluster", "blue")],
            &env
        )),
        data_dir::DataDirChoice::Shared {
            directory: "/xdg/callboard/blue".into(),
            name: "a_b".into()
        }
    );
    assert_eq!(
        directory(launch_as(
            ProgramName::Callboard,
            &[("node-name", "n1")],
            &env
        )),
        data_dir::DataDirChoice::Named {
            directory: "/xdg/callboard/default".into(),
            name: "n1".into()
        }
    );
    let relative = ProcessEnv::from([("HOME", "/h"), ("XDG_DATA_HOME", "xdg")]);
    assert!(
        matches!(directory(launch_as(ProgramName::Callboard, &[], &relative)),
        data_dir::DataDirChoice::Shared { directory, .. } if directory.starts_with("/h/.local/share"))
    );
    let service = ProcessEnv::from([
        ("HOME", "/"),
        ("STATE_DIRECTORY", "/var/lib/shop:/var/lib/other"),
    ]);
    assert!(
        matches!(directory(launch_as(ProgramName::Daprd, &[("app-id", "x")], &service)),
        data_dir::DataDirChoice::Shared { directory, .. } if directory.starts_with("/var/lib/shop"))
    );
}

#[test]
fn only_nodes_without_flags_about_other_nodes_share_a_store() {
    let (directory, name) = (
        PathBuf::from("/home/u/.local/share/callboard/default"),
        "app".to_owned(),
    );
    let own = || data_dir::DataDirChoice::Default {
        directory: directory.clone(),
        name: name.clone(),
    };
    let standalone = || data_dir::DataDirChoice::Standalone {
        directory: directory.clone(),
        name: name.clone(),
    };
    let advertised = || data_dir::DataDirChoice::Advertised {
        directory: directory.clone(),
        name: name.clone(),
    };
    let shared = || data_dir::DataDirChoice::Shared {
        directory: directory.clone(),
        name: name.clone(),
    };
    for (flag, value, data) in [
        ("join", "host-1", own()),
        ("bootstrap-expect", "3", own()),
        ("advertise", "host-1", advertised()),
        ("standalone", "true", standalone()),
        ("app-port", "8080", shared()),
        ("role", "storage", shared()),
        ("enable-mtls", "true", shared()),
    ] {
        assert_eq!(
            launch(&[("app-id", "app"), (flag, value)]).data,
            data,
            "--{flag}"
        );
    }
}

#[test]
fn an_ephemeral_node_warns_that_writes_are_lost() {
    let launch = launch(&[("ephemeral", "true")]);
    assert_eq!(launch.data, data_dir::DataDirChoice::Ephemeral);
    let said = launch.notices.join("\n");
    assert!(
        said.contains("acknowledged writes do not survive") && !said.contains("P2"),
        "{said}"
    );
}

#[test]
fn flags_without_effect_are_named_in_one_notice() {
    let launch = launch(&[
        ("placement-host-address", "x"),
        ("mode", "kubernetes"),
        ("mode", "standalone"),
        ("sentry-request-jwt-audiences", "x"),
        ("disable-builtin-k8s-secret-store", "true"),
    ]);
    let NodeLaunch {
        notices, remarks, ..
    } = launch;
    assert_eq!((notices.len(), remarks.len()), (1, 1));
    assert!(
        remarks[0].contains("--placement-host-address")
            && remarks[0].contains("--sentry-request-jwt-audiences")
    );
    // In a compose file the sidecars find each other by it.
    assert!(notices[0].contains("--join"), "{notices:?}");
    for address in ["localhost:50005", "127.0.0.1:50005,[::1]:50005"] {
        assert_eq!(
            launch_as(
                ProgramName::Callboard,
                &[("placement-host-address", address)],
                &home()
            )
            .notices,
            [""; 0],
            "{address}"
        );
    }
}

#[test]
fn a_service_without_a_home_folder_keeps_its_data_in_that_of_the_system() {
    for env in [
        ProcessEnv::default(),
        ProcessEnv::from([("HOME", "/")]),
        ProcessEnv::from([("HOME", "/nonexistent")]),
    ] {
        for program in [
            ProgramName::Callboard,
            ProgramName::Dapr,
            ProgramName::Daprd,
        ] {
            let data = launch_as(program, &[("app-id", "x")], &env).data;
            let directory = "/var/lib/callboard/default".into();
            assert_eq!(
                data,
                data_dir::DataDirChoice::Shared {
                    directory,
                    name: "x".into()
                },
                "{program:?}"
            );
        }
    }
}

#[test]
fn all_mistakes_are_reported_together_with_their_flags() {
    let found = errors(&[
        ("app-id", "a.b"),
        ("app-port", "70000"),
        ("app-protocol", "soap"),
        ("dapr-http-port", "x"),
        ("max-body-size", "big"),
        ("dapr-block-shutdown-duration", "soon"),
        ("reads", "never"),
        ("transfer-rate", "100Ki"),
        ("store-memory", "512"),
        ("store-jobs", "1"),
        ("partitions", "0"),
        ("replicas", "2"),
        ("log-level", "loud"),
        ("dapr-listen-addresses", "here"),
        ("enable-metrics", "maybe"),
        ("cluster", "../up"),
    ]);
    assert_eq!(found.len(), 16, "{found:#?}");
    for flag in [
        "--transfer-rate 100Ki",
        "--store-memory 512",
        "--store-jobs 1",
        "--app-id a.b",
        "--app-port 70000",
        "--app-protocol soap",
        "--dapr-http-port x",
        "--max-body-size big",
        "--dapr-block-shutdown-duration soon",
        "--reads never",
        "--partitions 0",
        "--replicas 2",
        "--log-level loud",
        "--dapr-listen-addresses here",
        "--enable-metrics maybe",
        "--cluster ../up",
    ] {
        assert!(
            found.iter().any(|error| error.starts_with(flag)),
            "{flag} is not in {found:#?}"
        );
    }
}

#[test]
fn flags_that_exclude_each_other_are_a_mistake() {
    let one = |pairs: &[(&'static str, &str)], words: &str| {
        let found = errors(pairs);
        assert!(
            found.len() == 1 && found[0].contains(words),
            "{pairs:?}: {found:?}"
        );
    };
    one(
        &[("app-port", "3600"), ("dapr-http-port", "3600")],
        "the same as --dapr-http-port",
    );
    one(
        &[("dapr-grpc-port", "3600"), ("dapr-http-port", "3600")],
        "the same as --dapr-http-port",
    );
    one(
        &[("metrics-port", "3600"), ("dapr-public-port", "3600")],
        "the same as --metrics-port",
    );
    one(&[("ephemeral", "true"), ("data-dir", "/d")], "--ephemeral");
    one(&[("app-ssl", "true"), ("app-protocol", "h2c")], "https");
    one(
        &[
            ("enable-app-health-check", "true"),
            ("app-health-probe-interval", "1"),
            ("app-health-probe-timeout", "2000"),
        ],
        "longer than",
    );
}

#[test]
fn only_for_daprd_the_app_may_not_use_a_default_port() {
    assert!(launch(&[("app-port", "3500")]).config.app.is_some());
    let error = resolve(
        given(&[("app-id", "a"), ("app-port", "3500")]),
        &home(),
        ProgramName::Daprd,
        None,
    )
    .unwrap_err();
    assert!(error.to_string().contains("--app-port 3500"), "{error}");
}

#[test]
fn the_flags_about_the_cluster_are_checked_and_read() {
    for (pairs, words) in [
        (&[("role", "king")][..], "storage or gateway"),
        (&[("bootstrap-expect", "0")], "1 to 63"),
        (
            &[("bootstrap-expect", "3"), ("role", "gateway")],
            "only joins one",
        ),
        (&[("join", "a b:1")], "write host:port"),
        (&[("join", "a:port")], "write host:port"),
        (&[("advertise", "0.0.0.0")], "without a port"),
        (&[("advertise", "me:50002")], "without a port"),
    ] {
        let found = errors(pairs);
        assert!(
            found.len() == 1 && found[0].contains(words),
            "{pairs:?}: {found:?}"
        );
    }
    assert_eq!(
        launch(&[("bootstrap-expect", "3")]).config.bootstrap.expect,
        3
    );
    let join = launch(&[("join", "board,10.0.0.1,::1,[::2]:7")])
        .config
        .join;
    assert_eq!(
        join,
        ["board:50002", "10.0.0.1:50002", "[::1]:50002", "[::2]:7"]
    );
    let config = launch(&[
        ("join", "a:1,b:2"),
        ("role", "gateway"),
        ("bootstrap-expect", "1"),
    ])
    .config;
    assert_eq!(
        (config.join.as_slice(), config.role),
        (
            ["a:1".to_owned(), "b:2".to_owned()].as_slice(),
            Some(NodeRole::Gateway)
        )
    );
    let config = launch(&[("standalone", "true")]).config;
    assert!(config.standalone && config.join.is_empty() && config.role.is_none());
}

#[test]
fn encrypted_links_need_a_token_or_three_files_and_errors_never_show_the_token() {
    for (pairs, words) in [
        (&[("join-token", "swordfish")][..], "not a join token"),
        (&[("tls-cert", "a"), ("tls-key", "b")], "all three"),
    ] {
        let found = errors(pairs);
        assert!(
            found.len() == 1 && found[0].contains(words) && !found[0].contains("swordfish"),
            "{found:?}"
        );
    }
    let token = callboard_network::mtls::token::encode(&callboard_network::mtls::token::generate());
    let both = errors(&[
        ("join-token", &token),
        ("tls-cert", "a"),
        ("tls-key", "b"),
        ("tls-ca", "c"),
    ]);
    assert!(
        both.len() == 1 && both[0].contains("leave out one"),
        "{both:?}"
    );
    let config = launch(&[("join-token", &token), ("enable-mtls", "true")]).config;
    assert!(config.mtls.enabled && config.mtls.token.is_some());
    assert!(!format!("{config:?}").contains(&token));
    assert!(
        launch(&[("tls-cert", "a"), ("tls-key", "b"), ("tls-ca", "c")])
            .config
            .mtls
            .files
            .is_some()
    );
}

#[test]
fn the_peer_port_is_open_to_other_machines_only_if_the_user_names_one() {
    let all = callboard_config::all_interfaces();
    let listen = |pairs: &[(&'static str, &str)]| launch(pairs).config.peer_listen;
    for here in [
        &[][..],
        &[("join", "127.0.0.1:7,localhost:8,[::1]:9")],
        &[("advertise", "localhost")],
    ] {
        assert_eq!(listen(here), callboard_config::loopback(), "{here:?}");
    }
    for elsewhere in [
        &[("join", "127.0.0.1:7,board:8")][..],
        &[("join", "10.0.0.1")],
        &[("advertise", "board-0")],
    ] {
        assert_eq!(listen(elsewhere), all, "{elsewhere:?}");
    }
    assert_eq!(
        listen(&[
            ("join", "board"),
            ("dapr-internal-grpc-listen-address", "127.0.0.1")
        ])
        .len(),
        1
    );
    let env = ProcessEnv::from([("HOME", "/home/u"), ("DAPR_HOST_IP", "10.1.1.1")]);
    assert_eq!(
        launch_as(ProgramName::Callboard, &[], &env)
            .config
            .peer_listen,
        all
    );
    // The APIs of `daprd` are on all interfaces, but its peer port is on the loopback address until
    // other nodes are named.
    let daprd = launch_as(ProgramName::Daprd, &[("app-id", "a")], &home()).config;
    assert_eq!(
        (daprd.http.listen, daprd.peer_listen),
        (all, callboard_config::loopback())
    );
}

#[test]
fn a_peer_port_that_other_machines_can_reach_has_mtls_by_default() {
    let has_mtls = |pairs: &[(&'static str, &str)]| launch(pairs).config.mtls.enabled;
    assert!(!has_mtls(&[]) && !has_mtls(&[("join", "127.0.0.1")]));
    for reachable in [("advertise", "10.0.0.1"), ("join", "board")] {
        assert!(has_mtls(&[reachable]), "{reachable:?}");
        assert!(!has_mtls(&[reachable, ("enable-mtls", "false")]));
    }
}

#[test]
fn a_registry_that_other_machines_can_reach_needs_a_choice_about_accounts() {
    let reachable = [
        ("registry-port", "30100"),
        ("registry-listen-addresses", "0.0.0.0"),
    ];
    assert!(errors(&reachable)[0].contains("--registry-accounts=false"));
    launch(&[reachable[0], reachable[1], ("registry-accounts", "false")]);
}

#[test]
fn registered_programs_of_other_machines_reach_the_app_only_if_the_user_asks_for_that() {
    let opens = |pairs: &[(&'static str, &str)]| launch(pairs).config.opens_app_endpoint();
    let (app, join) = (("app-port", "8080"), ("join", "board"));
    assert!(opens(&[app]) && !opens(&[]) && !opens(&[app, join]));
    assert!(opens(&[app, join, ("registry-app-port", "8081")]));

    let registry = [app, join, ("registry-port", "30100")];
    let addresses = launch(&registry)
        .config
        .listen_addresses(callboard_config::PortPurpose::AppEndpoint);
    assert_eq!(addresses, callboard_config::loopback());
    let reachable = [
        ("registry-listen-addresses", "0.0.0.0"),
        ("registry-accounts", "false"),
    ];
    assert!(!opens(&[&registry[..], &reachable].concat()));
}

#[test]
fn all_settings_of_the_registry_are_read() {
    let config = launch(&[
        ("registry-port", "30100,0"),
        ("registry-tls-cert", "chain.pem"),
        ("registry-tls-key", "key.pem"),
        ("registry-app-port", "9000"),
        ("registry-scope", "d/p/shop/production"),
        ("registry-proxies", "2"),
        (
            "registry-quota",
            "services=3,configuration-values=5,idle-versions=0",
        ),
        ("registry-shared-services", "rates,config"),
        ("registry-instance-properties", "zone=a,rack="),
        ("registry-editable-schemas", "false"),
        ("registry-call-instances", "false"),
        ("registry-open-configuration", "true"),
        ("registry-double-encoding", "true"),
        ("app-metadata", "context-path=/shop"),
        // Any file that exists.
        ("app-contract", "Cargo.toml"),
    ])
    .config;
    let registry = &config.registry;
    assert_eq!(
        registry.ports,
        [PortChoice::fixed(30_100), PortChoice::preferred(0)]
    );
    let tls = registry.tls.as_ref().unwrap();
    assert_eq!(
        (tls.chain.to_str(), tls.key.to_str()),
        (Some("chain.pem"), Some("key.pem"))
    );
    assert_eq!(registry.app_port, Some(PortChoice::fixed(9000)));
    let callboard_config::RegistryScope {
        domain,
        project,
        application,
        environment,
    } = &registry.scope;
    let scope = [domain, project, application, environment].map(String::as_str);
    assert_eq!(scope, ["d", "p", "shop", "production"]);
    let quotas = &registry.quotas;
    assert_eq!(
        (
            registry.proxies,
            quotas.services,
            quotas.key_values,
            quotas.idle_versions
        ),
        (2, 3, 5, 0)
    );
    assert_eq!(
        registry.shared_services.iter().collect::<Vec<_>>(),
        ["config", "rates"]
    );
    let properties = registry
        .instance_properties
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    assert_eq!(properties.collect::<Vec<_>>(), ["rack=", "zone=a"]);
    assert!(!registry.schemas_editable && registry.methods_double_encoded);
    assert!(!registry.calls_instances && registry.is_configuration_open);
    assert_eq!(registry.app_metadata["context-path"], "/shop");
    assert_eq!(registry.contract, Some(PathBuf::from("Cargo.toml")));
}

#[test]
fn wrong_settings_of_the_registry_are_mistakes() {
    for (flag, value, words) in [
        ("nacos-port", "0", "1000 higher"),
        ("nacos-port", "64536", "1000 higher"),
        ("registry-port", "x", "not a port"),
        ("registry-port", "1,2,3", "one port, or two"),
        ("registry-tls-cert", "chain.pem", "needs --registry-tls-key"),
        (
            "registry-scope",
            "default/default/shop",
            "domain/project/application/environment",
        ),
        (
            "registry-scope",
            "default/default/shop/moon",
            "domain/project/application/environment",
        ),
        ("registry-quota", "cats=1", "services=1000"),
        ("registry-instance-properties", "=a", "NAME=VALUE"),
        ("app-contract", "/nowhere", "no such file"),
    ] {
        let found = errors(&[(flag, value)]);
        assert!(
            found.len() == 1 && found[0].contains(words),
            "--{flag} {value}: {found:?}"
        );
    }
}

#[test]
fn a_node_with_a_port_for_the_registry_stores_data_unless_its_user_says_otherwise() {
    let port = [("registry-port", "30100")];
    let role = |flags: &[(&'static str, &str)]| launch(&[&port[..], flags].concat()).config.role;
    assert_eq!(role(&[]), Some(NodeRole::Storage));
    assert_eq!(role(&[("role", "gateway")]), Some(NodeRole::Gateway));
    assert_eq!(role(&[("ephemeral", "true")]), None);
}

#[test]
fn shutdown_times_have_the_right_units() {
    let shutdown = launch(&[
        ("dapr-graceful-shutdown-seconds", "9"),
        ("dapr-block-shutdown-duration", "2s"),
    ])
    .config
    .shutdown;
    assert_eq!(shutdown.grace, Duration::from_secs(9));
    assert_eq!(shutdown.block, Some(Duration::from_secs(2)));
}

#[test]
fn a_node_that_does_not_sync_its_log_warns() {
    let launch = launch(&[("unsafe-no-sync", "true")]);
    assert!(!launch.config.sync_log);
    assert!(
        launch
            .notices
            .iter()
            .any(|notice| notice.contains("power cut"))
    );
}

#[test]
fn a_safety_flag_without_effect_is_a_mistake_and_such_a_variable_is_named() {
    for flag in ["enable-mtls", "join-token", "tls-cert"] {
        assert_eq!(errors(&[(flag, "")]).len(), 1, "{flag}");
    }
    assert!(
        launch(&[("enable-mtls", "true"), ("join-token", "")])
            .config
            .mtls
            .enabled
    );
    let found = errors(&[("registry-tls-cert", "a"), ("registry-tls-key", "b")]);
    assert!(
        found.len() == 1 && found[0].contains("needs --registry-port"),
        "{found:?}"
    );
    for (name, value) in [
        ("DAPR_API_TOKEN", ""),
        ("CALLBOARD_REGISTRY_ROOT_PASSWORD", "Root_pwd_2026"),
    ] {
        let env = ProcessEnv::from([("HOME", "/home/u"), (name, value)]);
        let notices = launch_as(ProgramName::Callboard, &[], &env).notices;
        assert!(
            notices.iter().any(|notice| notice.contains(name)),
            "{notices:?}"
        );
    }
}
