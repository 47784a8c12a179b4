//! Tests of the load generator with servers that stall, refuse requests and close connections.

use std::net::TcpListener as StdListener;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::http;

/// Starts a server on its own thread. `response` gets the number of each request, and returns how
/// long the whole server stalls, and the response. `None` closes the connection.
fn serve(
    response: impl Fn(u64) -> (Duration, Option<&'static str>) + Send + 'static,
) -> SocketAddr {
    let listener = StdListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let local = tokio::task::LocalSet::new();
        local.block_on(&runtime, async move {
            let listener = TcpListener::from_std(listener).unwrap();
            let response = Rc::new(response);
            let requests = Rc::new(AtomicU64::new(0));
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let (response, requests) = (Rc::clone(&response), Rc::clone(&requests));
                tokio::task::spawn_local(async move {
                    let mut buffer = [0; 4096];
                    while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {
                        let (stall, text) = response(requests.fetch_add(1, Ordering::Relaxed));
                        std::thread::sleep(stall);
                        let Some(text) = text else { return };
                        stream.write_all(text.as_bytes()).await.unwrap();
                    }
                });
            }
        });
    });
    address
}

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const BUSY: &str = "HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n";

fn plan(to: SocketAddr, connections: usize, arrival: ArrivalModel) -> LoadPlan {
    LoadPlan {
        servers: Arc::from([to]),
        requests: Arc::from([http::request("GET", "/", "x", &[], b"").into()]),
        connections,
        arrival,
        warm_up: Duration::from_millis(50),
        duration: Duration::from_millis(600),
        repeat: RepeatMode::Forever,
    }
}

/// A server that stalls once, for `stall`, at request `at`.
fn stalling(at: u64, stall: Duration) -> SocketAddr {
    serve(move |number| (if number == at { stall } else { Duration::ZERO }, Some(OK)))
}

#[test]
fn a_stall_delays_every_request_that_was_due_during_it() {
    let stall = Duration::from_millis(300);
    let open = run(&plan(stalling(200, stall), 4, ArrivalModel::Open(1_000.0))).unwrap();
    assert_eq!(open.errors(), 0);
    assert_eq!(
        open.latencies.len(),
        600,
        "every request that was due is counted"
    );
    // The server stalled for half of the time, so more than a third of the requests waited at least
    // 100 ms.
    let summary = open.latencies.summary();
    assert!(summary.max >= 299e3, "{summary:?}");
    assert!(summary.p90 >= 150e3, "{summary:?}");

    let closed = LoadPlan {
        warm_up: Duration::ZERO,
        ..plan(stalling(200, stall), 4, ArrivalModel::Closed)
    };
    let closed = run(&closed).unwrap();
    let summary = closed.latencies.summary();
    assert!(summary.max >= 250e3, "{summary:?}");
    assert!(
        summary.p90 < 100e3,
        "the closed loop sent nothing during the stall: {summary:?}"
    );
}

#[test]
fn the_open_loop_keeps_its_rate() {
    let outcome = run(&plan(
        serve(|_| (Duration::ZERO, Some(OK))),
        8,
        ArrivalModel::Open(500.0),
    ))
    .unwrap();
    assert_eq!(outcome.latencies.len(), 300);
    assert_eq!(outcome.errors(), 0);
}

#[test]
fn the_closed_loop_uses_all_connections() {
    let plan = plan(
        serve(|_| (Duration::from_millis(5), Some(OK))),
        3,
        ArrivalModel::Closed,
    );
    let outcome = run(&plan).unwrap();
    // The server needs 5 ms for each request, so it answers at most 120 in 600 ms, and each of the
    // three clients waits for the two others.
    assert!(
        (50..=125).contains(&outcome.latencies.len()),
        "{}",
        outcome.latencies.len()
    );
    assert!(
        outcome.latencies.summary().p50 >= 9e3,
        "{:?}",
        outcome.latencies.summary()
    );
    assert!(outcome.throughput() <= 210.0, "{}", outcome.throughput());
}

#[test]
fn the_run_continues_after_refusals_and_broken_connections() {
    let server = serve(|number| match number % 3 {
        0 => (Duration::ZERO, Some(OK)),
        1 => (Duration::ZERO, Some(BUSY)),
        _ => (Duration::ZERO, None),
    });
    let outcome = run(&plan(server, 2, ArrivalModel::Open(300.0))).unwrap();
    assert_eq!(outcome.latencies.len() + outcome.errors(), 180);
    assert!(
        (50..=70).contains(&outcome.refused[&503]),
        "{:?}",
        outcome.refused
    );
    assert!((50..=70).contains(&outcome.broken), "{}", outcome.broken);
}

#[test]
fn without_a_server_every_request_fails() {
    let address = StdListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let outcome = run(&plan(address, 2, ArrivalModel::Closed)).unwrap();
    assert!(outcome.latencies.is_empty() && outcome.broken > 0);
    assert_eq!(outcome.throughput(), 0.0);
}

#[test]
fn connections_start_with_different_requests() {
    let plan = LoadPlan {
        requests: (0..8)
            .map(|n| Bytes::from(vec![n]).into())
            .collect::<Vec<_>>()
            .into(),
        ..plan("127.0.0.1:1".parse().unwrap(), 4, ArrivalModel::Closed)
    };
    let starts: Vec<_> = (0..4)
        .map(|number| LoadClient::new(&plan, number).next_request)
        .collect();
    assert_eq!(starts, [0, 2, 4, 6]);
}

#[test]
fn with_repeat_once_each_request_is_sent_once() {
    let requests: Vec<PreparedRequest> = (0..100)
        .map(|_| http::request("GET", "/", "x", &[], b"").into())
        .collect();
    let plan = LoadPlan {
        requests: requests.into(),
        repeat: RepeatMode::Once,
        warm_up: Duration::ZERO,
        duration: Duration::from_secs(60),
        ..plan(
            serve(|_| (Duration::ZERO, Some(OK))),
            7,
            ArrivalModel::Closed,
        )
    };
    assert_eq!(run(&plan).unwrap().latencies.len(), 100);
}

#[test]
fn a_plan_is_divided_without_loss() {
    let requests: Vec<PreparedRequest> = (0..10).map(|n| Bytes::from(vec![n]).into()).collect();
    let plan = LoadPlan {
        servers: Arc::from(["127.0.0.1:1".parse().unwrap()]),
        requests: requests.into(),
        connections: 7,
        arrival: ArrivalModel::Open(900.0),
        warm_up: Duration::ZERO,
        duration: Duration::ZERO,
        repeat: RepeatMode::Once,
    };
    let parts = divide(plan.clone(), 3);
    assert_eq!(
        parts
            .iter()
            .map(|part| part.connections)
            .collect::<Vec<_>>(),
        [3, 2, 2]
    );
    assert_eq!(
        parts
            .iter()
            .map(|part| part.requests.len())
            .collect::<Vec<_>>(),
        [4, 3, 3]
    );
    assert!(
        parts
            .iter()
            .all(|part| part.arrival == ArrivalModel::Open(300.0))
    );
    let all: Vec<_> = parts
        .iter()
        .flat_map(|part| part.requests.iter().cloned())
        .collect();
    assert_eq!(all, plan.requests.to_vec());
    let forever = divide(
        LoadPlan {
            repeat: RepeatMode::Forever,
            ..plan
        },
        2,
    );
    assert!(forever.iter().all(|part| part.requests.len() == 10));
}
