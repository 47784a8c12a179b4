//! The kinds of problems of backups.
//!
//! `make pages` generates `deploy/docs/reference/problems.md` from their doc comments.

callboard_base::problem_kinds! {
    /// A continuous backup fails, or its last good state is old.
    BACKUP_FAILING = critical("backup-failing", 80).cluster_wide();
    /// A file or object that a backup needs is missing.
    BACKUP_CHAIN_BROKEN = warning("backup-chain-broken", 270);
    /// A continuous backup has missed changes, so some points in time cannot be restored.
    BACKUP_GAP = warning("backup-gap", 280);
    /// Only some of the nodes that back up to one URL have a key.
    BACKUP_KEYS_DIFFER = warning("backup-keys-differ", 290).cluster_wide();
    /// Backups that are older than `--backup-keep` cannot be deleted, so they pile up.
    BACKUP_NOT_DELETED = warning("backup-not-deleted", 295);
}
