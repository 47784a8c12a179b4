//! What the name of an app, a directory or a host may look like.

use std::net::IpAddr;

/// The maximum length of a name in bytes. Names are part of paths and records.
pub const MAX_NAME_BYTES: usize = 128;
/// The longest host name that a resolver accepts.
const MAX_HOST_LEN: usize = 253;

/// Replaces the characters of `name` that the name of a directory should not have.
pub fn path_safe(name: &str) -> String {
    let safe = |(index, c): (usize, char)| match c {
        c if c.is_ascii_alphanumeric() || c == '-' || c == '_' => c,
        '.' if index > 0 => '.',
        _ => '_',
    };
    name.chars()
        .take(MAX_NAME_BYTES)
        .enumerate()
        .map(safe)
        .collect()
}

/// Whether this is an IP address or could be a host name.
pub fn is_host(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    text.parse::<IpAddr>().is_ok()
        || (!text.is_empty() && text.len() <= MAX_HOST_LEN && text.chars().all(plain))
}
