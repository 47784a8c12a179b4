//! The directory in which a node records the actor instances and running handlers of its app.
//!
//! If the node restarts while its app keeps running, it must find these records, or the app could
//! end up with two instances of an actor. That works if the user has specified a data directory.
//! But nodes of one app may swap their default directories at a restart, and an ephemeral node gets
//! a new one. For those, the directory is named after the app's address.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use callboard_config::Config;

use super::data_dir::{DataDirChoice, HOSTS_DIR, lock_if_free};
use super::private_dir;
use crate::discovery;

/// Whether a node has run with a directory before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryAge {
    /// There is no sign of an earlier node.
    New,
    /// A node has used the directory, so a missing file has been lost.
    Used,
}

/// A locked app directory. No other process uses it while this value exists.
#[derive(Debug)]
pub struct HeldAppDir {
    /// The path of the directory, which exists and is accessible only to the node's user.
    pub path: PathBuf,
    _lock: File,
}

/// Creates and locks the directory.
///
/// Returns `None` if the records belong in the data directory, or if another node has the same app.
///
/// # Errors
///
/// The directory cannot be created.
pub fn hold(choice: &DataDirChoice, config: &Config) -> io::Result<Option<HeldAppDir>> {
    let Some(app) = &config.app else {
        return Ok(None);
    };
    let parent = match choice {
        DataDirChoice::Explicit(_) | DataDirChoice::Named { .. } => return Ok(None),
        // An ephemeral node that joins no cluster loses all actor state, so it needs no records.
        DataDirChoice::Ephemeral if config.join.is_empty() => return Ok(None),
        DataDirChoice::Ephemeral => discovery::make_user_directory().map_err(io::Error::other)?,
        DataDirChoice::Default { directory, .. }
        | DataDirChoice::Standalone { directory, .. }
        | DataDirChoice::Advertised { directory, .. }
        | DataDirChoice::Shared { directory, .. } => directory.clone(),
    };

    let address = app
        .loopback_address()
        .map_or_else(|| app.address.clone(), |address| address.ip().to_string());
    let name = format!("{:.100}-{:.100}-{}", config.app_id, address, app.port);
    let path = parent
        .join(HOSTS_DIR)
        .join(name.replace(|c: char| c == '/' || !c.is_ascii_graphic(), "_"));

    private_dir::create(&path)?;
    Ok(lock_if_free(&path)?.map(|lock| HeldAppDir { path, _lock: lock }))
}
