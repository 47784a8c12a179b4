//! A small HTTP/1.1 client with which commands reach a node's API, over TCP, TLS or a Unix socket.

use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use callboard_os::discovery::{UNIX_SOCKET_PREFIX, api_authority};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;

use crate::tls;

/// How long opening a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum size of a response body.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The address of a node's HTTP API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiEndpoint {
    /// `host:port`, or `unix:/path`.
    pub authority: String,
    /// Whether the address begins with `https://`.
    pub is_tls: bool,
}

impl ApiEndpoint {
    /// Parses `https://host:port`, `http://host:port`, `host:port`, a bare port, or `unix:/path`.
    ///
    /// # Errors
    ///
    /// The text has none of these forms.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let Some((_, rest)) = text
            .split_once("://")
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
        else {
            return Ok(Self {
                authority: api_authority(text)?,
                is_tls: false,
            });
        };

        let authority = tls::parse_authority(rest)
            .with_context(|| format!("{text}: write https://host:port"))?;
        Ok(Self {
            authority,
            is_tls: true,
        })
    }

    /// Formats the endpoint as a user would write it.
    pub fn url(&self) -> String {
        if self.is_tls {
            return format!("https://{}", self.authority);
        }

        let scheme = if self.authority.starts_with(UNIX_SOCKET_PREFIX) {
            ""
        } else {
            "http://"
        };
        format!("{scheme}{}", self.authority)
    }

    /// Opens a connection for several requests, one after the other. `has_token`: they carry an
    /// operator's or a reader's token.
    ///
    /// # Errors
    ///
    /// The node cannot be reached, TLS fails, or clear text to it is not allowed.
    pub async fn connect(&self, has_token: bool) -> anyhow::Result<ApiConnection> {
        if !self.is_tls
            && let Some(path) = self.authority.strip_prefix(UNIX_SOCKET_PREFIX)
        {
            let stream = self.connect_with_timeout(UnixStream::connect(path)).await?;
            return ApiConnection::handshake("localhost", stream).await;
        }

        let stream = self
            .connect_with_timeout(TcpStream::connect(&self.authority))
            .await?;
        if self.is_tls {
            let stream = tls::handshake(&self.authority, stream)
                .await
                .with_context(|| self.url())?;
            return ApiConnection::handshake(&self.authority, stream).await;
        }

        tls::check_clear_text(&stream, has_token).with_context(|| self.url())?;
        ApiConnection::handshake(&self.authority, stream).await
    }

    async fn connect_with_timeout<S>(
        &self,
        connect: impl Future<Output = std::io::Result<S>>,
    ) -> anyhow::Result<S> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
        let connected = connected.unwrap_or_else(|_| Err(std::io::Error::other("no answer")));
        connected.with_context(|| format!("cannot reach {}; does a node run there?", self.url()))
    }

    /// Sends one request and reads the response.
    ///
    /// # Errors
    ///
    /// The request is not valid HTTP, the connection fails, or the response has over 256 MiB.
    pub async fn fetch(&self, request: ApiRequest) -> anyhow::Result<ApiResponse> {
        let mut names = request.headers.iter().map(|(name, _)| name);
        let has_token = names.any(|name| name.eq_ignore_ascii_case("authorization"));
        self.connect(has_token).await?.fetch(request).await
    }
}

/// A connection to an HTTP API. It ends when this is dropped.
#[derive(Debug)]
pub struct ApiConnection {
    authority: String,
    sender: SendRequest<Full<Bytes>>,
    #[expect(dead_code, reason = "it ends the connection when it is dropped")]
    driver: JoinSet<()>,
}

impl ApiConnection {
    async fn handshake<S>(host: &str, stream: S) -> anyhow::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;

        let mut driver = JoinSet::new();
        // If the connection fails, the request that uses it gets the error.
        driver.spawn(async move { drop(connection.await) });
        Ok(Self {
            authority: host.to_owned(),
            sender,
            driver,
        })
    }

    async fn send(&mut self, request: ApiRequest) -> anyhow::Result<http::Response<Incoming>> {
        let mut builder = http::Request::builder()
            .method(request.method.as_str())
            .uri(&request.path)
            .header(http::header::HOST, &self.authority)
            .header(
                http::header::USER_AGENT,
                concat!("callboard/", env!("CARGO_PKG_VERSION")),
            );
        for (name, value) in &request.headers {
            builder = builder.header(name, value.as_bytes());
        }
        let request = builder
            .body(Full::new(request.body))
            .context("not a valid HTTP request")?;

        let closed = || format!("{} closed the connection", self.authority);
        self.sender.send_request(request).await.with_context(closed)
    }

    /// Sends one request and reads the response.
    ///
    /// # Errors
    ///
    /// The request is not valid HTTP, the connection fails, or the response has over 256 MiB.
    pub async fn fetch(&mut self, request: ApiRequest) -> anyhow::Result<ApiResponse> {
        let mut response = self.send(request).await?;
        let status = response.status();
        let body = http_body_util::Limited::new(response.body_mut(), MAX_RESPONSE_BYTES)
            .collect()
            .await;
        let body = body
            .map_err(|error| anyhow::anyhow!("the answer broke off: {error}"))?
            .to_bytes();
        Ok(ApiResponse { status, body })
    }
}

/// An HTTP request with its whole body.
#[derive(Debug, Clone, Default)]
pub struct ApiRequest {
    /// The HTTP method, such as `GET`.
    pub method: String,
    /// Path and query.
    pub path: String,
    /// The header names and values. `host` and `user-agent` are added when the request is sent.
    pub headers: Vec<(String, String)>,
    /// The body, which may be empty.
    pub body: Bytes,
}

impl ApiRequest {
    /// Creates a `GET` request for this path and query.
    pub fn get(path: impl Into<String>) -> Self {
        Self {
            method: "GET".into(),
            path: path.into(),
            ..Self::default()
        }
    }

    /// Adds the `dapr-api-token` header if there is a token.
    #[must_use]
    pub fn with_api_token(mut self, token: Option<&str>) -> Self {
        if let Some(token) = token {
            self.headers
                .push(("dapr-api-token".to_owned(), token.to_owned()));
        }
        self
    }

    /// Adds Basic authorization with the operator token, if any, and the user's name for the node's
    /// log.
    #[must_use]
    pub fn with_operator_token(mut self, token: Option<&str>) -> Self {
        let user = std::env::var("USER")
            .unwrap_or_else(|_| format!("uid-{}", rustix::process::getuid().as_raw()));
        let credentials = BASE64_STANDARD.encode(format!("{user}:{}", token.unwrap_or_default()));
        self.headers
            .push(("authorization".to_owned(), format!("Basic {credentials}")));
        self
    }
}

/// An HTTP response with its whole body.
#[derive(Debug, Clone)]
pub struct ApiResponse {
    /// The status code, which may indicate an error.
    pub status: http::StatusCode,
    /// The body, which may be empty.
    pub body: Bytes,
}

impl ApiResponse {
    /// Returns the body as text. Bytes that are not UTF-8 are replaced.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}
