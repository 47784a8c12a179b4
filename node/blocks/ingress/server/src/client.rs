//! The connection pools for the calls of API proxies to servers outside the cluster. Each server
//! has its own pool, so a slow server does not delay others.
//!
//! An untrusted host (one that a client may have chosen) is resolved and checked by `egress` first,
//! and its pool is pinned to that address. No call may name the address of a cloud's metadata
//! service.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::descriptors::TO_TARGETS;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_http::client::egress::is_cloud_metadata;
use callboard_http::client::http1::{Http1Pool, PoolLimits};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls;
use callboard_ingress_core::outside::{CallDestination, CallError, OutboundCall, TlsChoice};
use callboard_ingress_core::target::TargetUrl;
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::ServerName;

use super::egress;
use super::environment::LoadedEnvironment;

/// How long an idle connection is kept.
///
/// Many servers close a connection that was idle for 5 seconds. A request that is just being sent
/// would be lost, so the node closes first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const LIMITS: PoolLimits = PoolLimits {
    max_connections: 2_048,
    max_idle: 128,
    idle_timeout: IDLE_TIMEOUT,
    max_head_bytes: 64 << 10,
};
/// The maximum number of calls that wait for a connection to one server. Each waits no longer than
/// its connect timeout.
const MAX_WAITING: usize = 512;
/// The maximum number of connection pools. Unused ones are dropped to make space.
const MAX_POOLS: usize = 4_096;
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The key of a connection pool. Calls with equal keys share connections.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ServerKey {
    is_tls: bool,
    host: String,
    port: u16,
    /// The checked address of a host that came from a variable.
    pinned: Option<IpAddr>,
    tls: Option<Box<TlsChoice>>,
    connect_timeout: Duration,
    /// Identifies the environment with the keys: its address in memory. The pool keeps the
    /// environment alive.
    environment: usize,
}

#[derive(Clone)]
struct ServerPool {
    pool: Arc<Http1Pool>,
    _environment: Arc<LoadedEnvironment>,
}

/// The connection pools for external servers.
#[derive(Default)]
pub struct OutboundClient {
    pools: Arc<Mutex<HashMap<ServerKey, ServerPool>>>,
}

/// The connections to a server, and its name in requests.
pub struct OutboundServer {
    pub pool: Arc<Http1Pool>,
    /// `host:port`, without a default port.
    pub authority: String,
}

impl OutboundClient {
    /// Starts the client, with a task that closes idle connections.
    pub fn start(tasks: &Tasks) -> Self {
        let client = Self::default();
        let pools = client.pools.clone();
        let stopping = tasks.clone();
        tasks.spawn(TaskKind::Service, "ingress-connections", async move {
            loop {
                tokio::select! {
                    biased;
                    () = stopping.stopping() => return,
                    () = tokio::time::sleep(SWEEP_INTERVAL) => {}
                }
                pools.lock().retain(|_, entry| {
                    entry.pool.sweep();
                    !entry.pool.is_empty()
                });
            }
        });
        client
    }

    /// Returns the connection pool for the call's server.
    ///
    /// # Errors
    ///
    /// The address may not be called, or its keys are unknown.
    pub async fn server(
        &self,
        call: &OutboundCall,
        environment: &Arc<LoadedEnvironment>,
    ) -> Result<OutboundServer, CallError> {
        let CallDestination::Http {
            is_tls,
            host,
            port,
            tls,
        } = &call.destination
        else {
            return Err(CallError::Refused("this is no server".to_owned()));
        };

        let timeout = call.connect_timeout;
        let default_port = if *is_tls { 443 } else { 80 };
        let url_host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.clone()
        };
        let authority = if *port == default_port {
            url_host
        } else {
            format!("{url_host}:{port}")
        };

        let (is_tls, host, port, is_trusted) = match environment.replacement(host, *port) {
            Some(url) => {
                let (is_tls, host, port) = parse_replacement(url)?;
                (is_tls, host, port, true)
            }
            None => (*is_tls, host.clone(), *port, call.is_trusted),
        };
        let pinned = match is_trusted {
            true if host.parse().is_ok_and(is_cloud_metadata) => {
                return Err(forbidden_address(&host));
            }
            true => None,
            false => Some(resolve_permitted_address(&host, port, environment, timeout).await?),
        };

        let tls = if is_tls { tls.clone() } else { None };
        let environment_address = Arc::as_ptr(environment) as usize;
        let key = ServerKey {
            is_tls,
            host,
            port,
            pinned,
            tls,
            connect_timeout: timeout,
            environment: environment_address,
        };
        let pool = self.get_or_create_pool(key, environment)?;
        Ok(OutboundServer { pool, authority })
    }

    fn get_or_create_pool(
        &self,
        key: ServerKey,
        environment: &Arc<LoadedEnvironment>,
    ) -> Result<Arc<Http1Pool>, CallError> {
        let mut pools = self.pools.lock();
        if let Some(entry) = pools.get(&key) {
            return Ok(entry.pool.clone());
        }

        let choice = key.tls.as_deref().cloned().unwrap_or_default();
        let tls = if key.is_tls {
            Some(tls_target(&choice, &key.host, environment).map_err(CallError::Refused)?)
        } else {
            None
        };
        let host = key
            .pinned
            .map_or_else(|| key.host.clone(), |address| address.to_string());

        if pools.len() >= MAX_POOLS {
            // Calls in progress keep their connections.
            pools.retain(|_, entry| !entry.pool.is_unused());
            if pools.len() >= MAX_POOLS {
                return Err(CallError::Refused(
                    "too many servers are called at a time".to_owned(),
                ));
            }
        }

        let (port, timeout) = (key.port, key.connect_timeout);
        let address = ServerAddress {
            host,
            port,
            tls,
            timeout,
            is_external: true,
        };
        let pool = Http1Pool::with_queue(address, LIMITS, MAX_WAITING, timeout)
            .with_shared_limit(&TO_TARGETS);
        pools.insert(
            key,
            ServerPool {
                pool: pool.clone(),
                _environment: environment.clone(),
            },
        );
        Ok(pool)
    }
}

fn forbidden_address(host: &str) -> CallError {
    CallError::Refused(format!("the address of {host} may not be called"))
}

/// Parses the URL that the environment substitutes for a server into `(is_tls, host, port)`.
pub fn parse_replacement(url: &str) -> Result<(bool, String, u16), CallError> {
    let is_trusted = true;
    match TargetUrl::parse(url, is_trusted, None).map(|url| url.destination) {
        Ok(CallDestination::Http {
            is_tls, host, port, ..
        }) => Ok((is_tls, host, port)),
        Ok(_) | Err(_) => Err(CallError::Refused(format!(
            "{url} in the environment is no server"
        ))),
    }
}

/// Resolves an untrusted host, and returns its first address if all its addresses may be called.
async fn resolve_permitted_address(
    host: &str,
    port: u16,
    environment: &LoadedEnvironment,
    timeout: Duration,
) -> Result<IpAddr, CallError> {
    let resolved = tokio::time::timeout(timeout, tokio::net::lookup_host((host, port))).await;
    let resolved =
        resolved.map_err(|_| CallError::Unreachable(format!("{host} was not resolved in time")))?;
    let addresses: Vec<IpAddr> = resolved
        .map_err(|error| CallError::Unreachable(error.to_string()))?
        .map(|address| address.ip())
        .collect();

    let rules = &environment.settings.allowed_private_hosts;
    let choices = &environment.settings.choices;
    let is_permitted = |address: &IpAddr| {
        let is_public_or_allowed = choices.allows_private_hosts
            || !egress::is_private(*address)
            || egress::is_allowed(rules, host, port, *address);
        is_public_or_allowed && !is_cloud_metadata(*address)
    };

    // One forbidden address is enough to refuse the host: the next look-up may return only this
    // one.
    match addresses.first() {
        Some(address) if addresses.iter().all(is_permitted) => Ok(*address),
        Some(_) | None => Err(forbidden_address(host)),
    }
}

/// Builds the TLS configuration and the server name for a call to `host`.
///
/// # Errors
///
/// The environment has no such keys, or they are not valid.
pub(crate) fn tls_target(
    choice: &TlsChoice,
    host: &str,
    environment: &LoadedEnvironment,
) -> Result<TlsTarget, String> {
    let trust_store = if choice.ignores_errors {
        None
    } else {
        choice.trust_store.clone()
    };
    let keys = environment.tls(&TlsChoice {
        trust_store,
        ..choice.clone()
    })?;

    let config = tls::endpoint_without_suites(&keys, &choice.excluded.numbers())
        .map_err(|error| error.to_string())?;
    let config = if choice.ignores_errors {
        tls::without_verification(&config)
    } else {
        config
    };

    let name = choice.expected_name.as_deref().unwrap_or(host).to_owned();
    let name =
        ServerName::try_from(name.clone()).map_err(|_| format!("{name} is no name of a server"))?;
    Ok(TlsTarget { config, name })
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use callboard_http::body::Body;
    use callboard_http::client::http1::{ALWAYS_OPEN, SendError};
    use http::Request;
    use tokio::net::TcpListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn few_calls_wait_for_a_server_that_hangs_and_not_for_long() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let (host, port) = (
            "127.0.0.1".to_owned(),
            listener.local_addr().unwrap().port(),
        );
        let address = ServerAddress {
            host,
            port,
            tls: None,
            timeout: TIMEOUT,
            is_external: false,
        };
        let one = PoolLimits {
            max_connections: 1,
            ..LIMITS
        };
        let pool = Http1Pool::with_queue(address, one, 1, Duration::from_millis(50));
        let send = || Box::pin(pool.send(Request::new(Body::empty()), ALWAYS_OPEN));
        let (mut running, mut waiting) = (send(), send());
        assert!(
            futures_util::poll!(&mut running).is_pending()
                && futures_util::poll!(&mut waiting).is_pending()
        );
        let refused = futures_util::poll!(send());
        assert!(
            matches!(refused, Poll::Ready(Err(SendError::Busy(_)))),
            "it does not wait"
        );
        assert!(
            matches!(waiting.await, Err(SendError::Busy(_))),
            "the first call goes on"
        );
        drop(running);
        assert!(pool.is_unused());
    }

    /// Another look-up of the name could return a different address.
    #[tokio::test]
    async fn a_call_goes_to_the_address_that_was_checked() {
        let checked = IpAddr::from([127, 0, 0, 2]);
        let listener = TcpListener::bind((checked, 0)).await.unwrap();
        let key = ServerKey {
            is_tls: false,
            host: "never-resolves.invalid".to_owned(),
            port: listener.local_addr().unwrap().port(),
            pinned: Some(checked),
            tls: None,
            connect_timeout: TIMEOUT,
            environment: 0,
        };
        let client = OutboundClient::start(&Tasks::new());
        let pool = client.get_or_create_pool(key, &Arc::default()).unwrap();
        let sending = pool.send(Request::new(Body::empty()), ALWAYS_OPEN);
        tokio::select! {
            ended = sending => panic!("the call has ended before it was answered: {}", ended.is_ok()),
            connected = tokio::time::timeout(TIMEOUT, listener.accept()) => drop(connected.expect("in time").unwrap()),
        }
    }
}
