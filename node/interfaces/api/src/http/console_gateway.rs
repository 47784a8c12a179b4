//! The way from the console to the cluster API inside the process.

use std::net::IpAddr;
use std::sync::Arc;

use callboard_base::clock;
use callboard_cluster::operators::OperatorRole;
use callboard_console::{BackendAnswer, ConsoleBackend};
use callboard_http::body::Body;
use callboard_machine::meta::OperatorSecret;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request};

use super::HttpApiInner;
use crate::logins::{SESSION, SESSION_SECONDS, role_of_session, session};
use crate::rights::{credentials, same};

/// The console's way to the cluster API.
pub(super) struct ConsoleGateway(pub Arc<HttpApiInner>);

impl ConsoleGateway {
    fn secret(&self) -> Option<OperatorSecret> {
        *self.0.middleware.admission.tokens.of_operators.borrow()
    }

    /// Replaces a session by the token of its role, and removes one that is not valid.
    fn exchange_session(&self, request: &mut Request<Body>) {
        let Some(session) =
            credentials(request.headers(), "Bearer").filter(|given| given.starts_with(SESSION))
        else {
            return;
        };
        let token = self.secret().and_then(|secret| {
            let role = role_of_session(&secret, session, clock::wall().as_secs())?;
            HeaderValue::try_from(format!("Bearer {}", role.token(&secret))).ok()
        });
        request.headers_mut().remove(AUTHORIZATION);
        if let Some(token) = token {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
    }
}

impl ConsoleBackend for ConsoleGateway {
    fn send(&self, client: IpAddr, mut request: Request<Body>) -> BackendAnswer<'_> {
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

    fn log_in(&self, given: &str) -> Option<String> {
        let secret = self.secret()?;
        let now = clock::wall().as_secs();
        let of_token = OperatorRole::ALL
            .into_iter()
            .find(|role| same(given.as_bytes(), role.token(&secret).as_bytes()));
        let role = of_token.or_else(|| self.0.node.login_tickets.redeem(given, &secret, now))?;
        Some(session(&secret, role, now.saturating_add(SESSION_SECONDS)))
    }
}
