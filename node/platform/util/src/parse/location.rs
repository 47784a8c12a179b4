//! Rewrites the `Location` header of a proxied response. The server may name its own address there,
//! which the client cannot reach. The rewritten location must never lead a browser to a different
//! host.
//!
//! Sources: RFC 9110, section 10.2.2; the URL Standard of the WHATWG, for how browsers read it.

/// Strips the scheme and host from a location that points to `server`, a host with its port.
pub fn strip_origin(location: &str, server: &str) -> Option<String> {
    let (scheme, rest) = location.split_once("://")?;
    let default_port = match &*scheme.to_ascii_lowercase() {
        "http" | "ws" => ":80",
        "https" | "wss" => ":443",
        _ => return None,
    };

    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let mut spellings = [Some(server), server.strip_suffix(default_port)]
        .into_iter()
        .flatten();
    spellings
        .any(|spelling| spelling.eq_ignore_ascii_case(authority))
        .then(|| on_same_host(path))
}

/// Whether the location begins with exactly one slash. Browsers read a host after two; they take
/// `\` for a slash, and skip tabs.
pub fn is_absolute_path(location: &str) -> bool {
    location
        .strip_prefix('/')
        .is_some_and(|rest| !rest.starts_with(['/', '\\', '\t']))
}

/// Writes what follows the host of a URL as a location that leads to no other host.
pub fn on_same_host(path: &str) -> String {
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    if is_absolute_path(&path) {
        path
    } else {
        // A browser would read `//host` as a different host, but `/.//host` as a path.
        format!("/.{path}")
    }
}

/// Strips a prefix of whole path segments from a location.
pub fn strip_segments<'a>(location: &'a str, segments: &str) -> Option<&'a str> {
    location
        .strip_prefix(segments)
        .filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
}
