//! Imports and exports configuration values as files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::edit::{DomainEditor, edit};
use super::error::{KieError, KieErrorCode};
use super::input::{check_items, check_value, json_body, read};
use super::model::{ConfigRow, ConfigValue, NewConfigValue};
use super::query::{LabelFilter, list_order, parse_labels};
use super::texts::with_texts;
use super::values::IdList;
use crate::accounts::access::check_update;
use crate::call::Call;
use crate::draft::Draft;
use crate::response::{Failure, Handled, HandlerResponse};

/// What happens to a value of the file if its key and labels exist already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DuplicateRule {
    Replace,
    Skip,
    /// The rest of the file is not imported either.
    Stop,
}

impl DuplicateRule {
    fn parse(text: Option<&str>) -> Result<Self, KieError> {
        match text {
            Some("force") => Ok(Self::Replace),
            Some("skip") => Ok(Self::Skip),
            Some("abort") => Ok(Self::Stop),
            // An import must not replace values because a parameter was forgotten.
            None | Some(_) => Err(KieError::invalid(
                "the parameter override is needed: force, skip or abort",
            )),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ImportedFile {
    data: Vec<NewConfigValue>,
}

#[derive(Debug, Default, Serialize)]
struct ImportResult {
    success: Vec<ConfigValue>,
    failure: Vec<RefusedValue>,
}

#[derive(Debug, Serialize)]
struct RefusedValue {
    key: String,
    labels: BTreeMap<String, String>,
    error_code: u32,
    error_message: String,
}

impl RefusedValue {
    fn new(value: NewConfigValue, error: KieError) -> Self {
        Self {
            key: value.key,
            labels: value.labels,
            error_code: error.code as u32,
            error_message: error.detail,
        }
    }
}

/// `POST file?override=&label=`. The body is the file, or a form that has it as `upload_file`.
/// Labels of the query replace those in the file.
pub fn import(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let rule = DuplicateRule::parse(call.request.query("override"))?;
    if rule == DuplicateRule::Replace {
        check_update(call, "config", draft)?;
    }

    let labels = parse_labels(call.request)?;
    let ImportedFile { data } = imported_file(call)?;
    check_items(data.len())?;

    edit(call, draft, |editor| {
        let mut result = ImportResult::default();
        let mut stopped = false;
        for mut new in data {
            if !labels.is_empty() {
                new.labels.clone_from(&labels);
            }
            let imported = if stopped {
                Err(KieError::plain(KieErrorCode::ImportStopped))
            } else {
                import_value(editor, &new, rule)?
            };
            match imported {
                Ok(value) => result.success.push(value),
                Err(error) => {
                    stopped |= error.code == KieErrorCode::ImportStopped;
                    result.failure.push(RefusedValue::new(new, error));
                }
            }
        }
        Ok(HandlerResponse::json(&result))
    })
}

/// Imports one value. The inner error refuses only this value; the outer one fails the request.
fn import_value(
    editor: &mut DomainEditor<'_, '_>,
    new: &NewConfigValue,
    rule: DuplicateRule,
) -> Result<Result<ConfigValue, KieError>, Failure> {
    if let Err(error) = check_value(new) {
        return Ok(Err(error));
    }

    Ok(match (editor.find_same(new)?, rule) {
        (None, _) => editor.check_quota().map(|()| editor.create(new.clone())),
        (Some(stored), DuplicateRule::Replace) => Ok(editor.replace(stored, new.clone())),
        (Some(_), DuplicateRule::Skip) => Err(KieError::plain(KieErrorCode::DuplicateSkipped)),
        (Some(_), DuplicateRule::Stop) => Err(KieError::plain(KieErrorCode::ImportStopped)),
    })
}

fn imported_file(call: &Call<'_>) -> Result<ImportedFile, Failure> {
    let content_type = call.request.header("content-type").unwrap_or_default();
    let Some((_, boundary)) = content_type.split_once("boundary=") else {
        return json_body(call);
    };

    let boundary = boundary
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .trim_matches('"');
    let file = uploaded_file(&call.request.body, boundary)
        .ok_or_else(|| KieError::invalid("the form has no upload_file"))?;
    Ok(read(file)?)
}

/// Extracts the part `upload_file` from a multipart form.
fn uploaded_file<'a>(form: &'a [u8], boundary: &str) -> Option<&'a [u8]> {
    let delimiter = format!("--{boundary}");
    let parts = std::str::from_utf8(form)
        .ok()?
        .split(&delimiter)
        .filter_map(|part| part.split_once("\r\n\r\n"));
    let (_, file) = parts
        .into_iter()
        .find(|(headers, _)| headers.contains("upload_file"))?;
    Some(file.as_bytes())
}

#[derive(Serialize)]
struct ExportedFile {
    data: Vec<ConfigValue>,
    metadata: FileMetadata,
}

#[derive(Serialize)]
struct FileMetadata {
    version: &'static str,
    annotations: BTreeMap<String, String>,
}

/// `POST download?label=&match=`: the values with these ids, or all if there are none. [`import`]
/// reads the response.
pub fn export(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let labels = LabelFilter::from_request(call.request)?;
    let IdList { ids } = if call.request.body.is_empty() {
        IdList::default()
    } else {
        json_body(call)?
    };
    check_items(ids.len())?;

    let mut selected: Vec<ConfigRow> = if ids.is_empty() {
        draft.scan(&call.tenant.config_values())?
    } else {
        let rows = ids
            .iter()
            .map(|id| draft.peek(&call.tenant.config_value(id)));
        rows.filter_map(Result::transpose)
            .collect::<Result<_, _>>()?
    };
    selected.retain(|stored| labels.accepts(&stored.shown.labels));
    selected.sort_by_key(|stored| list_order(&stored.shown));

    let data = with_texts(selected, &call.tenant, draft)?;
    let metadata = FileMetadata {
        version: "1",
        annotations: BTreeMap::new(),
    };
    Ok(HandlerResponse::json(&ExportedFile { data, metadata }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_found_in_a_form() {
        let form = "--b\r\nContent-Disposition: form-data; name=\"other\"\r\n\r\nx\r\n\
            --b\r\nContent-Disposition: form-data; name=\"upload_file\"\r\n\r\n{}\r\n--b--\r\n";
        assert_eq!(uploaded_file(form.as_bytes(), "b"), Some(&b"{}\r\n"[..]));
        assert_eq!(
            uploaded_file(b"--b\r\nname=\"other\"\r\n\r\nx\r\n--b--", "b"),
            None
        );
        assert_eq!(uploaded_file(b"", ""), None);
    }
}
