//! The API below `keyvaluemaps`.
//!
//! Operators put passwords into maps. So their values are in the organization, which readers cannot
//! see, and not in the state of the cluster, where flows write. Of these two values of a key, the
//! later one counts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{
    Answered, OrganizationAnswer, OrganizationCall, OrganizationError, created, field, missing,
    name_in, ok, taken,
};
use super::{Organization, OrganizationPart, part_of};
use crate::entity::{EntityAttribute, EntityAttributes};
use crate::outside::ScopedKey;

const KIND: &str = "key value map";

#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(super) struct ManagedMap {
    /// Empty: all environments.
    place: String,
    /// As in a [`ScopedKey`].
    scope: String,
    name: String,
    entries: BTreeMap<String, String>,
}

pub(super) fn scope_of(proxy: Option<&str>) -> String {
    proxy.map(|proxy| format!("{proxy}/")).unwrap_or_default()
}

impl Organization {
    /// The value that an operator has put into a map. That of the environment has priority over the
    /// organization's.
    pub fn map_value(&self, environment: &str, key: &ScopedKey) -> Option<&str> {
        let in_place = |place: &str| {
            let is_it = |map: &&ManagedMap| {
                map.place == place && map.scope == key.scope && map.name == key.store
            };
            self.maps
                .iter()
                .find(is_it)?
                .entries
                .get(&key.key)
                .map(String::as_str)
        };
        in_place(environment).or_else(|| in_place(""))
    }
}

impl OrganizationCall<'_> {
    /// The map that the request is about: the environment in which flows write into it, and an
    /// empty key of it.
    pub fn map(&self) -> Option<(String, ScopedKey)> {
        let OrganizationPart::Maps {
            environment,
            proxy,
            rest,
        } = part_of(self.path)?
        else {
            return None;
        };
        let store = match rest.first() {
            Some(name) => (*name).to_owned(),
            None => name_in(&self.given().ok()?, "name").ok()?,
        };
        let place = Some(self.place(environment))
            .filter(|place| !place.is_empty())
            .unwrap_or(self.file.name.as_str());
        Some((
            place.to_owned(),
            ScopedKey {
                store,
                scope: scope_of(proxy),
                key: String::new(),
            },
        ))
    }
}

pub(super) fn answer(
    all: &mut Vec<ManagedMap>,
    call: &OrganizationCall<'_>,
    (place, scope): (&str, &str),
    path: &[&str],
) -> Answered {
    let is_here = |map: &ManagedMap| map.place == place && map.scope == scope;
    let find = |name: &str| all.iter().position(|map| is_here(map) && map.name == name);
    let Some((name, rest)) = path.split_first() else {
        return match call.verb {
            "GET" => ok(Value::Array(
                all.iter()
                    .filter(|map| is_here(map))
                    .map(|map| json!(map.name))
                    .collect(),
            )),
            "POST" => {
                let name = name_in(&call.given()?, "name")?;
                if find(&name).is_some() {
                    return Err(taken(KIND, &name));
                }
                let (place, scope) = (place.to_owned(), scope.to_owned());
                let mut map = ManagedMap {
                    place,
                    scope,
                    name,
                    entries: BTreeMap::new(),
                };
                let answer = map.put_all(call)?;
                all.push(map);
                Ok(OrganizationAnswer {
                    status: http::StatusCode::CREATED,
                    ..answer
                })
            }
            _ => Err(call.unknown()),
        };
    };
    let at = find(name).ok_or_else(|| missing(KIND, name))?;
    let current = all[at].current(call);
    let value_of = |key: &str| current.get(key).ok_or_else(|| missing("entry", key));
    match (call.verb, rest) {
        ("GET", []) => ok(shown(name, &current)),
        ("PUT" | "POST", []) => all[at].put_all(call),
        ("DELETE", []) => {
            all.remove(at);
            replacing(ok(shown(name, &current)), call, |_| true)
        }
        ("GET", ["keys"]) => ok(json!(current.keys().collect::<Vec<_>>())),
        ("GET", ["entries"]) => {
            ok(json!({ "keyValueEntries": listed(&current), "nextPageToken": "" }))
        }
        ("POST", ["entries"]) => {
            let given = call.given()?;
            let (key, value) = (name_in(&given, "name")?, field::<String>(&given, "value")?);
            if current.contains_key(&key) {
                return Err(taken("entry", &key));
            }
            all[at].entries.insert(key.clone(), value.clone());
            replacing(created(entry(&key, &value)), call, |written| written == key)
        }
        ("GET", ["entries", key]) => ok(entry(key, value_of(key)?)),
        ("PUT" | "POST", ["entries", key]) => {
            let value: String = field(&call.given()?, "value")?;
            all[at].entries.insert((*key).to_owned(), value.clone());
            replacing(ok(entry(key, &value)), call, |written| written == *key)
        }
        ("DELETE", ["entries", key]) => {
            all[at].entries.remove(*key);
            replacing(ok(entry(key, value_of(key)?)), call, |written| {
                written == *key
            })
        }
        _ => Err(call.unknown()),
    }
}

impl ManagedMap {
    /// Its entries with the changes of flows.
    fn current(&self, call: &OrganizationCall<'_>) -> BTreeMap<String, String> {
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
    ) -> Result<OrganizationAnswer, OrganizationError> {
        let EntityAttributes(given) = field(&call.given()?, "entry")?;
        let given: BTreeMap<_, _> = given
            .into_iter()
            .map(|EntityAttribute { name, value }| (name, value))
            .collect();
        self.entries.extend(given.clone());
        replacing(ok(shown(&self.name, &self.entries)), call, |written| {
            given.contains_key(written)
        })
    }
}

fn replacing(
    answer: Answered,
    call: &OrganizationCall<'_>,
    is_replaced: impl Fn(&str) -> bool,
) -> Answered {
    let replaced = call
        .written
        .keys()
        .filter(|key| is_replaced(key))
        .cloned()
        .collect();
    Ok(OrganizationAnswer {
        replaced,
        ..answer?
    })
}

fn entry(key: &str, value: &str) -> Value {
    json!({ "name": key, "value": value })
}

fn listed(entries: &BTreeMap<String, String>) -> Vec<Value> {
    entries
        .iter()
        .map(|(key, value)| entry(key, value))
        .collect()
}

fn shown(name: &str, entries: &BTreeMap<String, String>) -> Value {
    json!({ "name": name, "encrypted": false, "entry": listed(entries) })
}
