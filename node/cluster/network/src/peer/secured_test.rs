//! Encrypted links: which nodes may connect, which app name they get, and what both sides log when
//! one refuses the other.

use std::sync::{Arc, Mutex};

use callboard_machine::meta::ClusterSecret;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::rig_test::*;
use super::session::{PeerSession, SessionOutbound};
use super::*;
use crate::foreign::ForeignContact;
use crate::mtls::{SpiffeId, TlsMaterial};

/// No secrets: links are not encrypted.
const OPEN: &[u8] = &[];

fn name(app_id: &str) -> SpiffeId {
    SpiffeId {
        trust_domain: "public".into(),
        namespace: "default".into(),
        app_id: app_id.into(),
    }
}

fn material(ring: &[u8]) -> TlsMaterial {
    let secrets: Vec<_> = ring.iter().map(|byte| ClusterSecret([*byte; 32])).collect();
    TlsMaterial::from_ring(
        &secrets,
        secrets.len(),
        &name("shop"),
        callboard_base::clock::wall(),
    )
    .unwrap()
}

/// A node with these secrets. Without secrets its links are not encrypted.
fn node(number: u64, ring: &[u8], handlers: PeerHandlers) -> PeerNode {
    let secured = (!ring.is_empty()).then(|| SecuredLinks::new(material(ring)));
    PeerNode::secured("127.0.0.1:0", identity(number), config(), handlers, secured)
}

fn refused(outcome: CallResult) -> String {
    match outcome {
        Err(PeerError::NotSent(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_call_carries_the_app_of_the_callers_certificate() {
    let seen: Arc<Mutex<Vec<_>>> = Arc::default();
    let noted = seen.clone();
    let handlers = PeerHandlers::new().on(Kind::ActorRequest, move |call: PeerCall| {
        noted.lock().unwrap().push(call.from.app.clone());
        async move { Ok(call.body) }
    });
    let (a, b) = (
        node(1, &[1], PeerHandlers::new()),
        node(2, &[2, 1], handlers),
    );
    a.add_peer(&b);
    assert_eq!(a.call(&b, "x").await.unwrap(), "x");
    assert_eq!(a.call(&b, bytes(3 << 20)).await.unwrap().len(), 3 << 20);
    assert!(
        seen.lock()
            .unwrap()
            .iter()
            .all(|app| app.as_deref() == Some(&name("shop")))
    );
}

#[tokio::test]
async fn both_sides_get_the_reason_when_a_node_is_refused() {
    let member = node(2, &[1], echo());
    for (ring, there, here) in [
        // The certificate is from another authority. The dialling side notices that first.
        (&[7][..], "not known here", 1),
        (OPEN, "CALLBOARD_JOIN_TOKEN", 1),
    ] {
        let refused_node = node(1, ring, echo());
        refused_node.add_peer(&member);
        let why = refused(refused_node.call(&member, "x").await);
        assert!(why.contains(there), "{why}");
        assert!(refused_node.peers.counters().strangers >= here);
        assert_eq!(member.peers.counters().links_accepted, 0);
    }
    wait_until("the member has counted both", || {
        member.peers.counters().strangers >= 2
    })
    .await;
    let open = node(3, OPEN, echo());
    member.add_peer(&open);
    let why = refused(member.call(&open, "x").await);
    assert!(why.contains("and the cluster there does not"), "{why}");
    wait_until("the node without encryption has counted it", || {
        open.peers.counters().strangers > 0
    })
    .await;
}

/// The dialling node accepts the member's certificate, but the member does not accept that of the
/// dialling node.
#[tokio::test]
async fn the_dialled_node_sends_the_reason_of_its_refusal() {
    let (member, away) = (node(2, &[3, 2], echo()), node(1, &[1, 2], echo()));
    // Only the dialling node accepts the older secret.
    let secured = away.peers.secured().unwrap();
    let shown = [1, 2].map(|byte| ClusterSecret([byte; 32]));
    secured.replace(
        TlsMaterial::from_ring(&shown[..1], 1, &name("shop"), callboard_base::clock::wall())
            .unwrap(),
    );
    away.add_peer(&member);
    let why = refused(away.call(&member, "x").await);
    assert!(why.contains("not known here"), "{why}");
}

#[tokio::test]
async fn links_survive_a_change_of_keys_and_end_after_a_second_missed_one() {
    let (a, b) = (node(1, &[1], echo()), node(2, &[1], echo()));
    a.add_peer(&b);
    a.call(&b, "x").await.unwrap();
    let (first, second) = (a.peers.secured().unwrap(), b.peers.secured().unwrap());
    second.replace(material(&[2, 1]));
    b.peers.renew();
    a.call(&b, "x").await.unwrap();
    first.replace(material(&[2, 1]));
    a.peers.renew();
    wait_until("a link under the new keys", || {
        a.peers.counters().links_dialled >= 2
    })
    .await;
    a.call(&b, "x").await.unwrap();
    assert_eq!(a.peers.counters().links_lost, 0);
    second.replace(material(&[4, 3]));
    wait_until("the link of the node without the new keys to end", || {
        !a.peers.is_connected(b.id(), PeerLane::Calls)
    })
    .await;
    assert!(refused(a.call(&b, "x").await).contains("not known here"));
}

/// Records the caller of each request.
struct Noting(Mutex<Vec<RequestCaller>>);

impl InvocationHandler for Noting {
    fn serve(
        &self,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, http::Response<tonic::body::Body>> {
        self.0.lock().unwrap().push(caller(&request));
        Box::pin(async { http::Response::new(tonic::body::Body::empty()) })
    }
}

#[tokio::test]
async fn a_request_carries_the_callers_app_and_is_refused_without_a_certificate() {
    let member = node(2, &[1], PeerHandlers::new());
    let noting = Arc::new(Noting(Mutex::default()));
    member.peers.serve_requests(noting.clone());
    let keep_alive = super::http2::KeepAlive {
        interval: LONG_TIMEOUT,
        timeout: LONG_TIMEOUT,
    };
    let mut answered = Vec::new();
    for secured in [Some(SecuredLinks::new(material(&[1]))), None] {
        let stream = callboard_base::sockets::TcpStream::connect(member.address)
            .await
            .unwrap();
        let cut = CancellationToken::new();
        let connected = super::http2::connect(
            stream,
            secured.as_ref(),
            keep_alive,
            cut.clone(),
            &member.tasks,
        )
        .await;
        let request = http::Request::post(format!("http://peer{INVOKE_PATH}/x"))
            .body(tonic::body::Body::empty());
        let mut connection = connected.unwrap();
        let response = tonic::codegen::Service::call(&mut connection, request.unwrap())
            .await
            .unwrap();
        answered.push(response.status().as_u16());
        cut.cancel();
    }
    assert_eq!(answered, [200, 403]);
    assert_eq!(
        *noting.0.lock().unwrap(),
        [RequestCaller::Proven(Some(Arc::new(name("shop"))))]
    );
}

fn permissive(number: u64, ring: &[u8]) -> PeerNode {
    let secured = SecuredLinks::new(material(ring)).permissive();
    PeerNode::secured(
        "127.0.0.1:0",
        identity(number),
        config(),
        echo(),
        Some(secured),
    )
}

#[tokio::test]
async fn a_permissive_node_encrypts_where_it_can_and_talks_to_open_nodes() {
    let own = permissive(1, &[1]);
    let secured = own.peers.secured().unwrap();
    let others = [
        (node(2, OPEN, echo()), false),
        (permissive(3, &[1]), true),
        (node(4, &[1], echo()), true),
    ];
    for (other, encrypts) in others {
        own.add_peer(&other);
        other.add_peer(&own);
        assert!(!secured.encrypts_to(other.id()));
        assert_eq!(own.call(&other, "x").await.unwrap(), "x");
        assert_eq!(other.call(&own, "y").await.unwrap(), "y");
        assert_eq!(secured.encrypts_to(other.id()), encrypts);
    }
    // Another token is an error. It does not lead to a link without encryption.
    let mistaken = permissive(5, &[7]);
    own.add_peer(&mistaken);
    let why = refused(own.call(&mistaken, "x").await);
    assert!(why.contains("not known here"), "{why}");
}

#[tokio::test]
async fn an_answer_that_waits_on_an_open_link_is_not_sent_when_the_permissive_time_has_ended() {
    let secured = SecuredLinks::new(material(&[1])).permissive();
    let waiting = |permitted_by: Option<SecuredLinks>| {
        let peer = PeerId {
            node: NodeId(2),
            name: String::new(),
            cluster: None,
            recovery_generation: 0,
            app: None,
            gateway: None,
        };
        let (limits, first) = (
            PeerConfig::default().calls,
            callboard_proto::peer::Frame::default(),
        );
        let session = PeerSession::new(
            (Arc::new(peer), None),
            limits,
            Arc::new(echo()),
            Tasks::new(),
            Arc::default(),
            first,
        );
        let place = Arc::new(tokio::sync::Semaphore::new(1))
            .try_acquire_owned()
            .unwrap();
        SessionOutbound::session(session, (place, None), permitted_by)
    };
    let [mut early, mut late, mut encrypted] =
        [Some(secured.clone()), Some(secured.clone()), None].map(waiting);
    assert!(early.next().await.is_some());
    secured.end_permissive();
    assert!(late.next().await.is_none());
    assert!(encrypted.next().await.is_some());
}

#[tokio::test]
async fn an_open_node_loses_its_link_when_the_permissive_time_ends() {
    let (member, open) = (permissive(1, &[1]), node(2, OPEN, echo()));
    open.add_peer(&member);
    assert_eq!(open.call(&member, "x").await.unwrap(), "x");
    assert!(!member.peers.is_encrypted());
    member.peers.secured().unwrap().end_permissive();
    assert!(member.peers.is_encrypted());
    wait_until("the link has ended", || {
        open.peers.counters().links_lost > 0
    })
    .await;
    assert!(open.call(&member, "x").await.is_err());
    member.add_peer(&open);
    let why = refused(member.call(&open, "x").await);
    assert!(why.contains("and the cluster there does not"), "{why}");
}

/// Holds the response to `/slow` until it is released.
#[derive(Default)]
struct Holding {
    begun: CancellationToken,
    released: CancellationToken,
}

impl InvocationHandler for Holding {
    fn serve(
        &self,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, http::Response<tonic::body::Body>> {
        let (begun, released) = (self.begun.clone(), self.released.clone());
        Box::pin(async move {
            if request.uri().path().ends_with("/slow") {
                begun.cancel();
                released.cancelled().await;
            }
            http::Response::new(tonic::body::Body::empty())
        })
    }
}

#[tokio::test]
async fn a_running_invocation_gets_its_answer_when_the_permissive_time_ends_and_no_later_one_does()
{
    let (member, holding) = (permissive(1, &[1]), Arc::<Holding>::default());
    member.peers.serve_requests(holding.clone());
    let keep_alive = super::http2::KeepAlive {
        interval: LONG_TIMEOUT,
        timeout: LONG_TIMEOUT,
    };
    let stream = callboard_base::sockets::TcpStream::connect(member.address)
        .await
        .unwrap();
    let connected = super::http2::connect(
        stream,
        None,
        keep_alive,
        CancellationToken::new(),
        &member.tasks,
    )
    .await;
    let mut connection = connected.unwrap();
    let mut invoke = |method: &str| {
        let request = http::Request::post(format!("http://peer{INVOKE_PATH}/{method}"));
        tonic::codegen::Service::call(
            &mut connection,
            request.body(tonic::body::Body::empty()).unwrap(),
        )
    };
    let running = invoke("slow");
    holding.begun.cancelled().await;
    member.peers.secured().unwrap().end_permissive();
    // This request leaves before the client can have read the GOAWAY.
    assert!(invoke("fast").await.is_err());
    holding.released.cancel();
    assert_eq!(running.await.unwrap().status(), 200);
}

#[tokio::test]
async fn the_first_invocation_of_an_open_connection_may_be_repeated_if_the_permissive_time_ends_before_it()
 {
    let member = permissive(1, &[1]);
    member.peers.serve_requests(Arc::<Holding>::default());
    let connect = async || {
        let stream = callboard_base::sockets::TcpStream::connect(member.address)
            .await
            .unwrap();
        let (client, mut connection) = h2::client::handshake(stream).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        member.tasks.spawn(
            callboard_base::tasks::TaskKind::Work,
            "client",
            async move { drop(connection.await) },
        );
        // The response shows that the node serves the connection.
        pings.ping(h2::Ping::opaque()).await.unwrap();
        client
    };
    let may_be_repeated = async |mut client: h2::client::SendRequest<bytes::Bytes>| {
        let request = http::Request::post(format!("http://peer{INVOKE_PATH}/fast"))
            .body(())
            .unwrap();
        let error = async { client.send_request(request, true)?.0.await }
            .await
            .unwrap_err();
        let is_unprocessed = matches!(
            error.reason(),
            Some(h2::Reason::REFUSED_STREAM | h2::Reason::NO_ERROR)
        );
        assert!(is_unprocessed && error.is_remote(), "{error}");
    };
    let early = connect().await;
    member.peers.secured().unwrap().end_permissive();
    may_be_repeated(early).await;
    may_be_repeated(connect().await).await;
}

/// Begins HTTP/2 without TLS. Returns the connection, and the entries of the node's SETTINGS frame.
async fn plain_http2(node: &PeerNode) -> std::io::Result<(tokio::net::TcpStream, Vec<(u16, u32)>)> {
    let mut stream = tokio::net::TcpStream::connect(node.address).await?;
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await?;
    let mut head = [0; 9];
    stream.read_exact(&mut head).await?;
    let mut settings = Vec::new();
    for _ in 0..head[2] / 6 {
        settings.push((stream.read_u16().await?, stream.read_u32().await?));
    }
    Ok((stream, settings))
}

/// A node that closes no connection because of its age.
fn patient(secured: Option<SecuredLinks>) -> PeerNode {
    let config = PeerConfig {
        hello_timeout: LONG_TIMEOUT * 10,
        keep_alive: LONG_TIMEOUT * 10,
        ..config()
    };
    PeerNode::secured("127.0.0.1:0", identity(2), config, echo(), secured)
}

#[tokio::test]
async fn strangers_get_few_connections_with_tiny_limits_and_keep_no_member_out() {
    let dialled = patient(Some(SecuredLinks::new(material(&[1]))));
    let mut strangers = Vec::new();
    for _ in 0..server::MAX_REFUSED_CONNECTIONS {
        strangers.push(plain_http2(&dialled).await.unwrap());
    }
    // Streams, window, frame and headers: RFC 9113, 6.5.2.
    assert_eq!(
        strangers[0].1,
        [(3, 2), (4, 65_535), (5, 16_384), (6, 16_384)]
    );
    assert!(plain_http2(&dialled).await.is_err());
    let member = node(1, &[1], echo());
    member.add_peer(&dialled);
    assert_eq!(member.call(&dialled, "x").await.unwrap(), "x");
}

#[tokio::test]
async fn a_header_that_is_repeated_by_its_index_ends_its_connection_also_without_mtls() {
    for secured in [Some(SecuredLinks::new(material(&[1]))), None] {
        let dialled = patient(secured);
        let (mut stream, _) = plain_http2(&dialled).await.unwrap();
        let unfinished_block = [&[0, 0x40, 0, 1, 0, 0, 0, 0, 1][..], &[0x90; 0x4000]].concat();
        stream.write_all(&unfinished_block).await.unwrap();
        assert!(
            tokio::time::timeout(LONG_TIMEOUT, stream.read_to_end(&mut Vec::new()))
                .await
                .is_ok()
        );
    }
}

#[tokio::test]
async fn a_foreign_hello_without_a_certificate_is_noted_as_refused() {
    let from = std::net::IpAddr::from([127, 0, 0, 1]);
    for (ring, expected) in [
        (OPEN, ForeignContact::RefusedHello(from)),
        (&[1][..], ForeignContact::Hello(from)),
    ] {
        let secured = Some(SecuredLinks::new(material(&[1])));
        let empty = PeerNode::secured(
            "127.0.0.1:0",
            NodeIdentity {
                cluster: None,
                ..identity(2)
            },
            config(),
            echo(),
            secured,
        );
        let former = node(3, ring, echo());
        let dialler = node(1, ring, echo());
        dialler.add_peer_at(&former, empty.address);
        assert!(dialler.call(&former, "x").await.is_err());
        wait_until("the hello is noted", || {
            empty.peers.foreign_contacts().take() == Some(expected)
        })
        .await;
    }
}
