//! Apps that host actors over an event stream. The app opens the stream, so it needs no port.
//!
//! The app first declares the types that it hosts. It then gets the requests of turns as messages
//! (`messages`). An app may open several streams (`streams`).
//!
//! When a stream ends, its process may still run, and may come back with old instances of actors.
//! So the outcome of running turns is unknown, and the instances of types that lose their stream
//! are in an unknown state. [`AppView::streams`] tells the host, which ends such an instance before
//! it opens the actor again.
//!
//! [`AppView::streams`]: crate::AppView::streams

pub(crate) mod messages;
pub mod streams;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use callboard_dapr::actor_config::HostedTypes;
use callboard_http::client::http1::WriteGate;
use callboard_proto::dapr::runtime::{
    SubscribeActorEventsRequestAlpha1 as FromApp, SubscribeActorEventsResponseAlpha1 as ToApp,
};
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use super::{AppChannel, AppChannelInner};
use crate::Error;
use messages::StreamRequest;
use streams::{ActorName, InstancePresence, ServedTypes, StreamId, StreamTable};

/// The maximum number of unread requests that a stream buffers.
const STREAM_CAPACITY: usize = 64;

/// The streams of one app.
#[derive(Default)]
pub(crate) struct ActorEventStreams {
    state: Mutex<StreamsState>,
}

#[derive(Default)]
struct StreamsState {
    table: StreamTable,
    open: BTreeMap<StreamId, EventStream>,
    last_request_id: u64,
}

/// One open stream.
struct EventStream {
    requests: mpsc::Sender<ToApp>,
    /// The callers that wait for a response, by the id of their request.
    waiting: HashMap<String, oneshot::Sender<Response<Bytes>>>,
}

/// Receives the app's responses of one stream. The stream ends when this is dropped.
pub struct StreamResponses {
    app: AppChannel,
    stream: StreamId,
}

impl StreamResponses {
    /// Passes a response to the caller that waits for it.
    pub fn deliver(&self, message: FromApp) {
        let Some((id, response)) = messages::parse_response(message) else {
            return;
        };

        let mut state = self.app.inner.event_streams.state.lock();
        let waiter = state
            .open
            .get_mut(&self.stream)
            .and_then(|stream| stream.waiting.remove(&id));
        drop(state);

        // The caller may have stopped waiting.
        if let Some(waiter) = waiter {
            let _ = waiter.send(response);
        }
    }
}

impl Drop for StreamResponses {
    fn drop(&mut self) {
        self.app.inner.end_stream(self.stream);
    }
}

impl AppChannel {
    /// Opens a stream for an app that hosts these types. The receiver gets the requests for the
    /// app.
    ///
    /// # Errors
    ///
    /// The node calls this app over HTTP.
    pub fn host_over_stream(
        &self,
        types: HostedTypes,
    ) -> Result<(StreamResponses, mpsc::Receiver<ToApp>), SpeaksHttp> {
        if self.inner.speaks_http() {
            return Err(SpeaksHttp);
        }

        let (requests, receiver) = mpsc::channel(STREAM_CAPACITY);
        let stream = {
            let mut state = self.inner.event_streams.state.lock();
            let stream = state.table.open(types);
            state.open.insert(
                stream,
                EventStream {
                    requests,
                    waiting: HashMap::new(),
                },
            );
            stream
        };
        self.inner.publish_view();

        Ok((
            StreamResponses {
                app: self.clone(),
                stream,
            },
            receiver,
        ))
    }

    /// Ends all streams, because the node stops.
    pub fn end_streams(&self) {
        let open: Vec<_> = self
            .inner
            .event_streams
            .state
            .lock()
            .open
            .keys()
            .copied()
            .collect();
        for stream in open {
            self.inner.end_stream(stream);
        }
    }
}

/// Why an app cannot host actors over a stream.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "the app speaks HTTP: actors are hosted over a stream by an app with --app-protocol grpc, or \
     without --app-port"
)]
pub struct SpeaksHttp;

impl AppChannelInner {
    fn end_stream(&self, stream: StreamId) {
        let ended = {
            let mut state = self.event_streams.state.lock();
            state.table.close(stream);
            state.open.remove(&stream)
        };

        // Withdraw the types first. Dropping the stream then tells the waiting callers that they
        // get no response.
        if ended.is_some() {
            self.publish_view();
        }
        drop(ended);
    }
}

impl ActorEventStreams {
    /// Returns the types that are hosted over streams, and the stream of each. `None` without a
    /// stream.
    pub fn hosted(&self) -> (Option<HostedTypes>, Arc<ServedTypes>) {
        let state = self.state.lock();
        (state.table.hosted(), state.table.serving().clone())
    }

    /// Sends a request over the actor's stream, and waits for the response. `limit` is the largest
    /// message in bytes that the app accepts.
    pub async fn call(
        &self,
        request: &Request<Bytes>,
        gate: WriteGate<'_>,
        limit: usize,
    ) -> Result<Response<Bytes>, Error> {
        let stream_request = StreamRequest::parse(request)
            .ok_or_else(|| Error::Invalid("not a request about an actor".to_owned()))?;
        let is_deactivation = stream_request.is_deactivation();
        let actor = (
            stream_request.actor_type.clone(),
            stream_request.actor_id.clone(),
        );
        let (actor_type, _) = &actor;
        let not_hosted = || Error::NotSent(format!("no stream of the app hosts {actor_type}"));
        let (stream, presence, requests, id) = self.route_request(&actor).ok_or_else(not_hosted)?;

        let message = stream_request.into_message(id.clone());
        let size = message.encoded_len();
        if size > limit {
            let reason = format!(
                "the request is too large for the app's stream: {size} bytes, the limit is {limit}"
            );
            return Err(Error::Invalid(reason));
        }

        // This waits if the app reads slowly.
        let permit = requests.reserve().await.map_err(|_closed| not_hosted())?;
        if !gate() {
            return Err(Error::Forbidden);
        }

        let activated_actor = (!is_deactivation).then(|| actor.clone());
        let (_waiting, response) = self
            .register_request(stream, id, activated_actor)
            .ok_or_else(not_hosted)?;
        permit.send(message);
        let response = response
            .await
            .map_err(|_dropped| Error::Lost("the app's event stream has ended".to_owned()));

        if is_deactivation && response.is_ok() {
            self.state.lock().table.remove_instance(&actor, stream);
        }
        response.map(|mut response| {
            // If the app never had this instance, it responds with an error. The instance is gone
            // either way.
            if is_deactivation && presence == InstancePresence::Possible {
                *response.status_mut() = StatusCode::OK;
            }
            response
        })
    }

    /// Finds the actor's stream, and allocates the id of a new request on it.
    fn route_request(
        &self,
        actor: &ActorName,
    ) -> Option<(StreamId, InstancePresence, mpsc::Sender<ToApp>, String)> {
        let mut state = self.state.lock();
        let (stream, presence) = state.table.locate(actor)?;
        state.last_request_id += 1;

        Some((
            stream,
            presence,
            state.open.get(&stream)?.requests.clone(),
            state.last_request_id.to_string(),
        ))
    }

    /// Registers a request that waits for its response. `activated_actor` lives at this
    /// stream from now on.
    fn register_request(
        &self,
        stream: StreamId,
        id: String,
        activated_actor: Option<ActorName>,
    ) -> Option<(ResponseSlot<'_>, oneshot::Receiver<Response<Bytes>>)> {
        let (waiter, response) = oneshot::channel();
        let mut state = self.state.lock();
        state
            .open
            .get_mut(&stream)?
            .waiting
            .insert(id.clone(), waiter);
        if let Some(actor) = activated_actor {
            state.table.insert_instance(actor, stream);
        }

        Some((
            ResponseSlot {
                events: self,
                stream,
                id,
            },
            response,
        ))
    }
}

/// The registration of a pending request. Dropping it removes the entry, so a cancelled call leaks
/// nothing.
struct ResponseSlot<'a> {
    events: &'a ActorEventStreams,
    stream: StreamId,
    id: String,
}

impl Drop for ResponseSlot<'_> {
    fn drop(&mut self) {
        if let Some(stream) = self.events.state.lock().open.get_mut(&self.stream) {
            stream.waiting.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests;
