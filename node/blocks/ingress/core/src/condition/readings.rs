//! The ways in which a server may read the verb, the host, the path and the headers that a
//! condition compares.
//!
//! A condition has one result for each reading of the request. A request must not skip a step that
//! one of its readings would run. There are two kinds of readings:
//!
//! - **Standard** ones are those of all servers: the request as it was sent, `HEAD` as `GET`, the
//!   host without its port. Honest clients rely on them, so their steps run.
//! - The others are those of some servers: the path in a different case or without its final slash,
//!   a different verb that the request names, another value of a repeated header. Their steps may
//!   grant something, too, and so they do not run. The request is refused instead.
//!
//! Escapes in a path are checked apart from this: see `UnclearPath`.

use std::ops::{BitAnd, BitOr, Not};

use callboard_policy::verb_readings::MAX_OTHER_VERBS;

use crate::variable::part::MessagePart;
use crate::variable::{FlowState, VariableId};

/// A set of readings, one in each bit. A reading is one choice for the verb, one for the host, and
/// one for the path.
///
/// Repeated headers allow too many choices to give each its bit (`header_values`). So the set has a
/// lower and an upper bound for them, as in interval arithmetic: `certain ⊆ first ⊆ possible`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestReadings {
    /// The readings that are in the set if the first value of each header counts.
    first: u64,
    /// Those that are in it whichever values count.
    certain: u64,
    /// Those that may be in it for some values.
    possible: u64,
}

impl RequestReadings {
    pub const ALL: Self = Self::from_bits(u64::MAX);
    pub const NONE: Self = Self::from_bits(0);

    /// The readings with the verb as it was sent. Each verb has 16 bits.
    pub const SENT_VERB: Self = Self::from_bits(0xffff);
    pub const HEAD_AS_GET: Self = Self::from_bits(0xffff << 16);
    pub const OTHER_VERBS: [Self; MAX_OTHER_VERBS] =
        [Self::from_bits(0xffff << 32), Self::from_bits(0xffff << 48)];
    /// The readings of the host without its port.
    ///
    /// This and the next three masks are independent yes/no choices. Each covers a different half
    /// of a verb's 16 bits, so every combination of them has one bit. Bit 0 has none of them.
    pub const WITHOUT_PORT: Self = Self::from_bits(0xff00_ff00_ff00_ff00);
    pub const ANY_PORT: Self = Self::from_bits(0xf0f0_f0f0_f0f0_f0f0);
    pub const ANY_CASE: Self = Self::from_bits(0xcccc_cccc_cccc_cccc);
    pub const ANY_FINAL_SLASH: Self = Self::from_bits(0xaaaa_aaaa_aaaa_aaaa);

    const fn from_bits(bits: u64) -> Self {
        Self {
            first: bits,
            certain: bits,
            possible: bits,
        }
    }

    /// Returns these readings if a comparison `holds` in them, and otherwise none.
    pub fn when(self, holds: bool) -> Self {
        if holds { self } else { Self::NONE }
    }

    /// Widens the bounds by the result that a comparison has for another value of a header.
    pub fn or_for_other_value(self, other: Self) -> Self {
        Self {
            first: self.first,
            certain: self.certain & other.certain,
            possible: self.possible | other.possible,
        }
    }

    /// Whether the request as it was sent is among them.
    pub fn has_sent(self) -> bool {
        self.first & 1 != 0
    }

    /// Whether the set contains a reading that all servers share.
    pub fn has_standard(self) -> bool {
        let nonstandard = Self::ANY_PORT | Self::ANY_CASE | Self::ANY_FINAL_SLASH;
        (self & (Self::SENT_VERB | Self::HEAD_AS_GET) & !nonstandard).first != 0
    }
}

impl BitAnd for RequestReadings {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self {
            first: self.first & other.first,
            certain: self.certain & other.certain,
            possible: self.possible & other.possible,
        }
    }
}

impl BitOr for RequestReadings {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self {
            first: self.first | other.first,
            certain: self.certain | other.certain,
            possible: self.possible | other.possible,
        }
    }
}

impl Not for RequestReadings {
    type Output = Self;

    fn not(self) -> Self {
        Self {
            first: !self.first,
            certain: !self.possible,
            possible: !self.certain,
        }
    }
}

/// A part of the client's request that has several readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AmbiguousPart {
    Verb,
    Host,
    /// A variable of a policy whose text equals the host. It may be something else, such as a
    /// token's claim that the client has copied into its host. So no other reading of it is
    /// standard.
    HostCopy,
    /// The path, some of its segments, or a text that contains it.
    Path,
}

impl AmbiguousPart {
    pub const ALL: [Self; 4] = [Self::Verb, Self::Host, Self::HostCopy, Self::Path];

    /// Whether a variable with this value is this part. Policies copy and cut the parts, so the
    /// variables of policies are recognized by their text. Such a variable may look like several
    /// parts.
    pub fn matches(self, variable: VariableId, value: &str, state: &FlowState) -> bool {
        let entry = state.names().entry(variable);
        let part = message_part(variable, state);
        let is_policy_variable = is_policy_variable(variable, state);

        match self {
            Self::Verb => {
                (is_policy_variable || part == Some(&MessagePart::Verb))
                    && state
                        .message(VariableId::REQUEST)
                        .is_some_and(|request| request.verb == value)
            }
            Self::Host => {
                matches!(
                    part,
                    Some(MessagePart::Header(name, _))
                        if name == "host" || name == "x-forwarded-host"
                ) || &*entry.name == "client.host"
            }
            Self::HostCopy => {
                is_policy_variable && !value.is_empty() && value == state.facts.client.host
            }
            Self::Path => {
                matches!(part, Some(MessagePart::Path | MessagePart::Uri))
                    || [
                        "proxy.pathsuffix",
                        "proxy.url",
                        "request.url",
                        "ingress.actor.method",
                    ]
                    .contains(&&*entry.name)
                    || (is_policy_variable && overlaps_path(value, &state.facts.path_suffix))
            }
        }
    }
}

/// Whether a step can still keep the request from a server: not after a fault, and not after the
/// response. Only then do readings matter.
pub(super) fn guards_server(state: &FlowState) -> bool {
    !state.facts.is_error && state.facts.sent_at == 0
}

/// Whether only policies give the variable its value.
pub(super) fn is_policy_variable(variable: VariableId, state: &FlowState) -> bool {
    let entry = state.names().entry(variable);
    message_part(variable, state).is_none() && entry.context.is_none() && entry.constant.is_none()
}

/// Returns the part that the variable names, if its message exists.
fn message_part(variable: VariableId, state: &FlowState) -> Option<&MessagePart> {
    let (message, part) = state.names().entry(variable).part.as_ref()?;
    state.message(*message).map(|_| part)
}

/// Whether `value` contains the path suffix, or consists of some of its segments.
fn overlaps_path(value: &str, path_suffix: &str) -> bool {
    // A policy may have changed the case.
    let normalize = |text: &str| format!("/{}/", text.trim_matches('/').to_ascii_lowercase());
    let value = normalize(value.split('?').next().unwrap_or_default());
    let path = normalize(path_suffix);
    path != "//" && (path.contains(&value) || value.contains(&path))
}
