//! A plain reverse proxy on hyper, in a process of its own. Its CPU time per request is the
//! unit of cost in the summary table.
//!
//! It uses the same libraries and allocator as a node, and does the minimum that a sidecar must do:
//! it forwards each request to the app over a keep-alive HTTP/1 connection.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use clap::Parser;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};

/// The first argument that makes the program run this proxy.
pub const SUBCOMMAND: &str = "plain-proxy";

/// The reverse proxy that `callboard bench` compares a node with.
#[derive(Debug, Clone, Copy, Parser)]
#[command(name = SUBCOMMAND)]
pub struct PlainProxyArgs {
    /// Address to listen on
    listen: SocketAddr,
    /// Address of the app
    backend: SocketAddr,
}

/// Runs the proxy until the process ends.
///
/// # Errors
///
/// The proxy cannot listen on its address.
pub fn run(args: PlainProxyArgs) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(serve(args))
}

async fn serve(PlainProxyArgs { listen, backend }: PlainProxyArgs) -> anyhow::Result<()> {
    let listener = TcpListener::bind(listen)
        .await
        .with_context(|| format!("cannot listen on {listen}"))?;
    let pool = Arc::new(PlainProxyPool {
        backend,
        idle: Mutex::default(),
    });

    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;

        let pool = Arc::clone(&pool);
        let service = service_fn(move |request| Arc::clone(&pool).forward(request));
        // An error closes the connection, and the client reports it.
        tokio::spawn(
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service),
        );
    }
}

/// A pool of connections to the app. It grows to the peak number of concurrent requests.
struct PlainProxyPool {
    backend: SocketAddr,
    idle: Mutex<Vec<SendRequest<Incoming>>>,
}

impl PlainProxyPool {
    async fn forward(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> anyhow::Result<Response<Full<Bytes>>> {
        let idle_sender = self.idle.lock().pop();
        let mut sender = match idle_sender {
            Some(sender) => sender,
            None => self.connect().await?,
        };

        sender.ready().await?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();

        self.idle.lock().push(sender);
        Ok(Response::from_parts(head, Full::new(body)))
    }

    async fn connect(&self) -> anyhow::Result<SendRequest<Incoming>> {
        let stream = TcpStream::connect(self.backend).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}
