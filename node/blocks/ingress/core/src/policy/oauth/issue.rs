//! The `OAuthV2` policies that issue authorization codes and tokens.
//!
//! This file determines which OAuth grant a request asks for, and authenticates the client. `grant`
//! then validates the grant, stores the tokens and builds the response.

mod grant;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::percent_decode_str;

use super::refusal::GrantRefusal;
use super::settings::IssueSettings;
use super::signed::AccessTokenKey;
use crate::directory::KnownClient;
use crate::fault::FlowFault;
use crate::message::HttpMessage;
use crate::outside::Outside;
use crate::variable::context::FlowShortcut;
use crate::variable::{FlowState, VariableId};
use grant::{GrantRequest, OAuthGrant, missing_parameter};

/// What an issuing policy hands out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IssueOperation {
    Token,
    Refresh,
    Code,
    Implicit,
    /// The policy names no operation: the request chooses among its grant types.
    ByRequest,
}

/// An `OAuthV2` policy that issues tokens or authorization codes.
#[derive(Debug, Clone)]
pub struct TokenIssuer {
    pub operation: IssueOperation,
    pub settings: IssueSettings,
    /// The key that signs access tokens. Without one, they are random strings.
    pub key: Option<AccessTokenKey>,
}

impl TokenIssuer {
    /// Issues a token or a code, and sets the flow's response if the policy generates one.
    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let issued = self.issue(step, state, outside).await;
        let response = issued.map_err(|refusal| refusal.into_fault(self.settings.refusal_form))?;

        if self.settings.generates_response {
            let current = state.resolve(VariableId::MESSAGE);
            if current == VariableId::REQUEST {
                state.set_message(VariableId::RESPONSE, response);
                state.facts.shortcut = Some(FlowShortcut::AfterRequestFlow);
            } else {
                state.set_message(current, response);
            }
        }
        Ok(())
    }

    async fn issue(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<HttpMessage, GrantRefusal> {
        let settings = &self.settings;
        let now = state.clock.now();
        let grant = self.requested_grant(state)?;
        let client = self.authenticate_client(grant, state, outside)?;

        let mut request = GrantRequest {
            step,
            settings,
            key: self.key.as_ref(),
            client,
            state,
            outside,
            now,
        };
        match grant {
            OAuthGrant::CodeRequest => request.issue_code().await,
            OAuthGrant::Implicit => request.issue_implicit_token().await,
            OAuthGrant::ClientCredentials
            | OAuthGrant::Password
            | OAuthGrant::Code
            | OAuthGrant::Refresh => request.issue_tokens(grant).await,
        }
    }

    /// Returns the requested grant if the policy allows it.
    fn requested_grant(&self, state: &FlowState) -> Result<OAuthGrant, GrantRefusal> {
        let settings = &self.settings;
        let require_response_type =
            |expected: &'static str, grant: OAuthGrant| match settings.response_type.read(state) {
                Some(actual) if actual == expected => Ok(grant),
                Some(_) => Err(GrantRefusal::UnsupportedResponse(expected)),
                None => Err(missing_parameter("response_type")),
            };

        match self.operation {
            IssueOperation::Code => return require_response_type("code", OAuthGrant::CodeRequest),
            IssueOperation::Implicit => {
                return require_response_type("token", OAuthGrant::Implicit);
            }
            IssueOperation::ByRequest => match settings.response_type.read(state).as_deref() {
                Some("code") if settings.supports("authorization_code") => {
                    return Ok(OAuthGrant::CodeRequest);
                }
                Some("token") if settings.supports("implicit") => return Ok(OAuthGrant::Implicit),
                Some(_) | None => {}
            },
            IssueOperation::Token | IssueOperation::Refresh => {}
        }

        let name = settings.grant_type.read_required(state)?;
        let is_supported = if self.operation == IssueOperation::Refresh {
            name == "refresh_token"
        } else {
            settings.supports(&name)
        };
        let grants = [
            OAuthGrant::ClientCredentials,
            OAuthGrant::Password,
            OAuthGrant::Code,
            OAuthGrant::Refresh,
        ];
        match grants.into_iter().find(|grant| grant.name() == name) {
            Some(grant) if is_supported => Ok(grant),
            Some(_) | None => Err(GrantRefusal::UnsupportedGrant(name)),
        }
    }

    /// Identifies and authenticates the client of the request.
    ///
    /// The client must present its secret, unless it has none or the request comes from a browser.
    fn authenticate_client<'a>(
        &self,
        grant: OAuthGrant,
        state: &FlowState,
        outside: &'a impl Outside,
    ) -> Result<KnownClient<'a>, GrantRefusal> {
        let settings = &self.settings;
        // With `ExternalAuthorization`, an earlier step has checked the client and set this
        // variable.
        if let Some(status) = settings.external_status
            && !state.read(status).is_some_and(|value| value.is_true())
        {
            return Err(GrantRefusal::InvalidClient);
        }

        let client_id = settings.client_id.read(state);
        let now = state.clock.now();
        let find_client = |id: &str| outside.directory().client(id, now).ok();
        if matches!(grant, OAuthGrant::CodeRequest | OAuthGrant::Implicit) {
            let client_id = client_id.ok_or_else(|| missing_parameter("client_id"))?;
            return find_client(&client_id).ok_or(GrantRefusal::InvalidClient);
        }

        let basic = state
            .text(settings.authorization)
            .and_then(|header| parse_basic_credentials(&header));
        if settings.external_status.is_some() {
            let id = client_id.or(basic.map(|(id, _)| id));
            let id = id.ok_or(GrantRefusal::Unresolved(
                "FailedToResolveClientId",
                "client_id",
            ))?;
            return find_client(&id).ok_or(GrantRefusal::InvalidClient);
        }

        let candidate = basic
            .as_ref()
            .map(|(id, _)| id.as_str())
            .or(client_id.as_deref())
            .and_then(find_client);
        // A public client has no secret to present.
        if matches!(grant, OAuthGrant::Code | OAuthGrant::Refresh)
            && let Some(candidate) = candidate.filter(KnownClient::is_public)
        {
            return Ok(candidate);
        }

        let credentials = basic.or_else(|| client_id.zip(settings.client_secret.read(state)));
        let (id, secret) = credentials.ok_or(GrantRefusal::InvalidClient)?;
        let authenticate =
            |id: &str, secret: &str| find_client(id).filter(|client| client.has_secret(secret));
        // RFC 6749, section 2.3.1, requires both parts to be escaped. Many clients do not escape
        // them.
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let client =
            authenticate(&id, &secret).or_else(|| authenticate(&decode(&id), &decode(&secret)));
        client.ok_or(GrantRefusal::InvalidClient)
    }
}

fn parse_basic_credentials(header: &str) -> Option<(String, String)> {
    let (_, encoded) = header
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    decoded
        .split_once(':')
        .map(|(id, secret)| (id.to_owned(), secret.to_owned()))
}
