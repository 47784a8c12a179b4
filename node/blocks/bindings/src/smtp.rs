//! `bindings.smtp`: sends one mail to a server, over a connection of its own.
//!
//! The library `lettre` speaks the protocol. The node opens the connection and begins TLS itself.
//! So the rules that keep outbound calls away from sensitive addresses (SSRF) apply, and the node
//! trusts the same authorities as for HTTPS.
//!
//! Sources: RFC 5321 (SMTP), RFC 3207 (STARTTLS), RFC 8314 (port 465), RFC 4954 (AUTH).

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use callboard_base::sockets::TcpStream;
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls;
use callboard_resources::SmtpBinding;
use lettre::Message;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::commands::Starttls;
use lettre::transport::smtp::extension::ClientId;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::pki_types::ServerName;

use crate::call::{BindingFailure, BindingResponse, BindingResult};

/// The port of implicit TLS, on which a connection begins with the handshake.
const TLS_PORT: u16 = 465;
const DIAL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the node waits for the response to `QUIT`. The server has the mail by then.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
/// A synthetic server greeting. The library begins each session by reading a greeting. A server
/// sends none after `STARTTLS`.
const GREETING: &[u8] = b"220 ready\r\n";

/// Sends a mail. Succeeds once the server has accepted it for all recipients.
pub(crate) async fn send(server: &SmtpBinding, message: &Message) -> BindingResult {
    let address = server_address(server)?;
    let tcp = address
        .connect()
        .await
        .map_err(BindingFailure::no_response)?;
    let peer = tcp.peer_addr();
    send_over(server, open(&address, tcp).await?, peer, message).await
}

fn server_address(server: &SmtpBinding) -> Result<ServerAddress, BindingFailure> {
    let name = ServerName::try_from(server.host.trim_matches(['[', ']']).to_owned())
        .map_err(BindingFailure::refused)?;
    let tls = Some(TlsTarget {
        config: if server.skip_tls_verify {
            tls::unverified()
        } else {
            tls::public()
        },
        name,
    });
    Ok(ServerAddress {
        host: server.host.clone(),
        port: server.port,
        tls,
        timeout: DIAL_TIMEOUT,
        is_external: true,
    })
}

/// Logs in if the server offers it, and sends the mail. `opened` is the result of [`open`], and
/// `peer` is the address of the server.
async fn send_over(
    server: &SmtpBinding,
    opened: (AsyncSmtpConnection, bool),
    peer: Option<SocketAddr>,
    message: &Message,
) -> BindingResult {
    let (mut session, is_encrypted) = opened;
    let is_local = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());

    // Many development servers offer no login, although their example configurations include one.
    // The login is then skipped.
    let offers_auth = session
        .server_info()
        .get_auth_mechanism(DEFAULT_MECHANISMS)
        .is_some();
    if offers_auth && let Some((user, password)) = &server.login {
        // `skip_tls_verify` trusts any server, so even a remote one without TLS gets the password.
        if !(is_encrypted || is_local || server.skip_tls_verify) {
            return Err(BindingFailure::refused(
                "the mail server offers no TLS, so it does not get the password",
            ));
        }
        let login = Credentials::new(user.clone(), password.clone());
        session
            .auth(DEFAULT_MECHANISMS, &login)
            .await
            .map_err(smtp_failure)?;
    }

    session
        .send(message.envelope(), &message.formatted())
        .await
        .map_err(smtp_failure)?;
    let _ = tokio::time::timeout(QUIT_TIMEOUT, session.quit()).await;
    Ok(BindingResponse::default())
}

/// Begins a session, and returns whether it has TLS. If the server offers TLS, the session has it
/// or fails.
async fn open(
    address: &ServerAddress,
    tcp: TcpStream,
) -> Result<(AsyncSmtpConnection, bool), BindingFailure> {
    let (tcp, greeting) = if address.port == TLS_PORT {
        (tcp, &b""[..])
    } else {
        let shared_tcp = Arc::new(Mutex::new(tcp));
        let mut plain = start_session(shared_tcp.clone(), b"").await?;
        if !plain.can_starttls() {
            return Ok((plain, false));
        }

        plain.command(Starttls).await.map_err(smtp_failure)?;
        // This also drops what the server has sent after its response, so no plain text counts as
        // encrypted.
        drop(plain);
        let tcp = Arc::into_inner(shared_tcp)
            .ok_or_else(|| BindingFailure::refused("the connection is still in use"))?;
        (tcp.into_inner(), GREETING)
    };

    let (secured, _) = address
        .secure(tcp)
        .await
        .map_err(BindingFailure::no_response)?;
    Ok((
        start_session(Arc::new(Mutex::new(secured)), greeting).await?,
        true,
    ))
}

async fn start_session<S>(
    stream: Arc<Mutex<S>>,
    greeting: &'static [u8],
) -> Result<AsyncSmtpConnection, BindingFailure>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let client_id = ClientId::Domain("localhost".to_owned());
    AsyncSmtpConnection::connect_with_transport(
        Box::new(MailStream { stream, greeting }),
        &client_id,
    )
    .await
    .map_err(smtp_failure)
}

/// Converts an SMTP error. A 5xx reply is a permanent failure. Any other error, including a 4xx
/// reply, is treated like a missing response.
fn smtp_failure(error: SmtpError) -> BindingFailure {
    let reason = format!("error from smtp binding, sending email failed: {error}");
    if error.is_permanent() {
        BindingFailure::refused(reason)
    } else {
        BindingFailure::no_response(reason)
    }
}

/// A connection that is lent to the library. The node takes it back for the TLS handshake.
struct MailStream<S> {
    stream: Arc<Mutex<S>>,
    /// What the library reads before the first byte of the server.
    greeting: &'static [u8],
}

impl<S> fmt::Debug for MailStream<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MailStream")
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MailStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let greeting = self.greeting;
        if greeting.is_empty() {
            return Pin::new(&mut *self.stream.lock()).poll_read(cx, buf);
        }

        let (chunk, rest) = greeting.split_at(greeting.len().min(buf.remaining()));
        buf.put_slice(chunk);
        self.greeting = rest;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MailStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream.lock()).poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.lock()).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> AsyncTokioStream for MailStream<S> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::*;
    use crate::call::BindingRequest;
    use crate::mail;

    const NEAR: &str = "127.0.0.1:25";
    const FAR: &str = "198.51.100.7:25";

    /// Sends a mail to a server without TLS that offers these extensions. The node treats `peer` as
    /// the server's address. Returns the first word of each command.
    async fn commands(peer: &str, extensions: &str) -> (BindingResult, Vec<String>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, login) = (
            listener.local_addr().unwrap().port(),
            Some(("tom".to_owned(), "hush".to_owned())),
        );
        let defaults = ["emailFrom", "emailTo", "subject"]
            .map(|key| (key, "a@example.com".to_owned()))
            .to_vec();
        let server = SmtpBinding {
            host: "127.0.0.1".to_owned(),
            port,
            login,
            skip_tls_verify: false,
            defaults,
        };
        let message = mail::compose(&server.defaults, &BindingRequest::default()).unwrap();
        let serve = async {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            stream.write_all(GREETING).await.unwrap();
            let (mut seen, mut line) = (Vec::new(), String::new());
            while stream.read_line(&mut line).await.is_ok_and(|read| read > 0) {
                let word = std::mem::take(&mut line)
                    .split_whitespace()
                    .next()
                    .unwrap_or_default()
                    .to_owned();
                let reply = match word.as_str() {
                    "EHLO" => format!("250-mail\r\n{extensions}250 HELP\r\n"),
                    "STARTTLS" => "454 not now\r\n".to_owned(),
                    "AUTH" => "235 ok\r\n".to_owned(),
                    "DATA" => "354 go on\r\n".to_owned(),
                    "MAIL" | "RCPT" | "." | "QUIT" => "250 ok\r\n".to_owned(),
                    _ => continue,
                };
                stream.write_all(reply.as_bytes()).await.unwrap();
                seen.push(word);
            }
            seen
        };
        let client = async {
            let address = server_address(&server)?;
            let opened = open(&address, address.connect().await.unwrap()).await?;
            send_over(&server, opened, peer.parse().ok(), &message).await
        };
        tokio::join!(client, serve)
    }

    #[tokio::test]
    async fn the_node_logs_in_only_if_the_server_asks_for_it() {
        let (result, seen) = commands(FAR, "").await;
        assert!(result.unwrap().data.is_none());
        assert_eq!(seen, ["EHLO", "MAIL", "RCPT", "DATA", ".", "QUIT"]);
        assert_eq!(
            commands(NEAR, "250-AUTH PLAIN\r\n").await.1[..3],
            ["EHLO", "AUTH", "MAIL"]
        );
    }

    #[tokio::test]
    async fn a_password_does_not_leave_the_machine_without_tls() {
        let (result, seen) = commands(FAR, "250-AUTH PLAIN LOGIN\r\n").await;
        assert!(result.unwrap_err().to_string().contains("offers no TLS"));
        assert_eq!(seen, ["EHLO"]);
    }

    #[tokio::test]
    async fn a_server_that_offers_tls_gets_nothing_without_it() {
        let (result, seen) = commands(NEAR, "250-STARTTLS\r\n250-AUTH PLAIN\r\n").await;
        assert!(result.is_err());
        assert_eq!(seen, ["EHLO", "STARTTLS"]);
    }
}
