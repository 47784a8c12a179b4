//! Converts small projects in temporary directories.

use super::*;

/// Returns the override of a project with these files.
fn convert(files: &[(&str, &str)]) -> anyhow::Result<String> {
    convert_with(("UNUSED", ""), files)
}

fn convert_with(variable: (&str, &str), files: &[(&str, &str)]) -> anyhow::Result<String> {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let path = directory.path().to_str().unwrap();
    let env = ProcessEnv::from([("PWD", path), ("HOME", path), variable]);
    let text = run(&[], "ours", &env)?;
    assert_eq!(text, run(&[], "ours", &env)?, "the token stays the same");
    Ok(text)
}

fn services(text: &str) -> Value {
    serde_yaml_ng::from_str::<Value>(text).unwrap()["services"].take()
}

fn notes(text: &str) -> Vec<&str> {
    text.lines()
        .filter_map(|line| line.strip_prefix("# Note: "))
        .collect()
}

fn component(name: &str, kind: &str, setting: &str) -> String {
    let settings = format!("[{{name: {setting}, value: server}}]");
    format!(
        "---\nkind: Component\nmetadata: {{name: {name}}}\nspec: {{type: {kind}, metadata: {settings}}}\n"
    )
}

#[test]
fn sidecars_of_merged_files_become_gateways_and_keep_their_variables() {
    let base = "
x-sidecar: &sidecar {image: 'daprio/daprd:${TAG}', network_mode: 'service:shop'}
services:
  shop: {networks: [front]}
  shop-dapr: {<<: *sidecar, command: [sh]}
  mail-dapr:
    <<: *sidecar
    entrypoint: /daprd -app-id ${ID} -dapr-http-port ${PORT:-3600}
    healthcheck: {test: wget localhost}
    deploy: {replicas: 2}
    pull_policy: always
    user: 1000";
    let later = "
services:
  shop: {networks: {back: {}}}
  shop-dapr: {command: [./daprd, -app-id, shop, -app-port, 80]}
  mail-dapr: {network_mode: !reset null}";
    let text = convert(&[
        ("docker-compose.yml", base),
        ("docker-compose.override.yml", later),
        (".env", "ID='private' # the app"),
    ])
    .unwrap();
    assert!(
        notes(&text).is_empty() && !text.contains("private"),
        "{text}"
    );

    let services = services(&text);
    assert_eq!(
        services["callboard"]["networks"],
        json!(["back", "default", "front"])
    );
    assert_eq!(services["shop"], Value::Null);
    let join_token = &services["callboard"]["environment"]["CALLBOARD_JOIN_TOKEN"];
    assert_eq!(
        services["shop-dapr"],
        json!({
            "image": "ours",
            "depends_on": {"callboard": {"condition": "service_started"}},
            "environment": {
                "CALLBOARD_ROLE": "gateway",
                "CALLBOARD_JOIN": "callboard",
                "CALLBOARD_ADVERTISE": "shop",
                "CALLBOARD_DATA_DIR": "/var/lib/callboard/gateway",
                "CALLBOARD_JOIN_TOKEN": join_token,
                "CALLBOARD_BUILT_IN": null,
            },
        })
    );

    let mail = &services["mail-dapr"];
    assert_eq!(mail["entrypoint"][0], "callboard");
    assert_eq!(mail["entrypoint"][3], "${ID}");
    assert_eq!(
        mail["healthcheck"]["test"][4],
        "--dapr-http-port=${PORT:-3600}"
    );
    assert_eq!(mail["pull_policy"], "missing");
    assert!(mail["environment"]["CALLBOARD_ADVERTISE"].is_null());
    assert_eq!(mail["environment"]["CALLBOARD_DATA_DIR"], "/tmp/gateway");
}

#[test]
fn a_read_only_sidecar_with_its_own_user_gets_a_writable_directory() {
    let file = "services: {a: {command: ./daprd -app-id a, user: 1000, read_only: true}}";
    let gateway = &services(&convert(&[("compose.yaml", file)]).unwrap())["a"];

    assert_eq!(gateway["tmpfs"], json!(["/run/callboard:mode=1777"]));
    assert_eq!(
        gateway["environment"]["CALLBOARD_DATA_DIR"],
        "/run/callboard/gateway"
    );
}

#[test]
fn what_is_not_carried_over_is_named_once_with_its_remedy() {
    let file = "
services:
  a: &a
    command: ./daprd -app-id a -components-path ./components
    volumes: ['./dapr/:/components:ro', {type: bind, source: mq, target: /components/mq.yaml}]
  b: {<<: *a, command: ./daprd -app-id b -resources-path /components}
  baked: {command: ./daprd -app-id c -resources-path /baked -zzz}
  built: {build: ., command: dapr run -- app}
  shell: {command: sh -c 'sleep 5 && ./daprd -app-id d'}
  cycle: {command: ./daprd -app-id e, network_mode: 'service:cycle'}
  host: {command: ./daprd -app-id f, network_mode: host}
  seed: {command: redis-cli -h redis MSET policy strict}
  script: {command: sh /seed.sh, volumes: ['./seed.sh:/seed.sh']}
  waits: {command: sh -c 'redis-cli ping; app', healthcheck: {test: redis-cli info}}
  placement: {image: daprio/dapr, command: ./placement}
networks: {default: {external: true}}";
    let components = [
        component("db", "state.redis", "redisHost"),
        component("search", "state.redis", "queryIndexes"),
        component("policy", "configuration.redis", "redisHost"),
        component("files", "bindings.aws.s3", "bucket") + "scopes: [b]",
    ];
    let text = convert(&[
        ("compose.yaml", file),
        ("dapr/all.yaml", &components.concat()),
        ("mq", &component("mq", "pubsub.kafka", "brokers")),
        ("seed.sh", "redis-cli ping\nredis-cli SET a b"),
    ])
    .unwrap();

    assert_eq!(
        notes(&text),
        [
            "Dapr is in an image that the project builds [built]",
            "network_mode leaves the networks of the project [cycle, host]",
            "the command is not daprd with its flags, and Callboard's image has no shell [shell]",
            "--zzz: unknown; --help lists the flags [baked]",
            "files (bindings.aws.s3) is not supported [b]",
            "search (state.redis) serves no queries [a, b]",
            "policy (configuration.redis) starts without items [a, b]",
            "the sidecars do not see what redis-cli writes [script, seed]",
            "db (state.redis) fails its calls until you choose [a, b]",
            "mq (pubsub.kafka) fails its calls until you choose [a, b]",
            "policy (configuration.redis) fails its calls until you choose [a, b]",
            "db (state.redis) starts empty; its import needs --store db --namespace default [a, b]",
            "the resources were not checked: /baked is in no bind mount [baked]",
            "other projects may use the network default [callboard]",
            "no gateway uses Dapr's placement [placement]",
        ]
    );
    for remedy in ["--forward-to", "callboard config", "callboard import"] {
        assert!(text.contains(remedy), "{text}");
    }
    assert_eq!(services(&text).as_object().unwrap().len(), 4);
}

#[test]
fn a_resource_that_does_not_load_is_named_with_its_file() {
    let file = "
services:
  a: {command: daprd -app-id a -resources-path ../dapr, volumes: ['./dapr:/dapr']}";
    let text = convert(&[("compose.yaml", file), ("dapr/broken.yaml", "spec: [")]).unwrap();

    let notes = notes(&text);
    assert!(notes[0].starts_with("a resource does not load"), "{text}");
    assert!(notes[0].contains("dapr/broken.yaml"), "{text}");
}

#[test]
fn a_file_that_would_stop_the_sidecar_is_named() {
    let file = "services: {a: {command: daprd -app-id a -config c.yaml, volumes: ['.:/']}}";
    let text = convert(&[("compose.yaml", file), ("c.yaml", "spec: [")]).unwrap();
    assert!(notes(&text)[0].contains("c.yaml"), "{text}");
    assert!(text.contains("The sidecar does not start"), "{text}");
}

#[test]
fn a_kept_daprd_stays_and_its_components_need_no_note() {
    let file = "
services:
  ours:
    command: ./daprd -app-id a -resources-path /kept
    volumes: ['./kept:/kept']
    environment: ['CALLBOARD_FORWARD_TO=127.0.0.1:3600', CALLBOARD_FORWARD_GRPC_PORT=50011]
    env_file: ours.env
  kept: {command: ./daprd -app-id a -dapr-http-port 3600, network_mode: 'service:ours'}
  other: {command: ./daprd -app-id b -dapr-http-port 3600}";
    let text = convert(&[
        ("compose.yaml", file),
        ("ours.env", "CALLBOARD_FORWARD_COMPONENTS=mq"),
        ("kept/mq.yaml", &component("mq", "pubsub.kafka", "brokers")),
    ])
    .unwrap();

    assert!(notes(&text).is_empty(), "{text}");
    let services = services(&text);
    let names: Vec<_> = services.as_object().unwrap().keys().collect();
    assert_eq!(names, ["callboard", "ours", "other"]);
}

#[test]
fn the_override_brings_a_join_token_unless_the_project_has_one() {
    let project = ("compose.yaml", "services: {a: {command: daprd -app-id a}}");
    let token = |files: &[(&str, &str)]| {
        services(&convert(files).unwrap())["a"]["environment"]["CALLBOARD_JOIN_TOKEN"].to_string()
    };
    assert!(token(&[project]).contains(":-callboard-join-"));
    assert_ne!(token(&[project]), token(&[project]));

    let own = token(&[project, (".env", "CALLBOARD_JOIN_TOKEN=secret")]);
    assert!(own.contains("${CALLBOARD_JOIN_TOKEN:?"), "{own}");
}

#[test]
fn the_last_list_of_files_counts_with_its_separator() {
    let env = "COMPOSE_FILE=a.yaml\nCOMPOSE_PATH_SEPARATOR: ;\nCOMPOSE_FILE=a.yaml;b.yaml";
    let text = convert(&[
        ("a.yaml", "services: {a: {command: daprd -app-id a}}"),
        ("b.yaml", "services: {b: {command: daprd -app-id b}}"),
        (".env", env),
    ]);

    let services = services(&text.unwrap());
    let names: Vec<_> = services.as_object().unwrap().keys().collect();
    assert_eq!(names, ["callboard", "a", "b"]);
}

#[test]
fn variables_of_compose_choose_the_env_files() {
    let files = [
        ("compose.yaml", "services: {a: {command: daprd -app-id a}}"),
        ("b.yaml", "services: {b: {command: daprd -app-id b}}"),
        ("c.yaml", "services: {c: {command: daprd -app-id c}}"),
        (".env", "[section]\nCOMPOSE_FILE=b.yaml"),
        ("one.env", "COMPOSE_FILE=b.yaml\nLETTER=c"),
        ("two.env", "COMPOSE_FILE=${LETTER}.yaml"),
    ];
    for (variable, expected) in [
        (("COMPOSE_DISABLE_ENV_FILE", "0"), "b"),
        (("COMPOSE_DISABLE_ENV_FILE", "1"), "a"),
        (("COMPOSE_ENV_FILES", "one.env,two.env"), "c"),
    ] {
        let services = services(&convert_with(variable, &files).unwrap());
        let names: Vec<_> = services.as_object().unwrap().keys().collect();
        assert_eq!(names, ["callboard", expected]);
    }
}

#[test]
fn a_project_that_cannot_be_converted_is_an_error() {
    assert!(convert(&[]).unwrap_err().to_string().contains("-f"));
    for (file, expected) in [
        ("services: [", "compose.yaml"),
        ("[1]", "no service runs daprd"),
        (
            "services: {a: 1, b: [], 2: {volumes: 3}}",
            "no service runs daprd",
        ),
        ("services: {callboard: {}}", "already has a service"),
        ("include: [other.yaml]", "docker compose config"),
        ("services: {a: {extends: b}}", "docker compose config"),
    ] {
        let error = convert(&[("compose.yaml", file)]).unwrap_err().to_string();
        assert!(error.contains(expected), "{file}: {error}");
    }
}

#[test]
fn variables_and_quotes_are_read_as_by_compose() {
    let pairs = [("A", "a"), ("B", "ab"), ("EMPTY", "")];
    let variables = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    for (text, expected) in [
        ("$A/${B}}$$A", "a/ab}$A"),
        ("${EMPTY:-x}${EMPTY-y}${UNSET-z}", "xz"),
        ("${UNSET:-${EMPTY:-$A}}", "a"),
        ("${A:+x}${UNSET+y}${A:?z}${é}", "xa"),
    ] {
        assert_eq!(syntax::interpolate(text, &variables), expected);
    }
    assert_eq!(
        syntax::split_words(r#" a\ b  "c 'd'" '' e='\'"#),
        ["a b", "c 'd'", "", "e=\\"]
    );
}
