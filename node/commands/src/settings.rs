//! `config`: reads and changes the items of Dapr's configuration stores, and those of kie.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Read, Write};

use anyhow::{Context, bail};
use bytes::Bytes;
use callboard_admin::data::SettingStores;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Map, Value};

use crate::cluster::{RowQuery, pages, show, with_query};
use crate::context::{ClientContext, NodeSelector};
use crate::operate;
use crate::table::{self, cell};

const DAPR_COLUMNS: &[(&str, &str)] =
    &[("NAMESPACE", "namespace"), ("STORE", "store"), ("KEY", "key"), ("VALUE", "value")];
const KIE_COLUMNS: &[(&str, &str)] = &[
    ("DOMAIN", "domain"),
    ("PROJECT", "project"),
    ("KEY", "key"),
    ("LABELS", "labels"),
    ("STATUS", "status"),
    ("VALUE", "value"),
];

#[derive(Debug, Subcommand)]
pub enum SettingCommand {
    /// Print the value of a key, or list all items
    Get {
        /// Without it, all items are listed
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
        /// List the values that the key has had
        #[arg(long, requires = "key")]
        history: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        place: SettingPlace,
    },
    /// Set the value of a key; apps that have subscribed get the change
    Set {
        /// The key of the item
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
        /// Its text, or - for standard input
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[command(flatten)]
        place: SettingPlace,
    },
    /// Delete a key
    Delete {
        /// The key of the item
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
        #[command(flatten)]
        place: SettingPlace,
    },
}

#[derive(Debug, Args)]
pub struct SettingPlace {
    /// The name of the store's Component; needed if there are several
    #[arg(long, value_name = "NAME", conflicts_with = "kie")]
    store: Option<String>,
    /// The store's namespace; needed if several have the store
    #[arg(long, value_name = "NAME", conflicts_with = "kie")]
    namespace: Option<String>,
    /// Use the items of kie, the configuration service of the registry
    #[arg(long)]
    kie: bool,
    /// kie's domain; without it `default`, or all in a list
    #[arg(long, value_name = "NAME", requires = "kie")]
    domain: Option<String>,
    /// kie's project; without it `default`, or all in a list
    #[arg(long, value_name = "NAME", requires = "kie")]
    project: Option<String>,
    /// The labels of kie's item
    #[arg(long, value_name = "NAME=VALUE,...", requires = "kie")]
    labels: Option<String>,
    #[command(flatten)]
    node: NodeSelector,
}

impl SettingPlace {
    /// `list`: `items`, `history` or `stores`.
    fn path(&self, list: &str) -> String {
        format!("/cluster/v1/{}/{list}", if self.kie { "kie" } else { "configuration" })
    }

    fn path_of_key(&self, list: &str, key: &str) -> String {
        let pairs = [
            ("namespace", self.namespace.as_deref()),
            ("store", self.store.as_deref()),
            ("domain", self.domain.as_deref()),
            ("project", self.project.as_deref()),
            ("labels", self.labels.as_deref()),
            ("key", Some(key)),
        ];
        with_query(&self.path(list), &pairs)
    }

    /// One key of kie is the item that `set` would change. A list covers all that the flags allow.
    async fn items(&self, context: &ClientContext<'_>, key: Option<&str>) -> anyhow::Result<Vec<Map<String, Value>>> {
        let usual = (self.kie && key.is_some()).then_some("default");
        let query = RowQuery {
            namespace: self.namespace.clone(),
            store: self.store.clone(),
            domain: self.domain.as_deref().or(usual).map(str::to_owned),
            project: self.project.as_deref().or(usual).map(str::to_owned),
            key: key.map(str::to_owned),
            ..RowQuery::default()
        };
        let mut items = pages(context, &self.path("items"), "items", &query).await?.rows;
        if let Some(wanted) = self.labels.as_deref().or(usual.map(|_| "")) {
            items.retain(|item| label_set(&cell(item.get("labels"))) == label_set(wanted));
        }
        Ok(items)
    }
}

fn label_set(labels: &str) -> BTreeSet<&str> {
    labels.split(',').filter(|label| !label.is_empty()).collect()
}

pub async fn run(context: ClientContext<'_>, mut command: SettingCommand, out: &mut impl Write) -> anyhow::Result<u8> {
    let (SettingCommand::Get { place, .. } | SettingCommand::Set { place, .. } | SettingCommand::Delete { place, .. }) =
        &mut command;
    let context = &context.at(std::mem::take(&mut place.node));
    match command {
        SettingCommand::Get { key: Some(key), history: true, json, place } => {
            let answer = operate::get(context, &place.path_of_key("history", &key)).await?;
            if json {
                return operate::json(&answer, out);
            }
            let mut versions = table::rows_of(&answer, "versions");
            for version in versions.iter_mut().filter(|version| version.get("value").is_none_or(Value::is_null)) {
                version.insert("value".to_owned(), "(deleted)".into());
            }
            show(&versions, &[("SET AT", "at"), ("VALUE", "value")], out)?;
        }
        SettingCommand::Get { key, json, place, .. } => {
            let items = place.items(context, key.as_deref()).await?;
            match key {
                Some(key) if json => writeln!(out, "{}", serde_json::to_string_pretty(only(&items, &key)?)?)?,
                Some(key) => {
                    let value = cell(only(&items, &key)?.get("value"));
                    writeln!(out, "{}", printed(value, std::io::stdout().is_terminal()))?;
                }
                None if json => writeln!(out, "{}", serde_json::to_string_pretty(&items)?)?,
                None => show(&items, if place.kie { KIE_COLUMNS } else { DAPR_COLUMNS }, out)?,
            }
        }
        SettingCommand::Set { key, value, place } => {
            let mut value = value.into_bytes();
            if value == b"-" {
                value.clear();
                std::io::stdin().read_to_end(&mut value).context("read standard input")?;
            }
            context.send("PUT", &place.path_of_key("items", &key), value.into()).await?;
            writeln!(out, "Set {key}.")?;
            // The item is set, so the command succeeds also if the node does not list the stores.
            if let Some(store) = &place.store
                && let Ok(known) = context.read::<SettingStores>(&place.path("stores")).await
                && let Some(warning) = known.warning(place.namespace.as_deref().unwrap_or_default(), store)
            {
                // The line may be lost if stderr is closed.
                let _ = writeln!(std::io::stderr(), "Warning: {}", table::printable(&warning));
            }
        }
        SettingCommand::Delete { key, place } => {
            context.send("DELETE", &place.path_of_key("items", &key), Bytes::new()).await?;
            writeln!(out, "Deleted {key}.")?;
        }
    }
    Ok(0)
}

/// A pipe gets the exact value. A terminal gets its lines without control characters.
fn printed(value: String, is_terminal: bool) -> String {
    if is_terminal { value.split('\n').map(table::printable).collect::<Vec<_>>().join("\n") } else { value }
}

/// The one item with this key.
fn only<'a>(items: &'a [Map<String, Value>], key: &str) -> anyhow::Result<&'a Map<String, Value>> {
    match items {
        [item] => Ok(item),
        [] => bail!("{key}: nothing is stored there; without a key, this command lists the items"),
        several => {
            let store = |item: &Map<String, Value>| {
                format!("\n  --namespace {} --store {}", cell(item.get("namespace")), cell(item.get("store")))
            };
            let stores: String = several.iter().map(store).collect();
            bail!("{key}: several stores have this key; say which one is meant:{stores}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_several_stores_have_is_not_guessed() {
        let item =
            |store: &str| operate::object(format!(r#"{{"namespace":"n","store":"{store}"}}"#).as_bytes()).unwrap();
        assert_eq!(only(&[item("a")], "k").unwrap(), &item("a"));
        assert!(only(&[], "k").is_err());
        let error = only(&[item("a"), item("b")], "k").unwrap_err().to_string();
        assert!(error.ends_with("\n  --namespace n --store a\n  --namespace n --store b"), "{error}");
    }

    #[test]
    fn only_a_pipe_gets_the_control_characters_of_a_value() {
        let value = "a\x1b[2J\x07\nb";
        assert_eq!([true, false].map(|is_terminal| printed(value.to_owned(), is_terminal)), ["a [2J \nb", value]);
    }
}
