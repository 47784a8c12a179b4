//! The messages between a node and the child process that has a realm (the JavaScript engine of one
//! request). Both run the same binary, so there are no versions.
//!
//! A variant is one byte and its fields. A text or a list is its length in four bytes, and its
//! items.

use std::borrow::Cow;
use std::io::{self, BufWriter, Read, Write};

use crate::bridge::MAX_MEMORY;
use crate::error::ScriptFailure;
use crate::host::ScriptValue;
use crate::program::{ScriptFile, ScriptProgram};

/// The maximum size of a message. A character that takes one byte in the engine can take two in
/// UTF-8.
const MAX_MESSAGE_BYTES: u64 = 2 * MAX_MEMORY as u64;
/// The maximum length of a list.
const MAX_ITEMS: u32 = 1 << 16;

/// A message from the node. The process responds to each with a [`RealmReport`].
pub(crate) enum RealmOrder<'a> {
    /// Drop the realm, and make the next one.
    Renew,
    Run(Cow<'a, ScriptProgram>),
    /// The result of a [`RealmReport::Call`].
    Return(Result<ScriptValue, String>),
}

/// A message from the script process.
pub(crate) enum RealmReport {
    Ready,
    /// The script set a variable. It continues without waiting, so another report follows.
    Written {
        name: String,
        value: ScriptValue,
    },
    Call {
        operation: String,
        arguments: Vec<ScriptValue>,
    },
    Ended {
        result: Result<(), ScriptFailure>,
        keeps_objects: bool,
    },
}

/// The binary encoding of a message or of a part of one.
pub(crate) trait RealmWire: Sized {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()>;

    fn decode(input: &mut dyn Read) -> io::Result<Self>;

    fn send(&self, out: impl Write) -> io::Result<()> {
        let mut out = BufWriter::new(out);
        self.encode(&mut out)?;
        out.flush()
    }

    fn receive(input: impl Read) -> io::Result<Self> {
        Self::decode(&mut input.take(MAX_MESSAGE_BYTES))
    }
}

pub(crate) fn unexpected() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

fn decode<T: RealmWire>(input: &mut dyn Read) -> io::Result<T> {
    T::decode(input)
}

fn encode_variant(out: &mut dyn Write, tag: u8, field: &impl RealmWire) -> io::Result<()> {
    [tag].encode(out)?;
    field.encode(out)
}

fn encode_length(out: &mut dyn Write, length: usize) -> io::Result<()> {
    u32::try_from(length)
        .map_err(|_| unexpected())?
        .to_le_bytes()
        .encode(out)
}

impl RealmWire for RealmOrder<'_> {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Renew => [0].encode(out),
            Self::Run(program) => {
                encode_variant(out, 1, &program.files)?;
                program.properties.encode(out)
            }
            Self::Return(Ok(value)) => encode_variant(out, 2, value),
            Self::Return(Err(reason)) => encode_variant(out, 3, reason),
        }
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match decode::<[u8; 1]>(input)? {
            [0] => Self::Renew,
            [1] => Self::Run(Cow::Owned(ScriptProgram {
                files: decode(input)?,
                properties: decode(input)?,
            })),
            [2] => Self::Return(Ok(decode(input)?)),
            [3] => Self::Return(Err(decode(input)?)),
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for RealmReport {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Ready => [0].encode(out),
            Self::Call {
                operation,
                arguments,
            } => {
                encode_variant(out, 1, operation)?;
                arguments.encode(out)
            }
            Self::Written { name, value } => {
                encode_variant(out, 3, name)?;
                value.encode(out)
            }
            Self::Ended {
                result,
                keeps_objects,
            } => {
                encode_variant(out, 2, result)?;
                keeps_objects.encode(out)
            }
        }
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match decode::<[u8; 1]>(input)? {
            [0] => Self::Ready,
            [1] => Self::Call {
                operation: decode(input)?,
                arguments: decode(input)?,
            },
            [2] => Self::Ended {
                result: decode(input)?,
                keeps_objects: decode(input)?,
            },
            [3] => Self::Written {
                name: decode(input)?,
                value: decode(input)?,
            },
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for Result<(), ScriptFailure> {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Ok(()) => [0].encode(out),
            Err(ScriptFailure::Thrown(text)) => encode_variant(out, 1, text),
            Err(ScriptFailure::Engine(text)) => encode_variant(out, 2, text),
            // Only the node ends a script for these reasons, so the process never sends them.
            Err(
                ScriptFailure::Interrupted
                | ScriptFailure::TimeLimit(_)
                | ScriptFailure::Busy
                | ScriptFailure::NoMemory,
            ) => Err(unexpected()),
        }
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match decode::<[u8; 1]>(input)? {
            [0] => Ok(()),
            [1] => Err(ScriptFailure::Thrown(decode(input)?)),
            [2] => Err(ScriptFailure::Engine(decode(input)?)),
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for ScriptValue {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Null => [0].encode(out),
            Self::Boolean(value) => encode_variant(out, 1, value),
            Self::Number(number) => encode_variant(out, 2, &number.to_le_bytes()),
            Self::Text(text) => encode_variant(out, 3, text),
            Self::Message => [4].encode(out),
        }
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match decode::<[u8; 1]>(input)? {
            [0] => Self::Null,
            [1] => Self::Boolean(decode(input)?),
            [2] => Self::Number(f64::from_le_bytes(decode(input)?)),
            [3] => Self::Text(decode(input)?),
            [4] => Self::Message,
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for ScriptFile {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        self.name.encode(out)?;
        self.text.encode(out)
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        Ok(Self {
            name: decode(input)?,
            text: decode(input)?,
        })
    }
}

impl RealmWire for (String, String) {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        let (name, value) = self;
        name.encode(out)?;
        value.encode(out)
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        Ok((decode(input)?, decode(input)?))
    }
}

impl<T: RealmWire> RealmWire for Vec<T> {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        encode_length(out, self.len())?;
        self.iter().try_for_each(|item| item.encode(out))
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        let length = u32::from_le_bytes(decode(input)?);
        if length > MAX_ITEMS {
            Err(unexpected())
        } else {
            (0..length).map(|_| decode(input)).collect()
        }
    }
}

impl RealmWire for String {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        encode_length(out, self.len())?;
        out.write_all(self.as_bytes())
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        let length = u32::from_le_bytes(decode(input)?);
        if u64::from(length) > MAX_MESSAGE_BYTES {
            return Err(unexpected());
        }

        let mut bytes = vec![0; length as usize];
        input.read_exact(&mut bytes)?;
        Self::from_utf8(bytes).map_err(|_| unexpected())
    }
}

impl RealmWire for bool {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        [u8::from(*self)].encode(out)
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        Ok(decode::<[u8; 1]>(input)? != [0])
    }
}

impl<const N: usize> RealmWire for [u8; N] {
    fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(self)
    }

    fn decode(input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = [0; N];
        input.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}
