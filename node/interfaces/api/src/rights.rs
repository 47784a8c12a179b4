//! Authorization for the APIs of a node.
//!
//! | caller | presents | may use |
//! |---|---|---|
//! | unauthenticated | nothing | health |
//! | an app | `DAPR_API_TOKEN`, if the node has one | the Dapr API, the registry, `ready` |
//! | a reader | the reader's token | `GET` of the cluster API and of the management of proxies |
//! | an operator | the operator's token | everything |
//!
//! If the cluster requires no tokens ([`callboard_cluster::operators`]), every caller may do
//! everything. A token is sent as `dapr-api-token`. Those of operators may also be sent as
//! `Authorization: Bearer`, or as the password of `Authorization: Basic` with any user name.
//!
//! An enrolled gateway cannot check the tokens of operators, so it refuses their routes to all.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use callboard_app::API_TOKEN;
use callboard_cluster::operators::derive_token;
use callboard_cluster_core::OperatorRole;
use callboard_http::rare_headers::RareHeaders;
use callboard_machine::meta::OperatorSecret;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use subtle::ConstantTimeEq;
use tokio::sync::watch;

/// Who may use a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteRight {
    Anyone,
    /// Every caller with one of the tokens.
    Member,
    /// An app, with `DAPR_API_TOKEN` if the node has one.
    App,
    /// A reader or an operator.
    Read,
    /// Only an operator.
    Change,
}

impl RouteRight {
    /// Whether only operators and readers have this right.
    pub const fn is_for_operators(self) -> bool {
        match self {
            Self::Read | Self::Change => true,
            Self::Anyone | Self::Member | Self::App => false,
        }
    }
}

/// Why a request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessDenied {
    MissingToken,
    WrongToken,
    /// The token is valid, but does not grant the required right.
    OtherRights,
}

/// The tokens that a node accepts.
pub struct AcceptedTokens {
    /// `DAPR_API_TOKEN`.
    pub app_token: Option<String>,
    /// The secret from which operators' tokens are derived, or `None` if the cluster requires no
    /// tokens.
    pub operator_secret: watch::Receiver<Option<OperatorSecret>>,
}

impl AcceptedTokens {
    /// Checks the tokens of a request, and removes them, so that no app gets them. Returns the role
    /// of an operator.
    pub fn authorize(
        &self,
        right: RouteRight,
        headers: &mut HeaderMap,
    ) -> Result<Option<OperatorRole>, AccessDenied> {
        let presented = headers.remove_rare(&API_TOKEN);
        let presented = presented.as_ref().map(|value| value.as_bytes());
        let is_app = match (presented, &self.app_token) {
            (Some(presented), Some(token)) => constant_time_eq(presented, token.as_bytes()),
            (None, _) | (_, None) => false,
        };

        let authorization_role = password(headers).and_then(|password| self.role_for(&password));
        if authorization_role.is_some() {
            headers.remove(AUTHORIZATION);
        }
        let role = match presented {
            Some(token) if authorization_role.is_none() && !is_app => self.role_for(token),
            Some(_) | None => authorization_role,
        };

        let may_use_dapr = is_app || self.app_token.is_none();
        let is_open = || self.app_token.is_none() && self.operator_secret.borrow().is_none();
        let is_allowed = match right {
            _ if role == Some(OperatorRole::Operator) => true,
            RouteRight::Anyone => true,
            RouteRight::Member => may_use_dapr || role.is_some(),
            RouteRight::App => may_use_dapr,
            RouteRight::Read => role.is_some() || is_open(),
            RouteRight::Change => is_open(),
        };

        if is_allowed {
            Ok(role)
        } else if is_app || role.is_some() {
            Err(AccessDenied::OtherRights)
        } else if presented.is_some() {
            Err(AccessDenied::WrongToken)
        } else {
            Err(AccessDenied::MissingToken)
        }
    }

    fn role_for(&self, token: &[u8]) -> Option<OperatorRole> {
        // Most `Authorization` headers are meant for an app. The prefix rules them out without
        // deriving any token.
        if !token.starts_with(b"callboard-") {
            return None;
        }

        let secret = (*self.operator_secret.borrow())?;
        OperatorRole::ALL
            .into_iter()
            .find(|role| constant_time_eq(token, derive_token(*role, &secret).as_bytes()))
    }
}

/// Returns the user name of `Authorization: Basic`, which is not verified.
pub fn claimed_user(headers: &HeaderMap) -> Option<String> {
    let pair = BASE64_STANDARD
        .decode(credentials(headers, "Basic")?)
        .ok()?;
    let pair = String::from_utf8_lossy(&pair);
    let (user, _password) = pair.split_once(':')?;
    Some(user.to_owned())
}

/// Returns the bearer token, or else the password of `Authorization: Basic`.
fn password(headers: &HeaderMap) -> Option<Vec<u8>> {
    if let Some(token) = credentials(headers, "Bearer") {
        return Some(token.into());
    }
    let pair = BASE64_STANDARD
        .decode(credentials(headers, "Basic")?)
        .ok()?;
    pair.splitn(2, |byte| *byte == b':')
        .nth(1)
        .map(<[u8]>::to_vec)
}

/// Returns the credentials in `Authorization`, if it uses this scheme.
pub fn credentials<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a str> {
    let (actual_scheme, credentials) = headers
        .get_rare(&AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    actual_scheme
        .eq_ignore_ascii_case(scheme)
        .then(|| credentials.trim())
}

/// Compares in constant time, so that the duration does not show where a wrong token differs.
pub fn constant_time_eq(presented: &[u8], expected: &[u8]) -> bool {
    presented.ct_eq(expected).into()
}

#[cfg(test)]
mod tests {
    use callboard_machine::meta::ClusterSecret;

    use super::*;

    const SECRET: OperatorSecret = OperatorSecret {
        version: 1,
        secret: ClusterSecret([7; 32]),
    };

    #[test]
    fn a_token_must_match_in_full() {
        for (given, expected, good) in [
            ("a", "a", true),
            ("", "", true),
            ("a", "b", false),
            ("ab", "a", false),
            ("a", "ab", false),
        ] {
            assert_eq!(
                constant_time_eq(given.as_bytes(), expected.as_bytes()),
                good,
                "{given} {expected}"
            );
        }
    }

    #[test]
    fn each_token_gives_its_own_rights() {
        use RouteRight::{Anyone, App, Change, Member, Read};
        let [reader, operator] = OperatorRole::ALL.map(|role| derive_token(role, &SECRET));
        let all = [Anyone, Member, App, Read, Change];
        for (of_app, secret, given, expected) in [
            (None, None, "", &all[..]),
            (None, Some(SECRET), "", &[Anyone, Member, App]),
            (Some("app"), None, "app", &[Anyone, Member, App]),
            (Some("app"), Some(SECRET), "", &[Anyone]),
            (
                Some("app"),
                Some(SECRET),
                "callboard-operator-guess",
                &[Anyone],
            ),
            (Some("app"), Some(SECRET), "app", &[Anyone, Member, App]),
            (Some("app"), Some(SECRET), &reader, &[Anyone, Member, Read]),
            (Some("app"), Some(SECRET), &operator, &all),
        ] {
            let tokens = AcceptedTokens {
                app_token: of_app.map(str::to_owned),
                operator_secret: watch::channel(secret).1,
            };
            let may = |right: &RouteRight| {
                tokens
                    .authorize(
                        *right,
                        &mut HeaderMap::from_iter([(API_TOKEN, given.parse().unwrap())]),
                    )
                    .is_ok()
            };
            assert_eq!(
                all.into_iter().filter(may).collect::<Vec<_>>(),
                expected,
                "{of_app:?} {given}"
            );
        }
    }

    #[test]
    fn an_app_gets_its_own_authorization_and_never_that_of_an_operator() {
        let tokens = AcceptedTokens {
            app_token: None,
            operator_secret: watch::channel(Some(SECRET)).1,
        };
        let token = derive_token(OperatorRole::Operator, &SECRET);
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("alice:{token}")));
        for (value, is_operator) in [
            (format!("bearer {token}"), true),
            (basic, true),
            ("Bearer jwt".to_owned(), false),
        ] {
            let mut headers = HeaderMap::from_iter([(AUTHORIZATION, value.parse().unwrap())]);
            assert_eq!(
                tokens
                    .authorize(RouteRight::App, &mut headers)
                    .unwrap()
                    .is_some(),
                is_operator,
                "{value}"
            );
            assert_eq!(headers.is_empty(), is_operator, "{value}");
        }
    }
}
