//! One connection type for HTTP/1.1, gRPC and the protocol of NATS, so that the same load generator
//! can send all three.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;

use crate::{grpc, http, nats};

/// A request that is built once and sent many times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PreparedRequest {
    /// The bytes of the request.
    Http(Bytes),
    Grpc(grpc::GrpcCall),
    Nats(nats::NatsCall),
}

impl From<Bytes> for PreparedRequest {
    fn from(bytes: Bytes) -> Self {
        Self::Http(bytes)
    }
}

/// A connection that sends one request at a time, all of one protocol.
#[derive(Debug)]
pub enum WireConnection {
    Http(http::BenchConnection),
    Grpc(grpc::GrpcConnection),
    Nats(nats::NatsConnection),
}

impl WireConnection {
    /// Opens a connection for requests of the same protocol as `request`.
    pub async fn open(address: SocketAddr, request: &PreparedRequest) -> io::Result<Self> {
        Ok(match request {
            PreparedRequest::Http(_) => Self::Http(http::BenchConnection::open(address).await?),
            PreparedRequest::Grpc(_) => Self::Grpc(grpc::GrpcConnection::open(address).await?),
            PreparedRequest::Nats(_) => Self::Nats(nats::NatsConnection::open(address).await?),
        })
    }

    /// Whether another request can be sent.
    pub fn is_usable(&self) -> bool {
        match self {
            Self::Http(connection) => connection.is_usable(),
            Self::Grpc(connection) => connection.is_usable(),
            Self::Nats(connection) => connection.is_usable(),
        }
    }

    /// Sends the request, reads the whole response and returns its status. A gRPC status OK is
    /// returned as 200.
    pub async fn exchange(&mut self, request: &PreparedRequest) -> io::Result<u16> {
        match (self, request) {
            (Self::Http(connection), PreparedRequest::Http(bytes)) => {
                connection.exchange(bytes).await
            }
            (Self::Grpc(connection), PreparedRequest::Grpc(call)) => {
                connection.exchange(call).await
            }
            (Self::Nats(connection), PreparedRequest::Nats(call)) => {
                connection.exchange(call).await
            }
            (Self::Http(_) | Self::Grpc(_) | Self::Nats(_), _) => {
                Err(io::Error::from(io::ErrorKind::InvalidInput))
            }
        }
    }
}
