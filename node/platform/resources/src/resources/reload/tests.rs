//! Changes of resource files. The tests read the files again themselves, so that they need not
//! wait.

use callboard_policy::access::{CalledOperation, CallerIdentity};
use tempfile::TempDir;

use super::*;
use crate::ResourcePart;

struct ReloadScene {
    home: TempDir,
    source: ResourceSource,
    live: Arc<LiveResources>,
    problems: NodeProblems,
}

impl ReloadScene {
    fn of(files: &[(&str, &str)]) -> Self {
        let home = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(home.path().join(name), text).unwrap();
        }
        // The ending keeps the Configuration out of the resources in the same directory.
        let configurations = vec![home.path().join("configuration")];
        std::fs::write(&configurations[0], "").unwrap();
        let directories = vec![home.path().to_owned()];
        let source = ResourceSource {
            directories,
            configurations,
            has_config_flag: true,
            app_speaks_grpc: false,
            own_files: OwnFiles::default(),
            ignored_middleware: Vec::new(),
            confirms_built_in: false,
            confirms_built_in_broker: false,
            needs_default_store: false,
            forwarded: Vec::new(),
            app_id: "app".into(),
            namespace: None,
            env: |_| None,
            secrets: SecretsConfig::default(),
        };
        let live = LiveResources::new(source.load().unwrap());
        Self {
            home,
            source,
            live,
            problems: NodeProblems::default(),
        }
    }

    fn write(&self, name: &str, text: &str) -> Arc<Resources> {
        std::fs::write(self.home.path().join(name), text).unwrap();
        self.look()
    }

    fn look(&self) -> Arc<Resources> {
        self.source.reload(&self.live, &self.problems);
        self.live.current()
    }
}

fn resiliency(name: &str, retries: &str) -> String {
    format!(
        "kind: Resiliency\nmetadata: {{name: {name}}}\nspec: {{policies: {{retries: {{DefaultRetryPolicy: {{maxRetries: {retries}}}}}}}}}"
    )
}

fn endpoint(name: &str, url: &str) -> String {
    format!("kind: HTTPEndpoint\nmetadata: {{name: {name}}}\nspec: {{baseUrl: \"{url}\"}}")
}

fn most(resources: &Resources) -> Option<u32> {
    resources
        .executors
        .as_ref()?
        .policies
        .apps
        .others
        .as_ref()?
        .retry
        .as_ref()?
        .max_retries
}

#[test]
fn resources_are_added_changed_and_removed() {
    let scene = ReloadScene::of(&[]);
    assert!(scene.live.current_with(ResourcePart::Resiliency).is_none());
    assert_eq!(most(&scene.write("a.yaml", &resiliency("a", "2"))), Some(2));
    assert_eq!(most(&scene.write("a.yaml", &resiliency("a", "4"))), Some(4));
    assert!(scene.live.current_with(ResourcePart::Resiliency).is_some());
    std::fs::remove_file(scene.home.path().join("a.yaml")).unwrap();
    assert_eq!(most(&scene.look()), None);
    assert!(scene.live.current_with(ResourcePart::Resiliency).is_none());
}

#[test]
fn a_broken_file_keeps_its_old_content_and_other_files_change() {
    let scene = ReloadScene::of(&[
        ("a.yaml", &resiliency("a", "2")),
        ("b.yaml", &endpoint("b", "http://one")),
    ]);
    for broken in [
        "kind: [",
        &resiliency("a", "lots"),
        "kind: Resiliency\nmetadata: {name: a}\nspec: 7",
    ] {
        std::fs::write(
            scene.home.path().join("b.yaml"),
            endpoint("b", &format!("http://{}", broken.len())),
        )
        .unwrap();
        let now = scene.write("a.yaml", broken);
        assert_eq!(
            (most(&now), now.resiliencies.len()),
            (Some(2), 1),
            "{broken}"
        );
        assert_eq!(
            now.endpoint("b").unwrap().base_url,
            format!("http://{}", broken.len())
        );
    }
    // A new file that is broken has no old content.
    let now = scene.write("c.yaml", "kind: [");
    assert_eq!((most(&now), now.endpoints.len()), (Some(2), 1));
}

#[test]
fn a_renamed_file_that_breaks_keeps_its_old_content() {
    let scene = ReloadScene::of(&[("a.yaml", &resiliency("a", "2"))]);
    let path = |name| scene.home.path().join(name);
    std::fs::rename(path("a.yaml"), path("b.yaml")).unwrap();
    assert_eq!(most(&scene.look()), Some(2));
    assert_eq!(most(&scene.write("b.yaml", "kind: [")), Some(2));
}

#[test]
fn a_deleted_file_of_a_list_is_removed_and_the_others_change() {
    let mut scene = ReloadScene::of(&[
        ("a.yaml", &resiliency("a", "2")),
        ("b.yaml", &endpoint("b", "http://one")),
    ]);
    scene.source.directories = ["a.yaml", "b.yaml"]
        .map(|name| scene.home.path().join(name))
        .into();
    std::fs::remove_file(scene.home.path().join("a.yaml")).unwrap();
    for url in ["http://two", "http://three"] {
        let now = scene.write("b.yaml", &endpoint("b", url));
        assert_eq!(
            (most(&now), &*now.endpoint("b").unwrap().base_url),
            (None, url)
        );
    }
}

#[test]
fn files_that_contradict_each_other_change_nothing() {
    let scene = ReloadScene::of(&[("a.yaml", &resiliency("a", "2"))]);
    assert_eq!(most(&scene.write("b.yaml", &resiliency("a", "3"))), Some(2));
    assert_eq!(scene.problems.list().len(), 1);
    std::fs::remove_file(scene.home.path().join("a.yaml")).unwrap();
    assert_eq!(most(&scene.look()), Some(3));
    assert!(scene.problems.list().is_empty());
}

#[test]
fn a_file_that_was_broken_at_the_start_is_listed_without_its_content() {
    let scene = ReloadScene::of(&[("a.yaml", &resiliency("a", "s3cret"))]);
    scene.look();
    let listed = format!("{:?}", scene.problems.list());
    assert!(
        listed.contains("a.yaml") && !listed.contains("s3cret"),
        "{listed}"
    );
    scene.write("a.yaml", &resiliency("a", "2"));
    assert!(scene.problems.list().is_empty());
}

fn vault(secrets: &str, more: &str) -> String {
    format!(
        "kind: Component\nmetadata: {{name: vault}}\nauth: {{secretStore: {secrets}}}\nspec:\n  type: state.redis\n  metadata:\n  \
         - {{name: primaryEncryptionKey, secretKeyRef: {{name: key}}}}\n{more}"
    )
}

fn stores(resources: &Resources) -> Vec<(&str, bool)> {
    resources
        .stores
        .iter()
        .map(|store| (store.name.as_str(), store.encryption.is_some()))
        .collect()
}

#[test]
fn an_encrypted_store_keeps_its_keys_and_is_never_replaced_by_an_unencrypted_one() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("secrets.json");
    let key = "0123456789abcdef0123456789abcdef";
    std::fs::write(&file, format!("{{\"key\": \"{key}\"}}")).unwrap();
    let secrets = format!(
        "kind: Component\nmetadata: {{name: file}}\nspec:\n  type: secretstores.local.file\n  metadata:\n  - {{name: secretsFile, value: {}}}",
        file.display()
    );
    let scene = ReloadScene::of(&[
        ("secrets.yaml", &secrets),
        ("vault.yaml", &vault("file", "")),
    ]);
    let encrypted = [("vault", true)];
    assert_eq!(stores(&scene.live.current()), encrypted);
    // The store may change although its secrets are in another file.
    let prefixed = vault("file", "  - {name: keyPrefix, value: none}");
    assert_eq!(scene.write("vault.yaml", &prefixed).stores[0].prefix, "");
    std::fs::remove_file(&file).unwrap();
    assert_eq!(
        stores(&scene.write("other.yaml", &endpoint("b", "http://one"))),
        encrypted
    );
    for broken in ["", "kind: [ state.", &vault("none", "")] {
        let now = scene.write("vault.yaml", broken);
        assert_eq!(
            (stores(&now), &*now.stores[0].prefix),
            (encrypted.to_vec(), ""),
            "{broken:?}"
        );
    }
    assert_eq!(
        stores(
            &ReloadScene::of(&[("vault.yaml", "kind: [ state.")])
                .live
                .current()
        ),
        [],
        "it may have been meant to be encrypted"
    );
}

#[test]
fn changed_secrets_take_effect_without_a_change_of_the_resources() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("secrets.json");
    std::fs::write(&file, "{\"key\": \"old\"}").unwrap();
    let store = format!(
        "kind: Component\nmetadata: {{name: file}}\nspec:\n  type: secretstores.local.file\n  metadata:\n  - {{name: secretsFile, value: {}}}",
        file.display()
    );
    let scene = ReloadScene::of(&[("secrets.yaml", &store)]);
    let reference: document::SecretKeyRef = serde_yaml_ng::from_str("name: key").unwrap();
    let secret = |now: Arc<Resources>| {
        now.secrets
            .find(Some("file"), &reference, |_| None)
            .unwrap()
    };
    let state = || scene.source.file_state(&scene.live.current());
    let before = state();
    std::fs::write(&file, "{\"key\": \"newer\"}").unwrap();
    assert_ne!(state(), before, "the node looks at this file, too");
    assert_eq!(secret(scene.look()), "newer");
    std::fs::write(&file, "{").unwrap();
    assert_eq!(
        secret(scene.look()),
        "newer",
        "a file that cannot be read changes nothing"
    );
}

#[test]
fn a_new_store_that_is_broken_does_not_remove_the_default_store() {
    let scene = ReloadScene::of(&[]);
    assert_eq!(stores(&scene.live.current()), [("statestore", false)]);
    assert_eq!(
        stores(&scene.write("vault.yaml", &vault("none", ""))),
        [("statestore", false)]
    );
    std::fs::remove_file(scene.home.path().join("vault.yaml")).unwrap();
    let open = "kind: Component\nmetadata: {name: orders}\nspec: {type: state.redis}";
    assert_eq!(
        stores(&scene.write("orders.yaml", open)),
        [("orders", false)]
    );
}

#[test]
fn circuit_breakers_keep_their_state_if_no_policy_changes() {
    let scene = ReloadScene::of(&[("a.yaml", &resiliency("a", "2"))]);
    let before = scene.live.current().executors.clone().unwrap();
    let now = scene.write("b.yaml", &endpoint("b", "http://one"));
    assert_eq!(now.endpoints.len(), 1);
    assert!(Arc::ptr_eq(&before, now.executors.as_ref().unwrap()));
    let now = scene.write("a.yaml", &resiliency("a", "3"));
    assert!(!Arc::ptr_eq(&before, now.executors.as_ref().unwrap()));
}

#[test]
fn a_broken_configuration_does_not_remove_access_rules() {
    let scene = ReloadScene::of(&[]);
    let allows = |resources: &Resources| {
        let caller = CallerIdentity {
            trust_domain: "public".into(),
            namespace: "default".into(),
            app_id: "x".into(),
        };
        let operation = CalledOperation::Http {
            path: "foo",
            verb: "GET",
        };
        resources
            .configuration
            .access
            .as_ref()
            .is_none_or(|list| list.allows(Some(&caller), operation))
    };
    let text = |access: &str| {
        format!("kind: Configuration\nmetadata: {{name: c}}\nspec: {{accessControl: {access}}}")
    };
    assert!(allows(&scene.live.current()));
    assert!(!allows(
        &scene.write("configuration", &text("{defaultAction: deny}"))
    ));
    for broken in ["{policies: [{appId: x}]}", "7", "{"] {
        assert!(
            !allows(&scene.write("configuration", &text(broken))),
            "{broken}"
        );
    }
    std::fs::remove_file(scene.home.path().join("configuration")).unwrap();
    assert!(
        !allows(&scene.look()),
        "a file that cannot be read keeps its old content, too"
    );
    assert!(allows(
        &scene.write("configuration", &text("{defaultAction: allow}"))
    ));
}

#[test]
fn the_default_store_stays_beside_those_of_files_that_the_user_has_not_named() {
    let mut scene = ReloadScene::of(&[]);
    let store = |name: &str| {
        format!("kind: Component\nmetadata: {{name: {name}}}\nspec: {{type: state.redis}}")
    };
    assert!(
        scene
            .write("a.yaml", &store("orders"))
            .store("statestore")
            .is_none()
    );
    scene.source.needs_default_store = true;
    assert!(
        scene
            .write("a.yaml", &store("carts"))
            .store("statestore")
            .is_some()
    );
    assert_eq!(scene.write("a.yaml", &store("statestore")).stores.len(), 1);
}

#[test]
fn middleware_keeps_its_state_and_cannot_be_taken_from_its_pipeline() {
    let limit = "kind: Component\nmetadata: {name: limit}\nspec: {type: middleware.http.ratelimit}";
    let scene = ReloadScene::of(&[("limit.yaml", limit)]);
    let before = scene.live.current().middleware["limit"].clone();
    assert!(scene.live.current_with(ResourcePart::ApiPipeline).is_none());
    let pipeline =
        "spec: {httpPipeline: {handlers: [{name: limit, type: middleware.http.ratelimit}]}}";
    assert!(Arc::ptr_eq(
        &before,
        &scene.write("configuration", pipeline).middleware["limit"]
    ));
    for changed in ["kind: [", "# nothing", &format!("{limit}\nscopes: [other]")] {
        scene.write("limit.yaml", changed);
        assert!(
            scene.live.current_with(ResourcePart::ApiPipeline).is_some(),
            "{changed}"
        );
    }
}

#[test]
fn rules_that_no_flag_names_fail_the_check_but_stop_no_start() {
    let rules =
        "kind: Configuration\nmetadata: {name: c}\nspec: {accessControl: {defaultAction: deny}}";
    let mut scene = ReloadScene::of(&[("c.yaml", rules)]);
    assert_eq!(scene.source.check().unwrap().faults, []);

    scene.source.has_config_flag = false;
    assert!(scene.source.load().unwrap().configuration.access.is_none());
    assert_eq!(scene.source.check().unwrap().faults.len(), 1);

    scene.write(
        "c.yaml",
        "kind: Configuration\nmetadata: {name: c}\nspec: {tracing: {samplingRate: '1'}}",
    );
    assert_eq!(scene.source.check().unwrap().faults, []);
}
