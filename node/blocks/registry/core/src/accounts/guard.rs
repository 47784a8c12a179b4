//! Locks out clients that guess passwords.
//!
//! The leader of the registry's group keeps one [`LoginGuard`] in memory. So a client has three
//! more guesses after a change of the leader. For each request, the leader calls
//! [`LoginGuard::add_locks`] before the handler runs, and [`LoginGuard::record`] with the
//! [`LoginResult`] afterwards. So no mutex is held while passwords are hashed. Guesses that run at
//! the same time are counted when they end.
//!
//! The table is bounded, and a client can invent any number of names. So entries of invented names
//! are evicted first, and cannot push out the count of a real account.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use http::HeaderMap;

use super::password::hashes_passwords;
use crate::login::{LoginLock, LoginResult, login_key};
use crate::request::RegistryRequest;

/// The number of consecutive wrong passwords that locks a client out of an account name.
const MAX_FAILURES: u32 = 3;
/// The duration of a lockout, in seconds.
const LOCKOUT_SECONDS: i64 = 15 * 60;
/// A wrong password is forgotten after this many seconds.
const FAILURE_TTL_SECONDS: i64 = 20 * 60;
/// How many pairs of name and client are remembered.
const MAX_LOGINS: usize = 10_000;

/// Counts wrong passwords for each pair of account name and client.
#[derive(Debug, Clone, Default)]
pub struct LoginGuard {
    failed: BTreeMap<String, FailedLogin>,
}

#[derive(Debug, Clone, Copy)]
struct FailedLogin {
    failures: u32,
    last_failure_at: i64,
    /// Whether an account has the name.
    is_account: bool,
}

impl FailedLogin {
    fn is_locked(self) -> bool {
        self.failures >= MAX_FAILURES
    }

    fn expires_at(self) -> i64 {
        let ttl = if self.is_locked() {
            LOCKOUT_SECONDS
        } else {
            FAILURE_TTL_SECONDS
        };
        self.last_failure_at + ttl
    }
}

impl LoginGuard {
    /// Attaches the active lockouts to the request, if its handler reads them.
    pub fn add_locks(&self, request: &mut RegistryRequest) {
        if !reads_locks(request) {
            return;
        }

        let locked = self
            .failed
            .iter()
            .filter(|(_, failed)| failed.is_locked() && request.now < failed.expires_at());
        request.locks = locked
            .map(|(key, failed)| LoginLock {
                key: key.clone(),
                release_at: failed.expires_at(),
            })
            .collect();
    }

    /// Records the result of a login. `now` is in seconds since the Unix epoch.
    pub fn record(&mut self, result: LoginResult, now: i64) {
        match result {
            LoginResult::Right(key) => drop(self.failed.remove(&key)),
            LoginResult::Wrong(key) => self.count_failure(key, now).is_account = true,
            LoginResult::UnknownName(key) => self.count_failure(key, now).is_account = false,
            LoginResult::Reset(name) => {
                let prefix = login_key(&name, "");
                self.failed.retain(|key, _| !key.starts_with(&prefix));
            }
        }
    }

    fn count_failure(&mut self, key: String, now: i64) -> &mut FailedLogin {
        let previous = self
            .failed
            .remove(&key)
            .filter(|failed| now < failed.expires_at());
        if self.failed.len() >= MAX_LOGINS {
            self.evict(now);
        }
        debug_assert!(
            self.failed.len() < MAX_LOGINS,
            "eviction keeps the failed logins within their limit"
        );

        let failures = previous.map_or(0, |failed| failed.failures);
        self.failed.entry(key).or_insert(FailedLogin {
            failures: failures.saturating_add(1),
            last_failure_at: now,
            is_account: false,
        })
    }

    /// Removes expired entries. If the table is still full, evicts the oldest entry, preferring
    /// those of unknown names, and then unlocked ones.
    fn evict(&mut self, now: i64) {
        self.failed.retain(|_, failed| now < failed.expires_at());
        if self.failed.len() >= MAX_LOGINS {
            let oldest = self.failed.iter().min_by_key(|(_, failed)| {
                (
                    failed.is_account,
                    failed.is_locked(),
                    failed.last_failure_at,
                )
            });
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                self.failed.remove(&key);
            }
        }
    }
}

/// Returns the address by which [`RegistryRequest::client`] names a client.
///
/// `trusted_proxies` is the number of proxies in front of the node. Each adds the address of its
/// client to `X-Forwarded-For`. Addresses before these come from the client, and may be forged. For
/// IPv6 the result is the /64 network, because a client can choose any address in it.
pub fn client_address(peer: IpAddr, headers: &HeaderMap, trusted_proxies: usize) -> String {
    let forwarded = headers
        .get_all("x-forwarded-for")
        .iter()
        .filter_map(|value| value.to_str().ok());
    let hops: Vec<&str> = forwarded.flat_map(|value| value.split(',')).collect();
    let client = hops
        .len()
        .checked_sub(trusted_proxies)
        .and_then(|index| hops.get(index)?.trim().parse().ok())
        .unwrap_or(peer);

    match client.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (!0 << 64)).to_string(),
    }
}

/// Whether the handler reads [`RegistryRequest::locks`].
fn reads_locks(request: &RegistryRequest) -> bool {
    hashes_passwords(request)
        || request
            .path
            .get(1)
            .is_some_and(|name| name == "account-locks")
}

#[cfg(test)]
mod tests {
    use http::{HeaderValue, Method, Uri};

    use super::*;

    fn wrong(key: &str) -> LoginResult {
        LoginResult::Wrong(key.to_owned())
    }

    fn locked(guard: &LoginGuard, now: i64) -> Vec<String> {
        let uri = Uri::from_static("/v4/token");
        let mut request = RegistryRequest::new(
            &Method::POST,
            &uri,
            HeaderMap::new(),
            Default::default(),
            now,
            0,
        );
        guard.add_locks(&mut request);
        request.locks.into_iter().map(|lock| lock.key).collect()
    }

    #[test]
    fn three_wrong_passwords_lock_a_name_for_a_client() {
        let mut guard = LoginGuard::default();
        guard.record(wrong("a::1"), 0);
        guard.record(wrong("a::1"), 1);
        guard.record(wrong("a::2"), 1);
        assert!(locked(&guard, 1).is_empty());
        guard.record(wrong("a::1"), 2);
        assert_eq!(locked(&guard, 2 + LOCKOUT_SECONDS - 1), ["a::1"]);
        assert!(locked(&guard, 2 + LOCKOUT_SECONDS).is_empty());
        guard.record(wrong("a::1"), 2 + LOCKOUT_SECONDS);
        assert!(
            locked(&guard, 2 + LOCKOUT_SECONDS).is_empty(),
            "counting begins again"
        );
    }

    #[test]
    fn a_right_password_and_time_clear_the_count() {
        let mut guard = LoginGuard::default();
        for now in [0, 1, FAILURE_TTL_SECONDS + 1, FAILURE_TTL_SECONDS + 2] {
            guard.record(wrong("a::1"), now);
            assert!(locked(&guard, now).is_empty(), "{now}");
        }
        guard.record(
            LoginResult::Right("a::1".to_owned()),
            FAILURE_TTL_SECONDS + 3,
        );
        guard.record(wrong("a::1"), FAILURE_TTL_SECONDS + 4);
        assert!(locked(&guard, FAILURE_TTL_SECONDS + 4).is_empty());
    }

    #[test]
    fn memory_is_bounded_and_keeps_locks() {
        let mut guard = LoginGuard::default();
        (0..3).for_each(|now| guard.record(wrong("a::1"), now));
        (0..MAX_LOGINS + 5).for_each(|name| guard.record(wrong(&name.to_string()), 3));
        assert_eq!(guard.failed.len(), MAX_LOGINS);
        assert_eq!(locked(&guard, 3), ["a::1"]);
    }

    #[test]
    fn invented_names_do_not_evict_the_count_of_an_account() {
        let mut guard = LoginGuard::default();
        guard.record(wrong("root::1"), 0);
        guard.record(wrong("root::1"), 0);

        for name in 0..MAX_LOGINS + 5 {
            for _ in 0..MAX_FAILURES {
                guard.record(LoginResult::UnknownName(format!("{name}::1")), 1);
            }
        }

        guard.record(wrong("root::1"), 2);
        assert!(locked(&guard, 2).contains(&"root::1".to_owned()));
    }

    #[test]
    fn a_client_cannot_choose_its_address() {
        let mut headers = HeaderMap::new();
        headers.append(
            "x-forwarded-for",
            HeaderValue::from_static("9.9.9.9, 1.1.1.1"),
        );
        headers.append("x-forwarded-for", HeaderValue::from_static("2.2.2.2"));
        let peer = "10.0.0.1".parse().unwrap();
        for (proxies, client) in [
            (0, "10.0.0.1"),
            (1, "2.2.2.2"),
            (2, "1.1.1.1"),
            (4, "10.0.0.1"),
        ] {
            assert_eq!(client_address(peer, &headers, proxies), client, "{proxies}");
        }
        assert_eq!(
            client_address("2001:db8::1".parse().unwrap(), &headers, 0),
            "2001:db8::"
        );
        assert_eq!(
            client_address("::ffff:10.0.0.1".parse().unwrap(), &headers, 0),
            "10.0.0.1"
        );
    }
}
