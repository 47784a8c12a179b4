//! Encodes values as bytes that sort like the values.
//!
//! Numbers are big-endian, and signed ones have the sign bit flipped. In a text inside a key 0x00
//! is escaped as 0x00 0xFF, and the text ends with 0x00 0x01. So a text cannot run into the next
//! part, and a shorter text sorts before its extensions. All texts with the same beginning are next
//! to each other, so a scan by prefix is one range. A length before the text would not allow that.
//! Each value has exactly one encoding, and any other bytes are rejected.

use std::ops::Range;

use bytes::Bytes;
use callboard_types::{ActorKey, Timestamp};

use crate::Error;

const ESCAPE: u8 = 0x00;
const ESCAPED_NUL: u8 = 0xFF;
const END: u8 = 0x01;
const SIGN: u64 = 1 << 63;

/// Builds a key part by part.
#[derive(Debug)]
pub struct KeyBuilder(Vec<u8>);

impl KeyBuilder {
    pub fn new() -> Self {
        Self(Vec::with_capacity(64))
    }

    pub fn u8(mut self, value: u8) -> Self {
        self.0.push(value);
        self
    }

    pub fn u32(mut self, value: u32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub fn u64(mut self, value: u64) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub fn time(self, value: Timestamp) -> Self {
        self.u64(value.as_micros().cast_unsigned() ^ SIGN)
    }

    /// Adds a whole text with its end mark. Another part can follow.
    pub fn text(self, text: &str) -> Self {
        let mut key = self.text_prefix(text);
        key.0.extend([ESCAPE, END]);
        key
    }

    /// Adds the beginning of a text. The result is a prefix of the keys of all texts with this
    /// beginning.
    pub fn text_prefix(mut self, prefix: &str) -> Self {
        // Few texts have a NUL.
        if !prefix.as_bytes().contains(&ESCAPE) {
            self.0.extend_from_slice(prefix.as_bytes());
            return self;
        }

        for &byte in prefix.as_bytes() {
            self.0.push(byte);
            if byte == ESCAPE {
                self.0.push(ESCAPED_NUL);
            }
        }
        self
    }

    pub fn actor(self, actor: &ActorKey) -> Self {
        self.text(&actor.namespace)
            .text(&actor.actor_type)
            .text(&actor.actor_id)
    }

    /// Adds the last part of a key, which needs no end mark.
    pub fn tail(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn finish(self) -> Bytes {
        self.0.into()
    }

    /// The range of all keys that start with the parts so far.
    pub fn range(self) -> Range<Bytes> {
        let end = successor(&self.0);
        self.finish()..end
    }
}

/// The lowest key above all keys that start with `prefix`.
///
/// If all bytes of the prefix are 0xFF, no key of that length is higher. But no real key continues
/// such a prefix with another 0xFF: after a number comes a small tag or a text, and UTF-8 has no
/// such byte. So one more 0xFF is above all of them.
fn successor(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    match end.iter().rposition(|&byte| byte != 0xFF) {
        Some(last) => {
            end.truncate(last + 1);
            end[last] += 1;
        }
        None => end.push(0xFF),
    }
    end.into()
}

/// The lowest key above `key`. The next page of a scan starts there.
pub fn after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

/// Parses a key part by part.
#[derive(Debug)]
pub struct KeyParser<'a> {
    key_kind: &'static str,
    rest: &'a [u8],
}

impl<'a> KeyParser<'a> {
    pub fn new(key_kind: &'static str, key: &'a [u8]) -> Self {
        Self {
            key_kind,
            rest: key,
        }
    }

    pub fn u8(&mut self) -> Result<u8, Error> {
        self.chunk::<1>().map(|[byte]| byte)
    }

    pub fn u32(&mut self) -> Result<u32, Error> {
        self.chunk().map(u32::from_be_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Error> {
        self.chunk().map(u64::from_be_bytes)
    }

    pub fn time(&mut self) -> Result<Timestamp, Error> {
        self.u64()
            .map(|bits| Timestamp::from_micros((bits ^ SIGN).cast_signed()))
    }

    /// Checks the tag that separates different kinds of rows in the same table.
    pub fn tag(&mut self, expected: u8) -> Result<(), Error> {
        match self.u8()? {
            found if found == expected => Ok(()),
            found => Err(self.corrupt(format!("tag {found} where {expected} belongs"))),
        }
    }

    /// Reads an escaped text, up to and including its end mark.
    pub fn text(&mut self) -> Result<String, Error> {
        let mut text = Vec::new();
        loop {
            match *self.rest {
                [ESCAPE, END, ..] => {
                    self.rest = &self.rest[2..];
                    return self.utf8(text);
                }
                [ESCAPE, ESCAPED_NUL, ..] => {
                    text.push(0);
                    self.rest = &self.rest[2..];
                }
                [ESCAPE, other, ..] => return Err(self.corrupt(format!("escape {other:#04x}"))),
                [ESCAPE] | [] => return Err(self.corrupt("cut off in a text")),
                [byte, ..] => {
                    text.push(byte);
                    self.rest = &self.rest[1..];
                }
            }
        }
    }

    pub fn actor(&mut self) -> Result<ActorKey, Error> {
        Ok(ActorKey::new(self.text()?, self.text()?, self.text()?))
    }

    pub fn tail(self) -> &'a [u8] {
        self.rest
    }

    pub fn tail_text(self) -> Result<String, Error> {
        self.utf8(self.rest.to_vec())
    }

    /// Checks that no bytes are left.
    pub fn end(self) -> Result<(), Error> {
        match self.rest {
            [] => Ok(()),
            rest => Err(self.corrupt(format!("{} bytes too many", rest.len()))),
        }
    }

    fn chunk<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let Some((chunk, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err(self.corrupt("cut off"));
        };
        self.rest = rest;
        Ok(*chunk)
    }

    fn utf8(&self, text: Vec<u8>) -> Result<String, Error> {
        String::from_utf8(text).map_err(|_| self.corrupt("a text that is not UTF-8"))
    }

    fn corrupt(&self, reason: impl Into<String>) -> Error {
        Error::corrupt(self.key_kind, reason)
    }
}
