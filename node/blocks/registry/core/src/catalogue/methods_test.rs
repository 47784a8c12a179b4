//! What the catalogue takes from contracts, and what from a running instance.

use callboard_util::work::WorkBudget;
use serde_json::{Value, json};

use super::tests::DETAIL;
use crate::contract::{
    ContractDocument, ContractQuery, ContractSource, DocumentLocations, LearnedContract,
};
use crate::v4::test_client::TestClient;

/// A service with these contracts, and one instance with these properties.
fn stock(contracts: &[Value], properties: &Value) -> TestClient {
    let mut client = TestClient::default();
    let service_id = client.add_service("stock", "1.0.0", json!({}));
    contracts
        .iter()
        .for_each(|contract| client.add_contract(&service_id, "stockController", contract));
    let instance = json!({"instanceId": "a", "hostName": "h", "endpoints": ["rest://h:1"], "properties": properties});
    client.add_instance(&service_id, instance);
    client
}

/// The instance with these properties tells two handlers.
fn expose_mappings(client: &mut TestClient, properties: Value) {
    let mapping = |name: &str, verb: &str, descriptor: &str| {
        json!({"details": {
            "handlerMethod": {"className": "x.Stock", "name": name, "descriptor": descriptor},
            "requestMappingConditions": {"methods": [verb], "patterns": ["/items/{id}"]},
        }})
    };
    let handlers = [
        mapping("find", "GET", "(J)Ljava/util/List;"),
        mapping("remove", "DELETE", "(J)V"),
    ];
    let mappings = json!({"contexts": {"stock": {"mappings": {"dispatcherHandlers": {"webHandler": handlers}}}}});
    let mut learned = LearnedContract::default();
    learned.read(
        ContractDocument::SpringMappings,
        mappings.to_string().into(),
        &WorkBudget::default(),
    );
    let places =
        DocumentLocations::from_url("http://h:1", &serde_json::from_value(properties).unwrap())
            .unwrap();
    let query = ContractQuery {
        service: ["default", "default", "", "shop", "stock"].map(str::to_owned),
        sources: vec![ContractSource::Instance {
            places,
            start: "a 0".to_owned(),
        }],
    };
    let key = query.key().bytes().clone();
    assert_eq!(ContractQuery::from_key(&key), Some(query));
    client
        .registry
        .rows
        .rows
        .insert(key, (1, learned.into_row().unwrap()));
}

fn detail(client: &mut TestClient) -> Value {
    client.data(&format!("{DETAIL}?AppId=shop"))
}

/// Each method on one line, and a last line if there are warnings.
pub fn lines(detail: &Value) -> Vec<String> {
    let line = |method: &Value| {
        let [paths, result, class, name] =
            ["Paths", "ReturnType", "MethodController", "Name"].map(|name| &method[name]);
        let parameters = method["ParameterDefinitions"].as_array().unwrap().iter();
        let parameters: Vec<String> = parameters
            .map(|one| format!("{} {}", one["Type"], one["Name"]))
            .collect();
        format!("{paths} {result} {class}.{name}({})", parameters.join(", ")).replace('"', "")
    };
    let warned = detail.get("Warnings").map(|_| "warnings".to_owned());
    detail["Methods"]
        .as_array()
        .unwrap()
        .iter()
        .map(line)
        .chain(warned)
        .collect()
}

#[test]
fn a_path_is_never_shown_as_a_name_and_mappings_win_over_a_poorer_contract() {
    let remove = json!({"tags": ["stock-controller"], "operationId": "/items/{id}_1"});
    let mut client = stock(
        &[json!({"paths": {"/items/{id}": {"delete": remove}}})],
        &json!({}),
    );
    assert_eq!(
        lines(&detail(&mut client)),
        ["[/items/{id}] void .()", "warnings"]
    );
    expose_mappings(&mut client, json!({}));
    let expected = [
        "[/items/{id}] java.util.List x.Stock.find(long arg0)",
        "[/items/{id}] void x.Stock.remove(long arg0)",
    ];
    assert_eq!(lines(&detail(&mut client)), expected);
}

#[test]
fn a_contract_adds_what_mappings_lack_also_below_a_context_path() {
    let find = json!({
        "operationId": "find",
        "parameters": [{"name": "id", "in": "path", "type": "integer", "format": "int64"}],
        "responses": {"200": {"schema": {"type": "array", "items": {"type": "string"}}}},
    });
    let contract = json!({
        "swagger": "2.0", "info": {"title": "swagger definition for x.Stock"}, "basePath": "/shop",
        "paths": {"/items/{id}": {"get": find}, "/old/items/{id}": {"get": {"operationId": "old"}}},
    });
    let properties = json!({"context-path": "/shop"});
    let mut client = stock(&[contract], &properties);
    expose_mappings(&mut client, properties);
    let expected = [
        "[/shop/items/{id}] java.util.List<java.lang.String> x.Stock.find(long id)",
        "[/shop/items/{id}] void x.Stock.remove(long arg0)",
        "[/shop/old/items/{id}] void x.Stock.old()",
    ];
    assert_eq!(lines(&detail(&mut client)), expected);
}

#[test]
fn an_app_that_exposes_nothing_is_shown_with_the_line_to_add() {
    let shown = detail(&mut stock(&[], &json!({"side": "own"})));
    let hint = shown["Warnings"][0].as_str().unwrap();
    assert!(
        hint.contains("management.endpoints.web.exposure.include=health,mappings"),
        "{hint}"
    );
    assert_eq!(
        shown["Metadata"],
        json!({"callboard": {"hint": hint}, "port": "1", "side": "own"})
    );
    assert_eq!(shown["Methods"], json!([]));
}
