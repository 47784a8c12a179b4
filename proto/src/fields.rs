//! Counts the fields of a protobuf message without decoding it, so that a caller can limit what
//! decoding will cost. The size does not show that: a field of two bytes can become a struct of two
//! hundred.
//!
//! Source: "Encoding" in the documentation of Protocol Buffers.

use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};

/// The fields of a type that are messages themselves: the number of each, and its row in
/// [`NESTING`].
type NestedFields = &'static [(u32, usize)];

/// All types of messages, sorted by their full names.
const NESTING: &[(&str, NestedFields)] = include!(concat!(env!("OUT_DIR"), "/nesting.rs"));

/// Counts the fields of a message at all levels, up to `limit`.
///
/// `name` is the full name of its type. A string or a value of bytes is one field. The count ends
/// at an error, as the decoder does.
pub fn count_fields(name: &str, mut encoded: &[u8], limit: u64) -> u64 {
    let nested_fields = |row: usize| {
        let (_name, fields) = NESTING[row];
        fields
    };
    let root = NESTING
        .binary_search_by_key(&name, |(name, _)| name)
        .map_or(&[][..], nested_fields);

    // The messages around the next field, each with the number of bytes that follow it.
    let mut enclosing = vec![(root, 0)];
    let mut count = 0;
    while count < limit
        && let Some(&(nested, following)) = enclosing.last()
    {
        if encoded.len() <= following {
            enclosing.pop();
            continue;
        }

        let Ok((number, wire_type)) = decode_key(&mut encoded) else {
            break;
        };
        count += 1;

        let message = nested
            .iter()
            .find(|(field_number, _)| *field_number == number);
        if let Some((_, row)) = message {
            // The wire type is not checked, because the decoder reads the entry of a map as a
            // message whatever its wire type says.
            let Ok(length) = decode_varint(&mut encoded) else {
                break;
            };
            enclosing.push((
                nested_fields(*row),
                encoded.len().saturating_sub(length as usize),
            ));
        } else if skip_field(wire_type, number, &mut encoded, DecodeContext::default()).is_err() {
            break;
        }
    }

    count
}

#[cfg(test)]
mod tests {
    use prost::{Message, Name};

    use super::*;
    use crate::dapr::common::StateItem;
    use crate::dapr::runtime::SaveStateRequest;
    use crate::taskhub::{WorkflowAction, WorkflowResponse};

    #[test]
    fn fields_are_counted_in_nested_messages_and_not_in_bytes() {
        let saving = |states| {
            SaveStateRequest {
                states,
                ..SaveStateRequest::default()
            }
            .encode_to_vec()
        };
        let wide = saving(vec![StateItem::default(); 500]);
        assert_eq!(
            count_fields(&SaveStateRequest::full_name(), &wide, 1_000),
            500
        );
        assert_eq!(
            count_fields(&SaveStateRequest::full_name(), &wide, 100),
            100
        );
        let metadata = [("a".to_owned(), "b".to_owned())].into();
        let item = StateItem {
            value: wide.into(),
            metadata,
            ..StateItem::default()
        };
        assert_eq!(
            count_fields(
                &SaveStateRequest::full_name(),
                &saving(vec![item; 2]),
                1_000
            ),
            10
        );
    }

    #[test]
    fn fields_are_counted_in_messages_without_a_package() {
        let actions = vec![
            WorkflowAction {
                id: 1,
                ..WorkflowAction::default()
            };
            3
        ];
        let encoded = WorkflowResponse {
            actions,
            ..WorkflowResponse::default()
        }
        .encode_to_vec();
        assert_eq!(
            count_fields(&WorkflowResponse::full_name(), &encoded, 1_000),
            6
        );
    }
}
