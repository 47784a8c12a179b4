//! Whole requests: services and contracts come in by the registry API, and the catalogue shows
//! them.

use http::HeaderValue;
use http::header::{ACCEPT, ALLOW};
use serde_json::{Value, json};

use crate::dispatch::handle;
use crate::draft::{Draft, LargeRow};
use crate::keys::{RegistryTable, RowKey};
use crate::memory::MemoryRegistry;
use crate::request::RegistryRequest;
use crate::response::Failure;
use crate::v4::test_client::TestClient;

pub const DETAIL: &str = "service/describeAppServiceDetail";

/// The contract of the first worked case.
pub fn echo_contract() -> Value {
    json!({
        "swagger": "2.0",
        "info": {"title": "swagger definition for com.x.EchoController", "version": "1.0.0"},
        "basePath": "/",
        "paths": {"/echo/{str}": {"get": {
            "operationId": "echo",
            "parameters": [{"name": "str", "in": "path", "required": true, "type": "string"}],
            "responses": {"200": {"description": "response of 200", "schema": {"type": "string"}}},
        }}},
    })
}

impl TestClient {
    /// Creates a service of application `shop`, and returns its id.
    pub fn add_service(&mut self, name: &str, version: &str, properties: Value) -> String {
        let service = json!({"appId": "shop", "serviceName": name, "version": version, "properties": properties});
        let response = self.expect_ok("POST microservices", &json!({"service": service}));
        response["serviceId"].as_str().unwrap().to_owned()
    }

    pub fn add_contract(&mut self, service_id: &str, schema_id: &str, contract: &Value) {
        let text = contract
            .as_str()
            .map_or_else(|| contract.to_string(), str::to_owned);
        self.expect_ok(
            &format!("PUT microservices/{service_id}/schemas/{schema_id}"),
            &json!({"schema": text}),
        );
    }

    pub fn add_instance(&mut self, service_id: &str, instance: Value) {
        self.expect_ok(
            &format!("POST microservices/{service_id}/instances"),
            &json!({"instance": instance}),
        );
    }

    /// The `Data` of a successful response.
    pub fn data(&mut self, path: &str) -> Value {
        let (status, mut response) = self.send(&format!("GET /pop/v1/sam/{path}"), &Value::Null);
        assert_eq!(
            (status, &response["Code"], &response["Success"]),
            (200, &json!("200"), &json!(true)),
            "{path}: {response}"
        );
        assert_eq!(
            (&response["Message"], response.get("ErrorCode")),
            (&json!("success"), None)
        );
        response["Data"].take()
    }

    /// Status, code and message of a request that is refused.
    pub fn error(&mut self, line: &str) -> (u16, String, String) {
        let (status, response) = self.send(line, &Value::Null);
        assert_eq!(
            (&response["Success"], response.get("Data")),
            (&json!(false), None),
            "{line}: {response}"
        );
        assert_eq!(response["Code"], response["ErrorCode"]);
        let text = |name: &str| {
            response[name]
                .as_str()
                .unwrap_or_else(|| panic!("{name} in {response}"))
                .to_owned()
        };
        assert_eq!(
            (
                text("RequestId").len(),
                text("TraceId").len(),
                text("HostId")
            ),
            (36, 32, String::new())
        );
        (status, text("Code"), text("Message"))
    }

    pub fn rows_of(&self, table: RegistryTable) -> usize {
        let table = RowKey::<()>::new(table, &[]);
        self.registry
            .rows
            .rows
            .keys()
            .filter(|key| key.starts_with(table.bytes()))
            .count()
    }
}

/// A registry with the service of the first worked case.
pub fn with_echo() -> TestClient {
    let mut client = TestClient::default();
    let service_id = client.add_service("echo", "1.0.0", json!({}));
    client.add_contract(&service_id, "provider", &echo_contract());
    client
}

#[test]
fn a_service_is_shown_with_its_methods() {
    let method = json!({
        "MethodController": "com.x.EchoController",
        "ReturnType": "java.lang.String",
        "ReturnDetails": "response of 200",
        "Name": "echo",
        "NameDetail": "",
        "ParameterDetails": [""],
        "RequestMethods": ["GET"],
        "ParameterTypes": ["java.lang.String"],
        "Paths": ["/echo/{str}"],
        "ParameterDefinitions": [{"Type": "java.lang.String", "Description": "", "Name": "str"}],
    });
    let expected = json!({
        "Group": "springCloud", "ServiceName": "echo", "Version": "1.0.0", "ServiceType": "springCloud",
        "ServicePorts": [], "ServiceTags": [], "EdasAppName": "shop", "Metadata": {}, "SpringApplicationName": "echo",
        "Methods": [method],
    });
    let mut client = with_echo();
    let query = format!(
        "{DETAIL}?AppId=shop&ServiceName=echo&ServiceType=springCloud&Signature=x&Timestamp=y"
    );
    assert_eq!(client.data(&query), expected);
    assert_eq!(
        client.data(&format!("{DETAIL}?AppId=shop")),
        expected,
        "the only service needs no name"
    );
    client.registry.settings.methods_double_encoded = true;
    let method = &client.data(&query)["Methods"][0];
    assert_eq!(method["Paths"], json!(["[\"/echo/{str}\"]"]));
    assert_eq!(method["ParameterTypes"], json!(["[\"java.lang.String\"]"]));
    assert_eq!(method["RequestMethods"], json!(["GET"]));
}

#[test]
fn xml_for_clients_that_ask_for_it() {
    let mut client = with_echo();
    let service_id = client.add_service("echo", "1.0.0", json!({}));
    client.add_contract(&service_id, "other", &echo_contract());
    client
        .headers
        .insert(ACCEPT, HeaderValue::from_static("application/xml"));
    let mut body = |path: &str| {
        client.send(&format!("GET /pop/v1/sam/{path}"), &Value::Null);
        String::from_utf8(client.last_response.take().unwrap().body.to_vec()).unwrap()
    };
    let detail = body(&format!("{DETAIL}?AppId=shop"));
    assert!(
        detail.contains("?><DescribeAppServiceDetailResponse><RequestId>"),
        "{detail}"
    );
    assert_eq!(
        detail
            .matches("<Methods><MethodController>com.x.EchoController</MethodController>")
            .count(),
        2
    );
    assert!(detail.contains("<Paths>/echo/{str}</Paths>"), "{detail}");
    let error = body(DETAIL);
    assert!(
        error.contains("?><Error><RequestId>") && error.contains("<Code>MissingAppId</Code>"),
        "{error}"
    );
}

#[test]
fn errors_have_the_codes_of_the_original() {
    let mut client = with_echo();
    client.add_service("bare", "1.0.0", json!({}));
    let list = "service/listAppServices";
    let cases = [
        (
            DETAIL,
            "MissingAppId",
            "AppId is mandatory for this action.",
        ),
        (
            "service/describeAppServiceDetail?AppId=",
            "InvalidParameter.NotEmpty",
            "You must specify the parameter AppId.",
        ),
        (
            "service/describeAppServiceDetail?AppId=none",
            "InvalidApplication.NotFound",
            "The current application does not exist.",
        ),
        (
            "service/describeAppServiceDetail?AppId=8c0f3a52-6f1d-4a39-9e3b-57d2c4a81e60",
            "InvalidApplication.NotFound",
            "The current application does not exist.",
        ),
        (
            "service/describeAppServiceDetail?AppId=shop&ServiceName=demo",
            "Micro.Service.MetaData.NotFound",
            "The micro service metadata not found {demo}.",
        ),
        (
            "service/describeAppServiceDetail?AppId=shop&ServiceName=bare",
            "Micro.Service.MetaData.NotFound",
            "The micro service metadata not found {bare}.",
        ),
        (
            "service/describeAppServiceDetail?AppId=shop&ServiceType=hsf",
            "InvalidParameter.Obviously",
            "The specified parameter is invalid {hsf}.",
        ),
        (
            "service/describeAppServiceDetail?AppId=shop",
            "InvalidParameter.NotEmpty",
            "You must specify the parameter ServiceName.",
        ),
        (
            "service/listAppServices?AppId=shop&NamespaceId=default",
            "InvalidParameter.WithMessage",
            "The parameter is invalid {AppId}: exactly one of AppId, NamespaceId and VpcId must \
             be specified",
        ),
        (
            "service/listAppServices?AppId=shop&PageNumber=x",
            "InvalidParameter.Format",
            "Specified parameter format is not valid.",
        ),
        (
            "service/listAppServices?AppId=shop&PageSize=0",
            "InvalidParameter.Obviously",
            "The specified parameter is invalid {0}.",
        ),
        (
            "service/listAppServices?AppId=shop&RegistryType=2",
            "MissingNacosInstanceId",
            "NacosInstanceId is mandatory for this action.",
        ),
        (
            "service/listAppServicesPage?AppId=shop",
            "MissingServiceType",
            "ServiceType is mandatory for this action.",
        ),
        (
            "app/describeApplicationInstances?AppId=shop",
            "MissingGroupId",
            "GroupId is mandatory for this action.",
        ),
    ];
    for (path, code, message) in cases {
        let expected = (400, code.to_owned(), message.to_owned());
        assert_eq!(
            client.error(&format!("GET /pop/v1/sam/{path}")),
            expected,
            "{path}"
        );
    }
    for path in ["/pop/v1/sam/service/DescribeAppServiceDetail", "/pop"] {
        let (status, code, _) = client.error(&format!("GET {path}"));
        assert_eq!((status, &*code), (404, "InvalidApi.NotFound"), "{path}");
    }
    for method in ["POST", "HEAD", "PATCH"] {
        let (status, code, _) = client.error(&format!("{method} /pop/v1/sam/{list}?AppId=shop"));
        assert_eq!((status, &*code), (405, "UnsupportedHTTPMethod"), "{method}");
        assert_eq!(client.last_response.as_ref().unwrap().headers[ALLOW], "GET");
    }
}

#[test]
fn the_highest_version_that_fits_is_shown() {
    let mut client = TestClient::default();
    for (version, group) in [("1.9.0", "blue"), ("1.10.0", "green"), ("1.2.0", "blue")] {
        let service_id = client.add_service("echo", version, json!({"group": group}));
        client.add_contract(&service_id, "provider", &echo_contract());
    }
    for (filter, version) in [
        ("", "1.10.0"),
        ("&ServiceGroup=blue", "1.9.0"),
        ("&ServiceVersion=1.2.0", "1.2.0"),
    ] {
        assert_eq!(
            client.data(&format!("{DETAIL}?AppId=shop{filter}"))["Version"],
            version,
            "{filter}"
        );
    }
    let (_, code, _) = client.error(&format!(
        "GET /pop/v1/sam/{DETAIL}?AppId=shop&ServiceGroup=red"
    ));
    assert_eq!(code, "Micro.Service.MetaData.NotFound");
}

#[test]
fn instances_add_ports_and_metadata() {
    let mut client = with_echo();
    let properties = json!({"preserved.register.source": "SPRING_CLOUD", "zone": "a"});
    let service_id = client.add_service("echo", "1.0.0", json!({}));
    client.expect_ok(
        &format!("PUT microservices/{service_id}/properties"),
        &json!({"properties": properties}),
    );
    client.expect_ok(
        &format!("POST microservices/{service_id}/tags"),
        &json!({"tags": {"team": "red"}}),
    );
    for (host, port, zone) in [("10.0.0.1", 8080, "b"), ("10.0.0.2", 7070, "c")] {
        let endpoints = [
            format!("rest://{host}:{port}"),
            format!("highway://{host}:7070"),
        ];
        client.now += 1;
        client.add_instance(
            &service_id,
            json!({"hostName": host, "endpoints": endpoints, "properties": {"zone": zone, "group": "blue"}}),
        );
    }
    let detail = client.data(&format!("{DETAIL}?AppId=shop&ServiceGroup=blue"));
    let metadata = json!({
        "group": "blue", "port": "7070", "preserved": {"register": {"source": "SPRING_CLOUD"}},
        "side": "provider", "zone": "c",
    });
    assert_eq!(detail["Metadata"].to_string(), metadata.to_string());
    assert_eq!(
        (&detail["ServiceProtocol"], &detail["ServicePorts"]),
        (&json!("HTTP"), &json!([7070, 8080]))
    );
    assert_eq!(
        (&detail["ServiceTags"], &detail["Group"]),
        (&json!(["team=red"]), &json!("blue"))
    );
}

#[test]
fn a_dubbo_definition_makes_a_dubbo_service() {
    let mut client = TestClient::default();
    let service_id = client.add_service("hello", "1.0.0", json!({}));
    let method = |types: Value| json!({"name": "sayHello", "parameterTypes": types, "returnType": "java.lang.String"});
    let definition = json!({
        "canonicalName": "com.x.HelloService",
        "parameters": {"application": "hello-provider", "version": "2.0.0", "group": "blue"},
        "methods": [method(json!(["java.lang.String"])), method(json!(["java.lang.String", "int"]))],
    });
    client.add_contract(&service_id, "com.x.HelloService", &definition);
    let detail = client.data(&format!(
        "{DETAIL}?AppId=shop&ServiceType=dubbo&ServiceVersion=2.0.0&ServiceGroup=blue"
    ));
    assert_eq!(
        (&detail["ServiceType"], &detail["DubboApplicationName"]),
        (&json!("dubbo"), &json!("hello-provider"))
    );
    assert_eq!(detail.get("SpringApplicationName"), None);
    let methods = detail["Methods"].as_array().unwrap();
    let types: Vec<&Value> = methods
        .iter()
        .map(|method| &method["ParameterTypes"])
        .collect();
    assert_eq!(
        types,
        [
            &json!(["java.lang.String"]),
            &json!(["java.lang.String", "int"])
        ]
    );
    for method in methods {
        assert_eq!(
            (&method["Name"], &method["Paths"], &method["RequestMethods"]),
            (&json!("sayHello"), &json!([]), &json!([]))
        );
    }
    client.expect_ok(
        &format!("DELETE microservices/{service_id}/schemas/com.x.HelloService"),
        &Value::Null,
    );
    assert_eq!(
        (
            client.rows_of(RegistryTable::DubboService),
            client.rows_of(RegistryTable::ContractMethods)
        ),
        (0, 0)
    );
}

#[test]
fn methods_of_all_contracts_are_in_one_order() {
    let mut client = TestClient::default();
    let service_id = client.add_service("echo", "1.0.0", json!({}));
    let [get_b, post_b, put_a, trace_a, get_c] =
        ["getB", "postB", "putA", "traceA", "getC"].map(|name| json!({"operationId": name}));
    let paths =
        json!({"/b": {"post": post_b, "get": get_b}, "/a": {"trace": trace_a, "put": put_a}});
    client.add_contract(&service_id, "y", &json!({"paths": paths}));
    client.add_contract(&service_id, "x", &json!({"paths": {"/c": {"get": get_c}}}));
    let detail = client.data(&format!("{DETAIL}?AppId=shop"));
    let names = detail["Methods"]
        .as_array()
        .unwrap()
        .iter()
        .map(|method| (&method["MethodController"], &method["Name"]));
    let names: Vec<String> = names
        .map(|(class, name)| format!("{class}.{name}").replace('"', ""))
        .collect();
    assert_eq!(names, ["x.getC", "y.putA", "y.traceA", "y.getB", "y.postB"]);
}

/// Nodes without replicas fetch the methods, and then give the same response.
#[test]
fn every_node_gives_the_same_answer() {
    let mut client = with_echo();
    let path = format!("{DETAIL}?AppId=shop");
    let expected = client.data(&path);
    assert_eq!(client.data(&path), expected);
    let MemoryRegistry {
        store,
        settings,
        rows,
        ..
    } = &client.registry;
    let uri = format!("/pop/v1/sam/{path}").parse().unwrap();
    let request = RegistryRequest::new(
        &http::Method::GET,
        &uri,
        Default::default(),
        Default::default(),
        0,
        1,
    );
    let Err(Failure::NeedsRows(keys)) =
        handle(&request, settings, &mut Draft::new(store, &|_| None, 1))
    else {
        panic!("the methods are large rows");
    };
    let fetch = |key: &bytes::Bytes| {
        let (revision, value) = keys.contains(key).then(|| rows.rows.get(key)).flatten()?;
        Some(LargeRow::Found {
            revision: *revision,
            value: value.clone(),
        })
    };
    let response = handle(&request, settings, &mut Draft::new(store, &fetch, 1)).unwrap();
    let response: Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(response["Data"].to_string(), expected.to_string());
}

#[test]
fn hostile_contracts_are_kept_and_have_no_methods() {
    let mut client = TestClient::default();
    let service_id = client.add_service("echo", "1.0.0", json!({}));
    let bombs = [
        "null".to_owned(),
        "[".repeat(1 << 20),
        format!("{{\"a\":\"{}\"}}", "x".repeat(2_000_000)),
        "a: *b".to_owned(),
    ];
    for bomb in bombs {
        client.add_contract(&service_id, "bomb", &json!(bomb));
        let detail = client.data(&format!("{DETAIL}?AppId=shop"));
        assert_eq!(detail["Methods"], json!([]));
        let warning = detail["Warnings"][0].as_str().unwrap();
        assert!(
            warning.starts_with("bomb: the contract ") && warning.len() < 300,
            "{warning}"
        );
        assert_eq!(client.rows_of(RegistryTable::ContractMethods), 1);
    }
}

#[test]
fn each_interface_of_a_dubbo_provider_is_a_service() {
    let mut client = TestClient::default();
    let service_id = client.add_service("prices", "3.0.0", json!({}));
    for (schema_id, url) in [
        (
            "a",
            "dubbo://prices:8082/demo.Price?group=g&version=1.0&methods=price,items",
        ),
        (
            "b",
            "rest://prices:8083/web/demo.Price?group=g&interface=demo.Price&version=1.0&methods=price%2Citems",
        ),
        (
            "c",
            "dubbo://prices:8082/demo.Price?group=h&version=1.0&methods=price",
        ),
        (
            "d",
            "dubbo://prices:8082/demo.Tax?group=g&version=2.0&methods=rate",
        ),
    ] {
        client.add_contract(&service_id, schema_id, &json!(url));
    }
    let texts = |list: &Value, fields: &[&str]| -> Vec<String> {
        let line = |one: &Value| {
            fields
                .iter()
                .map(|field| one[*field].as_str().unwrap())
                .collect::<Vec<_>>()
                .join(" ")
        };
        list.as_array().unwrap().iter().map(line).collect()
    };
    let listed = client.data("service/listAppServices?AppId=shop&ServiceType=dubbo");
    let expected = ["demo.Price g 1.0", "demo.Price h 1.0", "demo.Tax g 2.0"];
    assert_eq!(
        texts(&listed, &["ServiceName", "ServiceGroup", "ServiceVersion"]),
        expected
    );
    let detail = client.data(&format!(
        "{DETAIL}?AppId=shop&ServiceName=demo.Price&ServiceGroup=g"
    ));
    assert_eq!(
        texts(&detail["Methods"], &["MethodController", "Name"]),
        ["demo.Price items", "demo.Price price"]
    );
    let (_, code, _) = client.error(&format!(
        "GET /pop/v1/sam/{DETAIL}?AppId=shop&ServiceName=prices"
    ));
    assert_eq!(
        code, "InvalidParameter.NotEmpty",
        "the provider has several interfaces"
    );
}

#[test]
fn a_service_that_runs_comes_first_and_then_the_one_nearest_to_production() {
    let mut client = TestClient::default();
    let [development, production] =
        [("development", "2.0.0"), ("production", "1.0.0")].map(|(environment, version)| {
            let service =
                json!({"appId": "shop", "serviceName": "echo", "version": version, "environment": environment});
            let service_id = client.expect_ok("POST microservices", &json!({"service": service}))["serviceId"].clone();
            client.add_contract(service_id.as_str().unwrap(), "provider", &echo_contract());
            service_id.as_str().unwrap().to_owned()
        });
    for (starts, expected) in [(&development, "development"), (&production, "production")] {
        client.add_instance(starts, json!({"hostName": "h"}));
        assert_eq!(
            client.data(&format!("{DETAIL}?AppId=shop"))["Environment"],
            expected
        );
        let page = client.data("app/describeApplicationInstances?AppId=shop&GroupId=echo");
        assert_eq!(
            (&page["TotalSize"], &page["Instances"][0]["GroupId"]),
            (&json!(1), &json!(starts))
        );
    }
    assert_eq!(
        client.data(&format!("{DETAIL}?AppId=shop&Environment=development"))["Version"],
        "2.0.0"
    );
}
