//! What the leader and the handlers of accounts tell each other about wrong passwords.

/// What a request means for the count of wrong passwords. A key is the name of the account, `::`,
/// and the address of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginResult {
    /// The client with this key has sent the account's password.
    Right(String),
    /// The client with this key has sent another password.
    Wrong(String),
    /// An operator has reset the password of the account with this name. The count begins again for
    /// all clients.
    Reset(String),
}

/// A name that a client may not use for now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginLock {
    /// The name of the account, `::`, and the address of the client.
    pub key: String,
    /// In seconds since the Unix epoch.
    pub release_at: i64,
}

pub(crate) fn login_key(name: &str, client: &str) -> String {
    format!("{name}::{client}")
}
