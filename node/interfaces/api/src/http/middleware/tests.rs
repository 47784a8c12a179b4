//! Tests of the middleware over real sockets, with a handler that returns the headers that it gets.

use std::net::{Ipv4Addr, SocketAddr};

use callboard_base::tasks::Tasks;
use callboard_config::metrics::MetricsSpec;
use callboard_http::error::{ApiError, no_content};
use callboard_http::server::{
    HttpServer, RequestHandler, ResponseFuture, ServerLimits, ServerProtocols,
};
use callboard_telemetry::metrics::Metrics;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

use super::*;

/// Responds with the headers of the request. `/wait` waits first; the response of `/shout` has its
/// own trace header, and that of `/stream` has no length.
#[derive(Clone)]
struct Mirror {
    middleware: Arc<ApiMiddleware>,
    release: Arc<Notify>,
    arrived: Arc<Notify>,
}

impl RequestHandler for Mirror {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        let client = Ipv4Addr::LOCALHOST.into();
        self.middleware.serve(request, client, |routed, request| {
            Box::pin(self.respond(routed, request))
        })
    }
}

impl Mirror {
    async fn respond(
        &self,
        routed: Result<ApiRoute, RouteError>,
        request: Request<Body>,
    ) -> Response<Body> {
        let path = request.uri().path().to_owned();
        if path == "/wait" {
            self.arrived.notify_one();
            self.release.notified().await;
        }
        if matches!(routed, Ok(ApiRoute::Healthz)) {
            return no_content();
        }
        if path == "/stream" {
            let (sender, body) = Body::channel(2);
            for chunk in ["two ", "chunks"] {
                sender.send(Ok(chunk.into())).await.unwrap();
            }
            return Response::new(body);
        }
        let headers = format!("{:?}", request.headers());
        match request.into_body().collect(u64::MAX).await {
            Ok(_) if path == "/shout" => {
                let mut response = Response::new(Body::full("shout"));
                response
                    .headers_mut()
                    .insert(trace_context::TRACEPARENT, "mine".parse().unwrap());
                response
            }
            Ok(_) => Response::new(Body::full(headers)),
            Err(error) => ApiError::bad_request(error).into_response(),
        }
    }
}

struct MiddlewareRig {
    tasks: Tasks,
    address: SocketAddr,
    mirror: Mirror,
    metrics: Arc<Metrics>,
}

impl MiddlewareRig {
    fn new(change: impl FnOnce(&mut Config)) -> Self {
        let (tasks, metrics, mut config) = (
            Tasks::new(),
            Metrics::new("own", &MetricsSpec::default()),
            Config::new("own"),
        );
        change(&mut config);
        let sites = Arc::new(SiteRules::new(
            &config.http.allowed_origins,
            &config.http.allowed_hosts,
            Vec::new(),
        ));
        let admission = RequestAdmission::new(
            &config,
            metrics.clone(),
            Arc::default(),
            watch::channel(None).1,
            callboard_base::problems::NodeProblems::default(),
        );
        let middleware = Arc::new(ApiMiddleware::new(&config, sites, admission));
        let mirror = Mirror {
            middleware,
            release: Arc::default(),
            arrived: Arc::default(),
        };
        let server = HttpServer::new(
            tasks.clone(),
            ServerProtocols::Http1AndH2c,
            ServerLimits::default(),
        );
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        server.serve("test", listener, mirror.clone()).unwrap();
        Self {
            tasks,
            address,
            mirror,
            metrics,
        }
    }

    /// Does not use an HTTP client, because the tests check the head of the response as it was
    /// sent.
    async fn open(&self, head: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let request = format!(
            "{}\r\nhost: h\r\nconnection: close\r\n\r\n",
            head.replace('\n', "\r\n")
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    /// Sends the lines of a request's head, and returns the response as text.
    async fn ask(&self, head: &str) -> String {
        read(&mut self.open(head).await).await
    }

    async fn end(self) {
        self.tasks.join().await;
    }
}

async fn read(stream: &mut TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text.to_lowercase()
}

#[tokio::test]
async fn a_trace_is_begun_or_continued_and_sent_to_the_handler_and_to_the_caller() {
    let rig = MiddlewareRig::new(|_| {});
    let fresh = rig.ask("GET /x HTTP/1.1").await;
    let traceparent = fresh
        .lines()
        .find_map(|line| line.strip_prefix("traceparent: "))
        .unwrap();
    assert!(
        fresh
            .split("\r\n\r\n")
            .nth(1)
            .unwrap()
            .contains(traceparent),
        "{fresh}"
    );
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let continued = rig
        .ask(&format!(
            "GET /x HTTP/1.1\ntraceparent: {parent}\nbaggage: k=v"
        ))
        .await;
    assert!(
        continued.contains("traceparent: 00-0af7651916cd43dd8448eb211c80319c-"),
        "{continued}"
    );
    assert!(
        !continued.contains("b7ad6b7169203331") && continued.contains("\r\nbaggage: k=v\r\n"),
        "{continued}"
    );
    let own = rig.ask("GET /shout HTTP/1.1").await;
    assert!(
        own.contains("\r\ntraceparent: mine\r\n") && own.matches("traceparent").count() == 1,
        "{own}"
    );
    assert!(
        !rig.ask("GET /v1.0/healthz HTTP/1.1")
            .await
            .contains("traceparent")
    );
    let invalid = rig.ask("GET /x HTTP/1.1\nbaggage: invalid").await;
    assert!(
        invalid.starts_with("http/1.1 400 ") && invalid.contains("invalid baggage header"),
        "{invalid}"
    );
    rig.end().await;
}

#[tokio::test]
async fn all_requests_need_the_token_except_health_checks_and_preflights() {
    let rig = MiddlewareRig::new(|config| {
        config.api_token = Some("secret".into());
        config.http.allowed_origins = vec!["http://a".into()];
    });
    for head in [
        "GET /v1.0/metadata HTTP/1.1",
        "GET /cluster/v1/ready HTTP/1.1",
        "OPTIONS /x HTTP/1.1\norigin: http://a",
    ] {
        for token in ["", "\ndapr-api-token: wrong"] {
            let refused = rig.ask(&format!("{head}{token}")).await;
            assert!(
                refused.starts_with("http/1.1 401 ") && refused.ends_with("invalid api token"),
                "{refused}"
            );
            assert!(refused.contains("content-type: text/plain"), "{refused}");
        }
        let good = rig.ask(&format!("{head}\nDapr-Api-Token: secret")).await;
        assert!(
            good.starts_with("http/1.1 200 ") && !good.contains("secret"),
            "{good}"
        );
    }
    assert!(
        rig.ask("GET /v1.0/healthz HTTP/1.1")
            .await
            .starts_with("http/1.1 204 ")
    );
    let preflight = "OPTIONS /x HTTP/1.1\norigin: http://a\naccess-control-request-method: PUT";
    let response = rig.ask(preflight).await;
    assert!(
        response.starts_with("http/1.1 200 ")
            && response.contains("access-control-allow-origin: http://a"),
        "{response}"
    );
    rig.end().await;
}

#[tokio::test]
async fn a_body_over_the_limit_fails_when_it_is_read() {
    let rig = MiddlewareRig::new(|config| config.http.max_body = 4);
    for (head, good) in [
        ("content-length: 4\n\nfour", true),
        ("content-length: 5\n\nfives", false),
        ("transfer-encoding: chunked\n\n4\nfour\n1\ns\n0\n", false),
    ] {
        let mut stream = TcpStream::connect(rig.address).await.unwrap();
        let request =
            format!("POST /x HTTP/1.1\nhost: h\nconnection: close\n{head}\n").replace('\n', "\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let response = read(&mut stream).await;
        assert_eq!(response.starts_with("http/1.1 200 "), good, "{response}");
        assert_eq!(response.contains("stream too large"), !good, "{response}");
    }
    rig.end().await;
}

#[tokio::test]
async fn an_answer_without_a_length_counts_with_all_its_bytes() {
    let rig = MiddlewareRig::new(|_| {});
    let response = rig.ask("GET /stream HTTP/1.1").await;
    assert!(
        response.contains("transfer-encoding: chunked"),
        "{response}"
    );
    let text = rig.metrics.render();
    assert!(
        text.contains("dapr_http_server_response_bytes_sum{app_id=\"own\"} 10\n"),
        "{text}"
    );
    rig.end().await;
}

#[tokio::test]
async fn a_node_at_its_limit_refuses_calls_but_still_serves_the_requests_of_its_app() {
    let rig = MiddlewareRig::new(|config| config.limits.requests = 1);
    let mut waiting = rig.open("GET /wait HTTP/1.1").await;
    rig.mirror.arrived.notified().await;
    let refused = rig.ask("GET /x HTTP/1.1").await;
    assert!(
        refused.starts_with("http/1.1 503 ") && refused.contains("retry-after: 1"),
        "{refused}"
    );
    assert!(refused.contains("err_overloaded"), "{refused}");
    let callback = rig.ask("GET /v1.0/actors/t/i/state/k HTTP/1.1").await;
    assert!(callback.starts_with("http/1.1 200 "), "{callback}");
    rig.mirror.release.notify_one();
    assert!(read(&mut waiting).await.starts_with("http/1.1 200 "));
    assert!(
        rig.ask("GET /x HTTP/1.1")
            .await
            .starts_with("http/1.1 200 ")
    );
    let text = rig.metrics.render();
    let refused = "dapr_http_server_request_count{app_id=\"own\",method=\"GET\",path=\"/x\",status=\"503\"} 1";
    assert!(text.contains(refused), "{text}");
    assert!(text.contains("error_code=\"ERR_OVERLOADED\"} 1"), "{text}");
    assert!(
        text.contains("callboard_http_requests_in_flight{app_id=\"own\"} 0"),
        "{text}"
    );
    rig.end().await;
}
