//! Why a backup cannot be written or read. Each text is complete, is meant for the operator, and
//! has no secret.

use callboard_base::blocking::spawn_blocking;

/// Why a backup cannot be written or read. `object` is the path of an object below the URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The URL cannot be used. The text does not repeat it, because it may have a secret.
    #[error("the URL of the backups is not valid: {0}")]
    Url(String),
    /// The key cannot be read, or is too short.
    #[error("the key of the backups cannot be used: {0}")]
    Key(String),
    /// The directory or the bucket has failed. It may work later.
    #[error("{0}")]
    Unavailable(String),
    /// The bucket refuses the credentials.
    #[error("{0}")]
    Denied(String),
    /// An object of a backup is not there.
    #[error("{object} is missing")]
    Missing {
        /// The path of the object.
        object: String,
    },
    /// An object of a backup is not as it was written.
    #[error("{object} is damaged: {reason}")]
    Corrupt {
        /// The path of the object.
        object: String,
        /// Which check has failed.
        reason: String,
    },
    /// A later version has written the object.
    #[error("{object} has format {format}, which only a later version of Callboard reads")]
    LaterFormat {
        /// The path of the object.
        object: String,
        /// The number of its format.
        format: u32,
    },
    /// The backup with this id is encrypted, and there is no key.
    #[error("backup {0} is encrypted: give its key with --key-file or in CALLBOARD_BACKUP_KEY")]
    KeyNeeded(String),
    /// The backup with this id is encrypted with a different key.
    #[error("backup {0} is encrypted with another key")]
    WrongKey(String),
    /// There is a key, and the backup with this id has none. Any writer of the bucket could have
    /// made it.
    #[error(
        "backup {0} is not encrypted, so the key cannot prove who made it. If you trust it, give \
         no key"
    )]
    NotEncrypted(String),
    /// No backup fits the request, or those of several clusters do. The text says what is there.
    #[error("{0}")]
    NoChoice(String),
    /// Rows were added after the first manifest.
    #[error("the base of the backup has ended, and takes no more rows")]
    BaseHasEnded,
    /// The files in which the rows are sorted cannot be written or read.
    #[error("the temporary folder cannot be used: {0}")]
    Temporary(String),
    /// The process ends, or a library has failed.
    #[error("the work on the backup has stopped: {0}")]
    Stopped(String),
}

impl Error {
    /// Whether the same call may succeed later.
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }

    pub(crate) fn corrupt(object: &str, reason: impl ToString) -> Self {
        Self::Corrupt {
            object: object.to_owned(),
            reason: reason.to_string(),
        }
    }

    pub(crate) fn stopped(reason: impl ToString) -> Self {
        Self::Stopped(reason.to_string())
    }
}

/// Runs CPU- or disk-heavy work on a blocking thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(work).await.map_err(Error::stopped)?
}
