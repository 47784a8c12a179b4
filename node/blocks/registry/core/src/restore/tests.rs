//! A registry gets the rows of another one, while it has rows of its own.

use callboard_util::work::WorkBudget;
use http::{HeaderMap, Method, Uri};
use serde_json::{Value, json};

use super::*;
use crate::memory::MemoryRegistry;
use crate::nacos::NacosEndpoint;
use crate::restore_mark::RunStep;
use crate::v4::center::{RegistryNode, registry_tenant, self_registration};
use crate::v4::offline::InstanceAvailability::Offline;
use crate::v4::sidecar::{RegisteredStatus, SidecarApp};

const NOW: i64 = 1_700_000_000;
const FLOOR: u64 = 1 << 50;

fn run(registry: &mut MemoryRegistry, request: &RegistryRequest) -> Value {
    let (response, _) = registry.run(request);
    assert_eq!(
        response.status,
        StatusCode::OK,
        "{}",
        String::from_utf8_lossy(&response.body)
    );
    serde_json::from_slice(&response.body).unwrap_or_default()
}

fn of_client(method: Method, path: &str, body: &Value) -> RegistryRequest {
    let uri: Uri = path.parse().unwrap();
    RegistryRequest::new(
        &method,
        &uri,
        HeaderMap::new(),
        body.to_string().into(),
        NOW,
        7,
    )
}

/// Returns the number of the run.
fn begin(registry: &mut MemoryRegistry) -> u64 {
    let number = run(
        registry,
        &mark_request(&MarkChange::Begin(Box::default()), NOW),
    )["run"]
        .as_u64()
        .unwrap();
    run(
        registry,
        &mark_request(
            &MarkChange::Of(
                number,
                RunStep::Accept {
                    keeps_topics: false,
                },
            ),
            NOW,
        ),
    );
    number
}

/// Sends the rows as the command does.
fn restore(from: &MemoryRegistry, into: &mut MemoryRegistry) {
    let number = begin(into);
    run(into, &floor_request(FLOOR, NOW));
    for is_first in [true, false] {
        for (key, (_, value)) in from
            .rows
            .rows
            .iter()
            .filter(|(key, _)| is_stored_first(key) == is_first)
        {
            let mut body = Vec::new();
            append_row(&mut body, key, value);
            run(into, &rows_request(number, body.into(), NOW));
        }
    }
    for step in [RunStep::Complete, RunStep::Close] {
        run(into, &mark_request(&MarkChange::Of(number, step), NOW));
    }
    assert_eq!(
        into.run(&rows_request(number, Bytes::new(), NOW)).0.status,
        StatusCode::BAD_REQUEST
    );
}

/// A node registers itself and its app `shop`. Returns the id of that service.
fn start_node(registry: &mut MemoryRegistry, name: &str, seed: u64) -> Value {
    let (instance_id, host_name) = (name.to_owned(), name.to_owned());
    let node = RegistryNode {
        instance_id: instance_id.clone(),
        host_name: host_name.clone(),
        endpoints: vec![format!("rest://{name}:30100/")],
        version: "0.4.0".to_owned(),
    };
    run(
        registry,
        &RegistryRequest {
            seed,
            ..self_registration(&node, NOW)
        },
    );
    let app = SidecarApp {
        properties: [].into(),
        tenant: registry_tenant(),
        environment: String::new(),
        application: "default".to_owned(),
        name: "shop".to_owned(),
        instance_id,
        host_name,
        endpoint: None,
    };
    let mut registration = RegistryRequest {
        seed: seed + 1,
        ..app.registration(RegisteredStatus::Up, NOW)
    };
    let mut body: Value = serde_json::from_slice(&registration.body).unwrap();
    body["service"]["serviceId"] = json!(format!("shop-of-{name}"));
    registration.body = body.to_string().into();
    run(registry, &registration)["serviceId"].clone()
}

#[test]
fn the_offline_addresses_of_the_backup_and_of_the_cluster_both_apply() {
    let [old, mut new] = ["old", "new"].map(|id| {
        let mut registry = MemoryRegistry::default();
        let instances = ["old", "new", "up"].map(|host| {
            let endpoints = [format!("rest://{host}:1")];
            json!({"instanceId": format!("{id}-{host}"), "hostName": host, "endpoints": endpoints})
        });
        let service = json!({"serviceId": id, "serviceName": "shop"});
        let body = json!({"service": service, "instances": instances});
        run(
            &mut registry,
            &of_client(Method::POST, "/v4/default/registry/microservices", &body),
        );
        let mark = offline::mark_request(&registry_tenant(), id, &format!("{id}:1"), Offline, NOW);
        run(&mut registry, &mark);
        registry
    });
    restore(&old, &mut new);

    let rows: Vec<_> = new.store.scan(&[RegistryTable::Instance as u8]).collect();
    assert_eq!(rows.len(), 6);
    for row in rows {
        let instance: MicroServiceInstance = read(row.value()).unwrap();
        assert_eq!(
            instance.status == "UP",
            instance.host_name == "up",
            "{instance:?}"
        );
    }
}

#[test]
fn a_restored_service_keeps_its_id_and_has_the_nodes_of_the_cluster_that_runs() {
    let (mut old, mut new) = (MemoryRegistry::default(), MemoryRegistry::default());
    let id = start_node(&mut old, "gone", 10);
    assert_ne!(start_node(&mut new, "alive", 20), id);
    assert_eq!(stored_by_users(&new.store), None);
    for _ in 0..2 {
        restore(&old, &mut new);
        let rows = |table: RegistryTable| -> Vec<Value> {
            let prefix = [table as u8];
            new.store
                .scan(&prefix)
                .map(|row| read(row.value()).unwrap())
                .collect()
        };
        let instances = rows(RegistryTable::Instance);
        assert_eq!(
            instances
                .iter()
                .map(|one| one["hostName"].clone())
                .collect::<Vec<_>>(),
            ["alive", "alive"]
        );
        assert!(instances.iter().any(|one| one["serviceId"] == id));
        assert!(rows(RegistryTable::ServiceName).contains(&id));
        assert_eq!(
            [
                rows(RegistryTable::Service).len(),
                rows(RegistryTable::ServiceName).len()
            ],
            [2, 2]
        );
    }
}

#[test]
fn no_revision_of_configuration_values_is_given_out_again() {
    let create = |registry: &mut MemoryRegistry, domain: &'static str, key: &str| {
        let mut request = of_client(
            Method::POST,
            "/v1/default/kie/kv",
            &json!({"key": key, "value": "v"}),
        );
        request
            .headers
            .insert("x-domain-name", http::HeaderValue::from_static(domain));
        run(registry, &request)["update_revision"].as_u64().unwrap()
    };
    let (mut old, mut new) = (MemoryRegistry::default(), MemoryRegistry::default());
    create(&mut old, "default", "restored");
    create(&mut new, "default", "own");
    assert_eq!(stored_by_users(&new.store), Some("configuration values"));
    restore(&old, &mut new);
    let summary = new
        .store
        .scan(&[RegistryTable::ConfigurationChange as u8])
        .next()
        .unwrap()
        .value()
        .to_vec();
    let summary: Value = read(&summary).unwrap();
    assert_eq!(
        [&summary["changes"], &summary["values"]],
        [&json!(FLOOR + 1), &json!(2)]
    );
    assert!(create(&mut new, "default", "later") > FLOOR);
    assert!(create(&mut new, "unknown-to-the-backup", "later") > FLOOR);
}

#[test]
fn each_leader_skips_the_revisions_that_a_lost_end_of_the_log_may_have_had() {
    const HOUR: i64 = 3_600;
    let mut registry = MemoryRegistry::default();
    for (key, leads_since, now, revision) in [
        // A domain's revision is one more than its count of changes.
        ("a new domain", NOW, NOW, NOW * 1_000_000 + 2),
        ("the same leader", NOW, NOW + 5, NOW * 1_000_000 + 3),
        (
            "the next leader",
            NOW + 9,
            NOW + 9,
            (NOW + 9) * 1_000_000 + 2,
        ),
        (
            "a clock that is ahead",
            NOW + HOUR,
            NOW + 10,
            (NOW + HOUR) * 1_000_000 + 3,
        ),
        (
            "the right clock again",
            NOW + 20,
            NOW + 20,
            (NOW + 2 * HOUR - 20) * 1_000_000 + 4,
        ),
        (
            "still ahead of the clock",
            NOW + 30,
            NOW + 30,
            (NOW + 2 * HOUR - 10) * 1_000_000 + 5,
        ),
    ] {
        registry.settings.leads_since = callboard_types::Timestamp::from_secs(leads_since);
        let request = of_client(
            Method::POST,
            "/v1/default/kie/kv",
            &json!({"key": now.to_string(), "value": "v"}),
        );
        let created = run(&mut registry, &RegistryRequest { now, ..request });
        assert_eq!(created["update_revision"], json!(revision), "{key}");
    }
}

#[test]
fn a_run_stores_no_row_and_does_not_complete_after_a_recovery() {
    let mut registry = MemoryRegistry::default();
    let number = begin(&mut registry);
    registry.settings.recovery_generation = 1;
    let complete = mark_request(&MarkChange::Of(number, RunStep::Complete), NOW);
    for request in [rows_request(number, Bytes::new(), NOW), complete] {
        assert!(String::from_utf8_lossy(&registry.run(&request).0.body).contains("was recovered"));
    }
    assert!(holds_all(&registry.store));
}

#[test]
fn only_a_restore_that_was_loading_is_open_after_the_restore_of_its_backup() {
    for (step, is_inherited) in [(RunStep::Progress(7), true), (RunStep::Complete, false)] {
        let mut old = MemoryRegistry::default();
        let mut new = MemoryRegistry::default();
        let number = begin(&mut old);
        run(&mut old, &mark_request(&MarkChange::Of(number, step), NOW));
        restore(&old, &mut new);
        assert_eq!(
            mark(&new.store).open.map(|open| open.steps),
            is_inherited.then_some(0)
        );
        assert_eq!(holds_all(&new.store), is_inherited);
    }
}

#[test]
fn clients_wait_for_a_restore_and_nodes_do_not() {
    let mut registry = MemoryRegistry::default();
    begin(&mut registry);
    start_node(&mut registry, "a", 1);
    for request in [
        of_client(Method::GET, "/v1/default/kie/kv", &json!({})),
        of_client(
            Method::POST,
            "/v4/default/registry/microservices",
            &json!({}),
        ),
        RegistryRequest::internal(Verb::Post, &["v1", "default", "kie", "kv"], "", "{}", NOW),
        request(
            Verb::Post,
            &["bundles", "apis", "shop"],
            &[],
            Bytes::new(),
            NOW,
        ),
    ] {
        assert_eq!(
            registry.run(&request).0.status,
            StatusCode::SERVICE_UNAVAILABLE,
            "{:?}",
            request.path
        );
    }
}

#[test]
fn a_restore_refuses_no_heartbeat_of_nacos() {
    let mut registry = MemoryRegistry::default();
    begin(&mut registry);

    let path = "/nacos/v1/ns/instance/beat?serviceName=stock&ip=10.0.0.1&port=1";
    let beat = of_client(Method::PUT, path, &json!({}));
    let endpoint = NacosEndpoint::find(&beat).unwrap();
    let call = endpoint.read(&beat, &WorkBudget::default()).unwrap();
    assert_eq!(registry.run(&call.request(&beat)).0.status, StatusCode::OK);
}

#[test]
fn a_client_cannot_restore_and_an_incomplete_row_is_refused() {
    let mut registry = MemoryRegistry::default();
    let of_client = of_client(Method::PUT, "/internal/restore/mark", &json!(1));
    assert_eq!(registry.run(&of_client).0.status, StatusCode::NOT_FOUND);
    let mut body = Vec::new();
    append_row(&mut body, b"\x14root\0", b"{}");
    let number = begin(&mut registry);
    for length in 1..body.len() {
        let (response, changes) =
            registry.run(&rows_request(number, body[..length].to_vec().into(), NOW));
        assert_eq!(
            (response.status, changes.len()),
            (StatusCode::BAD_REQUEST, 0),
            "{length} bytes"
        );
    }
}

#[test]
fn the_instances_of_connections_are_not_restored() {
    let [mut old, mut new] = [(); 2].map(|()| MemoryRegistry::default());
    let instances = json!([
        {"instanceId": "1", "hostName": "plain"},
        {"instanceId": "2", "hostName": "of-nacos", "properties": {CONNECTION: "1"}},
        {"instanceId": "3", "hostName": "persistent", "properties": {CONNECTION: PERSISTENT}},
    ]);
    let body = json!({"service": {"serviceName": "stock"}, "instances": instances});
    run(
        &mut old,
        &of_client(Method::POST, "/v4/default/registry/microservices", &body),
    );
    restore(&old, &mut new);
    let restored = Draft::new(&new.store, &|_| None, 0)
        .scan(&registry_tenant().all_instances())
        .unwrap();
    assert_eq!(
        restored
            .iter()
            .map(|instance| &instance.host_name)
            .collect::<Vec<_>>(),
        ["plain", "persistent"]
    );
}
