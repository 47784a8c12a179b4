//! Lets an operator reset a lost password of the account `root`. Only a node can send this request.

use http::StatusCode;

use super::built_in::ROOT;
use super::model::{account_key, required_account};
use super::password;
use crate::call::{Call, Route, RunsAt};
use crate::draft::Draft;
use crate::login::LoginResult;
use crate::request::{RegistryRequest, Verb};
use crate::response::{Handled, HandlerResponse};

/// The methods of `/internal/root-password`, which only nodes call.
pub(crate) const ROUTES: &[Route] = &[(Verb::Put, RunsAt::Leader, put)];

/// The reason why resetting the password of `root` failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RootPasswordError {
    /// The password breaks this rule. Nothing has changed.
    Weak(String),
    /// Accounts have never been on, so `root` does not exist. Nothing has changed.
    NoRoot,
    /// The registry has not confirmed the reset, and has given this response. The password may have
    /// changed. The operator can repeat the reset.
    Unavailable(String),
}

impl std::fmt::Display for RootPasswordError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Weak(rule) => f.write_str(rule),
            Self::NoRoot => f.write_str(
                "the registry has no account root: start a node with --registry-accounts",
            ),
            Self::Unavailable(response) => {
                write!(f, "the registry has not confirmed the password: {response}")
            }
        }
    }
}

impl std::error::Error for RootPasswordError {}

/// Builds the request that sets the password of `root`. `now` is in seconds since the Unix epoch.
///
/// # Errors
///
/// [`RootPasswordError::Weak`]: `root` may not have this password.
pub fn reset_request(password: &str, now: i64) -> Result<RegistryRequest, RootPasswordError> {
    password::check_new(ROOT, password).map_err(|error| RootPasswordError::Weak(error.detail))?;
    Ok(RegistryRequest::internal(
        Verb::Put,
        &["internal", "root-password"],
        "",
        password.to_owned(),
        now,
    ))
}

/// Reads the response to [`reset_request`].
///
/// # Errors
///
/// [`RootPasswordError::NoRoot`] or [`RootPasswordError::Unavailable`].
pub fn reset_result(response: &HandlerResponse) -> Result<(), RootPasswordError> {
    match response.status {
        StatusCode::OK => Ok(()),
        // The handler refuses a request only if the account is missing.
        StatusCode::BAD_REQUEST => Err(RootPasswordError::NoRoot),
        _ => Err(RootPasswordError::Unavailable(
            String::from_utf8_lossy(&response.body).into_owned(),
        )),
    }
}

/// Sets the password of `root` to the request body, which [`reset_request`] has validated.
fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut root = required_account(ROOT, draft)?;
    root.set_password(
        &String::from_utf8_lossy(&call.request.body),
        call.request.now,
        draft,
    );
    draft.put(&account_key(ROOT), &root);
    draft.report_login(LoginResult::Reset(root.name));
    Ok(HandlerResponse::empty())
}
