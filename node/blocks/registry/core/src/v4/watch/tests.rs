//! Which watcher gets which frame.

use serde_json::{Value, json};

use super::*;
use crate::model::{AccessRule, MicroServiceInstance};
use crate::v4::test_client::TestClient;
use crate::v4::test_shop::tenant;

/// A consumer that has found a provider, and the provider.
fn shop() -> (TestClient, String, String) {
    let mut client = TestClient::default();
    let [consumer, provider] = ["web", "stock"].map(|name| client.create(name, "1.0.0"));
    client.call_as(&consumer);
    client.expect_ok(
        "GET instances?appId=default&serviceName=stock",
        &Value::Null,
    );
    (client, consumer, provider)
}

/// What a watcher of the service receives about the last changes: action, provider's name and
/// instance's id.
fn told(client: &TestClient, consumer_id: &str) -> Vec<[Value; 3]> {
    let rows = Draft::new(&client.registry.store, &|_| None, 0);
    let frames = frames_for_changes(&client.changes, &rows, &|_, service_id| {
        service_id == consumer_id
    })
    .unwrap();
    assert!(
        frames
            .iter()
            .all(|frame| frame.consumer_ids == [consumer_id] && frame.tenant == tenant())
    );
    frames.iter().map(|frame| parts(&frame.text)).collect()
}

fn parts(text: &[u8]) -> [Value; 3] {
    let frame: Value = serde_json::from_slice(text).unwrap();
    assert!(frame["instance"].is_object());
    [
        frame["action"].clone(),
        frame["key"]["serviceName"].clone(),
        frame["instance"]["instanceId"].clone(),
    ]
}

fn triple(action: &str, name: &str, instance_id: &str) -> [Value; 3] {
    [json!(action), json!(name), json!(instance_id)]
}

fn expiry(name: &str) -> [Value; 3] {
    [json!("EXPIRE"), json!(name), Value::Null]
}

#[test]
fn consumers_are_told_of_instances() {
    let (mut client, consumer, provider) = shop();
    client.put_instance(&provider, "a", "host");
    assert_eq!(told(&client, &consumer), [triple("CREATE", "stock", "a")]);
    assert!(told(&client, &provider).is_empty());
    client.put_instance(&provider, "a", "other host");
    assert_eq!(told(&client, &consumer), [triple("UPDATE", "stock", "a")]);
    client.put_instance(&provider, "a", "other host");
    assert!(told(&client, &consumer).is_empty());
    client.delete_instance(&provider, "a");
    assert_eq!(told(&client, &consumer), [triple("DELETE", "stock", "a")]);
}

#[test]
fn a_consumer_that_finds_a_provider_is_told_of_the_instances_that_are_there() {
    let mut client = TestClient::default();
    let [consumer, provider] = ["web", "stock"].map(|name| client.create(name, "1.0.0"));
    client.put_instance(&provider, "a", "host");
    client.call_as(&consumer);
    let find = "GET instances?appId=default&serviceName=stock";
    client.expect_ok(find, &Value::Null);
    assert_eq!(told(&client, &consumer), [triple("UPDATE", "stock", "a")]);
}

#[test]
fn consumers_are_told_of_every_instance_that_one_request_changes() {
    let (mut client, consumer, provider) = shop();
    let instance =
        |id: &str| json!({ "instanceId": id, "hostName": "host", "properties": { "zone": "a" } });
    let service = json!({ "serviceName": "stock", "version": "1.0.0" });
    client.expect_ok(
        "POST microservices",
        &json!({ "service": service, "instances": [instance("a"), instance("b")] }),
    );
    let both = |action| [triple(action, "stock", "a"), triple(action, "stock", "b")];
    assert_eq!(told(&client, &consumer), both("CREATE"));
    client.expect_ok(
        "PUT instances/status",
        &json!({ "matches": { "properties": { "zone": "a" } }, "status": "DOWN" }),
    );
    assert_eq!(told(&client, &consumer), both("UPDATE"));
    client.expect_ok(
        &format!("DELETE microservices/{provider}?force=1"),
        &Value::Null,
    );
    assert_eq!(told(&client, &consumer), both("DELETE"));
}

/// Copies the rows of the tables from `first` on, without those from `end` on. Returns what the
/// consumer receives.
fn copy(
    source: &TestClient,
    copy: &mut TestClient,
    [first, end]: [u8; 2],
    consumer_id: &str,
) -> Vec<[Value; 3]> {
    let source = &source.registry.store;
    let rows = (first..end)
        .flat_map(|table| source.scan(&[table]).cloned().collect::<Vec<_>>())
        .collect();
    copy.changes =
        copy.registry
            .store
            .replace_range(source.index(), (&[first], Some(&[end])), rows);
    told(copy, consumer_id)
}

const SERVICES: [u8; 2] = [0, RegistryTable::Instance as u8];
const THE_REST: [u8; 2] = [RegistryTable::Instance as u8, u8::MAX];

#[test]
fn a_node_that_copies_the_rows_in_pieces_tells_of_the_instances_of_a_deleted_service() {
    let (mut source, consumer, provider) = shop();
    source.put_instance(&provider, "a", "host");
    let mut follower = TestClient::default();
    follower.registry.store = source.registry.store.clone();
    source.expect_ok(
        &format!("DELETE microservices/{provider}?force=1"),
        &Value::Null,
    );
    let told = [SERVICES, THE_REST].map(|piece| copy(&source, &mut follower, piece, &consumer));
    assert_eq!(told.concat(), [triple("DELETE", "stock", "a")]);
}

#[test]
fn a_node_that_copies_the_rows_in_pieces_tells_of_the_instances_of_a_service_that_is_created_meanwhile()
 {
    let (mut source, consumer, _) = shop();
    let mut follower = TestClient::default();
    follower.registry.store = source.registry.store.clone();
    let mut frames = copy(&source, &mut follower, SERVICES, &consumer);
    let service = json!({ "serviceName": "stock", "version": "2.0.0" });
    let instance = json!({ "instanceId": "a", "hostName": "host" });
    source.expect_ok(
        "POST microservices",
        &json!({ "service": service, "instances": [instance] }),
    );
    frames.extend(copy(&source, &mut follower, THE_REST, &consumer));
    // After the copy, the node gets the writes that were made meanwhile.
    let written = source
        .changes
        .iter()
        .filter_map(|change| change.after.clone());
    follower.changes = written
        .filter_map(|row| follower.registry.store.put(row))
        .collect();
    frames.extend(told(&follower, &consumer));
    assert_eq!(frames, [triple("CREATE", "stock", "a")]);
}

#[test]
fn a_frame_names_the_provider_and_has_the_whole_instance() {
    let (mut client, consumer, provider) = shop();
    client.put_instance(&provider, "a", "host");
    let rows = Draft::new(&client.registry.store, &|_| None, 0);
    let frames = frames_for_changes(&client.changes, &rows, &|_, service_id| {
        service_id == consumer
    })
    .unwrap();
    let frame: Value = serde_json::from_slice(&frames[0].text).unwrap();
    let expected = json!({
        "action": "CREATE",
        "key": { "tenant": "default/default", "appId": "default", "serviceName": "stock", "version": "1.0.0" },
        "instance": { "instanceId": "a", "serviceId": provider, "hostName": "host" },
    });
    assert_eq!(frame, expected);
}

#[test]
fn consumers_are_told_of_instances_that_go_with_their_service() {
    let (mut client, consumer, provider) = shop();
    client.put_instance(&provider, "a", "host");
    let name = ["", "default", "stock"];
    client.changes = client.registry.write(|draft| {
        draft.delete_prefix(&tenant().instances(&provider));
        draft.delete(&tenant().provider(&consumer, name));
        draft.delete(&tenant().consumer(name, &consumer));
        draft.delete(&tenant().service(&provider));
    });
    assert_eq!(told(&client, &consumer), [triple("DELETE", "stock", "a")]);
}

#[test]
fn a_consumer_is_told_that_its_access_changes_and_then_of_no_instance() {
    let (mut client, consumer, provider) = shop();
    let [rule_type, attribute, pattern] = ["BLACK", "ServiceName", "web"].map(str::to_owned);
    let rule = AccessRule {
        rule_type,
        attribute,
        pattern,
        ..AccessRule::default()
    };
    client.changes = client
        .registry
        .write(|draft| draft.put(&tenant().rule(&provider, "one"), &rule));
    assert_eq!(told(&client, &consumer), [expiry("stock")]);
    client.put_instance(&provider, "a", "host");
    assert!(told(&client, &consumer).is_empty());
    let first = |client: &TestClient| {
        let rows = Draft::new(&client.registry.store, &|_| None, 0);
        let first = initial_frames(&tenant(), &consumer, b"", &rows)
            .unwrap()
            .unwrap();
        first
            .frames
            .iter()
            .map(|text| parts(text))
            .collect::<Vec<_>>()
    };
    assert!(first(&client).is_empty());
    client
        .registry
        .write(|draft| draft.delete(&tenant().rule(&provider, "one")));
    assert_eq!(first(&client), [triple("UPDATE", "stock", "a")]);
}

#[test]
fn tags_concern_the_consumers_and_the_service_itself() {
    let (mut client, consumer, provider) = shop();
    let tags = [("blue".to_owned(), "yes".to_owned())].into();
    client.changes = client
        .registry
        .write(|draft| draft.put(&tenant().tags(&provider), &tags));
    assert_eq!(told(&client, &consumer), [expiry("stock")]);
    client.changes = client
        .registry
        .write(|draft| draft.put(&tenant().tags(&consumer), &tags));
    assert_eq!(told(&client, &consumer), [expiry("stock")]);
}

#[test]
fn an_unknown_service_has_no_frames() {
    let client = TestClient::default();
    let rows = Draft::new(&client.registry.store, &|_| None, 0);
    assert!(
        initial_frames(&tenant(), "unknown", b"", &rows)
            .unwrap()
            .is_none()
    );
}

#[test]
fn a_new_watcher_is_told_of_every_instance_that_is_there() {
    let mut client = TestClient::default();
    let [consumer, stock, price] =
        ["web", "stock", "price"].map(|name| client.create(name, "1.0.0"));
    client.registry.write(|draft| {
        for (service_id, count) in [(&stock, MAX_PAGE_FRAMES + 1), (&price, MAX_PAGE_FRAMES * 2)] {
            for at in 0..count {
                let instance = MicroServiceInstance {
                    instance_id: format!("{at:04}"),
                    ..Default::default()
                };
                draft.put(
                    &tenant().instance(service_id, &instance.instance_id),
                    &instance,
                );
            }
        }
    });
    client.call_as(&consumer);
    for name in ["stock", "price"] {
        client.expect_ok(
            &format!("GET instances?appId=default&serviceName={name}"),
            &Value::Null,
        );
        assert_eq!(
            told(&client, &consumer).last(),
            Some(&expiry(name)),
            "it finds the others itself"
        );
    }
    let (mut told, mut next) = (BTreeSet::new(), Some(Box::default()));
    while let Some(from) = next.take() {
        let rows = Draft::new(&client.registry.store, &|_| None, 0);
        let piece = initial_frames(&tenant(), &consumer, &from, &rows)
            .unwrap()
            .unwrap();
        assert!(piece.frames.len() <= MAX_PAGE_FRAMES);
        for frame in piece.frames {
            assert!(
                told.insert(parts(&frame).map(|part| part.to_string())),
                "it is told twice"
            );
        }
        next = piece.next;
    }
    assert_eq!(told.len(), MAX_PAGE_FRAMES * 3 + 1);
}

#[test]
fn a_consumer_must_find_again_if_the_rules_are_over_the_budget() {
    let (mut client, consumer, provider) = shop();
    client.registry.write(|draft| {
        let service = draft.peek(&tenant().service(&consumer)).unwrap().unwrap();
        draft.put(
            &tenant().service(&consumer),
            &MicroService {
                description: "a".repeat(256),
                ..service
            },
        );
        for at in 0..100 {
            let [rule_type, attribute, pattern] =
                ["BLACK", "Description", "(?:a?){200}b"].map(str::to_owned);
            let rule = AccessRule {
                rule_type,
                attribute,
                pattern,
                ..AccessRule::default()
            };
            draft.put(&tenant().rule(&provider, &at.to_string()), &rule);
        }
    });
    client.put_instance(&provider, "a", "host");
    assert_eq!(told(&client, &consumer), [expiry("stock")]);
    let found = client.expect_ok(
        "GET instances?appId=default&serviceName=stock",
        &Value::Null,
    );
    assert_eq!(found["instances"][0]["instanceId"], "a");
}
