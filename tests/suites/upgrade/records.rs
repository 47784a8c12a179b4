//! Every kind of record that a user can make a cluster store, and its check.
//!
//! Each subject has a `write`, which also records how the cluster lists what it has written, and a
//! `check`, which uses the records as an app would. The check runs [`AGE`] after the first write,
//! so what was due in an hour has become due, and what lasts a day is still there.

mod actors;
mod cluster;
mod ingress;
mod oauth;
mod registry;
mod stores;
mod topics;
mod workflows;

use std::time::Duration;

use chrono::Utc;
use serde::{Deserialize, Serialize};

pub use self::actors::begin_atomic_turn;
use crate::installation::Installation;
use crate::notes::Notes;

/// The age of the records at their check.
pub const AGE: Duration = Duration::from_hours(2);
/// A time that no check reaches.
const FAR_FUTURE: &str = "2199-01-01T00:00:00Z";

/// Where the records of a check have come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Disk,
    BackupWithKey,
    BackupWithoutKey,
}

/// Which origins have a record, by the table in `backup-restore.md`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Kept {
    Always,
    WithKey,
    OnDisk,
}

impl Origin {
    pub fn has(self, kept: Kept) -> bool {
        match kept {
            Kept::Always => true,
            Kept::WithKey => self != Self::BackupWithoutKey,
            Kept::OnDisk => self == Self::Disk,
        }
    }
}

pub async fn write(site: &Installation, notes: &mut Notes) {
    notes.written_at = Utc::now().timestamp();
    site.log_in().await;

    cluster::write_history(site).await;
    stores::write(site, notes).await;
    actors::write(site, notes).await;
    topics::write(site, notes).await;
    workflows::write(site, notes).await;
    registry::write(site, notes).await;
    ingress::write(site, notes).await;
    oauth::write(site, notes).await;
    cluster::write(site, notes).await;
}

pub async fn check(site: &Installation, notes: &Notes, origin: Origin) {
    if origin.has(Kept::WithKey) {
        site.log_in().await;
    }
    notes.compare_reads(site, origin).await;

    cluster::check(site, notes, origin).await;
    stores::check(site, notes, origin).await;
    actors::check(site, notes, origin).await;
    topics::check(site).await;
    workflows::check(site).await;
    registry::check(site, notes, origin).await;
    ingress::check(site, notes, origin).await;
    if origin.has(Kept::WithKey) {
        oauth::check(site, notes).await;
    }
}
