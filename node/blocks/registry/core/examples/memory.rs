//! Serves the registry from memory, to try requests without a cluster and without websockets. Run
//! it with
//! `cargo run -p callboard-registry-core --example memory --features testing -- 127.0.0.1:30100`
//!
//! `SC_INIT_ROOT_PASSWORD` turns accounts on; `QUOTA_SERVICE`, `QUOTA_INSTANCE`, `QUOTA_SCHEMA` and
//! `QUOTA_TAG` are limits.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{SystemTime, UNIX_EPOCH};

use callboard_registry_core::RegistryRequest;
use callboard_registry_core::accounts::guard::client_address;
use callboard_registry_core::memory::MemoryRegistry;
use callboard_registry_core::v4::center::{RegistryNode, self_registration};
use http::header::{HeaderMap, HeaderName, HeaderValue};

fn main() -> std::io::Result<()> {
    let address = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "127.0.0.1:30100".to_owned());
    let listener = TcpListener::bind(address)?;
    eprintln!("listening on {}", listener.local_addr()?);

    let mut registry = with_settings(MemoryRegistry::default());
    let url = format!("http://{}", listener.local_addr()?);
    registry.settings.cluster.registry_url = url.clone();
    registry.settings.cluster.kie_url = url;
    registry.settings.version = env!("CARGO_PKG_VERSION").to_owned();
    let node = RegistryNode {
        instance_id: "memory".to_owned(),
        host_name: "localhost".to_owned(),
        endpoints: vec![format!("rest://{}/", listener.local_addr()?)],
        version: registry.settings.version.clone(),
    };

    for (seed, stream) in listener.incoming().enumerate() {
        registry.run(&self_registration(&node, now()));
        if let Err(error) = serve_connection(stream?, &mut registry, seed as u64) {
            eprintln!("{error}");
        }
    }
    Ok(())
}

/// Applies the quotas and the root password from environment variables.
fn with_settings(mut registry: MemoryRegistry) -> MemoryRegistry {
    let quotas = &mut registry.settings.quotas;
    let variables = [
        ("QUOTA_SERVICE", &mut quotas.services),
        ("QUOTA_INSTANCE", &mut quotas.instances),
        ("QUOTA_SCHEMA", &mut quotas.schemas),
        ("QUOTA_TAG", &mut quotas.tags),
    ];
    for (name, quota) in variables {
        if let Ok(value) = std::env::var(name) {
            *quota = value
                .parse()
                .unwrap_or_else(|_| panic!("{name} is not a number"));
        }
    }

    match std::env::var("SC_INIT_ROOT_PASSWORD") {
        Ok(password) => registry.with_root(&password, now()),
        Err(_) => registry,
    }
}

/// Returns the current time in seconds since the Unix epoch.
#[allow(clippy::disallowed_methods)] // this program has no clock of a node
fn now() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs() as i64)
}

/// Reads one HTTP/1.1 request from `stream`, runs it, and writes the response.
fn serve_connection(
    mut stream: TcpStream,
    registry: &mut MemoryRegistry,
    seed: u64,
) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let mut parts = line.split_whitespace();
    let method = parts.next().unwrap_or("GET").to_owned();
    let uri = parts.next().unwrap_or("/").to_owned();

    let mut headers = HeaderMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim().split_once(':') else {
            break;
        };
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(std::io::Error::other)?;
        headers.insert(
            name,
            HeaderValue::from_str(value.trim()).map_err(std::io::Error::other)?,
        );
    }

    let length = headers
        .get("content-length")
        .and_then(|length| length.to_str().ok()?.parse().ok())
        .unwrap_or(0);
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;

    let method = method.parse().map_err(std::io::Error::other)?;
    let uri = uri.parse().map_err(std::io::Error::other)?;
    let trusted_proxies = 0;
    let client = client_address(stream.peer_addr()?.ip(), &headers, trusted_proxies);
    let request = RegistryRequest {
        client,
        ..RegistryRequest::new(&method, &uri, headers, body.into(), now(), seed)
    };
    let (response, _changes) = registry.run(&request);

    write!(
        stream,
        "HTTP/1.1 {}\r\nconnection: close\r\ncontent-length: {}\r\n",
        response.status,
        response.body.len()
    )?;
    for (name, value) in &response.headers {
        write!(stream, "{name}: {}\r\n", value.to_str().unwrap_or_default())?;
    }
    stream.write_all(b"\r\n")?;
    stream.write_all(&response.body)
}
