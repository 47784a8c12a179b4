//! The endpoints that create, read, list, update and delete configuration values, compatible with
//! servicecomb-kie.

use std::collections::BTreeSet;

use http::StatusCode;
use http::header::HeaderName;
use serde::{Deserialize, Serialize};

use super::edit::edit;
use super::error::{KieError, KieErrorCode};
use super::input::{check_items, check_status, check_text, check_value, json_body};
use super::model::{ConfigValue, NewConfigValue, label_format};
use super::query::ValueQuery;
use super::texts::{LongTexts, with_texts};
use crate::call::Call;
use crate::draft::Draft;
use crate::response::{Failure, Handled, HandlerResponse};

/// The header with the domain's revision. Clients send it back as `revision` in their next poll.
pub const REVISION: HeaderName = HeaderName::from_static("x-kie-revision");

#[derive(Serialize)]
struct ValueList {
    total: usize,
    data: Vec<ConfigValue>,
}

/// `POST kv`
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let created = create_value(call, json_body(call)?, draft)?;
    Ok(HandlerResponse::json(&created))
}

/// Creates a value, unless there is one with its key and labels.
pub fn create_value(
    call: &Call<'_>,
    new: NewConfigValue,
    draft: &mut Draft<'_>,
) -> Result<ConfigValue, Failure> {
    check_value(&new)?;

    edit(call, draft, |editor| {
        if editor.find_same(&new)?.is_some() {
            let detail = "there is a value with this key and these labels";
            return Err(KieError::new(KieErrorCode::RecordExists, detail).into());
        }
        editor.check_quota()?;
        Ok(editor.create(new))
    })
}

/// Loads the value named in the path, or fails with error 404001.
pub fn required(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<ConfigValue, Failure> {
    let stored = draft.peek(&call.tenant.config_value(call.parameter(2)))?;
    let values = with_texts(stored.into_iter().collect(), &call.tenant, draft)?;
    Ok(values.into_iter().next().ok_or_else(KieError::not_found)?)
}

/// `GET kv/{id}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut value = required(call, draft)?;
    value.label_format = label_format(&value.labels);
    Ok(HandlerResponse::json(&value))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ChangeBody {
    value: String,
    status: String,
}

/// `PUT kv/{id}`: updates the text or the status. An empty field is left unchanged.
pub fn change(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let ChangeBody { value, status } = json_body(call)?;
    let changed = change_value(call, value, status, draft)?;
    Ok(HandlerResponse::json(&changed))
}

/// Changes the value named in the path.
pub fn change_value(
    call: &Call<'_>,
    text: String,
    status: String,
    draft: &mut Draft<'_>,
) -> Result<ConfigValue, Failure> {
    check_text(&text)?;
    check_status(&status)?;

    edit(call, draft, |editor| {
        let stored = editor
            .find(call.parameter(2))?
            .ok_or_else(KieError::not_found)?;
        editor.change(stored, text, status)
    })
}

/// `DELETE kv/{id}`
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let id = BTreeSet::from([call.parameter(2).to_owned()]);
    let deleted = edit(call, draft, |editor| editor.delete(&id))?;
    if deleted == 0 {
        return Err(KieError::not_found().into());
    }
    Ok(HandlerResponse::text(StatusCode::NO_CONTENT, ""))
}

/// The ids in the body of a request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct IdList {
    pub ids: BTreeSet<String>,
}

/// `DELETE kv`: deletes several values. Unknown ids are ignored.
pub fn delete_many(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let IdList { ids } = json_body(call)?;
    check_items(ids.len())?;
    edit(call, draft, |editor| editor.delete(&ids))?;
    Ok(HandlerResponse::text(StatusCode::NO_CONTENT, ""))
}

/// `GET kv`. It never waits: [`plan_poll`](super::poll::plan_poll) does that before.
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let query = ValueQuery::from_request(call.request)?;
    let summary = draft
        .peek(&call.tenant.domain_summary())?
        .unwrap_or_default();
    if query.is_up_to_date(summary) {
        return Ok(HandlerResponse::text(StatusCode::NOT_MODIFIED, ""));
    }

    let (total, data) = query.find(&call.tenant, draft)?;
    Ok(HandlerResponse::json(&ValueList { total, data })
        .header(REVISION, &summary.revision().to_string()))
}

/// `GET revision/{id}`: the value at all revisions that are kept, the newest first.
pub fn history(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let id = call.parameter(2);
    // servicecomb-kie returns this error rather than 404.
    let unknown = || KieError::plain(KieErrorCode::Internal);
    let stored = draft
        .peek(&call.tenant.config_value(id))?
        .ok_or_else(unknown)?;

    let mut long_texts = LongTexts::new(draft, &call.tenant);
    let mut data = Vec::with_capacity(stored.texts.len());
    for (revision, _) in stored.texts.iter().rev() {
        data.extend(long_texts.read_past(id, *revision)?);
    }
    let mut data = long_texts.finish(data)?;

    for value in &mut data {
        value.label_format = label_format(&value.labels);
        value.domain.clone_from(&call.tenant.domain);
        value.project.clone_from(&call.tenant.project);
    }
    Ok(HandlerResponse::json(&ValueList {
        total: data.len(),
        data,
    }))
}

#[derive(Serialize)]
struct Health<'a> {
    version: &'a str,
    revision: String,
    timestamp: i64,
    total_kv_count: usize,
}

/// `GET /v1/health`
pub fn health(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let summary = draft
        .peek(&call.tenant.domain_summary())?
        .unwrap_or_default();
    Ok(HandlerResponse::json(&Health {
        version: &call.settings.version,
        revision: summary.revision().to_string(),
        timestamp: call.request.now,
        total_kv_count: summary.values,
    }))
}

#[cfg(test)]
mod tests;
