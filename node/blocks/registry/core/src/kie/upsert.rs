//! Creates or replaces a value for an operator, in one commit. Only nodes send this request.
//!
//! Unlike kie's own API, it derives the type of the value and checks its syntax.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::edit::edit;
use super::error::{KieError, KieErrorCode};
use super::input::{check_text, check_type, check_value};
use super::model::NewConfigValue;
use super::overview::value_id;
use super::syntax::{check_syntax, infer_type};
use crate::call::{Call, Route, RunsAt};
use crate::draft::{Draft, read};
use crate::request::Verb;
use crate::response::{Handled, HandlerResponse};

/// The methods of `/v1/{project}/kie/upsert`.
pub(crate) const ROUTES: &[Route] = &[(Verb::Put, RunsAt::Leader, upsert)];

/// The body of `PUT /v1/{project}/kie/upsert`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct KieUpsert {
    /// The key, which identifies the value together with the labels.
    pub key: String,
    /// The labels, by name.
    pub labels: BTreeMap<String, String>,
    /// The text, of at most 128 KiB.
    pub text: String,
    /// The type. Without it, [`infer_type`] decides by the stored type and the key.
    pub value_type: Option<String>,
    /// Whether an existing value is kept. The response is then 409.
    pub if_absent: bool,
    /// The revision that the value must have. Otherwise the response is 409.
    #[serde(default)]
    pub revision: Option<u64>,
}

/// Checks that a value with this key, these labels and this text can be created.
///
/// # Errors
///
/// The rule that the value breaks, as text for the user.
pub fn check_new(key: &str, labels: &BTreeMap<String, String>, text: &str) -> Result<(), String> {
    let mut new = NewConfigValue {
        key: key.to_owned(),
        labels: labels.clone(),
        ..NewConfigValue::default()
    };
    // Unlike other labels, a group of Nacos may have colons.
    if let Some(group) = new.labels.get_mut("group") {
        *group = group.replace(':', "-");
    }

    check_value(&new)
        .and(check_text(text))
        .map_err(|error| error.detail)
}

fn upsert(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let KieUpsert {
        key,
        labels,
        text,
        value_type,
        if_absent,
        revision,
    } = read(&call.request.body)?;
    check_text(&text)?;

    let id = value_id(&call.tenant, &key, &labels);
    let stored = draft.get(&call.tenant.config_value(&id))?;
    if revision.is_some() && revision != stored.as_ref().map(|row| row.shown.update_revision) {
        let reason = "the value has changed since it was read";
        return Err(KieError::new(KieErrorCode::RecordExists, reason).into());
    }
    if stored.is_none() {
        check_new(&key, &labels, &text).map_err(KieError::invalid)?;
    } else if if_absent {
        return Err(KieError::new(KieErrorCode::RecordExists, "the value exists").into());
    }

    let stored_type = stored.as_ref().map_or("", |row| &row.shown.value_type);
    let value_type = value_type
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| infer_type(&key, stored_type).unwrap_or_default().to_owned());
    check_type(&value_type)?;
    check_syntax(&value_type, &text).map_err(|error| {
        KieError::invalid(format!("{error}; correct it, or give it the type `text`"))
    })?;

    let new = NewConfigValue {
        key,
        value: text,
        value_type,
        labels,
        ..NewConfigValue::default()
    };
    edit(call, draft, |editor| editor.upsert(stored, new))?;
    Ok(HandlerResponse::empty())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::kie::test_client::{create, request, send, send_json};
    use crate::memory::MemoryRegistry;

    const UPSERT: &str = "PUT /v1/default/kie/upsert";

    fn shop(text: &str) -> KieUpsert {
        KieUpsert {
            key: "shop.yml".to_owned(),
            text: text.to_owned(),
            ..KieUpsert::default()
        }
    }

    /// Returns the status of the request, and then the text and type of the only value.
    fn set(registry: &mut MemoryRegistry, body: KieUpsert) -> Value {
        let mut request = request(UPSERT, &json!(body));
        request.is_internal = true;
        let status = registry.run(&request).0.status.as_u16();

        let (_, list) = send_json(registry, "GET /v1/default/kie/kv", &Value::Null);
        json!([
            status,
            list["data"][0]["value"],
            list["data"][0]["value_type"]
        ])
    }

    #[test]
    fn a_value_gets_the_type_of_its_name_and_must_fit_it() {
        let registry = &mut MemoryRegistry::default();
        create(registry, &json!({"key": "shop.yml", "value": "a: 1"}));
        assert_eq!(set(registry, shop("a: 2")), json!([200, "a: 2", "yaml"]));
        assert_eq!(set(registry, shop("a: [")), json!([400, "a: 2", "yaml"]));

        let typed = |name: &str| KieUpsert {
            value_type: Some(name.to_owned()),
            ..shop("a: [")
        };
        assert_eq!(set(registry, typed("toml")), json!([400, "a: 2", "yaml"]));
        assert_eq!(set(registry, typed("text")), json!([200, "a: [", "text"]));
    }

    #[test]
    fn if_absent_keeps_an_existing_value() {
        let registry = &mut MemoryRegistry::default();
        let imported = |text| KieUpsert {
            if_absent: true,
            ..shop(text)
        };
        assert_eq!(
            set(registry, imported("a: 1")),
            json!([200, "a: 1", "yaml"])
        );
        assert_eq!(
            set(registry, imported("a: 2")),
            json!([409, "a: 1", "yaml"])
        );
    }

    #[test]
    fn clients_cannot_reach_the_endpoint() {
        let response = send(&mut MemoryRegistry::default(), UPSERT, &json!(shop("a: 1")));
        assert_eq!(response.status, 404);
    }
}
