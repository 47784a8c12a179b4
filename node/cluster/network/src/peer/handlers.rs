//! The table that routes each call from another node to its handler, by the call's kind or name.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::tasks::Tasks;
use callboard_proto::peer::Kind;
use callboard_types::{ErrorClass, NodeId};
use futures_util::future::BoxFuture;

use super::enrolment::EnrolmentHandler;
use super::error::PeerFailure;
use super::hello::PeerId;
use super::messages::{
    BodyCodec, CallCancellation, PeerCallId, PeerRefusal, PeerRequest, split_header, with_header,
};

/// A call from another node.
#[derive(Debug, Clone)]
pub struct PeerCall {
    /// The calling node, as its hello described it.
    pub from: Arc<PeerId>,
    /// Selects the handler, and says how the body is encoded.
    pub kind: Kind,
    /// The whole request.
    pub body: Bytes,
    /// How long the caller waits for the response, counted from sending the call.
    pub timeout: Duration,
}

/// Handles calls from other nodes.
///
/// Calls of one link begin in the order in which they were made. For this, `handle` and the first
/// poll of its future run on the link's own task and must not block. If the future is not ready
/// then, a task of its own continues it.
pub trait PeerHandler: Send + Sync + 'static {
    /// Begins the work on a call. The caller gets a failure as
    /// [`PeerError::Refused`](super::PeerError::Refused).
    fn handle(&self, call: PeerCall) -> BoxFuture<'static, Result<Bytes, PeerFailure>>;
}

impl<F, R> PeerHandler for F
where
    F: Fn(PeerCall) -> R + Send + Sync + 'static,
    R: Future<Output = Result<Bytes, PeerFailure>> + Send + 'static,
{
    fn handle(&self, call: PeerCall) -> BoxFuture<'static, Result<Bytes, PeerFailure>> {
        Box::pin(self(call))
    }
}

/// Refuses the calls of enrolled gateways, for a handler that has no declaration.
struct MembersOnly<H>(H);

impl<H: PeerHandler> PeerHandler for MembersOnly<H> {
    fn handle(&self, call: PeerCall) -> BoxFuture<'static, Result<Bytes, PeerFailure>> {
        if call.from.gateway.is_some() {
            let failure = call.from.refuse(call.kind.as_str_name());
            return Box::pin(std::future::ready(Err(failure)));
        }
        self.0.handle(call)
    }
}

/// Finds the *holder* of a shared store, the storage node that all nodes of a machine use: the node
/// in whose process that store runs.
type HolderLookup = Box<dyn Fn() -> Option<NodeId> + Send + Sync>;

/// One handler per call. Clones share them.
///
/// Registering a second handler for a [`PeerCallId`] panics, so such a node does not start.
#[derive(Clone, Default)]
pub struct PeerHandlers {
    by_kind: HashMap<i32, HandlerEntry>,
    by_name: HashMap<&'static str, HandlerEntry>,
    holder: Arc<OnceLock<HolderLookup>>,
    issuer: Option<Arc<dyn EnrolmentHandler>>,
    /// The handlers that have replaced these, after `hand_over`.
    successor: Arc<OnceLock<PeerHandlers>>,
}

#[derive(Clone)]
pub(super) struct HandlerEntry {
    pub kind: Kind,
    pub handler: Arc<dyn PeerHandler>,
    pub cancellation: CallCancellation,
}

impl PeerHandlers {
    /// Creates an empty set of handlers, which rejects every call.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers `handle` for requests of type `R`.
    ///
    /// It is called with a clone of `state`. A request is refused if it cannot be decoded, or if
    /// [`PeerRequest::SENDERS`] does not allow its sender.
    #[must_use]
    pub fn serve<S, R, L, W>(
        self,
        state: &S,
        handle: impl Fn(S, R) -> W + Copy + Send + Sync + 'static,
    ) -> Self
    where
        S: Clone + Send + Sync + 'static,
        R: PeerRequest<L>,
        R::Refusal: PeerRefusal,
        L: 'static,
        W: Future<Output = Result<R::Response, R::Refusal>> + Send + 'static,
    {
        self.serve_from(state, move |state: S, _from: Arc<PeerId>, request: R| {
            handle(state, request)
        })
    }

    /// Registers a handler like [`Self::serve`], and also passes it the calling node.
    #[must_use]
    pub fn serve_from<S, R, L, F, W>(self, state: &S, handle: F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        R: PeerRequest<L>,
        R::Refusal: PeerRefusal,
        L: 'static,
        F: Fn(S, Arc<PeerId>, R) -> W + Copy + Send + Sync + 'static,
        W: Future<Output = Result<R::Response, R::Refusal>> + Send + 'static,
    {
        let state = state.clone();
        let handler = move |PeerCall { from, body, .. }: PeerCall| {
            let state = state.clone();
            async move {
                let sender = from.gateway.as_deref();
                if !R::SENDERS.allows_some(sender) {
                    return Err(from.refuse(R::ID.name()));
                }

                let result = match <R::Codec as BodyCodec<R>>::decode(body) {
                    Ok(request) if !R::SENDERS.allows(&request, sender) => {
                        return Err(from.refuse(R::ID.name()));
                    }
                    Ok(request) => handle(state, from, request).await,
                    Err(reason) => Err(<R::Refusal as PeerRefusal>::malformed(reason)),
                };
                result
                    .map(|response| <R::Codec as BodyCodec<R::Response>>::encode(&response))
                    .map_err(Into::<PeerFailure>::into)
            }
        };

        match R::ID {
            PeerCallId::Kind(kind) => self.register(kind, Arc::new(handler), R::CANCELLATION),
            PeerCallId::Name(name) => self.register_named(name, Arc::new(handler), R::CANCELLATION),
        }
    }

    /// Registers a handler like [`Self::serve`] that responds at once and never refuses.
    ///
    /// `handle` must be quick: it must not wait for other tasks or read content from disk.
    #[must_use]
    pub fn serve_query<R, F>(self, handle: F) -> Self
    where
        R: PeerRequest<Refusal = PeerFailure>,
        F: Fn(R) -> R::Response + Send + Sync + 'static,
    {
        self.serve(&Arc::new(handle), |handle: Arc<F>, request: R| {
            std::future::ready(Ok::<_, PeerFailure>((*handle)(request)))
        })
    }

    /// Registers `issuer` for the requests of gateways for certificates.
    #[must_use]
    pub fn serve_enrolments(mut self, issuer: impl EnrolmentHandler) -> Self {
        self.issuer = Some(Arc::new(issuer));
        self
    }

    /// Sets how a shared store finds its holder, which it reports in responses
    /// to named calls. Only the first call has an effect.
    pub fn set_holder(&self, lookup: impl Fn() -> Option<NodeId> + Send + Sync + 'static) {
        // A second call changes nothing.
        let _ = self.holder.set(Box::new(lookup));
    }

    /// Registers a handler for the raw bytes of calls of `kind`, which only full members may send.
    /// It runs to completion even if the caller has left.
    #[must_use]
    pub fn on(self, kind: Kind, handler: impl PeerHandler) -> Self {
        self.register(
            kind,
            Arc::new(MembersOnly(handler)),
            CallCancellation::RunToCompletion,
        )
    }

    /// Registers a raw handler that is cancelled when its caller leaves, the call times out, or the
    /// link is lost.
    #[must_use]
    pub fn on_cancellable(self, kind: Kind, handler: impl PeerHandler) -> Self {
        self.register(
            kind,
            Arc::new(MembersOnly(handler)),
            CallCancellation::CancelWithCaller,
        )
    }

    fn register(
        mut self,
        kind: Kind,
        handler: Arc<dyn PeerHandler>,
        cancellation: CallCancellation,
    ) -> Self {
        let entry = HandlerEntry {
            kind,
            handler,
            cancellation,
        };
        let former = self.by_kind.insert(kind.into(), entry);
        assert!(former.is_none(), "two calls have the kind {kind:?}");
        self
    }

    fn register_named(
        mut self,
        name: &'static str,
        handler: Arc<dyn PeerHandler>,
        cancellation: CallCancellation,
    ) -> Self {
        let holder = self.holder.clone();
        let with_headers = move |call: PeerCall| {
            let handler = handler.clone();
            let holder = holder.get().and_then(|lookup| lookup());
            async move {
                // Yield at once: the first poll runs on the link's task, and would delay other
                // calls.
                tokio::task::yield_now().await;

                let (_name, body) = split_header(&call.body);
                let result = handler.handle(PeerCall { body, ..call }).await;
                let header = holder.map(|node| node.0.to_string()).unwrap_or_default();
                result.map(|response| with_header(&header, &response))
            }
        };

        let entry = HandlerEntry {
            kind: Kind::Question,
            handler: Arc::new(with_headers),
            cancellation,
        };
        let former = self.by_name.insert(name, entry);
        assert!(former.is_none(), "two calls have the name {name}");
        self
    }

    /// Replaces these handlers with `successor`, also on links that are already open. Only the
    /// first call has an effect.
    pub fn hand_over(&self, successor: PeerHandlers) {
        // A second call changes nothing.
        let _ = self.successor.set(successor);
    }

    /// Handles a call from another node that runs in this process, as if it came over a link. If
    /// the work outlives its caller, it continues in `tasks`.
    ///
    /// # Errors
    ///
    /// The failure of the handler, or a rejection if the kind has none.
    pub async fn handle_local(&self, call: PeerCall, tasks: &Tasks) -> Result<Bytes, PeerFailure> {
        let Some(entry) = self.get(call.kind.into(), &call.body) else {
            let text = format!("calls of kind {:?} are not served", call.kind);
            return Err(PeerFailure::transport(ErrorClass::Rejected, text));
        };

        let work = entry.handler.handle(call);
        match entry.cancellation {
            CallCancellation::CancelWithCaller => work.await,
            CallCancellation::RunToCompletion => tasks.run_to_completion("call", work).await,
        }
    }

    pub(super) fn get(&self, kind: i32, body: &Bytes) -> Option<&HandlerEntry> {
        match self.successor.get() {
            Some(successor) => successor.get(kind, body),
            None => self
                .by_kind
                .get(&kind)
                .or_else(|| self.get_named(kind, body)),
        }
    }

    /// The handler of enrolments. A node has none before it has a cluster.
    pub(super) fn issuer(&self) -> Option<&dyn EnrolmentHandler> {
        match self.successor.get() {
            Some(successor) => successor.issuer(),
            None => self.issuer.as_deref(),
        }
    }

    #[cold]
    fn get_named(&self, kind: i32, body: &Bytes) -> Option<&HandlerEntry> {
        if kind != i32::from(Kind::Question) {
            return None;
        }

        let (name, _request) = split_header(body);
        self.by_name.get(name)
    }
}
