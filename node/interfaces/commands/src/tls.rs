//! TLS for the command-line client: the trusted certificate authorities, and advice for failed
//! handshakes.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context, bail};
use callboard_http::client::tls::{self, ClientTls};
use callboard_http::server::tls::is_local_connection;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, CertificateError, ClientConfig};

/// The environment variable that names a PEM file with the only authorities to trust. If it is
/// unset, the system's authorities are trusted.
const CA_FILE: &str = "CALLBOARD_CA_FILE";
/// The handshake timeout. A starting node may keep a connection waiting for several seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The variable by which the user allows tokens in clear text.
const CLEAR_TEXT: &str = "CALLBOARD_CLEAR_TEXT";
const HTTPS_PORT: u16 = 443;

/// Parses the text after `https://` into `host:port`. Returns `None` unless it is a host with an
/// optional port.
pub fn parse_authority(text: &str) -> Option<String> {
    let text = text.trim_end_matches('/');
    let has_port = text.contains(':') && !text.ends_with(']');
    let authority = if has_port {
        text.to_owned()
    } else {
        format!("{text}:{HTTPS_PORT}")
    };
    let is_valid = server_name(&authority).is_some();
    is_valid.then_some(authority)
}

fn server_name(authority: &str) -> Option<ServerName<'static>> {
    let (host, _) = authority
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())?;
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).ok()
}

/// Performs the TLS handshake, and verifies that the certificate is for the host of `authority`.
pub async fn handshake(authority: &str, stream: TcpStream) -> anyhow::Result<TlsStream<TcpStream>> {
    let name = server_name(authority).context("the host is not valid")?;
    stream.set_nodelay(true)?;

    let handshake = TlsConnector::from(client_config()?).connect(name, stream);
    let result = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .context("no answer to the TLS handshake")?;
    result.map_err(|error| {
        let advice = advice(&error);
        anyhow::Error::new(error).context(advice)
    })
}

/// Refuses or warns about a clear-text connection to another machine.
///
/// The node's refusal would come after a token has crossed the network, so this fails first, unless
/// the user allows it. A user who sets a CA file expects TLS for all requests. Others get one
/// warning, because the Dapr API need not use TLS.
pub fn check_clear_text(stream: &TcpStream, has_token: bool) -> anyhow::Result<()> {
    static WARNED: Once = Once::new();

    let peer = stream.peer_addr()?;
    if is_local_connection(stream.local_addr()?.ip(), peer.ip()) {
        return Ok(());
    }

    if ca_file().is_some() {
        bail!(
            "{CA_FILE} is set, so nothing goes to another machine in clear text; write https:// \
             in the address"
        );
    }

    if std::env::var(CLEAR_TEXT).is_ok_and(|value| value == "true") {
        return Ok(());
    }
    if has_token {
        bail!(
            "the operator's token would go to {peer} in clear text; write https:// in the address \
             (`callboard help security`), or set {CLEAR_TEXT}=true if you trust the network"
        );
    }

    WARNED.call_once(|| {
        // The line may be lost if stderr is closed.
        let _ = writeln!(
            io::stderr(),
            "warning: tokens and data go to {peer} in clear text; see `callboard help security`"
        );
    });
    Ok(())
}

fn ca_file() -> Option<PathBuf> {
    std::env::var_os(CA_FILE)
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

fn client_config() -> anyhow::Result<Arc<ClientConfig>> {
    let Some(path) = ca_file() else {
        return Ok(tls::public());
    };

    let pem = std::fs::read(&path)
        .map(|bytes| callboard_util::text::decode_pem(&bytes))
        .with_context(|| format!("{CA_FILE}: cannot read {}", path.display()))?;
    let config = tls::endpoint(&ClientTls {
        root_ca: Some(pem),
        ..ClientTls::default()
    });
    config.ok().with_context(|| {
        format!(
            "{CA_FILE}: {} has no valid certificate in PEM form",
            path.display()
        )
    })
}

/// Explains a failed handshake and, where possible, how to fix it.
fn advice(error: &io::Error) -> &'static str {
    use CertificateError::{
        BadSignature, NotValidForName, NotValidForNameContext, Other, UnknownIssuer,
    };
    use rustls::Error::{InvalidCertificate, InvalidMessage};

    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<rustls::Error>());
    match cause {
        Some(InvalidCertificate(UnknownIssuer | BadSignature)) => {
            "an unknown authority has signed the node's certificate; set CALLBOARD_CA_FILE to \
             its PEM file"
        }
        Some(InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
            "the node's certificate is for another name; write one of its names in the address"
        }
        Some(InvalidCertificate(Other(_))) => {
            "the node's certificate is not valid for a server; it needs a subjectAltName, and \
             CA:FALSE"
        }
        Some(InvalidMessage(_)) => {
            "this port does not speak TLS; start the node with --api-tls-cert"
        }
        Some(_) | None => "the TLS handshake has failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_https_address_is_a_host_with_an_optional_port() {
        for (text, expected) in [
            ("board-1:3500/", Some("board-1:3500")),
            ("board.example", Some("board.example:443")),
            ("[::1]:3500", Some("[::1]:3500")),
            ("[::1]", Some("[::1]:443")),
            ("", None),
            ("board-1:99999", None),
            ("board-1:3500/cluster", None),
            ("ann@board-1:3500", None),
            ("unix:/tmp/a.socket", None),
        ] {
            assert_eq!(parse_authority(text).as_deref(), expected, "{text}");
        }
    }
}
