//! Writes one backup, and removes those that are no longer needed.
//!
//! A backup is a *base*, which is a scan of all rows, and the changes since. Both are stored as
//! lines in objects. Each commit adds a *manifest* that names the new objects, and makes that
//! moment restorable.
//!
//! The writer keeps nothing on disk. It holds one unfinished object of rows, one of changes, and
//! the lines of one call. A call that fails or is dropped neither consumes its input nor loses
//! data, so the caller can retry it.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use callboard_types::Timestamp;

use crate::catalog;
use crate::error::{Error, run_blocking};
use crate::inventory::ChainInventory;
use crate::manifest::{BackupManifest, BackupOrigin, BackupSummary};
use crate::names::{BackupId, ManifestName};
use crate::object::{OBJECT_BYTES, ObjectContent, ObjectEntry};
use crate::record::{BackupRecord, CommandChanges, RecordChange};
use crate::store::BackupStore;

/// A moment at which the logs of the cluster are consistent with each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupCut {
    /// The time of the cut. It is before that of the previous cut if a clock has gone back.
    pub at: Timestamp,
    /// The highest revision or epoch that the caller knows, or 0. The writer raises it to the
    /// highest revision among the rows.
    pub highest: u64,
    /// The state that a writer needs to resume from this cut. It is not encrypted.
    pub resume: serde_json::Value,
}

/// Writes the rows and changes of one backup. Nothing can be restored before the first
/// [`BackupWriter::commit`].
pub struct BackupWriter {
    store: BackupStore,
    /// The totals of everything that was added, committed or not.
    summary: BackupSummary,
    /// The first and the latest manifest.
    chain: Option<(ManifestName, ManifestName)>,
    /// The lines of the unfinished object of rows.
    rows: Vec<u8>,
    /// The lines of the unfinished object of changes.
    changes: Vec<u8>,
    /// The lines of objects that are complete and not stored yet.
    pending_uploads: VecDeque<(ObjectContent, Bytes)>,
    /// The objects that are stored and in no manifest yet.
    stored: Vec<ObjectEntry>,
    inventory: ChainInventory,
}

impl BackupStore {
    /// Begins a new backup. Sends no request.
    ///
    /// # Errors
    ///
    /// [`Error::Url`]: the URL names one backup, and not a location for backups.
    pub fn begin(&self, origin: BackupOrigin, now: Timestamp) -> Result<BackupWriter, Error> {
        if self.url().backup_id.is_some() {
            return Err(Error::Url(
                "it names one backup. Leave the id at the end of its path out".to_owned(),
            ));
        }

        let id = BackupId::new(now, &origin.cluster, rand::random());
        let summary = BackupSummary {
            id: if origin.is_continuous {
                id.into_continuous()
            } else {
                id
            },
            origin,
            began: now,
            first_cut: now,
            last_cut: now,
            is_encrypted: self.is_encrypted(),
            rows: 0,
            changes: 0,
            bytes: 0,
            highest: 0,
            resume: serde_json::Value::Null,
        };
        Ok(BackupWriter::new(self.clone(), summary, None))
    }

    /// Resumes the newest continuous backup of the cluster after its last cut. An earlier writer
    /// may still be running.
    ///
    /// Returns `None` if there is no such backup, its manifests are corrupt, or it differs in its
    /// key or in whether it includes secrets.
    ///
    /// # Errors
    ///
    /// The directory or bucket fails.
    pub async fn resume(
        &self,
        origin: &BackupOrigin,
    ) -> Result<Option<(BackupWriter, BackupSummary)>, Error> {
        let backups = self
            .outlines(self.continuous_backup_ids(&origin.cluster).await?, None)
            .await?;
        let newest = catalog::restorable(&backups, Timestamp::MAX)
            .into_iter()
            .max_by_key(|(_, chain)| chain.rank());
        let Some((id, chain)) = newest.filter(|(_, chain)| chain.gap.is_none()) else {
            return Ok(None);
        };

        let summary = match self.trusted_manifest(id, &chain.end).await {
            Ok(manifest) if manifest.backup.origin.has_secrets == origin.has_secrets => {
                manifest.backup
            }
            Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => return Err(error),
            Ok(_) | Err(_) => return Ok(None),
        };

        let chain = Some((chain.first.clone(), chain.end.clone()));
        Ok(Some((
            BackupWriter::new(self.clone(), summary.clone(), chain),
            summary,
        )))
    }

    /// Finds the continuous backups of the cluster that no moment within `retention` before `now`
    /// needs. The newest complete backup always stays, and so do one-off backups and those of other
    /// clusters.
    ///
    /// # Errors
    ///
    /// The directory or bucket fails.
    pub async fn find_old(
        &self,
        cluster: &str,
        retention: Duration,
        now: Timestamp,
    ) -> Result<Vec<BackupId>, Error> {
        let backups = self
            .outlines(self.continuous_backup_ids(cluster).await?, None)
            .await?;
        let retention = i64::try_from(retention.as_micros()).unwrap_or(i64::MAX);
        let horizon = Timestamp::from_micros(now.as_micros().saturating_sub(retention));

        let mut needed = None;
        if let Some((id, chain)) = catalog::oldest_needed(&backups, horizon) {
            // It replaces older backups only if its first manifest is readable. The key may have
            // changed since, so the signature is not checked.
            match self.manifest(id, &chain.first).await {
                Ok(_) => needed = Some(chain),
                Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => return Err(error),
                Err(_) => {}
            }
        }

        Ok(catalog::obsolete(&backups, needed, now))
    }

    /// Lists the ids of the cluster's continuous backups.
    async fn continuous_backup_ids(&self, cluster: &str) -> Result<Vec<BackupId>, Error> {
        let mut ids = self.ids().await?;
        ids.retain(|id| id.is_continuous_for(cluster));
        Ok(ids)
    }
}

impl BackupWriter {
    fn new(
        store: BackupStore,
        summary: BackupSummary,
        chain: Option<(ManifestName, ManifestName)>,
    ) -> Self {
        let inventory = ChainInventory::new(chain.as_ref().map(|(_, latest)| latest.clone()));
        Self {
            store,
            summary,
            chain,
            rows: Vec::new(),
            changes: Vec::new(),
            pending_uploads: VecDeque::new(),
            stored: Vec::new(),
            inventory,
        }
    }

    /// The name of the backup.
    pub fn id(&self) -> &BackupId {
        &self.summary.id
    }

    /// The time at which the base of the backup began.
    pub fn began(&self) -> Timestamp {
        self.summary.began
    }

    /// Whether rows or changes were added since the last commit.
    pub fn has_uncommitted(&self) -> bool {
        !(self.rows.is_empty()
            && self.changes.is_empty()
            && self.pending_uploads.is_empty()
            && self.stored.is_empty())
    }

    /// Adds rows to the base, in any order. A row may come twice.
    ///
    /// # Errors
    ///
    /// The directory or bucket fails, or [`Error::BaseHasEnded`] after a commit. No row was added.
    pub async fn add_rows(&mut self, rows: &[BackupRecord]) -> Result<(), Error> {
        if self.chain.is_some() {
            return Err(Error::BaseHasEnded);
        }

        self.upload().await?;
        for row in rows {
            row.write_line(&mut self.rows);
            self.summary.rows += 1;
            self.record_revision(row);
            self.close_objects(OBJECT_BYTES);
        }
        Ok(())
    }

    /// Adds commands. Those of one log must come in their order, from before the base began.
    ///
    /// # Errors
    ///
    /// The directory or bucket fails. No command was added.
    pub async fn add_changes(&mut self, commands: &[CommandChanges]) -> Result<(), Error> {
        self.upload().await?;

        for command in commands
            .iter()
            .filter(|command| !command.changes.is_empty())
        {
            command.write_line(&mut self.changes);
            self.summary.changes = self
                .summary
                .changes
                .saturating_add(command.changes.len() as u64);
            for change in &command.changes {
                if let RecordChange::Put(row) = change {
                    self.record_revision(row);
                }
            }
            self.close_objects(OBJECT_BYTES);
        }
        Ok(())
    }

    /// Adds to the forwarded Components that the next manifest names.
    pub(crate) fn add_forwarded(&mut self, names: impl Iterator<Item = String>) {
        self.summary.origin.forwarded.extend(names);
    }

    /// Stores all that was added, and then a manifest: the backup can be restored at this cut. The
    /// first commit ends the base. Its cut must have begun after the last row was read.
    ///
    /// # Errors
    ///
    /// The directory or bucket fails.
    pub async fn commit(&mut self, cut: BackupCut) -> Result<BackupSummary, Error> {
        let mut backup = BackupSummary {
            first_cut: cut.at,
            last_cut: cut.at,
            ..self.summary.clone()
        };
        if self.chain.is_some() {
            backup.first_cut = self.summary.first_cut;
        }

        // Close every object that is not empty.
        self.close_objects(1);
        self.upload().await?;
        backup.bytes = self.summary.bytes;
        backup.highest = backup.highest.max(cut.highest);
        backup.resume = cut.resume;

        let previous = self.chain.as_ref().map(|(_, latest)| latest.to_string());
        let manifest = BackupManifest {
            previous,
            backup,
            objects: self.stored.clone(),
        };
        let bytes = manifest.encode(self.store.key.as_ref())?;
        let name = ManifestName::new(self.next_number(), manifest.backup.last_cut, &bytes);
        self.store
            .put(&self.summary.id, &format!("manifests/{name}"), bytes)
            .await?;

        self.inventory.add_manifest(&name);
        let first = match self.chain.take() {
            Some((first, _latest)) => first,
            None => name.clone(),
        };
        self.chain = Some((first, name));
        self.stored.clear();
        self.summary = manifest.backup;
        Ok(self.summary.clone())
    }

    /// Checks that the first and the latest manifest are still there, and a part of the other
    /// objects. Repeated calls check all of them.
    ///
    /// # Errors
    ///
    /// [`Error::Missing`]: further commits are of no use. Or the directory or bucket fails.
    pub async fn check(&mut self) -> Result<(), Error> {
        if let Some((first, latest)) = &self.chain {
            for object in [first.path(self.id()), latest.path(self.id())] {
                if !self.store.exists(&object).await? {
                    return Err(Error::Missing { object });
                }
            }
        }

        self.inventory
            .check(&self.store, &self.summary.id, self.next_number())
            .await
    }

    fn next_number(&self) -> u64 {
        self.chain
            .as_ref()
            .map_or(1, |(_, latest)| latest.number.saturating_add(1))
    }

    fn record_revision(&mut self, row: &BackupRecord) {
        let revision = match row {
            BackupRecord::ActorType { .. } => 0,
            BackupRecord::Registry { revision, .. } => *revision,
            BackupRecord::State { value, .. } => value.revision,
            BackupRecord::Reminder { reminder, .. } => reminder.reminder_version,
        };
        self.summary.highest = self.summary.highest.max(revision);
    }

    /// Queues each unfinished object that has at least `min_bytes` for upload.
    fn close_objects(&mut self, min_bytes: usize) {
        for (content, lines) in [
            (ObjectContent::Rows, &mut self.rows),
            (ObjectContent::Changes, &mut self.changes),
        ] {
            if lines.len() >= min_bytes {
                self.pending_uploads
                    .push_back((content, Bytes::from(std::mem::take(lines))));
            }
        }
    }

    /// Packs and stores the queued objects. An object leaves the queue only once it is stored.
    async fn upload(&mut self) -> Result<(), Error> {
        while let Some((content, lines)) = self.pending_uploads.front().cloned() {
            let id = self.summary.id.clone();
            let number = self.next_number();
            let key = self.store.key.clone();
            let (entry, bytes) =
                run_blocking(move || ObjectEntry::pack(&id, number, content, &lines, key.as_ref()))
                    .await?;
            self.store.put(&self.summary.id, &entry.name, bytes).await?;

            self.pending_uploads.pop_front();
            self.summary.bytes = self.summary.bytes.saturating_add(entry.bytes);
            self.inventory.add_object(number, &entry);
            self.stored.push(entry);
        }
        Ok(())
    }
}
