//! An account tries to get beyond its services, its domains and its password.

use http::header::HeaderValue;
use serde_json::{Value, json};

use super::{AccountClient, PASSWORD};
use crate::accounts::decides_access;
use crate::accounts::root_password::{RootPasswordError, reset_request, reset_result};
use crate::applications::Application;
use crate::memory::MemoryRegistry;
use crate::tenant::Tenant;
use crate::v4::center::registry_tenant;
use crate::v4::rows::VersionKey;
use crate::v4::services::derive_id;

const REGISTRY: &str = "/v4/default/registry";
const LIST: &str = "GET /v4/default/registry/microservices";
const CREATE: &str = "POST /v4/default/registry/microservices";
const OTHER_PASSWORD: &str = "Pwd0000_2";
const REFUSED: &str = "403205";

impl AccountClient {
    /// Creates the account `team` with these permissions and logs in. Returns the token of before.
    fn become_team(&mut self, perms: Value) -> String {
        assert_eq!(
            self.code("POST /v4/roles", json!({"name": "team", "perms": perms})),
            ""
        );
        self.create_account("team", "team");
        let before = self.token.clone();
        self.log_in("team");
        before
    }

    /// Sends the request with one more header. Returns the status and the body.
    fn with_header(
        &mut self,
        (name, value): (&'static str, &str),
        line: &str,
        body: Value,
    ) -> (u16, Value) {
        let mut request = self.request(line, &body);
        request
            .headers
            .insert(name, HeaderValue::from_str(value).expect("a header"));
        let (response, _) = self.registry.run(&request);
        (
            response.status.as_u16(),
            serde_json::from_slice(&response.body).unwrap_or(Value::Null),
        )
    }

    fn create_in_domain(&mut self, domain: &str) {
        let body = json!({"service": {"serviceName": "pay"}});
        assert_eq!(
            self.with_header(("x-domain-name", domain), CREATE, body).0,
            200
        );
    }

    /// Those of the domains `default`, `a` and `b` that the account can use.
    fn usable_domains(&mut self) -> Vec<&'static str> {
        let is_usable = |domain: &&str| {
            self.with_header(("x-domain-name", domain), LIST, Value::Null)
                .0
                == 200
        };
        ["default", "a", "b"]
            .into_iter()
            .filter(is_usable)
            .collect()
    }
}

fn permission(labels: Value, verb: &str) -> Value {
    json!({"resources": [{"type": "service", "labels": labels}], "verbs": [verb]})
}

fn team_services() -> Value {
    permission(json!({"appId": "default", "serviceName": "team-*"}), "*")
}

fn with_instance(service: Value) -> Value {
    json!({"service": service, "instances": [{"hostName": "team", "endpoints": ["rest://team:1"]}]})
}

#[test]
fn an_account_gets_no_calls_of_another_service_by_an_alias() {
    let mut client = AccountClient::root();
    let pay = client.create_service(json!({"serviceName": "pay", "alias": "default:pay"}));
    client.create_service(json!({"serviceName": "bill", "alias": "team-bill"}));
    let root = client.become_team(json!([permission(json!({"serviceName": "team-*"}), "*")]));
    for service in [
        json!({"serviceName": "team-x", "alias": "default:pay"}),
        json!({"serviceName": "team-x", "ALIAS": "default:pay", "version": null, "appId": ""}),
        json!({"serviceName": "team-x", "alias": "default:pay", "serviceId": pay}),
        json!({"serviceName": "team-x", "alias": "default:pay", "version": "2.0.0"}),
        json!({"serviceName": "team-x", "alias": "pay"}),
        json!({"serviceName": "team-x", "alias": "later"}),
        json!({"serviceName": "team-x", "alias": "default:later"}),
        json!({"serviceName": "team-x", "alias": "team-a:pay", "appId": "team-a"}),
        json!({"serviceName": "team-x", "alias": "SERVICECENTER"}),
        json!({"serviceName": "team-x", "alias": "team-bill"}),
        json!({"serviceName": "team-x", "alias": "team-bill", "version": "2.0.0"}),
        json!({"serviceName": "team-bill"}),
    ] {
        for line in [CREATE, "POST /registry/v3/microservices"] {
            assert_eq!(
                client.code(line, with_instance(service.clone())),
                REFUSED,
                "{line} {service}"
            );
        }
    }
    client.token = root;
    let found = client.call(
        &format!("GET {REGISTRY}/instances?appId=default&serviceName=default:pay"),
        Value::Null,
    );
    assert_eq!(found, json!({}));
}

#[test]
fn an_account_registers_its_own_services_as_the_chassis_do() {
    let mut client = AccountClient::root();
    client.create_service(json!({"serviceName": "team-old", "alias": "given"}));
    client.become_team(json!([team_services()]));
    let exists =
        format!("GET {REGISTRY}/existence?type=microservice&appId=default&version=1&serviceName=");
    assert_eq!(
        client.code(&format!("{exists}default:team-x"), Value::Null),
        "400012"
    );
    for service in [
        json!({"serviceName": "team-x", "alias": "default:team-x"}),
        json!({"serviceName": "team-x", "alias": "default:team-x"}),
        json!({"serviceName": "team-x", "alias": "default:team-x", "version": "2.0.0"}),
        json!({"serviceName": "team-y", "alias": "team-why", "serviceId": "my-id"}),
        json!({"serviceName": "team-old", "alias": "given", "version": "2.0.0"}),
    ] {
        assert_eq!(
            client.code(CREATE, with_instance(service.clone())),
            "",
            "{service}"
        );
    }
}

#[test]
fn an_account_cannot_take_the_id_that_another_service_will_get() {
    let mut client = AccountClient::root();
    client.become_team(json!([team_services()]));
    for (name, code) in [("pay", REFUSED), ("team-x", "")] {
        let id = derive_id(
            &registry_tenant(),
            VersionKey {
                environment: "",
                app_id: "default",
                name,
                version: "0.0.1",
            },
        );
        assert_eq!(
            client.code(
                CREATE,
                json!({"service": {"serviceName": "team-x", "serviceId": id}})
            ),
            code,
            "{name}"
        );
    }
}

#[test]
fn an_account_of_one_environment_cannot_create_a_service_that_all_environments_find() {
    let mut client = AccountClient::root();
    client
        .registry
        .settings
        .shared_services
        .insert("config".to_owned());
    client.become_team(json!([permission(json!({"environment": "testing"}), "*")]));
    for (name, alias, code) in [
        ("SERVICECENTER", "", REFUSED),
        ("x", "SERVICECENTER", REFUSED),
        ("config", "", REFUSED),
        ("x", "y", ""),
    ] {
        let service = json!({"serviceName": name, "alias": alias, "environment": "testing"});
        assert_eq!(
            client.code(CREATE, json!({"service": service})),
            code,
            "{service}"
        );
    }
}

#[test]
fn an_account_changes_no_part_of_a_service_that_it_may_only_read() {
    let mut client = AccountClient::root();
    let pay = client.create_service(json!({"serviceName": "pay"}));
    let root = client.become_team(json!([team_services(), permission(json!({}), "get")]));
    let own = client.create_service(json!({"serviceName": "team-x"}));
    for api in [REGISTRY, "/registry/v3"] {
        for (verbs, part) in [
            ("DELETE", ""),
            ("PUT", "/properties"),
            ("POST", "/instances"),
            ("DELETE", "/instances/a"),
            ("PUT", "/instances/a/status"),
            ("PUT", "/instances/a/properties"),
            ("GET PUT", "/instances/a/heartbeat"),
            ("POST", "/schemas"),
            ("PUT DELETE", "/schemas/a"),
            ("POST", "/tags"),
            ("PUT DELETE", "/tags/a"),
            ("POST", "/rules"),
            ("PUT DELETE", "/rules/a"),
        ] {
            for line in verbs
                .split(' ')
                .map(|verb| format!("{verb} {api}/microservices/{pay}{part}"))
            {
                assert_eq!(client.code(&line, json!({})), REFUSED, "{line}");
            }
        }
    }
    let instance = json!({"instance": {"serviceId": pay, "hostName": "team"}});
    assert_eq!(
        client.code(
            &format!("POST {REGISTRY}/microservices/{own}/instances"),
            instance
        ),
        ""
    );
    for (consumer, name) in [(&pay, "team-x"), (&own, "pay")] {
        let find = format!("GET {REGISTRY}/instances?appId=default&serviceName={name}");
        assert_eq!(
            client
                .with_header(("x-consumerid", consumer), &find, Value::Null)
                .0,
            200
        );
    }
    client.token = root;
    let mut get = |id: &str, part: &str| {
        client.call(
            &format!("GET {REGISTRY}/microservices/{id}/{part}"),
            Value::Null,
        )
    };
    assert_eq!(
        (get(&pay, "instances"), get(&pay, "providers")),
        (json!({}), json!({}))
    );
    assert_eq!(get(&own, "providers")["providers"][0]["serviceName"], "pay");
}

#[test]
fn dependencies_are_checked_with_their_defaults_and_their_providers() {
    let mut client = AccountClient::root();
    for name in ["pay", "team-x"] {
        client.create_service(json!({"serviceName": name}));
    }
    client.become_team(json!([
        team_services(),
        permission(json!({"serviceName": "pay"}), "get")
    ]));
    for (consumer, provider, code) in [
        ("team-x", "pay", ""),
        ("team-x", "bill", REFUSED),
        ("pay", "team-x", REFUSED),
    ] {
        let consumer = json!({"serviceName": consumer, "version": "0.0.1"});
        let body = json!({"dependencies": [{"consumer": consumer, "providers": [{"serviceName": provider}]}]});
        for verb in ["POST", "PUT"] {
            assert_eq!(
                client.code(&format!("{verb} {REGISTRY}/dependencies"), body.clone()),
                code,
                "{verb} {body}"
            );
        }
    }
}

#[test]
fn a_new_password_ends_the_tokens_of_its_account_only() {
    let mut client = AccountClient::root();
    let root = client.become_team(json!([team_services()]));
    let change = json!({"currentPassword": PASSWORD, "password": OTHER_PASSWORD});
    assert_eq!(client.code("POST /v4/accounts/team/password", change), "");
    assert_eq!(client.code(LIST, Value::Null), "401205");
    let second = client.call(
        "POST /v4/token",
        json!({"name": "team", "password": OTHER_PASSWORD}),
    );
    let second = second["token"].as_str().unwrap();
    let first = std::mem::replace(&mut client.token, second.to_owned());
    assert_eq!(client.code(LIST, Value::Null), "");
    client.token = root;
    assert_eq!(
        client.code(
            "POST /v4/accounts/team/password",
            json!({"password": PASSWORD})
        ),
        ""
    );
    for token in [&first, second] {
        token.clone_into(&mut client.token);
        assert_eq!(
            client.code(LIST, Value::Null),
            "401205",
            "the first password does not bring its tokens back"
        );
    }
}

#[test]
fn a_token_is_not_valid_for_a_later_account_with_the_same_name_and_id() {
    let mut client = AccountClient::root();
    let account = json!({"id": "1", "name": "a", "password": PASSWORD, "roles": ["developer"]});
    assert_eq!(client.code("POST /v4/accounts", account.clone()), "");
    let root = client.token.clone();
    client.log_in("a");
    let old = std::mem::replace(&mut client.token, root);
    assert_eq!(client.code("DELETE /v4/accounts/a", Value::Null), "");
    assert_eq!(client.code("POST /v4/accounts", account), "");
    client.token = old;
    assert_eq!(client.code(LIST, Value::Null), "401205");
}

#[test]
fn an_account_uses_only_its_domains_in_every_api() {
    let mut client = AccountClient::root();
    let engines = "/v2/p/enginemgr/engines";
    let engine = client.call(&format!("POST {engines}"), json!({"name": "other"}))["id"].take();
    let engine = format!("{engines}/{}", engine.as_str().unwrap());
    for domain in ["default", "a", "other"] {
        client.create_in_domain(domain);
    }
    let account = json!({"name": "a", "password": PASSWORD, "roles": ["developer"], "domains": ["default", "a"]});
    assert_eq!(client.code("POST /v4/accounts", account), "");
    client.log_in("a");
    for (header, line) in [
        ("x-domain-name", LIST),
        ("x-domain-name", "GET /v4/project/registry/microservices"),
        ("x-domain-name", "GET /v4/default/govern/apps"),
        ("x-domain-name", "GET /registry/v3/microservices"),
        ("x-tenant-name", "GET /registry/v3/microservices"),
        ("x-domain-name", "GET /v1/project/kie/kv"),
        ("x-domain-name", "GET /v1/project/gov/display"),
    ] {
        for (domain, status) in [("a", 200), ("other", 403), ("A", 403), ("*", 403)] {
            assert_eq!(
                client.with_header((header, domain), line, Value::Null).0,
                status,
                "{line} {header} {domain}"
            );
        }
    }
    let catalogue = "GET /pop/v1/sam/service/listAppServices";
    let other = Application::new(
        &Tenant {
            domain: "other".to_owned(),
            ..registry_tenant()
        },
        "default",
    )
    .app_id();
    for (line, body, status) in [
        (format!("{catalogue}?NamespaceId=a"), Value::Null, 200),
        (
            format!("{catalogue}?NamespaceId=other:default"),
            Value::Null,
            403,
        ),
        (format!("{catalogue}?AppId={other}"), Value::Null, 403),
        (format!("GET {engine}"), Value::Null, 403),
        (format!("GET {engine}/jobs"), Value::Null, 403),
        (format!("DELETE {engine}"), Value::Null, 403),
        (format!("POST {engines}"), json!({"name": "third"}), 403),
    ] {
        assert_eq!(
            client.with_header(("x-domain-name", "a"), &line, body).0,
            status,
            "{line}"
        );
    }
    assert_eq!(
        client.call(&format!("GET {engines}"), Value::Null)["total"],
        1
    );
    let dump = client.call("GET /v4/default/admin/dump?options=cache", Value::Null);
    assert_eq!(dump["cache"]["services"].as_array().map(Vec::len), Some(2));
}

#[test]
fn an_account_has_the_domain_of_its_creation_until_an_administrator_changes_it() {
    let mut client = AccountClient::root();
    assert_eq!(client.usable_domains(), ["default", "a", "b"]);
    let manage = json!({"resources": [{"type": "account"}, {"type": "role"}, {"type": "service"}], "verbs": ["*"]});
    assert_eq!(
        client.code(
            "POST /v4/roles",
            json!({"name": "manage", "perms": [manage]})
        ),
        ""
    );
    let account = json!({"name": "a", "password": PASSWORD, "roles": ["manage"]});
    assert_eq!(
        client
            .with_header(("x-domain-name", "a"), "POST /v4/accounts", account)
            .0,
        200
    );
    let root = client.token.clone();
    client.log_in("a");
    let own = client.token.clone();
    for (change, code, domains) in [
        (json!({"status": "active"}), "", &["a"][..]),
        (json!({"domains": ["default", "b"]}), "", &["default", "b"]),
        (json!({"domains": [""]}), "400001", &["default", "b"]),
        (
            json!({"roles": ["admin"], "domains": ["a"]}),
            "400001",
            &["default", "b"],
        ),
        (json!({"roles": ["admin"]}), "", &["default", "a", "b"]),
        (json!({"roles": ["manage"]}), "", &["default", "b"]),
        (json!({"domains": ["*"]}), "", &["default", "a", "b"]),
    ] {
        client.token.clone_from(&root);
        assert_eq!(
            client.code("PUT /v4/accounts/a", change.clone()),
            code,
            "{change}"
        );
        client.token.clone_from(&own);
        assert_eq!(client.usable_domains(), domains, "{change}");
        for line in ["GET /v4/accounts", "GET /v4/roles"] {
            let status = client
                .with_header(("x-domain-name", domains[0]), line, Value::Null)
                .0;
            assert_eq!(
                status == 200,
                domains.len() == 3,
                "only an account with all domains manages: {change}"
            );
        }
    }
}

#[test]
fn a_reset_gives_root_a_password_ends_its_tokens_and_lifts_only_its_locks() {
    let mut client = AccountClient::root();
    for name in ["root", "root2"].repeat(3) {
        assert_eq!(
            client.code("POST /v4/token", json!({"name": name, "password": "wrong"})),
            "401202"
        );
    }
    let from_client = client.request("PUT /internal/root-password", &json!(OTHER_PASSWORD));
    assert_eq!(client.registry.run(&from_client).0.status, 404);
    assert!(matches!(
        reset_request("weak", 0),
        Err(RootPasswordError::Weak(_))
    ));
    let reset = reset_request(OTHER_PASSWORD, 0).unwrap();
    assert_eq!(
        reset_result(&MemoryRegistry::default().run(&reset).0),
        Err(RootPasswordError::NoRoot)
    );

    let (response, changes) = client.registry.run(&reset);
    assert_eq!(reset_result(&response), Ok(()));
    assert!(
        changes.iter().any(|change| decides_access(&change.key)),
        "websockets check their callers again"
    );
    assert_eq!(client.code(LIST, Value::Null), "401205");
    for (name, password, code) in [
        ("root", PASSWORD, "401202"),
        ("root", OTHER_PASSWORD, ""),
        ("root2", "", "403201"),
    ] {
        assert_eq!(
            client.code(
                "POST /v4/token",
                json!({"name": name, "password": password})
            ),
            code,
            "{name}"
        );
    }
}
