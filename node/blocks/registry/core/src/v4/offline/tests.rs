//! An operator's mark against what clients of ServiceComb do.

use serde_json::{Value, json};

use super::InstanceAvailability::{Offline, Online};
use super::*;
use crate::listing::RegistryListing;
use crate::v4::test_client::TestClient;
use crate::v4::test_shop::tenant;

fn register(client: &mut TestClient, service: &str, id: &str, address: &str) {
    let endpoints = [format!("rest://{address}?urlPrefix=/api")];
    let body = json!({"instance": {"instanceId": id, "hostName": "h", "endpoints": endpoints}});
    client.expect_ok(&format!("POST microservices/{service}/instances"), &body);
}

fn mark(client: &mut TestClient, service: &str, address: &str, to: InstanceAvailability) -> u16 {
    let request = mark_request(&tenant(), service, address, to, 0);
    client.registry.run(&request).0.status.as_u16()
}

/// Returns id, address and status of each row that an operator sees, read in pages of one.
fn listed(client: &TestClient) -> Vec<String> {
    let mut listing = RegistryListing {
        limit: 1,
        ..RegistryListing::default()
    };
    let mut rows = Vec::new();
    loop {
        let page = listing.instances(&client.registry.store).unwrap();
        for row in page.rows {
            rows.push(format!(
                "{}@{} {}",
                row.instance_id,
                row.address.unwrap(),
                row.status
            ));
        }
        listing.after = page.next;
        if listing.after.is_none() {
            return rows;
        }
    }
}

#[test]
fn a_mark_outlasts_its_instance() {
    let client = &mut TestClient::default();
    let shop = &client.create("shop", "1.0");
    register(client, shop, "a", "h:1");
    register(client, shop, "b", "h:2");
    assert_eq!(mark(client, shop, "h:3", Offline), 404);
    assert_eq!(mark(client, shop, "h:1", Offline), 200);
    assert_eq!(listed(client), ["a@h:1 OUTOFSERVICE", "b@h:2 UP"]);

    client.delete_instance(shop, "a");
    assert_eq!(listed(client), ["b@h:2 UP", "@h:1 OUTOFSERVICE"]);
    register(client, shop, "c", "h:1");
    assert_eq!(listed(client), ["b@h:2 UP", "c@h:1 OUTOFSERVICE"]);

    client.delete_instance(shop, "c");
    assert_eq!(mark(client, shop, "h:1", Online), 200);
    register(client, shop, "d", "h:1");
    assert_eq!(listed(client), ["b@h:2 UP", "d@h:1 UP"]);
}

#[test]
fn an_instance_cannot_lift_its_mark_and_gets_back_its_latest_status() {
    let client = &mut TestClient::default();
    let shop = &client.create("shop", "1.0");
    register(client, shop, "a", "h:1");
    mark(client, shop, "h:1", Offline);

    let forged = json!({"properties": {REPORTED_STATUS: "UP"}});
    for change in ["status?value=UP", "status?value=DOWN", "properties"] {
        client.expect_ok(
            &format!("PUT microservices/{shop}/instances/a/{change}"),
            &forged,
        );
        assert_eq!(listed(client), ["a@h:1 OUTOFSERVICE"], "{change}");
    }
    let lift = format!("DELETE /internal/offline/default/default/{shop}/h:1");
    assert_eq!(client.send(&lift, &Value::Null).0, 404);

    mark(client, shop, "h:1", Online);
    assert_eq!(listed(client), ["a@h:1 DOWN"]);
}

#[test]
fn marks_are_deleted_with_their_service() {
    let client = &mut TestClient::default();
    let shop = &client.create("shop", "1.0");
    register(client, shop, "a", "h:1");
    mark(client, shop, "h:1", Offline);

    client.expect_ok(
        &format!("DELETE microservices/{shop}?force=true"),
        &Value::Null,
    );
    assert!(
        client
            .registry
            .store
            .get(tenant().offline_marks(shop).bytes())
            .is_none()
    );
}
