//! Looks up a stored OAuth token, so that `GetOAuthV2Info` can read it or `SetOAuthV2Info` can set
//! its attributes.
//!
//! A lookup also detects the replay of a used code or refresh token, and then revokes its family:
//! all tokens that descend from the same grant.

use http::StatusCode;

use crate::fault::FlowFault;
use crate::message::pairs;
use crate::outside::Outside;
use crate::outside::tokens::TokenFreshness;
use crate::policy::TextOrRef;
use crate::policy::oauth::profile::{
    TokenAttribute, attribute_fields, field, set_fields, standard_fields, variable_prefix,
};
use crate::policy::oauth::records::{
    OAuthTokenKind, OAuthTokenStatus, TokenRecord, change_record, read_marks, read_stored,
    revoke_family,
};
use crate::policy::oauth::refusal::key_fault;
use crate::variable::{FlowState, VariableId};

/// A token that a policy has looked up.
pub(super) struct FoundToken {
    text: String,
    record: TokenRecord,
    is_revoked: bool,
}

impl FoundToken {
    /// Looks up an unused token. Revokes its family if the request replays a used one.
    pub(super) async fn read(
        kind: OAuthTokenKind,
        token: &TextOrRef,
        state: &FlowState,
        outside: &impl Outside,
    ) -> Result<Self, FlowFault> {
        let text = token.read(state);
        state.mask_in_trace(&text);
        let found =
            read_stored::<TokenRecord>(outside, &kind.key(&text), TokenFreshness::Latest).await?;
        let (record, _) = found.ok_or_else(|| unknown_token_fault(kind))?;

        if is_replay(&record, state) {
            revoke_family(outside, &record.family, state.clock.now()).await?;
        }
        if record.is_used() {
            return Err(unknown_token_fault(kind));
        }

        let marks = read_marks(outside, &record, TokenFreshness::Recent).await?;
        Ok(Self {
            text,
            is_revoked: record.is_revoked(&marks),
            record,
        })
    }

    /// Fails if the token has expired or, unless it is a refresh token, is revoked.
    pub(super) fn check(&self, now: i64) -> Result<(), FlowFault> {
        let (name, text) = match self.record.kind {
            OAuthTokenKind::Access => ("access_token_expired", "Access Token expired"),
            OAuthTokenKind::Refresh => ("refresh_token_expired", "Refresh Token expired"),
            OAuthTokenKind::Code => ("authorization_code_expired", "Authorization Code expired"),
        };
        if self.record.expires_at <= now {
            return Err(key_fault(StatusCode::INTERNAL_SERVER_ERROR, name, text));
        }

        // A revoked refresh token passes, because Apigee returns it with its status.
        if self.is_revoked && self.record.kind != OAuthTokenKind::Refresh {
            return Err(unknown_token_fault(self.record.kind));
        }
        Ok(())
    }

    /// Stores the attributes in the token.
    ///
    /// Its refresh token gets them too, so that the next access token inherits them.
    pub(super) async fn set_attributes(
        &mut self,
        attributes: &[TokenAttribute],
        state: &FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let values: Vec<String> = attributes
            .iter()
            .map(|attribute| attribute.value.read(state))
            .collect();
        let add = |record: &mut TokenRecord| {
            for (attribute, value) in attributes.iter().zip(&values) {
                attribute.add_to(record, value.clone());
            }
        };

        let kind = self.record.kind;
        self.record = change_record(outside, &kind.key(&self.text), &add)
            .await?
            .ok_or_else(|| unknown_token_fault(kind))?;
        if let Some(partner) = &self.record.partner {
            change_record(outside, &partner.key, &add).await?;
        }
        Ok(())
    }

    /// Sets the flow variables that describe the token.
    pub(super) fn set_variables(&self, step: &str, state: &mut FlowState, outside: &impl Outside) {
        let record = &self.record;
        let client = outside.directory().find(&record.client_id);
        let status = match (self.is_revoked, record.expires_at <= state.clock.now()) {
            (true, _) => "revoked",
            (false, true) => "expired",
            (false, false) => "approved",
        };

        let mut fields = attribute_fields(record, "");
        fields.extend(attribute_fields(record, "accesstoken."));
        fields.extend(standard_fields(record, client, state));
        fields.extend([
            field("status", status),
            field("developer.app.id", &record.app_id),
        ]);
        if let Some(client) = client {
            fields.push(field("developer.id", &client.developer.developer_id));
            fields.push(field("developer.app.name", &client.app.name));
        }

        match record.kind {
            OAuthTokenKind::Access => fields.push(field("access_token", &self.text)),
            OAuthTokenKind::Refresh => {
                fields.extend([
                    field("refresh_token", &self.text),
                    field("refresh_token_status", status),
                ]);
            }
            OAuthTokenKind::Code => {
                let binding = record.binding.clone().unwrap_or_default();
                fields.extend([
                    field("redirect_uri", binding.redirect_uri),
                    field("state", binding.state),
                ]);
                // Bundles keep their own `scope` or `state` as attributes of a code, so the
                // attributes are added again to override the standard fields.
                fields.extend(attribute_fields(record, ""));
                fields.push(field("code", &self.text));
            }
        }

        set_fields(&variable_prefix(record.kind, step), &fields, state);
    }
}

/// Whether the request wants to exchange a code or a refresh token that an earlier request has
/// exchanged. Some bundles read its attributes first. Their flow then ends before the policy that
/// would notice the replay.
fn is_replay(record: &TokenRecord, state: &FlowState) -> bool {
    let OAuthTokenStatus::Used(used_by) = &record.status else {
        return false;
    };
    let Some(request) = state.message(VariableId::REQUEST) else {
        return false;
    };

    let grant_type = if record.kind == OAuthTokenKind::Code {
        "authorization_code"
    } else {
        "refresh_token"
    };
    let names_grant =
        |parameters: &str| pairs::values(parameters, "grant_type").any(|value| value == grant_type);
    let is_exchange = names_grant(&request.query) || request.form().is_some_and(names_grant);
    is_exchange && !record.family.is_empty() && *used_by != state.facts.message_id
}

pub(super) fn unknown_token_fault(kind: OAuthTokenKind) -> FlowFault {
    let (name, text) = match kind {
        OAuthTokenKind::Access => ("invalid_access_token", "Invalid Access Token"),
        OAuthTokenKind::Refresh => ("invalid_refresh_token", "Invalid Refresh Token"),
        OAuthTokenKind::Code => (
            "invalid_request-authorization_code_invalid",
            "Invalid Authorization Code",
        ),
    };
    key_fault(StatusCode::NOT_FOUND, name, text)
}
