//! `config`: reads and changes the items of Dapr's configuration stores, and those of kie,
//! ServiceComb's configuration service, which the service registry provides.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Read, Write};

use anyhow::{Context, bail};
use callboard_admin::client::AdminClient;
use callboard_admin::data::{SettingHistory, SettingLine};
use callboard_admin::requests::{
    DeleteKieValue, DeleteSetting, GetKieHistory, GetSettingHistory, ListKieValues,
    ListSettingStores, ListSettings, SetKieValue, SetSetting,
};
use callboard_registry_core::nacos::operator_domain;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::context::{ClientContext, NodeSelector};
use crate::operator_client::ClusterApiError;
use crate::paging::{RowRange, fetch_pages};
use crate::table;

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
        /// The type of kie's item, such as yaml or text; without it the extension of the key
        #[arg(long = "type", value_name = "TYPE", requires = "kie")]
        value_type: Option<String>,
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
    /// kie's domain, or a namespace of Nacos; without it `default`, or all in a list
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
    async fn fetch_history(
        self,
        context: &ClientContext<'_>,
        key: String,
    ) -> Result<SettingHistory, ClusterApiError> {
        let Self {
            kie,
            domain,
            project,
            labels,
            namespace,
            store,
            ..
        } = self;

        if kie {
            let request = GetKieHistory {
                domain,
                project,
                key,
                labels,
            };
            context.request(request).await
        } else {
            let request = GetSettingHistory {
                namespace,
                store,
                key,
            };
            context.request(request).await
        }
    }

    async fn set(
        self,
        context: &ClientContext<'_>,
        key: String,
        value: String,
        value_type: Option<String>,
    ) -> Result<(), ClusterApiError> {
        let Self {
            kie,
            domain,
            project,
            labels,
            namespace,
            store,
            ..
        } = self;

        if kie {
            let request = SetKieValue {
                domain,
                project,
                key,
                labels,
                value_type,
                ..Default::default()
            };
            context.send(request, value).await
        } else {
            let request = SetSetting {
                namespace,
                store,
                key,
                ..Default::default()
            };
            context.send(request, value).await
        }
    }

    async fn delete(self, context: &ClientContext<'_>, key: String) -> Result<(), ClusterApiError> {
        let Self {
            kie,
            domain,
            project,
            labels,
            namespace,
            store,
            ..
        } = self;

        if kie {
            let request = DeleteKieValue {
                domain,
                project,
                key,
                labels,
            };
            context.request(request).await
        } else {
            let request = DeleteSetting {
                namespace,
                store,
                key,
            };
            context.request(request).await
        }
    }

    /// Fetches the items with `key`, or all items that match the flags.
    ///
    /// For kie, a key selects exactly the item that `set` would change.
    async fn fetch_items(
        &self,
        context: &ClientContext<'_>,
        key: Option<String>,
    ) -> anyhow::Result<Vec<SettingLine>> {
        if !self.kie {
            let request = ListSettings {
                namespace: self.namespace.clone(),
                store: self.store.clone(),
                key,
                ..Default::default()
            };
            return Ok(fetch_pages(context, request, &RowRange::default())
                .await?
                .rows);
        }

        let default_scope = key.is_some().then_some("default");
        let default_labels = key.is_some().then_some("");
        let domain = operator_domain(
            self.domain.as_deref().or(default_scope),
            self.project.as_deref(),
        );
        let project = self.project.as_deref().or(default_scope).map(str::to_owned);
        let request = ListKieValues {
            domain,
            project,
            key,
            ..Default::default()
        };
        let mut items = fetch_pages(context, request, &RowRange::default())
            .await?
            .rows;

        if let Some(labels) = self.labels.as_deref().or(default_labels) {
            items.retain(|item| label_set(&item.labels) == label_set(labels));
        }
        Ok(items)
    }
}

fn label_set(labels: &str) -> BTreeSet<&str> {
    labels
        .split(',')
        .filter(|label| !label.is_empty())
        .collect()
}

pub async fn run(
    context: ClientContext<'_>,
    mut command: SettingCommand,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let (SettingCommand::Get { place, .. }
    | SettingCommand::Set { place, .. }
    | SettingCommand::Delete { place, .. }) = &mut command;
    let context = &context.with_node(std::mem::take(&mut place.node));

    match command {
        SettingCommand::Get {
            key: Some(key),
            history: true,
            json,
            place,
        } => print_history(context, place, key, json, out).await,
        SettingCommand::Get {
            key, json, place, ..
        } => print_items(context, place, key, json, out).await,
        SettingCommand::Set {
            key,
            value,
            value_type,
            place,
        } => set_item(context, place, key, value, value_type, out).await,
        SettingCommand::Delete { key, place } => {
            place.delete(context, key.clone()).await?;
            writeln!(out, "Deleted {key}.")?;
            Ok(0)
        }
    }
}

/// Prints the values that `key` has had.
async fn print_history(
    context: &ClientContext<'_>,
    location: SettingPlace,
    key: String,
    json: bool,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let history = location.fetch_history(context, key).await?;
    if json {
        return table::print_json(&history, out);
    }

    let rows = history.versions.into_iter().map(|row| {
        [
            row.at.unwrap_or_default(),
            row.value.unwrap_or_else(|| "(deleted)".to_owned()),
        ]
    });
    table::print_or_none(out, &["SET AT", "VALUE"], rows)?;
    Ok(0)
}

/// Prints the value of `key`, or all items if there is no key.
async fn print_items(
    context: &ClientContext<'_>,
    location: SettingPlace,
    key: Option<String>,
    json: bool,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let items = location.fetch_items(context, key.clone()).await?;

    match key {
        Some(key) if json => return table::print_json(single_item(&items, &key)?, out),
        Some(key) => {
            let value = single_item(&items, &key)?.value.clone();
            writeln!(
                out,
                "{}",
                format_value(value, std::io::stdout().is_terminal())
            )?;
        }
        None if json => return table::print_json(&items, out),
        None if location.kie => {
            let cells = |row: SettingLine| {
                [
                    row.domain,
                    row.project,
                    row.key,
                    row.labels,
                    row.status,
                    row.value,
                ]
            };
            let titles = ["DOMAIN", "PROJECT", "KEY", "LABELS", "STATUS", "VALUE"];
            table::print_or_none(out, &titles, items.into_iter().map(cells))?;
        }
        None => {
            let rows = items
                .into_iter()
                .map(|row| [row.namespace, row.store, row.key, row.value]);
            table::print_or_none(out, &["NAMESPACE", "STORE", "KEY", "VALUE"], rows)?;
        }
    }
    Ok(0)
}

/// Sets `key` to `value`, or to the standard input if `value` is `-`.
async fn set_item(
    context: &ClientContext<'_>,
    location: SettingPlace,
    key: String,
    mut value: String,
    value_type: Option<String>,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    if value == "-" {
        let mut bytes = Vec::new();
        std::io::stdin()
            .read_to_end(&mut bytes)
            .context("read standard input")?;
        value = callboard_util::text::decode(&bytes)
            .context("standard input")?
            .into_owned();
    }

    let store = location.store.clone();
    let namespace = location.namespace.clone().unwrap_or_default();
    location
        .set(context, key.clone(), value, value_type)
        .await?;
    writeln!(out, "Set {key}.")?;

    // The item is set, so the command succeeds even if the node does not list the stores.
    if let Some(store) = &store
        && let Ok(stores) = context.request(ListSettingStores::default()).await
        && let Some(warning) = stores.unknown_store_warning(&namespace, store)
    {
        // The line may be lost if stderr is closed.
        let _ = writeln!(std::io::stderr(), "Warning: {}", table::printable(&warning));
    }
    Ok(0)
}

/// Formats a value for output: unchanged for a pipe, and with each line's control characters
/// replaced for a terminal.
fn format_value(value: String, is_terminal: bool) -> String {
    if is_terminal {
        value
            .split('\n')
            .map(table::printable)
            .collect::<Vec<_>>()
            .join("\n")
    } else {
        value
    }
}

/// Returns the only item found for `key`. Fails if there are none or several.
fn single_item<'a>(items: &'a [SettingLine], key: &str) -> anyhow::Result<&'a SettingLine> {
    match items {
        [item] => Ok(item),
        [] => bail!("{key}: nothing is stored there; without a key, this command lists the items"),
        several => {
            let store = |item: &SettingLine| {
                format!("\n  --namespace {} --store {}", item.namespace, item.store)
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
        let item = |store: &str| SettingLine {
            namespace: "n".into(),
            store: store.into(),
            ..Default::default()
        };
        assert_eq!(single_item(&[item("a")], "k").unwrap(), &item("a"));
        assert!(single_item(&[], "k").is_err());
        let error = single_item(&[item("a"), item("b")], "k")
            .unwrap_err()
            .to_string();
        assert!(
            error.ends_with("\n  --namespace n --store a\n  --namespace n --store b"),
            "{error}"
        );
    }

    #[test]
    fn only_a_pipe_gets_the_control_characters_of_a_value() {
        let value = "a\x1b[2J\x07\nb";
        assert_eq!(
            [true, false].map(|is_terminal| format_value(value.to_owned(), is_terminal)),
            ["a [2J \nb", value]
        );
    }
}
