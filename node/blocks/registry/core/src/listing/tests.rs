//! Two tenants with a few services: what each listing returns, and that pages of every size have
//! the same rows.

use serde_json::{Value, json};

use super::*;
use crate::v4::test_client::TestClient;

const STOCK: &str = "POST /v4/default/registry/microservices";

/// `stock` in two versions and `web` of domain `default`, and another `stock` of domain `other`.
fn shop() -> TestClient {
    let mut client = TestClient::default();
    let instance = |id, status| json!({ "instanceId": id, "hostName": "h", "endpoints": ["rest://h:1"], "status": status });
    let stock = |version| {
        json!({ "serviceId": format!("stock-{version}"), "appId": "shop", "serviceName": "stock",
        "version": version, "schemas": ["orders", "prices"], "registerBy": "SDK" })
    };
    let up_and_down = json!([
        instance("a", "UP"),
        instance("b", "DOWN"),
        instance("c", "UP")
    ]);
    client.expect_ok(
        STOCK,
        &json!({ "service": stock("1.0.0"), "instances": up_and_down }),
    );
    client.expect_ok(
        STOCK,
        &json!({ "service": stock("2.0.0"), "instances": [instance("d", "UP")] }),
    );
    client.expect_ok(
        STOCK,
        &json!({ "service": { "serviceId": "web", "serviceName": "web", "version": "1.0.0" } }),
    );
    let contract = json!({ "schema": "openapi: 3.0.0", "summary": "sum" });
    client.expect_ok(
        "PUT /v4/default/registry/microservices/stock-1.0.0/schemas/prices",
        &contract,
    );
    client
        .headers
        .insert("x-domain-name", "other".parse().unwrap());
    client.expect_ok(
        "POST /v4/eu/registry/microservices",
        &json!({ "service": stock("1.0.0") }),
    );
    client
}

/// Row by row, domain, name and version of the service and the further fields.
fn shown<T: Serialize>(rows: &[T], fields: &[&str]) -> Vec<String> {
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let line = |row: &T| {
        let row = serde_json::to_value(row).unwrap();
        let all = ["domain", "name", "version"].iter().chain(fields);
        all.map(|field| text(&row[field]))
            .collect::<Vec<_>>()
            .join(" ")
    };
    rows.iter().map(line).collect()
}

/// Reads page after page.
fn all<T>(
    listing: &RegistryListing,
    list: impl Fn(&RegistryListing) -> Result<ListingPage<T>, Failure>,
) -> Vec<T> {
    let (mut listing, mut rows) = (listing.clone(), Vec::new());
    loop {
        let page = list(&listing).unwrap();
        assert!(page.rows.len() <= listing.limit);
        rows.extend(page.rows);
        match page.next {
            Some(next) => listing.after = Some(next),
            None => return rows,
        }
    }
}

#[test]
fn each_question_lists_its_rows_in_pages_of_any_size() {
    let client = shop();
    let store = &client.registry.store;
    let of = |[domain, project, service]: [&str; 3]| {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        RegistryListing {
            domain: given(domain),
            project: given(project),
            service: given(service),
            ..RegistryListing::default()
        }
    };
    let services = [
        "default web 1.0.0 0 0",
        "default stock 1.0.0 3 2",
        "default stock 2.0.0 1 1",
        "other stock 1.0.0 0 0",
    ];
    let instances = [
        "default stock 1.0.0 a UP",
        "default stock 1.0.0 b DOWN",
        "default stock 1.0.0 c UP",
        "default stock 2.0.0 d UP",
    ];
    let schemas = [
        "default stock 1.0.0 orders null ",
        "default stock 1.0.0 prices 14 sum",
    ];
    for limit in 1..6 {
        for (asked, expected) in [
            (["", "", ""], &services[..]),
            (["default", "", ""], &services[..3]),
            (["other", "eu", ""], &services[3..]),
            (["", "eu", ""], &services[3..]),
            (["default", "eu", ""], &[]),
            (["", "", "stock"], &services[1..]),
            (["", "", "stock-2.0.0"], &services[2..3]),
            (["", "", "sto"], &[]),
        ] {
            let listing = RegistryListing { limit, ..of(asked) };
            let rows = all(&listing, |listing| listing.services(store));
            assert_eq!(
                shown(&rows, &["instances", "up"]),
                expected,
                "{asked:?}, {limit} on a page"
            );
        }
        for (asked, expected) in [
            (["", "", ""], &instances[..]),
            (["", "", "stock-1.0.0"], &instances[..3]),
            (["other", "", ""], &[]),
            (["", "", "web"], &[]),
        ] {
            let listing = RegistryListing { limit, ..of(asked) };
            let rows = all(&listing, |listing| listing.instances(store));
            assert_eq!(
                shown(&rows, &["instanceId", "status"]),
                expected,
                "{asked:?}, {limit} on a page"
            );
        }
        let listing = RegistryListing {
            limit,
            ..of(["default", "", "stock-1.0.0"])
        };
        let rows = all(&listing, |listing| listing.schemas(store));
        assert_eq!(
            shown(&rows, &["schema", "size", "summary"]),
            schemas,
            "{limit} on a page"
        );
    }
}

#[test]
fn a_page_begins_after_a_row_that_has_been_deleted() {
    let mut client = shop();
    let mut listing = RegistryListing {
        limit: 2,
        service: Some("stock-1.0.0".to_owned()),
        ..RegistryListing::default()
    };
    listing.after = listing.instances(&client.registry.store).unwrap().next;
    client.headers.clear();
    client.expect_ok(
        "DELETE /v4/default/registry/microservices/stock-1.0.0/instances/b",
        &Value::Null,
    );
    let rest = listing.instances(&client.registry.store).unwrap();
    assert_eq!(
        shown(&rest.rows, &["instanceId"]),
        ["default stock 1.0.0 c"]
    );
}

#[test]
fn the_catalogue_finds_an_application_by_the_id_that_is_listed() {
    let client = shop();
    let listing = RegistryListing {
        limit: 9,
        domain: Some("other".to_owned()),
        ..RegistryListing::default()
    };
    let page = listing.services(&client.registry.store).unwrap();
    let draft = Draft::new(&client.registry.store, &|_| None, 0);
    let found = Application::find(&page.rows[0].catalogue_app_id, "default", &draft)
        .unwrap()
        .unwrap();
    assert_eq!(
        (&*found.domain, &*found.project, &*found.name),
        ("other", "eu", "shop")
    );
    assert_eq!(page.rows[0].registered_by, "SDK");
}
