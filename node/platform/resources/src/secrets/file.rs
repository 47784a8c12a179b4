//! Reads the JSON file of a `secretstores.local.file` store.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::lookup::SecretTexts;

/// Returns the content of a file.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path) -> std::io::Result<String>;

/// Reads the secrets in a JSON file, by name.
pub(super) fn read_secrets_file(
    path: &Path,
    separator: &str,
    multi_valued: bool,
    read: ReadFile<'_>,
) -> Result<BTreeMap<String, SecretTexts>, String> {
    let text = read(path).map_err(|reason| format!("read {}: {reason}", path.display()))?;
    // Parse into a `Value` and not a map, because the parser's error about a wrong type would quote
    // the secret.
    let root: Value =
        serde_json::from_str(&text).map_err(|reason| format!("{}: {reason}", path.display()))?;
    let Value::Object(root) = root else {
        return Err(format!("{}: expected a JSON object", path.display()));
    };

    let mut secrets = BTreeMap::<String, SecretTexts>::new();
    for (name, value) in &root {
        let mut texts = SecretTexts::new();
        // In an entry with several values, the path of each begins below the entry. A single value
        // has the name of the entry.
        let is_nested = value.is_object() || value.is_array();
        let root_path = if multi_valued && is_nested {
            ""
        } else {
            name.as_str()
        };
        flatten(root_path, value, separator, &mut texts);

        if multi_valued {
            secrets.insert(name.clone(), texts);
        } else {
            secrets.extend(
                texts
                    .into_iter()
                    .map(|(name, text)| (name.clone(), SecretTexts::from([(name, text)]))),
            );
        }
    }
    Ok(secrets)
}

/// Collects all values below `value`, by their path.
fn flatten(path: &str, value: &Value, separator: &str, texts: &mut SecretTexts) {
    let child_path = |name: &str| {
        if path.is_empty() {
            name.to_owned()
        } else {
            format!("{path}{separator}{name}")
        }
    };

    match value {
        Value::Null => {}
        Value::Bool(flag) => drop(texts.insert(path.to_owned(), flag.to_string())),
        Value::Number(number) => drop(texts.insert(path.to_owned(), number.to_string())),
        Value::String(text) => drop(texts.insert(path.to_owned(), text.clone())),
        Value::Array(values) => {
            for (index, value) in values.iter().enumerate() {
                flatten(&child_path(&index.to_string()), value, separator, texts);
            }
        }
        Value::Object(values) => {
            for (name, value) in values {
                flatten(&child_path(name), value, separator, texts);
            }
        }
    }
}
