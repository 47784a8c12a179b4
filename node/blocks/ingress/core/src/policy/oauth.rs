//! Apigee's policies that make a proxy an OAuth 2.0 server: `OAuthV2`, `GetOAuthV2Info`,
//! `SetOAuthV2Info`, `DeleteOAuthV2Info` and `RevokeOAuthV2`.
//!
//! ```text
//!   records   what is stored of a token, and when it counts as revoked
//!   issue     gives out codes and tokens; `settings` reads its elements, `refusal` writes its errors
//!   verify    checks the access token of a request
//!   manage    reads, changes and revokes tokens
//!   signed    access tokens that are JWTs
//!   profile   the fields and variables of a token
//! ```

mod issue;
mod manage;
mod profile;
mod records;
mod refusal;
mod settings;
mod signed;
mod verify;

use issue::{IssueOperation, TokenIssuer};
use manage::{ListedToken, TokenManagement};
use settings::IssueSettings;
use signed::AccessTokenKey;
use verify::TokenVerifier;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::directory::KnownClient;
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::variable::FlowState;

/// The valid child elements of `OAuthV2`, separated by spaces.
const ELEMENTS: &str = "AccessToken AccessTokenPrefix Algorithm AppEndUser Attributes \
                        CacheExpiryInSeconds ClientId Code Description DisplayName ExpiresIn \
                        ExternalAccessToken ExternalAuthorization ExternalAuthorizationCode \
                        ExternalRefreshToken FaultRules GenerateErrorResponse GenerateResponse \
                        GrantType Operation PassWord PrivateKey Properties PublicKey RedirectUri \
                        RefreshToken RefreshTokenExpiresIn ResponseType ReuseRefreshToken \
                        RFCCompliantRequestResponse Scope SecretKey State StoreToken \
                        SupportedGrantTypes Tokens UserName";

/// A compiled OAuth 2.0 policy.
#[derive(Debug, Clone)]
pub enum OAuthPolicy {
    Issue(Box<TokenIssuer>),
    Verify(TokenVerifier),
    Manage(TokenManagement),
}

impl OAuthPolicy {
    /// Parses any of the OAuth policies. Reports a problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        for root in [
            "oauthv2accesstoken",
            "oauthv2refreshtoken",
            "oauthv2authcode",
            "oauthv2client",
        ] {
            compiler
                .names
                .sources
                .write_family(format!("{root}.{}.", compiler.policy_name));
        }

        match &*element.name {
            "OAuthV2" => parse_operation(element, compiler),
            "RevokeOAuthV2" => Some(Self::Manage(TokenManagement::parse_revoke(
                element, compiler,
            ))),
            _ => TokenManagement::parse_info(element, compiler).map(Self::Manage),
        }
    }

    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        // Boxed, so that the future of every other policy stays small.
        match self {
            Self::Issue(issuer) => Box::pin(issuer.run(step, state, outside)).await,
            Self::Verify(verifier) => Box::pin(verifier.run(step, state, outside)).await,
            Self::Manage(management) => Box::pin(management.run(step, state, outside)).await,
        }
    }
}

/// Parses an `OAuthV2` policy according to its `<Operation>`.
fn parse_operation(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<OAuthPolicy> {
    report_ignored_elements(element, compiler);
    KnownClient::declare_variables(&compiler.policy_name, &mut compiler.names);
    compiler.names.sources.write("apigee.access_token");

    let name = element.child_text("Operation").unwrap_or_default();
    let key = if name.contains("JWT") {
        Some(AccessTokenKey::parse(element, name, compiler)?)
    } else {
        None
    };

    let operation = match name {
        "GenerateAccessToken" | "GenerateJWTAccessToken" => IssueOperation::Token,
        "RefreshAccessToken" | "RefreshJWTAccessToken" => IssueOperation::Refresh,
        "GenerateAccessTokenImplicitGrant" | "GenerateJWTAccessTokenImplicitGrant" => {
            IssueOperation::Implicit
        }
        "GenerateAuthorizationCode" => IssueOperation::Code,
        "VerifyAccessToken" | "VerifyJWTAccessToken" => {
            return Some(OAuthPolicy::Verify(TokenVerifier::parse(
                element, key, compiler,
            )));
        }
        "InvalidateToken" => {
            return Some(OAuthPolicy::Manage(TokenManagement::Invalidate(
                ListedToken::parse_all(element, compiler),
            )));
        }
        "ValidateToken" => {
            return Some(OAuthPolicy::Manage(TokenManagement::Validate(
                ListedToken::parse_all(element, compiler),
            )));
        }
        "" if element
            .child("SupportedGrantTypes")
            .is_some_and(XmlElement::has_text) =>
        {
            IssueOperation::ByRequest
        }
        "" => {
            compiler.problems.error_with_code(
                "OperationRequired",
                format!("line {}: it needs an <Operation>", element.line),
            );
            return None;
        }
        _ => {
            let text = format!("line {}: OAuthV2 has no operation {name}", element.line);
            compiler.problems.error_with_code("InvalidOperation", text);
            return None;
        }
    };

    let settings = IssueSettings::parse(element, compiler);
    Some(OAuthPolicy::Issue(Box::new(TokenIssuer {
        operation,
        settings,
        key,
    })))
}

/// Warns about unknown and repeated child elements, which have no effect.
///
/// One that may be a scope is an error: ignoring it would make the proxy accept more tokens.
fn report_ignored_elements(element: &XmlElement, compiler: &mut BundleCompiler<'_>) {
    for child in &element.children {
        let is_first = element
            .child(&child.name)
            .is_some_and(|first| std::ptr::eq(first, child));
        if child.is_blank()
            || (is_first && ELEMENTS.split_whitespace().any(|known| known == child.name))
        {
            continue;
        }

        let text = format!(
            "line {}: this <{}> has no effect in <OAuthV2>",
            child.line, child.name
        );
        if child.name.to_ascii_lowercase().contains("scope") {
            compiler.problems.error(text);
        } else {
            compiler.problems.warn(text);
        }
    }
}

#[cfg(test)]
mod tests;
