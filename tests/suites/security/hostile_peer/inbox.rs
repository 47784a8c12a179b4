//! Records all that a [`Peer`](super::peer::Peer) receives, and serves every call from any sender.

use std::sync::Arc;

use bytes::Bytes;
use callboard_network::peer::{
    AllowedSenders, BodyCodec, InvocationHandler, Kind, PeerCallId, PeerFailure, PeerHandlers,
    PeerRequest, UndecodableBody,
};
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::table::{all_kinds, kind_name};

/// The name under which the invocations of apps are recorded.
pub const INVOCATION: &str = "invocation";

/// Returns the response to a call and its body, or `None` to reject it.
pub type Responder = Arc<dyn Fn(&str, Bytes) -> Option<Bytes> + Send + Sync>;

/// What a peer has received. Clones share it.
#[derive(Clone, Default)]
pub struct Inbox {
    bytes: Arc<Mutex<Vec<u8>>>,
    requests: Arc<Mutex<Vec<(String, Bytes)>>>,
}

impl Inbox {
    /// Returns all responses, failures and requests.
    pub fn bytes(&self) -> Vec<u8> {
        self.bytes.lock().clone()
    }

    /// Returns the call and the body of each request.
    pub fn requests(&self) -> Vec<(String, Bytes)> {
        self.requests.lock().clone()
    }

    pub fn record(&self, bytes: &[u8]) {
        self.bytes.lock().extend_from_slice(bytes);
    }

    fn record_request(&self, call: &str, body: &Bytes) {
        self.record(body);
        self.requests.lock().push((call.to_owned(), body.clone()));
    }

    fn handle(&self, kind: Kind, body: Bytes, respond: &Responder) -> Option<Bytes> {
        if kind != Kind::Question {
            self.record_request(&kind_name(kind), &body);
            return respond(&kind_name(kind), body);
        }

        let (name, body) = split_first_line(&body);
        self.record_request(&name, &body);
        respond(&name, body).map(|response| with_first_line("", &response))
    }

    /// Returns a handler for each kind.
    ///
    /// They are declared calls, because a raw handler refuses enrolled gateways unseen.
    pub fn handlers(&self, respond: Responder) -> PeerHandlers {
        let state = (self.clone(), respond);
        let mut handlers = PeerHandlers::new();
        let mut served = Vec::new();

        macro_rules! serve {
            ($($kind:ident)+) => {$({
                struct Request(Bytes);

                impl From<Bytes> for Request {
                    fn from(body: Bytes) -> Self {
                        Self(body)
                    }
                }

                impl AsRef<[u8]> for Request {
                    fn as_ref(&self) -> &[u8] {
                        &self.0
                    }
                }

                impl PeerRequest for Request {
                    const ID: PeerCallId = PeerCallId::Kind(Kind::$kind);
                    const SENDERS: AllowedSenders<Self> = AllowedSenders::Any;
                    type Response = Bytes;
                    type Refusal = PeerFailure;
                    type Codec = RawBodies;
                }

                served.push(Kind::$kind);
                handlers = handlers.serve(&state, |state: (Inbox, Responder), Request(body)| {
                    let response = state.0.handle(Kind::$kind, body, &state.1);
                    std::future::ready(response.ok_or_else(|| PeerFailure::rejected("no")))
                });
            })+};
        }
        serve! {
            Unspecified Raft RaftSnapshot Join Meta Propose ActorRequest Dispatch Deactivate Seal
            HostPing Admin Retoken Quiet Hosted Handover Scan Prove Form Recover Registry
            RegistryFollow RegistryRead IngressQuota RunJob Question Load BackupCut BackupScan
            BackupChanges Deliver Members HandoverOffer AwaitTurn TurnVerdict Work WorkResponse
        }

        assert_eq!(served, all_kinds().collect::<Vec<_>>(), "list every kind");
        handlers
    }
}

impl InvocationHandler for Inbox {
    fn serve(
        &self,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, http::Response<tonic::body::Body>> {
        let inbox = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap_or_default().to_bytes();

            inbox.record_request(INVOCATION, &with_first_line(&format!("{head:?}"), &body));
            http::Response::default()
        })
    }
}

/// The codec that leaves bodies as they are.
struct RawBodies;

impl<T: From<Bytes> + AsRef<[u8]>> BodyCodec<T> for RawBodies {
    fn encode(value: &T) -> Bytes {
        Bytes::copy_from_slice(value.as_ref())
    }

    fn decode(body: Bytes) -> Result<T, UndecodableBody> {
        Ok(body.into())
    }
}

/// Frames the request or the response of a call that has a name.
pub fn with_first_line(line: &str, body: &[u8]) -> Bytes {
    [line.as_bytes(), b"\n", body].concat().into()
}

/// Reverses [`with_first_line`].
pub fn split_first_line(framed: &Bytes) -> (String, Bytes) {
    let end = memchr::memchr(b'\n', framed).expect("a first line");
    let line = String::from_utf8_lossy(&framed[..end]);
    (line.into_owned(), framed.slice(end + 1..))
}
