//! The configurations that were read from Nacos, checked by the rules of the registry.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, ensure};
use callboard_registry_core::kie::syntax::{check_syntax, infer_type};
use callboard_registry_core::kie::upsert::check_new;
use callboard_registry_core::nacos::{check_namespace, group_labels};

/// The default namespace. Its id is empty before Nacos 3.
pub const PUBLIC: &str = "public";
/// The maximum number of configurations in one import.
pub const MAX_CONFIGS: usize = 200_000;
/// The maximum size of their names and contents.
const MAX_BYTES: usize = 1 << 30;

/// Identifies a configuration in Nacos.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceConfigName {
    pub namespace: String,
    pub group: String,
    pub data_id: String,
}

impl SourceConfigName {
    pub fn new(namespace: &str, group: &str, data_id: &str) -> Self {
        // Both name the domain `default`, so equal names in them must be found as duplicates.
        let is_public = matches!(namespace, "" | "default");
        Self {
            namespace: if is_public { PUBLIC } else { namespace }.to_owned(),
            group: group.to_owned(),
            data_id: data_id.to_owned(),
        }
    }
}

impl fmt::Display for SourceConfigName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.namespace, self.group, self.data_id)
    }
}

pub struct SourceConfig {
    pub content: String,
    pub value_type: &'static str,
}

#[derive(Default)]
pub struct ConfigInventory {
    pub configs: BTreeMap<SourceConfigName, SourceConfig>,
    /// What cannot be imported, as `name: reason`.
    pub errors: Vec<String>,
    /// What is imported with another type, in the same form.
    pub warnings: Vec<String>,
    bytes: usize,
}

impl ConfigInventory {
    /// Adds a configuration, or records why it cannot be imported. Fails if the source is too
    /// large.
    pub fn add(
        &mut self,
        name: SourceConfigName,
        declared_type: Option<&str>,
        content: Vec<u8>,
    ) -> anyhow::Result<()> {
        self.bytes += name.to_string().len() + content.len();
        ensure!(
            self.bytes <= MAX_BYTES && self.configs.len() + self.errors.len() < MAX_CONFIGS,
            "one import takes at most {MAX_CONFIGS} configurations and {} MiB",
            MAX_BYTES >> 20
        );

        let content = match self.check(&name, content) {
            Ok(content) => content,
            Err(error) => {
                self.errors.push(format!("{name}: {error}"));
                return Ok(());
            }
        };

        // Nacos has served this text, and its clients may be lenient, for example about comments
        // in JSON. So it is not left out.
        let mut value_type =
            infer_type(&name.data_id, declared_type.unwrap_or_default()).unwrap_or("text");
        if let Err(error) = check_syntax(value_type, &content) {
            self.warnings
                .push(format!("{name}: {error}; it gets the type `text`"));
            value_type = "text";
        }
        self.configs.insert(
            name,
            SourceConfig {
                content,
                value_type,
            },
        );
        Ok(())
    }

    fn check(&self, name: &SourceConfigName, content: Vec<u8>) -> anyhow::Result<String> {
        ensure!(!self.configs.contains_key(name), "the source has it twice");
        check_namespace(&name.namespace).map_err(anyhow::Error::msg)?;
        // Nacos exports these decrypted, and here they would be stored and served as plain text.
        ensure!(
            !name.data_id.starts_with("cipher-"),
            "encrypted configurations are not supported"
        );

        let content = String::from_utf8(content).context("it is not UTF-8")?;
        ensure!(!content.is_empty(), "it is empty");
        check_new(&name.data_id, &group_labels(&name.group), &content)
            .map_err(anyhow::Error::msg)?;
        Ok(content)
    }
}
