//! Converts products, developers and apps to and from the formats of Apigee's management API. Its
//! XML has the fields of its JSON with a capital first letter, and each list is an element around
//! its items.

use callboard_util::work::parse_json;
use serde_json::{Map, Value, json};

use crate::bundle::XmlElement;
use crate::directory::ClientDirectory;
use crate::entity::{AppDeveloper, DeveloperApp};

/// The fields that are lists, each with the element of one item.
const LISTS: [(&str, &str); 10] = [
    ("apiProducts", "ApiProduct"),
    ("apiResources", "ApiResource"),
    ("apps", "App"),
    ("attributes", "Attribute"),
    ("ciphers", "Cipher"),
    ("credentials", "Credential"),
    ("environments", "Environment"),
    ("protocols", "Protocol"),
    ("proxies", "Proxy"),
    ("scopes", "Scope"),
];

pub(crate) fn developer_json(developer: &AppDeveloper, directory: &ClientDirectory) -> Value {
    let mut document = json!(developer);
    document["apps"] = directory
        .apps_for(developer)
        .into_iter()
        .map(|app| json!(app.name))
        .collect();
    document
}

pub(crate) fn app_json(app: &DeveloperApp, directory: &ClientDirectory) -> Value {
    let mut document = json!(app);
    document["developerId"] = json!(
        directory
            .developer(&app.developer)
            .map(|developer| &developer.developer_id)
    );
    document["appFamily"] = "default".into();
    document
}

/// Parses the fields of a body in JSON or XML. Clients write `5` or `"5"`, so all simple values
/// become texts.
pub(super) fn parse_fields(body: &[u8]) -> Result<Value, String> {
    let text = std::str::from_utf8(body)
        .map_err(|error| error.to_string())?
        .trim_start_matches('\u{feff}')
        .trim();
    let value = if text.starts_with('<') {
        from_xml(&XmlElement::parse(text)?)
    } else {
        stringify_scalars(
            parse_json(text.as_bytes()).map_err(|error| format!("the body is no JSON: {error}"))?,
        )
    };

    if value.is_object() {
        Ok(value)
    } else {
        Err("the body has no fields".to_owned())
    }
}

/// Converts booleans and numbers to strings, and drops null fields.
fn stringify_scalars(value: Value) -> Value {
    match value {
        Value::Bool(_) | Value::Number(_) => Value::String(value.to_string()),
        Value::Array(items) => Value::Array(items.into_iter().map(stringify_scalars).collect()),
        Value::Object(fields) => {
            let non_null = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(
                non_null
                    .map(|(name, value)| (name, stringify_scalars(value)))
                    .collect(),
            )
        }
        Value::Null | Value::String(_) => value,
    }
}

fn from_xml(element: &XmlElement) -> Value {
    let mut fields = Map::new();
    if let Some(name) = element.attribute("name") {
        fields.insert("name".to_owned(), json!(name));
    }
    if element.children.is_empty() {
        if fields.is_empty() {
            return element.trimmed_text().into();
        }
        if !element.is_blank() {
            fields.insert("value".to_owned(), json!(element.trimmed_text()));
        }
    }

    for child in &element.children {
        let name = map_first_char(&child.name, char::to_ascii_lowercase);
        if LISTS.iter().any(|(list, _)| *list == name) && child.trimmed_text().is_empty() {
            fields.insert(name, child.children.iter().map(from_xml).collect());
        } else if name == "entry" || name == "attribute" {
            if let Value::Array(items) = fields.entry(name).or_insert_with(|| json!([])) {
                items.push(from_xml(child));
            }
        } else if !child.is_blank() {
            fields.insert(name, from_xml(child));
        }
    }

    Value::Object(fields)
}

fn map_first_char(name: &str, change: fn(&char) -> char) -> String {
    let mut letters = name.chars();
    letters
        .next()
        .map(|first| change(&first))
        .into_iter()
        .chain(letters)
        .collect()
}

/// Converts an entity to an element with this name.
pub(crate) fn to_xml(name: &str, value: &Value) -> XmlElement {
    let mut element = XmlElement {
        name: name.to_owned(),
        ..XmlElement::default()
    };
    let Value::Object(fields) = value else {
        element.text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        return element;
    };

    // Below `OperationGroup` Apigee keeps the names of JSON, and repeats an element for each
    // item of a list.
    let keeps_json_names =
        ["OperationGroup", "operationConfigs", "operations", "quota"].contains(&name);
    for (field, value) in fields {
        let child_name = match field.as_str() {
            "apiproduct" => "Name".to_owned(),
            _ if keeps_json_names => field.clone(),
            _ => map_first_char(field, char::to_ascii_uppercase),
        };
        let list = if keeps_json_names {
            None
        } else {
            LISTS.iter().find(|(list, _)| list == field)
        };
        match (value.as_array(), list) {
            (Some(items), Some((_, item))) => {
                let children = items.iter().map(|entry| to_xml(item, entry)).collect();
                element.children.push(XmlElement {
                    name: child_name,
                    children,
                    ..XmlElement::default()
                });
            }
            (Some(items), None) => element
                .children
                .extend(items.iter().map(|entry| to_xml(&child_name, entry))),
            (None, _) => element.children.push(to_xml(&child_name, value)),
        }
    }

    element
}

/// Whether an XML element with this name wraps the items of a list.
pub(crate) fn is_list_element(name: &str) -> bool {
    LISTS
        .iter()
        .any(|(list, _)| list.eq_ignore_ascii_case(name))
}
