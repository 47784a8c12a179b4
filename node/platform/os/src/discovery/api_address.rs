//! The address of a node's HTTP API, as a user writes it and as a
//! [`RunningNode`](super::RunningNode) has it.

use anyhow::{Context, bail};

/// The prefix of an address that is a Unix socket.
pub const UNIX_SOCKET_PREFIX: &str = "unix:";

/// Turns `http://host:port`, `host:port` or a bare port into `host:port`. `unix:/path` is returned
/// as it is.
///
/// # Errors
///
/// The text has none of these forms. The error tells the user what to write.
pub fn api_authority(text: &str) -> anyhow::Result<String> {
    if text.starts_with(UNIX_SOCKET_PREFIX) {
        return Ok(text.to_owned());
    }

    let bare = text
        .strip_prefix("http://")
        .unwrap_or(text)
        .trim_end_matches('/');
    if bare.starts_with("https://") {
        bail!("{text}: TLS is not supported here; give an http:// address");
    }
    if let Ok(port) = bare.parse::<u16>() {
        return Ok(format!("127.0.0.1:{port}"));
    }

    let (host, port) = bare
        .rsplit_once(':')
        .with_context(|| format!("{text}: write http://host:port"))?;
    if host.is_empty() || port.parse::<u16>().is_err() || bare.contains('/') {
        bail!("{text}: write http://host:port");
    }
    Ok(bare.to_owned())
}
