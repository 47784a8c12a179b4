//! Tests of resource files: which resources are read, skipped, reported or refused.

use callboard_config::secrets::{SecretsConfig, SecretsStandIn};
use callboard_os::own_files::OwnFiles;
use callboard_policy::access::CalledOperation;

use super::*;
use crate::api;
use crate::startup_config::{metrics, tracing, trust_domain};

const READER: ResourceReader<'static> = ResourceReader {
    app_id: "app",
    namespace: None,
    env,
    secrets: &SecretsConfig {
        kubernetes: None,
        is_kubernetes_mode: false,
        hides_builtin_store: false,
        stand_in: None,
    },
    app_speaks_grpc: false,
    ignored_middleware: &[],
    forwarded: &[],
    own_files: &OwnFiles {
        secrets: Vec::new(),
        settings: Vec::new(),
        resource_directories: Vec::new(),
    },
};

fn env(name: &str) -> Option<String> {
    match name {
        "TOKEN" => Some("t0k3n".to_owned()),
        "FEATURE" => Some("Expanded".to_owned()),
        "APP_API_TOKEN" | "DAPR_API_TOKEN" => Some("of the node".to_owned()),
        "EMPTY" => Some(String::new()),
        _ => None,
    }
}

fn load_as(
    app_id: &str,
    namespace: Option<&str>,
    files: &[(&str, &str)],
) -> Result<Resources, Error> {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    Resources::load(
        &[directory.path().to_owned()],
        &[],
        ResourceReader {
            app_id,
            namespace,
            ..READER
        },
    )
}

fn load(text: &str) -> Result<Resources, Error> {
    load_as("app", None, &[("a.yaml", text)])
}

const ENDPOINT: &str = "
apiVersion: dapr.io/v1alpha1
kind: HTTPEndpoint
metadata:
  name: github
spec:
  baseUrl: http://api.github.com/
  headers:
  - name: Accept
    value: text/plain
  - name: X-Number
    value: 7
  - name: X-Token
    envRef: TOKEN
";

#[test]
fn an_endpoint_is_read_with_its_headers() {
    let resources = load(ENDPOINT).unwrap();
    let endpoint = resources.endpoint("github").unwrap();
    assert_eq!(endpoint.base_url, "http://api.github.com");
    let headers: Vec<_> = endpoint
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
        .collect();
    assert_eq!(
        headers,
        [
            ("accept", "text/plain"),
            ("x-number", "7"),
            ("x-token", "t0k3n")
        ]
    );
}

#[test]
fn several_documents_and_unknown_kinds_share_a_file() {
    let text = format!(
        "# only a comment\n---\n{ENDPOINT}---\nkind: Deployment\nmetadata: {{name: s}}\n--- \nnot: [valid\n---\nkind: Resiliency\nmetadata:\n  name: r\n  namespace: n\nspec: {{}}\n"
    );
    let resources = load(&text).unwrap();
    assert_eq!(resources.endpoints.len(), 1);
    let resiliencies: Vec<_> = resources
        .resiliencies
        .iter()
        .map(|one| (&*one.name, &*one.namespace))
        .collect();
    assert_eq!(resiliencies, [("r", "n")]);
}

#[test]
fn scopes_and_namespaces_select_the_nodes_that_use_a_resource() {
    let scoped = ENDPOINT.to_owned() + "scopes: [other, app]\n";
    assert_eq!(load(&scoped).unwrap().endpoints.len(), 1);
    let scoped = ENDPOINT.to_owned() + "scopes:\n- other\n";
    assert_eq!(load(&scoped).unwrap().endpoints.len(), 0);
    let spaced = ENDPOINT.replace("name: github", "name: github\n  namespace: n1");
    for (namespace, expected) in [(None, 1), (Some("n1"), 1), (Some("n2"), 0)] {
        let resources = load_as("app", namespace, &[("a.yml", &spaced)]).unwrap();
        assert_eq!(resources.endpoints.len(), expected, "{namespace:?}");
    }
    assert_eq!(
        load_as("app", Some("n2"), &[("a.yml", ENDPOINT)])
            .unwrap()
            .endpoints
            .len(),
        1
    );
}

#[test]
fn two_resources_with_the_same_kind_and_name_are_an_error() {
    let error = load_as("app", None, &[("a.yaml", ENDPOINT), ("b.yaml", ENDPOINT)]).unwrap_err();
    assert!(matches!(error, Error::Duplicate { .. }), "{error}");
}

fn secret_store(name: &str, kind: &str, settings: &str) -> String {
    format!(
        "kind: Component\nmetadata:\n  name: {name}\nspec:\n  type: secretstores.{kind}\n  metadata: {settings}\n"
    )
}

/// An endpoint with a header that refers to a secret of the store `s`. The store is defined after
/// it.
fn header_of(reference: &str, store: &str) -> Arc<HttpEndpoint> {
    let endpoint = ENDPOINT.replace("value: text/plain", &format!("secretKeyRef: {reference}"));
    let text = format!("{endpoint}auth:\n  secretStore: s\n---\n{store}");
    load(&text)
        .unwrap()
        .endpoint("github")
        .expect("known, whatever it lacks")
        .clone()
}

fn accept(endpoint: &HttpEndpoint) -> Option<&str> {
    let found = endpoint.headers.iter().find(|(name, _)| name == "accept");
    found
        .map(|(_, value)| value.to_str().unwrap())
        .filter(|value| !value.is_empty())
}

#[test]
fn a_secret_of_the_environment_store_is_a_variable() {
    let store = secret_store("s", "local.env", "[]");
    for reference in ["{name: TOKEN}", "{name: TOKEN, key: TOKEN}"] {
        let endpoint = header_of(reference, &store);
        assert_eq!(
            (accept(&endpoint), endpoint.missing_secret.as_deref()),
            (Some("t0k3n"), None),
            "{reference}"
        );
    }
    let prefixed = secret_store("s", "local.env", "[{name: Prefix, value: TO}]");
    assert_eq!(accept(&header_of("{name: KEN}", &prefixed)), Some("t0k3n"));
    // A missing variable, an empty one, another key, and the node's own tokens, also through a
    // prefix.
    let dapr = secret_store("s", "local.env", "[{name: prefix, value: DAPR_}]");
    for (reference, store) in [
        ("{name: NONE}", &store),
        ("{name: EMPTY}", &store),
        ("{name: TOKEN, key: other}", &store),
        ("{name: APP_API_TOKEN}", &store),
        ("{name: DAPR_API_TOKEN}", &store),
        ("{name: API_TOKEN}", &dapr),
    ] {
        let endpoint = header_of(reference, store);
        assert_eq!(accept(&endpoint), None, "{reference}");
        let lacks = endpoint.missing_secret.as_deref().expect(reference);
        assert!(
            lacks.starts_with("header \"Accept\": secret ") && !lacks.contains("of the node"),
            "{lacks}"
        );
    }
}

#[test]
fn a_secret_of_a_file_is_found_by_its_path_in_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("secrets.json");
    std::fs::write(
        &path,
        r#"{"plain": "p", "n": 7, "redis": {"user": "u", "deep": [{"key": "d"}]}, "none": null}"#,
    )
    .unwrap();
    let path = path.display();
    let store = |more: &str| {
        secret_store(
            "s",
            "local.file",
            &format!("[{{name: secretsFile, value: {path}}}{more}]"),
        )
    };
    let separated = store(", {name: nestedSeparator, value: /}");
    let multi = store(", {name: multiValued, value: \"true\"}");
    for (reference, store, expected) in [
        ("{name: plain, key: plain}", &store(""), Some("p")),
        ("{name: n}", &store(""), Some("7")),
        ("{name: 'redis:user'}", &store(""), Some("u")),
        ("{name: 'redis:deep:0:key'}", &store(""), Some("d")),
        ("{name: redis, key: user}", &store(""), None),
        ("{name: none}", &store(""), None),
        ("{name: redis/user}", &separated, Some("u")),
        ("{name: plain}", &multi, Some("p")),
        ("{name: redis, key: user}", &multi, Some("u")),
        ("{name: redis, key: 'deep:0:key'}", &multi, Some("d")),
        ("{name: 'redis:user'}", &multi, None),
        ("{name: redis}", &multi, None),
    ] {
        let endpoint = header_of(reference, store);
        assert_eq!(accept(&endpoint), expected, "{reference} of {store}");
        assert_eq!(
            endpoint.missing_secret.is_none(),
            expected.is_some(),
            "{reference} of {store}"
        );
    }
}

#[test]
fn the_builtin_secret_store_can_be_closed_to_the_app_and_still_serves_resources() {
    let of_others = secret_store("kubernetes", "kubernetes", "[]") + "scopes: [another]";
    let denial = "spec: {components: {deny: [secretstores.kubernetes]}}";
    for (hides_builtin_store, resource, configuration, is_open) in [
        (false, "", "", true),
        (true, "", "", false),
        (false, of_others.as_str(), "", false),
        (false, "", denial, false),
    ] {
        let stand_in = Some(SecretsStandIn::File("secrets.json".into()));
        let config = SecretsConfig {
            hides_builtin_store,
            stand_in,
            ..SecretsConfig::default()
        };
        let files = ResourceFiles {
            resources: vec![("store.yaml".into(), resource.to_owned())],
            configurations: vec![("config.yaml".into(), configuration.to_owned())],
            ..ResourceFiles::default()
        };
        let reader = ResourceReader {
            secrets: &config,
            ..READER
        };
        let (read, _) = Resources::from_files(
            files,
            reader,
            &|_| Ok(r#"{"db": {"key": "tea"}}"#.to_owned()),
            None,
        )
        .unwrap();
        assert_eq!(
            read.secrets.names().any(|(name, _)| name == "kubernetes"),
            is_open,
            "{resource}{configuration}"
        );
        let reference: document::SecretKeyRef =
            serde_yaml_ng::from_str("{name: db, key: key}").unwrap();
        assert_eq!(
            read.secrets.find(None, &reference, |_| None).unwrap(),
            "tea"
        );
    }
}

/// Each file of secrets has the text `secrets`.
fn with_stand_in(
    stand_in: SecretsStandIn,
    resource: &str,
    secrets: &str,
) -> (Resources, Vec<IgnoredResource>) {
    let config = SecretsConfig {
        stand_in: Some(stand_in),
        ..SecretsConfig::default()
    };
    let files = ResourceFiles {
        resources: vec![("a.yaml".into(), resource.to_owned())],
        ..ResourceFiles::default()
    };
    Resources::from_files(
        files,
        ResourceReader {
            secrets: &config,
            ..READER
        },
        &|_| Ok(secrets.to_owned()),
        None,
    )
    .unwrap()
}

#[test]
fn a_stand_in_gives_no_secret_that_a_local_store_denies() {
    let rules: secrets::SecretRules =
        serde_yaml_ng::from_str("scopes: [{storeName: s, deniedSecrets: [KEY, 'db:key']}]")
            .unwrap();
    let variables = secret_store("s", "local.env", "[{name: prefix, value: MY_}]");
    let file = secret_store("s", "local.file", "[{name: secretsFile, value: ./s.json}]");
    for (stand_in, store, denied, open) in [
        (
            SecretsStandIn::Env {
                prefix: String::new(),
            },
            variables,
            "MY_KEY",
            "KEY",
        ),
        (SecretsStandIn::File("s.json".into()), file, "db", "mail"),
    ] {
        let (read, _) = with_stand_in(stand_in, &store, r#"{"db": {"key": "tea"}, "mail": "tea"}"#);
        assert!(
            !read.secrets.allows(&rules, "kubernetes", denied),
            "{denied}"
        );
        assert!(read.secrets.allows(&rules, "kubernetes", open), "{open}");
    }
}

#[test]
fn the_error_of_a_file_of_secrets_quotes_no_value() {
    let (_, complaints) = with_stand_in(SecretsStandIn::File("s.json".into()), "", r#""hunter2""#);
    assert_eq!(
        complaints[0].summary(),
        "kubernetes (--secrets-from: s.json: expected a JSON object)"
    );
}

#[test]
fn an_unused_component_names_its_missing_secret_and_the_stand_in() {
    let vault = secret_store("s", "hashicorp.vault", "[]");
    for (kind, setting) in [
        ("bindings.http", "url"),
        ("state.redis", "primaryEncryptionKey"),
        ("pubsub.redis", "consumerID"),
    ] {
        let spec = format!(
            "{{type: {kind}, metadata: [{{name: {setting}, secretKeyRef: {{name: db}}}}]}}"
        );
        let user = format!(
            "kind: Component\nmetadata: {{name: c}}\nauth: {{secretStore: s}}\nspec: {spec}\n"
        );
        let unused = load(&format!("{vault}---\n{user}")).unwrap().unused;
        assert!(
            unused[1]
                .reason
                .starts_with(r#"the secret "db" cannot be read from the store "s""#),
            "{unused:?}"
        );
        assert!(
            unused
                .iter()
                .all(|one| one.reason.contains("--secrets-from")),
            "{unused:?}"
        );
    }
}

#[test]
fn an_endpoint_whose_secret_store_cannot_be_used_says_why() {
    for (store, why) in [
        (
            secret_store("other", "local.env", "[]"),
            "there is no secret store \"s\"",
        ),
        (
            secret_store("s", "hashicorp.vault", "[]"),
            "secretstores.hashicorp.vault are not supported",
        ),
        (
            secret_store("s", "local.file", "[]"),
            "secretsFile is missing",
        ),
        (
            secret_store(
                "s",
                "local.file",
                "[{name: secretsFile, value: /does/not/exist}]",
            ),
            "read /does/not/exist",
        ),
        (
            secret_store(
                "s",
                "local.file",
                "[{name: secretsFile, secretKeyRef: {name: x}}]",
            ),
            "is not supported here",
        ),
    ] {
        let lacks = header_of("{name: TOKEN}", &store)
            .missing_secret
            .clone()
            .expect(why);
        assert!(lacks.contains(why), "{lacks}");
    }
    let text = ENDPOINT.replace("value: text/plain", "secretKeyRef: {name: TOKEN}");
    let lacks = load(&text).unwrap().endpoints[0].missing_secret.clone();
    assert!(
        lacks
            .expect("no store")
            .contains("names no auth.secretStore")
    );
}

#[test]
fn tls_settings_may_refer_to_secrets_and_are_not_used_if_one_is_missing() {
    let reference = "  clientTLS:\n    rootCA:\n      secretKeyRef: {name: TOKEN}\n    privateKey:\n      value: k\nauth: {secretStore: s}\n---\n";
    let text = format!(
        "{ENDPOINT}{reference}{}",
        secret_store("s", "local.env", "[]")
    );
    assert_eq!(
        load(&text).unwrap().endpoints.len(),
        0,
        "t0k3n is not a certificate"
    );
    let text = text.replace("name: TOKEN}", "name: NONE}");
    let endpoint = load(&text).unwrap().endpoints[0].clone();
    assert!(
        endpoint
            .missing_secret
            .as_deref()
            .is_some_and(|lacks| lacks.starts_with("clientTLS.rootCA: secret ")),
        "{endpoint:?}"
    );
}

#[test]
fn an_env_reference_may_not_name_the_tokens() {
    for name in ["APP_API_TOKEN", "DAPR_API_TOKEN"] {
        let text = ENDPOINT.replace("envRef: TOKEN", &format!("envRef: {name}"));
        assert_eq!(load(&text).unwrap().endpoints.len(), 0, "{name}");
    }
}

#[test]
fn invalid_tls_settings_are_reported_when_they_are_read() {
    let text = ENDPOINT.to_owned() + "  clientTLS:\n    rootCA:\n      value: nonsense\n";
    assert_eq!(load(&text).unwrap().endpoints.len(), 0);
    let text = ENDPOINT.to_owned() + "  clientTLS:\n    renegotiation: RenegotiateNever\n";
    assert_eq!(load(&text).unwrap().endpoints.len(), 1);
}

fn store(name: &str, settings: &str) -> String {
    let spec = format!("spec:\n  type: state.redis\n  version: v1\n  metadata: [{settings}]\n");
    format!("kind: Component\nmetadata:\n  name: {name}\n{spec}")
}

#[test]
fn each_state_store_is_the_built_in_one_except_a_second_one_for_actors() {
    let text = [
        store(
            "plain",
            "{name: redisHost, value: 'localhost:6379'}, {name: actorStateStore, value: other}",
        ),
        store("first", "{name: ActorStateStore, value: true}"),
        store("second", "{name: actorStateStore, value: 'true'}"),
    ]
    .join("---\n");
    let stores = load(&text).unwrap().stores;
    let known: Vec<_> = stores
        .iter()
        .map(|store| (store.name.as_str(), store.is_actor_store))
        .collect();
    assert_eq!(known, [("plain", false), ("first", true)]);
    assert_eq!(
        (stores[0].kind.as_str(), stores[0].version.as_str()),
        ("state.redis", "v1")
    );
}

/// Reads a file with `--forward-components=db`.
fn read_forwarded(text: String) -> Result<(Resources, Vec<IgnoredResource>), Error> {
    let files = ResourceFiles {
        resources: vec![("a.yaml".into(), text)],
        ..ResourceFiles::default()
    };
    let reader = ResourceReader {
        forwarded: &["db".to_owned()],
        ..READER
    };
    Resources::from_files(files, reader, &crate::read_text, None)
}

#[test]
fn the_routes_of_daprd_are_known_even_if_the_node_drops_their_documents() {
    let routes = |rest: &str| {
        let binding = "kind: Component\nmetadata: {name: db}\nspec:\n  type: bindings.kafka";
        read_forwarded(format!("{binding}\n{rest}")).map(|(found, _)| found.unsupported_routes)
    };

    assert_eq!(
        routes("  metadata: [{name: route, value: /in}]").unwrap(),
        ["/in"]
    );
    assert_eq!(routes("  scopes: [other]").unwrap(), ["db"]);
    assert!(routes("scopes: [other]").unwrap().is_empty());
    for fields in [
        "routes: {rules: [{match: 'unknown(event)', path: /paid}]}",
        "route: /paid, scopes: [other]",
        "route: /paid, scope: [other]",
    ] {
        let subscription = format!(
            "---\nkind: Subscription\nmetadata: {{name: s}}\nspec: {{pubsubname: db, topic: t, {fields}}}"
        );
        assert_eq!(routes(&subscription).unwrap(), ["db", "/paid"], "{fields}");
    }

    for reference in ["envRef: ROUTE", "secretKeyRef: {name: route}"] {
        let refused = routes(&format!("  metadata: [{{name: route, {reference}}}]"));
        assert!(
            matches!(refused, Err(Error::WithoutEffect(_))),
            "{reference}"
        );
    }
}

#[test]
fn a_subscription_for_actors_on_a_forwarded_component_stops_the_start() {
    let read = |pubsub: &str| {
        read_forwarded(format!(
            "kind: Component\nmetadata: {{name: db}}\nspec: {{type: pubsub.kafka}}\n---\n\
             kind: Subscription\nmetadata: {{name: s}}\nspec:\n  pubsubname: {pubsub}\n  \
             topic: t\n  metadata: {{actorType: Cart, actorMethod: add, actorId: event.id}}"
        ))
    };

    assert!(matches!(read("db"), Err(Error::WithoutEffect(_))));
    assert_eq!(read("built-in").unwrap().0.subscriptions.len(), 1);
}

#[test]
fn a_forwarded_component_needs_its_file_and_is_not_built_in() {
    let read = |name: &str, kind: &str| {
        read_forwarded(format!(
            "kind: Component\nmetadata: {{name: {name}}}\nspec: {{type: {kind}}}"
        ))
    };

    let (resources, _) = read("db", "state.redis").unwrap();
    assert!(resources.stores.is_empty() && resources.forwarded.contains_key("db"));
    let (resources, complaints) = read("db", "middleware.http.opa").unwrap();
    assert!(resources.forwarded.is_empty() && complaints[0].fault().is_some());
    assert!(matches!(
        read("bd", "state.redis"),
        Err(Error::WithoutEffect(_))
    ));
}

#[test]
fn there_is_a_default_store_if_no_file_defines_one_for_any_app() {
    let names = |resources: Resources| {
        resources
            .stores
            .into_iter()
            .map(|store| store.name.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(load(ENDPOINT).unwrap()), ["statestore"]);
    assert_eq!(names(load(&store("orders", "")).unwrap()), ["orders"]);
    let of_others = format!("{}scopes: [other]\n", store("orders", ""));
    assert!(load(&of_others).unwrap().stores.is_empty());
}

#[test]
fn the_prefix_of_keys_follows_the_strategy_of_the_store() {
    for (strategy, namespace, expected) in [
        ("", None, Some("app")),
        ("appid", Some("prod"), Some("app")),
        ("AppId", None, Some("app")),
        ("name", None, Some("orders")),
        ("namespace", Some("prod"), Some("prod.app")),
        ("namespace", None, Some("app")),
        ("none", None, Some("")),
        ("Shared", None, Some("Shared")),
        ("a||b", None, None),
    ] {
        let text = store(
            "orders",
            &format!("{{name: keyPrefix, value: '{strategy}'}}"),
        );
        let resources = load_as("app", namespace, &[("a.yaml", &text)]).unwrap();
        assert_eq!(
            resources.store("orders").map(|store| store.prefix.as_str()),
            expected,
            "{strategy:?}"
        );
    }
}

#[test]
fn a_store_whose_encryption_key_is_missing_is_not_used() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("secrets.json");
    std::fs::write(
        &path,
        format!(r#"{{"good": "{}", "bad": "secret"}}"#, "0f".repeat(16)),
    )
    .unwrap();
    let secrets = secret_store(
        "s",
        "local.file",
        &format!("[{{name: secretsFile, value: {}}}]", path.display()),
    );
    for (key, good) in [("good", true), ("bad", false), ("none", false)] {
        let store = store(
            "orders",
            &format!("{{name: primaryEncryptionKey, secretKeyRef: {{name: {key}}}}}"),
        );
        let resources = load(&format!("{store}auth: {{secretStore: s}}\n---\n{secrets}")).unwrap();
        assert_eq!(
            resources
                .store("orders")
                .map(|store| store.encryption.is_some()),
            good.then_some(true),
            "{key}"
        );
    }
    let second = store(
        "orders",
        &format!(
            "{{name: secondaryEncryptionKey, value: '{}'}}",
            "0f".repeat(16)
        ),
    );
    assert!(load(&second).unwrap().stores.is_empty());
}

#[test]
fn a_missing_folder_is_an_error() {
    let reader = READER;
    assert!(matches!(
        Resources::load(&["/does/not/exist".into()], &[], reader),
        Err(Error::Read { .. })
    ));
}

#[test]
fn the_last_configuration_with_features_decides_and_variables_are_expanded() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let first = write(
        "1.yaml",
        "kind: Configuration\nmetadata: {name: a}\nspec:\n  features:\n  - {name: A, enabled: true}\n  - {name: ${FEATURE}, enabled: true}\n  - {name: B, enabled: false}\n",
    );
    let silent = write(
        "2.yaml",
        "kind: Configuration\nmetadata: {name: b}\nspec:\n  tracing: {samplingRate: \"1\"}\n",
    );
    let last = write(
        "3.yaml",
        "kind: Configuration\nmetadata: {name: c}\nspec:\n  features: [{name: C, enabled: true}]\n",
    );
    let reader = READER;
    let features = |paths: &[PathBuf]| {
        Resources::load(&[], paths, reader)
            .unwrap()
            .configuration
            .features
    };
    assert_eq!(
        features(&[first.clone(), silent.clone()]),
        ["A", "Expanded"]
    );
    assert_eq!(features(&[first, silent, last]), ["C"]);
    let broken = write("4.yaml", "kind: [");
    assert!(matches!(
        Resources::load(&[], &[broken], reader),
        Err(Error::Configuration { .. })
    ));
}

const CONFIGURATION: &str = "
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: c}
spec:
  features: [{name: F, enabled: true}]
  accessControl:
    defaultAction: deny
    trustDomain: here
    policies:
    - appId: shop
      namespace: default
      trustDomain: here
      defaultAction: allow
      operations: [{name: /pay, httpVerb: [POST], action: deny}]
  api:
    allowed: [{name: state, version: v1, protocol: http}]
    denied: [{name: invoke, version: v1, protocol: grpc}]
  secrets:
    scopes: [{storeName: vault, defaultAccess: deny, allowedSecrets: [a], deniedSecrets: [b]}]
  logging:
    apiLogging: {enabled: true, obfuscateURLs: true, omitHealthChecks: true}
  metrics:
    enabled: true
    latencyDistributionBuckets: [5]
    http: {increasedCardinality: false, pathMatching: [/a], excludeVerbs: true}
    rules: [{name: m, labels: [{name: path, regex: {all: .*}}]}]
  tracing:
    samplingRate: 1
    otel: {protocol: http, endpointAddress: far, isSecure: false, headers: [{name: a, value: b}], timeout: 1s}
    zipkin: {endpointAddress: near}
";

const RESOURCES: &str = "
kind: Component
metadata: {name: orders, namespace: n}
spec:
  type: state.redis
  version: v1
  metadata: [{name: keyPrefix, value: none}]
---
kind: Component
metadata: {name: s}
spec: {type: secretstores.local.env}
---
kind: HTTPEndpoint
metadata: {name: far}
auth: {secretStore: s}
spec:
  baseUrl: http://far
  headers: [{name: x, secretKeyRef: {name: TOKEN, key: TOKEN}}, {name: y, envRef: TOKEN}]
  clientTLS: {rootCA: {secretKeyRef: {name: NONE}}}
---
kind: Resiliency
metadata: {name: r}
spec:
  policies:
    timeouts: {short: 1s}
    retries:
      few: {policy: constant, duration: 1s, maxRetries: 3, matching: {httpStatusCodes: 500, gRPCStatusCodes: 14}}
      slower: {policy: exponential, maxInterval: 9s}
    circuitBreakers:
      guard: {maxRequests: 2, interval: 8s, timeout: 45s, trip: consecutiveFailures > 8}
  targets:
    apps: {shop: {timeout: short, retry: few, circuitBreaker: guard}, till: {retry: slower}}
    actors: {cat: {circuitBreaker: guard, circuitBreakerScope: both, circuitBreakerCacheSize: 7}}
";

/// What a node reads from these files.
fn meaning(configuration: &str, resources: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    // The ending keeps the Configuration out of the resources in the same directory.
    let files = [directory.path().join("configuration")];
    std::fs::write(&files[0], configuration).unwrap();
    std::fs::write(directory.path().join("a.yaml"), resources).unwrap();
    let reader = ResourceReader {
        namespace: Some("n"),
        ..READER
    };
    let read = Resources::load(&[directory.path().to_owned()], &files, reader).unwrap();
    assert_eq!(
        (
            read.stores.len(),
            read.endpoints.len(),
            read.resiliencies.len()
        ),
        (1, 1, 1)
    );
    let policies = read.executors.as_ref().map(|executors| &executors.policies);
    let startup = (metrics(&files, env).unwrap(), tracing(&files, env).unwrap());
    format!(
        "{:#?}",
        (
            &read.configuration,
            &read.stores,
            &read.secrets,
            &read.endpoints,
            policies,
            startup
        )
    )
}

/// Dapr reads field names in any case. Otherwise a rule such as `defaultaction: deny` would be
/// lost.
#[test]
fn files_mean_the_same_with_all_field_names_in_lower_case() {
    let lower = |text: &str| {
        let words = text.split_inclusive(|c: char| !c.is_ascii_alphabetic());
        words
            .map(|word| {
                if word.ends_with(':') {
                    word.to_lowercase()
                } else {
                    word.to_owned()
                }
            })
            .collect::<String>()
    };
    let (configuration, resources) = (lower(CONFIGURATION), lower(RESOURCES));
    assert!(configuration.contains("defaultaction: deny") && resources.contains("maxretries: 3"));
    assert_eq!(
        meaning(&configuration, &resources),
        meaning(CONFIGURATION, RESOURCES)
    );
}

/// Go reads a field without a value as if it were not there.
#[test]
fn files_mean_the_same_with_a_blank_field_and_without_it() {
    for field in [
        "\n    trustDomain: here",
        ", defaultAccess: deny",
        ", allowedSecrets: [a]",
        ", headers: [{name: a, value: b}]",
        ", namespace: n",
        ", key: TOKEN",
    ] {
        let read = |instead: &str| {
            meaning(
                &CONFIGURATION.replace(field, instead),
                &RESOURCES.replace(field, instead),
            )
        };
        let (name, _) = field.split_once(": ").unwrap();
        assert_eq!(read(&format!("{name}: ")), read(""), "{field}");
    }
}

#[test]
fn a_store_treats_partition_keys_as_its_type_does_in_dapr() {
    use callboard_types::bucket::PartitionKeyUse::{Ignored, Used};
    for (kind, settings, expected) in [
        ("state.redis", "", Ignored),
        ("state.postgresql", "", Ignored),
        (
            "state.aws.dynamodb",
            "{name: partitionKey, value: id}",
            Ignored,
        ),
        ("state.redis", "{name: partitionBy, value: key}", Used),
        ("state.azure.cosmosdb", "", Used),
        ("state.callboard", "", Used),
    ] {
        let resources = load(&store("orders", settings).replace("state.redis", kind)).unwrap();
        let found = resources.store("orders").unwrap().partition_key_use();
        assert_eq!(found, expected, "{kind} {settings}");
    }
}

#[test]
fn a_store_with_a_mistake_in_partition_by_is_not_used() {
    use callboard_types::bucket::PartitionBy::{Key, Prefix};
    for (setting, expected) in [
        ("{name: partitionBy, value: Key}", Some(Key)),
        ("{name: partitionby, value: prefix}", Some(Prefix)),
        ("{name: partitionKey, value: key}", Some(Prefix)),
        ("{name: partitionBy, value: keys}", None),
        ("{name: partition_by, value: key}", None),
        ("{name: partitonBy, value: key}", None),
    ] {
        let resources = load(&store("orders", setting)).ok();
        assert_eq!(
            resources.and_then(|all| Some(all.store("orders")?.partition_by)),
            expected,
            "{setting}"
        );
    }
}

#[test]
fn an_empty_reference_beside_a_value_has_no_effect() {
    for reference in [
        "envRef: ''",
        "envRef: ",
        "secretKeyRef: {name: '', key: ''}",
        "secretKeyRef: {name: , key: }",
    ] {
        let text = store(
            "orders",
            &format!("{{name: keyPrefix, value: name, {reference}}}"),
        );
        let resources = load(&text).unwrap();
        assert_eq!(
            resources.store("orders").map(|store| store.prefix.as_str()),
            Some("orders"),
            "{reference}"
        );
    }
    for empty in ["value: ''", "value: ' '", "envRef: NOT_SET"] {
        let resources = load(&store(
            "orders",
            &format!("{{name: ttlInSeconds, {empty}}}"),
        ))
        .unwrap();
        assert_eq!(
            resources.store("orders").map(|store| store.time_to_live),
            Some(None),
            "{empty}"
        );
    }
}

/// A Configuration file with this text, as the node reads it, and the errors that `--check` finds
/// in it.
fn configured(text: &str) -> (Configuration, Vec<String>) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let files = [file.path().to_owned()];
    let reader = READER;
    let read = Resources::load(&[], &files, reader).unwrap();
    assert_eq!(
        trust_domain(&files, env)
            .unwrap()
            .as_deref()
            .unwrap_or("public"),
        read.configuration.trust_domain
    );
    let faults = Resources::check(&[], &files, reader).unwrap().faults;
    (
        read.configuration,
        faults.iter().map(ToString::to_string).collect(),
    )
}

#[test]
fn a_configuration_file_needs_neither_a_name_nor_its_kind() {
    for head in [
        "",
        "kind: Configuration\n",
        "kind: Config\nmetadata: {name: c}\n",
        "kind:\nmetadata: {name: }\n",
    ] {
        let (read, faults) = configured(&format!(
            "{head}spec:\n  accessControl: {{trustDomain: here, defaultAction: deny}}\n"
        ));
        assert_eq!(
            (read.access.is_some(), &*read.trust_domain, faults),
            (true, "here", Vec::new()),
            "{head}"
        );
    }
    assert_eq!(
        load(&ENDPOINT.replace("name: github", "name:"))
            .unwrap()
            .endpoints
            .len(),
        0,
        "others need a name"
    );
}

#[test]
fn rules_that_cannot_be_read_deny_everything_that_they_guard() {
    let state = api::EndpointGroup {
        name: "state",
        version: "v1",
    };
    let operation = CalledOperation::Http {
        path: "a",
        verb: "GET",
    };
    for (part, rules) in [
        ("accessControl", "7"),
        (
            "accessControl",
            "{trustDomain: here, defaultAction: allow, policies: [{appId: shop}]}",
        ),
        ("accessControl", "{defaultActon: deny}"),
        (
            "api",
            "{allow: [{name: invoke, version: v1, protocol: http}]}",
        ),
        (
            "api",
            "{allowed: [{name: invoke, version: v1, protocol: https}]}",
        ),
        (
            "api",
            "{denied: [{name: stat, version: v1, protocol: http}]}",
        ),
        (
            "api",
            "{denied: [{name: state, version: v2, protocol: http}]}",
        ),
        (
            "secrets",
            "{scope: [{storeName: vault, defaultAccess: deny}]}",
        ),
        (
            "secrets",
            "{scopes: [{storeName: vault, deniedSecret: [key]}]}",
        ),
        ("secrets", "{scopes: [{defaultAccess: deny}]}"),
        ("api", "{allowed: state}"),
        ("api", "{denied: [{name: [invoke]}]}"),
        (
            "secrets",
            "{scopes: [{storeName: vault, allowedSecrets: key}]}",
        ),
        (
            "secrets",
            "{scopes: [{storeName: vault, defaultAccess: none}]}",
        ),
        (
            "secrets",
            "{scopes: [{storeName: vault}, {storeName: vault, defaultAccess: deny}]}",
        ),
    ] {
        let (read, faults) =
            configured(&format!("kind: Configuration\nspec: {{{part}: {rules}}}\n"));
        let offers = |protocol| {
            read.api
                .as_ref()
                .is_none_or(|rules| rules.offers(protocol, state))
        };
        let allowed = [
            (
                "accessControl",
                read.access
                    .as_ref()
                    .is_none_or(|list| list.allows(None, operation)),
            ),
            (
                "api",
                offers(api::ApiProtocol::Http) || offers(api::ApiProtocol::Grpc),
            ),
            ("secrets", read.secrets.allows("vault", "key")),
        ];
        for (guarded, is_allowed) in allowed {
            assert_eq!(
                is_allowed,
                guarded != part,
                "{guarded} with {part}: {rules}"
            );
        }
        assert!(faults.len() == 1 && faults[0].contains(part), "{faults:?}");
    }
}

#[test]
fn names_that_users_choose_keep_their_capital_letters() {
    let text = "kind: Resiliency\nmetadata: {name: r}\nspec:\n  policies: {retries: {Timeout: {MaxRetries: 3}}}\n  \
                targets: {apps: {Policy: {retry: Timeout}}}";
    let executors = load(text).unwrap().executors.unwrap();
    let rule = &executors.policies.apps.named["Policy"];
    assert_eq!(
        rule.retry.as_ref().and_then(|retry| retry.max_retries),
        Some(3)
    );
}

#[test]
fn any_file_may_begin_with_a_byte_order_mark() {
    let directory = tempfile::tempdir().unwrap();
    let wide = |text: &str, word: fn(u16) -> [u8; 2]| {
        text.encode_utf16().flat_map(word).collect::<Vec<_>>()
    };
    let marked = |text: &str| {
        let text = format!("\u{feff}{text}");
        [
            text.clone().into_bytes(),
            wide(&text, u16::to_le_bytes),
            wide(&text, u16::to_be_bytes),
        ]
    };
    let (secrets, file, configuration) = (
        directory.path().join("s.json"),
        directory.path().join("a.yaml"),
        directory.path().join("c"),
    );
    let text = format!(
        "---\n{}---\nkind: HTTPEndpoint\nmetadata: {{name: e}}\nauth: {{secretStore: s}}\nspec:\n  baseUrl: http://e\n  \
         headers: [{{name: x, secretKeyRef: {{name: key}}}}]\n",
        secret_store(
            "s",
            "local.file",
            &format!("[{{name: secretsFile, value: {}}}]", secrets.display())
        )
    );
    let settings = "---\nkind: Configuration\nmetadata: {name: c}\nspec:\n  features: [{name: C, enabled: true}]\n";
    let bytes = marked(&text)
        .into_iter()
        .zip(marked("{\"key\": \"größer\"}"))
        .zip(marked(settings));
    for ((resource, secret), settings) in bytes {
        for (path, bytes) in [
            (&file, resource),
            (&secrets, secret),
            (&configuration, settings),
        ] {
            std::fs::write(path, bytes).unwrap();
        }
        let reader = READER;
        let read = Resources::load(
            &[directory.path().to_owned()],
            std::slice::from_ref(&configuration),
            reader,
        )
        .unwrap();
        assert_eq!(
            read.endpoint("e").unwrap().headers[0].1.as_bytes(),
            "größer".as_bytes()
        );
        assert_eq!(read.configuration.features, ["C"]);
        assert_eq!(
            metrics(std::slice::from_ref(&configuration), env)
                .unwrap()
                .enabled,
            None
        );
    }
}
