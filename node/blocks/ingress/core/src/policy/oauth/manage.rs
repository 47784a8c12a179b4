//! Policies that read, change or revoke existing OAuth tokens.
//!
//! They do not authenticate the caller. The flow must do that in an earlier step. An access token
//! and its refresh token are each other's partner; `records` explains families and revocation
//! marks.

mod found_token;

use http::StatusCode;

use super::profile::{TokenAttribute, field, set_fields};
use super::records::{
    OAuthTokenKind, OAuthTokenStatus, TokenRecord, TokenRevocation, change_record, find_record,
    read_marks,
};
use super::refusal::key_fault;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::Outside;
use crate::outside::tokens::TokenFreshness;
use crate::policy::TextOrRef;
use crate::variable::{FlowState, VariableId};
use found_token::{FoundToken, unknown_token_fault};

/// The earliest valid `RevokeBeforeTimestamp`, 1 January 2014. A smaller value is probably in
/// seconds.
const EARLIEST_TIMESTAMP: i64 = 1_388_534_400_000;

/// A `<Token>` of `InvalidateToken` or `ValidateToken`.
#[derive(Debug, Clone)]
pub struct ListedToken {
    kind: OAuthTokenKind,
    variable: VariableId,
    /// Whether the change also applies to the token's partner.
    cascades: bool,
}

/// A compiled policy that operates on existing tokens or clients.
#[derive(Debug, Clone)]
pub enum TokenManagement {
    Invalidate(Vec<ListedToken>),
    Validate(Vec<ListedToken>),
    Get {
        kind: OAuthTokenKind,
        token: TextOrRef,
        ignores_status: bool,
    },
    GetClient(TextOrRef),
    Set {
        token: TextOrRef,
        attributes: Vec<TokenAttribute>,
    },
    Delete {
        kind: OAuthTokenKind,
        token: TextOrRef,
    },
    Revoke {
        app_id: TextOrRef,
        end_user: TextOrRef,
        before: Option<TextOrRef>,
        cascades: bool,
    },
}

impl ListedToken {
    pub fn parse_all(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Vec<Self> {
        let mut tokens = Vec::new();
        for token in element
            .children_named("Tokens")
            .flat_map(|list| list.children_named("Token"))
            .filter(|token| token.has_text())
        {
            let kind = match token.attribute("type") {
                Some("accesstoken") => OAuthTokenKind::Access,
                Some("refreshtoken") => OAuthTokenKind::Refresh,
                Some(_) | None => {
                    let text = format!(
                        "line {}: the type of <Token> must be accesstoken or refreshtoken",
                        token.line
                    );
                    compiler.problems.error_with_code("InvalidTokenType", text);
                    continue;
                }
            };

            let variable = compiler.variable(token.trimmed_text());
            let cascades = token.attribute_flag("cascade", true);
            tokens.push(Self {
                kind,
                variable,
                cascades,
            });
        }

        if tokens.is_empty() {
            compiler.problems.error_with_code(
                "TokenValueRequired",
                format!("line {}: it needs a <Token>", element.line),
            );
        }
        tokens
    }

    /// Looks up the token, and returns its key and record.
    ///
    /// The type is only a hint, as in RFC 7009, section 2.1.
    async fn find(
        &self,
        state: &FlowState,
        outside: &impl Outside,
    ) -> Result<Option<(String, TokenRecord)>, FlowFault> {
        let Some(text) = state.text(self.variable).filter(|text| !text.is_empty()) else {
            let text = format!(
                "Failed to resolve token using variable {}",
                state.names().name(self.variable)
            );
            return Err(FlowFault::for_step(
                "oauth.v2",
                "FailedToResolveToken",
                text,
            ));
        };
        state.mask_in_trace(&text);

        let other = if self.kind == OAuthTokenKind::Access {
            OAuthTokenKind::Refresh
        } else {
            OAuthTokenKind::Access
        };
        for key in [self.kind.key(&text), other.key(&text)] {
            if let Some((record, _)) = find_record(outside, &key, TokenFreshness::Latest).await? {
                return Ok(Some((key, record)));
            }
        }
        Ok(None)
    }

    /// Revokes the token. An unknown token is not an error.
    ///
    /// Revoking an access token always revokes its refresh token too. Otherwise its holder could
    /// get another one.
    async fn invalidate(&self, state: &FlowState, outside: &impl Outside) -> Result<(), FlowFault> {
        let Some((key, _)) = self.find(state, outside).await? else {
            return Ok(());
        };
        let Some(record) = change_record(outside, &key, &TokenRecord::revoke).await? else {
            return Ok(());
        };

        let cascades = self.cascades || record.kind == OAuthTokenKind::Access;
        if cascades && let Some(partner) = record.partner {
            change_record(outside, &partner.key, &TokenRecord::revoke).await?;
        }
        Ok(())
    }

    /// Approves the token again and, with `cascade`, its partner.
    async fn validate(&self, state: &FlowState, outside: &impl Outside) -> Result<(), FlowFault> {
        let (key, record) = self
            .find(state, outside)
            .await?
            .ok_or_else(|| unknown_token_fault(self.kind))?;
        let marks = read_marks(outside, &record, TokenFreshness::Latest).await?;
        let now = state.clock.now();

        let approve = |record: &mut TokenRecord| record.approve(&marks, now);
        change_record(outside, &key, &approve).await?;
        if self.cascades
            && let Some(partner) = record.partner
        {
            change_record(outside, &partner.key, &approve).await?;
        }
        Ok(())
    }
}

impl TokenManagement {
    /// Parses `GetOAuthV2Info`, `SetOAuthV2Info` or `DeleteOAuthV2Info`.
    ///
    /// Reports a problem and returns `None` if the policy names no token.
    pub fn parse_info(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let is_get = element.name == "GetOAuthV2Info";
        // The element, the kind of token that it names, and the form parameter that it defaults to.
        let kinds = [
            ("AccessToken", Some(OAuthTokenKind::Access), "access_token"),
            ("AuthorizationCode", Some(OAuthTokenKind::Code), "code"),
            (
                "RefreshToken",
                Some(OAuthTokenKind::Refresh),
                "refresh_token",
            ),
            ("ClientId", None, "client_id"),
        ];

        let mut present = kinds.to_vec();
        present
            .retain(|(name, kind, _)| element.child(name).is_some() && (is_get || kind.is_some()));
        let with_value = present
            .iter()
            .find(|(name, ..)| element.child(name).is_some_and(has_value));
        let chosen = with_value.or(present.first()).copied();
        let Some((name, kind, parameter)) = chosen else {
            compiler.problems.error(format!(
                "line {}: it needs an element such as <AccessToken>",
                element.line
            ));
            return None;
        };

        let token = child_or_form_parameter(element, name, parameter, compiler);
        Some(match kind {
            None => Self::GetClient(token),
            Some(kind) if is_get => Self::Get {
                kind,
                token,
                ignores_status: element.child_flag("IgnoreAccessTokenStatus", false),
            },
            Some(kind) if element.name == "DeleteOAuthV2Info" => Self::Delete { kind, token },
            Some(_) => Self::Set {
                token,
                attributes: TokenAttribute::parse_all(element, compiler),
            },
        })
    }

    pub fn parse_revoke(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        Self::Revoke {
            app_id: child_or_form_parameter(element, "AppId", "app_id", compiler),
            end_user: child_or_form_parameter(element, "EndUserId", "enduser_id", compiler),
            before: TextOrRef::from_child(element, "RevokeBeforeTimestamp", compiler),
            cascades: element.child_flag("Cascade", false),
        }
    }

    pub async fn run(
        &self,
        step: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let now = state.clock.now();
        match self {
            Self::Invalidate(tokens) => {
                for token in tokens {
                    token.invalidate(state, outside).await?;
                }
            }
            Self::Validate(tokens) => {
                for token in tokens {
                    token.validate(state, outside).await?;
                }
            }
            Self::Get {
                kind,
                token,
                ignores_status,
            } => {
                let found = FoundToken::read(*kind, token, state, outside).await?;
                if *kind == OAuthTokenKind::Code || !*ignores_status {
                    found.check(now)?;
                }
                found.set_variables(step, state, outside);
            }
            Self::GetClient(id) => set_client_variables(step, &id.read(state), state, outside)?,
            Self::Set { token, attributes } => {
                let mut found =
                    FoundToken::read(OAuthTokenKind::Access, token, state, outside).await?;
                found.check(now)?;
                found.set_attributes(attributes, state, outside).await?;
                found.set_variables(step, state, outside);
            }
            Self::Delete { kind, token } => {
                let text = token.read(state);
                state.mask_in_trace(&text);
                let request_id = state.facts.message_id.clone();
                let delete = |record: &mut TokenRecord| {
                    record.status = OAuthTokenStatus::Used(request_id.clone());
                    // The token was not exchanged, so a later use is not a replay.
                    record.family.clear();
                };
                change_record(outside, &kind.key(&text), &delete)
                    .await?
                    .ok_or_else(|| unknown_token_fault(*kind))?;
            }
            Self::Revoke {
                app_id,
                end_user,
                before,
                cascades,
            } => {
                let app_id = app_id.read(state);
                let end_user = end_user.read(state);
                check_revocation_target(&app_id, &end_user, outside)?;

                let before = before
                    .as_ref()
                    .map(|before| before.read(state))
                    .filter(|text| !text.is_empty());
                let before = before.map(|text| parse_timestamp(&text, now)).transpose()?;
                TokenRevocation {
                    app_id,
                    end_user,
                    before,
                    cascades: *cascades,
                }
                .store(outside, now)
                .await?;
            }
        }
        Ok(())
    }
}

/// Checks that a revocation names an app or an end user, and that a named app exists.
fn check_revocation_target(
    app_id: &str,
    end_user: &str,
    outside: &impl Outside,
) -> Result<(), FlowFault> {
    if app_id.is_empty() && end_user.is_empty() {
        let text = "Both AppId and EndUserId cannot be empty";
        return Err(FlowFault::for_step(
            "oauth.v2",
            "EmptyAppAndEndUserId",
            text,
        ));
    }

    if !app_id.is_empty()
        && outside
            .directory()
            .apps()
            .iter()
            .all(|app| app.app_id != app_id)
    {
        return Err(key_fault(
            StatusCode::NOT_FOUND,
            "app_id_not_found",
            "No app has this id",
        ));
    }
    Ok(())
}

/// Sets the `oauthv2client` variables that describe the client with this id.
fn set_client_variables(
    step: &str,
    id: &str,
    state: &mut FlowState,
    outside: &impl Outside,
) -> Result<(), FlowFault> {
    let Ok(client) = outside.directory().client(id, state.clock.now()) else {
        return Err(key_fault(
            StatusCode::NOT_FOUND,
            "invalid_client-invalid_client_id",
            "ClientId is Invalid",
        ));
    };

    let mut fields: Vec<_> = client
        .app
        .attributes
        .0
        .iter()
        .map(|attribute| field(&attribute.name, &attribute.value))
        .collect();
    fields.extend([
        field("client_id", id),
        field("redirection_uris", &client.app.callback_url),
        field("developer.email", &client.developer.email),
        field("developer.id", &client.developer.developer_id),
        field("developer.app.name", &client.app.name),
    ]);
    let secret = client
        .credential
        .consumer_secret
        .as_ref()
        .and_then(|secret| secret.text());
    fields.extend(secret.map(|secret| field("client_secret", secret)));

    set_fields(&format!("oauthv2client.{step}."), &fields, state);
    Ok(())
}

fn has_value(element: &XmlElement) -> bool {
    element.has_text()
        || element
            .attribute("ref")
            .is_some_and(|name| !name.is_empty())
}

/// Parses the child `name`, which defaults to the request's form parameter `parameter`.
fn child_or_form_parameter(
    element: &XmlElement,
    name: &str,
    parameter: &str,
    compiler: &mut BundleCompiler<'_>,
) -> TextOrRef {
    let attributes = vec![("ref".to_owned(), format!("request.formparam.{parameter}"))];
    let default = XmlElement {
        attributes,
        ..XmlElement::default()
    };
    TextOrRef::parse(
        element
            .child(name)
            .filter(|child| has_value(child))
            .unwrap_or(&default),
        compiler,
    )
}

fn parse_timestamp(text: &str, now: i64) -> Result<i64, FlowFault> {
    let (name, text) = match text.trim().parse::<i64>() {
        Ok(time) if time > now => ("InvalidFutureTimestamp", "Timestamp is in the future."),
        Ok(time) if time < EARLIEST_TIMESTAMP => (
            "InvalidEarlyTimestamp",
            "Timestamp is before 1 January 2014.",
        ),
        Ok(time) => return Ok(time),
        Err(_) => ("InvalidTimestamp", "Timestamp is invalid."),
    };
    Err(FlowFault::for_step("oauth.v2", name, text))
}
