//! Estimates the memory of an [`InstanceCall`](super::InstanceCall) before it is decoded.
//!
//! The size of a call does not show that: an event of two bytes becomes a struct of hundreds.
//! [`count_fields`] knows only the generated messages, so this walks the fields that lead to them.
//! Only a start and a rerun contain lists.

use callboard_proto::count_fields;
use callboard_proto::taskhub::{ExecutionStartedEvent, HistoryEvent, PropagatedHistory};
use callboard_util::work::LARGE_BODY;
use prost::Name;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The limit of the estimate. The rerun of the longest history stays below it.
const MAX_DECODED_BYTES: usize = 160 << 20;
/// The memory of a field within an event. The lists there have only strings.
const EVENT_FIELD_BYTES: usize = 48;
/// The memory of a field within a propagated history.
const PROPAGATED_FIELD_BYTES: usize = 128;

/// The messages on the way from a call to its lists.
#[derive(Clone, Copy)]
enum CallPart {
    Call,
    Change,
    /// The change that travels with the start of a child. It has no list and no further change.
    Termination,
    Start,
    Rerun,
}

/// Whether decoding this call takes a limited amount of memory.
pub(super) fn is_within_limit(call: &[u8]) -> bool {
    let mut budget = MAX_DECODED_BYTES;
    call.len() <= LARGE_BODY || charge_part(CallPart::Call, call, &mut budget).is_some()
}

/// Subtracts the memory of a message from `budget`. Returns `None` if it does not fit, or is
/// malformed.
fn charge_part(part: CallPart, mut encoded: &[u8], budget: &mut usize) -> Option<()> {
    while !encoded.is_empty() {
        let (tag, wire_type) = decode_key(&mut encoded).ok()?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, tag, &mut encoded, DecodeContext::default()).ok()?;
            continue;
        }

        let length = usize::try_from(decode_varint(&mut encoded).ok()?).ok()?;
        let field = encoded.split_off(..length)?;
        match (part, tag) {
            (CallPart::Call, 4) => charge_part(CallPart::Change, field, budget)?,
            (CallPart::Change, 5) => charge_part(CallPart::Start, field, budget)?,
            (CallPart::Change, 6) => charge_part(CallPart::Rerun, field, budget)?,
            (CallPart::Change, 15) => charge_part(CallPart::Termination, field, budget)?,
            (CallPart::Termination, 5 | 6 | 15) => return None,
            (CallPart::Start, 1) => {
                charge_message::<ExecutionStartedEvent>(field, EVENT_FIELD_BYTES, budget)?;
            }
            (CallPart::Start, 2) => {
                charge_message::<PropagatedHistory>(field, PROPAGATED_FIELD_BYTES, budget)?;
            }
            (CallPart::Rerun, 1) => {
                charge_message::<HistoryEvent>(field, EVENT_FIELD_BYTES, budget)?;
            }
            // A kept event, which has no list.
            (CallPart::Rerun, 3) => *budget = budget.checked_sub(size_of::<HistoryEvent>())?,
            (_, _) => {}
        }
    }
    Some(())
}

/// Subtracts the memory of a generated message like [`charge_part`].
fn charge_message<M: Name + Default>(
    encoded: &[u8],
    field_bytes: usize,
    budget: &mut usize,
) -> Option<()> {
    let max_fields = *budget / field_bytes;
    let fields = count_fields(&M::full_name(), encoded, max_fields as u64 + 1) as usize;
    *budget = budget.checked_sub(size_of::<M>() + fields * field_bytes)?;

    // The decoder of the call would follow a wrong length beyond the bytes that were counted.
    M::decode(encoded).ok().map(drop)
}
