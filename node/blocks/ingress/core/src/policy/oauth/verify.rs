//! The `OAuthV2` operations `VerifyAccessToken` and `VerifyJWTAccessToken`, which check that the
//! access token of a request may call the proxy.
//!
//! The token must be neither expired nor revoked, and one of its API products must cover the
//! request. `records` explains the revocation marks.

use http::StatusCode;
use http::header::{HeaderValue, WWW_AUTHENTICATE};

use super::profile::{attribute_fields, field, set_fields, standard_fields};
use super::records::{OAuthTokenKind, TokenRecord, find_record, read_marks, read_stored};
use super::refusal::{key_fault, oauth_fault};
use super::signed::AccessTokenKey;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::directory::ClientRefusal;
use crate::fault::FlowFault;
use crate::message::authorization::strip_scheme;
use crate::outside::Outside;
use crate::outside::tokens::TokenFreshness;
use crate::policy::TextOrRef;
use crate::variable::{FlowState, VariableId};

/// An `OAuthV2` policy that verifies the access token of a request.
#[derive(Debug, Clone)]
pub struct TokenVerifier {
    source: VariableId,
    /// The scheme before the token, such as `Bearer`.
    prefix: Option<String>,
    /// The scopes of which the token needs at least one.
    scopes: Option<TextOrRef>,
    /// The key for signed tokens. Without one, tokens must be in the store.
    key: Option<AccessTokenKey>,
}

impl TokenVerifier {
    pub fn parse(
        element: &XmlElement,
        key: Option<AccessTokenKey>,
        compiler: &mut BundleCompiler<'_>,
    ) -> Self {
        let reference = element
            .child("AccessToken")
            .and_then(|child| child.attribute("ref"));
        let custom_source = element
            .child_text("AccessToken")
            .or(reference)
            .filter(|name| !name.is_empty());
        let source = custom_source.unwrap_or("request.header.authorization");
        let default_prefix = custom_source.is_none().then_some("Bearer");
        let scope = element
            .child("Scope")
            .filter(|scope| scope.has_text() || scope.attribute("ref").is_some());

        Self {
            source: compiler.variable(source),
            prefix: element
                .child_text("AccessTokenPrefix")
                .or(default_prefix)
                .map(str::to_owned),
            scopes: scope.map(|scope| TextOrRef::parse(scope, compiler)),
            key,
        }
    }

    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let token = self
            .read_token(state)
            .map_err(|fault| with_challenge(fault, "Bearer"))?;
        state.mask_in_trace(&token);

        let record = self.load_record(&token, state, outside).await;
        let result = record.and_then(|record| self.admit(step, &token, &record, state, outside));
        result.map_err(|fault| match fault.status {
            StatusCode::FORBIDDEN => with_challenge(fault, "Bearer error=\"insufficient_scope\""),
            _ => with_challenge(fault, "Bearer error=\"invalid_token\""),
        })
    }

    fn read_token(&self, state: &FlowState) -> Result<String, FlowFault> {
        let value = state.text(self.source).unwrap_or_default();
        let token = match &self.prefix {
            Some(prefix) => strip_scheme(&value, prefix),
            None => Some(value.trim()),
        };
        let token = token.filter(|token| !token.is_empty()).map(str::to_owned);
        let code = "oauth.v2.InvalidAccessToken";
        token.ok_or_else(|| FlowFault::new(StatusCode::UNAUTHORIZED, code, "Invalid access token"))
    }

    /// Loads the token's record. Fails if the token is unknown or revoked.
    async fn load_record(
        &self,
        token: &str,
        state: &FlowState,
        outside: &impl Outside,
    ) -> Result<TokenRecord, FlowFault> {
        let store_key = OAuthTokenKind::Access.key(token);
        let record = match &self.key {
            None => {
                let (record, _revision) =
                    find_record(outside, &store_key, TokenFreshness::RecentIfPresent)
                        .await?
                        .ok_or_else(unknown_token)?;
                record
            }
            Some(key) => {
                let claimed = key.verify(token, state)?;
                match read_stored::<TokenRecord>(outside, &store_key, TokenFreshness::Recent)
                    .await?
                {
                    Some((record, _)) => record,
                    // A different server with the same key has issued the token, so its claims are
                    // all that is known.
                    None => return Ok(claimed),
                }
            }
        };

        let marks = read_marks(outside, &record, TokenFreshness::Recent).await?;
        if record.is_revoked(&marks) {
            return Err(unauthorized(
                "access_token_not_approved",
                "Access Token not approved",
            ));
        }
        Ok(record)
    }

    /// Checks the expiry, the client, its products and the scope, and then sets the variables.
    fn admit(
        &self,
        step: &str,
        token: &str,
        record: &TokenRecord,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let now = state.clock.now();
        if record.expires_at <= now {
            return Err(unauthorized("access_token_expired", "Access Token expired"));
        }

        let client = outside
            .directory()
            .client(&record.client_id, now)
            .map_err(|refusal| match refusal {
                ClientRefusal::UnknownKey => unknown_token(),
                ClientRefusal::AppNotApproved => {
                    unauthorized("invalid_client-app_not_approved", "App is not approved")
                }
                ClientRefusal::DeveloperNotActive => {
                    unauthorized("DeveloperStatusNotActive", "Developer Status is not Active")
                }
            })?;
        // A signed token of another server names neither its app nor its products.
        let is_foreign = record.app_id.is_empty();
        if !is_foreign && client.app.app_id != record.app_id {
            return Err(unknown_token());
        }

        let grant = client.find_grant(state, |product| {
            is_foreign || record.products.contains(&product.name)
        })?;
        let Some(grant) = grant else {
            let text = "Invalid API call as no apiproduct match found";
            return Err(unauthorized("InvalidAPICallAsNoApiProductMatchFound", text));
        };

        if let Some(required) = self.scopes.as_ref().map(|scopes| scopes.read(state))
            && !required
                .split_whitespace()
                .any(|name| record.scope.split(' ').any(|granted| granted == name))
        {
            let text = format!("Required scope(s) : {required}");
            return Err(oauth_fault(
                StatusCode::FORBIDDEN,
                "InsufficientScope",
                text,
            ));
        }

        client.set_variables(step, Some(&grant), state);
        let mut fields = standard_fields(record, Some(client), state);
        fields.extend([
            field("access_token", token),
            field("grant_type", &record.grant_type),
        ]);
        fields.extend(attribute_fields(record, "accesstoken."));
        set_fields("", &fields, state);
        state.set_named("apigee.access_token", token);
        Ok(())
    }
}

fn unauthorized(name: &str, text: &str) -> FlowFault {
    key_fault(StatusCode::UNAUTHORIZED, name, text)
}

fn unknown_token() -> FlowFault {
    unauthorized("invalid_access_token", "Invalid Access Token")
}

/// Adds `WWW-Authenticate` to a 401 or 403, so that the client knows it needs another token (RFC
/// 6750, section 3).
fn with_challenge(fault: FlowFault, challenge: &'static str) -> FlowFault {
    if ![StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&fault.status) {
        return fault;
    }

    let mut response = fault.to_response();
    response
        .headers
        .insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    FlowFault {
        response: Some(Box::new(response)),
        ..fault
    }
}
