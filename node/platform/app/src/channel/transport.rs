//! Connections to the app, over HTTP/1, HTTP/2 or gRPC.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::descriptors;
use callboard_base::tasks::Tasks;
use callboard_config::{AppConfig, AppProtocol};
use callboard_http::body::Body;
use callboard_http::client::http1::{SendError, WriteGate};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::{http1, http2, tls};
use http::{Request, Response};
use tokio_rustls::rustls::pki_types::ServerName;

use super::response::AppResponse;
use crate::ChannelLimits;

/// How long to wait for a new connection to the app.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection to the app may be idle. The servers of the SDKs close idle connections
/// after 5 s, so the node does it earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// The connection pool to the app, by protocol.
pub enum AppTransport {
    Http1(Arc<http1::Http1Pool>),
    Http2(Arc<http2::Http2Pool>),
    Grpc(Arc<http2::Http2Pool>),
}

impl AppTransport {
    /// Creates the transport for an app. If the app cannot be called, logs the reason and returns
    /// `None`.
    pub fn for_app(app: &AppConfig, tasks: &Tasks, limits: ChannelLimits) -> Option<Self> {
        let address = |tls| ServerAddress {
            host: app.address.clone(),
            port: app.port,
            tls,
            timeout: DIAL_TIMEOUT,
            is_external: false,
        };
        let budget = descriptors::budget();
        let pool = http1::PoolLimits {
            // The app's slots and the limit on streams are the real limits.
            max_connections: budget.to_app + budget.spare,
            // Keeping all connections for a few seconds costs less than opening them again for the
            // next burst.
            max_idle: budget.to_app,
            idle_timeout: IDLE_TIMEOUT,
            max_head_bytes: limits.head,
        };

        match app.protocol {
            AppProtocol::Http => Some(AppTransport::Http1(http1::Http1Pool::new(
                address(None),
                pool,
            ))),
            AppProtocol::Https => {
                let tls = TlsTarget {
                    config: tls::unverified(),
                    name: server_name(app)?,
                };
                Some(AppTransport::Http1(http1::Http1Pool::new(
                    address(Some(tls)),
                    pool,
                )))
            }
            AppProtocol::H2c => {
                http2_pool(app, address(None), IDLE_TIMEOUT, tasks, limits).map(AppTransport::Http2)
            }
            // gRPC servers announce it before they close an idle connection, so the node need not
            // close it earlier.
            AppProtocol::Grpc => {
                http2_pool(app, address(None), Duration::MAX, tasks, limits).map(AppTransport::Grpc)
            }
            AppProtocol::Grpcs => {
                let tls = TlsTarget {
                    config: tls::unverified_http2(),
                    name: server_name(app)?,
                };
                http2_pool(app, address(Some(tls)), Duration::MAX, tasks, limits)
                    .map(AppTransport::Grpc)
            }
        }
    }

    pub fn address(&self) -> &ServerAddress {
        match self {
            AppTransport::Http1(pool) => pool.address(),
            AppTransport::Http2(pool) | AppTransport::Grpc(pool) => pool.address(),
        }
    }

    /// Opens a connection unless there is one. Sends no request.
    pub async fn ensure_connected(&self) -> Result<(), SendError> {
        match self {
            AppTransport::Http1(pool) => pool.ensure_connected().await,
            AppTransport::Http2(pool) | AppTransport::Grpc(pool) => pool.ensure_connected().await,
        }
    }

    pub async fn send(
        &self,
        request: Request<Body>,
        gate: WriteGate<'_>,
    ) -> Result<Response<AppResponse>, SendError> {
        Ok(match self {
            AppTransport::Http1(pool) => pool.send(request, gate).await?.map(AppResponse::Http1),
            // Boxed, so that the future of a call over HTTP/1 stays small.
            AppTransport::Http2(pool) | AppTransport::Grpc(pool) => {
                Box::pin(pool.send(request, gate))
                    .await?
                    .map(AppResponse::Http2)
            }
        })
    }

    /// Closes connections that have been idle for too long.
    pub fn close_idle_connections(&self) {
        match self {
            AppTransport::Http1(pool) => pool.sweep(),
            AppTransport::Http2(pool) | AppTransport::Grpc(pool) => pool.sweep(),
        }
    }
}

fn server_name(app: &AppConfig) -> Option<ServerName<'static>> {
    let name = ServerName::try_from(app.address.clone());
    name.inspect_err(|_| {
        tracing::error!(
            address = app.address,
            "the app's address is not a host name; the app is not called"
        )
    })
    .ok()
}

fn http2_pool(
    app: &AppConfig,
    address: ServerAddress,
    idle_timeout: Duration,
    tasks: &Tasks,
    limits: ChannelLimits,
) -> Option<Arc<http2::Http2Pool>> {
    let pool = http2::Http2Pool::new(address, limits.metadata, idle_timeout, tasks.clone());
    pool.inspect_err(|error| {
        tracing::error!(
            address = app.address,
            %error,
            "the app's address is malformed; the app is not called"
        );
    })
    .ok()
}
