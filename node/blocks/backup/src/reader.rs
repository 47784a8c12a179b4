//! Lists backups, finds the objects that restore a moment, and downloads and verifies them.
//!
//! A backup is a *base*, which is a scan of all rows, and the changes since. Its *manifests* form a
//! chain: each names the objects that lead up to one *cut*, a consistent moment of the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_types::Timestamp;
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use crate::catalog::{self, BackupChoice, BackupOutline, ChainOutline};
use crate::error::{Error, run_blocking};
use crate::history::{HistoryPosition, LogPositions};
use crate::key::BackupKey;
use crate::manifest::{BackupManifest, BackupSummary};
use crate::names::{BackupId, ManifestName, cluster_tag};
use crate::object::{ObjectContent, ObjectEntry};
use crate::record::{BackupRecord, CommandChanges};
use crate::store::BackupStore;
use crate::transport::MAX_CONCURRENT_REQUESTS;

/// The maximum number of stored bytes in one batch of downloads, unless a single object is larger.
const BATCH_BYTES: u64 = 32 << 20;

/// One backup in a list. Only its last manifest was read, without a check of its signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedBackup {
    /// The name of its directory.
    pub id: BackupId,
    /// The summary from the last manifest.
    ///
    /// `Ok(None)` if there is none, because the backup is being written or was interrupted. An
    /// error if a manifest is missing, or the last one cannot be read.
    pub summary: Result<Option<BackupSummary>, Error>,
}

/// One moment of one backup, and the objects that restore it. All its manifests are checked.
#[derive(Debug, Clone)]
pub struct RestorePoint {
    /// The backup up to the manifest that covers the moment.
    pub summary: BackupSummary,
    /// The requested moment, or the last cut if that is earlier.
    pub time: Timestamp,
    /// The path of that manifest below the URL. It has a checksum of all content.
    pub name: String,
    /// Messages for the operator about backups that were skipped.
    pub notes: Vec<String>,
    manifest_number: u64,
    /// The base, and then the changes in their order.
    objects: Vec<NeededObject>,
}

/// An object that a restore must read.
#[derive(Debug, Clone)]
pub(crate) struct NeededObject {
    pub entry: ObjectEntry,
    /// The time after which commands are left out.
    pub until: Timestamp,
}

/// The result of verifying all objects of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// How many objects were read, without the manifests.
    pub objects: usize,
    /// One error for each missing or corrupt object. If there are none, the backup can be restored.
    pub problems: Vec<Error>,
    /// Messages for the operator.
    pub notes: Vec<String>,
}

/// One line of an object.
pub(crate) enum ObjectLine<'a> {
    Row(&'a BackupRecord, &'a [u8]),
    Command(&'a CommandChanges),
}

impl BackupStore {
    /// Lists all backups under the URL: those of each cluster in the order of its history, and then
    /// its unfinished ones. Needs no key.
    ///
    /// # Errors
    ///
    /// The directory or bucket cannot be listed.
    pub async fn list(&self) -> Result<Vec<ListedBackup>, Error> {
        let ids = self.ids().await?;
        let mut outlines = self.outlines(ids.clone(), None).await?;
        outlines.sort_by_cached_key(|BackupOutline { id, chain }| {
            let cluster_order = ids
                .iter()
                .position(|other| other.cluster_tag() == id.cluster_tag());
            (
                cluster_order,
                chain.is_none(),
                chain.as_ref().map(ChainOutline::rank),
            )
        });

        let read = move |BackupOutline { id, chain }: BackupOutline| async move {
            let summary = match chain {
                None => Ok(None),
                Some(ChainOutline {
                    gap: Some(number), ..
                }) => Err(Error::Missing {
                    object: format!("{id}/manifests/{number:010}-*"),
                }),
                Some(chain) => self
                    .manifest(&id, &chain.end)
                    .await
                    .map(|manifest| Some(manifest.content.backup)),
            };
            ListedBackup { id, summary }
        };

        let listed = stream::iter(outlines)
            .map(read)
            .buffered(MAX_CONCURRENT_REQUESTS)
            .boxed();
        Ok(listed.collect().await)
    }

    /// Chooses a backup, and reads its manifests. If it is corrupt, there is no fallback to an
    /// older one.
    ///
    /// # Errors
    ///
    /// [`Error::NoChoice`], a manifest is missing or corrupt, the key does not match, or the bucket
    /// fails.
    pub async fn choose(&self, choice: BackupChoice) -> Result<RestorePoint, Error> {
        let backups = self.outlines(self.ids().await?, choice.at).await?;
        let chosen = catalog::choose(&backups, &choice);
        let (id, chain) =
            chosen.map_err(|reason| Error::NoChoice(format!("{}: {reason}", self.url())))?;

        let time = chain.end.cut.min(choice.at.unwrap_or(Timestamp::MAX));
        Ok(RestorePoint {
            notes: notes_about_others(&backups, id),
            ..self.load_point(id, &chain.end, time).await?
        })
    }

    /// Finds the restore point with this [name](RestorePoint::name) and time. Returns `None` if its
    /// backup is not under the URL.
    ///
    /// # Errors
    ///
    /// As [`Self::choose`].
    pub async fn find(&self, name: &str, time: Timestamp) -> Result<Option<RestorePoint>, Error> {
        let Some(end) = name.rsplit('/').next().and_then(ManifestName::parse) else {
            return Ok(None);
        };
        let Some(id) = self
            .ids()
            .await?
            .into_iter()
            .find(|id| end.path(id) == name)
        else {
            return Ok(None);
        };

        self.load_point(&id, &end, time).await.map(Some)
    }

    async fn load_point(
        &self,
        id: &BackupId,
        end: &ManifestName,
        time: Timestamp,
    ) -> Result<RestorePoint, Error> {
        let last = self.trusted_manifest(id, end).await?;
        let summary = last.backup.clone();
        let objects = self.objects_up_to(id, end, last, time).await?;

        Ok(RestorePoint {
            summary,
            time,
            name: end.path(id),
            notes: Vec::new(),
            manifest_number: end.number,
            objects,
        })
    }

    /// Reads every line of every object. `progress` gets the stored bytes that are read so far.
    ///
    /// # Errors
    ///
    /// The directory or bucket fails. Corruption is not an error: it is listed in the report.
    pub async fn verify(
        &self,
        point: &RestorePoint,
        mut progress: impl FnMut(u64) + Send,
    ) -> Result<VerifyReport, Error> {
        let id = &point.summary.id;
        let mut report = VerifyReport::default();
        let mut bytes_read = 0_u64;

        let mut downloads = self.download(point);
        while let Some((object, stored)) = downloads.next().await {
            let id = id.clone();
            let key = self.key.clone();
            bytes_read = bytes_read.saturating_add(object.entry.bytes);
            report.objects += 1;

            let check = move || object.read_lines(&id, &stored?, key.as_ref(), |_| Ok(()));
            match run_blocking(check).await {
                Ok(()) => {}
                Err(error @ (Error::Missing { .. } | Error::Corrupt { .. })) => {
                    report.problems.push(error)
                }
                Err(error) => return Err(error),
            }
            progress(bytes_read);
        }

        let next = point.manifest_number.saturating_add(1);
        if self.has_changes_from(id, next).await? {
            report.notes.push(format!(
                "The backup has later changes, which were not read. Its writer still runs or was \
                 stopped, or {id}/manifests/{next:010}-* is missing."
            ));
        }
        Ok(report)
    }

    /// Streams the stored bytes of each object, in order and unverified.
    ///
    /// No request is open while the caller processes an object, because nothing would poll it and
    /// it would time out.
    pub(crate) fn download(
        &self,
        point: &RestorePoint,
    ) -> BoxStream<'static, (NeededObject, Result<Bytes, Error>)> {
        let store = self.clone();
        let id = point.summary.id.clone();
        let read = move |object: NeededObject| {
            let store = store.clone();
            let path = object.entry.path(&id);
            async move { (object, store.get(&path).await) }
        };
        let read_all =
            move |batch: Vec<NeededObject>| join_all(batch.into_iter().map(read.clone()));

        stream::iter(batches(&point.objects))
            .then(read_all)
            .flat_map(stream::iter)
            .boxed()
    }

    pub(crate) async fn outlines(
        &self,
        ids: Vec<BackupId>,
        at: Option<Timestamp>,
    ) -> Result<Vec<BackupOutline>, Error> {
        let outline = move |id: BackupId| async move {
            let chain = self.outline_chain(&id, at).await?;
            Ok::<_, Error>(BackupOutline { id, chain })
        };
        // Only a few backups are listed at a time, because the manifest names of one may take five
        // megabytes.
        let outlines = stream::iter(ids).map(outline).buffered(4).boxed();
        outlines.try_collect().await
    }

    /// Returns the history position of a cluster's latest manifest.
    pub(crate) async fn latest_position(&self, cluster: &str) -> Result<HistoryPosition, Error> {
        let mut ids = self.ids().await?;
        ids.retain(|id| id.cluster_tag() == cluster_tag(cluster));
        let backups = self.outlines(ids, None).await?;
        Ok(backups
            .into_iter()
            .filter_map(|backup| backup.chain?.position)
            .max()
            .unwrap_or_default())
    }

    /// Outlines the latest branch of a backup, or returns `None` if it has no manifest.
    async fn outline_chain(
        &self,
        id: &BackupId,
        at: Option<Timestamp>,
    ) -> Result<Option<ChainOutline>, Error> {
        let names = self.manifest_names(id).await?;
        let mut tips = catalog::tips(&names).into_iter();
        let Some(mut last) = tips.next() else {
            return Ok(None);
        };

        let mut position = self.read_position(id, &last).await?;
        for tip in tips {
            let tip_position = self.read_position(id, &tip).await?;
            if position.is_some() && tip_position > position {
                last = tip;
                position = tip_position;
            }
        }

        let Some(chain) = ChainOutline::new(&names, &last, at) else {
            return Ok(None);
        };
        if chain.end != last {
            position = self.read_position(id, &chain.end).await?;
        }
        Ok(Some(ChainOutline { position, ..chain }))
    }

    /// Reads the history position of a manifest, or returns `None` if it is corrupt. Its signature
    /// is checked later, if it is chosen.
    async fn read_position(
        &self,
        id: &BackupId,
        name: &ManifestName,
    ) -> Result<Option<HistoryPosition>, Error> {
        match self.manifest(id, name).await {
            Ok(manifest) => Ok(Some(
                LogPositions::from_summary(&manifest.content.backup)
                    .map(|positions| positions.history_position())
                    .unwrap_or_default(),
            )),
            Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => Err(error),
            Err(_) => Ok(None),
        }
    }

    pub(crate) async fn trusted_manifest(
        &self,
        id: &BackupId,
        name: &ManifestName,
    ) -> Result<BackupManifest, Error> {
        self.manifest(id, name).await?.trust(self.key.as_ref())
    }

    /// Collects the objects that restore `time`, following the chain back from its `last` manifest,
    /// whose name is `end`.
    async fn objects_up_to(
        &self,
        id: &BackupId,
        end: &ManifestName,
        last: BackupManifest,
        time: Timestamp,
    ) -> Result<Vec<NeededObject>, Error> {
        // A chain may have thousands of manifests, so they are read concurrently.
        let mut names = self.manifest_names(id).await?;
        names.retain(|name| name.number < end.number);
        let read = move |name: ManifestName| async move {
            let link = self
                .trusted_manifest(id, &name)
                .await
                .map(|manifest| (manifest.previous, manifest.objects));
            match link {
                // A failing store ends the search, because each further read would wait for the
                // same failure. A corrupt manifest matters only if the chain leads through it.
                Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => Err(error),
                link => Ok((name.to_string(), link)),
            }
        };
        let links = stream::iter(names)
            .map(read)
            .buffer_unordered(MAX_CONCURRENT_REQUESTS)
            .boxed();
        let mut links: BTreeMap<_, _> = links.try_collect().await?;

        let mut until = if time < end.cut { time } else { Timestamp::MAX };
        let mut objects: Vec<_> = last
            .objects
            .into_iter()
            .rev()
            .map(|entry| NeededObject { entry, until })
            .collect();

        let mut previous = last.previous;
        while let Some(name) = previous {
            let missing = || Error::Missing {
                object: format!("{id}/manifests/{}", name.escape_debug()),
            };
            let (predecessor, entries) = links.remove(&name).ok_or_else(missing)??;
            // If the writer's clock was ahead, manifests before the last one may have commands
            // after `time`, too. So the limit is lifted only from the first manifest, or from one
            // whose cut is not after `time`.
            if predecessor.is_none()
                || ManifestName::parse(&name).is_none_or(|name| name.cut <= time)
            {
                until = Timestamp::MAX;
            }
            objects.extend(
                entries
                    .into_iter()
                    .rev()
                    .map(|entry| NeededObject { entry, until }),
            );
            previous = predecessor;
        }

        objects.reverse();
        // The changes begin before the base, so each of them takes precedence over any row of the
        // base.
        objects.sort_by_key(|object| object.entry.content);
        Ok(objects)
    }
}

impl NeededObject {
    /// Checks the stored bytes, and passes each line to `visit`. Blocks.
    pub fn read_lines(
        &self,
        backup: &BackupId,
        stored: &[u8],
        key: Option<&BackupKey>,
        mut visit: impl FnMut(ObjectLine<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let lines = self.entry.unpack(backup, stored, key)?;
        for (index, line) in lines.split_inclusive(|byte| *byte == b'\n').enumerate() {
            // The parser's error is discarded, because it may quote a value.
            let unreadable = |_: serde_json::Error| {
                let reason = format!(
                    "line {} is not valid, or needs a later version of Callboard",
                    index + 1
                );
                Error::corrupt(&self.entry.path(backup), reason)
            };

            match self.entry.content {
                ObjectContent::Rows => {
                    let row = BackupRecord::from_line(line).map_err(unreadable)?;
                    visit(ObjectLine::Row(&row, line))?;
                }
                ObjectContent::Changes => {
                    let command = CommandChanges::from_line(line).map_err(unreadable)?;
                    visit(ObjectLine::Command(&command))?;
                }
            }
        }
        Ok(())
    }
}

/// Splits the objects into consecutive batches, limited by count and by size.
fn batches(objects: &[NeededObject]) -> Vec<Vec<NeededObject>> {
    let mut batches: Vec<Vec<NeededObject>> = Vec::new();
    let mut bytes = 0_u64;
    for object in objects {
        bytes = bytes.saturating_add(object.entry.bytes);
        if let Some(batch) = batches.last_mut()
            && batch.len() < MAX_CONCURRENT_REQUESTS
            && bytes <= BATCH_BYTES
        {
            batch.push(object.clone());
        } else {
            batches.push(vec![object.clone()]);
            bytes = object.entry.bytes;
        }
    }
    batches
}

/// Returns messages for the operator about later unfinished backups, and those of other clusters.
fn notes_about_others(backups: &[BackupOutline], chosen: &BackupId) -> Vec<String> {
    let mut notes = Vec::new();
    let is_foreign = |backup: &BackupOutline| backup.id.cluster_tag() != chosen.cluster_tag();
    let is_later =
        |backup: &BackupOutline| !is_foreign(backup) && backup.id.began() >= chosen.began();

    if let Some(BackupOutline { id, .. }) = backups
        .iter()
        .rfind(|backup| backup.chain.is_none() && is_later(backup))
    {
        notes.push(format!(
            "The later backup {id} has no manifest: it was cut off, or is being written."
        ));
    }

    if let Some(BackupOutline { id, .. }) = backups
        .iter()
        .rfind(|backup| backup.chain.is_some() && is_foreign(backup))
    {
        notes.push(format!(
            "The URL also has backups of another cluster, such as {id}. They are not used."
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reads_at_a_time_are_bounded_by_count_and_by_bytes() {
        let lengths = |sizes: &[u64]| -> Vec<usize> {
            let object = |bytes: &u64| {
                let (name, sha256) = (String::new(), String::new());
                let entry = ObjectEntry {
                    name,
                    content: ObjectContent::Rows,
                    bytes: *bytes,
                    sha256,
                };
                NeededObject {
                    entry,
                    until: Timestamp::MAX,
                }
            };
            batches(&sizes.iter().map(object).collect::<Vec<_>>())
                .iter()
                .map(Vec::len)
                .collect()
        };
        assert_eq!(
            lengths(&[1; MAX_CONCURRENT_REQUESTS + 1]),
            [MAX_CONCURRENT_REQUESTS, 1]
        );
        assert_eq!(
            lengths(&[BATCH_BYTES - 1, 1, 1, u64::MAX, 1, 1]),
            [2, 1, 1, 2]
        );
    }
}
