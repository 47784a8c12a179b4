//! Tests of the app channel over real sockets: what it sends, which connections it reuses, and
//! which errors it returns.

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use callboard_config::AppProtocol;
use callboard_config::metrics::MetricsSpec;
use callboard_http::client::net::ServerAddress;
use callboard_telemetry::metrics::Metrics;
use callboard_tests::app::{App, MAX_STREAMS, Reply};
use callboard_tests::raw::{read_request, send};
use callboard_tests::tls::self_signed;
use callboard_tests::wait::{Gate, TIMEOUT, eventually, stays};
use http::StatusCode;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::*;

const LIMITS: ChannelLimits = ChannelLimits {
    head: 4_096,
    metadata: 1 << 20,
    body: 1 << 20,
    message: 1 << 20,
    response: Duration::from_secs(60),
};

struct AppChannelRig {
    tasks: Tasks,
    channel: AppChannel,
}

impl AppChannelRig {
    fn new(tasks: Tasks, config: AppConfig) -> Self {
        let channel = AppChannel::start(
            Some(config),
            "own",
            Some("app-token".into()),
            &tasks,
            LIMITS,
            AppCalls::default(),
        );
        Self { tasks, channel }
    }

    /// The metrics page of the channel.
    fn metrics(&self) -> Arc<Metrics> {
        let metrics = Metrics::new("own", &MetricsSpec::default());
        self.channel.metrics().register(&metrics);
        metrics
    }

    async fn until(&self, what: impl FnMut(&AppView) -> bool) -> AppView {
        self.channel.watch().wait_for(what).await.unwrap().clone()
    }

    async fn end(self) {
        self.tasks.join().await;
    }
}

fn put(path: &str, body: &'static str) -> Request<Bytes> {
    Request::builder()
        .method("PUT")
        .uri(path)
        .body(Bytes::from_static(body.as_bytes()))
        .unwrap()
}

/// An app that hosts cats and returns "ok".
async fn hosting() -> App {
    let app = App::hosting(&["cat"]).await;
    app.respond_with("/x", 200, "ok");
    app
}

fn config(app: &App) -> AppConfig {
    AppConfig::new(app.port())
}

#[tokio::test]
async fn a_call_carries_host_and_app_token_and_returns_the_whole_answer() {
    let tasks = Tasks::new();
    let app = App::plain().await;
    app.respond_with("/actors/", 207, "done");
    let rig = AppChannelRig::new(tasks, config(&app));
    let mut request = put("/actors/t/i/method/m?q=1", "body");
    request
        .headers_mut()
        .insert(API_TOKEN, HeaderValue::from_static("of the caller"));
    let response = rig.channel.call_gated(request, ALWAYS_OPEN).await.unwrap();
    assert_eq!(
        (response.status().as_u16(), response.body().as_ref()),
        (207, &b"done"[..])
    );
    let seen = &app.calls_to("/actors/")[0];
    assert_eq!(
        (
            seen.method.as_str(),
            seen.path.as_str(),
            seen.query.as_deref(),
            seen.body.as_ref()
        ),
        ("PUT", "/actors/t/i/method/m", Some("q=1"), &b"body"[..])
    );
    assert_eq!(seen.headers[HOST], app.address.to_string().as_str());
    assert_eq!(seen.headers[API_TOKEN], "app-token");
    rig.end().await;
}

#[tokio::test]
async fn calls_one_after_another_share_a_connection() {
    let tasks = Tasks::new();
    let app = hosting().await;
    let rig = AppChannelRig::new(tasks, config(&app));
    rig.until(|view| view.config_read).await;
    for _ in 0..10 {
        rig.channel
            .call_gated(put("/x", ""), ALWAYS_OPEN)
            .await
            .unwrap();
    }
    // The supervisor's dials (one to find the port, then one a second) carry no request.
    assert!(app.accepted() <= 5, "{}", app.accepted());
    rig.end().await;
}

#[tokio::test]
async fn a_connection_that_the_app_closed_while_idle_is_replaced_before_anything_is_sent() {
    let tasks = Tasks::new();
    let (count, counted) = (Arc::new(AtomicUsize::new(0)), mpsc::unbounded_channel());
    let (closed, mut was_closed) = counted;
    let requests = count.clone();
    let app = App::scripted(move |mut stream| {
        let (requests, closed) = (requests.clone(), closed.clone());
        async move {
            let Ok(request) = read_request(&mut stream).await else {
                return;
            };
            if request.starts_with("PUT") {
                requests.fetch_add(1, Ordering::SeqCst);
            }
            // The response does not say that the connection closes.
            send(
                &mut stream,
                "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok",
            )
            .await;
            drop(stream);
            closed.send(request).unwrap();
        }
    })
    .await;
    let rig = AppChannelRig::new(tasks, config(&app));
    for _ in 0..3 {
        let response = rig
            .channel
            .call_gated(put("/x", "b"), ALWAYS_OPEN)
            .await
            .unwrap();
        assert_eq!(response.body(), "ok");
        while !was_closed.recv().await.unwrap().starts_with("PUT") {}
    }
    assert_eq!(count.load(Ordering::SeqCst), 3);
    rig.end().await;
}

#[tokio::test]
async fn a_request_is_not_repeated_if_the_app_closes_the_connection_after_it() {
    let tasks = Tasks::new();
    let count = Arc::new(AtomicUsize::new(0));
    let requests = count.clone();
    let app = App::scripted(move |mut stream| {
        let requests = requests.clone();
        async move {
            if read_request(&mut stream)
                .await
                .is_ok_and(|request| request.starts_with("PUT"))
            {
                requests.fetch_add(1, Ordering::SeqCst);
            }
        }
    })
    .await;
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            read_config: false,
            ..config(&app)
        },
    );
    let error = rig
        .channel
        .call_gated(put("/x", "b"), ALWAYS_OPEN)
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Lost(_)), "{error:?}");
    assert!(
        error
            .to_string()
            .starts_with("error invoking app channel: ")
    );
    assert_eq!(count.load(Ordering::SeqCst), 1);
    rig.end().await;
}

#[tokio::test]
async fn a_request_counts_as_not_sent_if_an_app_that_shuts_down_has_not_read_it() {
    let large: &str = "b".repeat(5_000).leak();
    for (body, reads, closes_port, is_unsent) in [
        ("b", false, true, true),
        ("b", true, true, false),
        ("b", false, false, false),
        (large, false, true, false),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = AppConfig {
            read_config: false,
            ..AppConfig::new(listener.local_addr().unwrap().port())
        };
        let rig = AppChannelRig::new(Tasks::new(), config);

        let app = async {
            // The node also connects only to check the port.
            let mut stream = loop {
                let (stream, _) = listener.accept().await.unwrap();
                let mut method = [0; 3];
                if stream.peek(&mut method).await.is_ok() && method == *b"PUT" {
                    break stream;
                }
            };
            if reads {
                read_request(&mut stream).await.unwrap();
            }
            let listener = (!closes_port).then_some(listener);
            drop(stream);
            listener
        };
        let (response, _listener) =
            tokio::join!(rig.channel.call_gated(put("/x", body), ALWAYS_OPEN), app);

        let error = response.unwrap_err();
        assert_eq!(
            matches!(error, Error::NotSent(_)),
            is_unsent,
            "{reads}, {closes_port}: {error:?}"
        );
        rig.end().await;
    }
}

#[tokio::test]
async fn a_closed_port_means_that_nothing_was_sent() {
    let tasks = Tasks::new();
    let app = hosting().await;
    let config = config(&app);
    drop(app);
    let rig = AppChannelRig::new(tasks, config);
    // The port closes when the listener's task ends. Until then, a call may succeed, and its
    // connection may be reset before or after the request was written.
    let refusal = loop {
        match rig.channel.call_gated(put("/x", ""), ALWAYS_OPEN).await {
            Err(Error::NotSent(text)) if text.contains("connection refused") => break text,
            Err(Error::NotSent(_) | Error::Lost(_)) | Ok(_) => tokio::task::yield_now().await,
            Err(error) => panic!("{error:?}"),
        }
    };
    assert!(refusal.starts_with("dial tcp 127.0.0.1:"), "{refusal}");
    rig.end().await;
}

#[tokio::test]
async fn an_app_that_restarts_gets_a_new_process_number_and_is_asked_for_its_types_again() {
    let tasks = Tasks::new();
    let mut app = hosting().await;
    let rig = AppChannelRig::new(tasks, config(&app));
    let asked = &app.wait_for(1, "/dapr/config", TIMEOUT).await[0];
    assert_eq!(asked.headers["dapr-app-id"], "own");
    assert_eq!(asked.headers["content-type"], "application/json");
    assert_eq!(asked.headers[API_TOKEN], "app-token");
    let view = rig.until(|view| view.hosted.is_some()).await;
    assert_eq!(view.app_process, 0);
    assert!(view.hosted.unwrap().types.contains_key("cat"));
    app.die().await;
    let view = rig.until(|view| view.app_process == 1).await;
    assert!(view.hosted.is_none() && !view.healthy);
    app.start_again().await;
    app.wait_for(2, "/dapr/config", TIMEOUT).await;
    let view = rig.until(|view| view.hosted.is_some()).await;
    assert_eq!(view.app_process, 1);
    rig.end().await;
}

#[tokio::test]
async fn an_app_without_a_config_hosts_nothing_and_is_not_asked_again() {
    let tasks = Tasks::new();
    let app = hosting().await;
    app.respond_with("/dapr/config", 404, r#"{"entities":["cat"]}"#);
    let rig = AppChannelRig::new(tasks, config(&app));
    let view = rig.until(|view| view.config_read).await;
    assert!(view.hosted.is_none_or(|hosted| hosted.types.is_empty()));
    rig.channel
        .call_gated(put("/x", ""), ALWAYS_OPEN)
        .await
        .unwrap();
    let asked: Vec<_> = app.calls().into_iter().map(|call| call.path).collect();
    assert_eq!(asked, ["/dapr/config", "/x"]);
    rig.end().await;
}

#[tokio::test]
async fn a_body_shorter_than_declared_is_an_error() {
    let tasks = Tasks::new();
    let app = App::scripted(|mut stream| async move {
        if read_request(&mut stream).await.is_err() {
            return;
        }
        send(
            &mut stream,
            "HTTP/1.1 200 OK\r\ncontent-length: 999\r\n\r\nshort",
        )
        .await;
    })
    .await;
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            read_config: false,
            ..config(&app)
        },
    );
    let error = rig
        .channel
        .call_gated(put("/x", ""), ALWAYS_OPEN)
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Lost(_)), "{error:?}");
    let streamed = rig
        .channel
        .forward(put("/x", "").map(Body::full))
        .await
        .unwrap();
    assert!(streamed.into_body().collect(1_000).await.is_err());
    rig.end().await;
}

#[tokio::test]
async fn a_body_that_ends_with_the_apps_process_is_an_error() {
    let tasks = Tasks::new();
    let (die, dying) = oneshot::channel::<()>();
    let dying = Arc::new(Mutex::new(Some(dying)));
    let (began, mut begun) = mpsc::unbounded_channel();
    let app = App::scripted(move |mut stream| {
        let (dying, began) = (dying.clone(), began.clone());
        async move {
            if read_request(&mut stream).await.is_err() {
                return;
            }
            send(
                &mut stream,
                "HTTP/1.1 200 OK\r\ncontent-length: 999\r\n\r\nshort",
            )
            .await;
            began.send(()).unwrap();
            let dying = dying.lock().take().unwrap();
            let _ = dying.await;
        }
    })
    .await;
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            read_config: false,
            ..config(&app)
        },
    );
    rig.until(|view| view.port_open).await;
    let (channel, call) = (rig.channel.clone(), oneshot::channel());
    rig.tasks.spawn(TaskKind::Work, "call", async move {
        call.0
            .send(channel.call_gated(put("/x", ""), ALWAYS_OPEN).await)
            .unwrap();
    });
    begun.recv().await.unwrap();
    // The port closes before the connection, as it does when a process ends.
    drop(app);
    rig.until(|view| view.app_process == 1).await;
    drop(die);
    let error = call.1.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Lost(_)), "{error:?}");
    rig.end().await;
}

#[tokio::test]
async fn the_head_and_the_body_of_an_answer_have_limits() {
    let tasks = Tasks::new();
    let app = App::plain().await;
    app.on("/head", async |_| {
        Reply::ok().header("x", &"v".repeat(5_000))
    });
    app.on("/body", async |_| {
        Reply::ok().body(vec![b'x'; (1 << 20) + 1])
    });
    let rig = AppChannelRig::new(tasks, config(&app));
    assert!(matches!(
        rig.channel.call_gated(put("/head", ""), ALWAYS_OPEN).await,
        Err(Error::Lost(_))
    ));
    assert!(matches!(
        rig.channel.call_gated(put("/body", ""), ALWAYS_OPEN).await,
        Err(Error::TooLarge { limit: 1_048_576 })
    ));
    rig.end().await;
}

#[tokio::test]
async fn calls_wait_for_max_concurrency_and_a_cancelled_call_frees_its_slot() {
    let tasks = Tasks::new();
    let (arrived, mut arrivals) = mpsc::unbounded_channel();
    let app = App::scripted(move |mut stream| {
        let arrived = arrived.clone();
        async move {
            let Ok(request) = read_request(&mut stream).await else {
                return;
            };
            let hangs = request.starts_with("PUT /hang");
            arrived.send(()).unwrap();
            if hangs {
                // Waits until the caller closes the connection.
                let _ = stream.read_u8().await;
            } else {
                send(
                    &mut stream,
                    "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
                )
                .await;
            }
        }
    })
    .await;
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            max_concurrency: Some(1),
            read_config: false,
            ..config(&app)
        },
    );
    let mut hanging = Box::pin(rig.channel.call_gated(put("/hang", ""), ALWAYS_OPEN));
    tokio::select! {
        biased;
        response = &mut hanging => panic!("{response:?}"),
        arrival = arrivals.recv() => arrival.unwrap(),
    }
    let mut waiting = Box::pin(rig.channel.call_gated(put("/x", ""), ALWAYS_OPEN));
    assert!(futures_util::poll!(&mut waiting).is_pending());
    assert!(
        arrivals.try_recv().is_err(),
        "the second call waits for a slot"
    );
    drop(hanging);
    assert_eq!(waiting.await.unwrap().status(), StatusCode::OK);
    rig.end().await;
}

#[tokio::test]
async fn a_forwarded_body_arrives_chunk_by_chunk_in_both_directions() {
    let tasks = Tasks::new();
    let (step, mut steps) = mpsc::unbounded_channel::<&'static str>();
    let script = Arc::new(tokio::sync::Mutex::new(Some(step)));
    let app = App::scripted(move |mut stream| {
        let script = script.clone();
        async move {
            let mut first = [0; 1];
            if stream.peek(&mut first).await.unwrap_or(0) == 0 {
                return;
            }
            let step = script.lock().await.take().unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"3\r\none\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            step.send("saw one").unwrap();
            send(
                &mut stream,
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n",
            )
            .await;
            let mut rest = Vec::new();
            while !rest.ends_with(b"0\r\n\r\n") {
                rest.push(stream.read_u8().await.unwrap());
            }
            assert!(String::from_utf8_lossy(&rest).contains("two"));
            send(&mut stream, "1\r\nb\r\n0\r\n\r\n").await;
        }
    })
    .await;
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            read_config: false,
            ..config(&app)
        },
    );
    let (sender, body) = Body::channel(1);
    sender.send(Ok(Bytes::from_static(b"one"))).await.unwrap();
    let request = Request::builder()
        .method("POST")
        .uri("/stream")
        .body(body)
        .unwrap();
    let response = rig.channel.forward(request).await.unwrap();
    assert_eq!(steps.recv().await.unwrap(), "saw one");
    let mut answered = response.into_body();
    assert_eq!(answered.next_chunk().await.unwrap().unwrap(), "a");
    sender.send(Ok(Bytes::from_static(b"two"))).await.unwrap();
    drop(sender);
    assert_eq!(answered.next_chunk().await.unwrap().unwrap(), "b");
    assert!(answered.next_chunk().await.unwrap().is_none());
    rig.end().await;
}

#[tokio::test]
async fn dropping_an_answer_closes_its_connection() {
    let tasks = Tasks::new();
    let (closed, mut was_closed) = mpsc::unbounded_channel();
    let app = App::scripted(move |mut stream| {
        let closed = closed.clone();
        async move {
            if read_request(&mut stream).await.is_err() {
                return;
            }
            send(
                &mut stream,
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n",
            )
            .await;
            assert!(stream.read_u8().await.is_err());
            closed.send(()).unwrap();
        }
    })
    .await;
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            read_config: false,
            ..config(&app)
        },
    );
    let response = rig
        .channel
        .forward(put("/x", "").map(Body::full))
        .await
        .unwrap();
    drop(response);
    was_closed.recv().await.unwrap();
    rig.end().await;
}

#[tokio::test]
async fn calls_are_refused_while_health_checks_fail() {
    let tasks = Tasks::new();
    let app = hosting().await;
    app.respond_with("/custom", 503, "");
    let health = HealthCheck {
        path: "/custom".into(),
        interval: Duration::from_millis(20),
        timeout: Duration::from_millis(500),
        threshold: 2,
    };
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            health: Some(health),
            ..config(&app)
        },
    );
    rig.until(|view| view.port_open).await;
    assert!(matches!(
        rig.channel.call_gated(put("/x", ""), ALWAYS_OPEN).await,
        Err(Error::Unhealthy)
    ));
    app.respond_with("/custom", 204, "");
    rig.until(|view| view.hosted.is_some()).await;
    rig.channel
        .call_gated(put("/x", ""), ALWAYS_OPEN)
        .await
        .unwrap();
    app.respond_with("/custom", 503, "");
    let view = rig.until(|view| !view.healthy).await;
    assert!(view.hosted.is_none() && view.app_process == 0);
    assert!(matches!(
        rig.channel.call_gated(put("/x", ""), ALWAYS_OPEN).await,
        Err(Error::Unhealthy)
    ));
    app.respond_with("/custom", 204, "");
    rig.until(|view| view.hosted.is_some()).await;
    rig.end().await;
}

#[tokio::test]
async fn a_port_that_breaks_each_connection_is_probed_only_at_its_interval() {
    let (tasks, count) = (Tasks::new(), Arc::new(AtomicUsize::new(0)));
    let probes = count.clone();
    let app = App::scripted(move |mut stream| {
        let probes = probes.clone();
        async move {
            if read_request(&mut stream).await.is_ok() {
                probes.fetch_add(1, Ordering::SeqCst);
            }
        }
    })
    .await;
    let (path, interval) = ("/healthz".to_owned(), Duration::from_secs(60));
    let health = HealthCheck {
        path,
        interval,
        timeout: TIMEOUT,
        threshold: 1,
    };
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            health: Some(health),
            ..config(&app)
        },
    );
    let (metrics, probed) = (rig.metrics(), || count.load(Ordering::SeqCst));
    eventually(TIMEOUT, "the app is probed", async || {
        (probed() > 0).then_some(())
    })
    .await;
    let failed = "dapr_http_healthprobes_completed_count{app_id=\"own\",status=\"500\"} 1";
    eventually(TIMEOUT, failed, async || {
        metrics.render().contains(failed).then_some(())
    })
    .await;
    stays(
        Duration::from_millis(100),
        "the next probe waits",
        1,
        async || probed(),
    )
    .await;
    rig.end().await;
}

#[tokio::test]
async fn requests_without_an_answer_count_as_500_unless_the_node_has_refused_them() {
    let tasks = Tasks::new();
    let app = App::scripted(|mut stream| async move {
        let Ok(request) = read_request(&mut stream).await else {
            return;
        };
        if request.starts_with("PUT /silent") {
            // Waits until the caller closes the connection.
            let _ = stream.read_u8().await;
        }
    })
    .await;
    let limits = ChannelLimits {
        response: Duration::from_millis(200),
        ..LIMITS
    };
    let config = AppConfig {
        read_config: false,
        ..config(&app)
    };
    let channel = AppChannel::start(
        Some(config),
        "own",
        None,
        &tasks,
        limits,
        AppCalls::default(),
    );
    let rig = AppChannelRig { tasks, channel };
    let forwarded = |path| {
        let mut request = put(path, "").map(Body::full);
        request
            .headers_mut()
            .insert(internal_headers::FAIL_FAST, HeaderValue::from_static("1"));
        request
    };
    assert!(matches!(
        rig.channel.call_gated(put("/lost", ""), ALWAYS_OPEN).await,
        Err(Error::Lost(_))
    ));
    assert!(matches!(
        rig.channel.call_gated(put("/refused", ""), &|| false).await,
        Err(Error::Forbidden)
    ));
    assert!(matches!(
        rig.channel.forward(forwarded("/silent")).await,
        Err(Error::Lost(_))
    ));
    app.stop().await;
    assert!(matches!(
        rig.channel.forward(forwarded("/away")).await,
        Err(Error::NotSent(_))
    ));
    let text = rig.metrics().render();
    for path in ["/lost", "/silent", "/away"] {
        let labels = format!("app_id=\"own\",method=\"PUT\",path=\"{path}\",status=\"500\"");
        let line = format!("dapr_http_client_completed_count{{{labels}}} 1");
        assert!(text.lines().any(|other| other == line), "{line}\n{text}");
    }
    assert!(!text.contains("/refused"), "{text}");
    rig.end().await;
}

#[tokio::test]
async fn an_app_stays_healthy_while_slow_calls_use_up_its_connection() {
    let tasks = Tasks::new();
    let (app, gate) = (hosting().await, Arc::new(Gate::closed()));
    app.hold_at("/slow", &gate);
    let (interval, path) = (Duration::from_millis(20), "/healthz".to_owned());
    let health = HealthCheck {
        path,
        interval,
        timeout: TIMEOUT,
        threshold: 1,
    };
    let config = AppConfig {
        protocol: AppProtocol::H2c,
        health: Some(health),
        ..config(&app)
    };
    let rig = AppChannelRig::new(tasks, config);
    rig.until(|view| view.hosted.is_some()).await;
    let calls = (0..MAX_STREAMS).map(|_| rig.channel.call_gated(put("/slow", ""), ALWAYS_OPEN));
    let probed = async {
        app.wait_for(MAX_STREAMS as usize, "/slow", TIMEOUT).await;
        app.wait_for(app.count("/healthz") + 2, "/healthz", TIMEOUT)
            .await;
        gate.open();
    };
    tokio::join!(futures_util::future::join_all(calls), probed);
    assert!(rig.channel.watch().borrow().healthy);
    rig.end().await;
}

#[tokio::test]
async fn without_an_app_the_channel_is_not_initialized() {
    let tasks = Tasks::new();
    let channel = AppChannel::start(None, "own", None, &tasks, LIMITS, AppCalls::default());
    assert!(matches!(
        channel
            .call_gated(put("/actors/t/i/method/m", ""), ALWAYS_OPEN)
            .await,
        Err(Error::NotSent(_))
    ));
    let request = Request::new(Body::empty());
    assert!(matches!(
        channel.forward(request).await,
        Err(Error::NotInitialized)
    ));
    tasks.join().await;
}

#[tokio::test]
async fn an_h2c_app_is_called_over_one_connection() {
    let tasks = Tasks::new();
    let app = App::plain().await;
    app.on("/x", async |call| Reply::ok().body(call.body));
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            protocol: AppProtocol::H2c,
            read_config: false,
            ..config(&app)
        },
    );
    let bodies: [&'static str; 3] = ["null", "{\"a\":1}", ""];
    let calls = bodies.map(|body| rig.channel.call_gated(put("/x?y=1", body), ALWAYS_OPEN));
    for (answered, body) in futures_util::future::join_all(calls)
        .await
        .into_iter()
        .zip(bodies)
    {
        assert_eq!(answered.unwrap().body(), body);
    }
    let seen = &app.calls_to("/x")[0];
    assert_eq!(seen.query.as_deref(), Some("y=1"));
    assert_eq!(seen.headers[API_TOKEN], "app-token");
    rig.end().await;
}

#[tokio::test]
async fn an_idle_http2_connection_is_closed_after_its_time() {
    let tasks = Tasks::new();
    let app = App::plain().await;
    app.respond_with("/", 200, "");
    let address = ServerAddress {
        host: app.address.ip().to_string(),
        port: app.address.port(),
        tls: None,
        timeout: Duration::from_secs(5),
        is_external: false,
    };
    for (idle_for, connections) in [(Duration::MAX, 1), (Duration::ZERO, 2)] {
        let before = app.accepted();
        let pool = callboard_http::client::http2::Http2Pool::new(
            address.clone(),
            4_096,
            idle_for,
            tasks.clone(),
        )
        .unwrap();
        for _ in 0..2 {
            let answered = pool
                .send(Request::new(Body::empty()), ALWAYS_OPEN)
                .await
                .unwrap();
            pool.sweep();
            assert_eq!(answered.into_body().collect(9).await.unwrap().unwrap(), "");
        }
        assert_eq!(app.accepted() - before, connections);
    }
    tasks.join().await;
}

#[tokio::test]
async fn an_https_app_is_called_whatever_its_certificate() {
    let tasks = Tasks::new();
    let app = App::with_tls(json!({}), self_signed()).await;
    app.respond_with("/x", 200, "tls");
    let rig = AppChannelRig::new(
        tasks,
        AppConfig {
            protocol: AppProtocol::Https,
            read_config: false,
            ..config(&app)
        },
    );
    assert_eq!(
        rig.channel
            .call_gated(put("/x", ""), ALWAYS_OPEN)
            .await
            .unwrap()
            .body(),
        "tls"
    );
    assert_eq!(app.count("/x"), 1);
    rig.end().await;
}

#[tokio::test]
async fn a_reported_exit_of_the_process_counts_at_once() {
    let tasks = Tasks::new();
    let app = hosting().await;
    let rig = AppChannelRig::new(tasks, config(&app));
    rig.until(|view| view.hosted.is_some()).await;
    rig.channel.report_process_exit();
    let view = rig.channel.watch().borrow().clone();
    assert_eq!((view.app_process, view.hosted.is_none()), (1, true));
    rig.until(|view| view.hosted.is_some()).await;
    rig.end().await;
}

#[tokio::test]
async fn an_app_that_listens_only_on_the_ipv6_loopback_address_is_found() {
    let tasks = Tasks::new();
    let address = (
        std::net::Ipv6Addr::LOCALHOST,
        callboard_tests::ports::free(),
    );
    let app = App::bind(json!({"entities": ["cat"]}), address.into()).await;
    app.respond_with("/x", 200, "ok");
    let rig = AppChannelRig::new(tasks, config(&app));
    rig.until(|view| view.hosted.is_some()).await;
    assert_eq!(
        rig.channel
            .call_gated(put("/x", ""), ALWAYS_OPEN)
            .await
            .unwrap()
            .body()
            .as_ref(),
        b"ok"
    );
    drop(app);
    rig.until(|view| !view.port_open).await;
    rig.end().await;
}
