//! Serves the HTTP API of Nacos. Its clients have no session, so any node can take any request.

use std::sync::Arc;

use callboard_base::clock;
use callboard_base::held::{BodyOrigin, HeldResponse};
use callboard_registry_core::nacos::{NacosEndpoint, NacosHttpCall, NacosLoginCache, NacosRefusal};
use callboard_registry_core::{HandlerResponse, RegistryRequest, Verb};
use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::sleep_until;

use super::session::SessionParts;
use crate::subscribers::PendingPushes;

/// Runs the requests of the HTTP API, and holds those of listeners until something changes.
pub struct NacosHttpApi {
    parts: Arc<SessionParts>,
    logins: Mutex<NacosLoginCache>,
}

impl NacosHttpApi {
    pub fn new(parts: Arc<SessionParts>) -> Self {
        Self {
            parts,
            logins: Mutex::default(),
        }
    }

    pub async fn handle(
        &self,
        endpoint: NacosEndpoint,
        request: RegistryRequest,
    ) -> Result<HandlerResponse, NacosRefusal> {
        let mut call = self
            .parts
            .parse(&request, move |request, budget| {
                endpoint.read(request, budget)
            })
            .await?;

        let is_internal = false;
        let readiness = self.parts.router.readiness.wait(is_internal).await;
        readiness.map_err(NacosRefusal::over_limit)?;
        self.log_in(&mut call, &request).await?;

        let request = call.request(&request);
        if call.interests.is_empty() {
            self.run(&call, request).await
        } else {
            self.listen(&call, request).await
        }
    }

    /// Gives a call that comes with a password a token, if it needs one.
    async fn log_in(
        &self,
        call: &mut NacosHttpCall,
        original: &RegistryRequest,
    ) -> Result<(), NacosRefusal> {
        let Some(credentials) = call.credentials.take() else {
            return Ok(());
        };

        call.token = self.logins.lock().token(&credentials);
        let admitted = self.parts.admit(call.request(original)).await;
        if admitted.is_err_and(|response| response.status == StatusCode::UNAUTHORIZED) {
            let response = self
                .parts
                .execute(credentials.login_request(original.now))
                .await?;
            call.token = self.logins.lock().insert(&credentials, &response);
        }
        Ok(())
    }

    /// Compares the listener's digests after each change, until one differs or the wait ends. Each
    /// comparison checks the permission again.
    async fn listen(
        &self,
        call: &NacosHttpCall,
        request: RegistryRequest,
    ) -> Result<HandlerResponse, NacosRefusal> {
        let deadline = clock::runtime() + call.wait;
        let admitted = self.parts.admit(request.clone()).await;
        let domain = admitted.map_err(|response| *response)?;

        // Subscribe before comparing, so that no change is missed in between.
        let pending = Arc::new(PendingPushes::default());
        let _subscriptions = call
            .interests
            .iter()
            .map(|interest| {
                self.parts.subscribers.subscribe(
                    &request.client,
                    interest.subject(&domain),
                    Arc::new(interest.clone()),
                    pending.clone(),
                )
            })
            .collect::<Option<Vec<_>>>()
            .ok_or_else(|| NacosRefusal::over_limit("this address has too many subscriptions"))?;

        loop {
            let response = self.run(call, request.clone()).await?;
            if !response.body.is_empty() || call.wait.is_zero() {
                return Ok(response);
            }

            // A listener stays with its node until it gets an error.
            tokio::select! {
                biased;
                () = self.parts.context.shutdown.cancelled() => {
                    return Err(NacosRefusal::over_limit("this node is stopping"));
                }
                () = sleep_until(deadline) => return self.check_current().await.map(|()| response),
                _ = pending.take() => {}
            }
        }
    }

    /// Fails if this node is cut off from the leader, and so may have missed a change.
    async fn check_current(&self) -> Result<(), NacosRefusal> {
        let router = &self.parts.router;
        if router.readiness.is_stale() && !router.leader.catch_up().await {
            return Err(NacosRefusal::over_limit(
                "the registry has no leader that can be reached",
            ));
        }
        Ok(())
    }

    async fn run(
        &self,
        call: &NacosHttpCall,
        request: RegistryRequest,
    ) -> Result<HandlerResponse, NacosRefusal> {
        let is_read = request.verb == Some(Verb::Get);
        let mut response = call.response(self.parts.execute(request).await?, clock::wall());
        if is_read {
            response.body = HeldResponse::try_hold(BodyOrigin::External, response.body)
                .map_err(|full| NacosRefusal::over_limit(full.to_string()))?;
        }
        Ok(response)
    }
}
