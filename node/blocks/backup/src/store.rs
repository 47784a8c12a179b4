//! Writes, reads, lists and removes the objects of a backup directory or bucket, using the
//! `object_store` crate.
//!
//! Each backup has a directory with `manifests`, `rows` and `changes`. Every name in those begins
//! with the number of its manifest (`manifest.rs`), so a listing can cover a range of numbers.
//!
//! Writes are atomic. On a file system, the file and its directory are synced before the write
//! returns.

use std::fs::{DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{GetOptions, ObjectMeta, ObjectStore, PutOptions, RetryConfig};

use crate::error::{Error, run_blocking};
use crate::key::BackupKey;
use crate::manifest::UntrustedManifest;
use crate::names::{BackupId, ManifestName};
use crate::object::MAX_OBJECT_BYTES;
use crate::transport::BucketTransport;
use crate::url::{BackupLocation, BackupUrl, CloudStorage, check_setting};

/// The number of manifests that one list request covers. They fit into one page of a listing, which
/// has 1,000 names.
const MANIFESTS_PER_RANGE: u64 = 990;
/// The index of the last range, which covers all remaining numbers. This bounds the number of
/// requests even if a name contains a huge number.
const LAST_RANGE: u64 = 1_000;
/// How many ranges of one backup are listed at a time.
const MAX_CONCURRENT_RANGES: usize = 16;
/// The delays before the retries of a read. A restore may need 100,000 reads, and a single failure
/// must not abort it.
const READ_RETRY_DELAYS: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_secs(2),
    Duration::from_secs(8),
];
/// The maximum number of characters kept from a bucket's error message.
const MAX_ERROR_CHARS: usize = 700;
/// The object that [`BackupStore::try_write`] writes and removes.
const WRITE_TEST: &str = "write-test";

/// The backups under one URL, and the key for them. Cheap to clone.
#[derive(Clone)]
pub struct BackupStore {
    objects: Arc<dyn ObjectStore>,
    url: Arc<BackupUrl>,
    pub(crate) key: Option<BackupKey>,
}

impl BackupStore {
    /// Opens the store at `url`, without sending a request or creating anything. Credentials come
    /// from the environment of the process: `AWS_*`, `GOOGLE_*` or `AZURE_*`.
    ///
    /// # Errors
    ///
    /// [`Error::Url`]: a variable or a file of credentials is not valid, or a setting is missing.
    pub fn open(url: &BackupUrl, key: Option<BackupKey>) -> Result<Self, Error> {
        if let BackupLocation::Bucket { cloud, .. } = &url.location {
            for (name, value) in std::env::vars_os() {
                if let Some(name) = name.to_str()
                    && name.starts_with(cloud.env_prefix())
                {
                    check_setting(name, &value.to_string_lossy())?;
                }
            }
        }

        let objects = connect(&url.location)
            .map_err(|error| Error::Url(without_secrets(&error.to_string())))?;
        Ok(Self {
            objects,
            url: Arc::new(url.clone()),
            key,
        })
    }

    /// Creates an empty in-memory store, for tests.
    pub fn in_memory(key: Option<BackupKey>) -> Self {
        Self {
            objects: Arc::new(InMemory::new()),
            url: Arc::new(BackupUrl::in_memory()),
            key,
        }
    }

    /// Whether the store has an encryption key.
    pub fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// The location of the backups.
    pub fn url(&self) -> &BackupUrl {
        &self.url
    }

    /// Creates the directory and checks that it is writable. This blocks. Does nothing for a
    /// bucket.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`]: the directory cannot be created or written.
    pub fn prepare_directory(&self) -> Result<(), Error> {
        let Some(directory) = self.url.directory() else {
            return Ok(());
        };

        let result =
            create_private_directory(directory).and_then(|()| tempfile::tempfile_in(directory));
        result
            .map(drop)
            .map_err(|error| directory_error(directory, &error))
    }

    /// Tests whether this node can write: stores a small object beside the backups, and removes it
    /// if the bucket allows that.
    ///
    /// # Errors
    ///
    /// The directory or bucket fails.
    pub async fn try_write(&self) -> Result<(), Error> {
        let store = self.clone();
        run_blocking(move || store.prepare_directory()).await?;

        let path = Path::from(WRITE_TEST);
        let result = self
            .objects
            .put_opts(&path, vec![0_u8].into(), PutOptions::default())
            .await;
        result.map_err(|error| self.request_error("write to", &error))?;

        let paths = futures_util::stream::iter([Ok::<_, object_store::Error>(path)]).boxed();
        // Counting drives the stream of deletions, whose errors are ignored.
        self.objects.delete_stream(paths).count().await;
        Ok(())
    }

    /// Writes an object. `name` is its path relative to the directory of the backup.
    pub(crate) async fn put(
        &self,
        backup: &BackupId,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<(), Error> {
        if let Some(root) = self.url.directory() {
            let directory = root.join(backup.as_str());
            run_blocking(move || {
                create_private_directory(&directory)
                    .map_err(|error| directory_error(&directory, &error))
            })
            .await?;
        }

        let path = Path::from(format!("{backup}/{name}"));
        let result = self
            .objects
            .put_opts(&path, bytes.into(), PutOptions::default())
            .await;
        result
            .map(drop)
            .map_err(|error| self.request_error("write to", &error))
    }

    /// Reads an object, retrying after transient errors.
    pub(crate) async fn get(&self, object: &str) -> Result<Bytes, Error> {
        for delay in READ_RETRY_DELAYS {
            let result = self.get_once(object).await;
            if !result.as_ref().is_err_and(Error::is_transient) {
                return result;
            }
            tokio::time::sleep(delay).await;
        }
        self.get_once(object).await
    }

    async fn get_once(&self, object: &str) -> Result<Bytes, Error> {
        let result = self
            .objects
            .get_opts(&Path::from(object), GetOptions::default())
            .await;
        let found = match result {
            Err(object_store::Error::NotFound { .. }) => {
                return Err(Error::Missing {
                    object: object.to_owned(),
                });
            }
            found => found.map_err(|error| self.request_error("read from", &error))?,
        };

        if found.meta.size > MAX_OBJECT_BYTES {
            return Err(Error::corrupt(object, "it is too large"));
        }
        found
            .bytes()
            .await
            .map_err(|error| self.request_error("read from", &error))
    }

    pub(crate) async fn exists(&self, object: &str) -> Result<bool, Error> {
        let options = GetOptions {
            head: true,
            ..GetOptions::default()
        };
        match self.objects.get_opts(&Path::from(object), options).await {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            found => found
                .map(|_| true)
                .map_err(|error| self.request_error("read from", &error)),
        }
    }

    /// Reads and decodes a manifest, without verifying its signature.
    pub(crate) async fn manifest(
        &self,
        backup: &BackupId,
        name: &ManifestName,
    ) -> Result<UntrustedManifest, Error> {
        UntrustedManifest::decode(backup, name, &self.get(&name.path(backup)).await?)
    }

    /// Lists the sorted ids of the backups under the URL, complete or not. Other directories and
    /// files are ignored.
    pub(crate) async fn ids(&self) -> Result<Vec<BackupId>, Error> {
        let listing = self
            .objects
            .list_with_delimiter(None)
            .await
            .map_err(|error| self.request_error("list", &error))?;
        let found = listing
            .common_prefixes
            .iter()
            .filter_map(|directory| BackupId::parse(directory.filename()?));
        let mut ids: Vec<_> = found
            .filter(|id| self.url.backup_id.as_ref().is_none_or(|only| only == id))
            .collect();
        ids.sort();
        Ok(ids)
    }

    /// Lists the manifests of a backup, in any order. A day produces some 43,000, so several ranges
    /// are listed concurrently.
    pub(crate) async fn manifest_names(
        &self,
        backup: &BackupId,
    ) -> Result<Vec<ManifestName>, Error> {
        if !self.url.location.lists_in_order() {
            let (names, _has_more) = self.manifests_in(backup, 0..u64::MAX).await?;
            return Ok(names);
        }

        let list_range = move |index: u64| async move {
            let end = if index == LAST_RANGE {
                u64::MAX
            } else {
                (index + 1) * MANIFESTS_PER_RANGE
            };
            self.manifests_in(backup, index * MANIFESTS_PER_RANGE..end)
                .await
        };
        let (mut names, mut has_more) = list_range(0).await?;
        let mut later_ranges = stream::iter(1..=LAST_RANGE)
            .map(list_range)
            .buffered(MAX_CONCURRENT_RANGES)
            .boxed();

        while has_more {
            let (found, has_later_manifest) = later_ranges.try_next().await?.unwrap_or_default();
            names.extend(found);
            has_more = has_later_manifest;
        }
        Ok(names)
    }

    /// Lists the manifests with these numbers, and returns whether a later one exists.
    async fn manifests_in(
        &self,
        backup: &BackupId,
        numbers: Range<u64>,
    ) -> Result<(Vec<ManifestName>, bool), Error> {
        let mut listing = self.list_from(&format!("{backup}/manifests"), numbers.start);
        let mut names = Vec::new();
        while let Some(object) = listing
            .try_next()
            .await
            .map_err(|error| self.request_error("list", &error))?
        {
            let Some(name) = object.location.filename().and_then(ManifestName::parse) else {
                continue;
            };
            if numbers.contains(&name.number) {
                names.push(name);
            } else if name.number >= numbers.end && numbers.end < u64::MAX {
                return Ok((names, true));
            }
        }
        Ok((names, false))
    }

    /// Whether the backup has changes for a manifest with this number or a higher one.
    pub(crate) async fn has_changes_from(
        &self,
        backup: &BackupId,
        first: u64,
    ) -> Result<bool, Error> {
        let mut listing = self.list_from(&format!("{backup}/changes"), first);
        while let Some(object) = listing
            .try_next()
            .await
            .map_err(|error| self.request_error("list", &error))?
        {
            if manifest_number(&object).is_some_and(|number| number >= first) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lists the names and sizes of the objects in a directory of a backup that belong to the
    /// manifests with these numbers.
    pub(crate) async fn objects_in(
        &self,
        backup: &BackupId,
        directory: &str,
        numbers: Range<u64>,
    ) -> Result<Vec<(String, u64)>, Error> {
        let mut listing = self.list_from(&format!("{backup}/{directory}"), numbers.start);
        let mut objects = Vec::new();
        while let Some(object) = listing
            .try_next()
            .await
            .map_err(|error| self.request_error("list", &error))?
        {
            let (Some(name), Some(number)) = (object.location.filename(), manifest_number(&object))
            else {
                continue;
            };
            if numbers.contains(&number) {
                objects.push((name.to_owned(), object.size));
            } else if number >= numbers.end && self.url.location.lists_in_order() {
                break;
            }
        }
        Ok(objects)
    }

    /// Lists `directory`, skipping the objects whose names begin with a number below `number`.
    fn list_from(
        &self,
        directory: &str,
        number: u64,
    ) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        let prefix = Path::from(directory);
        if number == 0 {
            return self.objects.list(Some(&prefix));
        }
        self.objects.list_with_offset(
            Some(&prefix),
            &Path::from(format!("{directory}/{number:010}")),
        )
    }

    /// Removes a backup. The manifests are deleted first, so that a partly removed backup does not
    /// look complete.
    pub(crate) async fn remove(&self, backup: &BackupId) -> Result<(), Error> {
        for prefix in [format!("{backup}/manifests"), backup.to_string()] {
            let paths = self
                .objects
                .list(Some(&Path::from(prefix)))
                .map_ok(|object| object.location)
                .boxed();
            let mut removed = self.objects.delete_stream(paths);
            while let Some(result) = removed.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(self.request_error("delete in", &error)),
                }
            }
        }

        // On a file system, subdirectories remain, and perhaps the file of an interrupted write.
        let Some(root) = self.url.directory() else {
            return Ok(());
        };
        let directory = root.join(backup.as_str());
        run_blocking(move || match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(directory_error(&directory, &error))
            }
            Ok(()) | Err(_) => Ok(()),
        })
        .await
    }

    /// Converts an `object_store` error, removing secrets from its message.
    fn request_error(&self, verb: &str, error: &object_store::Error) -> Error {
        use object_store::Error::{PermissionDenied, Unauthenticated};
        let text = format!(
            "cannot {verb} {}: {}",
            self.url,
            without_secrets(&error.to_string())
        );

        if matches!(error, PermissionDenied { .. } | Unauthenticated { .. }) {
            Error::Denied(text)
        } else {
            Error::Unavailable(text)
        }
    }
}

impl std::fmt::Debug for BackupStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BackupStore({})", self.url)
    }
}

/// The number of the manifest that an object belongs to.
fn manifest_number(object: &ObjectMeta) -> Option<u64> {
    let (number, _rest) = object.location.filename()?.split_once('-')?;
    number.parse().ok()
}

/// Builds the `object_store` client for a location.
fn connect(location: &BackupLocation) -> object_store::Result<Arc<dyn ObjectStore>> {
    let (cloud, bucket, prefix, options) = match location {
        BackupLocation::Memory => return Ok(Arc::new(InMemory::new())),
        BackupLocation::Directory(path) => {
            let files = LocalFileSystem::new().with_fsync(true);
            return Ok(Arc::new(PrefixStore::new(
                files,
                Path::from_absolute_path(path)?,
            )));
        }
        BackupLocation::Bucket {
            cloud,
            bucket,
            prefix,
            options,
        } => (*cloud, bucket, Path::parse(prefix)?, options),
    };

    // Few retries are enough here, because the callers retry for longer, and report the failure
    // meanwhile.
    let retry = RetryConfig {
        max_retries: 4,
        retry_timeout: Duration::from_secs(15),
        ..RetryConfig::default()
    };
    let transport = BucketTransport::default();

    match cloud {
        CloudStorage::S3 => {
            // A bucket with Object Lock refuses an upload without a checksum.
            let mut builder = AmazonS3Builder::from_env()
                .with_bucket_name(bucket)
                .with_checksum_algorithm(Checksum::SHA256)
                .with_retry(retry);
            for (name, value) in options {
                builder = builder.with_config(name.parse()?, value);
                if name == "endpoint" {
                    // Otherwise `AWS_ENDPOINT_URL_S3` would take precedence over the URL.
                    builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, value);
                }
            }
            Ok(Arc::new(PrefixStore::new(
                builder.with_http_connector(transport).build()?,
                prefix,
            )))
        }
        CloudStorage::Google => {
            let mut builder = GoogleCloudStorageBuilder::from_env()
                .with_bucket_name(bucket)
                .with_retry(retry);
            for (name, value) in options {
                builder = builder.with_config(name.parse()?, value);
            }
            Ok(Arc::new(PrefixStore::new(
                builder.with_http_connector(transport).build()?,
                prefix,
            )))
        }
        CloudStorage::Azure => {
            let mut builder = MicrosoftAzureBuilder::from_env()
                .with_container_name(bucket)
                .with_retry(retry);
            for (name, value) in options {
                builder = builder.with_config(name.parse()?, value);
            }
            Ok(Arc::new(PrefixStore::new(
                builder.with_http_connector(transport).build()?,
                prefix,
            )))
        }
    }
}

/// Creates a directory and its missing parents with mode 0700, and syncs their directory entries.
fn create_private_directory(directory: &std::path::Path) -> io::Result<()> {
    let missing = directory
        .ancestors()
        .take_while(|directory| !directory.exists())
        .count();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;

    directory
        .ancestors()
        .skip(1)
        .take(missing)
        .try_for_each(|parent| File::open(parent)?.sync_all())
}

fn directory_error(directory: &std::path::Path, error: &io::Error) -> Error {
    Error::Unavailable(format!("cannot write to {}: {error}", directory.display()))
}

/// Reduces an error message to one line without secrets.
///
/// Query strings are removed, because they may contain a signature or a token. An XML response may
/// echo the request headers, so only its code and message are kept.
fn without_secrets(text: &str) -> String {
    let (before, xml) = text.split_at(text.find('<').unwrap_or(text.len()));
    let element = |name: &str| {
        let (_, after_tag) = xml.split_once(&format!("<{name}>"))?;
        let (content, _) = after_tag.split_once('<')?;
        Some(content)
    };
    let safe_parts = [Some(before), element("Code"), element("Message")]
        .into_iter()
        .flatten();

    let words: Vec<&str> = safe_parts
        .flat_map(str::split_whitespace)
        .filter_map(|word| word.split('?').next())
        .collect();
    words
        .join(" ")
        .chars()
        .filter(|character| !character.is_control())
        .take(MAX_ERROR_CHARS)
        .collect()
}

#[cfg(test)]
mod tests;
