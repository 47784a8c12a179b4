//! The format of stored values: one version byte, then the body.
//!
//! A [`VersionedRecord`] has a version and names the record type of the previous version.
//! [`decode`] reads the version byte, follows [`VersionedRecord::Previous`] to the type that can
//! read this version, and converts the result step by step with [`VersionedRecord::migrate`]. So
//! every older format can be read as long as its type is in the chain. If a newer program has
//! written the value, decoding fails with an error that says so.
//!
//! Values of actor state are different: their expiry is before the value, at a fixed position. So a
//! compaction can read it without decoding the rest of the row.
//!
//! The format of each body is defined by the module that owns the record, and not here.

use bytes::{BufMut, Bytes};
use callboard_types::Timestamp;

use crate::Error;

/// A stored value with a version.
pub trait VersionedRecord: Sized {
    /// The name of the record in error messages.
    const NAME: &'static str;
    /// The format version. It starts at 1 and rises with every change of the body.
    const VERSION: u8;
    /// The type of the previous version, or [`NoPrevious`].
    type Previous: VersionedRecord;

    /// Appends the body, without the version byte.
    fn encode(&self, out: &mut Vec<u8>);

    /// Reads a body of exactly [`VersionedRecord::VERSION`].
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`]: the body is not valid.
    fn decode(body: &[u8]) -> Result<Self, Error>;

    /// Converts a record of the previous version.
    fn migrate(previous: Self::Previous) -> Self;

    /// Reads a body of `version`, which is this version or an older one. `newest` is the version at
    /// the head of the chain, for the error message.
    #[doc(hidden)]
    fn decode_version(version: u8, body: &[u8], newest: u8) -> Result<Self, Error> {
        if version == Self::VERSION {
            return Self::decode(body);
        }
        Self::Previous::decode_version(version, body, newest).map(Self::migrate)
    }
}

/// The end of the chain of [`VersionedRecord::Previous`].
#[derive(Debug)]
pub enum NoPrevious {}

impl VersionedRecord for NoPrevious {
    const NAME: &'static str = "record";
    const VERSION: u8 = 0;
    type Previous = NoPrevious;

    fn encode(&self, _out: &mut Vec<u8>) {
        match *self {}
    }

    fn decode(_body: &[u8]) -> Result<Self, Error> {
        Err(Error::corrupt(Self::NAME, "version 0"))
    }

    fn migrate(previous: NoPrevious) -> Self {
        previous
    }

    fn decode_version(version: u8, _body: &[u8], newest: u8) -> Result<Self, Error> {
        Err(unknown_version(Self::NAME, version, newest))
    }
}

/// Encodes a record as its version byte followed by its body.
pub fn encode<R: VersionedRecord>(record: &R) -> Bytes {
    let mut out = vec![R::VERSION];
    record.encode(&mut out);
    out.into()
}

/// Reads a record of this version or an older one.
///
/// # Errors
///
/// [`Error::Corrupt`]: `bytes` is empty, or its body is not valid. [`Error::Newer`]: a newer
/// program has written it.
pub fn decode<R: VersionedRecord>(bytes: &[u8]) -> Result<R, Error> {
    let Some((&version, body)) = bytes.split_first() else {
        return Err(Error::corrupt(R::NAME, "empty"));
    };
    R::decode_version(version, body, R::VERSION).map_err(|error| with_record_name(R::NAME, error))
}

fn unknown_version(what: &'static str, version: u8, newest: u8) -> Error {
    let why = format!("version {version}; this program reads up to {newest}");
    if version > newest {
        Error::newer(what, why)
    } else {
        Error::corrupt(what, why)
    }
}

/// Replaces the name in an error, which may come from an older type of the chain, by that of the
/// requested record.
fn with_record_name(what: &'static str, error: Error) -> Error {
    match error {
        Error::Corrupt { why, .. } => Error::Corrupt { what, why },
        Error::Newer { why, .. } => Error::Newer { what, why },
        other @ (Error::Io { .. } | Error::Locked { .. } | Error::Stopped) => other,
    }
}

/// The first version of state rows, which had no revision.
const STATE_VERSION_1: u8 = 1;
const STATE_VERSION: u8 = 2;
const NO_EXPIRY: u8 = 0;
const EXPIRY: u8 = 1;

/// The row of one state key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredValue {
    /// The instant at which the value becomes invisible, or `None` if it does not expire.
    pub expires_at: Option<Timestamp>,
    /// Log index of the entry that wrote the row. 0 in rows of the first version.
    pub revision: u64,
    /// The value, stored verbatim up to the end of the row.
    pub value: Bytes,
}

impl StoredValue {
    /// Writes version, flag, expiry if the flag is set, revision, and then the unchanged value.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(2 + 8 + 8 + self.value.len());
        out.put_u8(STATE_VERSION);
        match self.expires_at {
            None => out.put_u8(NO_EXPIRY),
            Some(at) => {
                out.put_u8(EXPIRY);
                out.put_i64(at.as_micros());
            }
        }

        out.put_u64(self.revision);
        out.put_slice(&self.value);
        out.into()
    }

    /// Reads a row. The value shares the memory of `row`.
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`]: the row is cut off, or its flag is unknown. [`Error::Newer`]: its
    /// version is unknown.
    pub fn decode(row: &Bytes) -> Result<Self, Error> {
        let (expires_at, rest) = parse_state_header(row)?;
        let (revision, value) = match rest.split_first_chunk() {
            _ if row[0] == STATE_VERSION_1 => (0, rest),
            Some((revision, value)) => (u64::from_be_bytes(*revision), value),
            None => return Err(Error::corrupt(STATE_RECORD_NAME, "cut off in the revision")),
        };

        Ok(Self {
            expires_at,
            revision,
            value: row.slice_ref(value),
        })
    }
}

/// Reads only the expiry.
///
/// # Errors
///
/// As [`StoredValue::decode`], for the part of the row up to the end of the expiry.
pub fn state_value_expiry(row: &[u8]) -> Result<Option<Timestamp>, Error> {
    parse_state_header(row).map(|(expires_at, _)| expires_at)
}

const STATE_RECORD_NAME: &str = "state value";

/// Reads the header that all versions share, and returns the expiry and the rest.
fn parse_state_header(row: &[u8]) -> Result<(Option<Timestamp>, &[u8]), Error> {
    match row {
        [] | [_] => Err(Error::corrupt(STATE_RECORD_NAME, "cut off")),
        [STATE_VERSION_1 | STATE_VERSION, NO_EXPIRY, rest @ ..] => Ok((None, rest)),
        [STATE_VERSION_1 | STATE_VERSION, EXPIRY, rest @ ..] => match rest.split_first_chunk() {
            Some((micros, rest)) => Ok((
                Some(Timestamp::from_micros(i64::from_be_bytes(*micros))),
                rest,
            )),
            None => Err(Error::corrupt(STATE_RECORD_NAME, "cut off in the expiry")),
        },
        [STATE_VERSION_1 | STATE_VERSION, flag, ..] => {
            Err(Error::corrupt(STATE_RECORD_NAME, format!("flag {flag}")))
        }
        [version, ..] => Err(unknown_version(STATE_RECORD_NAME, *version, STATE_VERSION)),
    }
}

#[cfg(test)]
mod tests;
