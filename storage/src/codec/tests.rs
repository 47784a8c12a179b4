//! The exact bytes of each format, and reading values of older and newer versions.

use proptest::prelude::*;

use super::*;

#[derive(Debug, PartialEq)]
struct First {
    count: u8,
}

#[derive(Debug, PartialEq)]
struct Second {
    count: u16,
    name: String,
}

#[derive(Debug, PartialEq)]
struct Third {
    count: u16,
    name: String,
    seen: bool,
}

impl VersionedRecord for First {
    const NAME: &'static str = "visit";
    const VERSION: u8 = 1;
    type Previous = NoPrevious;

    fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.count);
    }

    fn decode(body: &[u8]) -> Result<Self, Error> {
        match body {
            [count] => Ok(First { count: *count }),
            other => Err(Error::corrupt(Self::NAME, format!("{} bytes", other.len()))),
        }
    }

    fn migrate(previous: NoPrevious) -> Self {
        match previous {}
    }
}

impl VersionedRecord for Second {
    const NAME: &'static str = "visit";
    const VERSION: u8 = 2;
    type Previous = First;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u16(self.count);
        out.put_slice(self.name.as_bytes());
    }

    fn decode(body: &[u8]) -> Result<Self, Error> {
        let (count, name) = body
            .split_first_chunk::<2>()
            .ok_or(Error::corrupt(Self::NAME, "cut off"))?;
        Ok(Second {
            count: u16::from_be_bytes(*count),
            name: String::from_utf8_lossy(name).into_owned(),
        })
    }

    fn migrate(previous: First) -> Self {
        Second {
            count: previous.count.into(),
            name: "unknown".into(),
        }
    }
}

impl VersionedRecord for Third {
    const NAME: &'static str = "visit";
    const VERSION: u8 = 3;
    type Previous = Second;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.seen.into());
        out.put_u16(self.count);
        out.put_slice(self.name.as_bytes());
    }

    fn decode(body: &[u8]) -> Result<Self, Error> {
        let (seen, rest) = body
            .split_first()
            .ok_or(Error::corrupt(Self::NAME, "cut off"))?;
        let Second { count, name } = Second::decode(rest)?;
        Ok(Third {
            count,
            name,
            seen: *seen != 0,
        })
    }

    fn migrate(previous: Second) -> Self {
        Third {
            count: previous.count,
            name: previous.name,
            seen: false,
        }
    }
}

#[test]
fn a_record_is_encoded_as_version_byte_and_body() {
    assert_eq!(&encode(&First { count: 7 })[..], [1, 7]);
    assert_eq!(
        &encode(&Second {
            count: 258,
            name: "ab".into()
        })[..],
        [2, 1, 2, b'a', b'b']
    );
    assert_eq!(
        &encode(&Third {
            count: 258,
            name: "ab".into(),
            seen: true
        })[..],
        [3, 1, 1, 2, b'a', b'b']
    );
}

#[test]
fn older_versions_are_migrated_step_by_step() {
    let unknown = || "unknown".to_owned();
    assert_eq!(
        decode::<Third>(&[1, 7]).unwrap(),
        Third {
            count: 7,
            name: unknown(),
            seen: false
        }
    );
    assert_eq!(
        decode::<Third>(&[2, 0, 7, b'x']).unwrap(),
        Third {
            count: 7,
            name: "x".into(),
            seen: false
        }
    );
    assert_eq!(
        decode::<Second>(&[1, 7]).unwrap(),
        Second {
            count: 7,
            name: unknown()
        }
    );
}

#[test]
fn the_error_for_a_newer_version_has_name_and_number() {
    let error = decode::<Second>(&[3, 1, 0, 7]).unwrap_err().to_string();
    assert_eq!(
        error,
        "unreadable visit: version 3; this program reads up to 2"
    );
    assert_eq!(
        decode::<Second>(&[]).unwrap_err().to_string(),
        "unreadable visit: empty"
    );
    assert_eq!(
        decode::<Second>(&[0]).unwrap_err().to_string(),
        "unreadable visit: version 0; this program reads up to 2"
    );
}

fn row(expires_at: Option<i64>, revision: u64, value: &[u8]) -> StoredValue {
    StoredValue {
        expires_at: expires_at.map(Timestamp::from_micros),
        revision,
        value: Bytes::copy_from_slice(value),
    }
}

#[test]
fn the_encoding_of_state_values_does_not_change() {
    assert_eq!(
        &row(None, 258, b"42").encode()[..],
        [2, 0, 0, 0, 0, 0, 0, 0, 1, 2, b'4', b'2']
    );
    assert_eq!(
        &row(Some(0x0102_0304_0506_0708), 3, b"42").encode()[..],
        [
            2, 1, 1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0, 0, 0, 0, 0, 3, b'4', b'2'
        ]
    );
}

#[test]
fn state_values_of_the_first_version_are_read_and_have_no_revision() {
    let read = |bytes: &[u8]| StoredValue::decode(&Bytes::copy_from_slice(bytes)).unwrap();
    assert_eq!(read(&[1, 0, b'4', b'2']), row(None, 0, b"42"));
    assert_eq!(
        read(&[1, 1, 1, 2, 3, 4, 5, 6, 7, 8, b'4']),
        row(Some(0x0102_0304_0506_0708), 0, b"4")
    );
    assert_eq!(read(&[1, 0]), row(None, 0, b""));
}

#[test]
fn an_invalid_state_value_is_rejected() {
    for row in [
        &[][..],
        &[1],
        &[1, 2, 3],
        &[1, 1, 0, 0, 0, 0, 0, 0, 0],
        &[2, 0, 1, 2, 3, 4, 5, 6, 7],
        &[3, 0, 1],
    ] {
        assert!(
            StoredValue::decode(&Bytes::copy_from_slice(row)).is_err(),
            "{row:?}"
        );
    }
}

proptest! {
    #[test]
    fn a_state_value_is_decoded_as_it_was_encoded(expires_at: Option<i64>, revision: u64, value: Vec<u8>) {
        let row = row(expires_at, revision, &value);
        let bytes = row.encode();
        prop_assert_eq!(state_value_expiry(&bytes).unwrap(), row.expires_at);
        prop_assert_eq!(StoredValue::decode(&bytes).unwrap(), row);
    }

    #[test]
    fn any_bytes_are_decoded_or_rejected(data: Vec<u8>, version in 1u8..4, flag in 0u8..3, body: Vec<u8>) {
        crate::fuzz_bodies::storage_codec(&data);
        let mut row = vec![version, flag];
        row.extend(body);
        crate::fuzz_bodies::storage_codec(&row);
    }
}
