//! Entities as the vendor writes them. Its XML has the fields of its JSON with a capital first
//! letter, and each list is an element around its items.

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

pub(crate) fn developer_json(developer: &AppDeveloper, known: &ClientDirectory) -> Value {
    let mut shown = json!(developer);
    shown["apps"] = known
        .apps_of(developer)
        .into_iter()
        .map(|app| json!(app.name))
        .collect();
    shown
}

pub(crate) fn app_json(app: &DeveloperApp, known: &ClientDirectory) -> Value {
    let mut shown = json!(app);
    shown["developerId"] = json!(
        known
            .developer(&app.developer)
            .map(|developer| &developer.developer_id)
    );
    shown["appFamily"] = "default".into();
    shown
}

/// The fields of a body in JSON or XML. Clients write `5` or `"5"`, so all simple values become
/// texts.
pub(super) fn read(body: &[u8]) -> Result<Value, String> {
    let text = std::str::from_utf8(body)
        .map_err(|error| error.to_string())?
        .trim_start_matches('\u{feff}')
        .trim();
    let value = match text.starts_with('<') {
        true => of_xml(&XmlElement::parse(text)?),
        false => with_texts(
            parse_json(text.as_bytes()).map_err(|error| format!("the body is no JSON: {error}"))?,
        ),
    };
    if value.is_object() {
        Ok(value)
    } else {
        Err("the body has no fields".to_owned())
    }
}

fn with_texts(value: Value) -> Value {
    match value {
        Value::Bool(_) | Value::Number(_) => Value::String(value.to_string()),
        Value::Array(items) => Value::Array(items.into_iter().map(with_texts).collect()),
        Value::Object(fields) => {
            let given = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(
                given
                    .map(|(name, value)| (name, with_texts(value)))
                    .collect(),
            )
        }
        Value::Null | Value::String(_) => value,
    }
}

fn of_xml(element: &XmlElement) -> Value {
    let mut fields = Map::new();
    fields.extend(
        element
            .attribute("name")
            .map(|name| ("name".to_owned(), json!(name))),
    );
    if element.children.is_empty() {
        if fields.is_empty() {
            return element.trimmed().into();
        }
        fields
            .extend((!element.is_blank()).then(|| ("value".to_owned(), json!(element.trimmed()))));
    }
    for child in &element.children {
        let name = with_first(&child.name, char::to_ascii_lowercase);
        if LISTS.iter().any(|(list, _)| *list == name) && child.trimmed().is_empty() {
            fields.insert(name, child.children.iter().map(of_xml).collect());
        } else if name == "entry" || name == "attribute" {
            if let Value::Array(items) = fields.entry(name).or_insert_with(|| json!([])) {
                items.push(of_xml(child));
            }
        } else if !child.is_blank() {
            fields.insert(name, of_xml(child));
        }
    }
    Value::Object(fields)
}

fn with_first(name: &str, change: fn(&char) -> char) -> String {
    let mut letters = name.chars();
    letters
        .next()
        .map(|first| change(&first))
        .into_iter()
        .chain(letters)
        .collect()
}

/// An entity as an element with this name.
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
    // Below `OperationGroup` the vendor keeps the names of JSON, and repeats an element for each
    // item of a list.
    let is_plain = ["OperationGroup", "operationConfigs", "operations", "quota"].contains(&name);
    for (field, value) in fields {
        let own = match field.as_str() {
            "apiproduct" => "Name".to_owned(),
            _ if is_plain => field.clone(),
            _ => with_first(field, char::to_ascii_uppercase),
        };
        match (
            value.as_array(),
            LISTS
                .iter()
                .find(|(list, _)| list == field)
                .filter(|_| !is_plain),
        ) {
            (Some(items), Some((_, item))) => {
                let children = items.iter().map(|one| to_xml(item, one)).collect();
                element.children.push(XmlElement {
                    name: own,
                    children,
                    ..XmlElement::default()
                });
            }
            (Some(items), None) => element
                .children
                .extend(items.iter().map(|one| to_xml(&own, one))),
            (None, _) => element.children.push(to_xml(&own, value)),
        }
    }
    element
}
