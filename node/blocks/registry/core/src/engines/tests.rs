//! Whole requests to the engine API.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::Method;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value, json};

use super::rows::id_for_name;
use crate::cluster::{EngineCluster, EngineNode};
use crate::keys::{self, DOMAIN_TABLES, RegistryTable, RowKey};
use crate::memory::MemoryRegistry;
use crate::request::RegistryRequest;
use crate::store::StoredRow;

const ENGINES: &str = "/v2/p1/enginemgr/engines";

/// The response to a request at second `now`: its status and its body.
fn at(
    now: i64,
    registry: &mut MemoryRegistry,
    method: Method,
    path: &str,
    body: Value,
) -> (u16, Value) {
    let body = if body.is_null() {
        Vec::new()
    } else {
        serde_json::to_vec(&body).unwrap()
    };
    let mut headers = HeaderMap::new();
    headers.insert("x-domain-name", "shop".parse().unwrap());
    let request = RegistryRequest::new(
        &method,
        &path.parse().unwrap(),
        headers,
        body.into(),
        now,
        7,
    );
    let (response, _) = registry.run(&request);
    (
        response.status.as_u16(),
        serde_json::from_slice(&response.body).unwrap_or_default(),
    )
}

fn call(registry: &mut MemoryRegistry, method: Method, path: &str, body: Value) -> (u16, Value) {
    at(1_000, registry, method, path, body)
}

fn get(registry: &mut MemoryRegistry, path: &str) -> Value {
    let (status, body) = call(registry, Method::GET, path, Value::Null);
    assert_eq!(status, 200, "{path}: {body}");
    body
}

fn create(registry: &mut MemoryRegistry, name: &str) -> Value {
    let (status, body) = call(registry, Method::POST, ENGINES, json!({"name": name}));
    assert_eq!(status, 200, "{body}");
    body
}

/// The request is refused with this code.
fn refused(response: (u16, Value), code: &str) {
    let (status, body) = response;
    assert_eq!((status, &body["error_code"]), (400, &json!(code)), "{body}");
    assert!(
        body["error_msg"]
            .as_str()
            .is_some_and(|message| !message.is_empty())
    );
}

/// The object has these fields and no others.
fn has_keys(object: &Value, names: &str) {
    let found: BTreeSet<&str> = object
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect();
    assert_eq!(found, names.split_whitespace().collect());
}

fn cluster() -> EngineCluster {
    let node = |name: &str, zone: &str, alive| EngineNode {
        name: name.to_owned(),
        host: format!("{name}.example"),
        zone: zone.to_owned(),
        alive,
    };
    EngineCluster {
        registry_url: "http://10.0.0.1:30100".to_owned(),
        kie_url: "http://10.0.0.1:30110".to_owned(),
        nodes: vec![
            node("a", "z2", true),
            node("b", "z1", false),
            node("c", "z1", true),
        ],
        ..EngineCluster::default()
    }
}

#[test]
fn n01_list_and_details_have_the_names_of_the_published_api() {
    let mut registry = MemoryRegistry::default();
    registry.settings.cluster = cluster();
    let list = get(&mut registry, ENGINES);
    has_keys(&list, "total data");
    assert_eq!(list["total"], 1);
    let item = &list["data"][0];
    has_keys(
        item,
        "id name enterpriseProjectId enterpriseProjectName type description flavor payment \
         authType status externalAddress serviceEndpoint publicAddress publicServiceEndpoint \
         totalInstance usedInstance availableInstance version latestVersion createTime dueTo \
         latestJobId engineAdditionalActions specType reference",
    );
    let detail = get(
        &mut registry,
        &format!("{ENGINES}/{}", item["id"].as_str().unwrap()),
    );
    has_keys(
        &detail,
        "id name description authType flavor payment version latestVersion status beDefault \
         createUser createTime cceSpec externalEntrypoint reference latestJobId \
         enterpriseProjectId enterpriseProjectName engineAdditionalActions specType type \
         projectId vmIds",
    );
    has_keys(
        &detail["cceSpec"],
        "id engineId specType cluster clusterId clusterNodes flavor region version extendParam",
    );
    has_keys(
        &detail["reference"],
        "vpc vpcId azList networkId subnetCidr subnetCidrV6 subnetGateway publicIpId \
         serviceLimit instanceLimit inputs",
    );
    let entrypoint = &detail["externalEntrypoint"];
    has_keys(
        entrypoint,
        "externalAddress publicAddress serviceEndpoint publicServiceEndpoint",
    );
    assert_eq!(item["serviceEndpoint"], entrypoint["serviceEndpoint"]);
    for (service, url) in [
        ("kie", "http://10.0.0.1:30110"),
        ("serviceCenter", "http://10.0.0.1:30100"),
    ] {
        let entry = &entrypoint["serviceEndpoint"][service];
        has_keys(
            entry,
            "masterEntrypoint masterEntrypointIpv6 slaveEntrypoint slaveEntrypointIpv6 type",
        );
        assert_eq!(
            (&entry["masterEntrypoint"], &entry["type"]),
            (&json!(url), &json!("REGISTRY"))
        );
    }
    for (field, value) in [
        ("payment", "0"),
        ("status", "Available"),
        ("name", "default"),
        ("authType", "NONE"),
    ] {
        assert_eq!(
            (&item[field], &detail[field]),
            (&json!(value), &json!(value)),
            "{field}"
        );
    }
    assert_eq!(item["externalAddress"], "10.0.0.1");
    assert_eq!(detail["projectId"], "p1");
}

#[test]
fn nodes_zones_and_status_are_those_of_the_cluster() {
    let mut registry = MemoryRegistry::default();
    registry.settings.cluster = EngineCluster {
        writable: false,
        ..cluster()
    };
    let detail = get(
        &mut registry,
        &format!("{ENGINES}/{}", id_for_name("default")),
    );
    assert_eq!(detail["status"], "Unavailable");
    assert_eq!(detail["reference"]["azList"], json!(["z1", "z2"]));
    let nodes = detail["cceSpec"]["clusterNodes"]["clusterNodes"]
        .as_array()
        .unwrap();
    let states: Vec<_> = nodes
        .iter()
        .map(|node| (&node["id"], &node["status"]))
        .collect();
    let (up, down) = (json!("Available"), json!("Unavailable"));
    assert_eq!(
        states,
        [(&json!("a"), &up), (&json!("b"), &down), (&json!("c"), &up)]
    );
}

#[test]
fn an_ipv6_address_has_brackets_only_in_urls() {
    let mut registry = MemoryRegistry::default();
    let url = "http://[fd00::1]:30100";
    registry.settings.cluster = EngineCluster {
        registry_url: url.to_owned(),
        ..cluster()
    };
    registry.settings.cluster.nodes[0].host = "[fd00::1]".to_owned();
    let detail = get(
        &mut registry,
        &format!("{ENGINES}/{}", id_for_name("default")),
    );
    let nodes = &detail["cceSpec"]["clusterNodes"]["clusterNodes"];
    assert_eq!(
        (&nodes[0]["ip"], &nodes[1]["ip"]),
        (&json!("fd00::1"), &json!("b.example"))
    );
    let entrypoint = &detail["externalEntrypoint"];
    assert_eq!(entrypoint["externalAddress"], "fd00::1");
    assert_eq!(
        entrypoint["serviceEndpoint"]["serviceCenter"]["masterEntrypoint"],
        url
    );
}

#[test]
fn an_engine_is_created_shown_and_deleted() {
    let mut registry = MemoryRegistry::default();
    let created = create(&mut registry, "shop");
    let path = format!("{ENGINES}/{}", created["id"].as_str().unwrap());
    assert_eq!(
        created,
        json!({"id": id_for_name("shop"), "name": "shop", "jobId": 1})
    );
    refused(
        call(
            &mut registry,
            Method::POST,
            ENGINES,
            json!({"name": "shop"}),
        ),
        "SVCSTG.00501111",
    );
    refused(
        call(
            &mut registry,
            Method::POST,
            ENGINES,
            json!({"name": "default"}),
        ),
        "SVCSTG.00501111",
    );

    let detail = get(&mut registry, &path);
    assert_eq!(
        (&detail["latestJobId"], &detail["createTime"]),
        (&json!(1), &json!(1_000_000))
    );
    let job = get(&mut registry, &format!("{path}/jobs/1"));
    assert_eq!(
        (&job["type"], &job["status"], &job["id"]),
        (&json!("Create"), &json!("Finished"), &json!(1))
    );
    assert_eq!(
        get(&mut registry, &format!("{path}/jobs")),
        json!({"total": 1, "data": [job]})
    );
    let retry = call(
        &mut registry,
        Method::PUT,
        &format!("{path}/actions"),
        json!({"action": "Retry"}),
    );
    assert_eq!(retry, (200, created));

    let (status, deleted) = call(&mut registry, Method::DELETE, &path, Value::Null);
    assert_eq!((status, &deleted["jobId"]), (200, &json!(2)));
    refused(
        call(&mut registry, Method::GET, &path, Value::Null),
        "SVCSTG.00501116",
    );
    refused(
        call(&mut registry, Method::DELETE, &path, Value::Null),
        "SVCSTG.00501116",
    );
    assert_eq!(get(&mut registry, ENGINES)["total"], 1);
    let job = format!("{path}/jobs/2");
    assert_eq!(
        at(1_299, &mut registry, Method::GET, &job, Value::Null).1["type"],
        "Delete"
    );
    refused(
        at(1_300, &mut registry, Method::GET, &job, Value::Null),
        "SVCSTG.00501116",
    );
}

#[test]
fn a_deleted_engine_takes_its_data_with_it_and_can_be_created_again() {
    const SERVICES: &str = "/v4/default/registry/microservices";
    let mut registry = MemoryRegistry::default();
    let id = create(&mut registry, "shop")["id"].clone();
    create(&mut registry, "bank");
    let service = json!({"service": {"serviceName": "cart"}});
    let (_, cart) = call(&mut registry, Method::POST, SERVICES, service);
    let schema = format!(
        "{SERVICES}/{}/schemas/hello",
        cart["serviceId"].as_str().unwrap()
    );
    assert_eq!(
        call(
            &mut registry,
            Method::PUT,
            &schema,
            json!({"schema": "text"})
        )
        .0,
        200
    );
    let large = |registry: &MemoryRegistry| {
        registry
            .rows
            .rows
            .keys()
            .filter(|key| keys::is_large(key))
            .count()
    };
    assert_eq!(large(&registry), 2, "the text and its methods");
    let path = format!("{ENGINES}/{}", id_for_name("shop"));
    assert_eq!(
        call(&mut registry, Method::DELETE, &path, Value::Null).0,
        200
    );
    assert_eq!(get(&mut registry, SERVICES), json!({}));
    assert_eq!(large(&registry), 0);
    let again = create(&mut registry, "shop");
    assert_eq!((&again["id"], &again["jobId"]), (&id, &json!(3)));
    assert_eq!(
        get(&mut registry, &format!("{path}/jobs"))["total"],
        1,
        "jobs of the former engine are gone"
    );
    assert_eq!(get(&mut registry, ENGINES)["total"], 3);
}

/// Stores a row as if a client had, in both forms.
fn insert(registry: &mut MemoryRegistry, table: RegistryTable, texts: &[&str]) {
    let key = RowKey::<()>::new(table, texts).bytes().clone();
    registry.store.put(StoredRow::new(&key, 1, b"{}"));
    registry.rows.rows.insert(key, (1, "{}".into()));
}

#[test]
fn deletion_clears_every_table_of_the_domain_and_no_other() {
    let mut registry = MemoryRegistry::default();
    create(&mut registry, "shop");
    for domain in ["shop", "shop2"] {
        for table in DOMAIN_TABLES
            .into_iter()
            .filter(|table| *table != RegistryTable::Instance)
        {
            insert(&mut registry, table, &[domain, "default", "a"]);
        }
    }
    let path = format!("{ENGINES}/{}", id_for_name("shop"));
    assert_eq!(
        call(&mut registry, Method::DELETE, &path, Value::Null).0,
        200
    );
    let stored = registry.rows.rows.keys().map(|key| keys::decode_parts(key));
    let clients: Vec<_> = stored
        .filter(|texts| texts.contains(&"default".to_owned()))
        .collect();
    assert_eq!(clients.len(), DOMAIN_TABLES.len() - 1);
    assert!(
        clients
            .iter()
            .all(|texts| texts.contains(&"shop2".to_owned()))
    );
}

#[test]
fn an_engine_with_live_instances_and_the_default_engine_stay() {
    let mut registry = MemoryRegistry::default();
    create(&mut registry, "shop");
    insert(
        &mut registry,
        RegistryTable::Instance,
        &["shop", "project", "service", "a"],
    );
    for name in ["shop", "default"] {
        let path = format!("{ENGINES}/{}", id_for_name(name));
        refused(
            call(&mut registry, Method::DELETE, &path, Value::Null),
            "SVCSTG.00501117",
        );
    }
    let list = get(&mut registry, ENGINES);
    let used: Vec<_> = list["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|engine| &engine["usedInstance"])
        .collect();
    assert_eq!(used, [0, 1]);
    assert_eq!(list["data"][1]["availableInstance"], 149_999);
}

#[test]
fn what_engines_cannot_do_is_refused() {
    let mut registry = MemoryRegistry::default();
    for body in [
        json!({}),
        json!({"name": "ab"}),
        json!({"name": "1ab"}),
        json!({"name": "ab-"}),
        json!({"name": "a.b"}),
        json!({"name": "a".repeat(27)}),
        json!({"name": "abc", "description": "a".repeat(256)}),
        json!({"name": "abc", "flavor": "a b"}),
        json!({"name": "abc", "specType": "Nacos2"}),
        json!({"name": "abc", "authType": "RBAC"}),
        json!({"name": "abc", "auth_cred": {"pwd": "Pwd0000_1"}}),
        json!([]),
    ] {
        refused(call(&mut registry, Method::POST, ENGINES, body), "400001");
    }
    let path = format!("{ENGINES}/{}", id_for_name("default"));
    for (change, body) in [
        ("resize", json!({"flavor": "cse.s1.large2"})),
        ("upgrade", json!({"version": "2.4.0"})),
        ("config", json!({"authType": "RBAC"})),
        ("actions", json!({"action": "Rollback"})),
    ] {
        refused(
            call(
                &mut registry,
                Method::PUT,
                &format!("{path}/{change}"),
                body.clone(),
            ),
            "400001",
        );
        refused(
            call(
                &mut registry,
                Method::PUT,
                &format!("{ENGINES}/x/{change}"),
                body,
            ),
            "SVCSTG.00501116",
        );
    }
    for job in ["1", "x", "-1"] {
        refused(
            call(
                &mut registry,
                Method::GET,
                &format!("{path}/jobs/{job}"),
                Value::Null,
            ),
            "SVCSTG.00501153",
        );
    }
    let retry = json!({"action": "Retry"});
    refused(
        call(
            &mut registry,
            Method::PUT,
            &format!("{path}/actions"),
            retry,
        ),
        "SVCSTG.00501153",
    );
}

#[test]
fn the_quota_holds_for_engines_and_for_their_rows() {
    let mut registry = MemoryRegistry::default();
    registry.settings.quotas.engines = 3;
    create(&mut registry, "one");
    create(&mut registry, "two");
    refused(
        call(
            &mut registry,
            Method::POST,
            ENGINES,
            json!({"name": "three"}),
        ),
        "SVCSTG.00501112",
    );
    let quotas = json!({"quotas": {"resources": [{"type": "Engine", "used": 3, "quota": 3}]}});
    assert_eq!(get(&mut registry, "/v2/p1/enginemgr/quotas"), quotas);
    for name in ["three", "four", "five"] {
        let path = format!("{ENGINES}/{}", id_for_name("two"));
        call(&mut registry, Method::DELETE, &path, Value::Null);
        create(&mut registry, name);
        let path = format!("{ENGINES}/{}", id_for_name(name));
        assert_eq!(
            call(&mut registry, Method::DELETE, &path, Value::Null).0,
            200
        );
    }
    // Engines one and five, with their jobs, and the last port: the deleted ones before five are
    // forgotten.
    assert_eq!(registry.store.len(), 2 + 3 + 1);
}

#[test]
fn lists_have_pages_and_types() {
    let mut registry = MemoryRegistry::default();
    for (now, name) in [(3, "abc"), (1, "xyz"), (2, "mno")] {
        at(
            now,
            &mut registry,
            Method::POST,
            ENGINES,
            json!({"name": name}),
        );
    }
    let mut names = |query: &str| {
        let list = get(&mut registry, &format!("{ENGINES}?{query}"));
        let names = list["data"]
            .as_array()
            .unwrap()
            .iter()
            .map(|engine| engine["name"].as_str().unwrap().to_owned());
        (
            list["total"].as_u64().unwrap(),
            names.collect::<Vec<_>>().join(" "),
        )
    };
    assert_eq!(names("type=ALL"), (4, "default xyz mno abc".to_owned()));
    assert_eq!(
        names("type=CSE&offset=1&limit=2"),
        (4, "xyz mno".to_owned())
    );
    assert_eq!(names("offset=9"), (4, String::new()));
    assert_eq!(names("type=Nacos"), (0, String::new()));
    refused(
        call(
            &mut registry,
            Method::GET,
            &format!("{ENGINES}?offset=x"),
            Value::Null,
        ),
        "400001",
    );
    for (query, total) in [("", 1), ("?spec_type=CSE2", 1), ("?specType=Nacos2", 0)] {
        assert_eq!(
            get(&mut registry, &format!("/v2/p1/enginemgr/flavors{query}"))["total"],
            total,
            "{query}"
        );
    }
}

/// The response to a sign-in: its status, its token and its body.
fn sign_in(
    registry: &mut MemoryRegistry,
    name: &str,
    password: &str,
) -> (u16, Option<HeaderValue>, Value) {
    let user = json!({"name": name, "password": password, "domain": {"name": "d"}});
    let identity = json!({"methods": ["password"], "password": {"user": user}});
    let body = json!({"auth": {"identity": identity, "scope": {"project": {"name": "p"}}}});
    let uri = "/v3/auth/tokens".parse().unwrap();
    let request = RegistryRequest::new(
        &Method::POST,
        &uri,
        HeaderMap::new(),
        body.to_string().into(),
        0,
        7,
    );
    let (response, _) = registry.run(&request);
    let body = serde_json::from_slice(&response.body).unwrap();
    (
        response.status.as_u16(),
        response.headers.get("x-subject-token").cloned(),
        body,
    )
}

#[test]
fn without_accounts_any_name_gets_a_token() {
    let mut registry = MemoryRegistry::default();
    let (status, token, body) = sign_in(&mut registry, "ada", "x");
    assert_eq!((status, token.map(|token| token.len())), (201, Some(32)));
    assert_eq!(body["token"]["expires_at"], "1970-01-02T00:00:00.000000Z");
    assert_eq!(
        body["token"]["user"],
        json!({"name": "ada", "domain": {"name": "d"}})
    );
    refused(
        call(
            &mut registry,
            Method::POST,
            "/v3/auth/tokens",
            json!({"auth": {}}),
        ),
        "400001",
    );
}

#[test]
fn n03_with_accounts_only_the_token_of_an_account_counts() {
    const PASSWORD: &str = "Pwd0000_1";
    let mut registry = MemoryRegistry::default().with_root(PASSWORD, 0);
    let (status, token, body) = sign_in(&mut registry, "root", "wrong");
    assert_eq!(
        (status, token, &body["error_code"]),
        (401, None, &json!("401202"))
    );
    let (status, token, _) = sign_in(&mut registry, "root", PASSWORD);
    assert_eq!(status, 201);

    let signature =
        HeaderValue::from_static("SDK-HMAC-SHA256 Access=a, SignedHeaders=host, Signature=b");
    let mut list = |headers: &[(HeaderName, &HeaderValue)]| {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.clone(), (*value).clone()))
            .collect();
        let request = RegistryRequest::new(
            &Method::GET,
            &ENGINES.parse().unwrap(),
            headers,
            Bytes::new(),
            0,
            7,
        );
        let (response, _) = registry.run(&request);
        (
            response.status.as_u16(),
            serde_json::from_slice::<Value>(&response.body).unwrap(),
        )
    };
    let x_auth_token = HeaderName::from_static("x-auth-token");
    let (status, body) = list(&[]);
    assert_eq!(
        (status, body),
        (
            401,
            json!({"error_code": "401204", "error_msg": "No authorization header"})
        )
    );
    assert_eq!(list(&[(AUTHORIZATION, &signature)]).0, 401);
    assert_eq!(list(&[(x_auth_token.clone(), &signature)]).0, 401);
    let (status, body) = list(&[(x_auth_token, &token.unwrap())]);
    assert_eq!(
        (status, &body["data"][0]["authType"]),
        (200, &json!("RBAC"))
    );
}

#[test]
fn wrong_passwords_lock_a_name_here_too() {
    const PASSWORD: &str = "Pwd0000_1";
    let mut registry = MemoryRegistry::default().with_root(PASSWORD, 0);
    for _ in 0..3 {
        assert_eq!(sign_in(&mut registry, "root", "wrong").0, 401);
    }
    let (status, _, body) = sign_in(&mut registry, "root", PASSWORD);
    assert_eq!((status, &body["error_code"]), (403, &json!("403201")));
}
