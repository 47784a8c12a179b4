//! The flags of `import` that say how to read Dapr's keys.

use clap::{Args, ValueEnum};

use crate::import::foreign::history::ImportScope;

/// What Dapr's keys do not say, and which rows to leave out.
#[derive(Debug, Default, PartialEq, Args)]
pub struct DaprKeyOptions {
    /// Name of the Component that has Dapr's keys; without it statestore
    #[arg(long, value_name = "NAME")]
    pub store: Option<String>,
    /// Namespace of the apps that have Dapr's keys; without it default. For Nacos, the namespace
    /// that a zip goes into, or the only one that is read from a server
    #[arg(long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Leave out Dapr's keys that begin with this app id; may be repeated
    #[arg(long, value_name = "ID")]
    pub skip_app: Vec<String>,
    /// Leave out reminders and jobs
    #[arg(long)]
    pub without_reminders: bool,
    /// Which part of app||type||id||key has the further || of a longer key
    #[arg(long, value_name = "PART")]
    pub separator_in: Option<ActorKeyPart>,
    /// Whether the Component has a primaryEncryptionKey; needed only if values look encrypted
    #[arg(long, value_name = "BOOL")]
    pub encrypted: Option<bool>,
    /// The Component of --store has partitionBy: key, so place each of its keys by itself
    #[arg(long)]
    pub partition_by_key: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ActorKeyPart {
    Id,
    Key,
}

impl DaprKeyOptions {
    pub fn store(&self) -> &str {
        self.store.as_deref().unwrap_or("statestore")
    }

    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// Returns the flags that a finished import records in the cluster, so that a later one knows
    /// which rows it has covered.
    pub fn scope(&self) -> ImportScope {
        ImportScope {
            namespace: self.namespace().to_owned(),
            store: self.store().to_owned(),
            skipped_apps: self.skip_app.clone(),
            without_reminders: self.without_reminders,
        }
    }
}
