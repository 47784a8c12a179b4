//! A minimal HTTP/1.1 client for the load generator.
//!
//! The load generator shares the CPU with what it measures, so it must use as little of it as
//! possible. Requests are built once, and only the status and the end of a response are parsed. The
//! client understands every well-formed response, with a content length, with chunks, without a
//! body, or until the connection closes. It does not support TLS, HTTP/2, redirects and pipelining.
//! RFC 9112, section 6.3, says where a body ends.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// How long a request with [`fetch_once`] may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest response head.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// The largest response body that is returned.
const MAX_BODY_BYTES: usize = 64 << 20;

/// One keep-alive connection.
#[derive(Debug)]
pub struct BenchConnection {
    stream: TcpStream,
    /// Bytes that have been read and not parsed yet.
    buffer: Vec<u8>,
    /// Whether the connection is unusable, because the last response closes the connection, or was
    /// not read to its end.
    is_unusable: bool,
}

/// How the length of a response's body is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyLength {
    Known(usize),
    Chunked,
    UntilClose,
}

/// The parts of a response's head that the client needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseHead {
    pub status: u16,
    pub length: BodyLength,
    closes_connection: bool,
    /// The size of the head in bytes.
    pub size: usize,
}

impl BenchConnection {
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            buffer: Vec::with_capacity(4 << 10),
            is_unusable: false,
        })
    }

    /// Whether another request can be sent.
    pub fn is_usable(&self) -> bool {
        !self.is_unusable
    }

    /// Sends `request`, reads the whole response and returns its status.
    pub async fn exchange(&mut self, request: &[u8]) -> io::Result<u16> {
        self.send(request, None).await
    }

    /// Sends `request`, and returns the status and the body of the response.
    pub async fn fetch(&mut self, request: &[u8]) -> io::Result<(u16, Vec<u8>)> {
        let mut body = Vec::new();
        let status = self.send(request, Some(&mut body)).await?;
        Ok((status, body))
    }

    async fn send(&mut self, request: &[u8], body: Option<&mut Vec<u8>>) -> io::Result<u16> {
        // The connection is unusable until the whole response is read. Otherwise, if this future is
        // dropped, the rest would be taken for the response to the next request.
        self.is_unusable = true;
        self.stream.write_all(request).await?;

        let head = self.read_head().await?;
        self.buffer.drain(..head.size);
        match head.length {
            BodyLength::Known(length) => self.read_sized(length, body).await?,
            BodyLength::Chunked => self.read_chunked(body).await?,
            BodyLength::UntilClose => self.read_until_close(body).await?,
        }

        self.is_unusable = head.closes_connection || head.length == BodyLength::UntilClose;
        Ok(head.status)
    }

    /// Reads the head of the response. Informational responses are skipped.
    async fn read_head(&mut self) -> io::Result<ResponseHead> {
        let mut searched = 0;
        loop {
            if let Some(size) = find_head_end(&self.buffer, searched) {
                let head =
                    parse(&self.buffer[..size]).ok_or_else(|| malformed("not an HTTP response"))?;
                if head.status >= 200 {
                    return Ok(head);
                }
                self.buffer.drain(..size);
                searched = 0;
                continue;
            }

            if self.buffer.len() > MAX_HEAD_BYTES {
                return Err(malformed("the response head is too large"));
            }
            // The four bytes that end the head may be split between two reads.
            searched = self.buffer.len().saturating_sub(3);
            self.fill().await?;
        }
    }

    async fn read_sized(&mut self, length: usize, body: Option<&mut Vec<u8>>) -> io::Result<()> {
        let Some(body) = body else {
            return self.skip(length).await;
        };
        self.read_into(length, body).await
    }

    async fn skip(&mut self, mut length: usize) -> io::Result<()> {
        loop {
            let buffered = length.min(self.buffer.len());
            self.buffer.drain(..buffered);
            length -= buffered;
            if length == 0 {
                return Ok(());
            }
            self.fill().await?;
        }
    }

    async fn read_into(&mut self, mut length: usize, body: &mut Vec<u8>) -> io::Result<()> {
        if body.len().saturating_add(length) > MAX_BODY_BYTES {
            return Err(malformed("the body is too large"));
        }

        loop {
            let buffered = length.min(self.buffer.len());
            body.extend(self.buffer.drain(..buffered));
            length -= buffered;
            if length == 0 {
                return Ok(());
            }
            self.fill().await?;
        }
    }

    async fn read_chunked(&mut self, mut body: Option<&mut Vec<u8>>) -> io::Result<()> {
        loop {
            let line = self.read_line().await?;
            let size = line.split(';').next().unwrap_or_default().trim();
            let size =
                usize::from_str_radix(size, 16).map_err(|_| malformed("not a chunk size"))?;
            if size == 0 {
                // Skips the trailers, which end with an empty line.
                while !self.read_line().await?.is_empty() {}
                return Ok(());
            }

            self.read_sized(size, body.as_deref_mut()).await?;
            // The CRLF after the chunk.
            self.skip(2).await?;
        }
    }

    async fn read_until_close(&mut self, body: Option<&mut Vec<u8>>) -> io::Result<()> {
        let mut rest = std::mem::take(&mut self.buffer);
        let Some(body) = body else {
            while self.stream.read_buf(&mut rest).await? > 0 {
                rest.clear();
            }
            return Ok(());
        };

        body.append(&mut rest);
        while self.stream.read_buf(body).await? > 0 {
            if body.len() > MAX_BODY_BYTES {
                return Err(malformed("the body is too large"));
            }
        }
        Ok(())
    }

    async fn read_line(&mut self) -> io::Result<String> {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\r\n") {
                let line: Vec<u8> = self.buffer.drain(..end + 2).take(end).collect();
                return String::from_utf8(line).map_err(|_| malformed("a line is not text"));
            }
            if self.buffer.len() > MAX_HEAD_BYTES {
                return Err(malformed("a line is too long"));
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> io::Result<()> {
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
            _ => Ok(()),
        }
    }
}

/// Sends one request on a new connection. Fails after `FETCH_TIMEOUT`.
pub async fn fetch_once(address: SocketAddr, request: &[u8]) -> io::Result<(u16, Vec<u8>)> {
    let response = async { BenchConnection::open(address).await?.fetch(request).await };
    tokio::time::timeout(FETCH_TIMEOUT, response)
        .await
        .unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut)))
}

/// Encodes a request.
pub fn request(
    method: &str,
    path: &str,
    authority: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Bytes {
    let mut text = format!("{method} {path} HTTP/1.1\r\nhost: {authority}\r\n");
    for (name, value) in headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    if !body.is_empty() || !matches!(method, "GET" | "HEAD" | "DELETE") {
        text.push_str(&format!("content-length: {}\r\n", body.len()));
    }
    text.push_str("\r\n");

    let mut bytes = text.into_bytes();
    bytes.extend_from_slice(body);
    bytes.into()
}

fn malformed(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Returns the offset just after the head. The search begins at `from`.
pub fn find_head_end(buffer: &[u8], from: usize) -> Option<usize> {
    buffer
        .get(from..)?
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .map(|index| from + index + 4)
}

/// Parses the status line and the headers that say where the body ends. Returns `None` if this is
/// not an HTTP response.
pub fn parse(head: &[u8]) -> Option<ResponseHead> {
    let mut lines = head
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii_end);
    let status_line = lines.next()?;
    let rest = status_line.strip_prefix(b"HTTP/1.")?;
    let status: u16 = std::str::from_utf8(rest.get(2..5)?).ok()?.parse().ok()?;
    let is_http_1_0 = rest.first() == Some(&b'0');

    let mut parsed = ResponseHead {
        status,
        length: BodyLength::UntilClose,
        closes_connection: is_http_1_0,
        size: head.len(),
    };
    for line in lines {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else {
            continue;
        };
        let name = &line[..colon];
        let value = line[colon + 1..].trim_ascii();
        if name.eq_ignore_ascii_case(b"content-length") {
            if parsed.length != BodyLength::Chunked {
                parsed.length = BodyLength::Known(std::str::from_utf8(value).ok()?.parse().ok()?);
            }
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            if value.eq_ignore_ascii_case(b"chunked") {
                parsed.length = BodyLength::Chunked;
            }
        } else if name.eq_ignore_ascii_case(b"connection") && value.eq_ignore_ascii_case(b"close") {
            parsed.closes_connection = true;
        }
    }

    if status < 200 || status == 204 || status == 304 {
        parsed.length = BodyLength::Known(0);
    }
    Some(parsed)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Sends requests to a server that responds with `response` in two parts, once for each
    /// possible split.
    async fn answered(response: &'static [u8]) -> Vec<io::Result<(u16, Vec<u8>)>> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut results = Vec::new();
        for split in 0..response.len() {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                let mut request = [0; 512];
                assert!(stream.read(&mut request).await.unwrap() > 0);
                stream.write_all(&response[..split]).await.unwrap();
                tokio::task::yield_now().await;
                stream.write_all(&response[split..]).await.unwrap();
            };
            let ask = async {
                let mut connection = BenchConnection::open(address).await?;
                connection.fetch(&request("GET", "/", "x", &[], b"")).await
            };
            results.push(tokio::join!(serve, ask).1);
        }
        results
    }

    #[tokio::test]
    async fn a_response_may_arrive_in_parts() {
        let responses: [(&[u8], u16, &[u8]); 6] = [
            (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", 200, b"hello"),
            (
                b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nhel\r\n2;x=y\r\nlo\r\n0\r\nt: v\r\n\r\n",
                200,
                b"hello",
            ),
            (b"HTTP/1.1 204 No Content\r\n\r\n", 204, b""),
            (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 500 Oops\r\ncontent-length:0\r\n\r\n", 500, b""),
            (b"HTTP/1.0 200 OK\r\n\r\nhello", 200, b"hello"),
            (b"HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 1\r\n\r\n!", 404, b"!"),
        ];
        for (response, status, body) in responses {
            for result in answered(response).await {
                assert_eq!(
                    result.unwrap(),
                    (status, body.to_vec()),
                    "{}",
                    String::from_utf8_lossy(response)
                );
            }
        }
    }

    #[tokio::test]
    async fn an_invalid_response_is_an_error() {
        for response in [
            &b"SSH-2.0-x\r\n\r\n"[..],
            b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhi",
            b"HTTP/1.1 20",
        ] {
            for result in answered(response).await {
                assert!(result.is_err(), "{}", String::from_utf8_lossy(response));
            }
        }
    }

    #[test]
    fn a_connection_that_will_close_is_not_used_again() {
        let close = |head: &[u8]| parse(head).unwrap().closes_connection;
        assert!(close(
            b"HTTP/1.1 200 OK\r\nConnection: close\r\ncontent-length: 0\r\n\r\n"
        ));
        assert!(close(b"HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n"));
        assert!(!close(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"));
    }

    #[test]
    fn a_post_request_always_has_a_content_length() {
        let text = |method| {
            String::from_utf8(request(method, "/p", "h:1", &[("a", "b")], b"").to_vec()).unwrap()
        };
        assert_eq!(text("GET"), "GET /p HTTP/1.1\r\nhost: h:1\r\na: b\r\n\r\n");
        assert!(text("POST").contains("content-length: 0\r\n"));
    }
}
