//! Messages of clients against a registry in memory.

mod http_api_test;

use std::time::Duration;

use callboard_util::work::WorkBudget;
use serde_json::{Value, json};

use super::name::tenant_for_domain;
use super::*;
use crate::memory::MemoryRegistry;
use crate::names::through_sidecar;
use crate::v4::callable::{CallableService, find_callable};
use crate::v4::idle_versions::IdleVersions;
use crate::v4::test_client::TestClient;
use crate::{Draft, SidecarCaller};

const PASSWORD: &str = "Root_pwd_2026";
/// The digest of `a`.
const MD5: &str = "0cc175b9c0f1b6a831c399e269772661";

#[derive(Default)]
struct MessageSender {
    http: TestClient,
    connection: u8,
    login: NacosLogin,
}

impl MessageSender {
    fn send(&mut self, kind: &str, body: Value) -> Value {
        let message = NacosMessage {
            kind: format!("{kind}Request"),
            body: body.to_string().into(),
        };
        let result = message.read(&WorkBudget::default()).and_then(|request| {
            let (NacosRequest::Run(operation, name) | NacosRequest::Subscribe(operation, name, _)) =
                request
            else {
                panic!("{request:?} needs no rows")
            };
            let mut request = operation.request(
                &name,
                &format!("connection-{}", self.connection),
                &self.login,
            );
            request.body = message.body.clone();
            let (response, changes) = self
                .http
                .registry
                .run(&self.http.app.iter().fold(request, through_sidecar));
            self.http.changes = changes;
            if response.status == 200 {
                Ok(operation.response_fields(&name, response.body, Default::default()))
            } else {
                Err(response.into())
            }
        });
        serde_json::from_slice(&message.response(result).body).unwrap()
    }

    fn code(&mut self, kind: &str, body: Value) -> u64 {
        self.send(kind, body)["errorCode"].as_u64().unwrap()
    }

    fn register(&mut self, service: &str, instances: Value) -> u64 {
        self.code(
            "BatchInstance",
            json!({"serviceName": service, "type": "batchRegisterInstance", "instances": instances}),
        )
    }

    fn hosts(&mut self, query: Value) -> Vec<Value> {
        self.send("ServiceQuery", query)["serviceInfo"]["hosts"]
            .as_array()
            .unwrap()
            .clone()
    }

    fn ports(&mut self, query: Value) -> Vec<u64> {
        let mut ports: Vec<u64> = self
            .hosts(query)
            .iter()
            .map(|host| host["port"].as_u64().unwrap())
            .collect();
        ports.sort_unstable();
        ports
    }

    fn concerns(&self, interest: &NacosInterest) -> bool {
        let subject = |change| NacosSubject::from_change(change, &self.http.registry.store);
        self.http
            .changes
            .iter()
            .filter_map(subject)
            .any(|subject| subject == interest.subject("default"))
    }
}

fn at(port: u16) -> Value {
    json!({"ip": "10.0.0.1", "port": port})
}

fn stock() -> Value {
    json!({"serviceName": "stock"})
}

#[test]
fn an_instance_is_found_as_it_was_registered() {
    let mut client = MessageSender::default();
    let instance = json!({"ip": "[::1]", "port": 80, "weight": 2.5, "clusterName": "east", "metadata": {"a": 1, "b": null}});
    assert_eq!(
        client.register("providers:demo.Api::", json!([instance])),
        0
    );
    let expected = json!({
        "instanceId": "[::1]#80#east#DEFAULT_GROUP@@providers:demo.Api::", "serviceName": "DEFAULT_GROUP@@providers:demo.Api::",
        "ip": "[::1]", "port": 80, "weight": 2.5, "healthy": true, "enabled": true, "ephemeral": true,
        "clusterName": "east", "metadata": {"a": "1"}, "instanceIdGenerator": "simple",
        "instanceHeartBeatInterval": 5_000, "instanceHeartBeatTimeOut": 15_000, "ipDeleteTimeout": 30_000,
    });
    assert_eq!(
        client.hosts(json!({"serviceName": "providers:demo.Api::"})),
        [expected]
    );
}

#[test]
fn an_instance_stays_out_of_service_when_its_client_connects_again() {
    let mut client = MessageSender::default();
    client.register("stock", json!([at(1)]));
    let find = "GET instances?appId=default&serviceName=stock&version=0%2B";
    let found = client.http.expect_ok(find, &Value::Null);
    let [service, id] =
        ["serviceId", "instanceId"].map(|id| found["instances"][0][id].as_str().unwrap());
    let set = |status| format!("PUT microservices/{service}/instances/{id}/status?value={status}");
    client.http.expect_ok(&set("OUTOFSERVICE"), &Value::Null);

    client.connection += 1;
    client.register("stock", json!([at(1), at(2)]));
    assert_eq!(client.ports(stock()), [2]);

    client.http.expect_ok(&set("UP"), &Value::Null);
    assert_eq!(client.ports(stock()), [1, 2]);
}

#[test]
fn responses_and_pushes_have_the_fields_of_their_classes() {
    let mut client = MessageSender::default();
    client.send("ConfigPublish", json!({"dataId": "k", "content": "a"}));
    for id in ["k", "absent"] {
        let response = client.send("ConfigQuery", json!({"dataId": id}));
        assert!(
            response["beta"] == false && response["lastModified"].is_i64(),
            "{response}"
        );
    }
    for (kind, action) in [
        ("Instance", "registerInstance"),
        ("Instance", "deregisterInstance"),
        ("BatchInstance", "batchRegisterInstance"),
    ] {
        assert_eq!(
            client.send(kind, json!({"serviceName": "s", "type": action}))["type"],
            action
        );
    }
    assert_eq!(
        client.send("ServiceQuery", stock())["serviceInfo"]["valid"],
        true
    );

    let name = NacosName::new(String::new(), String::new(), "k".to_owned()).unwrap();
    for (push, module) in [
        (NacosMessage::setup_ack(), "internal"),
        (NacosMessage::client_detection(), "internal"),
        (NacosMessage::config_changed(&name), "config"),
        (NacosMessage::service_changed(&name, b"{}"), "naming"),
    ] {
        let push: Value = serde_json::from_slice(&push.body).unwrap();
        assert!(
            push["headers"].is_object() && push["module"] == module,
            "{push}"
        );
    }
}

#[test]
fn a_query_chooses_by_namespace_group_cluster_and_health() {
    let mut client = MessageSender::default();
    let others = [
        json!({"healthy": false}),
        json!({"enabled": false}),
        json!({"clusterName": "east"}),
        json!({"weight": 0}),
    ];
    let others = others.into_iter().zip(2..).map(|(mut instance, port)| {
        instance["ip"] = "host".into();
        instance["port"] = port.into();
        instance
    });
    client.register("stock", others.chain([at(1)]).collect());
    for (field, value, ports) in [
        ("namespace", json!("public"), &[1, 2, 4, 5][..]),
        ("namespace", json!("test"), &[]),
        ("groupName", json!("other"), &[]),
        ("cluster", json!("west,east"), &[4]),
        ("healthyOnly", json!(true), &[1, 4, 5]),
    ] {
        assert_eq!(
            client.ports(json!({"serviceName": "stock", field: value})),
            ports,
            "{field} {value}"
        );
    }
}

#[test]
fn a_connection_replaces_and_removes_only_the_instances_that_it_registered_last() {
    let mut client = MessageSender::default();
    client.register("stock", json!([at(1), at(2)]));
    client.register("stock", json!([at(2), at(3)]));
    assert_eq!(client.ports(stock()), [2, 3]);
    client.connection = 1;
    client.register(
        "stock",
        json!([at(3), {"ip": "a", "port": 4, "metadata": {"after": "connection-0"}}]),
    );
    client.connection = 0;
    client.send(
        "Instance",
        json!({"serviceName": "stock", "type": "deregisterInstance"}),
    );
    assert_eq!(client.ports(stock()), [3, 4]);
}

#[test]
fn an_instance_ends_unless_its_node_renews_it() {
    let mut client = MessageSender::default();
    client.register("stock", json!([at(1)]));
    let rows = Draft::new(&client.http.registry.store, &|_| None, 0)
        .scan(&tenant_for_domain("default").all_instances());
    let row = rows.unwrap().remove(0);
    let leases = [["default".to_owned(), row.service_id, row.instance_id]];
    for (now, gone) in [(35, &[][..]), (70, &[]), (115, &leases)] {
        let (response, _) = client.http.registry.run(&crate::RegistryRequest {
            now,
            ..renewal_request(&leases)
        });
        assert_eq!(
            serde_json::from_slice::<Vec<LeaseName>>(&response.body).unwrap(),
            gone,
            "{now}"
        );
    }
}

#[test]
fn services_of_both_protocols_find_each_other_and_apps_call_those_that_speak_http() {
    let mut client = MessageSender::default();
    for (more, url) in [
        (json!({}), Some("http://a:1")),
        (json!({"secure": "true"}), Some("https://a:1")),
        (json!({"protocol": "dubbo"}), None),
        (
            json!({"dubbo.endpoints": r#"[{"port":1,"protocol":"tri"}]"#}),
            None,
        ),
        (
            json!({"dubbo.endpoints": r#"[{"port":2,"protocol":"tri"}]"#}),
            Some("http://a:1"),
        ),
    ] {
        client.register("stock", json!([{"ip": "a", "port": 1, "metadata": more}]));
        let draft = Draft::new(&client.http.registry.store, &|_| None, 0);
        let found = find_callable(
            &tenant_for_domain("default"),
            ["", "default", "stock"],
            ("shop", "web"),
            &draft,
        );
        let Ok(CallableService::Found(found)) = found else {
            panic!("{found:?}")
        };
        assert_eq!(found.first().map(|instance| &*instance.url), url, "{more}");
    }
    let found = client.http.expect_ok(
        "GET instances?appId=default&serviceName=stock&version=0+",
        &Value::Null,
    );
    assert_eq!(found["instances"][0]["endpoints"], json!(["rest://a:1"]));

    let id = client.http.create("stock", "2.0");
    let instance = json!({"instance": {"hostName": "b", "endpoints": ["highway://b:7", "rest://b:2?sslEnabled=true"]}});
    client
        .http
        .expect_ok(&format!("POST microservices/{id}/instances"), &instance);
    assert_eq!(client.ports(stock()), [1, 2]);
    assert_eq!(
        client.hosts(stock())[1]["metadata"],
        json!({"secure": "true"})
    );
}

#[test]
fn the_list_has_pages_of_the_services_with_instances() {
    let mut client = MessageSender::default();
    for name in ["c", "a", "b"] {
        client.register(name, json!([at(1)]));
    }
    client.register("empty", json!([]));
    for (page, size, names) in [
        (1, i64::MAX, json!(["a", "b", "c"])),
        (2, 2, json!(["c"])),
        (i64::MAX, 9, json!([])),
    ] {
        let listed = client.send("ServiceList", json!({"pageNo": page, "pageSize": size}));
        assert_eq!(
            [&listed["count"], &listed["serviceNames"]],
            [&json!(3), &names]
        );
    }
}

#[test]
fn a_configuration_is_a_value_of_kie() {
    let mut client = MessageSender::default();
    let name = json!({"dataId": "shop.yaml", "group": "web"});
    assert_eq!(client.code("ConfigQuery", name.clone()), 300);
    for content in ["long ".repeat(1_000), "a".to_owned()] {
        let body = json!({"dataId": "shop.yaml", "group": "web", "content": content, "additionMap": {"type": "yaml"}});
        assert_eq!(client.code("ConfigPublish", body), 0);
        assert_eq!(client.send("ConfigQuery", name.clone())["content"], content);
    }
    assert_eq!(
        client.code("ConfigQuery", json!({"dataId": "shop.yaml"})),
        300,
        "another group"
    );
    let value = client
        .http
        .expect_ok("GET /v1/default/kie/kv?label=group:web", &Value::Null)["data"][0]
        .take();
    assert_eq!(
        [&value["key"], &value["value"], &value["value_type"]],
        ["shop.yaml", "a", "yaml"]
    );
    let path = format!("/v1/default/kie/kv/{}", value["id"].as_str().unwrap());
    client
        .http
        .expect_ok(&format!("PUT {path}"), &json!({"status": "disabled"}));
    assert_eq!(client.code("ConfigQuery", name.clone()), 300);
    assert_eq!(client.code("ConfigRemove", name), 0);
    assert_eq!(
        client.http.send(&format!("GET {path}"), &Value::Null).0,
        404
    );
}

#[test]
fn digests_tell_what_has_changed_and_guard_a_publication() {
    let mut client = MessageSender::default();
    let publication = |content, md5| json!({"dataId": "k", "content": content, "casMd5": md5});
    assert_eq!(
        client.code("ConfigPublish", publication("a", "0")),
        0,
        "there is nothing to compare"
    );
    for (id, md5, changed) in [
        ("k", MD5, 0),
        ("k", "", 1),
        ("absent", "", 0),
        ("absent", MD5, 1),
    ] {
        let body = json!({"listen": true, "configListenContexts": [{"dataId": id, "md5": md5}]});
        assert_eq!(
            client.send("ConfigBatchListen", body)["changedConfigs"]
                .as_array()
                .unwrap()
                .len(),
            changed
        );
    }
    assert_eq!(
        ["b", "c"].map(|content| client.code("ConfigPublish", publication(content, MD5))),
        [0, 409]
    );
}

#[test]
fn a_change_concerns_the_subscribers_of_its_name() {
    let mut client = MessageSender::default();
    let name = NacosName::new("public".to_owned(), String::new(), "stock".to_owned()).unwrap();
    let interests = [
        NacosInterest::Service(name.clone(), String::new()),
        NacosInterest::Config(name),
    ];
    let concerned = |client: &MessageSender| {
        interests
            .each_ref()
            .map(|interest| client.concerns(interest))
    };
    for (service, port, expected) in [("stock", 1, true), ("stock", 2, true), ("other", 1, false)] {
        client.register(service, json!([at(port)]));
        assert_eq!(concerned(&client), [expected, false]);
    }
    let id = client.http.create("stock", "1.0.0");
    client.http.expect_ok(
        &format!("DELETE microservices/{id}?force=true"),
        &Value::Null,
    );
    assert_eq!(concerned(&client), [true, false]);
    for (tenant, expected) in [("", true), ("test", false)] {
        client.send(
            "ConfigPublish",
            json!({"dataId": "stock", "tenant": tenant, "content": "a"}),
        );
        assert_eq!(concerned(&client), [false, expected]);
    }
}

#[test]
fn what_is_not_supported_or_not_valid_is_refused_and_changes_nothing() {
    let mut client = MessageSender::default();
    let one = |instance: Value| json!({"serviceName": "s", "type": "registerInstance", "instance": instance});
    for (kind, body, why) in [
        (
            "Instance",
            one(json!({"ip": "a", "ephemeral": false})),
            "persistent",
        ),
        ("Instance", one(json!({"ip": "a/b?"})), "ip"),
        ("Instance", one(json!({"ip": "a", "port": 65_536})), "65536"),
        ("Instance", one(json!({"ip": "a", "weight": -1})), "weight"),
        (
            "Instance",
            one(json!({"ip": "a", "metadata": {"a": "x".repeat(40_000)}})),
            "metadata",
        ),
        (
            "Instance",
            json!({"serviceName": "SERVICECENTER", "type": "registerInstance"}),
            "registry itself",
        ),
        ("ServiceQuery", json!({"namespace": "a\nb"}), "namespace"),
        (
            "ConfigPublish",
            json!({"dataId": "k", "additionMap": {"betaIps": "10.0.0.1"}}),
            "betaIps",
        ),
        (
            "ConfigPublish",
            json!({"dataId": "k", "content": "x".repeat(200_000)}),
            "131072",
        ),
        (
            "ConfigRemove",
            json!({"dataId": "k", "tag": "gray"}),
            "does not support",
        ),
        (
            "ConfigBatchListen",
            json!({"configListenContexts": [{"tenant": "a"}, {"tenant": "b"}]}),
            "one namespace",
        ),
        ("LockOperation", json!({}), "does not support"),
    ] {
        let response = client.send(kind, body);
        assert!(
            response["message"]
                .as_str()
                .is_some_and(|message| message.contains(why)),
            "{why}: {response}"
        );
        assert!(client.http.changes.is_empty());
    }
    assert_eq!(
        client.http.send("GET /nacos/v1/cs/history", &Value::Null).0,
        501
    );
    assert_eq!(
        client.http.send("PUT ///leases", &json!([])).0,
        404,
        "no URL reaches the handlers"
    );
}

#[test]
fn an_account_has_the_same_rights_as_over_http() {
    let mut client = MessageSender::default();
    let log_in = |client: &mut MessageSender, name: &str, password: &str| {
        let line = format!("POST /nacos/v3/auth/user/login?username={name}");
        let (status, response) = client
            .http
            .send_text(&line, &format!("password={password}"));
        client.login.token = response["accessToken"]
            .as_str()
            .map(|token| token.parse().unwrap());
        status
    };
    assert_eq!(
        log_in(&mut client, "nacos", "nacos"),
        200,
        "accounts are off"
    );
    client.http.registry = MemoryRegistry::default().with_root(PASSWORD, 0);
    assert_eq!(client.code("ServiceQuery", stock()), 403);
    log_in(&mut client, "root", PASSWORD);
    assert_eq!(client.register("bank", json!([at(1)])), 0);
    client
        .http
        .headers
        .insert("x-auth-token", client.login.token.clone().unwrap());
    let resources = json!([{"type": "service", "labels": {"serviceName": "stock"}}]);
    client.http.expect_ok(
        "POST /v4/roles",
        &json!({"name": "stock", "perms": [{"resources": resources, "verbs": ["*"]}]}),
    );
    client.http.expect_ok(
        "POST /v4/accounts",
        &json!({"name": "shop", "password": PASSWORD, "roles": ["stock"]}),
    );

    log_in(&mut client, "shop", PASSWORD);
    assert_eq!(
        ["stock", "bank"].map(|name| client.register(name, json!([at(2)]))),
        [0, 403]
    );
    assert_eq!(
        client.send("ServiceList", json!({"pageSize": 9}))["serviceNames"],
        json!(["stock"])
    );
    for (kind, body) in [
        ("ServiceQuery", json!({"serviceName": "bank"})),
        (
            "ServiceQuery",
            json!({"serviceName": "stock", "namespace": "other"}),
        ),
        ("ConfigQuery", json!({"dataId": "k"})),
        ("ConfigPublish", json!({"dataId": "k"})),
        ("ConfigRemove", json!({"dataId": "k"})),
        ("ConfigBatchListen", json!({"listen": true})),
    ] {
        assert_eq!(client.code(kind, body), 403, "{kind}");
    }
    let only_create =
        json!([{"resources": [{"type": "service"}, {"type": "config"}], "verbs": ["create"]}]);
    client.http.expect_ok(
        "PUT /v4/roles/stock",
        &json!({"name": "stock", "perms": only_create}),
    );
    assert_eq!(client.register("stock", json!([at(2)])), 403);
    assert_eq!(
        ["a", "b"]
            .map(|text| client.code("ConfigPublish", json!({"dataId": "k", "content": text}))),
        [0, 403]
    );
    client
        .http
        .headers
        .insert("x-auth-token", client.login.token.clone().unwrap());
    assert_eq!(
        client
            .http
            .send(
                "POST /v1/default/kie/file?override=force",
                &json!({"data": []})
            )
            .0,
        403
    );
    assert_eq!(
        ["a", "b", "c", PASSWORD].map(|password| log_in(&mut client, "shop", password)),
        [401, 401, 401, 403]
    );
}

#[test]
fn an_app_uses_only_its_namespace_its_names_and_its_share() {
    let mut client = MessageSender::default();
    let app = |id: &str| {
        Some(SidecarCaller {
            namespace: "prod".to_owned(),
            app_id: id.to_owned(),
        })
    };
    client.http.app = app("shop");
    assert_eq!(client.register("stock", json!([at(1)])), 0);
    client.http.app = app("thief");
    assert_eq!(client.register("stock", json!([at(2)])), 403);
    assert_eq!(client.ports(stock()), [1]);
    assert_eq!(
        client.code(
            "ServiceQuery",
            json!({"serviceName": "stock", "namespace": "other"})
        ),
        403
    );
    let refused = (0..300)
        .position(|number| client.register(&format!("providers:{number}::"), json!([])) != 0);
    assert_eq!(refused, Some(256));
}

#[test]
fn a_service_without_instances_goes_after_a_day_unless_a_user_has_added_to_it() {
    let mut client = MessageSender::default();
    let [empty, tagged, _] =
        [("a", json!([])), ("b", json!([])), ("c", json!([at(1)]))].map(|(name, instances)| {
            client.register(name, instances);
            client.http.create(name, "1.0.0")
        });
    client.http.expect_ok(
        &format!("POST microservices/{tagged}/tags"),
        &json!({"tags": {"team": "shop"}}),
    );
    let mut idle = IdleVersions::default();
    let gone =
        [0, 24].map(|hours| idle.scan(&client.http.registry.store, 3, Duration::from_hours(hours)));
    assert_eq!(gone, [vec![], vec![(tenant_for_domain("default"), empty)]]);
}

#[test]
fn an_instance_keeps_its_connection_when_an_operator_replaces_its_properties() {
    let mut client = MessageSender::default();
    client.register("stock", json!([at(1)]));
    let found = client.http.expect_ok(
        "GET instances?appId=default&serviceName=stock&version=0+",
        &Value::Null,
    );
    let [service, id] =
        ["serviceId", "instanceId"].map(|name| found["instances"][0][name].as_str().unwrap());
    client.http.expect_ok(
        &format!("PUT microservices/{service}/instances/{id}/properties"),
        &json!({"properties": {}}),
    );
    client.send(
        "Instance",
        json!({"serviceName": "stock", "type": "deregisterInstance"}),
    );
    assert!(client.hosts(stock()).is_empty());
}

#[test]
fn a_large_message_is_not_read_on_a_worker_and_a_hostile_one_is_refused() {
    let message = |value: String| NacosMessage {
        kind: "HealthCheckRequest".to_owned(),
        body: format!(r#"{{"a":{value}}}"#).into(),
    };
    let wide = |count| message(format!("[{}[]]", "[],".repeat(count)));
    assert_eq!(
        WorkBudget::try_inline(|budget| wide(1).read(budget)),
        Some(Ok(NacosRequest::HealthCheck))
    );
    assert_eq!(
        WorkBudget::try_inline(|budget| wide(20_000).read(budget)),
        None
    );
    for hostile in [
        wide(600_000),
        message("[".repeat(100_000) + &"]".repeat(100_000)),
    ] {
        assert!(
            hostile
                .read(&WorkBudget::default())
                .is_err_and(|refusal| !refusal.is_transient())
        );
    }
}
