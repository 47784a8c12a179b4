//! Forward proxies: servers that pass requests on to the world outside. The environment variables
//! `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` name them, also in lower case. They mean what they
//! mean for Go's HTTP client.
//!
//! No request to this machine goes through a proxy. A request without TLS names its whole URL, so
//! that the proxy can pass it on. For TLS, the proxy opens a tunnel (`CONNECT`), and sees neither
//! the request nor the response.
//!
//! Sources: RFC 9112, section 3.2.2 (the whole URL), and RFC 9110, section 9.3.6 (`CONNECT`).

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use callboard_base::sockets::TcpStream;
use http::Uri;
use http::header::HeaderValue;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::egress;
use super::net::{ByteMeter, ClientStream, DialError, ServerAddress};

/// The largest head of a proxy's response in bytes.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// How long the node itself tries to resolve the name of a server behind a proxy.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// One proxy. The connection to it is plain HTTP.
#[derive(Debug, PartialEq, Eq)]
pub struct ForwardProxy {
    host: String,
    port: u16,
    /// The value of `Proxy-Authorization`.
    pub credentials: Option<HeaderValue>,
}

/// The proxies of the environment.
#[derive(Debug, Default)]
pub struct ForwardProxies {
    http: Option<Arc<ForwardProxy>>,
    https: Option<Arc<ForwardProxy>>,
    no_proxy: Vec<NoProxyEntry>,
}

/// Servers that are called without a proxy: an entry of `NO_PROXY`. With a port, only that port is
/// meant.
#[derive(Debug, PartialEq, Eq)]
enum NoProxyEntry {
    All,
    Network(IpNet, Option<u16>),
    /// This name and its subdomains, or only the subdomains if it has a leading dot.
    Domain(String, Option<u16>),
}

/// A server, and the proxy that leads to it, if there is one.
pub struct ServerRoute {
    /// The server that handles the requests.
    pub address: ServerAddress,
    /// The proxy, or `None` for a direct connection.
    pub proxy: Option<Arc<ForwardProxy>>,
}

impl From<ServerAddress> for ServerRoute {
    fn from(address: ServerAddress) -> Self {
        Self {
            address,
            proxy: None,
        }
    }
}

impl ServerRoute {
    /// Returns the proxy if it needs the whole URL in each request, which is the case without TLS.
    pub fn absolute_form_proxy(&self) -> Option<&ForwardProxy> {
        if self.address.tls.is_some() {
            None
        } else {
            self.proxy.as_deref()
        }
    }

    /// Opens a connection for requests.
    ///
    /// # Errors
    ///
    /// The server or the proxy cannot be reached, the proxy refuses the tunnel, or the TLS
    /// handshake fails.
    pub async fn dial(&self) -> Result<(ClientStream, Arc<ByteMeter>), DialError> {
        match self.absolute_form_proxy() {
            Some(proxy) => Ok(ClientStream::plain(proxy.connect(&self.address).await?)),
            None => self.dial_server().await,
        }
    }

    /// Opens a connection to the server itself. A proxy only passes its bytes on.
    ///
    /// # Errors
    ///
    /// The same as for [`ServerRoute::dial`].
    pub async fn dial_server(&self) -> Result<(ClientStream, Arc<ByteMeter>), DialError> {
        match &self.proxy {
            Some(proxy) => {
                self.address
                    .secure(proxy.tunnel(&self.address).await?)
                    .await
            }
            None => self.address.dial().await,
        }
    }
}

impl ForwardProxy {
    /// Reads `http://user:password@host:port`. Only the host is needed.
    fn parse(text: &str) -> Option<Self> {
        let url = if text.contains("://") {
            text.to_owned()
        } else {
            format!("http://{text}")
        };
        let url: Uri = url.parse().ok()?;
        if url.scheme_str() != Some("http") {
            return None;
        }
        let authority = url.authority()?;

        let credentials = authority.as_str().rsplit_once('@').map(|(user, _)| {
            let colon = if user.contains(':') { "" } else { ":" };
            let user = format!("{}{colon}", percent_decode_str(user).decode_utf8_lossy());
            format!("Basic {}", BASE64_STANDARD.encode(user))
        });
        let mut credentials = credentials.map(HeaderValue::try_from).transpose().ok()?;
        if let Some(value) = &mut credentials {
            value.set_sensitive(true);
        }

        if authority.host().is_empty() {
            return None;
        }
        Some(Self {
            host: authority.host().to_owned(),
            port: authority.port_u16().unwrap_or(80),
            credentials,
        })
    }

    /// Connects to the proxy, after checking that `server` may be called.
    async fn connect(&self, server: &ServerAddress) -> Result<TcpStream, DialError> {
        // If the node cannot resolve the name, the proxy may still be able to. The check is then
        // left to the proxy's own rules.
        if let Ok(Ok(addresses)) = tokio::time::timeout(RESOLVE_TIMEOUT, server.resolve()).await {
            egress::check(&addresses).map_err(|error| DialError::Io(server.authority(), error))?;
        }

        let timeout = server.timeout;
        let address = ServerAddress {
            host: self.host.clone(),
            port: self.port,
            tls: None,
            timeout,
            is_external: false,
        };
        address.connect().await
    }

    /// Opens a connection that the proxy passes on to `server`.
    async fn tunnel(&self, server: &ServerAddress) -> Result<TcpStream, DialError> {
        let mut tcp = self.connect(server).await?;
        let authority = server.authority();
        match tokio::time::timeout(server.timeout, self.request_tunnel(&mut tcp, &authority)).await
        {
            Ok(Ok(())) => Ok(tcp),
            Ok(Err(error)) => Err(DialError::Io(authority, error)),
            Err(_) => Err(DialError::Timeout(authority)),
        }
    }

    /// Sends `CONNECT` to the proxy, and checks its response.
    async fn request_tunnel(&self, tcp: &mut TcpStream, server: &str) -> io::Result<()> {
        let credentials = self
            .credentials
            .as_ref()
            .and_then(|value| value.to_str().ok());
        let credentials = credentials.map_or_else(String::new, |value| {
            format!("Proxy-Authorization: {value}\r\n")
        });
        let request = format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{credentials}\r\n");
        tcp.write_all(request.as_bytes()).await?;

        // This cannot read past the head of a successful response, because the server waits for the
        // client's first bytes.
        let mut response = Vec::new();
        while !response.windows(4).any(|end| end == b"\r\n\r\n") {
            if response.len() > MAX_HEAD_BYTES || tcp.read_buf(&mut response).await? == 0 {
                return Err(io::Error::other("the proxy's answer is not complete"));
            }
        }

        let response = String::from_utf8_lossy(&response);
        let status = response.lines().next().unwrap_or_default();
        if status.split(' ').nth(1) == Some("200") {
            return Ok(());
        }
        Err(io::Error::other(format!("the proxy refuses: {status}")))
    }
}

impl ForwardProxies {
    /// Reads the environment variables, and logs a warning for each invalid proxy.
    pub fn read(env: impl Fn(&str) -> Option<String>) -> Self {
        let variable = |name: &str| {
            let non_empty_var = |name: &str| {
                env(name)
                    .map(|variable| variable.trim().to_owned())
                    .filter(|variable| !variable.is_empty())
            };
            non_empty_var(name).or_else(|| non_empty_var(&name.to_ascii_lowercase()))
        };
        let proxy = |name: &str| {
            let proxy = ForwardProxy::parse(&variable(name)?);
            if proxy.is_none() {
                tracing::warn!("{name} has no effect: it names no proxy as http://host:port");
            }
            proxy.map(Arc::new)
        };

        let no_proxy = variable("NO_PROXY").unwrap_or_default();
        let no_proxy = no_proxy
            .split(',')
            .filter_map(|entry| NoProxyEntry::parse(entry.trim()))
            .collect();
        Self {
            http: proxy("HTTP_PROXY"),
            https: proxy("HTTPS_PROXY"),
            no_proxy,
        }
    }

    /// Selects the route to a server: direct, or through a proxy.
    pub fn route(&self, address: ServerAddress) -> ServerRoute {
        let host = address
            .host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_ascii_lowercase();
        let is_local =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let is_direct = is_local
            || self
                .no_proxy
                .iter()
                .any(|entry| entry.matches(&host, address.port));

        let proxy = if is_direct {
            None
        } else if address.tls.is_some() {
            self.https.clone()
        } else {
            self.http.clone()
        };
        ServerRoute { proxy, address }
    }
}

impl NoProxyEntry {
    fn parse(entry: &str) -> Option<Self> {
        if entry == "*" {
            return Some(Self::All);
        }
        if let Ok(network) = entry.parse() {
            return Some(Self::Network(network, None));
        }

        // An IPv6 address has colons of its own.
        let with_port = entry
            .rsplit_once(':')
            .filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let (host, port) = match with_port {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (entry, None),
        };

        let host = host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Some(Self::Network(ip.into(), port));
        }
        let name = host.strip_prefix('*').unwrap_or(host).to_ascii_lowercase();
        (!name.is_empty()).then_some(Self::Domain(name, port))
    }

    fn matches(&self, host: &str, port: u16) -> bool {
        let ip = host.parse::<IpAddr>().ok();
        let (host_matches, entry_port) = match self {
            Self::All => return true,
            Self::Network(network, entry_port) => {
                (ip.is_some_and(|ip| network.contains(&ip)), entry_port)
            }
            Self::Domain(name, entry_port) => {
                let is_in_domain = host.strip_suffix(name.as_str()).is_some_and(|subdomain| {
                    subdomain.is_empty() || subdomain.ends_with('.') || name.starts_with('.')
                });
                (ip.is_none() && is_in_domain, entry_port)
            }
        };

        host_matches && entry_port.is_none_or(|entry_port| entry_port == port)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    fn server(host: &str, port: u16) -> ServerAddress {
        ServerAddress {
            host: host.to_owned(),
            port,
            tls: None,
            timeout: Duration::from_secs(10),
            is_external: false,
        }
    }

    #[test]
    fn the_variables_say_which_servers_are_behind_a_proxy() {
        let env = |name: &str| match name {
            "http_proxy" => Some("proxy:3128".to_owned()),
            "NO_PROXY" => Some(
                "near.example, .below.example,*.star.example,10.0.0.0/8,[fd00::1],ported:81"
                    .to_owned(),
            ),
            _ => None,
        };
        let proxies = ForwardProxies::read(env);
        for (host, is_direct) in [
            ("far.example", false),
            ("near.example", true),
            ("a.Near.example", true),
            ("notnear.example", false),
            ("below.example", false),
            ("a.below.example", true),
            ("star.example", false),
            ("a.star.example", true),
            ("10.1.2.3", true),
            ("11.1.2.3", false),
            ("[fd00::1]", true),
            ("ported", false),
            ("localhost", true),
            ("127.0.0.2", true),
            ("[::1]", true),
        ] {
            assert_eq!(
                proxies.route(server(host, 80)).proxy.is_none(),
                is_direct,
                "{host}"
            );
        }
        assert!(proxies.route(server("ported", 81)).proxy.is_none());
        let all = ForwardProxies::read(|name| {
            Some(if name == "NO_PROXY" {
                "*".to_owned()
            } else {
                "proxy".to_owned()
            })
        });
        assert!(all.http.is_some() && all.route(server("far.example", 80)).proxy.is_none());
    }

    #[test]
    fn a_proxy_is_a_url_or_only_a_host() {
        let parsed = |text: &str| {
            let ForwardProxy {
                host,
                port,
                credentials,
            } = ForwardProxy::parse(text)?;
            Some((
                host,
                port,
                credentials.map(|value| value.to_str().unwrap().to_owned()),
            ))
        };
        assert_eq!(parsed("proxy"), Some(("proxy".to_owned(), 80, None)));
        let named = Some("Basic bWU6cEB3".to_owned());
        assert_eq!(
            parsed("http://me:p%40w@proxy:3128/"),
            Some(("proxy".to_owned(), 3_128, named))
        );
        for wrong in ["https://proxy", "socks5://proxy:1", "http://", "a b"] {
            assert_eq!(parsed(wrong), None, "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_proxy_opens_a_tunnel_or_says_why_not() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy =
            ForwardProxy::parse(&format!("me:pw@{}", listener.local_addr().unwrap())).unwrap();
        for (response, why) in [
            (
                "HTTP/1.1 200 Connection established\r\nVia: x\r\n\r\n",
                None,
            ),
            (
                "HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno",
                Some("403 Forbidden"),
            ),
            ("HTTP/1.1 200", Some("not complete")),
        ] {
            let responses = async {
                let (mut tcp, _) = listener.accept().await.unwrap();
                let mut asked = Vec::new();
                while !asked.ends_with(b"\r\n\r\n") {
                    assert!(tcp.read_buf(&mut asked).await.unwrap() > 0);
                }
                tcp.write_all(response.as_bytes()).await.unwrap();
                String::from_utf8(asked).unwrap()
            };
            let far = server("far.example", 443);
            let (opened, asked) = tokio::join!(proxy.tunnel(&far), responses);
            let head = "CONNECT far.example:443 HTTP/1.1\r\nHost: far.example:443\r\n";
            assert_eq!(
                asked,
                format!("{head}Proxy-Authorization: Basic bWU6cHc=\r\n\r\n")
            );
            let error = opened
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default();
            assert!(
                why.map_or(error.is_empty(), |why| error.contains(why)),
                "{error}"
            );
        }
    }
}
