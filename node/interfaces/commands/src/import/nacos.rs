//! Imports the configurations of Nacos, from an export (`archive`) or a running `server`.
//!
//! The whole source is read into an `inventory` and checked before the first write. Each
//! configuration is then one commit, which keeps an existing value unless `--overwrite` is given.
//! So the same command completes an interrupted import.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use callboard_admin::client::AdminClient;
use callboard_admin::requests::SetKieValue;
use callboard_registry_core::nacos::{check_namespace, group_labels};
use http::StatusCode;

use super::foreign::ForeignArgs;
use crate::context::ClientContext;
use crate::loader::LoadMode;
use crate::progress_line::ProgressLine;
use crate::table::{self, printable};
use inventory::{ConfigInventory, PUBLIC};

mod archive;
mod inventory;
mod server;

/// Where the configurations are read from.
pub enum NacosSource<'a> {
    Archive(&'a Path),
    Server(&'a str),
}

impl<'a> NacosSource<'a> {
    /// Returns `None` unless the argument is a zip file, or the URL of a Nacos server.
    pub fn detect(source: &'a Path) -> Option<Self> {
        if let Some(url) = source.to_str()
            && let Some((scheme, _)) = url.split_once("://")
        {
            return matches!(scheme, "nacos" | "http" | "https").then_some(Self::Server(url));
        }

        // Only a regular file is probed: a pipe would lose the bytes.
        let mut magic = [0; 2];
        let has_magic = source.is_file()
            && File::open(source)
                .and_then(|mut file| file.read_exact(&mut magic))
                .is_ok()
            && magic == *b"PK";
        let has_extension = source
            .extension()
            .is_some_and(|extension| extension == "zip");
        (has_magic || has_extension).then_some(Self::Archive(source))
    }
}

pub async fn run(
    context: &ClientContext<'_>,
    source: NacosSource<'_>,
    mut args: ForeignArgs,
    mode: LoadMode,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let namespace = args.take_nacos_namespace()?;
    if let Some(id) = &namespace {
        check_namespace(id)
            .map_err(anyhow::Error::msg)
            .context("--namespace")?;
    }

    let inventory = match source {
        NacosSource::Archive(path) => File::open(path)
            .map_err(anyhow::Error::from)
            .and_then(|file| archive::read(file, namespace.as_deref().unwrap_or(PUBLIC)))
            .with_context(|| format!("read {}", path.display()))?,
        NacosSource::Server(url) => {
            server::read(url, context.env.get("NACOS_PASSWORD"), namespace).await?
        }
    };

    print_inventory(&inventory, out)?;
    ensure!(
        args.skip_unreadable || inventory.errors.is_empty(),
        "some configurations cannot be imported, so none is. Correct them, or give \
         --skip-unreadable"
    );
    ensure!(
        !inventory.configs.is_empty(),
        "the source has nothing to import"
    );

    if args.dry_run {
        writeln!(out, "This was a dry run: nothing is imported.")?;
    } else {
        load(context, inventory, mode, out).await?;
    }
    Ok(0)
}

fn print_inventory(inventory: &ConfigInventory, out: &mut impl Write) -> std::io::Result<()> {
    let mut counts = BTreeMap::<_, usize>::new();
    for name in inventory.configs.keys() {
        *counts.entry((&name.namespace, &name.group)).or_default() += 1;
    }
    let rows = counts
        .into_iter()
        .map(|((namespace, group), count)| [namespace.clone(), group.clone(), count.to_string()]);
    table::print_or_none(out, &["NAMESPACE", "GROUP", "CONFIGURATIONS"], rows)?;
    writeln!(out)?;

    for warning in &inventory.warnings {
        writeln!(out, "Warning: {}", printable(warning))?;
    }
    for error in &inventory.errors {
        writeln!(out, "Cannot import {}", printable(error))?;
    }
    Ok(())
}

async fn load(
    context: &ClientContext<'_>,
    inventory: ConfigInventory,
    mode: LoadMode,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let client = context.client()?;
    let total = inventory.configs.len();
    let mut kept = 0;
    let mut line = ProgressLine::new();

    for (done, (name, config)) in inventory.configs.into_iter().enumerate() {
        let label = group_labels(&name.group).pop_first();
        let request = SetKieValue {
            revision: None,
            domain: Some(name.namespace.clone()),
            project: None,
            key: name.data_id.clone(),
            labels: label.map(|(label, group)| format!("{label}={group}")),
            value_type: Some(config.value_type.to_owned()),
            if_absent: mode == LoadMode::Keep,
        };
        match client.send(request, config.content).await {
            Err(error) if error.has_status(StatusCode::CONFLICT) => kept += 1,
            result => result.with_context(|| {
                format!("stopped at {name}, after {done} of {total}; the same command continues")
            })?,
        }
        line.show("Importing", done as f64 / total as f64, &name.namespace);
    }
    line.end();

    writeln!(out, "Imported {} of {total}.", total - kept)?;
    if kept > 0 {
        writeln!(
            out,
            "Kept {kept} that the cluster already has; --overwrite replaces them."
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
