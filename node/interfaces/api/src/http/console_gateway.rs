//! Connects the web console to the cluster API inside the process, so that its requests pass the
//! same rights checks as any other.
//!
//! A browser holds only a signed session (see `logins`), which is exchanged here for the operator
//! token of its role.

use std::net::IpAddr;
use std::sync::Arc;

use callboard_base::clock;
use callboard_cluster::operators::derive_token;
use callboard_cluster_core::OperatorRole;
use callboard_console::{BackendResponse, ConsoleBackend};
use callboard_http::body::Body;
use callboard_machine::meta::OperatorSecret;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderValue, Request, StatusCode};

use super::HttpApiInner;
use super::audit::{AuditedPort, RequestedChange};
use crate::logins::SESSION_PREFIX;
use crate::rights::{constant_time_eq, credentials};

/// The console's backend, which calls the cluster API of the same node.
pub(super) struct ConsoleGateway(pub Arc<HttpApiInner>);

impl ConsoleGateway {
    fn secret(&self) -> Option<OperatorSecret> {
        *self.0.middleware.admission.tokens.operator_secret.borrow()
    }

    /// Replaces a session by the token of its role, and removes one that is not valid.
    fn exchange_session(&self, request: &mut Request<Body>) {
        let Some(session) = credentials(request.headers(), "Bearer")
            .filter(|credential| credential.starts_with(SESSION_PREFIX))
        else {
            return;
        };

        let token = self.secret().and_then(|secret| {
            let sessions = &self.0.node.console_sessions;
            let role = sessions.role(&secret, session, clock::wall().as_secs())?;
            HeaderValue::try_from(format!("Bearer {}", derive_token(role, &secret))).ok()
        });
        request.headers_mut().remove(AUTHORIZATION);
        if let Some(token) = token {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
    }
}

impl ConsoleBackend for ConsoleGateway {
    fn send(&self, client: IpAddr, mut request: Request<Body>) -> BackendResponse<'_> {
        self.exchange_session(&mut request);
        let inner = &self.0;
        Box::pin(
            inner
                .middleware
                .serve_console(request, client, move |routed, request| {
                    inner.dispatch(routed, client, request)
                }),
        )
    }

    fn refusal(&self) -> Option<&str> {
        self.0.middleware.operator_refusal
    }

    fn audit_refused_form(&self, client: IpAddr, head: &Parts, status: StatusCode) {
        RequestedChange::new(head, &[], client, AuditedPort::Console)
            .refuse(status, &self.0.middleware.refusal_log);
    }

    fn log_in(&self, credential: &str) -> Option<String> {
        let secret = self.secret()?;
        let now = clock::wall().as_secs();
        let token_role = OperatorRole::ALL.into_iter().find(|role| {
            constant_time_eq(
                credential.as_bytes(),
                derive_token(*role, &secret).as_bytes(),
            )
        });
        let role =
            token_role.or_else(|| self.0.node.login_tickets.redeem(credential, &secret, now))?;
        Some(self.0.node.console_sessions.open(&secret, role, now))
    }

    fn log_out(&self, session: &str) {
        if let Some(secret) = self.secret() {
            self.0.node.console_sessions.close(&secret, session);
        }
    }
}
