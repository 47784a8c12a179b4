//! How a node reaches and probes its app.

use std::net::IpAddr;
use std::time::Duration;

use crate::ports::loopback;
use crate::readiness;

/// The app this node is the sidecar of.
#[derive(Debug, Clone)]
pub struct AppConfig {
    /// `--app-port`.
    pub port: u16,
    /// `--app-channel-address`, default 127.0.0.1.
    pub address: String,
    /// `--app-protocol`, default `http`.
    pub protocol: AppProtocol,
    /// `--app-max-concurrency`. `None` if it is not positive.
    pub max_concurrency: Option<usize>,
    /// `--enable-app-health-check`.
    pub health: Option<HealthCheck>,
    /// `--app-readiness-probes` or `--app-readiness-of-pod`. `None`: the app is always ready.
    pub readiness: Option<readiness::AppReadiness>,
    /// Whether the node fetches `/dapr/config`. Off with `--disable-init-endpoints config`.
    pub read_config: bool,
    /// Whether the node fetches the app's subscriptions. Off with
    /// `--disable-init-endpoints subscribe`.
    pub read_subscriptions: bool,
}

impl AppConfig {
    /// The app's address, if it is on the loopback interface. `localhost` counts as 127.0.0.1.
    pub fn loopback_address(&self) -> Option<std::net::SocketAddr> {
        let ip: IpAddr = if self.address == "localhost" {
            loopback()[0]
        } else {
            self.address.parse().ok()?
        };
        ip.is_loopback().then_some((ip, self.port).into())
    }

    /// Returns the default settings for an HTTP app on the loopback address.
    pub fn new(port: u16) -> Self {
        Self {
            port,
            address: "127.0.0.1".to_owned(),
            protocol: AppProtocol::Http,
            max_concurrency: None,
            health: None,
            readiness: None,
            read_config: true,
            read_subscriptions: true,
        }
    }
}

/// How the node calls its app. With TLS, the app's certificate is not verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppProtocol {
    /// HTTP/1.1.
    Http,
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 without TLS.
    H2c,
    /// Dapr's service `AppCallback`.
    Grpc,
    /// `AppCallback` over TLS.
    Grpcs,
}

impl AppProtocol {
    /// The value of `--app-protocol`, which the app also gets in `APP_PROTOCOL`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::H2c => "h2c",
            Self::Grpc => "grpc",
            Self::Grpcs => "grpcs",
        }
    }

    /// Whether the app uses gRPC. The node does not ask such an app for its actor types: the app
    /// sends them over a stream.
    pub const fn is_grpc(self) -> bool {
        match self {
            Self::Http | Self::Https | Self::H2c => false,
            Self::Grpc | Self::Grpcs => true,
        }
    }
}

/// How the node probes its app. See Dapr's page "App health checks".
#[derive(Debug, Clone)]
pub struct HealthCheck {
    /// `--app-health-check-path`, default `/healthz`. Not used over gRPC.
    pub path: String,
    /// `--app-health-probe-interval`, default 5 s.
    pub interval: Duration,
    /// `--app-health-probe-timeout`, default 500 ms.
    pub timeout: Duration,
    /// `--app-health-threshold`: after so many failures in a row the app is unhealthy. Default 3.
    pub threshold: u32,
}

impl Default for HealthCheck {
    fn default() -> Self {
        Self {
            path: "/healthz".to_owned(),
            interval: Duration::from_secs(5),
            timeout: Duration::from_millis(500),
            threshold: 3,
        }
    }
}
