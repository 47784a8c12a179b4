//! The logins of the console.
//!
//! A login link has a *ticket*, which works once, at the node that has made it. The console
//! exchanges a ticket or a token for a *session*. So the long-lived token is never in a URL, and a
//! browser does not store it. A session works only at the console that has opened it. It outlives a
//! restart of the node, and ends with a logout or when the tokens are replaced.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_cluster_core::OperatorRole;
use callboard_machine::meta::OperatorSecret;
use callboard_network::mtls::authority::derive_key;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::rights::constant_time_eq;

const TICKET_SECONDS: i64 = 5 * 60;
const SESSION_SECONDS: i64 = 12 * 60 * 60;
/// How many unused tickets a node keeps for each role. A further one replaces the oldest.
const MAX_TICKETS: usize = 64;
pub(crate) const SESSION_PREFIX: &str = "callboard-session-";

/// How many sessions a node keeps for each role. A further one ends the oldest.
const MAX_SESSIONS: usize = 256;
/// The file in the data directory that has the sessions.
const SESSIONS_FILE: &str = "console-sessions";

/// The open sessions of this node's console.
pub struct ConsoleSessions {
    file: PathBuf,
    open: Mutex<Vec<ConsoleSession>>,
}

#[derive(Serialize, Deserialize)]
struct ConsoleSession {
    /// See [`digest`].
    digest: String,
    is_operator: bool,
    /// In seconds since the Unix epoch.
    expires_at: i64,
}

/// What is stored of a session. It does not reveal the session, and fits it only under this secret.
fn digest(secret: &OperatorSecret, session: &str) -> String {
    URL_SAFE_NO_PAD.encode(derive_key(&secret.secret, session))
}

impl ConsoleSessions {
    /// Reads the sessions from a data directory. Without a valid file, users log in again.
    pub(crate) fn read(directory: &std::path::Path) -> Self {
        let file = directory.join(SESSIONS_FILE);
        let stored = std::fs::read(&file).unwrap_or_default();
        let open = Mutex::new(serde_json::from_slice(&stored).unwrap_or_default());
        Self { file, open }
    }

    pub(crate) fn open(&self, secret: &OperatorSecret, role: OperatorRole, now: i64) -> String {
        let session = format!("{SESSION_PREFIX}{:032x}", rand::random::<u128>());
        let is_operator = role == OperatorRole::Operator;
        let has_role = |open: &ConsoleSession| open.is_operator == is_operator;

        let mut open = self.open.lock();
        open.retain(|open| now < open.expires_at);
        if open.iter().filter(|open| has_role(open)).count() >= MAX_SESSIONS
            && let Some(oldest) = open.iter().position(has_role)
        {
            open.remove(oldest);
        }
        open.push(ConsoleSession {
            digest: digest(secret, &session),
            is_operator,
            expires_at: now.saturating_add(SESSION_SECONDS),
        });
        self.store(&open);
        session
    }

    /// Returns the role of a session that is open.
    pub(crate) fn role(
        &self,
        secret: &OperatorSecret,
        session: &str,
        now: i64,
    ) -> Option<OperatorRole> {
        let digest = digest(secret, session);
        let open = self.open.lock();
        let found = open.iter().find(|open| open.digest == digest)?;
        (now < found.expires_at).then_some(if found.is_operator {
            OperatorRole::Operator
        } else {
            OperatorRole::Reader
        })
    }

    pub(crate) fn close(&self, secret: &OperatorSecret, session: &str) {
        let digest = digest(secret, session);
        let mut open = self.open.lock();
        if let Some(index) = open.iter().position(|open| open.digest == digest) {
            open.remove(index);
            self.store(&open);
        }
    }

    fn store(&self, open: &[ConsoleSession]) {
        let stored = serde_json::to_vec(open)
            .map_err(io::Error::from)
            .and_then(|json| std::fs::write(&self.file, json));
        if stored.is_err() {
            // An outdated file would bring closed sessions back.
            let _ = std::fs::remove_file(&self.file);
        }
    }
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
        let directory = tempfile::tempdir().unwrap();
        let after_restart = || ConsoleSessions::read(directory.path());
        for role in OperatorRole::ALL {
            let [given, other] = [(); 2].map(|()| after_restart().open(&SECRET, role, 0));
            let sessions = after_restart();
            assert_eq!(sessions.role(&SECRET, &given, 99), Some(role));
            assert_eq!(sessions.role(&SECRET, &given, SESSION_SECONDS), None);
            assert_eq!(sessions.role(&ROTATED, &given, 99), None);

            sessions.close(&SECRET, &given);
            assert_eq!(sessions.role(&SECRET, &given, 99), None);
            assert_eq!(after_restart().role(&SECRET, &given, 99), None);
            assert_eq!(sessions.role(&SECRET, &other, 99), Some(role));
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
