//! The fields and custom attributes of an OAuth token that flows and clients see, under Apigee's
//! names.

use super::records::{OAuthTokenKind, TokenRecord};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::directory::KnownClient;
use crate::policy::TextOrRef;
use crate::variable::FlowState;

/// A list of names and values. A later entry overrides an earlier one of the same name.
pub type OAuthFields = Vec<(String, String)>;

pub fn field(name: &str, value: impl ToString) -> (String, String) {
    (name.to_owned(), value.to_string())
}

/// Returns the standard fields of a record. `client` is its client, if that still exists.
pub fn standard_fields(
    record: &TokenRecord,
    client: Option<KnownClient<'_>>,
    state: &FlowState,
) -> OAuthFields {
    let now = state.clock.now();
    // Apigee rounds down after some time has elapsed, so it reports an hour as 3599. Subtracting 1
    // ms gives the same result.
    let seconds_until = |until: i64| (until - now - 1).max(0) / 1_000;

    let own_times = Some((record.issued_at, record.expires_at));
    let partner_times = record
        .partner
        .as_ref()
        .map(|partner_times| (partner_times.issued_at, partner_times.expires_at));
    let (access_times, refresh_times) = if record.kind == OAuthTokenKind::Refresh {
        (partner_times, own_times)
    } else {
        (own_times, partner_times)
    };
    let (issued_at, expires_at) = access_times.unwrap_or_default();

    let mut fields = vec![
        field("client_id", &record.client_id),
        field("application_name", &record.app_id),
        field("scope", &record.scope),
        field("status", "approved"),
        field("token_type", "BearerToken"),
        field("issued_at", issued_at),
        field("expires_in", seconds_until(expires_at)),
        field(
            "api_product_list",
            format!("[{}]", record.products.join(", ")),
        ),
        field("organization_name", &state.facts.proxy.organization),
        field("organization_id", 0),
        field("refresh_count", record.refresh_count),
        field(
            "refresh_token_expires_in",
            refresh_times.map_or(0, |(_, until)| seconds_until(until)),
        ),
    ];

    if let Some((issued_at, _)) = refresh_times {
        fields.extend([
            field("refresh_token_issued_at", issued_at),
            field("refresh_token_status", "approved"),
        ]);
    }
    if !record.end_user.is_empty() {
        fields.push(field("app_enduser", &record.end_user));
    }
    fields.extend(client.map(|client| field("developer.email", &client.developer.email)));
    fields
}

/// Returns the custom attributes of a record, each with `prefix` before its name.
pub fn attribute_fields(record: &TokenRecord, prefix: &str) -> OAuthFields {
    record
        .attributes
        .iter()
        .map(|(name, value)| (format!("{prefix}{name}"), value.clone()))
        .collect()
}

/// Sets a variable for each field, with `prefix` before its name.
pub fn set_fields(prefix: &str, fields: &[(String, String)], state: &mut FlowState) {
    let mut variable = prefix.to_owned();
    for (name, value) in fields {
        variable.truncate(prefix.len());
        variable.push_str(name);
        state.set_named(&variable, value.as_str());
    }
}

/// Returns the prefix of the step's variables for a token of this kind.
pub fn variable_prefix(kind: OAuthTokenKind, step: &str) -> String {
    match kind {
        OAuthTokenKind::Access => format!("oauthv2accesstoken.{step}."),
        OAuthTokenKind::Refresh => format!("oauthv2refreshtoken.{step}."),
        OAuthTokenKind::Code => format!("oauthv2authcode.{step}."),
    }
}

/// An `<Attribute>` that a policy gives to a token.
#[derive(Debug, Clone)]
pub struct TokenAttribute {
    pub name: String,
    pub value: TextOrRef,
    pub is_displayed: bool,
}

impl TokenAttribute {
    pub fn parse_all(policy: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Vec<Self> {
        let mut attributes = Vec::new();
        for element in policy
            .children_named("Attributes")
            .flat_map(|list| list.children_named("Attribute"))
        {
            if let Some(name) = element.attribute("name").filter(|name| !name.is_empty()) {
                attributes.push(Self {
                    name: name.to_owned(),
                    value: TextOrRef::parse(element, compiler),
                    is_displayed: element.attribute_flag("display", true),
                });
            }
        }
        attributes
    }

    pub fn add_to(&self, record: &mut TokenRecord, value: String) {
        record.attributes.insert(self.name.clone(), value);
        if !self.is_displayed {
            record.hidden.insert(self.name.clone());
        }
    }
}
