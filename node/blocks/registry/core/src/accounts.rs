//! Accounts, roles and permissions, under `/v4`. They are off unless [`RegistrySettings::accounts`]
//! is set.
//!
//! | module | purpose |
//! |---|---|
//! | `login`, [`password`], [`guard`] | exchanges a name and a password for a token |
//! | `access`, `scope` | the check before every handler, including those of other APIs |
//! | `users`, `roles` | the endpoints that change accounts and roles |
//! | `access_keys`, `signature` | keys of accounts, and the requests to the catalogue that they sign |
//! | `domains` | the domains that an account may use |
//! | [`root_password`] | an operator replaces the password of `root` |
//! | [`switch`], `built_in` | switches accounts on, with the account `root` |
//!
//! [`RegistrySettings::accounts`]: crate::RegistrySettings::accounts

pub(crate) mod access;
mod access_keys;
mod built_in;
mod domains;
pub mod guard;
pub(crate) mod login;
mod model;
pub mod password;
mod roles;
pub mod root_password;
mod routes;
mod scope;
mod signature;
pub mod switch;
mod users;

pub use access::{ACCESS_TABLES, decides_access, token_to_verify, verify_token};
pub use built_in::ROOT;
pub(crate) use built_in::create_root;
pub(crate) use routes::routes;

#[cfg(test)]
mod tests;
