//! The messages between a node and the process of a realm. Both run the same binary, so there are
//! no versions.
//!
//! A variant is one byte and its fields. A text or a list is its length in four bytes, and its
//! items.

use std::borrow::Cow;
use std::io::{self, BufWriter, Read, Write};

use crate::bridge::MAX_MEMORY;
use crate::host::ScriptValue;
use crate::program::{ScriptFile, ScriptProgram};
use crate::realm::ScriptFailure;

/// Bytes of a message. A character that takes one byte in the engine can take two in UTF-8.
const MAX_MESSAGE: u64 = 2 * MAX_MEMORY as u64;
/// Items of a list.
const MAX_ITEMS: u32 = 1 << 16;

/// What the node sends. The process answers each order with a [`RealmReport`].
pub(crate) enum RealmOrder<'a> {
    /// Drop the realm, and make the next one.
    Renew,
    Run(Cow<'a, ScriptProgram>),
    /// The result of a [`RealmReport::Call`].
    Return(Result<ScriptValue, String>),
}

/// What the process sends.
pub(crate) enum RealmReport {
    Ready,
    /// A variable gets a value. The script goes on, so a further report follows.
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

/// A message, or a part of one.
pub(crate) trait RealmWire: Sized {
    fn put(&self, out: &mut dyn Write) -> io::Result<()>;

    fn get(input: &mut dyn Read) -> io::Result<Self>;

    fn send(&self, out: impl Write) -> io::Result<()> {
        let mut out = BufWriter::new(out);
        self.put(&mut out)?;
        out.flush()
    }

    fn receive(input: impl Read) -> io::Result<Self> {
        Self::get(&mut input.take(MAX_MESSAGE))
    }
}

pub(crate) fn unexpected() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

fn get<T: RealmWire>(input: &mut dyn Read) -> io::Result<T> {
    T::get(input)
}

fn put_variant(out: &mut dyn Write, tag: u8, field: &impl RealmWire) -> io::Result<()> {
    [tag].put(out)?;
    field.put(out)
}

fn put_length(out: &mut dyn Write, length: usize) -> io::Result<()> {
    u32::try_from(length)
        .map_err(|_| unexpected())?
        .to_le_bytes()
        .put(out)
}

impl RealmWire for RealmOrder<'_> {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Renew => [0].put(out),
            Self::Run(program) => {
                put_variant(out, 1, &program.files).and_then(|()| program.properties.put(out))
            }
            Self::Return(Ok(value)) => put_variant(out, 2, value),
            Self::Return(Err(why)) => put_variant(out, 3, why),
        }
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match get::<[u8; 1]>(input)? {
            [0] => Self::Renew,
            [1] => Self::Run(Cow::Owned(ScriptProgram {
                files: get(input)?,
                properties: get(input)?,
            })),
            [2] => Self::Return(Ok(get(input)?)),
            [3] => Self::Return(Err(get(input)?)),
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for RealmReport {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Ready => [0].put(out),
            Self::Call {
                operation,
                arguments,
            } => put_variant(out, 1, operation).and_then(|()| arguments.put(out)),
            Self::Written { name, value } => {
                put_variant(out, 3, name).and_then(|()| value.put(out))
            }
            Self::Ended {
                result,
                keeps_objects,
            } => put_variant(out, 2, result).and_then(|()| keeps_objects.put(out)),
        }
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match get::<[u8; 1]>(input)? {
            [0] => Self::Ready,
            [1] => Self::Call {
                operation: get(input)?,
                arguments: get(input)?,
            },
            [2] => Self::Ended {
                result: get(input)?,
                keeps_objects: get(input)?,
            },
            [3] => Self::Written {
                name: get(input)?,
                value: get(input)?,
            },
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for Result<(), ScriptFailure> {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Ok(()) => [0].put(out),
            Err(ScriptFailure::Thrown(text)) => put_variant(out, 1, text),
            Err(ScriptFailure::Engine(text)) => put_variant(out, 2, text),
            // Only the node ends a script for these reasons.
            Err(
                ScriptFailure::Interrupted
                | ScriptFailure::TimeLimit(_)
                | ScriptFailure::Busy
                | ScriptFailure::NoMemory,
            ) => Err(unexpected()),
        }
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match get::<[u8; 1]>(input)? {
            [0] => Ok(()),
            [1] => Err(ScriptFailure::Thrown(get(input)?)),
            [2] => Err(ScriptFailure::Engine(get(input)?)),
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for ScriptValue {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Null => [0].put(out),
            Self::Boolean(value) => put_variant(out, 1, value),
            Self::Number(number) => put_variant(out, 2, &number.to_le_bytes()),
            Self::Text(text) => put_variant(out, 3, text),
            Self::Message => [4].put(out),
        }
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        Ok(match get::<[u8; 1]>(input)? {
            [0] => Self::Null,
            [1] => Self::Boolean(get(input)?),
            [2] => Self::Number(f64::from_le_bytes(get(input)?)),
            [3] => Self::Text(get(input)?),
            [4] => Self::Message,
            _ => return Err(unexpected()),
        })
    }
}

impl RealmWire for ScriptFile {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        self.name.put(out)?;
        self.text.put(out)
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        Ok(Self {
            name: get(input)?,
            text: get(input)?,
        })
    }
}

impl RealmWire for (String, String) {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        self.0.put(out)?;
        self.1.put(out)
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        Ok((get(input)?, get(input)?))
    }
}

impl<T: RealmWire> RealmWire for Vec<T> {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        put_length(out, self.len())?;
        self.iter().try_for_each(|item| item.put(out))
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        let length = u32::from_le_bytes(get(input)?);
        if length > MAX_ITEMS {
            Err(unexpected())
        } else {
            (0..length).map(|_| get(input)).collect()
        }
    }
}

impl RealmWire for String {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        put_length(out, self.len())?;
        out.write_all(self.as_bytes())
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        let length = u32::from_le_bytes(get(input)?);
        if u64::from(length) > MAX_MESSAGE {
            return Err(unexpected());
        }
        let mut bytes = vec![0; length as usize];
        input.read_exact(&mut bytes)?;
        Self::from_utf8(bytes).map_err(|_| unexpected())
    }
}

impl RealmWire for bool {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        [u8::from(*self)].put(out)
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        Ok(get::<[u8; 1]>(input)? != [0])
    }
}

impl<const N: usize> RealmWire for [u8; N] {
    fn put(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(self)
    }

    fn get(input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = [0; N];
        input.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}
