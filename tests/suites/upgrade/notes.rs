//! What the writer of the records has seen, for the check that follows much later.

use std::collections::BTreeMap;

use callboard_tests::wait::{TIMEOUT, eventually_ok};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::installation::Installation;
use crate::records::{Kept, Origin};

/// Fields that describe the running cluster, and not what it has stored.
const VOLATILE_FIELDS: &[&str] = &[
    "subscribers",
    "gateways",
    "durationMs",
    "waiting",
    "RequestId",
    "TraceId",
];
/// Fields that a restore assigns again, and those that describe the cluster that it goes into.
const RESTORED_FIELDS: &[&str] = &["etag", "dueTime", "registered", "occurrence", "enforced"];

#[derive(Default, Serialize, Deserialize)]
pub struct Notes {
    /// When the first record was written, in seconds since 1970.
    pub written_at: i64,
    /// Ids, tokens and other values that the cluster has chosen, by name.
    values: BTreeMap<String, String>,
    reads: Vec<RecordedRead>,
}

/// A `GET` request and its response.
#[derive(Serialize, Deserialize)]
struct RecordedRead {
    path: String,
    kept: Kept,
    /// The JSON document of the response, or one for each of its lines.
    documents: Vec<Value>,
}

impl Notes {
    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        self.values.insert(name.to_owned(), value.into());
    }

    pub fn find(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub fn get(&self, name: &str) -> &str {
        self.find(name)
            .unwrap_or_else(|| panic!("the notes have no {name}"))
    }

    /// Waits until the response to `path` contains `evidence`, and records it.
    pub async fn record(&mut self, site: &Installation, kept: Kept, path: &str, evidence: &str) {
        let documents = read_until(site, path, |documents| {
            let text = Value::from(documents).to_string();
            if text.contains(evidence) {
                Vec::new()
            } else {
                vec![format!("{evidence} is not in {text}")]
            }
        })
        .await;

        self.reads.push(RecordedRead {
            path: path.to_owned(),
            kept,
            documents,
        });
    }

    /// Repeats the recorded requests. A response may have gained fields, but must have all that it
    /// had.
    pub async fn compare_reads(&self, site: &Installation, origin: Origin) {
        let mut ignored = VOLATILE_FIELDS.to_vec();
        if origin != Origin::Disk {
            ignored.extend(RESTORED_FIELDS);
        }

        for read in self.reads.iter().filter(|read| origin.has(read.kept)) {
            let recorded = Value::from(read.documents.as_slice());
            read_until(site, &read.path, |documents| {
                differences("", &recorded, &documents.into(), &ignored)
            })
            .await;
        }
    }
}

/// Repeats a request until `objections` has none to its response, because a node applies some writes
/// a moment after another node has acknowledged them.
async fn read_until(
    site: &Installation,
    path: &str,
    objections: impl Fn(&[Value]) -> Vec<String>,
) -> Vec<Value> {
    eventually_ok(TIMEOUT, &format!("GET {path}"), async || {
        let response = site.request("GET", path).send().await;
        let text = response.text();
        if response.status != 200 {
            return Err(format!("{} {text}", response.status));
        }

        let documents = serde_json::Deserializer::from_str(&text).into_iter();
        let documents: Vec<Value> = documents.map(|json| json.expect("JSON")).collect();
        let objections = objections(&documents);
        if objections.is_empty() {
            Ok(documents)
        } else {
            Err(objections.join("\n"))
        }
    })
    .await
}

/// Describes what `actual` lacks of `recorded`. The items of a list may be in any order, because
/// that of many listings follows the partitions.
fn differences(place: &str, recorded: &Value, actual: &Value, ignored: &[&str]) -> Vec<String> {
    match (recorded, actual) {
        (Value::Object(recorded), Value::Object(actual)) => recorded
            .iter()
            .filter(|(name, _)| !ignored.contains(&name.as_str()))
            .flat_map(|(name, value)| {
                let found = actual.get(name).unwrap_or(&Value::Null);
                differences(&format!("{place}/{name}"), value, found, ignored)
            })
            .collect(),
        (Value::Array(recorded), Value::Array(actual)) => {
            let mut lost = Vec::new();
            let mut added: Vec<_> = actual.iter().collect();
            for item in recorded {
                let is_same = |other: &&Value| differences("", item, other, ignored).is_empty();
                match added.iter().position(is_same) {
                    Some(index) => drop(added.remove(index)),
                    None => lost.push(item),
                }
            }

            if let ([recorded], [actual]) = (&*lost, &*added) {
                return differences(place, recorded, actual, ignored);
            }
            let lost = lost.iter().map(|item| format!("{place} has lost {item}"));
            let added = added.iter().map(|item| format!("{place} has got {item}"));
            lost.chain(added).collect()
        }
        _ if recorded == actual => Vec::new(),
        _ => vec![format!("{place} was {recorded}, and is {actual}")],
    }
}

#[test]
fn a_response_may_gain_fields_and_change_its_order_but_lose_nothing() {
    use serde_json::json;

    let recorded = json!([{"key": "a", "value": 1, "etag": "7"}, {"key": "b", "value": 2}]);
    let a = json!({"key": "a", "value": 1, "etag": "9", "size": 1});
    let b = json!({"key": "b", "value": 2});
    let count = |actual: Value| differences("", &recorded, &actual, &["etag"]).len();

    assert_eq!(count(json!([b, a])), 0);
    assert_eq!(count(json!([a])), 1, "a lost row");
    assert_eq!(count(json!([a, b, b])), 1, "a row that was deleted");
    assert_eq!(count(json!([a, a])), 2, "one row in place of another");
    assert_eq!(count(json!([a, {"key": "b"}])), 1, "a lost field");
    assert_eq!(count(json!([a, {"key": "b", "value": 3}])), 1);
}
