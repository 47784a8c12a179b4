//! Decoders of small values: sizes, durations, JSON and names.

use callboard_types::Timestamp;
use callboard_util::parse::duration::{
    SignedNanos, format_go, parse_due_time, parse_go, parse_interval, parse_period,
};
use callboard_util::parse::json::{JsonFields, compact};
use callboard_util::parse::names::{self, NameKind};
use callboard_util::parse::quantity;
use serde_json::value::RawValue;

const NOW: Timestamp = Timestamp::from_secs(1_700_000_000);

/// No text makes the parser of sizes panic.
pub fn util_quantity(data: &[u8]) {
    let _ = quantity::parse(&String::from_utf8_lossy(data));
}

/// A text that can be parsed gives a valid result.
pub fn util_duration(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(SignedNanos(nanos)) = parse_go(&text)
        && let Some(span) = SignedNanos(nanos).to_duration()
    {
        assert_eq!(
            parse_go(&format_go(span)),
            Ok(SignedNanos(nanos)),
            "printing and parsing agree"
        );
    }
    if let Ok(interval) = parse_interval(&text) {
        let later = interval.after(NOW);
        assert!(
            interval.is_negative() || later.is_none_or(|later| later >= NOW),
            "{text}: {later:?}"
        );
    }
    if let Ok(Some(period)) = parse_period(&text) {
        assert_ne!(period.repeats, Some(0));
    }
    if let Ok(Some(when)) = parse_due_time(&text) {
        let _ = when.resolve(Timestamp::MAX);
        let _ = when.resolve(Timestamp::MIN);
    }
}

/// Reads the members of an object as every type. JSON stays valid when it is compacted.
pub fn util_json(data: &[u8]) {
    const FIELDS: [&str; 3] = ["data", "a", ""];
    let Ok(fields) = JsonFields::parse(data) else {
        return;
    };
    for name in FIELDS {
        let _ = (
            fields.string(name),
            fields.bool(name),
            fields.integer(name),
            fields.strings(name),
        );
        let _ = (fields.objects(name), fields.object(name));
        let Some(text) = fields.raw(name) else {
            continue;
        };
        let short = compact(text);
        assert!(short.len() <= text.len() && compact(&short) == short);
        assert!(
            serde_json::from_str::<&RawValue>(&short).is_ok(),
            "{text} becomes {short}"
        );
    }
}

/// A valid name has no characters that change a path.
pub fn util_names(data: &[u8]) {
    let name = String::from_utf8_lossy(data);
    for kind in [
        NameKind::ActorType,
        NameKind::ActorId,
        NameKind::Reminder,
        NameKind::Timer,
    ] {
        match names::check(kind, &name) {
            Ok(()) => assert!(
                !name.contains(['#', '?', '/', '\\', '\0']) && !matches!(&*name, "" | "." | "..")
            ),
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}
