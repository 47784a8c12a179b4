//! HTTP over a plain TCP socket, for requests that no client would send: the client of
//! [`crate::http`] refuses malformed ones.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// How a connection ended after an unusual request.
#[derive(Debug)]
pub enum RawOutcome {
    /// The peer responded. Holds the status of its first response and the bytes read.
    Responded(u16, Vec<u8>),
    /// The peer closed (or reset) the connection without a response.
    Closed,
    /// The peer neither responded nor closed the connection in time.
    TimedOut,
}

/// A connection to write bytes to.
pub struct RawConnection(TcpStream);

impl RawConnection {
    pub async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.expect("connect");
        stream.set_nodelay(true).expect("set nodelay");
        Self(stream)
    }

    /// Writes the bytes. The peer may close the connection before it has read all of them.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await
    }

    /// Ends the sending direction of the connection.
    pub async fn finish_writing(&mut self) {
        // The peer may have closed already.
        let _ = self.0.shutdown().await;
    }

    /// Reads until the first response head has arrived, the connection ends, or `timeout` has
    /// passed.
    pub async fn read_outcome(&mut self, timeout: Duration) -> RawOutcome {
        let mut bytes = Vec::new();
        let read = async {
            let mut chunk = [0; 4096];
            loop {
                match self.0.read(&mut chunk).await {
                    Ok(0) | Err(_) => return,
                    Ok(count) => bytes.extend_from_slice(&chunk[..count]),
                }
                if parse_status(&bytes).is_some()
                    && bytes.windows(4).any(|window| window == b"\r\n\r\n")
                {
                    return;
                }
            }
        };

        let in_time = tokio::time::timeout(timeout, read).await.is_ok();
        match parse_status(&bytes) {
            Some(status) => RawOutcome::Responded(status, bytes),
            None if in_time => RawOutcome::Closed,
            None => RawOutcome::TimedOut,
        }
    }

    /// Sends a request, which must contain `Connection: close`, and parses its only response
    /// strictly.
    pub async fn exchange(
        mut self,
        request: &[u8],
        timeout: Duration,
    ) -> Result<StrictResponse, String> {
        self.write(request)
            .await
            .map_err(|error| format!("write: {error}"))?;

        let mut bytes = Vec::new();
        let read = tokio::time::timeout(timeout, self.0.read_to_end(&mut bytes)).await;
        let excerpt = || {
            format!(
                "{:?}",
                String::from_utf8_lossy(&bytes[..bytes.len().min(400)])
            )
        };

        match read {
            Err(_) => Err(format!("not closed within {timeout:?} after {}", excerpt())),
            Ok(Err(error)) => Err(format!("{error} after {}", excerpt())),
            Ok(Ok(_)) => StrictResponse::parse(&bytes, request.starts_with(b"HEAD "))
                .map_err(|reason| format!("{reason}: {}", excerpt())),
        }
    }

    /// Reads until the peer closes the connection or `timeout` has passed.
    pub async fn read_to_end(&mut self, timeout: Duration) -> Vec<u8> {
        let mut bytes = Vec::new();
        // A reset after the response counts as a normal end.
        let _ = tokio::time::timeout(timeout, self.0.read_to_end(&mut bytes)).await;
        bytes
    }
}

/// A strictly parsed HTTP/1.1 response that no further bytes followed.
#[derive(Debug)]
pub struct StrictResponse {
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl StrictResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(other, _)| other == name)
            .map(|(_, value)| value.as_str())
    }

    /// Parses strictly by RFC 9112: an error that many clients accept is an error here.
    fn parse(bytes: &[u8], is_head_request: bool) -> Result<Self, String> {
        let end = bytes
            .windows(4)
            .position(|window| window == b"\r\n\r\n")
            .ok_or("no end of the head")?;
        let (head, rest) = (&bytes[..end], &bytes[end + 4..]);
        let head = std::str::from_utf8(head).map_err(|_| "a head that is no text")?;

        let mut lines = head.split("\r\n");
        let status_line = lines.next().unwrap_or_default();
        let status = status_line
            .strip_prefix("HTTP/1.1 ")
            .and_then(|rest| rest.split_once(' '));
        let status = status.filter(|(code, reason)| code.len() == 3 && !reason.is_empty());
        let status = status
            .and_then(|(code, _)| code.parse().ok())
            .ok_or("a bad status line")?;

        let mut headers = Vec::new();
        for line in lines {
            let (name, value) = line.split_once(':').ok_or("a header without a colon")?;
            let is_token =
                |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
            if name.is_empty()
                || !name.bytes().all(is_token)
                || value.contains(|letter: char| letter.is_control())
            {
                return Err(format!("a bad header {line:?}"));
            }
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }

        let mut response = Self {
            status,
            headers,
            body: Vec::new(),
        };
        response.body = response.decode_body(rest, is_head_request)?;
        Ok(response)
    }

    /// Extracts the body from the bytes after the head, and checks it against the framing headers.
    fn decode_body(&self, rest: &[u8], is_head_request: bool) -> Result<Vec<u8>, String> {
        let count = |name: &str| {
            self.headers
                .iter()
                .filter(|(other, _)| other == name)
                .count()
        };
        if count("content-length") + count("transfer-encoding") > 1 {
            return Err("two framings".to_owned());
        }

        if is_head_request || self.status == 204 || self.status == 304 {
            return if rest.is_empty() {
                Ok(Vec::new())
            } else {
                Err("a body where there is none".to_owned())
            };
        }

        match (
            self.header("content-length"),
            self.header("transfer-encoding"),
        ) {
            (Some(length), _) if length.parse() == Ok(rest.len()) => Ok(rest.to_vec()),
            (Some(length), _) => Err(format!(
                "a body of {} bytes, announced are {length}",
                rest.len()
            )),
            (None, Some("chunked")) => decode_chunked(rest).ok_or_else(|| "bad chunks".to_owned()),
            (None, Some(other)) => Err(format!("transfer-encoding {other}")),
            (None, None) => Err("no framing".to_owned()),
        }
    }
}

/// Decodes a chunked body without extensions or trailers. Returns `None` if it is malformed,
/// incomplete or followed by more bytes.
fn decode_chunked(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line_end = rest.windows(2).position(|window| window == b"\r\n")?;
        let size = usize::from_str_radix(std::str::from_utf8(&rest[..line_end]).ok()?, 16).ok()?;
        let data = rest.get(line_end + 2..)?;
        if data.get(size..size + 2)? != b"\r\n" {
            return None;
        }

        body.extend_from_slice(&data[..size]);
        rest = &data[size + 2..];
        if size == 0 {
            return rest.is_empty().then_some(body);
        }
    }
}

fn parse_status(bytes: &[u8]) -> Option<u16> {
    let line = bytes.split(|byte| *byte == b'\n').next()?;
    let text = std::str::from_utf8(line).ok()?;
    text.strip_prefix("HTTP/1.")?
        .split(' ')
        .nth(1)?
        .trim()
        .parse()
        .ok()
}

/// Reads a request's head and the body that it declares, for a test app that works on the raw
/// socket.
pub async fn read_request(stream: &mut TcpStream) -> io::Result<String> {
    let mut text = Vec::new();
    while !text.ends_with(b"\r\n\r\n") {
        text.push(stream.read_u8().await?);
    }

    let head = String::from_utf8_lossy(&text).to_lowercase();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.trim().parse().ok())
        .unwrap_or(0);

    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    text.extend_from_slice(&body);
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Sends bytes, and ignores errors because the other side may have closed the connection.
pub async fn send(stream: &mut TcpStream, bytes: &str) {
    let _ = stream.write_all(bytes.as_bytes()).await;
}
