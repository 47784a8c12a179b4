//! Runs the flow of a request, and after its answer the steps that may follow it.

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
    /// The answer of an endpoint, for a client or for another proxy.
    pub async fn run_flow(
        self: Arc<Self>,
        routed: &RoutedEndpoint,
        mut request: ClientRequest,
    ) -> Response<Body> {
        let proxy = &routed.proxy;
        request.is_traced = self.ingress.traces.wants(&proxy.name);
        let line = request
            .is_traced
            .then(|| format!("{} {}", request.message.verb, request.message.path));
        let is_head = request.message.verb == "HEAD";
        let wants_gzip = routed
            .entry()
            .compresses
            .then(|| accepts_gzip(&request.message.headers) && !is_head);
        let started = clock::monotonic();
        let flow = self.compute().drive(&self.user, REQUEST_STEPS, |budget| {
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
        let trace = line.map(|request| RequestTrace {
            proxy: proxy.name.clone(),
            revision: proxy.revision,
            request,
            status: finished.response.status.as_u16(),
            took: clock::monotonic().saturating_since(started).as_millis() as u64,
            steps: finished.trace.steps.clone(),
        });
        if !finished.has_more() {
            self.ingress.traces.publish(trace);
            // Only routes compress or have a cap, and they have no steps after the answer.
            let place = finished.place();
            let mut response = self.response(finished.response, is_head);
            if let Some(is_wanted) = wants_gzip
                && gzip::offer(&mut response)
                && is_wanted
            {
                response = gzip::compressed(
                    response,
                    self.ingress.context.tasks.clone(),
                    self.user.clone(),
                );
            }
            return match place {
                Some(place) => response.map(|body| WatchedBody::holding(body, place)),
                None => response,
            };
        }
        let response = self.response(finished.response.clone(), is_head);
        let (sent, is_sent) = oneshot::channel();
        self.run_after(finished, trace, is_sent);
        response.map(|body| WatchedBody::holding(body, sent))
    }

    /// Runs the steps that follow an answer when it has been sent. A trace has them, too.
    fn run_after(
        self: Arc<Self>,
        finished: FinishedFlow,
        trace: Option<RequestTrace>,
        is_sent: oneshot::Receiver<()>,
    ) {
        let tasks = self.ingress.context.tasks.clone();
        tasks.spawn(TaskKind::Work, "post-client-flow", async move {
            // The sender is dropped with the body.
            let _ = is_sent.await;
            let ingress = &self.ingress;
            // A place is taken only after the answer was sent. Otherwise slow clients could use up
            // all places.
            let trace = match ingress.after_answers.begin(finished.proxy_name()) {
                Some(_running) => {
                    let outside = self.clone();
                    let flow = self.compute().drive(&self.user, REQUEST_STEPS, |budget| {
                        Box::pin(async move { finished.after_client(budget, &*outside).await })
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

/// The body of an answer, with a value that is dropped when the answer is sent.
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
