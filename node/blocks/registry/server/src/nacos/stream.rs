//! The gRPC stream of a Nacos client's session: pushes changes of what the client has subscribed
//! to, and notices when the session must end.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_http::grpc::frame::GrpcMessages;
use callboard_registry_core::nacos::{NacosInterest, NacosMessage, NacosOperation};
use tokio::sync::mpsc;

use super::envelope::NacosEnvelope;
use super::session::NacosSession;
use crate::context::RETRY_DELAY;
use crate::runner::COMPUTE_USER;
use crate::subscribers::SharedHosts;

/// The delay before a push, so that it combines several changes and arrives after the response to
/// its subscription.
const PUSH_DELAY: Duration = Duration::from_millis(100);
/// How long a client may take to receive a push.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval of liveness checks. Checks are counted instead of time, so that a pause of this
/// node ends no session.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of idle checks after which the node probes the client.
const PROBE_AFTER_CHECKS: u32 = 3;
/// The number of idle checks after which the client counts as gone.
const MAX_IDLE_CHECKS: u32 = 5;

/// Which side has ended a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionEnd {
    /// The client has closed its stream, or is unresponsive.
    Left,
    /// The node has ended the session, and the client must reconnect.
    Dismissed,
}

/// Drives the stream of one session until it ends.
pub struct SessionStream<'s> {
    pub session: &'s NacosSession,
    pub frames: mpsc::Sender<Bytes>,
}

impl SessionStream<'_> {
    pub async fn run(self, messages: GrpcMessages) -> SessionEnd {
        tokio::select! {
            biased;
            () = self.session.dismissed.cancelled() => SessionEnd::Dismissed,
            () = self.frames.closed() => SessionEnd::Left,
            () = self.wait_until_revoked() => SessionEnd::Dismissed,
            end = self.check_liveness() => end,
            end = self.push_changes() => end,
            () = self.read_all(messages) => SessionEnd::Left,
        }
    }

    /// Reads the client's messages as signs of life.
    ///
    /// They only acknowledge pushes. The node never resends a push, because a stream that loses one
    /// has ended.
    async fn read_all(&self, mut messages: GrpcMessages) {
        let pool = self.session.parts.context.tasks.external_compute();
        while let Ok(Some(_)) = messages.next::<NacosEnvelope>(pool, COMPUTE_USER).await {
            self.session.idle_checks.store(0, Ordering::Relaxed);
            tokio::task::consume_budget().await;
        }
    }

    async fn check_liveness(&self) -> SessionEnd {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let checks = self.session.idle_checks.fetch_add(1, Ordering::Relaxed) + 1;
            if checks >= MAX_IDLE_CHECKS {
                return SessionEnd::Left;
            }
            if checks >= PROBE_AFTER_CHECKS
                && let Err(end) = self.send(NacosMessage::client_detection()).await
            {
                return end;
            }
        }
    }

    /// Waits until the client loses the right to register one of its instances, or until
    /// `--name-owners` is switched, which moves apps to different domains.
    async fn wait_until_revoked(&self) {
        let Self { session, .. } = self;
        let mut changes = session.parts.watchers.access_changes();
        let had_name_owners = session.parts.names.is_enabled();
        while changes.changed().await.is_ok() && session.parts.names.is_enabled() == had_name_owners
        {
            for name in session.services() {
                if session
                    .admit(&NacosOperation::Register, &name, &session.login())
                    .await
                    .is_err()
                {
                    return;
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    async fn push_changes(&self) -> SessionEnd {
        loop {
            let changed = self.session.pending.take().await;
            tokio::time::sleep(PUSH_DELAY).await;
            for (interest, hosts) in changed {
                if let Err(end) = self.push(&interest, hosts).await {
                    return end;
                }
            }
        }
    }

    /// Pushes one change, if the client may still read it. Subscribers share `hosts`, so that only
    /// the first of them reads the instances of the service.
    async fn push(&self, interest: &NacosInterest, hosts: SharedHosts) -> Result<(), SessionEnd> {
        let (read, name) = interest.read_operation();
        let login = self.session.login();
        self.session
            .admit(&read, name, &login)
            .await
            .map_err(|_| SessionEnd::Dismissed)?;

        let message = match interest {
            NacosInterest::Config(_) => NacosMessage::config_changed(name),
            NacosInterest::Service(..) => {
                match hosts
                    .get_or_try_init(|| self.session.run(&read, name, &login, Bytes::new()))
                    .await
                {
                    Ok(hosts) => NacosMessage::service_changed(
                        name,
                        &read.response_fields(name, hosts.clone(), clock::wall()),
                    ),
                    Err(refusal) if refusal.is_transient() => {
                        tokio::time::sleep(RETRY_DELAY).await;
                        self.session.push_again(interest);
                        return Ok(());
                    }
                    // The client gets the reason when it subscribes again.
                    Err(_) => return Err(SessionEnd::Dismissed),
                }
            }
        };
        self.send(message).await
    }

    async fn send(&self, message: NacosMessage) -> Result<(), SessionEnd> {
        let frame = NacosEnvelope::frame(message).map_err(|_| SessionEnd::Dismissed)?;
        self.frames
            .send_timeout(frame, SEND_TIMEOUT)
            .await
            .map_err(|_| SessionEnd::Left)
    }
}
