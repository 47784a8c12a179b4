//! The websockets (RFC 6455) of ServiceComb's API: a client watches the instances of its providers
//! (the services that it calls), or proves that its own instance is alive.
//!
//! The Java client never reconnects if the node refuses a websocket or closes it normally. So a
//! node that cannot serve one now accepts it and then breaks the connection, which makes the client
//! reconnect.
//!
//! A websocket stays open after its token expires. But the node checks its caller again whenever
//! accounts or roles change, and breaks the connection if the caller's rights have changed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::descriptors;
use callboard_base::shares::FairShares;
use callboard_base::tasks::TaskKind;
use callboard_http::body::Body;
use callboard_registry_core::v4::watch::{UNKNOWN_SERVICE, initial_frames, is_frame_visible};
use callboard_registry_core::{CallerAccess, Draft, Failure, RegistryRequest, Tenant, Verb, admit};
use futures_util::{SinkExt, StreamExt};
use http::{Request, Response, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, watch};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use crate::context::RegistryContext;
use crate::refusals::failure_response;
use crate::requests::RequestRouter;
use crate::rows::LocalRows;
use crate::watchers::{WatchedFrames, WatcherTable};

type ClientSocket = WebSocketStream<TokioIo<Upgraded>>;
type SocketError = tokio_tungstenite::tungstenite::Error;

/// How often the node pings a client.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The number of unanswered pings after which a client counts as gone.
const MAX_UNANSWERED_PINGS: u32 = 4;
/// How long a client may take to receive a frame.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the upgrade may take after the 101 response.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new watch waits until the dependencies of earlier discovery requests are stored.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum size of a message. Clients send only control frames.
const MAX_MESSAGE: usize = 4 << 10;
/// The close code for an instance that is gone.
const INSTANCE_GONE: u16 = 4001;
/// The header of a frame that violates the protocol, so that the client sees a broken connection
/// instead of a normal close.
const INVALID_FRAME: &[u8] = &[0xff, 0x00];

/// What a websocket is for.
enum SocketPurpose {
    Watch { tenant: Tenant, service_id: String },
    Heartbeat { beat: Box<RegistryRequest> },
}

impl SocketPurpose {
    /// Returns the purpose of the websocket at `path`, or `None` if the endpoint has none.
    fn from_path(tenant: Tenant, path: &[&str], request: &RegistryRequest) -> Option<Self> {
        match path {
            ["microservices", service_id, "watcher"] => Some(Self::Watch {
                tenant,
                service_id: (*service_id).to_owned(),
            }),
            ["microservices", _, "instances", _, "heartbeat"] => {
                // Heartbeats are internal requests, because the token may expire. The websocket
                // checks the caller's rights itself.
                let beat = RegistryRequest {
                    verb: Some(Verb::Put),
                    is_internal: true,
                    ..request.clone()
                };
                Some(Self::Heartbeat {
                    beat: Box::new(beat),
                })
            }
            _ => None,
        }
    }
}

/// A websocket that its caller may open.
struct AdmittedSocket {
    purpose: SocketPurpose,
    /// The request that has opened it, with the time of the opening.
    request: RegistryRequest,
    /// The caller's rights at that time.
    access: CallerAccess,
    /// The changes of accounts and roles since then.
    access_changes: watch::Receiver<()>,
}

/// Accepts websockets, and serves each in a task of its own.
pub struct SocketServer {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    watchers: Arc<WatcherTable>,
    router: Arc<RequestRouter>,
    /// The open websockets, by client.
    socket_permits: Arc<FairShares>,
}

impl SocketServer {
    pub fn new(
        context: Arc<RegistryContext>,
        rows: Arc<LocalRows>,
        watchers: Arc<WatcherTable>,
        router: Arc<RequestRouter>,
    ) -> Self {
        Self {
            context,
            rows,
            watchers,
            router,
            socket_permits: FairShares::new(descriptors::budget().registry_sockets),
        }
    }

    /// Accepts a websocket and serves it in the background. Returns `None` if the endpoint has no
    /// websocket.
    pub async fn accept(
        self: &Arc<Self>,
        request: &mut Request<()>,
        registry_request: &RegistryRequest,
    ) -> Option<Response<Body>> {
        let permit = self.socket_permits.try_acquire(&registry_request.client);
        let is_internal = false;
        let admitted = match self.router.readiness.wait(is_internal).await {
            Ok(()) if permit.is_some() => match self.admit(registry_request).await {
                Ok(admitted) => Some(admitted?),
                // An enrolled gateway reaches no node that verifies the token.
                Err(Failure::Response(response))
                    if self.router.enrolled.is_some() && response.status.is_server_error() =>
                {
                    None
                }
                Err(failure) => {
                    return Some(failure_response(registry_request, failure).into_response());
                }
            },
            // The websocket is accepted only to be broken, so that the client tries again.
            Ok(()) | Err(_) => None,
        };

        let response = match create_response_with_body(request, Body::empty) {
            Ok(response) => response,
            Err(error) => {
                return Some(callboard_http::error::text(
                    StatusCode::BAD_REQUEST,
                    error.to_string(),
                ));
            }
        };

        let upgrade = hyper::upgrade::on(request);
        let serving = self.clone().serve_socket(upgrade, admitted);
        self.context
            .tasks
            .spawn(TaskKind::Work, "registry-socket", async move {
                serving.await;
                drop(permit);
            });
        Some(response)
    }

    /// Checks that the caller may open the websocket. Returns `None` if the endpoint has no
    /// websocket.
    async fn admit(&self, request: &RegistryRequest) -> Result<Option<AdmittedSocket>, Failure> {
        let access_changes = self.watchers.access_changes();
        let mut request = request.clone();
        self.router.replicas.add_token_verdict(&mut request).await;

        let settings = self.router.settings.get();
        let rows = self.rows.read();
        let (call, _) = admit(&request, &settings, &Draft::new(&rows, &|_| None, 0))?;

        let purpose = SocketPurpose::from_path(call.tenant, &call.path, &request);
        Ok(purpose.map(|purpose| AdmittedSocket {
            purpose,
            request: request.clone(),
            access: call.access,
            access_changes,
        }))
    }

    /// Waits until the request that opened a websocket would be refused, or would get rights that
    /// differ from `access`.
    async fn wait_for_access_change(
        &self,
        request: &RegistryRequest,
        access: &CallerAccess,
        mut changes: watch::Receiver<()>,
    ) {
        while changes.changed().await.is_ok() {
            let admitted = self.admit(request).await;
            if !matches!(admitted, Ok(Some(current)) if current.access == *access) {
                return;
            }
        }
    }

    /// Completes the upgrade and serves the websocket.
    ///
    /// `admitted` is `None` if the client must try again, because the node is starting or has too
    /// many websockets.
    async fn serve_socket(self: Arc<Self>, upgrade: OnUpgrade, admitted: Option<AdmittedSocket>) {
        let Ok(Ok(upgraded)) = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await else {
            return;
        };

        let limits = WebSocketConfig::default()
            .read_buffer_size(MAX_MESSAGE)
            .max_message_size(Some(MAX_MESSAGE))
            .max_frame_size(Some(MAX_MESSAGE));
        let mut socket =
            WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(limits))
                .await;

        let result = match admitted {
            Some(admitted) => self.serve_admitted(&mut socket, admitted).await,
            None => force_reconnect(&mut socket).await,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "a websocket of the registry has ended");
        }
    }

    async fn serve_admitted(
        &self,
        socket: &mut ClientSocket,
        admitted: AdmittedSocket,
    ) -> Result<(), SocketError> {
        let AdmittedSocket {
            purpose,
            request,
            access,
            access_changes,
        } = admitted;
        let serve = async {
            match &purpose {
                SocketPurpose::Watch { tenant, service_id } => {
                    self.serve_watch(socket, tenant.clone(), service_id, &access)
                        .await
                }
                SocketPurpose::Heartbeat { beat } => self.serve_heartbeats(socket, beat).await,
            }
        };

        let result = tokio::select! {
            biased;
            () = self.wait_for_access_change(&request, &access, access_changes) => None,
            result = serve => Some(result),
        };

        if let SocketPurpose::Watch { tenant, service_id } = purpose {
            self.watchers.remove_closed(tenant, service_id);
        }
        match result {
            Some(result) => result,
            None => force_reconnect(socket).await,
        }
    }

    /// Sends the existing instances of the service's providers, and then their changes.
    async fn serve_watch(
        &self,
        socket: &mut ClientSocket,
        tenant: Tenant,
        service_id: &str,
        access: &CallerAccess,
    ) -> Result<(), SocketError> {
        // A client that watches right after its first discovery expects the instances that it has
        // found. The watch covers them only once that dependency is stored.
        self.router
            .dependencies
            .wait_until_stored(DEPENDENCY_TIMEOUT)
            .await;

        let begin = || {
            self.watchers
                .begin(tenant.clone(), service_id, &self.rows.read())
        };
        let mut result = begin();
        if let Ok(None) = result {
            // The service may be newer than the rows of this node.
            if !self.router.leader.catch_up().await {
                return force_reconnect(socket).await;
            }
            result = begin();
        }
        let WatchedFrames {
            first_page,
            mut updates,
        } = match result {
            Ok(Some(frames)) => frames,
            Ok(None) => {
                send(socket, Message::text(UNKNOWN_SERVICE)).await?;
                return socket.close(None).await;
            }
            Err(failure) => {
                tracing::error!(?failure, "a watch cannot begin");
                return force_reconnect(socket).await;
            }
        };

        let mut page = first_page;
        loop {
            for frame in page.frames {
                if is_frame_visible(&frame, access) {
                    send(socket, text_message(&frame)).await?;
                }
            }

            let Some(from) = page.next else { break };
            let next = initial_frames(
                &tenant,
                service_id,
                &from,
                &Draft::new(&self.rows.read(), &|_| None, 0),
            );
            // If the service is gone, there are no further instances.
            page = match next {
                Ok(next) => next.unwrap_or_default(),
                Err(failure) => {
                    tracing::error!(?failure, "a watch cannot go on");
                    return force_reconnect(socket).await;
                }
            };
        }

        self.forward_updates(socket, &mut updates, access).await
    }

    /// Forwards the visible frames of a watch and pings the client, until either side ends it.
    async fn forward_updates(
        &self,
        socket: &mut ClientSocket,
        updates: &mut mpsc::Receiver<Bytes>,
        access: &CallerAccess,
    ) -> Result<(), SocketError> {
        let mut pings = ClientPings::new();
        loop {
            tokio::select! {
                biased;
                () = self.context.shutdown.cancelled() => return force_reconnect(socket).await,
                frame = updates.recv() => match frame {
                    Some(frame) if !is_frame_visible(&frame, access) => {}
                    Some(frame) => send(socket, text_message(&frame)).await?,
                    None => return force_reconnect(socket).await,
                },
                received = socket.next() => match received.transpose()? {
                    Some(_) => pings.unanswered = 0,
                    None => return Ok(()),
                },
                is_alive = pings.next() => {
                    if !is_alive {
                        return Ok(());
                    }
                    send(socket, Message::Ping(Bytes::new())).await?;
                }
            }
        }
    }

    /// Pings the client, and treats each pong as a heartbeat of its instance.
    async fn serve_heartbeats(
        &self,
        socket: &mut ClientSocket,
        beat: &RegistryRequest,
    ) -> Result<(), SocketError> {
        let mut pings = ClientPings::new();
        send(socket, Message::Ping(Bytes::new())).await?;
        loop {
            tokio::select! {
                biased;
                () = self.context.shutdown.cancelled() => return force_reconnect(socket).await,
                received = socket.next() => match received.transpose()? {
                    Some(Message::Pong(_)) => {
                        pings.unanswered = 0;
                        let now = callboard_base::clock::wall().as_secs();
                        let request = RegistryRequest { now, ..beat.clone() };
                        let response = self.router.dispatch(request).await;
                        if response.status.is_client_error() {
                            let frame = CloseFrame {
                                code: INSTANCE_GONE.into(),
                                reason: "the instance is gone".into(),
                            };
                            return socket.close(Some(frame)).await;
                        }
                    }
                    Some(_) => pings.unanswered = 0,
                    None => return Ok(()),
                },
                is_alive = pings.next() => {
                    if !is_alive {
                        return Ok(());
                    }
                    send(socket, Message::Ping(Bytes::new())).await?;
                }
            }
        }
    }
}

/// Schedules the pings of a client, and counts the unanswered ones.
struct ClientPings {
    interval: tokio::time::Interval,
    unanswered: u32,
}

impl ClientPings {
    fn new() -> Self {
        let first = callboard_base::clock::runtime() + PING_INTERVAL;
        Self {
            interval: tokio::time::interval_at(first, PING_INTERVAL),
            unanswered: 0,
        }
    }

    /// Waits until the next ping is due. Returns `false` if too many went unanswered.
    async fn next(&mut self) -> bool {
        self.interval.tick().await;
        self.unanswered += 1;
        self.unanswered <= MAX_UNANSWERED_PINGS
    }
}

fn text_message(frame: &Bytes) -> Message {
    // Frames are JSON texts.
    Message::text(String::from_utf8_lossy(frame).into_owned())
}

async fn send(socket: &mut ClientSocket, message: Message) -> Result<(), SocketError> {
    let sent = tokio::time::timeout(SEND_TIMEOUT, socket.send(message)).await;
    sent.unwrap_or_else(|_| Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into()))
}

/// Ends the connection so that the client connects again, perhaps to another node.
async fn force_reconnect(socket: &mut ClientSocket) -> Result<(), SocketError> {
    let stream = socket.get_mut();
    let ended = async {
        stream.write_all(INVALID_FRAME).await?;
        stream.shutdown().await
    };
    if let Ok(result) = tokio::time::timeout(SEND_TIMEOUT, ended).await {
        result?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heartbeats_of_a_websocket_outlive_the_token_that_opened_it() {
        let path = [
            "microservices",
            "service",
            "instances",
            "instance",
            "heartbeat",
        ];
        let request = RegistryRequest::new(
            &http::Method::GET,
            &"/".parse().unwrap(),
            Default::default(),
            Bytes::new(),
            0,
            0,
        );
        let tenant = Tenant {
            domain: "default".to_owned(),
            project: "default".to_owned(),
        };
        let purpose = SocketPurpose::from_path(tenant, &path, &request);
        let Some(SocketPurpose::Heartbeat { beat }) = purpose else {
            panic!("it is a websocket for heartbeats")
        };
        assert!(beat.is_internal && beat.verb == Some(Verb::Put));
    }
}
