//! Names without quotes, such as `name: 123` or `topic: true`.
//!
//! YAML reads them as numbers and booleans. Dapr converts these to text wherever it expects text,
//! so this module does the same before a resource is deserialized.

use std::ops::Range;

use serde_yaml_ng::Value;

/// The fields in and under which all scalars are text. Their names are case-insensitive.
const TEXT_FIELDS: &[&str] = &[
    "apiVersion",
    "name",
    "namespace",
    "scopes",
    "secretStore",
    // Fields of components and endpoints.
    "version",
    "secretKeyRef",
    "envRef",
    "headers",
    // Fields of a Subscription.
    "pubsubname",
    "topic",
    "deadLetterTopic",
    "route",
    "routes",
    // Fields of a Configuration.
    "trustDomain",
    "appId",
    "storeName",
    "allowedSecrets",
    "deniedSecrets",
    "pathMatching",
    "regex",
    // Fields of a Resiliency.
    "targets",
];

/// How many integers of one document [`parse`] takes as text. Each costs another pass.
const MAX_LONG_INTEGERS: usize = 8;

/// Parses a document, and takes an integer above 64 bits as text. The parser would refuse it.
pub(super) fn parse(text: &str) -> Result<Value, serde_yaml_ng::Error> {
    let mut text = text.to_owned();
    for _ in 0..MAX_LONG_INTEGERS {
        let error = match serde_yaml_ng::from_str(&text) {
            Ok(document) => return Ok(document),
            Err(error) => error,
        };

        let digits = long_integer_at(&text, &error).ok_or(error)?;
        text.insert(digits.end, '\'');
        text.insert(digits.start, '\'');
    }
    serde_yaml_ng::from_str(&text)
}

/// Returns the bytes of the integer at which `error` points, if it is above 64 bits.
fn long_integer_at(text: &str, error: &serde_yaml_ng::Error) -> Option<Range<usize>> {
    let start = error.location()?.index();
    let digits = text
        .get(start..)?
        .split(|c: char| !c.is_ascii_digit())
        .next()?;
    let is_long = digits.parse::<u128>().ok()? > u64::MAX.into();
    is_long.then_some(start..start + digits.len())
}

/// Converts the numbers and booleans of a document to text, in all keys and in [`TEXT_FIELDS`].
pub(super) fn quote_names(document: &mut Value) {
    visit(document, |_| {});
}

/// Walks the document. `on_scalar` does nothing at first, and is `quote` below a text field.
fn visit(value: &mut Value, on_scalar: fn(&mut Value)) {
    if let Some(items) = value.as_sequence_mut() {
        for item in items {
            visit(item, on_scalar);
        }
        return;
    }
    let Some(fields) = value.as_mapping_mut() else {
        return on_scalar(value);
    };

    for (mut key, mut field) in std::mem::take(fields) {
        quote(&mut key);
        match key.as_str().unwrap_or_default() {
            // Do not descend: a list or a map in a setting becomes JSON, which must keep its
            // numbers.
            "value" => on_scalar(&mut field),
            name if TEXT_FIELDS
                .iter()
                .any(|text| text.eq_ignore_ascii_case(name)) =>
            {
                visit(&mut field, quote)
            }
            _ => visit(&mut field, on_scalar),
        }
        fields.insert(key, field);
    }
}

fn quote(value: &mut Value) {
    match value {
        Value::Bool(truth) => *value = Value::String(truth.to_string()),
        Value::Number(number) => *value = Value::String(number.to_string()),
        Value::Null
        | Value::String(_)
        | Value::Sequence(_)
        | Value::Mapping(_)
        | Value::Tagged(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_text_and_other_scalars_keep_their_type() {
        for quoted in [
            "{metadata: {name: '123', namespace: '1.5'}, scopes: ['7', 'true'], auth: \
             {secretStore: '1'}}",
            "metadata: [{name: '1', secretKeyRef: {name: '2', key: '3'}}, {name: a, value: \
             {name: 4}}]",
            "{pubsubName: '1', topic: '2', routes: {rules: [{match: 'true', path: '3'}]}, \
             bulkSubscribe: {enabled: true}}",
            "{policies: {retries: {'3': {maxRetries: 3}}}, targets: {apps: {'7': {retry: '3', \
             timeout: '5'}}}}",
            "{policies: [{appId: '7'}], otel: {timeout: 5, isSecure: false, headers: [{name: a, \
             value: '1'}]}}",
        ] {
            let mut document: Value = serde_yaml_ng::from_str(&quoted.replace('\'', "")).unwrap();
            quote_names(&mut document);
            assert_eq!(document, serde_yaml_ng::from_str::<Value>(quoted).unwrap());
        }
    }
}
