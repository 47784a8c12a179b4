//! The choice of ports, on real sockets.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use callboard_config::AppConfig;
use callboard_tests::ports::free;

use super::*;

fn on_v4() -> Config {
    let mut config = Config::new("ports");
    let v4 = vec![IpAddr::V4(Ipv4Addr::LOCALHOST)];
    config.http.listen = v4.clone();
    config.peer_listen = v4.clone();
    config.metrics_listen = v4;
    let any = PortChoice::preferred(0);
    config.ports = callboard_config::PortConfig {
        http: any,
        grpc: any,
        peer: any,
        metrics: Some(any),
        console: Some(any),
    };
    config
}

fn taken() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn all(bound: &BoundListeners) -> Vec<u16> {
    vec![
        bound.ports.http,
        bound.ports.grpc,
        bound.ports.peer,
        bound.ports.metrics.unwrap(),
    ]
}

#[test]
fn every_api_gets_its_own_free_port_and_listens() {
    let bound = bind(&on_v4()).unwrap();
    let mut ports = all(&bound);
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 4);
    for port in ports {
        std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    }
}

#[test]
fn a_taken_explicit_port_is_an_error_that_names_the_process() {
    let (_held, port) = taken();
    let mut config = on_v4();
    config.ports.http = PortChoice::fixed(port);
    let error = bind(&config).unwrap_err().to_string();
    assert!(
        error.contains(&format!("--dapr-http-port {port}")),
        "{error}"
    );
    assert!(
        error.contains(&format!("process {}", std::process::id())),
        "{error}"
    );
}

#[test]
fn a_taken_default_port_is_replaced() {
    let (_held, port) = taken();
    let mut config = on_v4();
    config.ports.grpc = PortChoice::preferred(port);
    let bound = bind(&config).unwrap();
    assert_ne!(bound.ports.grpc, port);
}

#[test]
fn the_peer_port_is_also_free_for_gossip() {
    let held = UdpSocket::bind((Ipv4Addr::LOCALHOST, free())).unwrap();
    let port = held.local_addr().unwrap().port();
    let mut config = on_v4();
    config.ports.peer = PortChoice::preferred(port);
    let bound = bind(&config).unwrap();
    assert_ne!(bound.ports.peer, port);
    assert_eq!(
        bound.gossip[0].local_addr().unwrap().port(),
        bound.ports.peer
    );
    config.ports.peer = PortChoice::fixed(port);
    let error = bind(&config).unwrap_err().to_string();
    assert!(
        error.contains(&format!(
            "UDP 127.0.0.1:{port} is in use by process {}",
            std::process::id()
        )),
        "{error}"
    );
}

#[test]
fn a_default_port_is_never_that_of_the_app() {
    let port = free();
    let mut config = on_v4();
    config.app = Some(AppConfig::new(port));
    config.ports.http = PortChoice::preferred(port);
    assert_ne!(bind(&config).unwrap().ports.http, port);
}

#[test]
fn explicit_ports_are_bound_before_default_ports() {
    let port = free();
    let mut config = on_v4();
    config.ports.http = PortChoice::preferred(port);
    config.ports.metrics = Some(PortChoice::fixed(port));
    let bound = bind(&config).unwrap();
    assert_eq!(bound.ports.metrics, Some(port));
    assert_ne!(bound.ports.http, port);
}

#[test]
fn all_addresses_of_an_api_have_the_same_port() {
    let mut config = on_v4();
    config.http.listen = vec!["127.0.0.1".parse().unwrap(), "127.0.0.2".parse().unwrap()];
    let bound = bind(&config).unwrap();
    assert_eq!(bound.http.len(), 2);
    for listener in &bound.http {
        assert_eq!(listener.local_addr().unwrap().port(), bound.ports.http);
    }
}

#[test]
fn a_port_that_is_taken_on_one_address_is_not_used() {
    let held = TcpListener::bind("127.0.0.2:0").unwrap();
    let port = held.local_addr().unwrap().port();
    let mut config = on_v4();
    config.http.listen = vec!["127.0.0.1".parse().unwrap(), "127.0.0.2".parse().unwrap()];
    config.ports.http = PortChoice::preferred(port);
    let bound = bind(&config).unwrap();
    assert_ne!(bound.ports.http, port);
    assert_eq!(bound.http.len(), 2);
}

#[test]
fn an_address_of_another_machine_is_skipped_unless_it_is_the_only_one() {
    let mut config = on_v4();
    config.http.listen = vec!["127.0.0.1".parse().unwrap(), "192.0.2.1".parse().unwrap()];
    assert_eq!(bind(&config).unwrap().http.len(), 1);
    config.http.listen = vec!["192.0.2.1".parse().unwrap()];
    assert!(matches!(
        bind(&config),
        Err(Error::NoAddress {
            flag: "dapr-http-port",
            ..
        })
    ));
}

#[test]
fn disabled_metrics_bind_no_port() {
    let mut config = on_v4();
    config.ports.metrics = None;
    let bound = bind(&config).unwrap();
    assert!(bound.metrics.is_empty());
    assert_eq!(bound.ports.metrics, None);
}

#[test]
fn only_an_unused_unix_socket_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("dapr-ports-http.socket");
    drop(UnixListener::bind(&path).unwrap());
    let mut config = on_v4();
    config.http.unix_dir = Some(dir.path().to_owned());
    let bound = bind(&config).unwrap();
    assert!(bound.http.is_empty() && bound.grpc.is_empty());
    assert_eq!(bound.http_unix.as_ref().unwrap().path, path);
    UnixStream::connect(&path).unwrap();
    assert!(matches!(bind(&config), Err(Error::Unix { .. })));
    drop(bound);
    assert!(!path.exists());
}
