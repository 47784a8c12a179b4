//! Reads a zip that Nacos has exported. Each configuration is a file `GROUP/DATA_ID`.
//!
//! The newer format lists their types in `.metadata.yml`. The older one has no types, and at most
//! the names of applications in `.meta.yml`. Neither names its namespace.
//!
//! Source: `exportConfig` and `exportConfigV2` in `ConfigController` of Nacos 2.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use zip::ZipArchive;

use super::inventory::{ConfigInventory, MAX_CONFIGS, SourceConfigName};
use crate::table::printable;

const METADATA: &str = ".metadata.yml";
/// The maximum size of one unpacked file.
const MAX_FILE_BYTES: u64 = 32 << 20;
/// The maximum number of YAML events in the metadata. A configuration has about twelve.
const MAX_METADATA_EVENTS: usize = 16 * MAX_CONFIGS;

#[derive(Deserialize)]
struct ExportMetadata {
    metadata: Vec<ExportedConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExportedConfig {
    group: String,
    data_id: String,
    #[serde(rename = "type")]
    value_type: Option<String>,
}

/// Reads the configurations of a zip as those of `namespace`.
pub fn read(zip: impl Read + Seek, namespace: &str) -> anyhow::Result<ConfigInventory> {
    let mut archive = ZipArchive::new(zip)?;
    ensure!(
        archive.len() <= MAX_CONFIGS,
        "it has more than {MAX_CONFIGS} files"
    );
    ensure!(
        !archive.has_duplicate_names(),
        "two files have the same name"
    );

    let mut files = Vec::new();
    let mut metadata_index = None;
    for index in 0..archive.len() {
        let path = archive.by_index(index)?.name()?.replace('\\', "/");
        match path.rsplit('/').next().unwrap_or_default() {
            METADATA if metadata_index.is_some() => bail!("it has several exports: zip each alone"),
            METADATA => metadata_index = Some(index),
            // Projects also zip an export by hand, which adds directories and files of macOS.
            "" | ".meta.yml" | ".DS_Store" => {}
            file if file.starts_with("._") => {}
            _ => files.push((index, path)),
        }
    }

    let mut types = BTreeMap::new();
    if let Some(index) = metadata_index {
        let text = unpack(archive.by_index(index)?).context(METADATA)?;
        let ExportMetadata { metadata } = parse_metadata(&text).context(METADATA)?;
        for config in metadata {
            let name = SourceConfigName::new(namespace, &config.group, &config.data_id);
            types.insert(name, config.value_type);
        }
    }

    let mut inventory = ConfigInventory::default();
    for (index, path) in files {
        let file = archive.by_index(index)?;
        let segments: Vec<&str> = path.split('/').collect();
        match segments[..] {
            [group, data_id] | [_, group, data_id] if !group.is_empty() && !file.is_symlink() => {
                let name = SourceConfigName::new(namespace, group, data_id);
                let value_type = types.remove(&name).flatten();
                let content = unpack(file).with_context(|| printable(&path))?;
                inventory.add(name, value_type.as_deref(), content)?;
            }
            _ => inventory
                .errors
                .push(format!("{path}: it is not a file GROUP/DATA_ID")),
        }
    }

    for name in types.keys() {
        inventory.errors.push(format!(
            "{name}: {METADATA} lists it, but its file is missing"
        ));
    }
    Ok(inventory)
}

/// Refuses aliases, which Nacos does not write: they could multiply the size of the text.
fn parse_metadata(text: &[u8]) -> anyhow::Result<ExportMetadata> {
    let options = serde_saphyr::options! {
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_aliases: 0,
            max_events: MAX_METADATA_EVENTS,
            max_nodes: MAX_METADATA_EVENTS,
        },
    };
    Ok(serde_saphyr::from_str_with_options(
        str::from_utf8(text)?,
        options,
    )?)
}

fn unpack(file: impl Read) -> anyhow::Result<Vec<u8>> {
    // The declared size may be false, so the limit applies to the bytes that are read.
    let mut content = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut content)?;
    ensure!(
        content.len() as u64 <= MAX_FILE_BYTES,
        "it has more than {} MiB",
        MAX_FILE_BYTES >> 20
    );
    Ok(content)
}
