//! Handles the unary requests on one connection of a Nacos client.
//!
//! Most of them run in the connection's session, which holds the client's instances and
//! subscriptions for as long as its gRPC stream is open (`session.rs`).

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_registry_core::nacos::{
    NacosInterest, NacosLogin, NacosMessage, NacosRefusal, NacosRequest,
};
use serde_json::json;
use tokio::sync::watch;

use super::session::NacosSession;
use super::sessions::NacosSessions;
use crate::context::RegistryAudience;

/// How long a request waits for its stream to be set up. Older clients send their first request
/// without waiting.
const SESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// One TCP connection of a client of Nacos.
pub struct NacosConnection {
    pub(super) sessions: Arc<NacosSessions>,
    pub(super) audience: RegistryAudience,
    /// The current session, or `None` before the first stream. The stream's task owns it.
    pub(super) session: watch::Sender<Option<Weak<NacosSession>>>,
}

impl NacosConnection {
    pub(crate) fn new(sessions: Arc<NacosSessions>, audience: RegistryAudience) -> Self {
        Self {
            sessions,
            audience,
            session: watch::Sender::default(),
        }
    }

    /// Handles a request, and returns the fields of its response.
    pub(super) async fn handle_message(
        &self,
        message: &NacosMessage,
        login: &NacosLogin,
    ) -> Result<Bytes, NacosRefusal> {
        let run = async |session: &NacosSession, operation, name| {
            let response = session
                .run(&operation, &name, login, message.body.clone())
                .await?;
            Ok(operation.response_fields(&name, response, clock::wall()))
        };

        match self.parse(message).await? {
            NacosRequest::ServerCheck => {
                // Clients use the id only in their logs.
                let id = format!(
                    "{}_{}",
                    self.sessions.parts.context.node,
                    rand::random::<u32>()
                );
                Ok(
                    json!({ "connectionId": id, "supportAbilityNegotiation": true })
                        .to_string()
                        .into(),
                )
            }
            NacosRequest::Setup { .. } => Err(NacosRefusal::no_session()),
            NacosRequest::HealthCheck => self
                .wait_for_session()
                .await
                .map(|_| Bytes::from_static(b"{}")),
            NacosRequest::Run(operation, name) => {
                run(&*self.wait_for_session().await?, operation, name).await
            }
            NacosRequest::Subscribe(operation, name, interests) => {
                let session = self.wait_for_session().await?;
                // Subscribe before reading, so that no change is missed in between.
                session.subscribe(&interests, login).await?;
                let fields = run(&session, operation, name).await?;
                // A client that has reconnected ignores this response and waits for a push, so it
                // gets one even without a change.
                if let [service @ NacosInterest::Service(..)] = &*interests {
                    session.push_again(service);
                }
                Ok(fields)
            }
            NacosRequest::Unsubscribe(operation, name, interests) => {
                let session = self.wait_for_session().await?;
                session.unsubscribe(&interests);
                run(&session, operation, name).await
            }
        }
    }

    /// Parses a message, in the compute pool if it is large.
    pub(super) async fn parse(&self, message: &NacosMessage) -> Result<NacosRequest, NacosRefusal> {
        self.sessions.parts.parse(message, NacosMessage::read).await
    }

    /// Returns the open session, and resets its idle counter.
    async fn wait_for_session(&self) -> Result<Arc<NacosSession>, NacosRefusal> {
        let _ = tokio::time::timeout(
            SESSION_TIMEOUT,
            self.session.subscribe().wait_for(Option::is_some),
        )
        .await;

        let session = self.session.borrow().as_ref().and_then(Weak::upgrade);
        let session = session
            .filter(|session| !session.dismissed.is_cancelled())
            .ok_or_else(NacosRefusal::no_session)?;
        session.idle_checks.store(0, Ordering::Relaxed);
        Ok(session)
    }
}
