//! Whole requests with accounts on.

use bytes::Bytes;
use callboard_jwt::SignedToken;
use callboard_machine::registry::{self, RegistryCommand, RegistryResponse};
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use http::{Method, Uri};
use serde_json::{Value, json};

use super::ROOT;
use super::access::authorize;
use super::scope::AccessScope;
use crate::call::Call;
use crate::caller::CallerAccess;
use crate::dispatch::handle;
use crate::draft::{Draft, LargeRow};
use crate::memory::MemoryRegistry;
use crate::request::RegistryRequest;
use crate::response::Failure;
use crate::tenant::Tenant;

mod access_keys_test;
mod limits_test;

const PASSWORD: &str = "Pwd0000_1";

struct AccountClient {
    registry: MemoryRegistry,
    token: String,
    address: &'static str,
    now: i64,
}

impl AccountClient {
    /// With root's token.
    fn root() -> Self {
        let registry = MemoryRegistry::default().with_root(PASSWORD, 0);
        let mut client = Self {
            registry,
            token: String::new(),
            address: "1",
            now: 0,
        };
        client.log_in("root");
        client
    }

    fn request(&self, line: &str, body: &Value) -> RegistryRequest {
        let (method, uri) = line.split_once(' ').expect("a method and a path");
        let token = HeaderValue::from_str(&format!("Bearer {}", self.token)).expect("a token");
        let headers = HeaderMap::from_iter([(AUTHORIZATION, token)]);
        let (method, uri): (Method, Uri) = (
            method.parse().expect("a method"),
            uri.parse().expect("a path"),
        );
        // Each request needs another seed, so that it draws other ids.
        let seed = self.registry.store.index();
        let request = RegistryRequest::new(
            &method,
            &uri,
            headers,
            body.to_string().into(),
            self.now,
            seed,
        );
        RegistryRequest {
            client: self.address.to_owned(),
            ..request
        }
    }

    fn call(&mut self, line: &str, body: Value) -> Value {
        let (response, _) = self.registry.run(&self.request(line, &body));
        serde_json::from_slice(&response.body).unwrap_or(Value::Null)
    }

    /// The error code, or an empty text.
    fn code(&mut self, line: &str, body: Value) -> String {
        self.call(line, body)["errorCode"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    fn log_in(&mut self, name: &str) {
        let response = self.call(
            "POST /v4/token",
            json!({"name": name, "password": PASSWORD}),
        );
        self.token = response["token"].as_str().expect("a token").to_owned();
    }

    fn create_account(&mut self, name: &str, role: &str) {
        assert_eq!(
            self.code(
                "POST /v4/accounts",
                json!({"name": name, "password": PASSWORD, "roles": [role]})
            ),
            ""
        );
    }

    fn create_service(&mut self, service: Value) -> String {
        let response = self.call(
            "POST /v4/default/registry/microservices",
            json!({"service": service}),
        );
        response["serviceId"]
            .as_str()
            .expect("a service")
            .to_owned()
    }

    /// What the check before the handler says: the error code, or an empty text.
    fn checked(&self, line: &str, body: &Value, consumer: &str) -> String {
        let mut request = self.request(line, body);
        request.headers.insert(
            "x-consumerid",
            HeaderValue::from_str(consumer).expect("an id"),
        );
        let tenant = Tenant {
            domain: "default".to_owned(),
            project: "default".to_owned(),
        };
        let path = request.path.iter().skip(3).map(String::as_str).collect();
        let call = Call {
            request: &request,
            settings: &self.registry.settings,
            tenant,
            path,
            access: CallerAccess::default(),
        };
        match authorize(&call, &Draft::new(&self.registry.store, &no_large_rows, 0)) {
            Ok(_) => String::new(),
            Err(Failure::Response(response)) => {
                let error: Value = serde_json::from_slice(&response.body).expect("an error");
                error["errorCode"].as_str().expect("a code").to_owned()
            }
            Err(failure) => panic!("{failure:?}"),
        }
    }
}

fn no_large_rows(_: &Bytes) -> Option<LargeRow> {
    Some(LargeRow::Absent)
}

#[test]
fn without_accounts_there_is_no_token_and_no_check() {
    let mut client = AccountClient {
        registry: MemoryRegistry::default(),
        token: String::new(),
        address: "1",
        now: 0,
    };
    let request = client.request("POST /v4/token", &json!({}));
    assert_eq!(client.registry.run(&request).0.status, 404);
    assert_eq!(
        client.call("GET /v4/default/registry/microservices", Value::Null),
        json!({})
    );
}

#[test]
fn guessing_locks_the_name_for_the_client_alone() {
    let mut client = AccountClient::root();
    let wrong = json!({"name": "root", "password": "Pwd0000_2"});
    let right = json!({"name": "root", "password": PASSWORD});
    for code in ["401202", "401202"] {
        assert_eq!(client.code("POST /v4/token", wrong.clone()), code);
    }
    let change = json!({"currentPassword": "Pwd0000_2", "password": "Pwd0000_3"});
    assert_eq!(
        client.code(&format!("POST /v4/accounts/{ROOT}/password"), change),
        "401207",
        "it counts, too"
    );
    assert_eq!(client.code("POST /v4/token", right.clone()), "403201");
    let locks =
        json!({"total": 1, "data": [{"key": "root::1", "status": "banned", "releaseAt": 900}]});
    assert_eq!(client.call("GET /v4/account-locks", Value::Null), locks);
    client.address = "2";
    assert_eq!(client.code("POST /v4/token", right.clone()), "");
    (client.address, client.now) = ("1", 900);
    assert_eq!(client.code("POST /v4/token", right), "");
}

#[test]
fn an_unknown_name_is_locked_like_an_account_and_an_overlong_password_is_not_counted() {
    let mut client = AccountClient::root();
    for (name, password, last_code) in [
        ("nobody", PASSWORD.to_owned(), "403201"),
        (ROOT, "x".repeat(33), "401202"),
    ] {
        let login = json!({"name": name, "password": password});
        let codes = [(); 4].map(|()| client.code("POST /v4/token", login.clone()));
        assert_eq!(codes, ["401202", "401202", "401202", last_code], "{name}");
    }
}

#[test]
fn a_token_ends_with_its_time_and_its_account() {
    let mut client = AccountClient::root();
    let root = client.token.clone();
    client.create_account("a", "developer");
    client.log_in("a");
    let own = client.token.clone();
    let list = "GET /v4/default/registry/microservices";
    assert_eq!(client.code(list, Value::Null), "");
    client.now = 12 * 3600 + 1;
    assert_eq!(client.code(list, Value::Null), "401205");
    client.now = 0;

    client.token.clone_from(&root);
    assert_eq!(
        client.code("PUT /v4/accounts/a", json!({"status": "inactive"})),
        ""
    );
    client.token.clone_from(&own);
    assert_eq!(client.code(list, Value::Null), "403201");
    assert_eq!(
        client.code("POST /v4/token", json!({"name": "a", "password": PASSWORD})),
        "403201"
    );

    client.token = root;
    assert_eq!(client.code("DELETE /v4/accounts/a", Value::Null), "");
    let root = std::mem::replace(&mut client.token, own.clone());
    assert_eq!(client.code(list, Value::Null), "401206");
    client.token = root;
    client.create_account("a", "developer");
    client.token = own;
    assert_eq!(
        client.code(list, Value::Null),
        "401206",
        "the account is another one"
    );
}

#[test]
fn built_in_and_own_accounts_stay() {
    let mut client = AccountClient::root();
    client.create_account("a", "admin");
    client.log_in("a");
    for (line, code) in [
        ("DELETE /v4/accounts/root", "403202"),
        ("DELETE /v4/accounts/a", "403204"),
        ("DELETE /v4/accounts/b", "400200"),
        ("DELETE /v4/roles/admin", "403203"),
        ("DELETE /v4/roles/b", "400201"),
    ] {
        assert_eq!(client.code(line, Value::Null), code, "{line}");
    }
    for (body, code) in [
        (
            json!({"name": "a", "password": PASSWORD, "roles": ["admin"]}),
            "409200",
        ),
        (
            json!({"name": "b", "password": PASSWORD, "roles": ["nothing"]}),
            "400202",
        ),
        (json!({"name": "b", "password": PASSWORD}), "400001"),
        (
            json!({"name": "b*", "password": PASSWORD, "roles": ["admin"]}),
            "400001",
        ),
    ] {
        assert_eq!(
            client.code("POST /v4/accounts", body.clone()),
            code,
            "{body}"
        );
    }
    client.log_in("root");
    assert_eq!(
        client.code("DELETE /v4/accounts/a", Value::Null),
        "",
        "another one may delete it"
    );
    client.create_account("a", "admin");
    client.registry.settings.quotas.accounts = 2;
    assert_eq!(
        client.code(
            "POST /v4/accounts",
            json!({"name": "b", "password": PASSWORD, "roles": ["admin"]})
        ),
        "400203"
    );
    assert!(
        !client
            .call("GET /v4/accounts", Value::Null)
            .to_string()
            .contains("argon2"),
        "hashes stay inside"
    );
}

#[test]
fn a_role_is_not_deleted_while_an_account_gets_it() {
    let mut client = AccountClient::root();
    assert_eq!(client.code("POST /v4/roles", json!({"name": "r"})), "");
    let store = client.registry.store.clone();
    let mut draft = Draft::new(&store, &no_large_rows, 0);
    let request = client.request("DELETE /v4/roles/r", &Value::Null);
    handle(&request, &client.registry.settings, &mut draft).expect("it is free");
    let transaction = draft.finish();

    client.create_account("a", "r");
    let (checks, writes) = (transaction.checks, transaction.writes);
    let command = RegistryCommand {
        id: 99,
        checks,
        writes,
        response: Bytes::new(),
    };
    let Ok((response, _)) = registry::apply(&mut client.registry.rows, 99, &command);
    assert!(!matches!(response, RegistryResponse::Done { .. }));
    assert_eq!(client.code("DELETE /v4/roles/r", Value::Null), "400205");
}

/// An account that may do everything, but only with services of the application `shop`.
#[test]
fn labels_limit_every_way_to_name_a_service() {
    let mut client = AccountClient::root();
    let shop = client.create_service(json!({"serviceName": "stock", "appId": "shop"}));
    let live = json!({"serviceName": "stock", "appId": "shop", "environment": "production"});
    let live = client.create_service(live);
    let bank =
        client.create_service(json!({"serviceName": "money", "appId": "bank", "alias": "cash"}));
    let labels = json!({"appId": "shop", "environment": ""});
    let resources = json!([{"type": "service", "labels": labels}, {"type": "service/schema", "labels": labels}]);
    let role = json!({"name": "r", "perms": [{"resources": resources, "verbs": ["*"]}]});
    assert_eq!(client.code("POST /v4/roles", role), "");
    client.create_account("a", "r");
    client.log_in("a");

    let key =
        |app_id: &str, name: &str| json!({"appId": app_id, "serviceName": name, "version": "1"});
    let root = "/v4/default/registry";
    let cases = [
        (
            format!("GET {root}/microservices/{shop}/instances"),
            json!({}),
            "",
        ),
        (
            format!("GET {root}/microservices/{bank}/instances"),
            json!({}),
            "403205",
        ),
        (
            format!("PUT {root}/microservices/{live}/schemas/a"),
            json!({}),
            "403205",
        ),
        (
            format!("GET {root}/microservices/unknown"),
            json!({}),
            "401201",
        ),
        (
            format!("GET {root}/instances?appId=shop&serviceName=stock"),
            json!({}),
            "",
        ),
        (
            format!("GET {root}/instances?appId=bank&serviceName=cash"),
            json!({}),
            "403205",
        ),
        (
            format!("GET {root}/existence?type=schema&serviceId={bank}&appId=shop"),
            json!({}),
            "403205",
        ),
        (
            format!("GET {root}/existence?type=microservice&serviceId={shop}&appId=bank"),
            json!({}),
            "403205",
        ),
        (
            format!("DELETE {root}/microservices"),
            json!({"serviceIds": [shop, bank]}),
            "403205",
        ),
        (
            format!("POST {root}/microservices"),
            json!({"service": key("shop", "new")}),
            "",
        ),
        (
            format!("POST {root}/microservices"),
            json!({"service": key("", "new")}),
            "403205",
        ),
        (format!("POST {root}/microservices"), json!({}), "400001"),
        (
            format!("PUT {root}/heartbeats"),
            json!({"instances": [{"serviceId": bank}]}),
            "403205",
        ),
        (
            format!("POST {root}/instances/action"),
            json!({"services": [{"service": key("bank", "money")}]}),
            "403205",
        ),
        (
            format!("POST {root}/instances/action"),
            json!({"instances": [{"instance": {"serviceId": shop}}]}),
            "",
        ),
        (
            format!("PUT {root}/dependencies"),
            json!({"dependencies": [{"consumer": key("bank", "money")}]}),
            "403205",
        ),
        (format!("PUT {root}/instances/status"), json!({}), "403205"),
        ("GET /v1/default/kie/kv".to_owned(), json!({}), "403205"),
    ];
    for (line, body, code) in cases {
        assert_eq!(client.checked(&line, &body, ""), code, "{line} {body}");
    }
    let find = format!("GET {root}/instances?appId=shop&serviceName=stock");
    assert_eq!(
        client.checked(&find, &json!({}), &live),
        "403205",
        "it searches the consumer's environment"
    );
    let seen = client.call(&format!("GET {root}/microservices"), Value::Null);
    assert_eq!(seen["services"].as_array().map(Vec::len), Some(1));
    assert_eq!(seen["services"][0]["serviceId"], json!(shop));
    assert_eq!(
        client.call("GET /v4/default/govern/apps", Value::Null),
        json!({"appIds": ["shop"]})
    );
    let details = client.call(
        "GET /v4/default/govern/microservices?options=all",
        Value::Null,
    );
    assert_eq!(
        details["allServicesDetail"].as_array().map(Vec::len),
        Some(1)
    );
    assert_eq!(details["statistics"], Value::Null);
}

#[test]
fn a26_lists_show_only_services_that_have_the_labels_of_a_permission() {
    let mut client = AccountClient::root();
    for (app_id, name) in [
        ("shop", "TestA"),
        ("shop", "DevA"),
        ("bank", "TestA"),
        ("bank", "Test"),
    ] {
        client.create_service(json!({"appId": app_id, "serviceName": name}));
    }
    let admin = client.token.clone();
    for (role, labels, expected) in [
        (
            "name",
            json!({"serviceName": "TestA"}),
            &["bank TestA", "shop TestA"][..],
        ),
        (
            "both",
            json!({"serviceName": "TestA", "appId": "shop"}),
            &["shop TestA"],
        ),
        (
            "begin",
            json!({"serviceName": "Test*"}),
            &["bank Test", "bank TestA", "shop TestA"],
        ),
        ("none", json!({"serviceName": "Other"}), &[]),
    ] {
        client.token.clone_from(&admin);
        let perms =
            json!([{"resources": [{"type": "service", "labels": labels}], "verbs": ["get"]}]);
        assert_eq!(
            client.code("POST /v4/roles", json!({"name": role, "perms": perms})),
            ""
        );
        client.create_account(role, role);
        client.log_in(role);
        let list = client.call("GET /v4/default/registry/microservices", Value::Null);
        let services = list["services"].as_array().map_or(&[][..], Vec::as_slice);
        let text =
            |service: &Value, field: &str| service[field].as_str().unwrap_or_default().to_owned();
        let mut names: Vec<_> = services
            .iter()
            .map(|one| text(one, "appId") + " " + &text(one, "serviceName"))
            .collect();
        names.sort();
        assert_eq!(names, expected, "{labels}");
    }
}

#[test]
fn nodes_need_no_account() {
    let mut client = AccountClient::root();
    client.token.clear();
    let request = client.request("GET /v4/default/registry/microservices", &Value::Null);
    assert_eq!(client.registry.run(&request).0.status, 401);
    let request = RegistryRequest {
        is_internal: true,
        ..request
    };
    assert_eq!(client.registry.run(&request).0.status, 200);
}

#[test]
fn a05_a12_a13_accounts_are_shown_without_passwords() {
    let mut client = AccountClient::root();
    let account = json!({"id": "my-id", "name": "a", "password": PASSWORD, "roles": ["developer"]});
    assert_eq!(client.code("POST /v4/accounts", account.clone()), "");
    assert_eq!(client.code("POST /v4/accounts", account), "409200");
    let shown = client.call("GET /v4/accounts/a", Value::Null);
    assert_eq!(
        (&shown["id"], &shown["name"], &shown["roles"]),
        (&json!("my-id"), &json!("a"), &json!(["developer"]))
    );
    assert_eq!(client.call("GET /v4/accounts", Value::Null)["total"], 2);
    for path in ["/v4/accounts", "/v4/accounts/a"] {
        assert!(
            !client
                .call(&format!("GET {path}"), Value::Null)
                .to_string()
                .contains("password"),
            "{path}"
        );
    }
    assert_eq!(client.code("GET /v4/accounts/b", Value::Null), "400200");
    assert_eq!(client.code("PUT /v4/accounts/a", json!({})), "400001");
}

#[test]
fn a04_a09_a10_a_developer_has_no_part_in_accounts() {
    let mut client = AccountClient::root();
    client.create_account("a", "developer");
    let all = |client: &mut AccountClient| {
        client.call("GET /v4/self-perms", Value::Null)["perms"][0]["verbs"][0].take()
    };
    assert_eq!(
        (
            all(&mut client),
            client.code("GET /v4/account-locks", Value::Null)
        ),
        (json!("*"), String::new())
    );
    client.log_in("a");
    assert_eq!(all(&mut client), "*");
    for line in [
        "GET /v4/account-locks",
        "GET /v4/accounts",
        "DELETE /v4/accounts/a",
        "GET /v4/roles",
    ] {
        assert_eq!(client.code(line, Value::Null), "403205", "{line}");
    }
    client.token.clear();
    assert_eq!(client.code("GET /v4/self-perms", Value::Null), "401201");
}

#[test]
fn a15_a16_roles_change_until_they_are_bound() {
    let mut client = AccountClient::root();
    let permission = |kind: &str| json!({"resources": [{"type": kind}], "verbs": ["get"]});
    let role = json!({"name": "r", "perms": [permission("service")]});
    let two = json!({"name": "r", "perms": [permission("service"), permission("config")]});
    for (line, body, code) in [
        ("POST /v4/roles", role.clone(), ""),
        ("POST /v4/roles", role, "409201"),
        ("PUT /v4/roles/r", two.clone(), ""),
        ("PUT /v4/roles/unknown", two.clone(), "400201"),
        ("GET /v4/roles/unknown", Value::Null, "400201"),
        ("PUT /v4/roles/admin", two.clone(), "403203"),
    ] {
        assert_eq!(client.code(line, body), code, "{line}");
    }
    assert_eq!(
        client.call("GET /v4/roles/r", Value::Null)["perms"],
        two["perms"]
    );
    client.create_account("a", "r");
    for (line, code) in [
        ("DELETE /v4/roles/r", "400205"),
        ("DELETE /v4/accounts/a", ""),
        ("DELETE /v4/roles/r", ""),
    ] {
        assert_eq!(client.code(line, Value::Null), code, "{line}");
    }
}

#[test]
fn a18_passwords_are_changed_by_their_owner_or_an_administrator() {
    let mut client = AccountClient::root();
    client.create_account("a", "developer");
    client.create_account("b", "developer");
    let new = "Pwd0000_2";
    assert_eq!(
        client.code(
            "POST /v4/accounts/b/password",
            json!({"password": PASSWORD})
        ),
        ""
    );
    client.log_in("a");
    for (name, body, code) in [
        ("b", json!({"password": new}), "403001"),
        ("a", json!({"password": new}), "400001"),
        (
            "a",
            json!({"currentPassword": new, "password": new}),
            "400206",
        ),
        (
            "a",
            json!({"currentPassword": PASSWORD, "password": "weak"}),
            "400001",
        ),
        (
            "a",
            json!({"currentPassword": PASSWORD, "password": new}),
            "",
        ),
    ] {
        assert_eq!(
            client.code(&format!("POST /v4/accounts/{name}/password"), body.clone()),
            code,
            "{name} {body}"
        );
    }
    assert_eq!(
        client.code("POST /v4/token", json!({"name": "a", "password": PASSWORD})),
        "401202"
    );
    assert_eq!(
        client.code("POST /v4/token", json!({"name": "a", "password": new})),
        ""
    );
}

#[test]
fn a01_a19_a29_a_token_names_account_roles_and_end() {
    let mut client = AccountClient::root();
    let token = client.token.clone();
    let claims = SignedToken::parse(&token).unwrap().claims;
    assert_eq!(
        (&claims["account"], &claims["roles"]),
        (&json!("root"), &json!(["admin"]))
    );
    assert_eq!(claims["exp"], json!(12 * 3600));
    assert_eq!(
        client.code(
            "POST /v4/token",
            json!({"name": "unknown", "password": PASSWORD})
        ),
        "401202"
    );
    for (header, code) in [
        (None, "401204"),
        (Some("word".to_owned()), "401201"),
        (Some("Bearer fake".to_owned()), "401201"),
        (Some(format!("Bear {token}")), ""),
    ] {
        let mut request = client.request("GET /v4/default/registry/microservices", &Value::Null);
        request.headers.clear();
        if let Some(header) = &header {
            request
                .headers
                .insert(AUTHORIZATION, header.parse().unwrap());
        }
        let response: Value =
            serde_json::from_slice(&client.registry.run(&request).0.body).unwrap();
        assert_eq!(
            response["errorCode"].as_str().unwrap_or_default(),
            code,
            "{header:?}"
        );
    }
}

#[test]
fn a21_a24_a_request_needs_the_permission_of_its_type_and_verb() {
    let client = AccountClient::root();
    for (line, kind, verb) in [
        ("GET /v4/accounts", "account", "get"),
        ("POST /v4/accounts", "account", "create"),
        ("PUT /v4/accounts/a", "account", "update"),
        ("DELETE /v4/accounts/a", "account", "delete"),
        ("GET /v4/roles", "role", "get"),
        ("GET /v4/default/govern/relations", "service", "get"),
        ("PUT /v4/default/registry/heartbeats", "service", "update"),
        (
            "POST /v4/default/registry/instances/action",
            "service",
            "get",
        ),
        (
            "GET /v4/default/registry/microservices/a/instances/b/heartbeat",
            "service",
            "update",
        ),
        (
            "POST /v4/default/registry/microservices/a/schemas",
            "service/schema",
            "create",
        ),
        ("POST /v1/default/gov/retry", "governance", "create"),
        ("DELETE /v1/default/kie/kv/a", "config", "delete"),
        ("GET /v4/default/admin/dump", "ops", "get"),
        ("GET /v2/p/enginemgr/engines", "ops", "get"),
    ] {
        let scope = AccessScope::for_request(&client.request(line, &Value::Null));
        let AccessScope::Permission {
            resource,
            verb: needed,
            ..
        } = scope
        else {
            panic!("{line}: {scope:?}")
        };
        assert_eq!((resource, needed), (kind, verb), "{line}");
    }
}
