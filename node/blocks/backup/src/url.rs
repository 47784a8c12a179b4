//! Parses the location of backups: a directory, or a prefix in a bucket of S3, Google Cloud Storage
//! or Azure Blob Storage.
//!
//! A URL is shown in the status, in logs and in the list of processes. So it has no credentials: a
//! URL with a user, or with an option that is not listed here, is refused, and the error does not
//! repeat it.

use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;
use percent_encoding::percent_decode_str;

use crate::error::Error;
use crate::names::BackupId;

/// A location for backups, or one backup in it if the path ends with the id of that backup. It has
/// no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupUrl {
    text: String,
    pub(crate) location: BackupLocation,
    /// The backup whose id ends the path, if any.
    pub(crate) backup_id: Option<BackupId>,
}

/// The storage backend and the path within it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BackupLocation {
    /// An absolute path without `..`.
    Directory(PathBuf),
    Bucket {
        cloud: CloudStorage,
        bucket: String,
        prefix: String,
        options: Vec<(String, String)>,
    },
    Memory,
}

impl BackupLocation {
    /// Whether a listing is sorted by name. That of a directory bucket of S3 is not (S3's
    /// reference, "ListObjectsV2").
    pub(crate) fn lists_in_order(&self) -> bool {
        match self {
            Self::Directory(_) => false,
            Self::Bucket { bucket, .. } => {
                !bucket.ends_with("--x-s3") && !bucket.ends_with("--xa-s3")
            }
            Self::Memory => true,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloudStorage {
    S3,
    Google,
    Azure,
}

impl CloudStorage {
    /// The prefix of the provider's environment variables.
    pub(crate) const fn env_prefix(self) -> &'static str {
        match self {
            Self::S3 => "AWS_",
            Self::Google => "GOOGLE_",
            Self::Azure => "AZURE_",
        }
    }

    /// The options that a URL may have, under their `object_store` names.
    const fn options(self) -> &'static [&'static str] {
        match self {
            Self::S3 => &["endpoint", "region", "virtual_hosted_style_request"],
            Self::Google => &["base_url"],
            Self::Azure => &["account_name", "endpoint"],
        }
    }
}

impl BackupUrl {
    /// Parses a path, or a URL with `file://`, `s3://`, `gs://` or `az://`. A relative path begins
    /// at the working directory.
    ///
    /// # Errors
    ///
    /// [`Error::Url`]: the scheme or an option is not known, or the URL has credentials.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let Some((scheme, rest)) = text
            .split_once(':')
            .filter(|(scheme, _)| !scheme.contains('/'))
        else {
            return Self::from_directory(Path::new(text));
        };

        let cloud = match (scheme, rest.strip_prefix("//")) {
            ("file", Some(path)) if path.starts_with('/') => {
                return Self::from_directory(Path::new(&percent_decode(path)?));
            }
            ("s3", Some(_)) => CloudStorage::S3,
            ("gs", Some(_)) => CloudStorage::Google,
            ("az", Some(_)) => CloudStorage::Azure,
            // A misspelled URL must not become a directory on the disk of the node.
            _ => {
                return Err(invalid_url(
                    "give a folder, or a URL that begins with file:///, s3://, gs:// or az://",
                ));
            }
        };

        if percent_decode(rest)?.contains('@') {
            return Err(invalid_url(
                "it may have no user and no password; credentials come from the environment",
            ));
        }

        let rest = &rest["//".len()..];
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !is_word(bucket) {
            return Err(invalid_url(
                "the name of a bucket must follow the scheme; a server is given as ?endpoint=URL",
            ));
        }

        let prefix = percent_decode(prefix)?;
        let mut parts: Vec<&str> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        let backup_id = parts.last().and_then(|last| BackupId::parse(last));
        if backup_id.is_some() {
            parts.pop();
        }

        let options = query
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| parse_option(cloud, pair));
        let options = options.collect::<Result<_, _>>()?;
        let location = BackupLocation::Bucket {
            cloud,
            bucket: bucket.to_owned(),
            prefix: parts.join("/"),
            options,
        };
        Ok(Self {
            text: text.to_owned(),
            location,
            backup_id,
        })
    }

    /// The directory with the backups. `None` for a bucket.
    pub fn directory(&self) -> Option<&Path> {
        match &self.location {
            BackupLocation::Directory(path) => Some(path),
            BackupLocation::Bucket { .. } | BackupLocation::Memory => None,
        }
    }

    /// Whether the client of the bucket reads this environment variable. A directory needs none.
    pub fn reads_variable(&self, name: &str) -> bool {
        let BackupLocation::Bucket { cloud, .. } = &self.location else {
            return false;
        };

        let key = name.to_ascii_lowercase();
        let (is_setting, unprefixed_variable) = match cloud {
            CloudStorage::S3 => (key.parse::<AmazonS3ConfigKey>().is_ok(), None),
            CloudStorage::Google => (
                key.parse::<GoogleConfigKey>().is_ok(),
                Some("SERVICE_ACCOUNT"),
            ),
            CloudStorage::Azure => (
                key.parse::<AzureConfigKey>().is_ok(),
                Some("IDENTITY_HEADER"),
            ),
        };
        (is_setting && name.starts_with(cloud.env_prefix())) || unprefixed_variable == Some(name)
    }

    pub(crate) fn in_memory() -> Self {
        Self {
            text: "memory".to_owned(),
            location: BackupLocation::Memory,
            backup_id: None,
        }
    }

    fn from_directory(directory: &Path) -> Result<Self, Error> {
        let url_error = |error: std::io::Error| Error::Url(error.to_string());
        // Only the part up to a `..` is resolved on disk, because the directory may not exist yet.
        let mut path = PathBuf::new();
        for part in std::path::absolute(directory)
            .map_err(url_error)?
            .components()
        {
            path.push(part);
            if part == Component::ParentDir {
                path = path.canonicalize().map_err(url_error)?;
            }
        }

        let text = path.display().to_string();
        let backup_id = path
            .file_name()
            .and_then(|name| BackupId::parse(name.to_str()?));
        if backup_id.is_some() {
            path.pop();
        }
        Ok(Self {
            text,
            location: BackupLocation::Directory(path),
            backup_id,
        })
    }
}

/// Parses and validates one `name=value` pair of the query.
fn parse_option(cloud: CloudStorage, pair: &str) -> Result<(String, String), Error> {
    let Some((name, value)) = pair
        .split_once('=')
        .filter(|(name, _)| cloud.options().contains(name))
    else {
        let allowed = cloud.options().join(", ");
        return Err(Error::Url(format!(
            "its options can be {allowed}; credentials come from the environment"
        )));
    };

    let value = percent_decode(value)?;
    check_setting(name, &value)?;
    Ok((name.to_owned(), value))
}

/// Checks an option, or the variable for it, such as `AWS_REGION`. `object_store` panics when it
/// signs a request with a URL or a header that is not valid, for example because a secret of
/// Kubernetes ends with a line break.
pub(crate) fn check_setting(name: &str, value: &str) -> Result<(), Error> {
    let lower = name.to_ascii_lowercase();
    let ends_with_any = |endings: &[&str]| endings.iter().any(|ending| lower.ends_with(*ending));
    let endpoint_suffixes = [
        "aws_endpoint",
        "storage_endpoint",
        "endpoint_url",
        "endpoint_url_s3",
        "base_url",
    ];

    let (is_valid, expected) = if lower == "endpoint" || ends_with_any(&endpoint_suffixes) {
        (
            is_server_url(value),
            "a URL with https:// or http://, and without a user or a query",
        )
    } else if ends_with_any(&["region", "account_name", "style_request"]) {
        (is_word(value), "one word")
    } else if ends_with_any(&["access_key_id", "_token"]) {
        (
            value.bytes().all(|byte| byte.is_ascii_graphic()),
            "a text without spaces and line breaks",
        )
    } else {
        return Ok(());
    };

    if is_valid {
        Ok(())
    } else {
        Err(Error::Url(format!("{name} must be {expected}")))
    }
}

fn is_server_url(text: &str) -> bool {
    let Ok(url) = text.parse::<http::Uri>() else {
        return false;
    };
    let Some(authority) = url.authority() else {
        return false;
    };

    let host = authority.host();
    let has_port = authority.as_str() != host;
    let is_valid_host = is_word(host)
        || host
            .trim_matches(['[', ']'])
            .parse::<std::net::Ipv6Addr>()
            .is_ok();
    matches!(url.scheme_str(), Some("http" | "https"))
        && is_valid_host
        && (!has_port || authority.port_u16().is_some())
        && !text.contains(['?', '#', '@'])
}

fn is_word(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn percent_decode(text: &str) -> Result<String, Error> {
    Ok(percent_decode_str(text)
        .decode_utf8()
        .map_err(|_| invalid_url("it is not UTF-8"))?
        .into_owned())
}

fn invalid_url(reason: &str) -> Error {
    Error::Url(reason.to_owned())
}

impl FromStr for BackupUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::parse(text)
    }
}

impl fmt::Display for BackupUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_reads_only_the_settings_of_its_cloud() {
        let own = [
            "AWS_SESSION_TOKEN",
            "GOOGLE_APPLICATION_CREDENTIALS",
            "AZURE_STORAGE_ACCOUNT_KEY",
        ];
        for (url, expected) in ["s3://shop", "gs://shop", "az://shop"].into_iter().zip(own) {
            let url = BackupUrl::parse(url).unwrap();
            let all = own.into_iter().chain(["TOKEN", "GOOGLE_MAPS_KEY"]);
            assert_eq!(
                all.filter(|name| url.reads_variable(name))
                    .collect::<Vec<_>>(),
                [expected]
            );
        }
    }

    const ID: &str = "20260301T120000Z-ba7816bf8f01-000000ff";

    #[test]
    fn a_url_names_a_place_and_perhaps_one_backup() {
        let url = BackupUrl::parse(&format!(
            "s3://b/a//c%20d/{ID}/?endpoint=http://127.0.0.1:9&region=x"
        ))
        .unwrap();
        let options = vec![
            ("endpoint".into(), "http://127.0.0.1:9".into()),
            ("region".into(), "x".into()),
        ];
        let place = BackupLocation::Bucket {
            cloud: CloudStorage::S3,
            bucket: "b".into(),
            prefix: "a/c d".into(),
            options,
        };
        assert_eq!((url.location, url.backup_id), (place, BackupId::parse(ID)));
        for text in [
            "/var/b c".to_owned(),
            "file:///var/b%20c/".to_owned(),
            format!("/../var/./b c/{ID}"),
        ] {
            assert_eq!(
                BackupUrl::parse(&text).unwrap().directory(),
                Some(Path::new("/var/b c")),
                "{text}"
            );
        }
        let relative = BackupUrl::parse("./a:b").unwrap();
        assert_eq!(
            relative.directory(),
            Some(std::env::current_dir().unwrap().join("a:b").as_path())
        );
    }

    #[test]
    fn a_variable_that_would_break_a_request_is_refused() {
        for (name, good, bad) in [
            ("AWS_ACCESS_KEY_ID", "AKIA", "AKIA\n"),
            ("AWS_DEFAULT_REGION", "eu-west-1", "eu west"),
            ("AWS_ENDPOINT_URL", "http://[::1]:9000/", "localhost:9000"),
        ] {
            assert!(
                check_setting(name, good).is_ok() && check_setting(name, bad).is_err(),
                "{name}"
            );
        }
    }

    #[test]
    fn a_url_with_a_mistake_or_a_secret_is_refused_and_not_repeated() {
        for text in [
            "",
            "s3:/SECRET",
            "S3://SECRET",
            "https://SECRET",
            "file://SECRET/a",
            "s3://",
            "s3://host:9000/SECRET",
            "s3://id:SECRET@bucket",
            "s3://id/SECRET%40bucket",
            "s3://b?secret_access_key=SECRET",
            "s3://b?SECRET",
            "s3://b?endpoint=SECRET",
            "s3://b?endpoint=http://SECRET:99999",
            "s3://b?region=SECRET%0A",
            "az://c?endpoint=https://a.example/?sig=SECRET",
        ] {
            let error = BackupUrl::parse(text).unwrap_err();
            assert!(
                matches!(error, Error::Url(_)) && !error.to_string().contains("SECRET"),
                "{text}: {error}"
            );
        }
    }
}
