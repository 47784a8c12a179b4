//! The service registry: services with all their parts, configuration values, engines and accounts,
//! written by clients of ServiceComb and of Nacos.

use callboard_tests::http::{TestRequest, request};
use callboard_tests::registry::path;
use serde_json::{Value, json};

use super::{Kept, Origin};
use crate::installation::{Installation, ROOT_PASSWORD};
use crate::notes::Notes;

/// Nothing listens there.
const INSTANCE_ADDRESS: &str = "127.0.0.1:9";
const PASSWORD: &str = "Pinned_ada_1";
const NACOS_CONFIG: &str = "cs/configs?dataId=shop.yaml&group=DEFAULT_GROUP";

pub async fn write(site: &Installation, notes: &mut Notes) {
    write_services(site).await;
    write_configuration(site, notes).await;
    write_accounts(site, notes).await;

    let engine = json!({"name": "staging"});
    let engine = send(site, "POST", "/v2/p/enginemgr/engines", engine).await;
    let engine = format!("/v2/p/enginemgr/engines/{}", text(&engine["id"]));
    notes.set("engine", &engine);
    let jobs = format!("{engine}/jobs");
    notes.record(site, Kept::Always, &jobs, "Create").await;

    for (rest, evidence) in [
        ("microservices/stock", "warehouse"),
        ("microservices/stock/instances", "OUTOFSERVICE"),
        ("microservices/stock/schemas?withSchema=1", "canonicalName"),
        ("microservices/stock/tags", "gold"),
        ("microservices/stock/rules", "BLACK"),
        ("microservices/stock/consumers", "till"),
        ("microservices/till/providers", "stock"),
        (
            "existence?type=microservice&appId=shop&serviceName=warehouse&version=1.0.0",
            "stock",
        ),
    ] {
        notes
            .record(site, Kept::Always, &path(rest), evidence)
            .await;
    }
    for (path, evidence) in [
        ("/cluster/v1/methods?service=stock", "price"),
        (
            "/pop/v1/sam/service/listAppServices?AppId=shop&ServiceType=dubbo",
            "demo.Price",
        ),
    ] {
        notes.record(site, Kept::Always, path, evidence).await;
    }
}

async fn write_services(site: &Installation) {
    let key = |name| json!({"appId": "shop", "serviceName": name, "version": "1.0.0"});
    for (name, alias) in [("stock", "warehouse"), ("till", ""), ("deleted", "")] {
        let mut service = key(name);
        service["serviceId"] = name.into();
        service["alias"] = alias.into();
        service["properties"] = json!({"owner": "Zoë"});
        send(
            site,
            "POST",
            &path("microservices"),
            json!({"service": service}),
        )
        .await;
    }

    send(site, "DELETE", &path("microservices/deleted"), Value::Null).await;

    let instance = json!({"instance": {
        "instanceId": "one", "hostName": "one", "endpoints": [format!("rest://{INSTANCE_ADDRESS}")],
        "healthCheck": {"mode": "push", "interval": 900, "times": 3},
    }});
    let operation = json!({"get": {"operationId": "count", "responses": {}}});
    let swagger = json!({"swagger": "2.0", "paths": {"/count": operation}});
    let dubbo = json!({
        "canonicalName": "demo.Price",
        "parameters": {"application": "stock", "version": "1.0"},
        "methods": [{"name": "price", "parameterTypes": ["long"], "returnType": "long"}],
    });
    let rule = json!({"ruleType": "BLACK", "attribute": "ServiceName", "pattern": "thief"});
    for (method, part, body) in [
        ("POST", "instances", instance),
        (
            "PUT",
            "schemas/rest",
            json!({"schema": swagger.to_string(), "summary": "1"}),
        ),
        (
            "PUT",
            "schemas/dubbo",
            json!({"schema": dubbo.to_string(), "summary": "2"}),
        ),
        ("POST", "tags", json!({"tags": {"tier": "gold"}})),
        ("POST", "rules", json!({"rules": [rule]})),
    ] {
        send(
            site,
            method,
            &path(&format!("microservices/stock/{part}")),
            body,
        )
        .await;
    }

    let uses = json!({"dependencies": [{"consumer": key("till"), "providers": [key("stock")]}]});
    send(site, "PUT", &path("dependencies"), uses).await;
    site.run(&["instances", "offline", INSTANCE_ADDRESS]).await;

    let persistent = "ns/instance?serviceName=prices&ip=127.0.0.1&port=7&ephemeral=false&weight=3";
    nacos(site, "POST", persistent)
        .await
        .send()
        .await
        .expect(200);
}

async fn write_configuration(site: &Installation, notes: &mut Notes) {
    let item =
        json!({"key": "timeout", "value": "1s", "status": "enabled", "labels": {"app": "shop"}});
    let item = send(site, "POST", "/v1/default/kie/kv", item).await;
    let id = text(&item["id"]);
    let change = json!({"value": "2s"});
    send(site, "PUT", &format!("/v1/default/kie/kv/{id}"), change).await;

    let publish = format!("{NACOS_CONFIG}&type=yaml&content=open:%20true");
    nacos(site, "POST", &publish).await.send().await.expect(200);

    for (path, evidence) in [
        ("/v1/default/kie/kv".to_owned(), "shop.yaml"),
        (format!("/v1/default/kie/revision/{id}"), "1s"),
    ] {
        notes.record(site, Kept::Always, &path, evidence).await;
    }
}

async fn write_accounts(site: &Installation, notes: &mut Notes) {
    let permission = json!({"resources": [{"type": "service"}], "verbs": ["get"]});
    let role = json!({"name": "reader", "perms": [permission]});
    send(site, "POST", "/v4/roles", role).await;
    let account = json!({"name": "ada", "password": PASSWORD, "roles": ["reader"]});
    send(site, "POST", "/v4/accounts", account).await;
    send(site, "POST", "/v4/accounts/ada/access-keys", json!({})).await;
    notes.set("registry token", log_in(site).await);

    for (path, evidence) in [
        ("/v4/roles/reader", "service"),
        ("/v4/accounts/ada", "reader"),
        ("/v4/accounts/ada/access-keys", "ccessKey"),
    ] {
        notes.record(site, Kept::WithKey, path, evidence).await;
    }
}

pub async fn check(site: &Installation, notes: &Notes, origin: Origin) {
    let instances = nacos(site, "GET", "ns/instance/list?serviceName=prices").await;
    let instance = &instances.send().await.expect(200).json()["hosts"][0];
    assert_eq!(
        [
            &instance["port"],
            &instance["weight"],
            &instance["ephemeral"]
        ],
        [&json!(7), &json!(3.0), &json!(false)]
    );
    let config = nacos(site, "GET", NACOS_CONFIG).await.send().await;
    assert_eq!(config.expect(200).text(), "open: true");

    let engine = send(site, "GET", notes.get("engine"), Value::Null).await;
    assert_eq!(engine["name"], "staging");

    let deleted = site.request("GET", &path("microservices/deleted"));
    deleted.send().await.expect(400);
    let heartbeat = path("microservices/stock/instances/one/heartbeat");
    send(site, "PUT", &heartbeat, Value::Null).await;

    if origin.has(Kept::WithKey) {
        let service = path("microservices/stock");
        request(site.registry(), "GET", &service)
            .send()
            .await
            .expect(401);
        for token in [notes.get("registry token"), &log_in(site).await] {
            let as_ada = |method| {
                let request = request(site.registry(), method, &service);
                request
                    .header("authorization", &format!("Bearer {token}"))
                    .send()
            };
            as_ada("GET").await.expect(200);
            as_ada("DELETE").await.expect(403);
        }
    }
}

async fn log_in(site: &Installation) -> String {
    let login = json!({"name": "ada", "password": PASSWORD});
    text(&send(site, "POST", "/v4/token", login).await["token"]).to_owned()
}

async fn send(site: &Installation, method: &str, path: &str, body: Value) -> Value {
    let response = crate::apps::send(site.request(method, path).json(&body)).await;
    response.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}

/// Logs in at the API of Nacos, and begins a request to it.
async fn nacos(site: &Installation, method: &str, path: &str) -> TestRequest {
    let login = format!("/nacos/v1/auth/users/login?username=root&password={ROOT_PASSWORD}");
    let login = request(site.registry(), "POST", &login).send().await;
    let login = login.expect(200).json();

    let path = format!(
        "/nacos/v1/{path}&accessToken={}",
        text(&login["accessToken"])
    );
    request(site.registry(), method, &path)
}

pub fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
