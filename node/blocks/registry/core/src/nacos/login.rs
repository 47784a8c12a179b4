//! The logins of Nacos clients. They use HTTP, even if all other requests use gRPC.

use std::collections::BTreeMap;

use chrono::Duration;
use http::HeaderValue;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::parameters::NacosParameters;
use crate::accounts::login::sign_in;
use crate::call::Call;
use crate::draft::Draft;
use crate::request::{RegistryRequest, Verb};
use crate::response::{Handled, HandlerResponse};

/// The lifetime of a token, as in Nacos.
const TOKEN_LIFETIME: Duration = Duration::hours(5);
/// The lifetime of a login while accounts are off. It is short, so that clients get a real token
/// soon after accounts are switched on.
const LIFETIME_WITHOUT_ACCOUNTS: Duration = Duration::minutes(1);
/// The capacity of a [`NacosLoginCache`]. An entry takes about 500 bytes.
const MAX_CACHED_LOGINS: usize = 20_000;

/// `POST /nacos/v1/auth/users/login`, with `username` and `password` in the query or in a form.
pub fn log_in(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let parameters = NacosParameters::read(call.request)?;
    let token = sign_in(
        call,
        parameters.get("username").unwrap_or_default(),
        parameters.get("password").unwrap_or_default(),
        TOKEN_LIFETIME,
        draft,
    )?;
    Ok(token_response(&token, TOKEN_LIFETIME))
}

/// Accepts any login while accounts are off. Many programs send credentials even though their
/// server requires none.
pub fn log_in_without_accounts(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    Ok(token_response(
        "accounts-are-off",
        LIFETIME_WITHOUT_ACCOUNTS,
    ))
}

fn token_response(token: &str, lifetime: Duration) -> HandlerResponse {
    HandlerResponse::json(
        &json!({ "accessToken": token, "tokenTtl": lifetime.num_seconds(), "globalAdmin": false }),
    )
}

/// The name and password that come with a request, and the address of its client.
pub struct NacosCredentials {
    client: String,
    username: String,
    password: String,
}

impl NacosCredentials {
    pub(super) fn read(parameters: &NacosParameters, request: &RegistryRequest) -> Option<Self> {
        Some(Self {
            client: request.client.clone(),
            username: parameters.get("username")?.to_owned(),
            password: parameters.get("password")?.to_owned(),
        })
    }

    /// Builds the login that the client has left out. `now` is in seconds since the Unix epoch.
    pub fn login_request(&self, now: i64) -> RegistryRequest {
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("username", &self.username)
            .append_pair("password", &self.password)
            .finish();
        RegistryRequest {
            client: self.client.clone(),
            is_internal: false,
            ..RegistryRequest::internal(
                Verb::Post,
                &["nacos", "v1", "auth", "login"],
                "",
                form,
                now,
            )
        }
    }

    fn key(&self) -> [String; 2] {
        [self.client.clone(), self.username.clone()]
    }

    fn password_digest(&self, salt: &HeaderValue) -> [u8; 32] {
        Sha256::new_with_prefix(salt)
            .chain_update(&self.password)
            .finalize()
            .into()
    }
}

/// The tokens of clients that send their password with every request, by address and account.
///
/// It saves a password hash on the leader for each heartbeat. A cached token is verified like any
/// other, so it expires, and a new password revokes it.
#[derive(Default)]
pub struct NacosLoginCache(BTreeMap<[String; 2], (HeaderValue, [u8; 32])>);

impl NacosLoginCache {
    /// Returns the token of an earlier login with these credentials.
    ///
    /// A wrong password removes the token. Otherwise a client that is locked out could go on
    /// guessing here.
    pub fn token(&mut self, credentials: &NacosCredentials) -> Option<HeaderValue> {
        let key = credentials.key();
        let (token, digest) = self.0.get(&key)?;
        if credentials.password_digest(token) == *digest {
            return Some(token.clone());
        }
        self.0.remove(&key);
        None
    }

    /// Stores and returns the token in the `response` to [`NacosCredentials::login_request`].
    pub fn insert(
        &mut self,
        credentials: &NacosCredentials,
        response: &[u8],
    ) -> Option<HeaderValue> {
        let response: Value = serde_json::from_slice(response).ok()?;
        let token: HeaderValue = response["accessToken"].as_str()?.parse().ok()?;

        // This also drops the addresses that are no longer in use.
        if self.0.len() >= MAX_CACHED_LOGINS {
            self.0.clear();
        }
        let digest = credentials.password_digest(&token);
        self.0.insert(credentials.key(), (token.clone(), digest));
        Some(token)
    }
}
