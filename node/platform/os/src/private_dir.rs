//! Directories that only the node's user can enter. They hold the state of actors and the keys of
//! the cluster.

use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Creates the directory with mode 0700, or gives an existing one that mode.
///
/// # Errors
///
/// The directory cannot be made, or it belongs to another user.
pub fn create(path: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let is_open_to_others = std::fs::metadata(path)?.permissions().mode() & 0o077 != 0;
    if is_open_to_others {
        std::fs::set_permissions(path, Permissions::from_mode(0o700))?;
    }
    Ok(())
}
