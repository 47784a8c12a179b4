//! The login results and lockouts that the registry's leader and the account handlers exchange.
//!
//! Handlers keep no state. So they report each password check to the leader, which counts failures
//! in `accounts::guard`, and get the lockouts with the next request.

/// The effect of a request on the count of wrong passwords. A key is the name of the account, `::`,
/// and the address of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginResult {
    /// The client with this key has sent the account's password.
    Right(String),
    /// The client with this key has sent a different password.
    Wrong(String),
    /// The client with this key has named an account that does not exist. This counts like a wrong
    /// password, so that lockouts do not show which accounts exist.
    UnknownName(String),
    /// An operator has reset the password of the account with this name. The count begins again for
    /// all clients.
    Reset(String),
}

/// A temporary lockout of one client from one account name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginLock {
    /// The name of the account, `::`, and the address of the client.
    pub key: String,
    /// The end of the lockout, in seconds since the Unix epoch.
    pub release_at: i64,
}

pub(crate) fn login_key(name: &str, client: &str) -> String {
    format!("{name}::{client}")
}
