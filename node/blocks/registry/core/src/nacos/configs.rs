//! The handlers for the configurations of Nacos.
//!
//! They are stored as values of `kie`, the ServiceComb configuration API, so clients of both see
//! the same data. For Nacos, a disabled value does not exist.

use std::collections::BTreeMap;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::name::DEFAULT_GROUP;
use crate::accounts::access::check_update;
use crate::call::Call;
use crate::draft::Draft;
use crate::json;
use crate::kie::edit::edit;
use crate::kie::error::{KieError, KieErrorCode};
use crate::kie::input::{TEXT_TYPES, check_value};
use crate::kie::model::{ConfigRow, ConfigValue, NewConfigValue};
use crate::kie::overview::value_id;
use crate::kie::syntax::infer_type;
use crate::kie::texts::with_texts;
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

const ENABLED: &str = "enabled";
/// The options of gray and encrypted publications.
pub(super) const UNSUPPORTED_OPTIONS: [&str; 4] =
    ["betaIps", "tag", "grayName", "encryptedDataKey"];

/// A configuration that a client listens to, with the digest of its copy.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ListenedConfig {
    pub tenant: String,
    pub group: String,
    pub data_id: String,
    /// The MD5 digest of the client's copy, or empty if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub md5: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListenBody {
    config_listen_contexts: Vec<ListenedConfig>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PublicationBody {
    content: String,
    cas_md5: String,
    addition_map: BTreeMap<String, String>,
}

/// `GET configs/{group}/{data id}`
pub(super) fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let stored = draft.peek(&call.tenant.config_value(&id_in_path(call)))?;
    let value = enabled_values(stored, &call.tenant, draft)?
        .pop()
        .ok_or_else(KieError::not_found)?;
    Ok(HandlerResponse::json(&json!({
        "content": value.value, "contentType": value.value_type, "md5": content_md5(&value),
        "lastModified": value.update_time.saturating_mul(1_000),
        "beta": false, "encryptedDataKey": "",
    })))
}

/// `GET configs`: lists the configurations in the body whose client copy is outdated.
pub(super) fn compare(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: ListenBody = json::read(&call.request.body, &[]).map_err(KieError::invalid)?;
    let id = |config: &ListenedConfig| config_id(&call.tenant, &config.group, &config.data_id);

    let mut stored = Vec::new();
    for config in &body.config_listen_contexts {
        stored.extend(draft.peek(&call.tenant.config_value(&id(config)))?);
    }
    let values = enabled_values(stored, &call.tenant, draft)?;
    let digests: BTreeMap<_, _> = values
        .iter()
        .map(|value| (&value.id, content_md5(value)))
        .collect();

    let mut changed = body.config_listen_contexts;
    changed.retain(|config| digests.get(&id(config)).map_or("", String::as_str) != config.md5);
    for config in &mut changed {
        config.md5.clear();
    }
    Ok(HandlerResponse::json(&json!({ "changedConfigs": changed })))
}

/// `POST configs/{group}/{data id}`. With `casMd5`, it replaces only the content that has this
/// digest.
pub(super) fn publish(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: PublicationBody = json::read(&call.request.body, &[]).map_err(KieError::invalid)?;
    let option = |name: &str| {
        body.addition_map
            .get(name)
            .filter(|value| !value.is_empty())
    };

    // Ignoring these options would give all clients what is meant for a few, or a text that they
    // cannot decrypt.
    if let Some(name) = UNSUPPORTED_OPTIONS
        .iter()
        .find(|name| option(name).is_some())
    {
        return Err(
            KieError::invalid(format!("a configuration with {name} is not supported")).into(),
        );
    }

    let mut new = NewConfigValue {
        key: call.parameter(2).to_owned(),
        value: body.content,
        value_type: option("type")
            .filter(|kind| TEXT_TYPES.contains(&kind.as_str()))
            .cloned()
            .unwrap_or_default(),
        status: ENABLED.to_owned(),
        ..NewConfigValue::default()
    };
    check_value(&new)?;
    new.labels = group_labels(call.parameter(1));

    let stored = draft.get(&call.tenant.config_value(&id_in_path(call)))?;
    if stored.is_some() {
        check_update(call, "config", draft)?;
    } else if option("type").is_none() {
        new.value_type = infer_type(&new.key, "").unwrap_or_default().to_owned();
    }
    if !body.cas_md5.is_empty()
        && enabled_values(stored.clone(), &call.tenant, draft)?
            .iter()
            .any(|value| content_md5(value) != body.cas_md5)
    {
        return Err(KieError::new(
            KieErrorCode::RecordExists,
            "the content has changed: casMd5 is not its digest",
        )
        .into());
    }

    edit(call, draft, |editor| editor.upsert(stored, new))?;
    Ok(HandlerResponse::json_text("{}"))
}

/// `DELETE configs/{group}/{data id}`
pub(super) fn remove(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    edit(call, draft, |editor| {
        editor.delete(&[id_in_path(call)].into())
    })?;
    Ok(HandlerResponse::json_text("{}"))
}

/// Returns the enabled values among `stored`, with their texts.
pub(crate) fn enabled_values(
    stored: impl IntoIterator<Item = ConfigRow>,
    tenant: &Tenant,
    draft: &mut Draft<'_>,
) -> Result<Vec<ConfigValue>, Failure> {
    let enabled: Vec<ConfigRow> = stored
        .into_iter()
        .filter(|row| row.shown.status == ENABLED)
        .collect();
    let count = enabled.len();
    let values = with_texts(enabled, tenant, draft)?;

    // A text has vanished since its row was read. Fail, because a client would treat a missing
    // value as deleted, and drop its own copy.
    if values.len() < count {
        return Err(KieError::new(
            KieErrorCode::Internal,
            "the configuration has just changed: ask again",
        )
        .into());
    }
    Ok(values)
}

/// The id of the value that holds a configuration.
pub(crate) fn config_id(tenant: &Tenant, group: &str, data_id: &str) -> String {
    value_id(tenant, data_id, &group_labels(group))
}

fn id_in_path(call: &Call<'_>) -> String {
    config_id(&call.tenant, call.parameter(1), call.parameter(2))
}

/// Returns the labels of the configurations in a group.
pub fn group_labels(group: &str) -> BTreeMap<String, String> {
    if matches!(group, "" | DEFAULT_GROUP) {
        BTreeMap::new()
    } else {
        [("group".to_owned(), group.to_owned())].into()
    }
}

fn content_md5(value: &ConfigValue) -> String {
    hex::encode(Md5::digest(&value.value))
}
