//! Runs the flow (the steps of an API proxy) for a request, within a work budget of the compute
//! pool, and turns its result into an HTTP response.
//!
//! A proxy may also have a post-client flow, which runs in the background once the response has
//! been sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::compression::accepts_gzip;
use callboard_ingress_core::flow::{ClientRequest, FinishedFlow, run};
use callboard_ingress_core::routing::RoutedEndpoint;
use callboard_util::work::REQUEST_STEPS;
use http::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::oneshot;

use super::context::NodeClock;
use super::gzip;
use super::outside::RequestOutside;
use super::traces::RequestTrace;

impl RequestOutside {
    /// Runs an endpoint's flow for a client or another proxy, and returns the response.
    pub async fn run_flow(
        self: Arc<Self>,
        routed: &RoutedEndpoint,
        mut request: ClientRequest,
    ) -> Response<Body> {
        let proxy = &routed.proxy;
        request.is_traced = self.ingress.traces.is_requested(&proxy.name);
        let request_line = request
            .is_traced
            .then(|| format!("{} {}", request.message.verb, request.message.path));
        let is_head = request.message.verb == "HEAD";
        let may_compress = routed.entry().compresses;
        let wants_gzip = may_compress && accepts_gzip(&request.message.headers) && !is_head;

        let started = clock::monotonic();
        let flow = self
            .compute()
            .drive(&self.compute_share, REQUEST_STEPS, |budget| {
                let RoutedEndpoint { proxy, endpoint } = routed.clone();
                let outside = self.clone();
                Box::pin(async move {
                    run(
                        &proxy,
                        endpoint,
                        request,
                        Arc::new(NodeClock),
                        budget,
                        &*outside,
                    )
                    .await
                })
            });
        let finished = flow.await;

        let trace = request_line.map(|request| RequestTrace {
            proxy: proxy.name.clone(),
            revision: proxy.revision,
            request,
            status: finished.response.status.as_u16(),
            took: clock::monotonic().saturating_since(started).as_millis() as u64,
            steps: finished.trace.steps.clone(),
        });

        if !finished.has_post_client_flow() {
            self.ingress.traces.publish(trace);
            // Only routes compress or have a concurrency cap, and they have no post-client flow, so
            // only this branch handles both.
            let permit = finished.permit();
            let mut response = self.build_response(finished.response, is_head);
            // The response is marked even if this client does not accept gzip.
            let is_compressible = may_compress && gzip::mark_if_compressible(&mut response);
            if is_compressible && wants_gzip {
                response = gzip::compress(
                    response,
                    self.ingress.context.tasks.clone(),
                    self.compute_share.clone(),
                );
            }

            return match permit {
                Some(permit) => response.map(|body| WatchedBody::holding(body, permit)),
                None => response,
            };
        }

        let response = self.build_response(finished.response.clone(), is_head);
        let (sent_tx, sent_rx) = oneshot::channel();
        self.spawn_post_client_flow(finished, trace, sent_rx);
        response.map(|body| WatchedBody::holding(body, sent_tx))
    }

    /// Runs the steps that follow a response when it has been sent. A trace has them, too.
    fn spawn_post_client_flow(
        self: Arc<Self>,
        finished: FinishedFlow,
        trace: Option<RequestTrace>,
        sent_rx: oneshot::Receiver<()>,
    ) {
        let tasks = self.ingress.context.tasks.clone();
        tasks.spawn(TaskKind::Work, "post-client-flow", async move {
            // Nothing is ever sent: the wait ends when the sender is dropped with the response
            // body.
            let _ = sent_rx.await;

            let ingress = &self.ingress;
            // Take a slot only after the response was sent. Otherwise slow clients could use up all
            // slots.
            let trace = match ingress.post_client_flows.begin(finished.proxy_name()) {
                Some(_running) => {
                    let outside = self.clone();
                    let flow = self
                        .compute()
                        .drive(&self.compute_share, REQUEST_STEPS, |budget| {
                            Box::pin(async move {
                                finished.run_post_client_flow(budget, &*outside).await
                            })
                        });
                    let steps = flow.await.steps;
                    trace.map(|trace| RequestTrace { steps, ..trace })
                }
                None => trace,
            };
            ingress.traces.publish(trace);
        });
    }
}

/// The body of a response, with a value that is dropped when the response is sent.
pub struct WatchedBody<T> {
    body: Body,
    _held: T,
}

impl<T: Send + Unpin + 'static> WatchedBody<T> {
    pub fn holding(body: Body, held: T) -> Body {
        Body::stream(Self { body, _held: held })
    }
}

impl<T: Unpin> HttpBody for WatchedBody<T> {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
