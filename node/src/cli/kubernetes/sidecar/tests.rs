//! What pods get, and which pods are refused.

use std::ffi::OsString;

use callboard_network::mtls::AuthorityKey;
use callboard_network::mtls::token::encode_authority;
use callboard_types::GatewayRole;
use serde_json::{Value, json};

use super::{FLAG_ANNOTATIONS, ProcessEnv, ProgramName, SidecarSettings, inject, resolve};
use crate::cli::command::{self, CliAction};
use crate::cli::flags::FLAGS;

fn settings() -> SidecarSettings {
    let settings = json!({
        "image": "callboard:1", "imagePullPolicy": "Never", "imagePullSecrets": ["pull"], "release": "board.system",
        "join": "nodes.system.svc:50002", "secret": "tokens", "apiToken": true, "extraArgs": ["--reads=index"],
        "resources": { "requests": { "cpu": "50m", "memory": "64Mi" } }, "securityContext": { "runAsUser": 65532 },
        "audience": "callboard/board.system",
    });
    serde_json::from_value(settings).unwrap()
}

/// A pod of the app `shop` with these further annotations.
fn pod(annotations: &[(&str, &str)]) -> Value {
    let mut pod = json!({
        "metadata": { "annotations": { "dapr.io/enabled": "true", "dapr.io/app-id": "shop" } },
        "spec": { "containers": [{ "name": "app", "image": "shop", "futureField": [1] }] },
    });
    for (name, value) in annotations {
        pod["metadata"]["annotations"][*name] = json!(value);
    }
    pod
}

/// The pod after the patch, and the warnings; or why it is refused.
fn admit(mut pod: Value) -> Result<(Value, Vec<String>), String> {
    let change = inject(
        serde_json::from_value(pod.clone()).unwrap(),
        &settings(),
        "nonce",
    )
    .map_err(|why| why.to_string())?;
    for operation in change.patch {
        let (parent, member) = operation["path"]
            .as_str()
            .unwrap()
            .rsplit_once('/')
            .unwrap();
        pod.pointer_mut(parent).unwrap()[member] = operation["value"].clone();
    }
    Ok((pod, change.warnings))
}

fn injected(annotations: &[(&str, &str)]) -> Value {
    admit(pod(annotations)).unwrap().0
}

fn node(pod: &Value) -> &Value {
    named(&pod["spec"]["initContainers"], "daprd")
}

/// Null if the list has no such entry.
fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    list.as_array()
        .unwrap()
        .iter()
        .find(|entry| entry["name"] == name)
        .unwrap_or(&Value::Null)
}

#[test]
fn the_command_line_of_the_sidecar_starts_a_gateway_for_the_app() {
    let pod = injected(&[
        ("dapr.io/app-port", "8080"),
        ("dapr.io/config", "rules"),
        ("callboard/args", "--zone a"),
    ]);
    let words = node(&pod)["args"]
        .as_array()
        .unwrap()
        .iter()
        .map(|word| word.as_str().unwrap());
    let authority = encode_authority(&AuthorityKey([7; 32]));
    let words = words.map(|word| {
        word.replace("$(POD_NAME)", "shop-1")
            .replace("$(POD_IP)", "192.0.2.7")
            .replace("$(CLUSTER_AUTHORITY)", &authority)
    });
    let argv: Vec<OsString> = ["callboard".to_owned()]
        .into_iter()
        .chain(words)
        .map(OsString::from)
        .collect();
    let Ok(CliAction::Run(run)) = command::parse(&argv, ProgramName::Callboard) else {
        panic!("{argv:?}")
    };
    assert!(run.errors.is_empty(), "{}", run.errors);
    assert_eq!(
        (run.flags.text("role"), run.flags.text("reads")),
        (Some("gateway"), Some("index"))
    );
    let config = resolve::resolve(
        run.flags,
        &ProcessEnv::default(),
        ProgramName::Callboard,
        None,
    )
    .unwrap()
    .config;
    assert_eq!(
        (config.app_id.as_str(), config.zone.as_str()),
        ("shop", "a")
    );
    assert_eq!(config.enrolled_role(), Some(GatewayRole::Sidecar));
    assert_eq!(config.app.map(|app| app.port), Some(8080));
    assert_eq!(config.join, ["nodes.system.svc:50002"]);
    assert!(config.mtls.is_wanted() && config.has_explicit_configuration);
    assert!(
        config
            .http
            .listen
            .iter()
            .all(|address| address.is_loopback()),
        "only the pod reaches the Dapr API"
    );
    assert!(
        config
            .metrics_listen
            .iter()
            .all(|address| address.is_unspecified())
    );
}

#[test]
fn each_annotation_stands_for_a_flag_that_exists() {
    for (_, flag) in FLAG_ANNOTATIONS {
        assert!(FLAGS.iter().any(|known| known.name == flag), "{flag}");
    }
}

#[test]
fn the_sidecar_is_native_and_the_rest_of_the_pod_stays() {
    let mut before = pod(&[]);
    before["spec"]["initContainers"] = json!([{ "name": "prepare" }]);
    before["spec"]["imagePullSecrets"] = json!([{ "name": "pull" }]);
    before["spec"]["containers"][0]["env"] = json!([{ "name": "APP_ID", "value": "mine" }]);
    let (after, warnings) = admit(before).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(
        after["spec"]["initContainers"][0],
        json!({ "name": "prepare" })
    );
    assert_eq!(
        after["spec"]["initContainers"][1]["restartPolicy"],
        "Always"
    );
    assert_eq!(
        after["spec"]["imagePullSecrets"],
        json!([{ "name": "pull" }])
    );
    let app = &after["spec"]["containers"][0];
    assert_eq!(app["futureField"], json!([1]));
    assert_eq!(named(&app["env"], "APP_ID")["value"], "mine");
    assert_eq!(named(&app["env"], "DAPR_HTTP_PORT")["value"], "3500");
    assert_eq!(
        admit(after.clone()).unwrap().0,
        after,
        "a pod gets one sidecar"
    );
}

#[test]
fn the_app_waits_for_its_node_only_if_the_pod_asks_for_that() {
    let usual = injected(&[]);
    assert!(
        node(&usual)["lifecycle"].is_null()
            && usual["spec"]["containers"][0]["lifecycle"].is_null()
    );
    let mut before = pod(&[("callboard/drain-seconds", "9")]);
    let own = json!({ "preStop": { "exec": { "command": ["own"] } } });
    before["spec"]["containers"] =
        json!([{ "name": "app" }, { "name": "other", "lifecycle": own }]);
    let (after, _) = admit(before).unwrap();
    assert_eq!(
        node(&after)["lifecycle"]["preStop"]["exec"]["command"],
        json!(["callboard", "stop", "shop"])
    );
    assert_eq!(
        after["spec"]["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"],
        9
    );
    assert_eq!(after["spec"]["containers"][1]["lifecycle"], own);
}

#[test]
fn the_sockets_of_the_node_belong_to_the_user_of_the_app() {
    for (path, of_pod, of_app, user) in [
        ("/sockets", Some(1000), None, 1000),
        ("/sockets", Some(1000), Some(2000), 2000),
        ("/sockets", Some(1000), Some(0), 65532),
        ("/sockets", None, None, 65532),
        ("", Some(1000), Some(2000), 65532),
    ] {
        let mut before = pod(&[("dapr.io/unix-domain-socket-path", path)]);
        before["spec"]["securityContext"] = json!({ "runAsUser": of_pod });
        before["spec"]["containers"][0]["securityContext"] = json!({ "runAsUser": of_app });
        let (after, _) = admit(before).unwrap();
        assert_eq!(
            node(&after)["securityContext"]["runAsUser"],
            user,
            "{path} {of_pod:?} {of_app:?}"
        );
    }
}

#[test]
fn a_pod_that_does_not_ask_stays_as_it_is() {
    for value in ["false", "no", ""] {
        let before = pod(&[("dapr.io/enabled", value), ("dapr.io/app-port", "wrong")]);
        assert_eq!(admit(before.clone()), Ok((before, Vec::new())));
    }
}

#[test]
fn a_wrong_annotation_refuses_the_pod_and_is_named() {
    for (name, value, reason) in [
        ("dapr.io/enabled", "ture", "dapr.io/enabled"),
        ("dapr.io/app-id", "", "dapr.io/app-id"),
        ("dapr.io/app-port", "eighty", "app-port"),
        ("dapr.io/app-protocol", "smtp", "app-protocol"),
        ("dapr.io/public-port", "0", "dapr-public-port"),
        ("dapr.io/env", "swordfish", "dapr.io/env"),
        ("dapr.io/env", "NAMESPACE=swordfish", "NAMESPACE"),
        ("dapr.io/volume-mounts", "files", "VOLUME:PATH"),
        (
            "dapr.io/sidecar-liveness-probe-threshold",
            "many",
            "threshold",
        ),
    ] {
        let why = admit(pod(&[(name, value)])).unwrap_err();
        assert!(
            why.contains(reason) && !why.contains("swordfish"),
            "{name}: {why}"
        );
    }
}

#[test]
fn an_annotation_without_effect_gets_a_warning() {
    let (_, warnings) = admit(pod(&[
        ("dapr.io/sidecar-image", "daprd"),
        ("example.com/other", "x"),
    ]))
    .unwrap();
    assert_eq!(
        warnings,
        ["the annotation dapr.io/sidecar-image has no effect in Callboard"]
    );
}

#[test]
fn the_app_and_its_node_get_the_same_tokens() {
    for (annotations, secret) in [
        (&[][..], json!("tokens")),
        (&[("dapr.io/api-token-secret", "own")][..], json!("own")),
        (
            &[("dapr.io/env-from-secret", "DAPR_API_TOKEN=other:key")][..],
            json!("other"),
        ),
        (&[("callboard/api-token", "false")][..], Value::Null),
        (
            &[
                ("callboard/api-token", "false"),
                ("dapr.io/api-token-secret", "own"),
            ][..],
            json!("own"),
        ),
    ] {
        let pod = injected(annotations);
        let (of_node, of_app) = (&node(&pod)["env"], &pod["spec"]["containers"][0]["env"]);
        assert_eq!(
            named(of_node, "DAPR_API_TOKEN")["valueFrom"]["secretKeyRef"]["name"],
            secret,
            "{annotations:?}"
        );
        for name in ["DAPR_API_TOKEN", "APP_API_TOKEN"] {
            assert_eq!(named(of_node, name), named(of_app, name), "{annotations:?}");
        }
    }
}

#[test]
fn only_the_node_gets_the_proof_of_its_pod_and_no_container_gets_the_join_token() {
    let pod = injected(&[]);
    let volume = named(&pod["spec"]["volumes"], "callboard-enrolment");
    assert_eq!(
        volume["projected"]["sources"][0]["serviceAccountToken"]["audience"],
        "callboard/board.system"
    );

    assert!(named(&node(&pod)["volumeMounts"], "callboard-enrolment").is_object());
    assert_eq!(pod["spec"]["containers"][0]["volumeMounts"], json!([]));
    assert!(!pod.to_string().contains("join-token"), "{pod}");
}

#[test]
fn the_token_of_an_app_has_a_part_that_no_other_pod_has() {
    let pod = injected(&[]);
    for container in [node(&pod), &pod["spec"]["containers"][0]] {
        let [.., prefix, token] = container["env"].as_array().unwrap().as_slice() else {
            panic!("{container}")
        };
        assert_eq!(prefix["name"], "CALLBOARD_APP_TOKEN_PREFIX");
        assert_eq!(prefix["valueFrom"]["secretKeyRef"]["key"], "app-token");
        assert_eq!(
            *token,
            json!({ "name": "APP_API_TOKEN", "value": "$(CALLBOARD_APP_TOKEN_PREFIX)-nonce" })
        );
    }
    let pod = injected(&[("dapr.io/app-token-secret", "own")]);
    assert_eq!(
        named(&node(&pod)["env"], "APP_API_TOKEN")["valueFrom"]["secretKeyRef"]["name"],
        "own"
    );
}

#[test]
fn a_pod_does_not_start_without_the_files_that_it_names() {
    let files =
        |pod: &Value, volume: &str| named(&pod["spec"]["volumes"], volume)["configMap"].clone();
    let usual = files(&injected(&[]), "callboard-resources");
    assert_eq!(
        usual,
        json!({ "name": "callboard-resources", "optional": true })
    );
    let pod = injected(&[("callboard/resources", "mine"), ("dapr.io/config", "rules")]);
    assert_eq!(
        files(&pod, "callboard-resources"),
        json!({ "name": "mine", "optional": false })
    );
    let items = json!([{ "key": "rules.yaml", "path": "config.yaml" }]);
    assert_eq!(
        files(&pod, "callboard-configurations"),
        json!({ "name": "callboard-configurations", "items": items })
    );
}

#[test]
fn variables_mounts_resources_and_probes_follow_the_annotations() {
    let pod = injected(&[
        ("dapr.io/env", "A=1,2, B=x=y"),
        ("dapr.io/env-from-secret", "C=vault"),
        ("dapr.io/volume-mounts", "one:/mnt/one"),
        ("dapr.io/volume-mounts-rw", "two:/mnt/two"),
        ("dapr.io/sidecar-memory-limit", "32Mi"),
        ("dapr.io/sidecar-readiness-probe-period-seconds", "9"),
    ]);
    let node = node(&pod);
    assert_eq!(named(&node["env"], "A")["value"], "1,2");
    assert_eq!(named(&node["env"], "B")["value"], "x=y");
    assert_eq!(
        named(&node["env"], "C")["valueFrom"]["secretKeyRef"],
        json!({ "name": "vault", "key": "vault" })
    );
    assert_eq!(named(&node["volumeMounts"], "one")["readOnly"], true);
    assert_eq!(named(&node["volumeMounts"], "two")["readOnly"], false);
    assert_eq!(
        node["resources"],
        json!({ "requests": { "cpu": "50m" }, "limits": { "memory": "32Mi" } })
    );
    assert_eq!(node["readinessProbe"]["periodSeconds"], 9);
}

#[test]
fn prometheus_finds_the_metrics_unless_they_are_off_or_the_pod_names_its_own() {
    for (annotation, port, scraped) in [
        (("dapr.io/metrics-port", "9191"), json!(9191), json!("9191")),
        (
            ("dapr.io/enable-metrics", "false"),
            Value::Null,
            Value::Null,
        ),
        (("prometheus.io/port", "80"), json!(9090), json!("80")),
    ] {
        let pod = injected(&[annotation]);
        assert_eq!(
            named(&node(&pod)["ports"], "dapr-metrics")["containerPort"],
            port
        );
        assert_eq!(
            pod["metadata"]["annotations"]["prometheus.io/port"],
            scraped
        );
    }
}

#[test]
fn the_sidecar_repeats_network_probes_and_follows_the_pod_for_others() {
    let flag = |pod: &Value| {
        let (pod, _) = admit(pod.clone()).unwrap();
        let mut words = node(&pod)["args"].as_array().unwrap().iter();
        words.find_map(|word| {
            word.as_str()?
                .strip_prefix("--app-readiness-")
                .map(str::to_owned)
        })
    };
    let mut pod = pod(&[("dapr.io/app-port", "8080")]);
    assert_eq!(flag(&pod), None);

    let grpc = json!({ "grpc": { "port": 9000, "service": null }, "periodSeconds": 2 });
    pod["spec"]["initContainers"] =
        json!([{ "name": "proxy", "restartPolicy": "Always", "readinessProbe": grpc }]);
    pod["spec"]["containers"][0]["ports"] =
        json!([{ "containerPort": 1 }, { "name": "admin", "containerPort": 81 }]);
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({ "httpGet": { "port": "admin", "path": "/$(POD_IP)" } });
    let text = flag(&pod).unwrap();
    let probes: Value = serde_json::from_str(text.strip_prefix("probes=").unwrap()).unwrap();
    assert_eq!(
        probes,
        json!([{ "httpGet": { "port": 81, "path": "/$(POD_IP)" } }, grpc])
    );
    assert!(!text.contains('$'), "{text}");

    for probe in [
        json!({ "exec": { "command": ["true"] } }),
        json!({ "tcpSocket": { "port": "unknown" } }),
    ] {
        pod["spec"]["containers"][0]["readinessProbe"] = probe;
        assert_eq!(flag(&pod).unwrap(), "of-pod=$(POD_NAME)");
    }
}

#[test]
fn startup_probes_count_too() {
    let follow = |container: Value| {
        let pod = serde_json::from_value(json!({ "containers": [container] })).unwrap();
        super::readiness_flag(&pod).unwrap().1
    };
    let exec = json!({ "exec": { "command": ["true"] } });
    let tcp = json!({ "tcpSocket": { "port": 81 } });
    let once = json!([{ "tcpSocket": { "port": 81 }, "failureThreshold": u32::MAX }]);

    assert_eq!(follow(json!({ "startupProbe": tcp })), once.to_string());
    assert_eq!(
        follow(json!({ "startupProbe": exec, "readinessProbe": tcp })),
        "$(POD_NAME)"
    );
}
