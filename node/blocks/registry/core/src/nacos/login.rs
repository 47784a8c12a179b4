//! The HTTP endpoints for Nacos clients. Only the login is served over HTTP; all else uses gRPC.

use chrono::Duration;
use http::StatusCode;
use serde_json::json;

use crate::accounts::login::sign_in;
use crate::call::Call;
use crate::draft::Draft;
use crate::response::{Handled, HandlerResponse};

/// The lifetime of a token, as in Nacos.
const TOKEN_LIFETIME: Duration = Duration::hours(5);
/// The lifetime of a login while accounts are off. It is short, so that clients get a real token
/// soon after accounts are switched on.
const LIFETIME_WITHOUT_ACCOUNTS: Duration = Duration::minutes(1);

/// `POST /nacos/v1/auth/users/login`, with `username` and `password` in the query or in a form.
pub fn log_in(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let field = |key: &str| {
        let in_form = form_urlencoded::parse(&call.request.body).find(|(name, _)| name == key);
        match in_form {
            Some((_, value)) => value,
            None => call.request.query(key).unwrap_or_default().into(),
        }
    };

    let token = sign_in(
        call,
        &field("username"),
        &field("password"),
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

/// Responds with 501 to every other path under `/nacos`. A client would take 404 to mean that its
/// configuration does not exist.
pub fn refuse(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    let reason = "Callboard serves clients of Nacos 2 and 3 over gRPC, at --nacos-port + 1000. It \
                  does not serve clients of Nacos 1.x, persistent instances, the admin API or the \
                  console of Nacos. See `callboard help nacos`.\n";
    Ok(HandlerResponse::text(StatusCode::NOT_IMPLEMENTED, reason))
}
