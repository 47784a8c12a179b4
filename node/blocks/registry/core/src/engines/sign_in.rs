//! `POST /v3/auth/tokens`: issues a token for a name and its password, as the identity service of
//! Huawei's cloud does.

use chrono::{DateTime, Duration};
use http::StatusCode;
use http::header::HeaderName;
use serde_json::{Value, json};

use crate::accounts::login::sign_in;
use crate::call::{Call, Route, RunsAt};
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::request::Verb;
use crate::response::{Handled, HandlerResponse};
use crate::v4::input::{self, MAX_BODY};

/// The sign-in route. It runs on the leader, which counts wrong passwords.
pub const ROUTES: &[Route] = &[(Verb::Post, RunsAt::Leader, issue)];

const SUBJECT_TOKEN: HeaderName = HeaderName::from_static("x-subject-token");
const TOKEN_LIFETIME: Duration = Duration::hours(24);

/// Issues a token, which is returned in a header with its details in the body. Without accounts
/// every name gets a token, and tokens are not checked.
fn issue(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: Value = input::parse_body(call, MAX_BODY)?;
    let text = |pointer: &str| {
        body.pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let name = text("/auth/identity/password/user/name");
    if name.is_empty() {
        return Err(RegistryError::invalid("auth.identity.password.user.name is missing").into());
    }

    let token = if call.settings.accounts.is_some() {
        sign_in(
            call,
            name,
            text("/auth/identity/password/user/password"),
            TOKEN_LIFETIME,
            draft,
        )?
    } else {
        draft.new_id()
    };

    let domain = json!({"name": text("/auth/identity/password/user/domain/name")});
    let body = json!({
        "methods": ["password"],
        "issued_at": format_utc(call.request.now),
        "expires_at": format_utc(call.request.now.saturating_add(TOKEN_LIFETIME.num_seconds())),
        "user": {"name": name, "domain": domain},
        "project": {"name": text("/auth/scope/project/name"), "domain": domain},
        "catalog": [],
    });
    let response = HandlerResponse::json_with(StatusCode::CREATED, &json!({"token": body}));
    Ok(response.header(SUBJECT_TOKEN, &token))
}

fn format_utc(seconds: i64) -> String {
    DateTime::from_timestamp(seconds, 0)
        .unwrap_or_default()
        .format("%Y-%m-%dT%H:%M:%S.%6fZ")
        .to_string()
}
