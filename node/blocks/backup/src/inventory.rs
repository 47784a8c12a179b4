//! Checks that the objects of a backup that is being written are still in the store. Without one of
//! them, no later moment can be restored. Each object belongs to one of the backup's numbered
//! manifests (`manifest.rs`).
//!
//! A day makes some 86,000 objects. So one check lists only those of [`WINDOW`] manifests, and the
//! next check continues with the earlier ones. Each object takes 16 bytes of memory. A writer that
//! continues a backup learns the objects from the manifests during its first round. No object is
//! read: `callboard backups --verify` does that.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::Error;
use crate::names::{BackupId, ManifestName};
use crate::object::ObjectEntry;
use crate::store::BackupStore;
use crate::transport::MAX_CONCURRENT_REQUESTS;

/// How many manifests one check covers. Their names fit into one page of a listing.
pub(crate) const WINDOW: u64 = 500;

/// The objects that one chain of manifests needs.
pub(crate) struct ChainInventory {
    /// The number of the manifest, and the [`fingerprint`] of the object.
    needed: BTreeSet<(u64, u64)>,
    /// The latest manifest whose objects are not in `needed`.
    unread: Option<ManifestName>,
    /// The number before which the next window ends, or `None` to begin a new round.
    window_end: Option<u64>,
}

impl ChainInventory {
    /// Creates the inventory of a writer that continues after the manifest `latest`, if any.
    pub fn new(latest: Option<ManifestName>) -> Self {
        Self {
            needed: BTreeSet::new(),
            unread: latest,
            window_end: None,
        }
    }

    pub fn add_object(&mut self, number: u64, entry: &ObjectEntry) {
        self.needed
            .insert((number, fingerprint(&entry.name, Some(entry.bytes))));
    }

    pub fn add_manifest(&mut self, name: &ManifestName) {
        self.needed
            .insert((name.number, fingerprint(&name.to_string(), None)));
    }

    /// Checks the next window. `next` is the number of the manifest that is not written yet.
    pub async fn check(
        &mut self,
        store: &BackupStore,
        id: &BackupId,
        next: u64,
    ) -> Result<(), Error> {
        let end = self.window_end.unwrap_or(next.saturating_add(1));
        let numbers = end.saturating_sub(WINDOW).max(1)..end;

        let listed = store.objects_in(id, "manifests", numbers.clone()).await?;
        let mut found: BTreeSet<u64> = listed
            .iter()
            .map(|(name, _)| fingerprint(name, None))
            .collect();
        let names = listed
            .iter()
            .filter_map(|(name, _)| ManifestName::parse(name))
            .collect();
        self.load_manifests(store, id, names, &numbers).await?;

        for directory in ["rows", "changes"] {
            let listed = store.objects_in(id, directory, numbers.clone()).await?;
            found.extend(
                listed
                    .iter()
                    .map(|(name, bytes)| fingerprint(&format!("{directory}/{name}"), Some(*bytes))),
            );
        }

        let mut needed = self.needed.range((numbers.start, 0)..(numbers.end, 0));
        if let Some((number, _)) = needed.find(|(_, object)| !found.contains(object)) {
            return Err(Error::Missing {
                object: format!("{id}/*/{number:010}-*"),
            });
        }

        self.window_end = (numbers.start > 1).then_some(numbers.start);
        Ok(())
    }

    /// Follows the chain back through the window, and records the objects that it needs. `names`
    /// are the window's manifests.
    async fn load_manifests(
        &mut self,
        store: &BackupStore,
        id: &BackupId,
        mut names: Vec<ManifestName>,
        numbers: &Range<u64>,
    ) -> Result<(), Error> {
        names.retain(|name| {
            self.unread
                .as_ref()
                .is_some_and(|unread| name.number <= unread.number)
        });

        let read = move |name: ManifestName| async move {
            match store.manifest(id, &name).await {
                Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => Err(error),
                // A corrupt manifest matters only if the chain leads through it.
                manifest => Ok((name, manifest.ok())),
            }
        };
        let manifests = stream::iter(names)
            .map(read)
            .buffer_unordered(MAX_CONCURRENT_REQUESTS)
            .boxed();
        let mut manifests: BTreeMap<_, _> = manifests.try_collect().await?;

        while let Some(name) = self
            .unread
            .clone()
            .filter(|name| name.number >= numbers.start)
        {
            let manifest = manifests
                .remove(&name)
                .flatten()
                .ok_or_else(|| Error::Missing {
                    object: name.path(id),
                })?;
            self.add_manifest(&name);
            for entry in &manifest.content.objects {
                self.add_object(name.number, entry);
            }
            self.unread = manifest
                .content
                .previous
                .as_deref()
                .and_then(ManifestName::parse);
        }
        Ok(())
    }
}

/// Hashes the name and size of an object, so that a truncated object counts as missing.
fn fingerprint(name: &str, bytes: Option<u64>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((name, bytes))
}
