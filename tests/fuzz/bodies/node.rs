//! What clients, apps and other nodes send to a node, and files that it reads.

use std::collections::HashSet;
use std::fmt::Debug;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use callboard::fuzzing::{
    BackupRecord, CommandChanges, MAX_APPS, importable_rows, parse_apps, read_manifest,
};
use callboard_actors::api::transaction::parse_operations;
use callboard_actors::host::activation_journal::ActivationJournal;
use callboard_actors::protocol::{convert, convert_handover, load, scan};
use callboard_actors_core::fence::FenceLimits;
use callboard_admin::AdminRequest;
use callboard_admin::parameters::PageLimit;
use callboard_admin::requests::ListActors;
use callboard_api::fuzzing::route;
use callboard_app::fuzzing::{StreamRequest, parse_response};
use callboard_app::header_filter::{filter_request, filter_response, is_hop_by_hop};
use callboard_app::method::{InvokedMethod, RequestedMethod};
use callboard_app::path::{push_keeping_escapes, push_method, push_segment};
use callboard_base::compute::ComputePool;
use callboard_base::tasks::Tasks;
use callboard_handler::cursor::{cursor_from_parts, decode_cursor};
use callboard_handler::query::QueryParameters;
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, Http1Pool, PoolLimits};
use callboard_http::client::net::ServerAddress;
use callboard_http::escaping::{PlusMeaning, UnescapeError, clean, is_url, percent_decode};
use callboard_http::fuzzing::{
    FRAME_HEAD, MAX_FRAME_SIZE, encode_frames, offers_h2c, opening_length,
};
use callboard_http::grpc::frame;
use callboard_http::server::{
    HttpServer, RequestHandler, ResponseFuture, ServedResponse, ServerLimits, ServerProtocols,
};
use callboard_http::trace_context::{BAGGAGE, SpanContext, TRACEPARENT, TRACESTATE, accept};
use callboard_invoke::fuzzing::{ExternalClient, join_url, resolve_location, wants_events};
use callboard_invoke::target::{APP_ID, InvokeTarget, RequestedTarget, find, parse};
use callboard_machine::partition::ActorOp;
use callboard_os::checksum;
use callboard_policy::resiliency::breaker::BreakerCounts;
use callboard_policy::workflow::WorkflowOperation;
use callboard_proto::calls as wire;
use callboard_proto::dapr::runtime::subscribe_actor_events_response_alpha1::ResponseType;
use callboard_registry_core::memory::MemoryRegistry;
use callboard_registry_server::fuzzing::{decode_request, decode_response, encode_request};
use callboard_resources::resiliency::trip;
use callboard_resources::{ResourceFiles, ResourceReader, Resources};
use callboard_stores::state::{parse_bulk_get, parse_items, parse_transaction};
use callboard_types::{ClusterId, Timestamp};
use callboard_util::Instant;
use futures_util::FutureExt;
use http::header::{AUTHORIZATION, CONNECTION, HOST, HeaderName, HeaderValue, UPGRADE};
use http::{HeaderMap, Method, Request, Response, Uri};
use hyper::body::Incoming;
use prost::Message;
use serde_json::value::RawValue;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Far longer than an exchange on one machine takes, and shorter than any limit of a server or a
/// client.
const IN_TIME: Duration = Duration::from_secs(4);

/// The first lines of the input, as the values of these headers.
fn headers_of(names: &[HeaderName], data: &[u8]) -> HeaderMap {
    let lines = names
        .iter()
        .zip(data.splitn(names.len(), |byte| *byte == b'\n'));
    lines
        .filter_map(|(name, line)| Some((name.clone(), HeaderValue::from_bytes(line).ok()?)))
        .collect()
}

/// Runs an exchange over a socket. It must end in time.
fn in_time(exchange: impl Future<Output = ()>) {
    // Polls the sockets after every step, so that each side notices the other at once.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .event_interval(1)
        .build();
    let ended = runtime
        .expect("a runtime")
        .block_on(async { tokio::time::timeout(IN_TIME, exchange).await });
    assert!(ended.is_ok(), "the exchange does not end");
}

/// A verb and a path. Cleaning a clean path changes nothing, and a clean path has no `..`.
pub fn api_route(data: &[u8]) {
    let Some((verb, path)) = data.split_first() else {
        return;
    };
    let path = String::from_utf8_lossy(path);
    let verbs = [
        Method::GET,
        Method::POST,
        Method::PUT,
        Method::DELETE,
        Method::PATCH,
        Method::OPTIONS,
    ];
    let cleaned = clean(&path);
    assert!(cleaned.starts_with('/'));
    assert_eq!(clean(&cleaned), cleaned);
    assert!(
        !cleaned.split('/').any(|segment| segment == ".."),
        "{cleaned}"
    );
    // `route` must not panic. Other tests check which route it finds.
    drop(route(&verbs[usize::from(verb % 6)], &path));
}

/// A state transaction. Each stored value has a key and is JSON, and expires in the future or
/// never.
pub fn api_transaction(data: &[u8]) {
    let now = Timestamp::from_secs(1);
    // One by one, so that a refused operation does not hide the others.
    for row in serde_json::from_slice::<Vec<&RawValue>>(data).unwrap_or_default() {
        for op in parse_operations(format!("[{row}]").as_bytes(), now).unwrap_or_default() {
            match &op {
                ActorOp::Upsert {
                    key,
                    value,
                    expires_at,
                } => {
                    assert!(!key.is_empty() && expires_at.is_none_or(|at| at > now));
                    assert!(serde_json::from_slice::<&RawValue>(value).is_ok());
                }
                ActorOp::Delete { key } | ActorOp::Expect { key, .. } => assert!(!key.is_empty()),
                ActorOp::PutReminder { .. }
                | ActorOp::DeleteReminder { .. }
                | ActorOp::ReminderFired { .. }
                | ActorOp::ReminderDropped { .. }
                | ActorOp::ReminderDiscarded { .. }
                | ActorOp::Intent { .. }
                | ActorOp::Topic { .. }
                | ActorOp::Key(_)
                | ActorOp::DeleteActor => panic!("a transaction has no {op:?}"),
            }
        }
    }
}

/// The input as each kind of body of the state API. Every value that would be stored is JSON.
pub fn api_state(data: &[u8]) {
    let mut found = parse_items(data).unwrap_or_default();
    let operations = parse_transaction(data)
        .map(|transaction| transaction.operations)
        .unwrap_or_default();
    found.extend(
        operations
            .into_iter()
            .filter_map(|operation| operation.request),
    );
    for item in found {
        assert!(
            serde_json::from_slice::<&RawValue>(&item.value).is_ok(),
            "{item:?}"
        );
    }
    drop(parse_bulk_get(data));
}

/// A query string. Its limits are valid, and a cursor is the same after it is printed and parsed
/// again.
pub fn api_admin_query(data: &[u8]) {
    fn check<const N: usize>(after: Option<&str>) {
        let Ok(Some(parts)) = decode_cursor::<N>(after) else {
            return;
        };
        let printed = cursor_from_parts(parts.clone());
        assert_eq!(
            decode_cursor::<N>(Some(&printed)).ok().flatten(),
            Some(parts)
        );
    }
    let text = String::from_utf8_lossy(data);
    if let Ok(request) = ListActors::decode(&[], &text) {
        assert!((1..=PageLimit::MAX.0).contains(&request.limit.0));
    }
    let Ok(query) = QueryParameters::parse(&text) else {
        return;
    };
    check::<2>(query.get("after"));
    check::<3>(query.get("after"));
    check::<5>(query.get("after"));
}

/// Any bytes on a connection, in any protocol. The connection ends after the client has closed its
/// side.
pub fn server_connection(data: &[u8]) {
    const MAX_BODY: u64 = 64 << 10;
    /// Steps of the server before the client closes its side. An HTTP/2 server does not answer a
    /// client that has left.
    const STEPS: usize = 64;

    #[derive(Clone)]
    struct Echo;

    impl RequestHandler for Echo {
        fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
            Box::pin(async move {
                let (head, body) = request.into_parts();
                let body = Body::incoming(body, head.version, MAX_BODY)
                    .collect(MAX_BODY)
                    .await;
                Response::new(ServedResponse::from(Body::full(body.unwrap_or_default())))
            })
        }
    }

    in_time(async {
        let tasks = Tasks::new();
        let server = HttpServer::new(
            tasks.clone(),
            ServerProtocols::Http1AndH2c,
            ServerLimits::default(),
        );
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        server
            .serve("fuzzed", listener, Echo)
            .expect("the server begins");
        let mut client = TcpStream::connect(address)
            .await
            .expect("the server accepts");
        // The server may close the connection early, so the writes may fail.
        let _ = client.write_all(data).await;
        for _ in 0..STEPS {
            tokio::task::yield_now().await;
        }
        let _ = client.shutdown().await;
        let _ = client.read_to_end(&mut Vec::new()).await;
        while server.connections() > 0 {
            tokio::task::yield_now().await;
        }
        tasks.join().await;
    });
}

/// The values of `upgrade`, `connection`, `http2-settings` and `host`, one per line. The end of a
/// client's first frame is found as soon as the frame is complete, and the request becomes whole
/// frames of stream 1.
pub fn server_upgrade(data: &[u8]) {
    let (mut head, ()) = Request::new(()).into_parts();
    head.headers = headers_of(
        &[
            UPGRADE,
            CONNECTION,
            HeaderName::from_static("http2-settings"),
            HOST,
        ],
        data,
    );
    let _ = offers_h2c(&head.headers);
    if let Ok(Some(end)) = opening_length(data) {
        assert!(matches!(opening_length(&data[..end]), Ok(Some(again)) if again == end));
        assert!(matches!(opening_length(&data[..end - 1]), Ok(None)));
    }
    let frames = encode_frames(&head, data);
    let mut rest = &frames[..];
    while let Some((frame, after)) = rest.split_at_checked(FRAME_HEAD) {
        let length =
            usize::from(frame[0]) << 16 | usize::from(frame[1]) << 8 | usize::from(frame[2]);
        assert!(length <= MAX_FRAME_SIZE && length <= after.len() && frame[5..] == [0, 0, 0, 1]);
        rest = &after[length..];
    }
    assert!(rest.is_empty());
}

/// A path and the values of `dapr-app-id` and `authorization`, one per line. A target is never
/// empty, and the headers have priority over the path.
pub fn invoke_target(data: &[u8]) {
    let end = data
        .iter()
        .position(|byte| *byte == b'\n')
        .unwrap_or(data.len());
    let path = String::from_utf8_lossy(&data[..end]);
    let headers = headers_of(
        &[APP_ID, AUTHORIZATION],
        data.get(end + 1..).unwrap_or_default(),
    );
    // This path names no target, so only the headers can name one.
    let named = match find("/x", &headers) {
        Ok(RequestedTarget::Call { target, .. }) => Some(target),
        _ => None,
    };
    match find(&path, &headers) {
        Ok(RequestedTarget::Call { target, .. }) => {
            assert!(!target.is_empty() && named.is_none_or(|named| named == target));
            if let Ok(InvokeTarget::App(name)) = parse(&target) {
                assert!(!name.app_id.is_empty() && name.namespace != Some(""));
            }
        }
        Ok(RequestedTarget::NoMethod { target }) => assert!(!target.is_empty() && named.is_none()),
        Ok(RequestedTarget::NoTarget) => assert!(named.is_none()),
        Err(UnescapeError::Escape(_) | UnescapeError::Utf8(_)) => {}
    }
}

/// An accepted method stays the same when it is forwarded, and no app can read a `..` in it.
pub fn invoke_method(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    for wanted in [RequestedMethod::Path(text), RequestedMethod::Name(text)] {
        let Ok(method) = InvokedMethod::parse(wanted) else {
            continue;
        };
        assert!(
            method.path.starts_with('/') && !method.path.starts_with("//"),
            "{method:?}"
        );
        assert!(
            method
                .path
                .split('/')
                .all(|name| !matches!(name, "." | "..")),
            "{method:?}"
        );
        let sent_on =
            InvokedMethod::parse(RequestedMethod::Path(&method.path)).map(|again| again.path);
        assert_eq!(sent_on, Ok(method.path));
    }
}

/// Lines of `name: value`. Headers that concern only one connection are never forwarded, in either
/// direction.
pub fn invoke_headers(data: &[u8]) {
    /// A server accepts no more headers either.
    const MOST: usize = 100;
    let mut given = HeaderMap::new();
    for line in data.split(|byte| *byte == b'\n').take(MOST) {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else {
            continue;
        };
        let parsed = (
            HeaderName::from_bytes(&line[..colon]),
            HeaderValue::from_bytes(line[colon + 1..].trim_ascii()),
        );
        if let (Ok(name), Ok(value)) = parsed {
            given.append(name, value);
        }
    }
    for way in [filter_request, filter_response] {
        let mut headers = given.clone();
        way(&mut headers);
        assert!(
            !headers.keys().any(|name| is_hop_by_hop(name.as_str())),
            "{headers:?}"
        );
        assert!(headers.len() <= given.len());
    }
    let _ = wants_events(&given);
}

/// A base URL, a path and a `Location`, one per line. Calls and redirects go only to HTTP and
/// HTTPS.
pub fn invoke_url(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut lines = text.splitn(3, '\n');
    let mut line = || lines.next().unwrap_or_default();
    let (base, path, location) = (line(), line(), line());
    let Ok(path) = path.parse::<Uri>() else {
        return;
    };
    let Some(url) = Some(base)
        .filter(|base| is_url(base))
        .and_then(|base| join_url(base, &path).ok())
    else {
        return;
    };
    let external = ExternalClient::default();
    for url in [Some(&url), resolve_location(&url, location).as_ref()]
        .into_iter()
        .flatten()
    {
        assert!(matches!(url.scheme_str(), Some("http" | "https")), "{url}");
        if let Ok(pool) = external.pool(url, None, Duration::ZERO) {
            assert!(
                !pool.address().host.is_empty()
                    && HeaderValue::from_str(&pool.address().authority()).is_ok()
            );
        }
    }
}

/// Messages between nodes about actors. A message that can be read is the same after it is written
/// and read again.
pub fn actor_calls(data: &[u8]) {
    fn crossed<M: Message + Default + PartialEq + Clone + Debug>(
        data: &[u8],
        cross: impl Fn(M) -> Option<M>,
    ) {
        if let Some(once) = M::decode(data).ok().and_then(&cross) {
            assert_eq!(cross(once.clone()), Some(once));
        }
    }
    let (cluster, now) = (ClusterId(1), Instant(1_000));
    crossed(data, |mut ask: wire::ActorRequest| {
        let (actor, read) = convert::decode_actor_request(cluster, ask.clone()).ok()?;
        let mut written = convert::encode_actor_request(&actor, &read);
        // The clock runs between reading and writing, so less time may be left.
        if let (Some(given), Some(left)) = (timeout_of(&mut ask), timeout_of(&mut written)) {
            assert!(*left <= *given);
            *left = *given;
        }
        Some(written)
    });
    crossed(data, |response| {
        convert::decode_actor_response(response)
            .ok()
            .map(convert::encode_actor_response)
    });
    crossed(data, |report| {
        convert::decode_seal_report(cluster, report, now)
            .ok()
            .map(|one| convert::encode_seal_report(&one, 0, now))
    });
    crossed(data, |hosted| {
        Some(convert::encode_hosted(&convert::decode_hosted(hosted)))
    });
    crossed(data, |handing| {
        let (partition, handed) = convert_handover::decode_notice(cluster, handing).ok()?;
        Some(convert_handover::encode_notice(partition, &handed))
    });
    crossed(data, |scan| {
        scan::decode_scan(scan)
            .ok()
            .map(|(partition, scan)| scan::encode_scan(partition, &scan))
    });
    if let Ok(actors) = load::decode_actors(Bytes::copy_from_slice(data)) {
        assert_eq!(
            load::decode_actors(load::encode_actors(&actors)).ok(),
            Some(actors)
        );
    }
}

/// The milliseconds for which a request may still wait.
fn timeout_of(ask: &mut wire::ActorRequest) -> Option<&mut u64> {
    use wire::actor_request::Request::{Delete, Import, Turn};
    let (Turn(wire::Turn { timeout_ms, .. })
    | Delete(wire::Delete { timeout_ms })
    | Import(wire::Import { timeout_ms, .. })) = ask.request.as_mut()?
    else {
        return None;
    };
    Some(timeout_ms)
}

/// A segment stays one segment, a method keeps its slashes, both decode to the original, and every
/// path is a URI.
pub fn app_path(data: &[u8]) {
    const MAX_URI: usize = u16::MAX as usize - 1;
    let text = String::from_utf8_lossy(data);
    let (mut segment, mut method, mut verbatim) = ("/".to_owned(), "/".to_owned(), "/".to_owned());
    push_segment(&mut segment, &text);
    push_method(&mut method, &text);
    assert_eq!(segment.matches('/').count(), 1);
    assert_eq!(method.matches('/').count(), 1 + text.matches('/').count());
    for path in [&segment, &method] {
        assert_eq!(
            percent_decode(&path.as_bytes()[1..], PlusMeaning::Literal).as_deref(),
            Ok(text.as_bytes())
        );
    }
    push_keeping_escapes(&mut verbatim, data);
    for path in [segment, method, verbatim] {
        let is_uri = path
            .parse::<Uri>()
            .is_ok_and(|uri| uri.path() == path && uri.query().is_none());
        assert!(is_uri || path.len() > MAX_URI, "{path}");
    }
}

/// Any bytes as an app's response. Reading it ends, and its body is not longer than the limit.
pub fn app_answer(data: &[u8]) {
    const MAX_BODY: u64 = 1 << 10;
    in_time(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let address = ServerAddress {
            host: "127.0.0.1".to_owned(),
            port,
            tls: None,
            timeout: IN_TIME,
            is_external: false,
        };
        let pool = Http1Pool::new(
            address,
            PoolLimits {
                max_connections: 1,
                max_idle: 1,
                idle_timeout: IN_TIME,
                max_head_bytes: 4 << 10,
            },
        );
        let responses = async {
            let (mut app, _) = listener.accept().await.expect("the client connects");
            let _request = app.read(&mut [0; 1024]).await;
            // The client closes the connection when it has read enough, so both calls may fail.
            let _ = app.write_all(data).await;
            let _ = app.shutdown().await;
        };
        let asks = async {
            let request = Request::get("/")
                .header(HOST, "app")
                .body(Body::empty())
                .expect("a request");
            let Ok(response) = pool.send(request, ALWAYS_OPEN).await else {
                return;
            };
            if let Ok(whole) = response.into_body().collect(MAX_BODY).await {
                assert!(whole.is_none_or(|body| body.len() as u64 <= MAX_BODY));
            }
        };
        tokio::join!(responses, asks);
        assert!(
            pool.is_unused(),
            "the connection counts as used after its end"
        );
    });
}

/// A path and a body, one per line, as a request; and the whole input as a message. The message for
/// a request keeps the actor's type, and each response has a valid status.
pub fn app_events(data: &[u8]) {
    if let Some(message) = Message::decode(data).ok().and_then(parse_response) {
        assert!(message.1.status().as_u16() >= 200);
    }
    let end = data
        .iter()
        .position(|byte| *byte == b'\n')
        .unwrap_or(data.len());
    let Ok(uri) = Uri::try_from(&data[..end]) else {
        return;
    };
    let body = Bytes::copy_from_slice(data.get(end + 1..).unwrap_or_default());
    for method in [Method::PUT, Method::DELETE] {
        let mut request = Request::new(body.clone());
        (*request.method_mut(), *request.uri_mut()) = (method, uri.clone());
        let Some(asked) = StreamRequest::parse(&request) else {
            continue;
        };
        let (actor_type, is_end) = (asked.actor_type.clone(), asked.is_deactivation());
        let message = asked.into_message("1".to_owned()).response_type;
        let ends = matches!(&message, Some(ResponseType::DeactivateRequest(end)) if end.actor_type == actor_type);
        assert_eq!(ends, is_end);
    }
}

/// Messages, read as a stream and one by one. Both ways accept the same messages, and none over the
/// limit.
pub fn grpc_frames(data: &[u8]) {
    const LIMIT: u64 = 64;
    const HEAD: usize = 5;
    static POOL: LazyLock<ComputePool> = LazyLock::new(ComputePool::default);
    let mut rest = Bytes::copy_from_slice(data);
    let mut stream = frame::GrpcMessages::new(Body::full(rest.clone()), LIMIT);
    while let Ok(message) = frame::extract_message(rest.clone(), LIMIT) {
        assert!(message.len() as u64 <= LIMIT && rest[HEAD..].starts_with(&message));
        rest.advance(HEAD + message.len());
        // The stream also decodes each message, so it may find that one is malformed.
        let next = stream.next::<()>(&POOL, "app").now_or_never();
        assert!(
            matches!(next, Some(Ok(Some(())) | Err(frame::Error::Malformed(_)))),
            "{next:?}"
        );
    }
    let end = stream.next::<()>(&POOL, "app").now_or_never();
    assert!(
        if rest.is_empty() {
            matches!(end, Some(Ok(None)))
        } else {
            matches!(end, Some(Err(_)))
        },
        "{end:?}"
    );
}

/// `traceparent`, `tracestate` and `baggage`, one per line. The forwarded context is valid, and the
/// next node accepts it as the same trace.
pub fn trace_context(data: &[u8]) {
    let mut headers = headers_of(&[TRACEPARENT, TRACESTATE, BAGGAGE], data);
    let Ok(span) = accept(&mut headers, || (1, 2), |_trace| false) else {
        return;
    };
    let parsed = SpanContext::from_headers(&headers);
    assert!(parsed.is_some() && headers.get(&TRACEPARENT) == Some(&span.traceparent));
    assert_eq!(headers.get(&TRACESTATE), span.tracestate.as_ref());
    let trace =
        |context: Option<SpanContext>| context.map(|context| (context.trace, context.is_sampled));
    let again = accept(&mut headers, || (3, 4), |_trace| false);
    assert_eq!(trace(again.ok().map(|span| span.context)), trace(parsed));
}

/// The journal of an earlier process. Its entries are the same after it is written and read again.
pub fn activation_journal(data: &[u8]) {
    let directory = tempfile::tempdir().expect("a folder");
    let path = directory.path().join("opened");
    let listed = || {
        let (_, fence) = ActivationJournal::open(path.clone(), FenceLimits::default())
            .expect("the list is read");
        fence.opened().cloned().collect::<HashSet<_>>()
    };
    // Only a line with its checksum reaches the parser.
    let sealed: String = String::from_utf8_lossy(data)
        .lines()
        .map(|line| checksum::seal(line) + "\n")
        .collect();
    for content in [data, sealed.as_bytes()] {
        std::fs::write(&path, content).expect("write the list");
        assert_eq!(listed(), listed());
    }
}

/// A text as a resource file and as a Configuration. Every endpoint that is accepted can be used.
pub fn resources(data: &[u8]) {
    let text = String::from_utf8_lossy(data).into_owned();
    let reader = ResourceReader {
        app_id: "app",
        namespace: Some("default"),
        env: |name| Some(format!("<{name}>")),
        secrets: &Default::default(),
        app_speaks_grpc: false,
        own_files: &Default::default(),
        ignored_middleware: &[],
        forwarded: &[],
    };
    // The text after the last `---` is also the file of a secret store.
    let secrets = text.rsplit("---\n").next().unwrap_or_default();
    let named = vec![(PathBuf::from("fuzz.yaml"), text.clone())];
    let resources = ResourceFiles {
        resources: named.clone(),
        ..ResourceFiles::default()
    };
    let configuration = ResourceFiles {
        configurations: named,
        ..ResourceFiles::default()
    };
    for files in [resources, configuration] {
        let Ok((resources, _complaints)) =
            Resources::from_files(files, reader, &|_| Ok(secrets.to_owned()), None)
        else {
            continue;
        };
        for endpoint in &resources.endpoints {
            assert!(
                resources
                    .endpoint(&endpoint.name)
                    .is_some_and(|found| Arc::ptr_eq(found, endpoint))
            );
            assert!(is_url(&endpoint.base_url) && !endpoint.base_url.ends_with('/'));
        }
        assert_eq!(
            resources.executors.is_some(),
            !resources.resiliencies.is_empty()
        );
        let access = &resources.workflow_access;
        let stranger = "x".repeat(3 * text.len() + 100);
        assert_eq!(
            access.allows(&stranger, WorkflowOperation::Get, "order"),
            access.names.is_empty()
        );
    }
}

/// A node's response, a page of rows, or an exported line. The command shows or skips it.
pub fn cli_answer(data: &[u8]) {
    use callboard::fuzzing::commands::{
        AdminRequest, GetState, ListActors, ListReminders, PageProgress, show_actors,
        show_reminders,
    };

    let body = Bytes::copy_from_slice(data);
    if let Ok(page) = ListActors::decode_response(body.clone()) {
        assert!(
            show_actors(page.actors, &mut Vec::new()).is_ok(),
            "writing to memory does not fail"
        );
    }
    if let Ok(page) = ListReminders::decode_response(body) {
        assert!(
            show_reminders(page, &mut Vec::new()).is_ok(),
            "writing to memory does not fail"
        );
    }
    let mut passed = PageProgress::default();
    // Lines that are not rows are refused.
    let _ = passed.write_rows(data, &mut Vec::new());
    let next = GetState {
        after: passed.next_cursor(1, None),
        ..GetState::default()
    };
    let page = AdminRequest::encode(&next, ())
        .expect("any cursor can be sent")
        .target;
    assert!(page.parse::<Uri>().is_ok() || page.len() > usize::from(u16::MAX));
}

/// The text of a run file. Every app in it has an id, and each of its flags begins with `--`.
pub fn cli_run_file(data: &[u8]) {
    let Ok(members) = parse_apps(&String::from_utf8_lossy(data), Path::new("/")) else {
        return;
    };
    assert!((1..=MAX_APPS).contains(&members.len()));
    for member in members {
        assert!(
            !member.app_id.is_empty() && member.flags.iter().all(|flag| flag.starts_with("--"))
        );
    }
}

/// A row is the same after it is written as a line and read again, as the loader does with
/// reminders.
fn assert_survives_its_line(row: BackupRecord) {
    let mut line = Vec::new();
    row.write_line(&mut line);
    assert_eq!(BackupRecord::from_line(&line).ok(), Some(row));
}

/// The lines of a file for `import`.
pub fn cli_import_lines(data: &[u8]) {
    let lines: Vec<&[u8]> = data.split(|byte| *byte == b'\n').collect();
    importable_rows(&lines)
        .into_iter()
        .for_each(assert_survives_its_line);
}

/// Rows of Dapr in Redis or etcd. Each is a key, a line break and a value, and `~~` stands between
/// two of them.
pub fn cli_import_values(data: &[u8]) {
    let (mut lines, mut rest) = (Vec::new(), data);
    while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
        let (key, after) = (String::from_utf8_lossy(&rest[..end]), &rest[end + 1..]);
        let length = after
            .windows(2)
            .position(|pair| pair == b"~~")
            .unwrap_or(after.len());
        lines.push(
            serde_json::json!({"key": key, "valueBase64": STANDARD.encode(&after[..length])})
                .to_string(),
        );
        rest = after.get(length + 2..).unwrap_or_default();
    }
    let lines: Vec<&[u8]> = lines.iter().map(String::as_bytes).collect();
    importable_rows(&lines)
        .into_iter()
        .for_each(assert_survives_its_line);
}

/// A line of a backup: a row, or the changes of a command. It is the same after it is written and
/// read again.
pub fn backup_lines(data: &[u8]) {
    if let Ok(row) = BackupRecord::from_line(data) {
        assert_survives_its_line(row);
    }
    if let Ok(command) = CommandChanges::from_line(data) {
        let mut line = Vec::new();
        command.write_line(&mut line);
        assert_eq!(CommandChanges::from_line(&line).ok(), Some(command));
    }
}

/// A manifest in a bucket. It is accepted only with the cut that its name has.
pub fn backup_manifest(data: &[u8]) {
    assert!(read_manifest(data).is_none_or(|backup| backup.last_cut == Timestamp::from_secs(1)));
}

/// Any bytes as a message between nodes about the registry. A request that can be read is the same
/// after it is forwarded, and gets a response.
pub fn registry_messages(data: &[u8]) {
    if let Ok(response) = wire::RegistryAnswer::decode(data) {
        assert!(decode_response(response).status.as_u16() >= 100);
    }
    let Some((id, request)) = wire::RegistryCall::decode(data)
        .ok()
        .and_then(decode_request)
    else {
        return;
    };
    let (same, again) =
        decode_request(encode_request(id, &request, false)).expect("its own message");
    assert_eq!(
        (same, &again.path, &again.query, &again.body),
        (id, &request.path, &request.query, &request.body)
    );
    let (response, _) = MemoryRegistry::default().run(&request);
    assert!(response.status.as_u16() >= 100);
}

/// A parsed expression can be evaluated for the lowest and the highest counts; `holds` has the
/// assertions.
pub fn resources_trip(data: &[u8]) {
    let Ok(trip) = trip::compile(&String::from_utf8_lossy(data)) else {
        return;
    };
    let most = u32::MAX;
    let _ = trip.holds(&BreakerCounts::default());
    let _ = trip.holds(&BreakerCounts {
        requests: most,
        total_successes: most,
        total_failures: most,
        consecutive_successes: most,
        consecutive_failures: most,
    });
}

/// The envelope of a client of Nacos. Its content is not larger than itself.
pub fn nacos_envelope(data: &[u8]) {
    let decoded = callboard_registry_server::fuzzing::NacosEnvelope::decode(data);
    if let Ok(Ok((message, login))) = decoded.map(|envelope| envelope.open()) {
        assert!(
            message.kind.len() + message.body.len() + login.token.map_or(0, |token| token.len())
                <= data.len()
        );
    }
}
