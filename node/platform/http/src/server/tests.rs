//! Tests of the server over real sockets: protocols, upgrade, limits, closing.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::BufMut;
use callboard_base::sockets::TcpStream;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;
use tokio::sync::Notify;

use super::*;
use crate::body::Body;

/// Returns `<method> <target> <version> <body>`. For some targets it first waits for `release`.
#[derive(Clone, Default)]
struct Echo {
    release: Arc<Notify>,
    arrived: Arc<Notify>,
    count: Arc<AtomicUsize>,
}

impl RequestHandler for Echo {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }
}

impl Echo {
    async fn serve_request(&self, request: Request<Incoming>) -> Response<ServedResponse> {
        self.count.fetch_add(1, Ordering::SeqCst);
        let (head, body) = request.into_parts();
        let body = Body::incoming(body, head.version, u64::MAX)
            .collect(u64::MAX)
            .await
            .unwrap_or_default();
        if head.uri.path() == "/wait" {
            self.arrived.notify_one();
            self.release.notified().await;
        }
        let target = head
            .uri
            .path_and_query()
            .map_or("", |target| target.as_str());
        let text = format!(
            "{} {target} {:?} {}",
            head.method,
            head.version,
            String::from_utf8_lossy(&body)
        );
        Response::new(ServedResponse::from(Body::full(text)))
    }
}

struct ServerRig {
    tasks: Tasks,
    server: HttpServer,
    address: SocketAddr,
    echo: Echo,
}

impl ServerRig {
    fn new(protocols: ServerProtocols, limits: ServerLimits) -> Self {
        let (tasks, echo) = (Tasks::new(), Echo::default());
        let server = HttpServer::new(tasks.clone(), protocols, limits);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        server.serve("test", listener, echo.clone()).unwrap();
        Self {
            tasks,
            server,
            address,
            echo,
        }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    async fn end(self) {
        self.tasks.join().await;
    }
}

/// Reads until the text ends with `end`.
async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        match stream.read_u8().await {
            Ok(byte) => text.push(byte),
            Err(error) => panic!("{error} after {:?}", String::from_utf8_lossy(&text)),
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// Reads until the server closes the connection, properly or not.
async fn read_to_close(stream: &mut TcpStream) -> String {
    let mut text = Vec::new();
    let _ = stream.read_to_end(&mut text).await;
    String::from_utf8_lossy(&text).into_owned()
}

fn short(head_time: u64, idle: u64) -> ServerLimits {
    ServerLimits {
        head_timeout: Duration::from_millis(head_time),
        idle_timeout: Duration::from_millis(idle),
        ..ServerLimits::default()
    }
}

#[tokio::test]
async fn http1_connections_are_kept_for_more_requests() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let mut stream = rig.connect().await;
    for at in 0..3 {
        stream
            .write_all(format!("GET /{at}?x HTTP/1.1\r\nhost: h\r\n\r\n").as_bytes())
            .await
            .unwrap();
        read_until(&mut stream, &format!("GET /{at}?x HTTP/1.1 ")).await;
    }
    // In one segment, and split inside the head.
    stream
        .write_all(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\nPOST /b HTTP/1.1\r\nhost: h\r\ncontent-le")
        .await
        .unwrap();
    read_until(&mut stream, "GET /a HTTP/1.1 ").await;
    stream.write_all(b"ngth: 2\r\n\r\nhi").await.unwrap();
    read_until(&mut stream, "POST /b HTTP/1.1 hi").await;
    rig.end().await;
}

#[tokio::test]
async fn http2_is_recognised_by_its_preface_even_when_it_comes_in_pieces() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let stream = rig.connect().await;
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    rig.tasks.spawn(TaskKind::Work, "client", async move {
        let _ = connection.await;
    });
    let request = Request::builder()
        .uri("http://h/x")
        .body(Body::empty())
        .unwrap();
    let response = sender.send_request(request).await.unwrap();
    let body = Body::incoming(response.into_body(), http::Version::HTTP_2, 100)
        .collect(100)
        .await
        .unwrap();
    assert_eq!(body, "GET /x HTTP/2.0 ");
    let mut dribbled = rig.connect().await;
    for byte in header_guard::PREFACE {
        dribbled.write_all(&[*byte]).await.unwrap();
        dribbled.flush().await.unwrap();
    }
    dribbled
        .write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0])
        .await
        .unwrap();
    assert_eq!(frame(&mut dribbled).await.kind, SETTINGS);
    drop(sender);
    rig.end().await;
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;

#[derive(Debug)]
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

async fn frame(stream: &mut TcpStream) -> Frame {
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.unwrap();
    let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
    stream.read_exact(&mut payload).await.unwrap();
    let number = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
    Frame {
        kind: head[3],
        flags: head[4],
        stream: number,
        payload,
    }
}

/// The request `GET http://h/` on a new stream.
fn get(number: u32) -> Vec<u8> {
    let block = [0x82, 0x86, 0x84, 0x41, 1, b'h'];
    let mut frame = Vec::new();
    frame.put_uint(block.len() as u64, 3);
    frame.extend_from_slice(&[HEADERS, 5]);
    frame.put_u32(number);
    frame.extend_from_slice(&block);
    frame
}

/// Reads frames until stream `number` has ended. Returns the number of acknowledged SETTINGS
/// frames, and the stream's data.
async fn answer_of(stream: &mut TcpStream, number: u32) -> (usize, String) {
    let (mut acknowledged, mut text) = (0, Vec::new());
    loop {
        let frame = frame(stream).await;
        match frame.kind {
            SETTINGS if frame.flags & 1 == 1 => acknowledged += 1,
            HEADERS => {
                assert_eq!(frame.stream, number);
                assert_eq!(frame.payload[0], 0x88, "status 200");
            }
            DATA => {
                assert_eq!(frame.stream, number);
                text.extend_from_slice(&frame.payload);
                if frame.flags & 1 == 1 {
                    return (acknowledged, String::from_utf8(text).unwrap());
                }
            }
            _ => {}
        }
    }
}

const OFFER: &str =
    "connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\nhttp2-settings: AAMAAABkAAQAAP__\r\n";

#[tokio::test]
async fn an_upgrade_is_answered_101_and_the_request_on_stream_one() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    for (request, expected) in [
        (
            format!("GET /up?x=1 HTTP/1.1\r\nhost: h\r\n{OFFER}\r\n"),
            "GET /up?x=1 HTTP/2.0 ",
        ),
        (
            format!("POST /up HTTP/1.1\r\nhost: h\r\n{OFFER}content-length: 4\r\n\r\nbody"),
            "POST /up HTTP/2.0 body",
        ),
    ] {
        let mut stream = rig.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let head = read_until(&mut stream, "\r\n\r\n").await.to_lowercase();
        assert!(
            head.starts_with("http/1.1 101 ") && head.contains("upgrade: h2c"),
            "{head}"
        );
        let mut opening = header_guard::PREFACE.to_vec();
        opening.extend_from_slice(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]);
        stream.write_all(&opening).await.unwrap();
        let (acknowledged, text) = answer_of(&mut stream, 1).await;
        assert_eq!(text, expected);
        assert_eq!(acknowledged, 1, "one SETTINGS frame is acknowledged once");
        // The connection can be used for more requests.
        stream.write_all(&get(3)).await.unwrap();
        assert_eq!(answer_of(&mut stream, 3).await.1, "GET / HTTP/2.0 ");
    }
    rig.end().await;
}

#[tokio::test]
async fn a_request_with_a_malformed_offer_is_answered_in_http1() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let http1_only = ServerRig::new(ServerProtocols::Http1, ServerLimits::default());
    let broken = "connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\nhttp2-settings: %%\r\n";
    for (rig, offer) in [(&rig, broken), (&http1_only, OFFER)] {
        let mut stream = rig.connect().await;
        stream
            .write_all(format!("GET /x HTTP/1.1\r\nhost: h\r\n{offer}\r\n").as_bytes())
            .await
            .unwrap();
        let text = read_until(&mut stream, "GET /x HTTP/1.1 ").await;
        assert!(text.starts_with("HTTP/1.1 200 "), "{text}");
    }
    rig.end().await;
    http1_only.end().await;
}

#[tokio::test]
async fn after_an_upgrade_anything_but_http2_ends_the_connection() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let mut stream = rig.connect().await;
    stream
        .write_all(format!("GET /x HTTP/1.1\r\nhost: h\r\n{OFFER}\r\n").as_bytes())
        .await
        .unwrap();
    read_until(&mut stream, "\r\n\r\n").await;
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    read_to_close(&mut stream).await;
    assert_eq!(rig.echo.count.load(Ordering::SeqCst), 0);
    rig.end().await;
}

#[tokio::test]
async fn a_connection_without_data_or_with_a_slow_head_is_cut() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, short(200, 60_000));
    let mut silent = rig.connect().await;
    let mut dribbling = rig.connect().await;
    dribbling
        .write_all(b"GET / HTTP/1.1\r\nhost")
        .await
        .unwrap();
    let mut second = rig.connect().await;
    second
        .write_all(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut second, "GET /a HTTP/1.1 ").await;
    second.write_all(b"GET /b").await.unwrap();
    for stream in [&mut silent, &mut dribbling, &mut second] {
        assert_eq!(read_to_close(stream).await, "");
    }
    rig.end().await;
}

#[tokio::test]
async fn a_client_that_never_begins_http2_is_cut() {
    let limits = short(200, 60_000);
    let rigs = [ServerProtocols::H2c, ServerProtocols::Http1AndH2c]
        .map(|protocols| ServerRig::new(protocols, limits));
    let (mut silent, mut upgraded) = (rigs[0].connect().await, rigs[1].connect().await);
    upgraded
        .write_all(format!("GET /x HTTP/1.1\r\nhost: h\r\n{OFFER}\r\n").as_bytes())
        .await
        .unwrap();
    read_until(&mut upgraded, "\r\n\r\n").await;
    for stream in [&mut silent, &mut upgraded] {
        assert_eq!(read_to_close(stream).await, "");
    }
    for rig in rigs {
        rig.end().await;
    }
}

#[tokio::test]
async fn a_connection_is_not_cut_while_its_handler_is_slow() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, short(50, 100));
    let mut stream = rig.connect().await;
    stream
        .write_all(b"GET /wait HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    rig.echo.arrived.notified().await;
    // In the meantime, another connection is idle until it is closed.
    let mut other = rig.connect().await;
    other
        .write_all(b"GET /x HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    read_to_close(&mut other).await;
    rig.echo.release.notify_one();
    read_until(&mut stream, "GET /wait HTTP/1.1 ").await;
    rig.end().await;
}

#[tokio::test]
async fn a_client_that_does_not_read_its_answer_is_cut() {
    let limits = ServerLimits {
        unread_timeout: Duration::from_millis(100),
        ..short(200, 60_000)
    };
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, limits);
    let mut stream = rig.connect().await;
    // The response has the same body, which is larger than all buffers.
    let size = 32 << 20;
    stream
        .write_all(
            format!("POST / HTTP/1.1\r\nhost: h\r\ncontent-length: {size}\r\n\r\n").as_bytes(),
        )
        .await
        .unwrap();
    stream.write_all("a".repeat(size).as_bytes()).await.unwrap();
    let ended = tokio::time::timeout(
        Duration::from_secs(30),
        rig.server.shared.connections.wait_for_zero(),
    )
    .await;
    ended.expect("the connection is cut");
    drop(stream);
    rig.end().await;
}

#[tokio::test]
async fn an_http2_client_that_does_not_take_one_answer_loses_only_this_one() {
    let limits = ServerLimits {
        unread_timeout: Duration::from_millis(100),
        ..short(200, 60_000)
    };
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, limits);
    let mut stream = rig.connect().await;
    let mut opening = header_guard::PREFACE.to_vec();
    // The windows of all streams are closed at first.
    opening.extend_from_slice(&[0, 0, 6, SETTINGS, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0]);
    opening.extend_from_slice(&get(1));
    stream.write_all(&opening).await.unwrap();
    let cut = async {
        loop {
            let frame = frame(&mut stream).await;
            assert_ne!(frame.kind, DATA);
            if frame.kind == RESET {
                return frame.stream;
            }
        }
    };
    assert_eq!(
        tokio::time::timeout(Duration::from_secs(30), cut)
            .await
            .expect("the answer is cut"),
        1
    );
    let mut next = get(3);
    next.extend_from_slice(&[0, 0, 4, WINDOW_UPDATE, 0, 0, 0, 0, 3, 0, 0, 1, 0]);
    stream.write_all(&next).await.unwrap();
    assert_eq!(answer_of(&mut stream, 3).await.1, "GET / HTTP/2.0 ");
    rig.end().await;
}

#[tokio::test]
async fn a_request_may_have_hundreds_of_headers() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let mut stream = rig.connect().await;
    let request = format!(
        "GET / HTTP/1.1\r\nhost: h\r\nconnection: close\r\n{}\r\n",
        "x: y\r\n".repeat(300)
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    assert!(
        read_to_close(&mut stream)
            .await
            .starts_with("HTTP/1.1 200 ")
    );
    rig.end().await;
}

#[tokio::test]
async fn a_head_over_the_limit_is_431() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let mut stream = rig.connect().await;
    let request = format!(
        "GET / HTTP/1.1\r\nhost: h\r\nx: {}\r\n\r\n",
        "v".repeat(5_000)
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    assert!(
        read_to_close(&mut stream)
            .await
            .starts_with("HTTP/1.1 431 ")
    );
    let mut endless = rig.connect().await;
    let line = format!("x: {}\r\n", "v".repeat(1_000));
    endless.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
    while endless.write_all(line.as_bytes()).await.is_ok() {}
    assert_eq!(rig.echo.count.load(Ordering::SeqCst), 0);
    rig.end().await;
}

#[tokio::test]
async fn garbage_is_refused_and_does_not_affect_other_connections() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    for garbage in [
        &b"\0\0\0\0\r\n\r\n"[..],
        b"GET\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\ngarbage that is no frame at all",
    ] {
        let mut stream = rig.connect().await;
        stream.write_all(garbage).await.unwrap();
        let text = read_to_close(&mut stream).await;
        assert!(!text.contains(" 200 "), "{text}");
    }
    let mut stream = rig.connect().await;
    stream
        .write_all(b"GET /x HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut stream, "GET /x HTTP/1.1 ").await;
    rig.end().await;
}

#[tokio::test]
async fn a_connection_above_the_limit_gets_503() {
    let rig = ServerRig::new(
        ServerProtocols::Http1AndH2c,
        ServerLimits {
            connections: 1,
            ..ServerLimits::default()
        },
    );
    let mut first = rig.connect().await;
    first
        .write_all(b"GET /wait HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    rig.echo.arrived.notified().await;
    let mut second = rig.connect().await;
    second
        .write_all(b"GET /x HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    let refusal = read_to_close(&mut second).await;
    let (head, body) = refusal.split_once("\r\n\r\n").unwrap();
    assert!(
        head.starts_with("HTTP/1.1 503 ") && head.contains("retry-after: 1"),
        "{head}"
    );
    assert!(
        head.contains(&format!("content-length: {}", body.len())),
        "{head}"
    );
    assert!(
        serde_json::from_str::<serde_json::Value>(body).is_ok(),
        "{body}"
    );
    drop(first);
    rig.server.shared.connections.wait_for_zero().await;
    let mut third = rig.connect().await;
    third
        .write_all(b"GET /x HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut third, "GET /x HTTP/1.1 ").await;
    rig.end().await;
}

#[tokio::test]
async fn a_connection_without_a_request_makes_room_for_a_new_client() {
    let long = Duration::from_secs(600);
    let limits = ServerLimits {
        connections: 1,
        head_timeout: long,
        idle_timeout: long,
        ..ServerLimits::default()
    };
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, limits);
    let mut http2 = header_guard::PREFACE.to_vec();
    http2.extend_from_slice(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]);
    let offer = format!("GET /x HTTP/1.1\r\nhost: h\r\n{OFFER}\r\n");
    let answered = b"GET /x HTTP/1.1\r\nhost: h\r\n\r\n";
    for sent in [
        &b""[..],
        &b"GET / HTTP/1.1\r\nhost"[..],
        &answered[..],
        &http2[..],
        offer.as_bytes(),
    ] {
        let mut idle = rig.connect().await;
        idle.write_all(sent).await.unwrap();
        // A connection counts as busy during a request, and for a moment after it.
        let may_be_busy = sent.ends_with(b"\r\n\r\n");
        let admitted = async {
            loop {
                let mut honest = rig.connect().await;
                honest
                    .write_all(b"GET /x HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n")
                    .await
                    .unwrap();
                let mut response = String::new();
                let _reset = honest.read_to_string(&mut response).await;
                if !may_be_busy || response.starts_with("HTTP/1.1 200 ") {
                    return response;
                }
            }
        };
        let response = tokio::time::timeout(Duration::from_secs(30), admitted)
            .await
            .expect("a client is admitted");
        assert!(
            response.starts_with("HTTP/1.1 200 "),
            "{response} beside {sent:?}"
        );
        read_to_close(&mut idle).await;
    }
    rig.end().await;
}

#[tokio::test]
async fn closing_waits_for_requests_in_flight_and_accepts_no_connections() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let (mut waiting, mut idle) = (rig.connect().await, rig.connect().await);
    idle.write_all(b"GET /x HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    read_until(&mut idle, "GET /x HTTP/1.1 ").await;
    waiting
        .write_all(b"GET /wait HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    rig.echo.arrived.notified().await;
    let mut closing = Box::pin(rig.server.close(Duration::from_secs(60)));
    assert!(futures_util::poll!(&mut closing).is_pending());
    assert_eq!(
        read_to_close(&mut idle).await,
        "",
        "an idle connection is closed at once"
    );
    while TcpStream::connect(rig.address).await.is_ok() {
        tokio::task::yield_now().await;
    }
    rig.echo.release.notify_one();
    let text = read_to_close(&mut waiting).await;
    assert!(text.ends_with("GET /wait HTTP/1.1 "), "{text}");
    assert_eq!(closing.await, 0);
    rig.end().await;
}

#[tokio::test]
async fn requests_that_outlast_the_grace_period_are_cut_and_counted() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let mut waiting = rig.connect().await;
    waiting
        .write_all(b"GET /wait HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    rig.echo.arrived.notified().await;
    assert_eq!(rig.server.close(Duration::from_millis(1)).await, 1);
    assert_eq!(read_to_close(&mut waiting).await, "");
    rig.end().await;
}

#[tokio::test]
async fn a_unix_socket_is_served_like_a_port() {
    let rig = ServerRig::new(ServerProtocols::Http1AndH2c, ServerLimits::default());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("http.socket");
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    rig.server
        .serve_unix("unix", listener, rig.echo.clone())
        .unwrap();
    let mut stream = UnixStream::connect(&path).await.unwrap();
    stream
        .write_all(b"GET /x HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    assert!(text.ends_with("GET /x HTTP/1.1 "), "{text}");
    rig.end().await;
}

/// A connection on which the windows of all streams are closed, so that no response can end.
async fn stalled_http2(rig: &ServerRig) -> TcpStream {
    let mut stream = rig.connect().await;
    let settings = [0, 0, 6, SETTINGS, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0];
    stream
        .write_all(&[header_guard::PREFACE, &settings].concat())
        .await
        .unwrap();
    stream
}

/// Sends a request, and returns the head of its response, or its reset.
async fn reaction(stream: &mut TcpStream, request: &[u8]) -> Frame {
    stream.write_all(request).await.unwrap();
    loop {
        let frame = frame(stream).await;
        if [HEADERS, RESET].contains(&frame.kind) {
            return frame;
        }
    }
}

#[tokio::test]
async fn a_header_that_is_repeated_by_its_index_is_refused_also_below_the_limit_of_bytes() {
    let rig = ServerRig::new(
        ServerProtocols::H2c,
        ServerLimits {
            head: 4 << 20,
            ..ServerLimits::default()
        },
    );
    let repeating = |number: u32, times: usize| {
        let mut request = [get(number), vec![0x90; times]].concat();
        let length = (request.len() - 9) as u16;
        request[1..3].copy_from_slice(&length.to_be_bytes());
        request
    };
    let mut stream = stalled_http2(&rig).await;
    assert_eq!(
        reaction(&mut stream, &repeating(1, 512)).await.payload[0],
        0x88,
        "status 200"
    );
    assert_ne!(
        reaction(&mut stream, &repeating(3, 513)).await.payload[0],
        0x88
    );
    stream.write_all(&repeating(5, 2_000)).await.unwrap();
    tokio::time::timeout(Duration::from_secs(30), read_to_close(&mut stream))
        .await
        .expect("the connection is cut");
    assert_eq!(rig.echo.count.load(Ordering::SeqCst), 1);
    rig.end().await;
}

#[tokio::test]
async fn http2_connections_share_one_limit_of_requests_and_each_keeps_a_few() {
    let rig = ServerRig::new(ServerProtocols::H2c, ServerLimits::default());
    let of_others: Vec<_> =
        std::iter::from_fn(|| rig.server.shared.streams.try_acquire()).collect();
    let mut stream = stalled_http2(&rig).await;
    for number in (1..17).step_by(2) {
        assert_eq!(reaction(&mut stream, &get(number)).await.kind, HEADERS);
    }
    assert_eq!(
        reaction(&mut stream, &get(17)).await.payload,
        u32::from(h2::Reason::REFUSED_STREAM).to_be_bytes()
    );
    drop(of_others);
    assert_eq!(reaction(&mut stream, &get(19)).await.kind, HEADERS);
    drop(stream);
    rig.end().await;
}

#[tokio::test]
async fn a_target_may_have_the_bytes_that_go_accepts_in_each_request_of_a_connection() {
    for protocols in [ServerProtocols::Http1, ServerProtocols::Http1AndH2c] {
        let rig = ServerRig::new(protocols, ServerLimits::default());
        let mut stream = rig.connect().await;
        stream
            .write_all(b"PUT /?q={\"a\":1} HTTP/1.1\r\ncontent-length: 4\r\n\r\n ?\"<GET /<")
            .await
            .unwrap();
        read_until(&mut stream, "PUT /?q={%22a%22:1} HTTP/1.1  ?\"<").await;
        stream.write_all(b"?\xff HTTP/1.1\r\n\r\n").await.unwrap();
        read_until(&mut stream, "GET /%3C?%FF HTTP/1.1 ").await;
        rig.end().await;
    }
}

#[tokio::test]
async fn a_silent_connection_without_a_request_does_not_count_as_cut() {
    let rig = ServerRig::new(ServerProtocols::H2c, ServerLimits::default());
    let mut stream = rig.connect().await;
    stream.write_all(header_guard::PREFACE).await.unwrap();
    stream.read_u8().await.unwrap();
    assert_eq!(rig.server.close(Duration::from_millis(10)).await, 0);
    rig.end().await;
}
