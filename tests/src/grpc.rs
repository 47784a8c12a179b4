//! gRPC helpers for both sides: the generated client, an actor host over a stream, and gRPC
//! responses for the scriptable app.
//!
//! The app opens the actor stream, so the generated names are reversed: a `ResponseType` is a
//! request from the node, and a `RequestType` is the app's response.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use callboard_proto::dapr::runtime::dapr_client::DaprClient;
use callboard_proto::dapr::runtime::subscribe_actor_events_request_alpha1::RequestType;
use callboard_proto::dapr::runtime::subscribe_actor_events_response_alpha1::ResponseType;
use callboard_proto::dapr::runtime::{
    InvokeActorRequest, SubscribeActorEventsRequestAlpha1 as FromApp,
    SubscribeActorEventsRequestDeactivateResponseAlpha1 as Deactivated,
    SubscribeActorEventsRequestInitialAlpha1 as Initial,
    SubscribeActorEventsRequestInvokeResponseAlpha1 as Invoked,
    SubscribeActorEventsRequestReminderResponseAlpha1 as Reminded,
};
pub use callboard_proto::dapr::{common, runtime};
use callboard_proto::rpc;
use http::HeaderMap;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::app::{App, Reply};
use crate::node::Node;
use crate::wait::eventually;

pub type Client = DaprClient<Channel>;

/// The length of the prefix of each message: a compression flag, and four bytes of length.
const PREFIX_LEN: usize = 5;

/// Connects a client to the node's gRPC API.
pub async fn client(node: &Node) -> Client {
    let endpoint = Endpoint::try_from(format!("http://{}", node.grpc())).expect("an address");
    DaprClient::new(endpoint.connect().await.expect("the gRPC port is open"))
}

/// Builds a call of an actor's method, without data or metadata.
pub fn call(actor_type: &str, id: &str, method: &str) -> InvokeActorRequest {
    InvokeActorRequest {
        actor_type: actor_type.to_owned(),
        actor_id: id.to_owned(),
        method: method.to_owned(),
        ..InvokeActorRequest::default()
    }
}

/// Returns a value from a response's metadata as text.
pub fn metadata_value<'a>(metadata: &'a MetadataMap, name: &str) -> Option<&'a str> {
    metadata.get(name).and_then(|value| value.to_str().ok())
}

/// Returns the `errorCode` of an API error.
pub fn reason(status: &Status) -> String {
    let details = rpc::Status::decode(status.details()).expect("details of a status");
    assert!(
        details.code == status.code() as i32 && details.message == status.message(),
        "{details:?}"
    );

    let info = details
        .details
        .iter()
        .find(|detail| detail.type_url.ends_with("ErrorInfo"))
        .expect("an ErrorInfo");
    rpc::ErrorInfo::decode(&info.value[..])
        .expect("an ErrorInfo")
        .reason
}

/// Encodes a message with its gRPC length prefix.
pub fn frame(message: &impl Message) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.encoded_len()).expect("a small message"));
    message.encode(&mut frame).expect("there is room");
    frame.freeze()
}

/// Decodes the message in a frame.
#[track_caller]
pub fn message<M: Message + Default>(mut frame: Bytes) -> M {
    assert!(frame.len() >= PREFIX_LEN, "no message: {frame:?}");
    frame.advance(PREFIX_LEN);
    M::decode(frame).expect("a message")
}

/// Builds an app's successful gRPC response.
pub fn ok_reply(message: &impl Message) -> Reply {
    Reply::ok()
        .header("content-type", "application/grpc")
        .body(frame(message))
        .trailer("grpc-status", "0")
}

/// Builds an app's gRPC error response, which has no body.
pub fn refusal(code: Code, message: &str) -> Reply {
    let reply = Reply::ok().header("content-type", "application/grpc");
    reply
        .header("grpc-status", &(code as i32).to_string())
        .header("grpc-message", message)
}

/// The path of the app-defined method that [`start_echo_app`] serves.
pub const ECHO: &str = "/my.own.Service/Echo";

/// Starts an app that returns each message unchanged, and ends with its own status and trailer.
pub async fn start_echo_app() -> App {
    let app = App::plain().await;
    install_echo(&app);
    app
}

/// Installs a handler that echoes each message of a stream.
pub fn install_echo(app: &App) {
    app.on_stream(ECHO, |request| async move {
        let (reply, chunks) = Reply::ok()
            .header("content-type", "application/grpc")
            .header("x-own", "1")
            .stream();

        let mut body = request.into_body();
        tokio::spawn(async move {
            while let Some(Ok(frame)) = body.frame().await {
                if let Ok(data) = frame.into_data() {
                    // The caller may have left.
                    let _ = chunks.send(data).await;
                }
            }
        });

        reply
            .trailer("grpc-status", "10")
            .trailer("grpc-message", "done")
            .trailer("x-end-bin", "AAE")
    });
}

/// Reads the next frame of a stream: data as `Ok`, or the trailers as `Err`.
pub async fn next_frame(body: &mut Incoming) -> Result<Bytes, HeaderMap> {
    let frame = body
        .frame()
        .await
        .expect("trailers come last")
        .expect("the stream holds");
    frame
        .into_data()
        .map_err(|frame| frame.into_trailers().expect("trailers"))
}

type Handler = Box<dyn Fn(&ResponseType) -> Option<RequestType> + Send>;

/// An app that hosts actors over a stream. Its responses are successful unless a handler gives
/// others. Its stream ends when it is dropped. It is not an [`App`], because it is a client of the
/// node: it opens the stream, and tests check the messages themselves.
pub struct StreamHost {
    requests: Arc<Mutex<Vec<ResponseType>>>,
    responses: mpsc::Sender<FromApp>,
    task: JoinHandle<Option<Status>>,
}

impl StreamHost {
    /// Hosts these types with default settings.
    pub async fn hosting(node: &Node, types: &[&str]) -> Self {
        let entities = types.iter().map(|name| (*name).to_owned()).collect();
        Self::start(
            node,
            Initial {
                entities,
                ..Initial::default()
            },
            |_| None,
        )
        .await
        .expect("the stream is taken")
    }

    /// Opens the stream and serves the node's requests. `handler` may override a response; the id
    /// that it sets is ignored.
    pub async fn start(
        node: &Node,
        initial: Initial,
        handler: impl Fn(&ResponseType) -> Option<RequestType> + Send + 'static,
    ) -> Result<Self, Status> {
        let (responses, outgoing) = mpsc::channel(64);
        let first = FromApp {
            request_type: Some(RequestType::InitialRequest(initial)),
        };
        responses
            .send(first)
            .await
            .expect("the stream is not begun");

        let mut client = client(node).await;
        let mut stream = client
            .subscribe_actor_events_alpha1(ReceiverStream::new(outgoing))
            .await?
            .into_inner();
        let welcome = stream
            .message()
            .await?
            .and_then(|message| message.response_type);
        assert!(
            matches!(welcome, Some(ResponseType::InitialResponse(_))),
            "{welcome:?}"
        );

        let requests = Arc::<Mutex<Vec<ResponseType>>>::default();
        let recorded_requests = requests.clone();
        let replies = responses.clone();
        let handler: Handler = Box::new(handler);
        let task = tokio::spawn(async move {
            loop {
                let request = match stream.message().await {
                    Ok(Some(message)) => message.response_type.expect("a request"),
                    Ok(None) => return None,
                    Err(status) => return Some(status),
                };
                let response = handler(&request).unwrap_or_else(|| success_response(&request));
                let response = FromApp {
                    request_type: Some(with_request_id(request_id(&request), response)),
                };
                recorded_requests.lock().push(request);
                // The stream may have ended meanwhile.
                let _ = replies.send(response).await;
            }
        });

        Ok(Self {
            requests,
            responses,
            task,
        })
    }

    /// Returns the requests received so far.
    pub fn requests(&self) -> Vec<ResponseType> {
        self.requests.lock().clone()
    }

    /// Waits for a request for which `extract` returns a value.
    pub async fn wait_for<T>(
        &self,
        timeout: Duration,
        description: &str,
        extract: impl Fn(&ResponseType) -> Option<T>,
    ) -> T {
        eventually(timeout, description, async || {
            self.requests().iter().find_map(&extract)
        })
        .await
    }

    /// Waits for the stream to end, and returns its error status, if any.
    pub async fn wait_ended(mut self) -> Option<Status> {
        (&mut self.task).await.expect("the host does not panic")
    }

    /// Sends an unsolicited message to the node.
    pub async fn send(&self, message: RequestType) {
        self.responses
            .send(FromApp {
                request_type: Some(message),
            })
            .await
            .expect("the stream is open");
    }
}

impl Drop for StreamHost {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn request_id(request: &ResponseType) -> String {
    match request {
        ResponseType::InitialResponse(_) => String::new(),
        ResponseType::InvokeRequest(request) => request.id.clone(),
        ResponseType::ReminderRequest(request) => request.id.clone(),
        ResponseType::TimerRequest(request) => request.id.clone(),
        ResponseType::DeactivateRequest(request) => request.id.clone(),
    }
}

fn success_response(request: &ResponseType) -> RequestType {
    match request {
        ResponseType::InitialResponse(_) | ResponseType::InvokeRequest(_) => {
            RequestType::InvokeResponse(Invoked::default())
        }
        ResponseType::ReminderRequest(_) => RequestType::ReminderResponse(Reminded::default()),
        ResponseType::TimerRequest(_) => RequestType::TimerResponse(Reminded::default()),
        ResponseType::DeactivateRequest(_) => {
            RequestType::DeactivateResponse(Deactivated::default())
        }
    }
}

fn with_request_id(id: String, mut response: RequestType) -> RequestType {
    match &mut response {
        RequestType::InitialRequest(_) => {}
        RequestType::InvokeResponse(response) => response.id = id,
        RequestType::ReminderResponse(response) | RequestType::TimerResponse(response) => {
            response.id = id
        }
        RequestType::DeactivateResponse(response) => response.id = id,
        RequestType::RequestFailed(response) => response.id = id,
    }
    response
}
