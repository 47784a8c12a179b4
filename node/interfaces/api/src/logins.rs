//! The logins of the console.
//!
//! A login link has a *ticket*, which works once, at the node that has made it. The console
//! exchanges a ticket or a token for a *session*. So the long-lived token is never in a URL, and a
//! browser does not store it. A session works only at the port of a console. It is signed with the
//! secret of the tokens: it outlives a restart of the node, and ends when the tokens are replaced.

use std::collections::VecDeque;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_cluster_core::OperatorRole;
use callboard_machine::meta::OperatorSecret;
use callboard_network::mtls::authority::derive_key;
use parking_lot::Mutex;

use super::rights::constant_time_eq;

const TICKET_SECONDS: i64 = 5 * 60;
pub(crate) const SESSION_SECONDS: i64 = 12 * 60 * 60;
/// How many unused tickets a node keeps for each role. A further one replaces the oldest.
const MAX_TICKETS: usize = 64;
pub(crate) const SESSION_PREFIX: &str = "callboard-session-";

/// Creates a signed session for `role`. `expires_at` is in seconds since the Unix epoch.
pub(crate) fn sign_session(secret: &OperatorSecret, role: OperatorRole, expires_at: i64) -> String {
    let signature = derive_key(
        &secret.secret,
        &format!("console session of {} until {expires_at}", role.name()),
    );
    format!(
        "{SESSION_PREFIX}{expires_at}-{}",
        URL_SAFE_NO_PAD.encode(signature)
    )
}

/// Returns the role of a session if its signature is valid and it has not expired.
pub(crate) fn verify_session(
    secret: &OperatorSecret,
    candidate: &str,
    now: i64,
) -> Option<OperatorRole> {
    let (expiry, _signature) = candidate.strip_prefix(SESSION_PREFIX)?.split_once('-')?;
    let expires_at: i64 = expiry.parse().ok()?;

    let is_signed = |role: &OperatorRole| {
        constant_time_eq(
            candidate.as_bytes(),
            sign_session(secret, *role, expires_at).as_bytes(),
        )
    };
    OperatorRole::ALL
        .into_iter()
        .find(is_signed)
        .filter(|_| now < expires_at)
}

/// The tickets of login links that have not been used.
#[derive(Default)]
pub struct LoginTickets(Mutex<VecDeque<LoginTicket>>);

struct LoginTicket {
    text: String,
    role: OperatorRole,
    /// The secret at the time of issue. The ticket becomes invalid when the tokens are replaced.
    secret: OperatorSecret,
    expires_at: i64,
}

impl LoginTickets {
    pub(crate) fn issue(&self, role: OperatorRole, secret: OperatorSecret, now: i64) -> String {
        let text = format!("{:032x}", rand::random::<u128>());
        let mut tickets = self.0.lock();
        if tickets.iter().filter(|ticket| ticket.role == role).count() >= MAX_TICKETS
            && let Some(oldest) = tickets.iter().position(|ticket| ticket.role == role)
        {
            tickets.remove(oldest);
        }

        tickets.push_back(LoginTicket {
            text: text.clone(),
            role,
            secret,
            expires_at: now.saturating_add(TICKET_SECONDS),
        });
        text
    }

    /// Consumes a ticket, and returns its role if it is still valid.
    pub(crate) fn redeem(
        &self,
        candidate: &str,
        secret: &OperatorSecret,
        now: i64,
    ) -> Option<OperatorRole> {
        let mut tickets = self.0.lock();
        let index = tickets
            .iter()
            .position(|ticket| constant_time_eq(candidate.as_bytes(), ticket.text.as_bytes()))?;
        let ticket = tickets.remove(index)?;
        (now < ticket.expires_at && ticket.secret == *secret).then_some(ticket.role)
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::meta::ClusterSecret;

    use super::*;

    const SECRET: OperatorSecret = OperatorSecret {
        version: 1,
        secret: ClusterSecret([7; 32]),
    };
    const ROTATED: OperatorSecret = OperatorSecret {
        version: 2,
        secret: ClusterSecret([8; 32]),
    };

    #[test]
    fn a_session_has_its_role_until_it_ends_or_the_tokens_are_replaced() {
        for role in OperatorRole::ALL {
            let given = sign_session(&SECRET, role, 100);
            assert_eq!(verify_session(&SECRET, &given, 99), Some(role));
            assert_eq!(verify_session(&SECRET, &given, 100), None);
            assert_eq!(verify_session(&ROTATED, &given, 99), None);
            assert_eq!(
                verify_session(&SECRET, &given.replacen("100", "900", 1), 99),
                None
            );
        }
    }

    #[test]
    fn a_ticket_works_once_and_only_for_a_short_time() {
        let tickets = LoginTickets::default();
        let [once, late, old] = [(); 3].map(|()| tickets.issue(OperatorRole::Operator, SECRET, 0));
        // A reader cannot push the tickets of operators out.
        for _ in 0..2 * MAX_TICKETS {
            tickets.issue(OperatorRole::Reader, SECRET, 0);
        }
        assert_eq!(tickets.0.lock().len(), 3 + MAX_TICKETS);
        assert_eq!(
            tickets.redeem(&once, &SECRET, 1),
            Some(OperatorRole::Operator)
        );
        assert_eq!(tickets.redeem(&once, &SECRET, 1), None);
        assert_eq!(tickets.redeem(&late, &SECRET, TICKET_SECONDS), None);
        assert_eq!(tickets.redeem(&old, &ROTATED, 1), None);
        assert_eq!(tickets.redeem("", &SECRET, 1), None);
    }
}
