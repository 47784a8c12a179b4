//! Apigee's management API below `keyvaluemaps`.
//!
//! Operators put passwords into maps. So their values are kept in the organization, which operators
//! with read-only access cannot see, and not in the state of the cluster, where flows write. If a
//! key has a value in both, the later write wins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{
    OrganizationCall, OrganizationError, OrganizationResponse, OrganizationResult, already_exists,
    created, field, name_field, not_found, ok,
};
use super::{Organization, OrganizationPart, parse_path};
use crate::entity::{EntityAttribute, EntityAttributes};
use crate::outside::ScopedKey;

const KIND: &str = "key value map";

#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(super) struct ManagedMap {
    /// The environment of the map. Empty means all environments.
    place: String,
    /// The scope, as in a [`ScopedKey`].
    scope: String,
    name: String,
    entries: BTreeMap<String, String>,
}

pub(super) fn scope_for(proxy: Option<&str>) -> String {
    proxy.map(|proxy| format!("{proxy}/")).unwrap_or_default()
}

impl Organization {
    /// The value that an operator has put into a map. That of the environment has priority over the
    /// organization's.
    pub fn map_value(&self, environment: &str, key: &ScopedKey) -> Option<&str> {
        let find_in = |stored_in: &str| {
            let is_match = |map: &&ManagedMap| {
                map.place == stored_in && map.scope == key.scope && map.name == key.store
            };
            self.maps
                .iter()
                .find(is_match)?
                .entries
                .get(&key.key)
                .map(String::as_str)
        };
        find_in(environment).or_else(|| find_in(""))
    }
}

impl OrganizationCall<'_> {
    /// The map that the request is about: the environment in which flows write into it, and an
    /// empty key of it.
    pub fn target_map(&self) -> Option<(String, ScopedKey)> {
        let OrganizationPart::Maps {
            environment,
            proxy,
            rest,
        } = parse_path(self.path)?
        else {
            return None;
        };

        let store = match rest.first() {
            Some(name) => (*name).to_owned(),
            None => name_field(&self.parse_body().ok()?, "name").ok()?,
        };
        let environment = match self.storage_environment(environment) {
            "" => self.file.name.as_str(),
            environment => environment,
        };
        Some((
            environment.to_owned(),
            ScopedKey {
                store,
                scope: scope_for(proxy),
                key: String::new(),
            },
        ))
    }
}

pub(super) fn handle(
    maps: &mut Vec<ManagedMap>,
    call: &OrganizationCall<'_>,
    (environment, scope): (&str, &str),
    path: &[&str],
) -> OrganizationResult {
    let is_in_scope = |map: &ManagedMap| map.place == environment && map.scope == scope;
    let find = |name: &str| {
        maps.iter()
            .position(|map| is_in_scope(map) && map.name == name)
    };

    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => ok(Value::Array(
                maps.iter()
                    .filter(|map| is_in_scope(map))
                    .map(|map| json!(map.name))
                    .collect(),
            )),
            "POST" => {
                let name = name_field(&call.parse_body()?, "name")?;
                if find(&name).is_some() {
                    return Err(already_exists(KIND, &name));
                }

                let mut map = ManagedMap {
                    place: environment.to_owned(),
                    scope: scope.to_owned(),
                    name,
                    entries: BTreeMap::new(),
                };
                let response = map.put_all(call)?;
                maps.push(map);
                Ok(OrganizationResponse {
                    status: http::StatusCode::CREATED,
                    ..response
                })
            }
            _ => Err(call.unknown_route()),
        };
    };

    let index = find(name).ok_or_else(|| not_found(KIND, name))?;
    let current = maps[index].effective_entries(call);
    let get_value = |key: &str| current.get(key).ok_or_else(|| not_found("entry", key));
    match (call.verb, rest) {
        ("GET", []) => ok(map_json(name, &current)),
        ("PUT" | "POST", []) => maps[index].put_all(call),
        ("DELETE", []) => {
            maps.remove(index);
            with_replaced_keys(ok(map_json(name, &current)), call, |_| true)
        }
        ("GET", ["keys"]) => ok(json!(current.keys().collect::<Vec<_>>())),
        ("GET", ["entries"]) => {
            ok(json!({ "keyValueEntries": entries_json(&current), "nextPageToken": "" }))
        }
        ("POST", ["entries"]) => {
            let body = call.parse_body()?;
            let key = name_field(&body, "name")?;
            let value: String = field(&body, "value")?;
            if current.contains_key(&key) {
                return Err(already_exists("entry", &key));
            }
            maps[index].entries.insert(key.clone(), value.clone());
            with_replaced_keys(created(entry_json(&key, &value)), call, |written| {
                written == key
            })
        }
        ("GET", ["entries", key]) => ok(entry_json(key, get_value(key)?)),
        ("PUT" | "POST", ["entries", key]) => {
            let value: String = field(&call.parse_body()?, "value")?;
            maps[index].entries.insert((*key).to_owned(), value.clone());
            with_replaced_keys(ok(entry_json(key, &value)), call, |written| written == *key)
        }
        ("DELETE", ["entries", key]) => {
            maps[index].entries.remove(*key);
            with_replaced_keys(ok(entry_json(key, get_value(key)?)), call, |written| {
                written == *key
            })
        }
        _ => Err(call.unknown_route()),
    }
}

impl ManagedMap {
    /// Returns the entries, with the writes of flows applied.
    fn effective_entries(&self, call: &OrganizationCall<'_>) -> BTreeMap<String, String> {
        let mut entries = self.entries.clone();
        for (key, value) in call.written {
            match value {
                Some(value) => entries.insert(key.clone(), value.clone()),
                None => entries.remove(key),
            };
        }
        entries
    }

    /// Adds or replaces the entries of the body.
    fn put_all(
        &mut self,
        call: &OrganizationCall<'_>,
    ) -> Result<OrganizationResponse, OrganizationError> {
        let EntityAttributes(entries) = field(&call.parse_body()?, "entry")?;
        let entries: BTreeMap<_, _> = entries
            .into_iter()
            .map(|EntityAttribute { name, value }| (name, value))
            .collect();
        self.entries.extend(entries.clone());
        with_replaced_keys(ok(map_json(&self.name, &self.entries)), call, |written| {
            entries.contains_key(written)
        })
    }
}

/// Adds to `response` the keys that flows have written and that this request overrides.
fn with_replaced_keys(
    response: OrganizationResult,
    call: &OrganizationCall<'_>,
    is_replaced: impl Fn(&str) -> bool,
) -> OrganizationResult {
    let replaced = call
        .written
        .keys()
        .filter(|key| is_replaced(key))
        .cloned()
        .collect();
    Ok(OrganizationResponse {
        replaced,
        ..response?
    })
}

fn entry_json(key: &str, value: &str) -> Value {
    json!({ "name": key, "value": value })
}

fn entries_json(entries: &BTreeMap<String, String>) -> Vec<Value> {
    entries
        .iter()
        .map(|(key, value)| entry_json(key, value))
        .collect()
}

fn map_json(name: &str, entries: &BTreeMap<String, String>) -> Value {
    json!({ "name": name, "encrypted": false, "entry": entries_json(entries) })
}
