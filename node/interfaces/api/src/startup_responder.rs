//! Responds to requests while the node is still starting.
//!
//! Most starts are short. Connections then wait in the kernel's queue until the node accepts them,
//! as the SDKs expect. But a node may wait long for other nodes of its cluster. It then responds to
//! each request with the reason.

use std::time::Duration;

use callboard_base::descriptors;
use callboard_base::tasks::Tasks;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::server::tls::TlsAcceptor;
use callboard_http::server::{
    HttpServer, RequestHandler, ResponseFuture, ServedResponse, ServerLimits, ServerProtocols,
};
use callboard_os::listeners::BoundListeners;
use http::header::{CONNECTION, HeaderValue, RETRY_AFTER};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::sync::watch;

/// How long in-flight responses may take when the node itself takes the ports over.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone)]
struct StartupResponder {
    /// Why the node cannot start yet, if it knows.
    blocker: watch::Receiver<Option<String>>,
}

impl RequestHandler for StartupResponder {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(self.serve_request(request))
    }
}

impl StartupResponder {
    async fn serve_request(&self, _request: Request<Incoming>) -> Response<ServedResponse> {
        let message = match &*self.blocker.borrow() {
            Some(blocker) => format!("the node is starting: {blocker}"),
            None => "the node is starting and waits for other nodes of its cluster: its log says \
                     for whom"
                .to_owned(),
        };
        let error = ApiError::new(ApiCode::HealthNotReady, message)
            .with_status(StatusCode::SERVICE_UNAVAILABLE);

        let mut response = error.into_response().map(ServedResponse::from);
        response
            .headers_mut()
            .insert(RETRY_AFTER, HeaderValue::from_static("1"));
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }
}

/// Awaits `startup`. Begins to respond to requests once that has taken `delay`, or as soon as
/// `blocker` holds a reason.
pub async fn respond_until<T>(
    startup: impl Future<Output = T>,
    delay: Duration,
    mut blocker: watch::Receiver<Option<String>>,
    listeners: &BoundListeners,
    tls: Option<&TlsAcceptor>,
    tasks: &Tasks,
) -> T {
    tokio::pin!(startup);
    let blocked = async {
        if blocker.wait_for(Option::is_some).await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        startup = &mut startup => return startup,
        _ = tokio::time::timeout(delay, blocked) => {}
    }

    let limits = ServerLimits {
        connections: descriptors::budget().api,
        ..ServerLimits::default()
    };
    let server = HttpServer::new(tasks.clone(), ServerProtocols::Http1, limits);
    let responder = || StartupResponder {
        blocker: blocker.clone(),
    };

    let ports = listeners.http.iter().chain(&listeners.public);
    let on_ports = ports.map(|listener| {
        server.serve_optional_tls("startup", listener.try_clone()?, tls, responder())
    });
    let sockets = listeners.http_unix.iter();
    let on_sockets = sockets
        .map(|socket| server.serve_unix("startup", socket.listener.try_clone()?, responder()));
    for served in on_ports.chain(on_sockets) {
        if let Err(error) = served {
            tracing::debug!(%error, "cannot answer requests while the node is starting");
        }
    }

    let startup = startup.await;
    server.close(CLOSE_TIMEOUT).await;
    startup
}
