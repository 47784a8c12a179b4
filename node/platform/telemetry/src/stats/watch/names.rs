//! Derives the names of methods and call steps from request paths.

use std::borrow::Cow;

use callboard_types::ActorKey;

use crate::stats::text::{ShortText, truncate};

/// The maximum length of an actor's type or id in a step name, so that the method fits, too.
pub(super) const MAX_PART_BYTES: usize = 38;

/// Returns what follows `/actors/{type}/{id}/method/` in the path of a turn.
fn raw_method(path: &str) -> &str {
    let names = path.strip_prefix("/actors/").unwrap_or_default();
    let end_of_id = memchr::memchr_iter(b'/', names.as_bytes()).nth(1);
    end_of_id
        .and_then(|index| names[index..].strip_prefix("/method/"))
        .unwrap_or_default()
}

/// Returns the percent-decoded method in the path of a turn, as the caller wrote it.
pub(super) fn decoded_method(path: &str) -> Cow<'_, str> {
    let method = raw_method(path);
    if method.bytes().any(|byte| byte == b'%') {
        percent_encoding::percent_decode_str(method).decode_utf8_lossy()
    } else {
        method.into()
    }
}

/// Returns the method in the path of a turn, without the name of a reminder or timer.
pub fn method_from_path(path: &str) -> &str {
    strip_callback_name(raw_method(path))
}

/// Reduces `remind/{name}` to `remind`, and `timer/{name}` to `timer`.
pub(super) fn strip_callback_name(method: &str) -> &str {
    let is_prefix = |callback: &&str| {
        method
            .strip_prefix(*callback)
            .is_some_and(|name| name.starts_with('/'))
    };
    ["remind", "timer"]
        .into_iter()
        .find(is_prefix)
        .unwrap_or(method)
}

pub(super) fn actor_step_name(actor: &ActorKey, method: &str) -> ShortText<104> {
    let dot = if method.is_empty() { "" } else { "." };
    let method = strip_callback_name(method);
    ShortText::from_parts(&[
        truncate(&actor.actor_type, MAX_PART_BYTES),
        "/",
        truncate(&actor.actor_id, MAX_PART_BYTES),
        dot,
        method,
    ])
}

pub(super) fn app_step_name(app: &str, path: &str) -> ShortText<104> {
    ShortText::from_parts(&[app, "/", path.trim_start_matches('/')])
}
