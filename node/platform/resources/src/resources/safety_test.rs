//! A setting that protects something has its effect, or the resources are refused.

use super::*;
use crate::read_text;

const KEY: &str = "0123456789abcdef0123456789abcdef";
const LIMIT: &str =
    "kind: Component\nmetadata: {name: limit}\nspec: {type: middleware.http.ratelimit}\n";
const BY_LIMIT: &str =
    "spec: {httpPipeline: {handlers: [{name: limit, type: middleware.http.ratelimit}]}}";

fn read_ignoring(
    ignored: &[&str],
    resources: &str,
    configuration: &str,
) -> Result<Resources, Error> {
    let file = |name: &str, text: &str| vec![(PathBuf::from(name), text.to_owned())];
    let (resources, configurations) = (file("a.yaml", resources), file("c.yaml", configuration));
    read_files(
        ignored,
        ResourceFiles {
            resources,
            configurations,
            unreadable: Vec::new(),
        },
    )
}

pub(super) fn read_files(ignored: &[&str], files: ResourceFiles) -> Result<Resources, Error> {
    let ignored: Vec<String> = ignored.iter().map(|name| (*name).to_owned()).collect();
    let reader = ResourceReader {
        forwarded: &[],
        app_id: "app",
        namespace: None,
        env: |_| None,
        secrets: &Default::default(),
        app_speaks_grpc: false,
        own_files: &Default::default(),
        ignored_middleware: &ignored,
    };
    Resources::from_files(files, reader, &read_text, None).map(|(resources, _)| resources)
}

pub(super) fn read(resources: &str, configuration: &str) -> Result<Resources, Error> {
    read_ignoring(&[], resources, configuration)
}

#[test]
fn a_handler_that_cannot_run_is_an_error_unless_it_is_ignored() {
    assert!(!read(LIMIT, BY_LIMIT).unwrap().api_pipeline.is_empty());
    for (resources, configuration) in [
        (String::new(), BY_LIMIT.to_owned()),
        (
            String::new(),
            BY_LIMIT.replace("httpPipeline", "appHttpPipeline"),
        ),
        (format!("{LIMIT}scopes: [other]"), BY_LIMIT.to_owned()),
        (
            LIMIT.replace("ratelimit", "routeralias"),
            BY_LIMIT.to_owned(),
        ),
        (
            LIMIT.replace("ratelimit", "oauth2"),
            BY_LIMIT.replace("ratelimit", "oauth2"),
        ),
        (
            LIMIT.replace("ratelimit", "bearer"),
            BY_LIMIT.replace("ratelimit", "bearer"),
        ),
        (
            LIMIT.to_owned(),
            format!("{BY_LIMIT}\n---\nspec: {{components: {{deny: [middleware.http.ratelimit]}}}}"),
        ),
    ] {
        let error = read(&resources, &configuration).unwrap_err().to_string();
        assert!(error.contains("--ignore-middleware limit"), "{error}");
        let ignored = read_ignoring(&["limit"], &resources, &configuration).unwrap();
        assert!(ignored.api_pipeline.is_empty() && ignored.app_pipeline.is_empty());
    }
}

#[test]
fn a_rule_outside_its_part_is_an_error() {
    for configuration in [
        "spec: {accesControl: {trustDomain: a}}",
        "spec: {http_pipeline: {}}",
        "spec: {acl: {defaultAction: deny}}",
        "spec: {accessControl: , defaultAction: deny}",
        "spec: {tracing: {api: {denied: []}}}",
        "spec: {httpPipeline: {handler: []}}",
        "spec: {components: {denied: []}}",
        "spec: {}\naccessControl: {defaultAction: deny}",
        "metadata: {secrets: {scopes: []}}",
        "specs: {api: {allowed: []}}",
    ] {
        assert!(
            matches!(read("", configuration), Err(Error::Configuration { .. })),
            "{configuration}"
        );
    }
    let exported = "metadata: {name: c, uid: u, labels: {api: a}, annotations: {deny: b}}\nstatus: {}\nspec:\n  \
                    mtls: {enabled: false}\n  wasm: {}\n  workflow: {}\n  newPart: {on: true}\n  \
                    nameResolution: {configuration: {allowed: 1}}\n  \
                    httpPipeline: {handlers: []}\n  components: {}";
    assert!(read("", exported).is_ok());
}

#[test]
fn merge_keys_are_applied_also_in_a_merged_map() {
    let rules = "one: &one {defaultAction: deny}\ntwo: &two {<<: *one}\nspec: {accessControl: {<<: [*two]}}";
    let scoped = format!("shared: &shared {{scopes: [other]}}\n<<: *shared\n{LIMIT}");
    let resources = read(&scoped, rules).unwrap();
    assert!(
        resources.configuration.access.is_some()
            && resources.middleware.is_empty()
            && resources.faults.is_empty()
    );
}

#[test]
fn a_mistake_in_an_encrypted_store_never_leaves_a_store_without_encryption() {
    let store = format!(
        "kind: Component\nmetadata:\n  name: statestore\nspec:\n  type: state.redis\n  metadata:\n  \
         - {{name: primaryEncryptionKey, value: {KEY}}}\n"
    );
    for (right, wrong, is_used) in [
        ("Component", "component", true),
        ("state.redis", "State.Redis", true),
        ("Component", "Componet", false),
        ("state.redis", "sate.redis", false),
        ("primaryEncryptionKey", "primaryEncrytionKey", false),
        ("primaryEncryptionKey", "encryptionKey", false),
        ("  metadata:", "  metdata:", false),
        ("spec:", "scope: [other]\nspec:", false),
        ("spec:", "  scopes: [other]\nspec:", false),
        ("spec:", "spec:\n  scopes: [other]", false),
    ] {
        let stores = read(&store.replace(right, wrong), "").unwrap().stores;
        let encrypted: Vec<bool> = stores
            .iter()
            .map(|store| store.encryption.is_some())
            .collect();
        assert_eq!(
            encrypted,
            if is_used { vec![true] } else { Vec::new() },
            "{wrong}"
        );
    }
}

#[test]
fn scopes_below_spec_apply_with_a_warning() {
    // The numbers of stores, warnings and errors.
    for (scopes, expected) in [
        ("[app, 7]", (1, 1, 0)),
        ("[other]", (0, 1, 0)),
        ("[app]\nscopes: [app]", (1, 1, 0)),
        ("[app]\nscopes: [other]", (0, 0, 1)),
        ("[other]\nscopes: [app]", (0, 0, 1)),
        ("other", (0, 0, 1)),
    ] {
        let text = format!(
            "kind: Component\nmetadata: {{name: s}}\nspec:\n  type: state.redis\n  scopes: {scopes}"
        );
        let found = read(&text, "").unwrap();
        let counts = (found.stores.len(), found.warnings.len(), found.faults.len());
        assert_eq!(counts, expected, "{scopes}");
    }
}

#[test]
fn a_denied_component_is_not_used() {
    let store = "kind: Component\nmetadata: {name: s}\nspec: {type: state.redis, version: v1}";
    for (denied, stores) in [
        ("state.redis", 0),
        ("state.redis/v1", 0),
        ("state.redis/v2", 1),
        ("state.mysql", 1),
    ] {
        let resources = read(
            store,
            &format!("spec: {{components: {{deny: [{denied}]}}}}"),
        )
        .unwrap();
        assert_eq!(resources.stores.len(), stores, "{denied}");
    }
}

#[test]
fn a_scope_with_a_misspelled_store_is_an_error() {
    let store = "kind: Component\nmetadata: {name: vault}\nspec: {type: secretstores.local.env}";
    for (name, notes) in [
        ("vault", Some(0)),
        ("kubernetes", Some(1)),
        ("Vault", None),
        ("valut", None),
    ] {
        let rules =
            format!("spec: {{secrets: {{scopes: [{{storeName: {name}, defaultAccess: deny}}]}}}}");
        assert_eq!(
            read(store, &rules)
                .ok()
                .map(|resources| resources.warnings.len()),
            notes,
            "{name}"
        );
    }
}

#[test]
fn an_endpoint_without_its_authority_is_not_called() {
    for tls in [
        "clientTLS: {rootCA: {envRef: NOT_SET}}",
        "clientTLS: {rootCA: {env: NOT_SET}}",
        "clientTLS: {ca: {value: x}}",
        "clientTSL: {}",
        "rootCA: {value: x}",
    ] {
        let text = format!(
            "kind: HTTPEndpoint\nmetadata: {{name: e}}\nspec: {{baseUrl: 'https://e', {tls}}}"
        );
        assert!(
            read(&text, "")
                .unwrap()
                .endpoints
                .iter()
                .all(|endpoint| endpoint.missing_secret.is_some()),
            "{tls}"
        );
    }
}
