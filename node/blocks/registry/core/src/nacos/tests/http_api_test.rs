//! Requests of the HTTP API, on the same rows as the gRPC messages.

use super::*;
use crate::RegistryRequest;
use crate::v4::offline::{InstanceAvailability, mark_request};

const ADDRESS: &str = "serviceName=stock&ip=10.0.0.1&port=1";

impl MessageSender {
    /// Builds a request such as `GET v1/cs/configs`.
    fn http_request(&self, line: &str, form: &str) -> RegistryRequest {
        let (method, path) = line.split_once(' ').unwrap();
        let request = RegistryRequest::new(
            &method.parse().unwrap(),
            &format!("/nacos/{path}").parse().unwrap(),
            self.http.headers.clone(),
            form.to_owned().into(),
            self.http.now,
            0,
        );
        self.http.app.iter().fold(request, through_sidecar)
    }

    fn parse(&self, line: &str, form: &str) -> NacosHttpCall {
        let request = self.http_request(line, form);
        let endpoint = NacosEndpoint::find(&request).unwrap();
        endpoint.read(&request, &WorkBudget::default()).unwrap()
    }

    fn call(&mut self, line: &str, form: &str) -> (u16, String) {
        self.http.changes.clear();
        let request = self.http_request(line, form);
        let endpoint = NacosEndpoint::find(&request).unwrap();
        let result = endpoint
            .read(&request, &WorkBudget::default())
            .and_then(|call| {
                let (response, changes) = self.http.registry.run(&call.request(&request));
                self.http.changes = changes;
                if response.status != 200 {
                    return Err(response.into());
                }
                Ok(call.response(response.body, Default::default()))
            });

        let response = result.unwrap_or_else(|refusal| endpoint.refusal(refusal));
        (
            response.status.as_u16(),
            String::from_utf8(response.body.into()).unwrap(),
        )
    }

    fn text(&mut self, line: &str, form: &str) -> String {
        let (status, text) = self.call(line, form);
        assert_eq!(status, 200, "{line}: {text}");
        text
    }

    fn json(&mut self, line: &str, form: &str) -> Value {
        serde_json::from_str(&self.text(line, form)).unwrap()
    }

    fn count_hosts_at(&mut self, now: i64) -> usize {
        self.http.now = now;
        self.json("GET v1/ns/instance/list", ADDRESS)["hosts"]
            .as_array()
            .unwrap()
            .len()
    }
}

#[test]
fn both_protocols_share_their_configurations() {
    let mut client = MessageSender::default();
    let name = "dataId=k&group=web&tenant=test";
    assert_eq!(client.text("POST v1/cs/configs?content=a", name), "true");
    let query = json!({"dataId": "k", "group": "web", "tenant": "test"});
    assert_eq!(client.send("ConfigQuery", query)["content"], "a");

    client.http.headers.insert("casmd5", MD5.parse().unwrap());
    let form = format!("{name}&content=%C3%A4+%2B=1");
    assert_eq!(
        [(); 2].map(|()| client.call("POST v1/cs/configs", &form).0),
        [200, 409]
    );
    assert_eq!(client.text("GET v1/cs/configs", name), "ä +=1");
    assert_eq!(
        client.json("GET v2/cs/config?dataId=k&group=web&namespaceId=test", ""),
        json!({"code": 0, "message": "success", "data": "ä +=1"})
    );

    assert_eq!(client.text("DELETE v1/cs/configs", name), "true");
    assert_eq!(client.call("GET v1/cs/configs", name).0, 404);
}

#[test]
fn a_listener_learns_what_differs_and_waits_for_a_limited_time() {
    let mut client = MessageSender::default();
    let line = "POST v1/cs/configs/listener";
    client.text("POST v1/cs/configs", "dataId=k&group=g&content=a");
    for (configs, changed) in [
        (format!("k%02g%02{MD5}%01absent%02g%02%01"), ""),
        ("k%02g%02%01".to_owned(), "k%02g%01"),
        (format!("k%02g%02{MD5}%02test%01"), "k%02g%02test%01"),
    ] {
        assert_eq!(
            client.text(line, &format!("Listening-Configs={configs}")),
            changed
        );
    }

    for (header, value, millis) in [
        ("long-pulling-timeout", "30000", 29_500),
        ("long-pulling-timeout", "999999999", 120_000),
        ("long-pulling-timeout-no-hangup", "true", 0),
    ] {
        client.http.headers.insert(header, value.parse().unwrap());
        assert_eq!(
            client
                .parse(line, "Listening-Configs=k%02g%02%01")
                .wait
                .as_millis(),
            millis
        );
    }
}

#[test]
fn an_ephemeral_instance_lasts_while_it_sends_heartbeats() {
    let mut client = MessageSender::default();
    let beat = "PUT v1/ns/instance/beat";
    assert_eq!(client.text("POST v1/ns/instance", ADDRESS), "ok");
    client.http.now = 15;
    assert_eq!(client.json(beat, ADDRESS)["code"], 10_200);
    assert!(client.http.changes.is_empty());
    assert_eq!([30, 40].map(|now| client.count_hosts_at(now)), [1, 0]);
    assert_eq!(client.json(beat, ADDRESS)["code"], 20_404);

    let complete = json!({
        "serviceName": "DEFAULT_GROUP@@stock", "ip": "a", "port": "2",
        "metadata": {"preserved.heart.beat.timeout": "60000"},
    });
    assert_eq!(
        client.json(beat, &format!("beat={complete}"))["code"],
        10_200
    );
    assert_eq!([100, 110].map(|now| client.count_hosts_at(now)), [1, 0]);
}

#[test]
fn a_null_in_a_heartbeat_is_an_absent_field() {
    let mut client = MessageSender::default();
    client.text("POST v1/ns/instance", ADDRESS);

    let beat = json!({"cluster": null, "weight": null});
    client.text("PUT v1/ns/instance/beat", &format!("{ADDRESS}&beat={beat}"));
    assert_eq!(client.hosts(stock()).len(), 1);
}

#[test]
fn a_heartbeat_makes_only_an_ephemeral_instance_healthy() {
    for is_ephemeral in [true, false] {
        let mut client = MessageSender::default();
        let line = format!("POST v1/ns/instance?healthy=false&ephemeral={is_ephemeral}");
        client.text(&line, ADDRESS);
        client.text("PUT v1/ns/instance/beat", ADDRESS);
        assert_eq!(client.hosts(stock())[0]["healthy"], is_ephemeral);
    }
}

#[test]
fn readiness_can_be_checked_with_head() {
    let mut client = MessageSender::default();
    let request = client.http_request("HEAD v1/console/health/readiness", "");
    assert_eq!(client.http.registry.run(&request).0.status, 200);
}

#[test]
fn a_new_configuration_without_a_type_gets_that_of_its_name() {
    let mut client = MessageSender::default();
    for (id, given, stored) in [
        ("a.yml", "", "yaml"),
        ("b.yml", "text", "text"),
        ("b.yml", "", "text"),
    ] {
        client.text(
            "POST v1/cs/configs",
            &format!("dataId={id}&content=a&type={given}"),
        );
        let config = client.send("ConfigQuery", json!({"dataId": id}));
        assert_eq!(config["contentType"], stored, "{id}");
    }
}

#[test]
fn a_persistent_instance_never_expires_until_it_becomes_ephemeral() {
    let mut client = MessageSender::default();
    client.text("POST v1/ns/instance", ADDRESS);
    client.text("POST v1/ns/instance?ephemeral=False&metadata=null", ADDRESS);
    assert_eq!(client.count_hosts_at(1_000), 1);

    client.text("POST v1/ns/instance", ADDRESS);
    assert!(client.http.registry.leases.persistent().is_empty());
    assert_eq!([1_010, 1_030].map(|now| client.count_hosts_at(now)), [1, 0]);
}

#[test]
fn checks_change_the_health_of_a_persistent_instance_unless_it_is_disabled() {
    let mut client = MessageSender::default();
    let instance = json!({"ip": "10.0.0.1", "port": 1, "ephemeral": false});
    let message = |kind| json!({"serviceName": "stock", "type": kind, "instance": instance});
    assert_eq!(
        client.code("PersistentInstance", message("registerInstance")),
        0
    );
    let key = client.http.registry.leases.persistent().remove(0);
    let check_writes = |client: &mut MessageSender, is_healthy| {
        let registry = &mut client.http.registry;
        !registry
            .write(|draft| record_health(&key, is_healthy, draft).unwrap())
            .is_empty()
    };

    for (is_healthy, writes) in [(true, false), (false, true), (false, false), (true, true)] {
        assert_eq!(check_writes(&mut client, is_healthy), writes);
        assert_eq!(client.hosts(stock())[0]["healthy"], is_healthy);
    }
    client.text("PUT v1/ns/instance?enabled=false", ADDRESS);
    assert!(!check_writes(&mut client, true) && !check_writes(&mut client, false));

    assert_eq!(
        client.code("PersistentInstance", message("deregisterInstance")),
        0
    );
    assert_eq!(client.call("GET v1/ns/instance", ADDRESS).0, 404);
}

#[test]
fn a_script_changes_the_instance_of_a_connection_but_does_not_take_it_over() {
    let mut client = MessageSender::default();
    client.register(
        "stock",
        json!([{"ip": "10.0.0.1", "port": 1, "metadata": {"a": "1"}}]),
    );
    client.text("PUT v1/ns/instance?enabled=false&weight=3", ADDRESS);
    assert!(client.hosts(stock()).is_empty());

    client.text("PUT v1/ns/instance?enabled=true&metadata=b=2", ADDRESS);
    client.text("DELETE v1/ns/instance", ADDRESS);
    let found = client.json("GET v1/ns/instance/list?healthyOnly=true", ADDRESS);
    assert_eq!(found["name"], "DEFAULT_GROUP@@stock");
    assert_eq!(found["hosts"][0]["weight"], 3.0);
    assert_eq!(found["hosts"][0]["metadata"], json!({"a": "1", "b": "2"}));

    client.register("stock", json!([]));
    assert_eq!(client.call("PUT v1/ns/instance", ADDRESS).0, 404);
}

#[test]
fn an_update_disables_an_instance_until_it_ends() {
    let mut client = MessageSender::default();
    client.register("stock", json!([at(1)]));
    client.text("PUT v1/ns/instance?enabled=false", ADDRESS);
    client.text("PUT v1/ns/instance?weight=2", ADDRESS);

    client.connection += 1;
    client.register("stock", json!([at(1), at(2)]));
    assert_eq!(client.ports(stock()), [2]);

    client.register("stock", json!([at(2)]));
    client.register("stock", json!([at(1), at(2)]));
    assert_eq!(client.ports(stock()), [1, 2]);
}

#[test]
fn no_request_undoes_the_offline_mark_of_an_operator() {
    let mut client = MessageSender::default();
    client.text("POST v1/ns/instance", ADDRESS);
    let id = client.http.create("stock", "1.0.0");
    let mark = |state| mark_request(&tenant_for_domain("default"), &id, "10.0.0.1:1", state, 0);
    client
        .http
        .registry
        .run(&mark(InstanceAvailability::Offline));

    for (line, status) in [
        ("POST v1/ns/instance", 200),
        ("PUT v1/ns/instance/beat?beat=%7B%7D", 200),
        ("PUT v1/ns/instance?enabled=true", 400),
        ("PUT v1/ns/instance?weight=2", 200),
    ] {
        assert_eq!(client.call(line, ADDRESS).0, status, "{line}");
        assert!(client.hosts(stock()).is_empty(), "{line}");
    }

    client
        .http
        .registry
        .run(&mark(InstanceAvailability::Online));
    assert_eq!(client.hosts(stock())[0]["weight"], 2.0);
}

#[test]
fn a_created_service_stays_until_it_is_empty_and_deleted() {
    let mut client = MessageSender::default();
    client.text(
        "POST v1/ns/service?metadata=a=1&protectThreshold=0.0",
        ADDRESS,
    );
    assert_eq!(
        client.json("GET v1/ns/service/list", ""),
        json!({"count": 1, "doms": ["stock"]})
    );
    let mut idle = IdleVersions::default();
    for hours in [0, 24] {
        assert!(
            idle.scan(&client.http.registry.store, 3, Duration::from_hours(hours))
                .is_empty()
        );
    }
    client.text("PUT v1/ns/service?metadata=b=2", ADDRESS);
    assert_eq!(
        client.json("GET v1/ns/service", ADDRESS)["metadata"],
        json!({"b": "2"})
    );

    for (line, status) in [
        ("POST v1/ns/service", 400),
        ("POST v1/ns/instance", 200),
        ("DELETE v1/ns/service", 400),
        ("DELETE v1/ns/instance", 200),
        ("DELETE v1/ns/service", 200),
        ("GET v1/ns/service", 404),
    ] {
        assert_eq!(client.call(line, ADDRESS).0, status, "{line}");
    }
}

#[test]
fn an_invalid_or_unsupported_request_changes_nothing() {
    let mut client = MessageSender::default();
    client.text("POST v1/cs/configs", "dataId=k&content=a");
    let too_many = format!("Listening-Configs={}", "k%02g%02%01".repeat(3_001));
    for (line, form, reason) in [
        ("DELETE v1/cs/configs", "dataId=k&beta=true", "beta"),
        ("POST v1/cs/configs", "dataId=k", "content"),
        (
            "POST v1/cs/configs?dataId=k",
            "--b\r\nContent-Disposition: form-data; name=content\r\n\r\nx&content=y\r\n--b--",
            "multipart",
        ),
        ("POST v1/cs/configs?content=%C4%E3", "dataId=k", "UTF-8"),
        ("POST v1/cs/configs", "dataId=k&content=%E4", "UTF-8"),
        (
            "POST v1/cs/configs",
            "dataId=k&content=b&betaIps=a",
            "betaIps",
        ),
        ("POST v1/cs/configs/listener", "Listening-Configs=k", "form"),
        ("POST v1/cs/configs/listener", &too_many, "3000"),
        ("POST v1/ns/instance?port=65536", ADDRESS, "port"),
        ("POST v1/ns/instance?weight=NaN", ADDRESS, "weight"),
        ("POST v2/ns/instance?metadata=a", ADDRESS, "metadata"),
        (
            "POST v1/ns/service?protectThreshold=0.5",
            ADDRESS,
            "protect",
        ),
    ] {
        let (status, text) = client.call(line, form);
        assert!(status >= 400 && text.contains(reason), "{reason}: {text}");
        assert!(client.http.changes.is_empty());
    }
}

#[test]
fn every_endpoint_needs_the_permission_for_its_service_and_its_verb() {
    let mut client = MessageSender::default();
    client.http.registry = MemoryRegistry::default().with_root(PASSWORD, 0);
    let log_in = |client: &mut MessageSender, name| {
        let line = format!("POST /nacos/v1/auth/login?username={name}&password={PASSWORD}");
        let response = client.http.expect_ok(&line, &Value::Null);
        response["accessToken"].as_str().unwrap().to_owned()
    };
    let root = log_in(&mut client, "root");
    client
        .http
        .headers
        .insert("x-auth-token", root.parse().unwrap());
    let resources =
        json!([{"type": "service", "labels": {"serviceName": "stock"}}, {"type": "config"}]);
    let role = |verbs: &[&str]| json!({"name": "stock", "perms": [{"resources": resources, "verbs": verbs}]});
    client.http.expect_ok("POST /v4/roles", &role(&["get"]));
    let account = json!({"name": "shop", "password": PASSWORD, "roles": ["stock"]});
    client.http.expect_ok("POST /v4/accounts", &account);
    let anonymous = format!("{ADDRESS}&dataId=k&content=a&Listening-Configs=k%02g%02%01");
    let form = format!("{anonymous}&accessToken={}", log_in(&mut client, "shop"));

    for (line, needed) in [
        ("POST v1/cs/configs", &["create"][..]),
        ("GET v1/cs/configs", &["get"]),
        ("POST v1/cs/configs/listener", &["get"]),
        ("DELETE v1/cs/configs", &["delete"]),
        ("POST v1/ns/service", &["create"]),
        ("PUT v1/ns/service", &["update"]),
        ("GET v1/ns/service", &["get"]),
        ("POST v1/ns/instance", &["create", "update"]),
        ("PUT v1/ns/instance/beat", &["create", "update"]),
        ("PUT v1/ns/instance", &["update"]),
        ("GET v1/ns/instance", &["get"]),
        ("GET v1/ns/instance/list", &["get"]),
        ("DELETE v1/ns/instance", &["delete"]),
        ("DELETE v1/ns/service", &["delete"]),
    ] {
        assert_eq!(client.call(line, &anonymous).0, 403, "{line}");
        for missing in needed {
            let mut verbs = vec!["get", "create", "update", "delete"];
            verbs.retain(|verb| verb != missing);
            client.http.expect_ok("PUT /v4/roles/stock", &role(&verbs));
            assert_eq!(client.call(line, &form).0, 403, "{line} without {missing}");
        }

        client.http.expect_ok("PUT /v4/roles/stock", &role(needed));
        let other = "serviceName=bank&tenant=other&Listening-Configs=k%02g%02%02other%01";
        assert_eq!(
            client.call(&format!("{line}?{other}"), &form).0,
            403,
            "{line}"
        );
        client.text(line, &form);
    }
}

#[test]
fn a_request_keeps_the_limits_of_its_app_and_of_its_port() {
    let mut client = MessageSender::default();
    for (app_id, line, status) in [
        ("shop", "POST v1/ns/instance", 200),
        ("shop", "GET v1/ns/instance/list?namespaceId=other", 403),
        ("other", "PUT v1/ns/instance/beat", 403),
        ("other", "PUT v1/ns/service", 403),
        ("other", "DELETE v1/ns/instance", 403),
    ] {
        client.http.app = Some(SidecarCaller {
            namespace: "prod".to_owned(),
            app_id: app_id.to_owned(),
        });
        assert_eq!(client.call(line, ADDRESS).0, status, "{line}");
    }

    client
        .http
        .headers
        .insert(crate::request::ENGINE_PORT, 1.into());
    assert!(NacosEndpoint::find(&client.http_request("GET v1/cs/configs", "")).is_none());
}

#[test]
fn the_cache_of_logins_allows_no_second_guess() {
    let client = MessageSender::default();
    let [right, wrong] = ["right", "wrong"].map(|password| {
        let form = format!("dataId=k&username=shop&password={password}");
        client
            .parse("GET v1/cs/configs", &form)
            .credentials
            .unwrap()
    });
    let mut cache = NacosLoginCache::default();
    cache.insert(&right, br#"{"accessToken":"token"}"#);
    assert_eq!(
        [&right, &wrong, &right].map(|guess| cache.token(guess).is_some()),
        [true, false, false]
    );
}

#[test]
fn only_publications_and_listeners_of_version_1_may_have_their_token_in_a_large_form() {
    let mut client = MessageSender::default();
    client.http.registry = MemoryRegistry::default().with_root(PASSWORD, 0);

    for (line, expected) in [
        ("POST v1/cs/configs", true),
        ("POST v1/cs/configs/listener", true),
        ("POST v2/cs/config", false),
        ("DELETE v1/cs/configs", false),
        ("POST v1/ns/instance", false),
    ] {
        let head = client.http_request(line, "");
        let endpoint = NacosEndpoint::find(&head).unwrap();
        assert_eq!(endpoint.may_have_token_in_large_form(), expected, "{line}");

        let login = crate::check_login(&head, &client.http.registry.settings);
        assert!(login.is_err(), "{line}");
    }
}
