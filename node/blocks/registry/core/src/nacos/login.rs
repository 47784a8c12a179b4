//! What clients of Nacos ask over HTTP.

use chrono::Duration;
use http::StatusCode;
use serde_json::json;

use crate::accounts::login::sign_in;
use crate::answer::{Handled, RegistryAnswer};
use crate::call::Call;
use crate::draft::Draft;

/// As in Nacos.
const TOKEN_LIFE: Duration = Duration::hours(5);
/// Without accounts, a client logs in again after this time. So it soon gets a token when they are
/// switched on.
const LIFE_WITHOUT_ACCOUNTS: Duration = Duration::minutes(1);

/// `POST /nacos/v1/auth/users/login`, with `username` and `password` in the query or in a form.
pub fn log_in(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let field = |wanted: &str| {
        let in_form = form_urlencoded::parse(&call.request.body).find(|(name, _)| name == wanted);
        in_form.map_or_else(
            || call.request.query(wanted).unwrap_or_default().into(),
            |(_, value)| value,
        )
    };
    Ok(token_answer(
        &sign_in(
            call,
            &field("username"),
            &field("password"),
            TOKEN_LIFE,
            draft,
        )?,
        TOKEN_LIFE,
    ))
}

/// The same while accounts are off. Many programs have a name and a password although their server
/// asks for none.
pub fn log_in_without_accounts(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    Ok(token_answer("accounts-are-off", LIFE_WITHOUT_ACCOUNTS))
}

fn token_answer(token: &str, life: Duration) -> RegistryAnswer {
    RegistryAnswer::json(
        &json!({ "accessToken": token, "tokenTtl": life.num_seconds(), "globalAdmin": false }),
    )
}

/// Every other path below `/nacos`. A client would take 404 to mean that its configuration does not
/// exist.
pub fn refuse(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    let why = "Callboard serves clients of Nacos 2 and 3 over gRPC, at --nacos-port + 1000. It does not serve clients of \
               Nacos 1.x, persistent instances, the admin API or the console of Nacos. See `callboard help nacos`.\n";
    Ok(RegistryAnswer::text(StatusCode::NOT_IMPLEMENTED, why))
}
