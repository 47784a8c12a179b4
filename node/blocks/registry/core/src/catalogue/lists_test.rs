//! Whole requests for lists, by clients of several tenants and accounts.

use http::{HeaderMap, HeaderValue};
use serde_json::{Value, json};

use super::tests::{DETAIL, echo_contract, with_echo};
use crate::applications::Application;
use crate::keys::RegistryTable;
use crate::tenant::Tenant;
use crate::v4::test_client::TestClient;

#[test]
fn an_app_id_names_the_tenant_too() {
    let mut client = with_echo();
    client
        .headers
        .insert("x-domain-name", HeaderValue::from_static("engine1"));
    let service_id = client.add_service("other", "1.0.0", json!({}));
    client.add_contract(&service_id, "provider", &echo_contract());
    client.headers.clear();
    let tenant = Tenant {
        domain: "engine1".to_owned(),
        project: "default".to_owned(),
    };
    let app_id = Application::new(&tenant, "shop").app_id();
    for (app_id, service) in [
        ("shop", "echo"),
        (&*app_id, "other"),
        (&*app_id.to_uppercase(), "other"),
    ] {
        assert_eq!(
            client.data(&format!("{DETAIL}?AppId={app_id}"))["ServiceName"],
            service,
            "{app_id}"
        );
    }
    let listed = client.data("service/listAppServices?NamespaceId=engine1");
    assert_eq!(
        (&listed[0]["AppId"], &listed[0]["NamespaceId"]),
        (&json!(app_id), &json!("engine1:default"))
    );
    assert_eq!(client.rows_of(RegistryTable::Application), 2);
    client
        .headers
        .insert("x-domain-name", HeaderValue::from_static("engine1"));
    client.expect_ok(&format!("DELETE microservices/{service_id}"), &Value::Null);
    assert_eq!(client.rows_of(RegistryTable::Application), 1);
    let (_, code, _) = client.error(&format!("GET /pop/v1/sam/{DETAIL}?AppId={app_id}"));
    assert_eq!(code, "InvalidApplication.NotFound");
}

#[test]
fn an_application_is_known_until_its_last_service_is_deleted() {
    let mut client = TestClient::default();
    let ids: Vec<String> = ["a", "b", "c"]
        .iter()
        .map(|name| client.add_service(name, "1.0.0", json!({})))
        .collect();
    client.expect_ok(
        "DELETE microservices",
        &json!({"serviceIds": ids[..2], "force": true}),
    );
    assert_eq!(client.rows_of(RegistryTable::Application), 1);
    client.expect_ok(
        "DELETE microservices",
        &json!({"serviceIds": ids[2..], "force": true}),
    );
    assert_eq!(client.rows_of(RegistryTable::Application), 0);
}

#[test]
fn services_are_listed_as_the_query_asks() {
    let mut client = with_echo();
    let service_id = client.add_service("echo", "1.0.0", json!({}));
    client.add_instance(
        &service_id,
        json!({"hostName": "h", "endpoints": ["rest://10.0.0.1:8080"]}),
    );
    client.add_service("bare", "0.1.0", json!({"serviceType": "dubbo"}));
    let tenant = Tenant {
        domain: "default".to_owned(),
        project: "default".to_owned(),
    };
    let app_id = Application::new(&tenant, "shop").app_id();
    let echo = json!({
        "AppId": app_id, "AppName": "shop", "InstanceCount": "1", "NamespaceId": "default:default",
        "NamespaceName": "default", "RegistryType": "0", "ServiceGroup": "springCloud", "ServiceName": "echo",
        "ServicePortAndProtocol": {"8080": "HTTP"}, "ServicePorts": [8080], "ServiceProtocol": "HTTP",
        "ServiceType": "springCloud", "ServiceVersion": "1.0.0",
    });
    let list = "service/listAppServices";
    assert_eq!(
        client.data(&format!("{list}?AppId=shop&ServiceType=springCloud")),
        json!([echo])
    );
    assert_eq!(
        client.data(&format!("{list}?AppId={app_id}&PageNumber=2&PageSize=1")),
        json!([echo])
    );
    assert_eq!(
        client
            .data(&format!("{list}?NamespaceId=default"))
            .as_array()
            .unwrap()
            .len(),
        2
    );
    for nothing in [
        "VpcId=vpc-1",
        "NamespaceId=none",
        "AppId=shop&RegistryType=9",
        "AppId=shop&PageNumber=4294967295",
    ] {
        assert_eq!(
            client.data(&format!("{list}?{nothing}")),
            json!([]),
            "{nothing}"
        );
    }
    let page = json!([{
        "CurrentPage": "1", "PageNumber": "1", "PageSize": "10", "TotalSize": "1",
        "Result": [{
            "EdasAppId": app_id, "EdasAppName": "shop", "Group": "springCloud", "InstanceNum": 1, "ServiceName": "echo",
            "Version": "1.0.0",
        }],
    }]);
    assert_eq!(
        client.data("service/listAppServicesPage?AppId=shop&ServiceType=springCloud"),
        page
    );
}

#[test]
fn instances_of_a_service_are_listed() {
    let mut client = TestClient::default();
    client.now = 5;
    let service_id = client.add_service("echo", "1.0.0", json!({}));
    for (id, status) in [
        ("a", "UP"),
        ("b", "STARTING"),
        ("c", "DOWN"),
        ("d", "OUTOFSERVICE"),
    ] {
        let endpoints = [format!("rest://10.0.0.{}:8080", client.now)];
        client.add_instance(
            &service_id,
            json!({"instanceId": id, "hostName": "h", "status": status, "endpoints": endpoints}),
        );
    }
    let path = "app/describeApplicationInstances?AppId=shop";
    let page = client.data(&format!("{path}&GroupId=echo"));
    let shown = page["Instances"]
        .as_array()
        .unwrap()
        .iter()
        .map(|instance| {
            let text = |name: &str| instance[name].as_str().unwrap();
            [
                text("InstanceId"),
                text("InstanceContainerStatus"),
                text("InstanceHealthStatus"),
            ]
            .join(" ")
        });
    let expected = [
        "c Error Unhealthy",
        "b PodInitializing NotCheckedYet",
        "a Running Healthy",
        "d Running ReadinessUnhealthy",
    ];
    assert_eq!(shown.collect::<Vec<_>>(), expected);
    let instance = json!({
        "InstanceId": "a", "GroupId": service_id, "InstanceContainerIp": "10.0.0.5", "InstanceContainerStatus": "Running",
        "InstanceHealthStatus": "Healthy", "CreateTimeStamp": 5000, "PackageVersion": "1.0.0",
    });
    let expected =
        json!({"CurrentPage": 1, "PageSize": 10, "TotalSize": 1, "Instances": [instance]});
    assert_eq!(
        client.data(&format!("{path}&GroupId={service_id}&InstanceId=a")),
        expected
    );
    let reversed = client.data(&format!(
        "{path}&GroupId=echo&Reverse=true&PageSize=1&CurrentPage=4"
    ));
    assert_eq!(reversed["Instances"][0]["InstanceId"], "c");
    let (_, code, _) = client.error(&format!("GET /pop/v1/sam/{path}&GroupId=none"));
    assert_eq!(code, "InvalidParameter.Obviously");
}

#[test]
fn accounts_see_their_services() {
    const PASSWORD: &str = "Pwd0000_1";
    let mut client = with_echo();
    client.add_service("other", "1.0.0", json!({}));
    client.registry = std::mem::take(&mut client.registry).with_root(PASSWORD, 0);
    let list = "service/listAppServices?AppId=shop";
    let refused = client.error(&format!("GET /pop/v1/sam/{list}"));
    let expected = (
        404,
        "InvalidAccessKeyId.NotFound".to_owned(),
        "Specified access key is not found.".to_owned(),
    );
    assert_eq!(refused, expected);
    let log_in = |client: &mut TestClient, name: &str| {
        client.headers.clear();
        let response = client.expect_ok(
            "POST /v4/token",
            &json!({"name": name, "password": PASSWORD}),
        );
        let token = format!("Bearer {}", response["token"].as_str().unwrap());
        client
            .headers
            .insert("authorization", HeaderValue::from_str(&token).unwrap());
    };
    log_in(&mut client, "root");
    assert_eq!(client.data(list).as_array().unwrap().len(), 2);
    let token = client.headers["authorization"]
        .to_str()
        .unwrap()
        .replace("Bearer ", "");
    let with_token = HeaderMap::from_iter([(
        "x-acs-bearer-token".parse().unwrap(),
        token.parse().unwrap(),
    )]);
    let former = std::mem::replace(&mut client.headers, with_token);
    assert_eq!(
        client.data(list).as_array().unwrap().len(),
        2,
        "as Alibaba Cloud's clients send it"
    );
    client.headers = former;
    let role = |name: &str, resource: Value| json!({"name": name, "perms": [{"resources": [resource], "verbs": ["get"]}]});
    let roles = [
        role(
            "some",
            json!({"type": "service", "labels": {"serviceName": "other"}}),
        ),
        role("none", json!({"type": "config"})),
    ];
    for role in &roles {
        client.expect_ok("POST /v4/roles", role);
        let name = &role["name"];
        client.expect_ok(
            "POST /v4/accounts",
            &json!({"name": name, "password": PASSWORD, "roles": [name]}),
        );
    }
    log_in(&mut client, "some");
    assert_eq!(client.data(list)[0]["ServiceName"], "other");
    let (_, code, _) = client.error(&format!(
        "GET /pop/v1/sam/{DETAIL}?AppId=shop&ServiceName=echo"
    ));
    assert_eq!(code, "Micro.Service.MetaData.NotFound");
    log_in(&mut client, "none");
    let (status, code, _) = client.error(&format!("GET /pop/v1/sam/{list}"));
    assert_eq!((status, &*code), (403, "NoPermission"));
}
