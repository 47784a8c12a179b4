//! The metadata that tells a subscriber where and why a dead letter has failed.

use callboard_dapr::pubsub::envelope::EventMetadata;
use callboard_machine::partition::topic::DeadLetterRecord;

/// The prefix of the names of dead-letter metadata.
const PREFIX: &str = "callboard-dead-letter-";
/// A value is cut after this many characters.
const MAX_VALUE_CHARS: usize = 1_024;

/// Whether `name` has the dead-letter prefix, ignoring case.
pub(crate) fn is_label(name: &str) -> bool {
    name.get(..PREFIX.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
}

/// Adds the dead-letter entries if the event is a dead letter. Any that its publisher has set are
/// removed, so that they cannot be forged.
pub fn label(metadata: &mut EventMetadata, letter: Option<&DeadLetterRecord>) {
    metadata.retain(|name, _| !is_label(name));
    let Some(DeadLetterRecord {
        topic,
        group,
        attempts,
        reason,
        ..
    }) = letter
    else {
        return;
    };

    for (name, value) in [
        ("topic", topic),
        ("group", group),
        ("attempts", &attempts.to_string()),
        ("reason", reason),
    ] {
        metadata.insert(format!("{PREFIX}{name}"), sanitize_header_value(value));
    }
}

/// Truncates `text` and replaces all but printable ASCII, which is all that gRPC allows in a
/// header.
fn sanitize_header_value(text: &str) -> String {
    let printable = |character: char| {
        if character.is_ascii_graphic() || character == ' ' {
            character
        } else {
            '?'
        }
    };

    text.chars()
        .take(MAX_VALUE_CHARS)
        .collect::<String>()
        .trim()
        .chars()
        .map(printable)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_broker_labels_a_dead_letter_and_each_value_fits_a_header() {
        let mut metadata = EventMetadata::from([(
            "Callboard-Dead-Letter-Topic".to_owned(),
            "forged".to_owned(),
        )]);
        label(&mut metadata, None);
        assert!(metadata.is_empty());
        label(
            &mut metadata,
            Some(&DeadLetterRecord {
                reason: "a\nb é\n".into(),
                ..DeadLetterRecord::default()
            }),
        );
        assert_eq!(metadata["callboard-dead-letter-reason"], "a?b ?");
    }
}
