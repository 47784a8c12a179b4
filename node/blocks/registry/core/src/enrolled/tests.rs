//! An honest and a hostile gateway of `dev/blog` use a registry in memory, which also has `prod`.

use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::registry::RowWrite;
use callboard_types::{GatewayRole, NodeId};
use http::HeaderMap;
use serde_json::{Value, json};

use super::*;
use crate::accounts::switch::{access_revision, disable_request, enable_request, load_settings};
use crate::accounts::{token_to_verify, verify_token};
use crate::keys::{RegistryTable, RowKey};
use crate::memory::MemoryRegistry;
use crate::model::NewDependency;
use crate::nacos::renewal_request;
use crate::names::{NameClaim, OwnedKind, OwnedName, claim_request};
use crate::store::{RowStore, StoredRow};
use crate::v4::dependencies::store_discovered_request;
use crate::v4::sidecar::{
    RegisteredStatus, SidecarApp, SidecarContract, change_status, unregister,
};
use crate::{Draft, Failure, RegistryRequest, RegistrySettings, SidecarCaller, Tenant, Verb};

const NOW: i64 = 1_000;
const PASSWORD: &str = "Strong_pwd_1";

fn app(namespace: &str, app_id: &str) -> SidecarCaller {
    SidecarCaller {
        namespace: namespace.to_owned(),
        app_id: app_id.to_owned(),
    }
}

fn gateway(role: GatewayRole) -> EnrolledCaller {
    EnrolledCaller {
        node: NodeId(7),
        role,
        app: app("dev", "blog"),
    }
}

fn sidecar() -> EnrolledCaller {
    gateway(GatewayRole::Sidecar)
}

fn tenant(domain: &str) -> Tenant {
    Tenant {
        domain: domain.to_owned(),
        project: "default".to_owned(),
    }
}

fn key(table: RegistryTable, parts: &[&str]) -> Bytes {
    RowKey::<()>::new(table, parts).bytes().clone()
}

fn put(table: RegistryTable, parts: &[&str], value: &'static str) -> RowWrite {
    RowWrite::Put {
        key: key(table, parts),
        value: value.into(),
    }
}

/// Builds a client's request from a line such as `GET /version`.
fn client_request(line: &str, body: &Value) -> RegistryRequest {
    let (method, uri) = line.split_once(' ').unwrap();
    let method = method.parse().unwrap();
    let uri = uri.parse().unwrap();
    let body = body.to_string().into();
    RegistryRequest::new(&method, &uri, HeaderMap::new(), body, NOW, 1)
}

fn internal_request(line: &str) -> RegistryRequest {
    RegistryRequest {
        is_internal: true,
        ..client_request(line, &Value::Null)
    }
}

fn registration(domain: &str, name: &str, project: &str) -> RegistryRequest {
    let app = SidecarApp {
        tenant: Tenant {
            domain: domain.to_owned(),
            project: project.to_owned(),
        },
        environment: String::new(),
        application: "default".to_owned(),
        name: name.to_owned(),
        instance_id: NodeId(7).to_string(),
        host_name: "pod".to_owned(),
        endpoint: None,
        properties: Default::default(),
    };
    app.registration(RegisteredStatus::Up, NOW)
}

fn claim(app: &SidecarCaller, name: OwnedName) -> RegistryRequest {
    claim_request(app, &[NameClaim::from(name)].into(), NOW)
}

fn lease(domain: &str) -> RegistryRequest {
    renewal_request(&[[domain, "service", "instance"].map(str::to_owned)])
}

fn dependency(tenant: Tenant, consumer_id: &str) -> RegistryRequest {
    let dependency = NewDependency {
        tenant,
        consumer_id: consumer_id.to_owned(),
        provider: ["", "default", "stock"].map(str::to_owned),
    };
    store_discovered_request(&[dependency], NOW)
}

/// Runs a request as the leader does after the sidecar has sent it.
fn send(registry: &mut MemoryRegistry, request: RegistryRequest) -> (u16, Value) {
    let request = sidecar().admit(request, NOW, |_| None).unwrap();
    let (response, _) = registry.run(&request);
    let body = serde_json::from_slice(&response.body).unwrap_or_default();
    (response.status.as_u16(), body)
}

/// Copies a whole share, one row at a time.
fn copy(share: &RowShare, rows: &RowStore) -> RowStore {
    let mut copied = RowStore::default();
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let (part, to) = share.copy(rows, &from, 1);
        copied.replace_range(rows.index(), (&from, to.as_deref()), part);
        assert!(!to.iter().any(|key| key.ends_with(b"prod\0x\0")), "{to:?}");
        next = to;
    }
    copied
}

/// Returns the tables of which a gateway of `dev` gets a row whose key begins with `domain`.
fn shared_tables(role: GatewayRole, domain: &str) -> Vec<RegistryTable> {
    let share = RowShare::new(role, "dev");
    let is_shared = |table: &RegistryTable| {
        let write = put(*table, &[domain, "x"], "1");
        share
            .filter_writes(std::slice::from_ref(&write))
            .contains(&write)
    };
    RegistryTable::ALL.into_iter().filter(is_shared).collect()
}

#[test]
fn a_sidecar_gets_only_the_app_ids_of_other_namespaces() {
    for domain in ["prod", "default", "dev2", "de"] {
        assert_eq!(
            shared_tables(GatewayRole::Sidecar, domain),
            [RegistryTable::KnownApp]
        );
    }

    let own = shared_tables(GatewayRole::Sidecar, "dev");
    assert!(
        crate::keys::DOMAIN_TABLES
            .iter()
            .all(|table| own.contains(table))
    );
    assert_eq!(own.len(), crate::keys::DOMAIN_TABLES.len() + 2, "{own:?}");
}

#[test]
fn an_ingress_gets_proxies_and_services_but_no_accounts_and_no_configuration() {
    use RegistryTable::*;
    let own = shared_tables(GatewayRole::Ingress, "dev");
    for table in [Service, Instance, BundleContent, IngressEnvironmentContent] {
        assert!(own.contains(&table), "{table:?}");
    }
    for table in [Account, Role, Configuration, ConfigurationHistory] {
        assert!(!own.contains(&table), "{table:?}");
    }
    assert!(!shared_tables(GatewayRole::Ingress, "prod").contains(&Service));
}

#[test]
fn deletions_name_no_key_outside_the_share() {
    let share = RowShare::new(GatewayRole::Sidecar, "dev");
    let below = |parts| RowWrite::DeleteBelow {
        prefix: key(RegistryTable::Instance, parts),
    };
    let delete = |parts| RowWrite::Delete {
        key: key(RegistryTable::Instance, parts),
    };

    let own = [delete(&["dev", "p", "s", "i"]), below(&["dev", "p"])];
    assert_eq!(share.filter_writes(&own), own);
    let foreign = [delete(&["prod", "p", "s", "i"]), below(&["prod"])];
    assert_eq!(share.filter_writes(&foreign), []);
    assert_eq!(share.filter_writes(&[below(&[])]), [below(&["dev"])]);
}

#[test]
fn a_copy_has_the_same_rows_as_the_log_and_no_secret() {
    let mut rows = RowStore::default();
    let mut writes = vec![put(RegistryTable::TokenSecret, &[], "\"secret\"")];
    for table in [RegistryTable::Service, RegistryTable::Configuration] {
        writes.push(put(table, &["dev", "x"], "1"));
        writes.push(put(table, &["prod", "x"], "\"secret\""));
    }
    rows.apply(1, &writes);

    let share = RowShare::new(GatewayRole::Sidecar, "dev");
    let mut followed = RowStore::default();
    followed.apply(1, &share.filter_writes(&writes));

    let all = |rows: &RowStore| rows.scan(b"").cloned().collect::<Vec<StoredRow>>();
    assert_eq!(all(&copy(&share, &rows)), all(&followed));
    assert_eq!(followed.len(), 3);
    assert!(
        all(&followed)
            .iter()
            .all(|row| row.value() != b"\"secret\"")
    );
}

#[test]
fn a_gateway_reads_only_the_large_rows_of_its_share() {
    use RegistryTable::*;
    let long = "x".repeat(100_000);
    for (table, parts, by_sidecar, by_ingress) in [
        (ConfigurationHistory, &["dev", "p"][..], true, false),
        (ConfigurationHistory, &["prod", "p"], false, false),
        (ConfigurationHistory, &["dev", &long], false, false),
        (IngressEnvironmentContent, &["default"], false, true),
        (BundleContent, &["apis", "a"], false, true),
        (Contract, &["digest"], false, false),
        (TokenSecret, &[], false, false),
        (Account, &["root"], false, false),
    ] {
        let may_read = |role| RowShare::new(role, "dev").may_read(&key(table, parts));
        assert_eq!(may_read(GatewayRole::Sidecar), by_sidecar, "{table:?}");
        assert_eq!(may_read(GatewayRole::Ingress), by_ingress, "{table:?}");
    }
}

#[test]
fn a_sidecar_learns_that_accounts_have_changed_but_not_how() {
    let share = RowShare::new(GatewayRole::Sidecar, "dev");
    let mut rows = RowStore::default();
    for (index, table) in [(3, RegistryTable::Account), (4, RegistryTable::Role)] {
        rows.apply(index, &share.filter_writes(&[put(table, &["root"], "1")]));
        assert_eq!((access_revision(&rows), rows.len()), (index, 1));
    }
    assert!(load_settings(&rows).is_none());
}

#[test]
fn a_sidecar_authorizes_its_clients_only_by_the_verdict_of_a_storage_node() {
    let mut registry = MemoryRegistry::default();
    registry.run(&enable_request(PASSWORD, &"s".repeat(64), NOW));
    registry.settings.accounts = load_settings(&registry.store);
    let credentials = json!({ "name": "root", "password": PASSWORD });
    let (_, login) = send(
        &mut registry,
        client_request("POST /v4/token", &credentials),
    );
    let token = login["token"].as_str().unwrap();

    let rows = copy(&RowShare::new(GatewayRole::Sidecar, "dev"), &registry.store);
    let settings = RegistrySettings {
        accounts: load_settings(&rows),
        ..RegistrySettings::default()
    };
    let status = |token: &str, is_verified: bool, now: i64| {
        let mut request = client_request("GET /v1/default/kie/kv", &Value::Null);
        request
            .headers
            .insert("x-auth-token", token.parse().unwrap());
        request.now = now;
        assert_eq!(token_to_verify(&request, &settings), Some(token));
        if is_verified {
            let verdict = verify_token(token, NOW, &registry.settings, &registry.store);
            request.token_verdict = verdict.map(Arc::new);
        }

        match crate::handle(&request, &settings, &mut Draft::new(&rows, &|_| None, 0)) {
            Ok(response) => response.status.as_u16(),
            Err(Failure::Response(response)) => response.status.as_u16(),
            Err(failure) => panic!("{failure:?}"),
        }
    };

    assert_eq!(status(token, true, NOW), 200);
    assert_eq!(status("forged", true, NOW), 401);
    assert_eq!(status(token, true, NOW + 100_000), 401);
    assert_eq!(status(token, false, NOW), 500);
}

#[test]
fn the_requests_of_an_honest_sidecar_are_allowed() {
    let own = tenant("dev");
    let instance = NodeId(7).to_string();
    let contract = SidecarContract::new("blog", String::new());
    let mut withdrawal = internal_request("DELETE /x/services/default/blog/connection");
    withdrawal.path[0].clear();

    for request in [
        internal_request("GET /v4/default/registry/version"),
        registration("default", "blog", "default"),
        contract.existence_request(&own, "s", NOW),
        contract.upload_request(&own, "s", NOW),
        change_status(&own, ["s", &instance], RegisteredStatus::Up, NOW),
        unregister(&own, ["s", &instance], NOW),
        claim(
            &app("dev", "blog"),
            OwnedName::new(OwnedKind::ActorType, "Post"),
        ),
        lease("dev"),
        withdrawal,
        dependency(own.clone(), "s"),
        internal_request("PUT /registry/v3/microservices/s/instances/i/heartbeat"),
        internal_request("GET /v1/default/kie/kv"),
        client_request("POST /v1/default/kie/kv", &Value::Null),
        client_request("POST /v4/token", &Value::Null),
        client_request("POST /nacos/v1/auth/login", &Value::Null),
    ] {
        assert_eq!(sidecar().check(&request), Ok(()), "{:?}", request.path);
    }
}

#[test]
fn no_gateway_changes_the_cluster_or_speaks_for_another_app() {
    let own = tenant("dev");
    let actor_type = || OwnedName::new(OwnedKind::ActorType, "Account");
    let long = "x".repeat(100_000);

    for request in [
        disable_request(NOW),
        enable_request(PASSWORD, "secret", NOW),
        internal_request("PUT /internal/root-password"),
        internal_request("PUT /internal/engine-ports"),
        internal_request("PUT /internal/environments/default"),
        internal_request("POST /internal/bundles/apis/shop"),
        internal_request("PUT /internal/restore/mark"),
        internal_request("PUT /internal/names"),
        internal_request("GET /internal/learned-contract/prod/default//default/bank"),
        internal_request("POST /v1/default/kie/kv"),
        internal_request("POST /v1/default/kie/upsert"),
        internal_request("GET /v4/accounts"),
        client_request("POST /v4/accounts", &Value::Null),
        client_request("PUT /v4/roles/registry", &Value::Null),
        client_request(&format!("GET /version?{}", &long[..20_000]), &Value::Null),
        claim(&app("prod", "blog"), actor_type()),
        claim(&app("dev", "shop"), actor_type()),
        claim(
            &app("dev", "blog"),
            OwnedName::new(OwnedKind::Service, "config"),
        ),
        claim(
            &app("dev", "blog"),
            OwnedName::new(OwnedKind::ActorType, &long),
        ),
        lease("prod"),
        RegistryRequest {
            is_internal: false,
            ..lease("prod")
        },
        dependency(tenant("prod"), "s"),
        unregister(&own, ["s", &NodeId(8).to_string()], NOW),
        SidecarContract::new("shop", String::new()).upload_request(&own, "s", NOW),
    ] {
        for role in [GatewayRole::Sidecar, GatewayRole::Ingress] {
            let admitted = gateway(role).admit(request.clone(), NOW, |_| None);
            assert!(admitted.is_err(), "{role}: {:?}", request.path);
        }
    }
}

#[test]
fn an_ingress_has_no_clients_and_reads_no_configuration() {
    let ingress = gateway(GatewayRole::Ingress);
    let read = "GET /v1/default/kie/kv";
    assert!(ingress.check(&internal_request(read)).is_err());
    assert!(ingress.check(&client_request(read, &Value::Null)).is_err());
    assert_eq!(
        ingress.check(&internal_request("GET /v4/default/registry/version")),
        Ok(())
    );
}

#[test]
fn the_receiver_sets_app_time_and_client() {
    let mut request = client_request("GET /v1/default/kie/kv", &Value::Null);
    request
        .headers
        .insert("x-domain-name", "prod".parse().unwrap());
    request.app = Some(app("prod", "bank"));
    request.client = "10.0.0.1".to_owned();

    let admitted = sidecar().admit(request.clone(), 5, |_| None).unwrap();
    assert_eq!(admitted.app, Some(app("dev", "blog")));
    assert_eq!((admitted.now, &*admitted.client), (5, "dev/blog"));
    assert_eq!(send(&mut MemoryRegistry::default(), request).0, 403);
}

#[test]
fn a_gateway_registers_only_its_own_app_in_its_own_domain_and_within_limits() {
    let mut registry = MemoryRegistry::default();
    assert_eq!(send(&mut registry, registration("dev", "shop", "p")).0, 403);

    let accepted = (0..300)
        .map(|project| registration("prod", "blog", &format!("p{project}")))
        .filter(|request| send(&mut registry, request.clone()).0 == 200)
        .count();
    assert_eq!(accepted, 256);
    assert_eq!(
        registry.store.count_by_domain(RegistryTable::Service),
        [("dev".to_owned(), 256)].into()
    );
}

#[test]
fn a_sidecar_stores_no_dependencies_for_the_service_of_another_app() {
    let mut registry = MemoryRegistry::default();
    let (response, _) = registry.run(&registration("dev", "shop", "other"));
    let created: Value = serde_json::from_slice(&response.body).unwrap();
    let tenant = Tenant {
        project: "other".to_owned(),
        ..tenant("dev")
    };

    let request = dependency(tenant, created["serviceId"].as_str().unwrap());
    assert_eq!(send(&mut registry, request).0, 403);
}

#[test]
fn the_receiver_names_the_first_host_of_an_actor_type() {
    let own = app("dev", "blog");
    let name = |first_host: &str| OwnedName {
        first_host: Some(first_host.to_owned()),
        ..OwnedName::new(OwnedKind::ActorType, "Cart")
    };

    let admitted = sidecar().admit(claim(&own, name("blog")), NOW, |_| Some("shop".to_owned()));
    assert_eq!(admitted.unwrap().body, claim(&own, name("shop")).body);
}

#[test]
fn a_gateway_cannot_choose_the_id_of_another_request() {
    let other = EnrolledCaller {
        node: NodeId(8),
        ..sidecar()
    };
    let id = sidecar().request_id(1);

    assert_eq!(id, sidecar().request_id(1), "a retry keeps its id");
    for different in [1, sidecar().request_id(2), other.request_id(1)] {
        assert_ne!(id, different);
    }
}

#[test]
fn replicas_run_the_reads_that_need_rows_outside_the_share() {
    for (line, expected) in [
        ("GET /health", true),
        ("GET /pop/v1/sam/service/listAppServices", true),
        ("GET /v4/default/registry/health/readiness", false),
        ("GET /v1/default/kie/kv", false),
    ] {
        assert_eq!(needs_replica(&client_request(line, &Value::Null)), expected);
    }

    let settings = RegistrySettings {
        is_enrolled: true,
        ..RegistrySettings::default()
    };
    let mut find = RegistryRequest::internal(
        Verb::Get,
        &["v4", "default", "registry", "instances"],
        "dev",
        "",
        NOW,
    );
    find.query = [("appId", "default"), ("serviceName", "SERVICECENTER")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    let rows = RowStore::default();
    let handled = crate::handle(&find, &settings, &mut Draft::new(&rows, &|_| None, 0));
    assert!(matches!(handled, Err(Failure::NeedsRows(_))), "{handled:?}");
}
