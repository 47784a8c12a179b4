//! What Dubbo 3.3 sends to Nacos, and what the catalogue shows of it.

use callboard_util::work::WorkBudget;
use serde_json::{Value, json};

use crate::catalogue::methods_test::lines;
use crate::catalogue::tests::DETAIL;
use crate::nacos::{NacosLogin, NacosMessage, NacosRequest};
use crate::v4::test_client::TestClient;

const INTERFACE: &str = "providers:shop.Greeter:1.2.0:inn";
const APPLICATION: &str = "innkeeper";
const SEAT: &str = "[] java.util.List<shop.Guest> shop.Greeter.seat(int arg0, shop.Guest arg1)";

fn send(client: &mut TestClient, connection: &str, kind: &str, body: Value) {
    let message = NacosMessage {
        kind: kind.to_owned(),
        body: body.to_string().into(),
    };
    let Ok(NacosRequest::Run(operation, name)) = message.read(&WorkBudget::default()) else {
        panic!("{body}")
    };
    let mut request = operation.request(&name, connection, &NacosLogin::default());
    request.body = message.body;
    let (response, _) = client.registry.run(&request);
    assert_eq!(response.status, 200, "{response:?}");
}

fn change_instance(client: &mut TestClient, change: &str, service: &str) {
    let metadata = if service == APPLICATION {
        json!({"dubbo.endpoints": r#"[{"port":20880,"protocol":"tri"}]"#, "dubbo.metadata.storage-type": "local"})
    } else {
        json!({"interface": "shop.Greeter", "methods": "seat", "protocol": "tri", "application": APPLICATION})
    };
    let instance = json!({"ip": "10.0.0.1", "port": 20880, "metadata": metadata});
    let body =
        json!({"namespace": "test", "serviceName": service, "type": change, "instance": instance});
    send(client, "of-dubbo", "InstanceRequest", body);
}

fn provider(services: &[&str]) -> TestClient {
    let mut client = TestClient::default();
    services
        .iter()
        .for_each(|service| change_instance(&mut client, "registerInstance", service));
    client
}

/// The definition is so long that it is a large row.
fn publish(client: &mut TestClient, group: &str, method: &str) {
    let method = json!({"name": method, "parameterTypes": ["int", "shop.Guest"], "returnType": "java.util.List<shop.Guest>"});
    let content = json!({"canonicalName": "shop.Greeter", "codeSource": "x".repeat(20_000), "methods": [method]});
    for key in [
        "shop.Greeter:1.2.0:inn",
        "org.apache.dubbo.metadata.MetadataService:1.0.0:innkeeper",
    ] {
        let id = format!("{key}:provider:{APPLICATION}");
        let body =
            json!({"tenant": "test", "group": group, "dataId": id, "content": content.to_string()});
        send(client, "of-dubbo", "ConfigPublishRequest", body);
    }
}

fn listed(client: &mut TestClient) -> Vec<String> {
    let list =
        client.data("service/listAppServices?AppId=default&RegistryType=2&NacosInstanceId=a&NacosNamespaceId=test");
    let fields = [
        "ServiceType",
        "ServiceName",
        "ServiceVersion",
        "ServiceGroup",
        "ServicePortAndProtocol",
    ];
    let line = |service: &Value| {
        fields
            .map(|field| service[field].to_string())
            .join(" ")
            .replace('"', "")
    };
    list.as_array().unwrap().iter().map(line).collect()
}

fn detail(client: &mut TestClient, name: &str) -> Value {
    client.data(&format!(
        "{DETAIL}?AppId=default&NacosNamespaceId=test&ServiceName={name}"
    ))
}

#[test]
fn an_interface_is_shown_once_in_every_register_mode_and_also_after_its_provider_has_ended() {
    for services in [&[INTERFACE][..], &[APPLICATION], &[INTERFACE, APPLICATION]] {
        let mut client = provider(services);
        change_instance(&mut client, "registerInstance", "consumers:shop.Other::");
        publish(&mut client, "dubbo", "seat");
        for service in services {
            assert_eq!(
                listed(&mut client),
                ["dubbo shop.Greeter 1.2.0 inn {20880:TRI}"],
                "{services:?}"
            );
            let shown = detail(&mut client, "shop.Greeter");
            assert_eq!(lines(&shown), [SEAT]);
            assert_eq!(
                [&shown["DubboApplicationName"], &shown["Metadata"]["port"]],
                [APPLICATION, "20880"]
            );
            assert_eq!(detail(&mut client, APPLICATION), shown);
            change_instance(&mut client, "deregisterInstance", service);
        }
        assert_eq!(
            listed(&mut client),
            ["dubbo shop.Greeter 1.2.0 inn {}"],
            "{services:?}"
        );
        assert_eq!(lines(&detail(&mut client, "shop.Greeter")), [SEAT]);
    }
}

#[test]
fn the_definition_of_the_nearest_group_counts() {
    let mut client = provider(&[INTERFACE]);
    assert_eq!(
        lines(&detail(&mut client, "")),
        ["[]  shop.Greeter.seat()", "warnings"]
    );
    for (group, method, shown) in [
        ("own", "a", "a"),
        ("dubbo", "b", "b"),
        ("own", "c", "b"),
        ("dubbo", "d", "d"),
    ] {
        publish(&mut client, group, method);
        assert_eq!(detail(&mut client, "")["Methods"][0]["Name"], shown);
    }
}

#[test]
fn a_program_with_spring_cloud_and_dubbo_has_an_entry_for_each() {
    let mut client = provider(&[APPLICATION]);
    assert!(
        detail(&mut client, "")["Metadata"]["callboard"]["hint"]
            .to_string()
            .contains("dubbo.metadata-report")
    );
    publish(&mut client, "dubbo", "seat");
    let instance = json!({"ip": "10.0.0.1", "port": 80, "metadata": {"team": "red"}});
    let body = json!({"namespace": "test", "serviceName": APPLICATION, "type": "registerInstance", "instance": instance});
    send(&mut client, "of-spring", "InstanceRequest", body);
    let expected = [
        "dubbo shop.Greeter 1.2.0 inn {20880:TRI}",
        "springCloud innkeeper 1.0.0 springCloud {80:HTTP}",
    ];
    assert_eq!(listed(&mut client), expected);
    let shown = detail(&mut client, APPLICATION);
    let metadata = json!({"callboard": {"hint": shown["Warnings"][0]}, "port": "80", "side": "provider", "team": "red"});
    assert_eq!(shown["Metadata"], metadata);
}
