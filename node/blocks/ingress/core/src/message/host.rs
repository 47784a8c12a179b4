//! The host of a client's request. Routes, flows and targets all see it in one normal form, so that
//! a different spelling cannot bypass a rule.
//!
//! Source: RFC 9110, sections 4.2.3 and 7.2.

use std::net::Ipv6Addr;

/// Normalizes a host to `name` or `name:port`, in lower case and without a trailing dot in the
/// name. An empty host is valid.
///
/// Returns `None` if servers may find different names in it, as in `a@b`, `a,b` or `a:x`.
pub fn normalized_host(host: &[u8]) -> Option<String> {
    let host = std::str::from_utf8(host).ok()?;
    if host.is_empty() {
        return Some(String::new());
    }

    let (name, port) = host.split_at(host_name(host).len());
    let name = if let Some(address) = name.strip_prefix('[') {
        format!("[{}]", address.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?)
    } else {
        let name = name.strip_suffix('.').unwrap_or(name);
        let is_label_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_label_byte);
        if !name.split('.').all(is_label) {
            return None;
        }
        name.to_ascii_lowercase()
    };

    match port.trim_start_matches(':') {
        "" => Some(name),
        port => Some(format!("{name}:{}", port.parse::<u16>().ok()?)),
    }
}

/// The host without its port.
pub(crate) fn host_name(host: &str) -> &str {
    let with_port = host
        .rsplit_once(':')
        .filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    with_port.map_or(host, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_one_spelling_or_is_refused() {
        for (host, normal) in [
            ("A.Example.", "a.example"),
            ("a.:080", "a:80"),
            ("a:", "a"),
            ("[0::1]:1", "[::1]:1"),
        ] {
            assert_eq!(normalized_host(host.as_bytes()).as_deref(), Some(normal));
        }
        for host in [
            "x@a", "a,b", "a b", "a:x", "a:99999", "a:1:2", "a:+1", "a..", "%61", "a/x", "ä",
            "[a]", ":1",
        ] {
            assert_eq!(normalized_host(host.as_bytes()), None, "{host}");
        }
    }
}
