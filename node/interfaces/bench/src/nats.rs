//! A minimal NATS client, so that the same load generator can measure both a node and JetStream.
//!
//! A publish to JetStream is a request: the server sends its acknowledgement to the inbox that the
//! publish names. Sources: "Client Protocol" and "JetStream wire API Reference" in the
//! documentation of NATS.

use std::io::{self, Write as _};
use std::net::SocketAddr;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The largest line or message that is read. It is the server's default limit.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// A response of JetStream has this field if the request has failed.
const ERROR_FIELD: &[u8] = b"\"error\":";

/// A batch of `count` identical requests, all sent before any response is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NatsCall {
    pub subject: String,
    pub payload: Bytes,
    pub count: usize,
}

/// A message received in a connection's inbox.
#[derive(Debug)]
pub struct NatsMessage {
    /// The subject for the response, if the sender wants one.
    reply_to: Option<String>,
    payload: Vec<u8>,
}

/// A connection to a NATS server, subscribed to its own inbox.
#[derive(Debug)]
pub struct NatsConnection {
    stream: BufReader<TcpStream>,
    inbox: String,
    /// Unread responses make the connection unusable: the next call would take them for its own.
    has_unread_responses: bool,
}

impl NatsConnection {
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;

        let inbox = format!("inbox.{}", stream.local_addr()?.port());
        stream
            .write_all(format!("CONNECT {{\"verbose\":false}}\r\nSUB {inbox} 1\r\n").as_bytes())
            .await?;

        Ok(Self {
            stream: BufReader::new(stream),
            inbox,
            has_unread_responses: false,
        })
    }

    pub fn inbox(&self) -> &str {
        &self.inbox
    }

    /// Whether another call can be sent.
    pub fn is_usable(&self) -> bool {
        !self.has_unread_responses
    }

    /// Sends the requests and reads all responses. Returns 200, or 500 if a response is an error.
    pub async fn exchange(&mut self, call: &NatsCall) -> io::Result<u16> {
        let mut frame = Vec::new();
        write!(
            frame,
            "PUB {} {} {}\r\n",
            call.subject,
            self.inbox,
            call.payload.len()
        )?;
        frame.extend_from_slice(&call.payload);
        frame.extend_from_slice(b"\r\n");

        self.has_unread_responses = true;
        self.stream.write_all(&frame.repeat(call.count)).await?;

        let mut status = 200;
        for _ in 0..call.count {
            let response = self.receive().await?;
            let mut windows = response.payload.windows(ERROR_FIELD.len());
            if windows.any(|part| part == ERROR_FIELD) {
                status = 500;
            }
        }

        self.has_unread_responses = false;
        Ok(status)
    }

    /// Receives the next message in the inbox, responding to pings while it waits.
    pub async fn receive(&mut self) -> io::Result<NatsMessage> {
        loop {
            let mut line = String::new();
            let bytes_read = (&mut self.stream)
                .take(MAX_MESSAGE_BYTES as u64)
                .read_line(&mut line)
                .await?;
            if bytes_read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let (reply_to, size) = match fields[..] {
                ["MSG", _, _, size] => (None, size),
                ["MSG", _, _, reply_to, size] => (Some(reply_to.to_owned()), size),
                ["PING"] => {
                    self.stream.write_all(b"PONG\r\n").await?;
                    continue;
                }
                ["INFO", ..] => continue,
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        line.trim().to_owned(),
                    ));
                }
            };

            let size = size
                .parse::<usize>()
                .ok()
                .filter(|size| *size <= MAX_MESSAGE_BYTES);
            let size = size.ok_or(io::ErrorKind::InvalidData)?;

            // The payload is followed by CRLF.
            let mut payload = vec![0; size + 2];
            self.stream.read_exact(&mut payload).await?;
            payload.truncate(size);
            return Ok(NatsMessage { reply_to, payload });
        }
    }

    /// Acknowledges a message delivered by a JetStream consumer.
    pub async fn acknowledge(&mut self, message: &NatsMessage) -> io::Result<()> {
        let reply_to = message
            .reply_to
            .as_deref()
            .ok_or(io::ErrorKind::InvalidData)?;
        self.stream
            .write_all(format!("PUB {reply_to} 0\r\n\r\n").as_bytes())
            .await
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// The result of two publishes to a server that sends these bytes.
    async fn answered(responses: &str) -> io::Result<u16> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = NatsConnection::open(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(responses.as_bytes()).await.unwrap();
        server.shutdown().await.unwrap();
        client
            .exchange(&NatsCall {
                subject: "s".to_owned(),
                payload: Bytes::new(),
                count: 2,
            })
            .await
    }

    #[tokio::test]
    async fn a_call_succeeds_only_if_each_publish_is_acknowledged() {
        // The server writes two spaces where a message has no subject for a response.
        let (stored, refused) = (
            "MSG i 1  9\r\n{\"seq\":1}\r\n",
            "MSG i 1 12\r\n{\"error\":{}}\r\n",
        );
        assert_eq!(
            answered(&format!("INFO {{}} \r\n{stored}PING\r\n{stored}"))
                .await
                .unwrap(),
            200
        );
        assert_eq!(answered(&format!("{refused}{stored}")).await.unwrap(), 500);
        assert!(answered(stored).await.is_err());
        assert!(answered("-ERR 'Slow Consumer'\r\n").await.is_err());
    }
}
