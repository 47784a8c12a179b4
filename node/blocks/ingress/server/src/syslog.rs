//! Delivers the lines of the `MessageLogging` policy to syslog servers.
//!
//! Each syslog server has a queue, and a task that ends when it is idle. No request waits for a
//! server: if the queue is full or the server fails, lines are dropped and counted.
//! `outside/message_log.rs` queues the lines, spawns the tasks and counts the losses.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use callboard_base::sockets::{BoundUdp, UdpSocket};
use callboard_http::client::egress;
use callboard_http::client::net::ServerAddress;
use callboard_ingress_core::outside::message_log::{SyslogServer, SyslogTransport};
use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::client;
use super::environment::LoadedEnvironment;

/// The time limit for a connection, and for one line.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which an idle connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// The queue of lines for each syslog server, and the counters of lost lines.
pub struct SyslogQueues {
    pub queues: Mutex<HashMap<SyslogServer, mpsc::Sender<String>>>,
    pub dropped: IntCounter,
    pub failed: IntCounter,
}

impl SyslogQueues {
    pub fn new(failures: &IntCounterVec) -> Self {
        let [dropped, failed] =
            ["left-out", "failed"].map(|reason| failures.with_label_values(&["syslog", reason]));
        Self {
            queues: Mutex::default(),
            dropped,
            failed,
        }
    }
}

/// Sends queued lines to `server` until the queue is idle.
pub(super) async fn deliver(
    server: &SyslogServer,
    environment: &LoadedEnvironment,
    lines: &mut mpsc::Receiver<String>,
) -> io::Result<()> {
    let mut connection = timeout(IO_TIMEOUT, SyslogConnection::open(server, environment)).await??;
    loop {
        let next = timeout(IDLE_TIMEOUT, lines.recv()).await;
        match next {
            Ok(Some(line)) => timeout(IO_TIMEOUT, connection.send(line)).await??,
            Ok(None) => return Ok(()),
            // Close the queue instead of returning, so that a line that has just arrived is still
            // delivered.
            Err(_) => lines.close(),
        }
    }
}

enum SyslogConnection {
    Datagrams(UdpSocket, SocketAddr),
    Stream(Box<dyn AsyncWrite + Send + Unpin>),
}

impl SyslogConnection {
    async fn open(server: &SyslogServer, environment: &LoadedEnvironment) -> io::Result<Self> {
        // The environment's `hosts` setting may redirect this server to another address.
        let (host, port) = match environment.replacement(&server.host, server.port) {
            Some(url) => client::parse_replacement(url)
                .map(|(_, host, port)| (host, port))
                .map_err(io::Error::other)?,
            None => (server.host.clone(), server.port),
        };
        let tls = match &server.transport {
            SyslogTransport::Udp => return Self::open_udp(&host, port).await,
            SyslogTransport::Tcp => None,
            SyslogTransport::Tls(keys) => {
                Some(client::tls_target(keys, &host, environment).map_err(io::Error::other)?)
            }
        };

        // `connect` only opens the TCP connection. The TLS handshake, if any, follows below.
        let address = ServerAddress {
            host,
            port,
            tls: None,
            timeout: IO_TIMEOUT,
            is_external: true,
        };
        let stream = address.connect().await.map_err(io::Error::other)?;

        let Some(tls) = tls else {
            return Ok(Self::Stream(Box::new(stream)));
        };
        let secured = TlsConnector::from(tls.config)
            .connect(tls.name, stream)
            .await?;
        Ok(Self::Stream(Box::new(secured)))
    }

    async fn open_udp(host: &str, port: u16) -> io::Result<Self> {
        let addresses: Vec<SocketAddr> = tokio::net::lookup_host((host, port)).await?.collect();
        egress::check(&addresses)?;

        // UDP does not show on which of its addresses a server listens, and IPv4 is the better
        // guess.
        let destination = *addresses
            .iter()
            .find(|address| address.is_ipv4())
            .or(addresses.first())
            .ok_or(io::ErrorKind::NotFound)?;

        let local_ip = if destination.is_ipv4() {
            IpAddr::from(Ipv4Addr::UNSPECIFIED)
        } else {
            IpAddr::from(Ipv6Addr::UNSPECIFIED)
        };
        Ok(Self::Datagrams(
            BoundUdp::bind(SocketAddr::new(local_ip, 0))?.start()?,
            destination,
        ))
    }

    async fn send(&mut self, mut line: String) -> io::Result<()> {
        match self {
            Self::Datagrams(socket, destination) => socket
                .send_to(line.as_bytes(), *destination)
                .await
                .map(|_| ()),
            Self::Stream(stream) => {
                line.push('\n');
                stream.write_all(line.as_bytes()).await?;
                stream.flush().await
            }
        }
    }
}
