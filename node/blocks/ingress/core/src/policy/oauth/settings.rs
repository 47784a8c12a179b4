//! Parses the elements of an `OAuthV2` policy that issues tokens or codes: the allowed grant types,
//! the lifetimes, and the flow variable from which each request parameter is read.

use super::profile::TokenAttribute;
use super::records::{DAY_MS, MAX_LIFETIME_MS, MINUTE_MS};
use super::refusal::{GrantRefusal, RefusalForm};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::variable::{FlowState, VariableId};

const GRANT_TYPES: [&str; 5] = [
    "authorization_code",
    "implicit",
    "client_credentials",
    "password",
    "refresh_token",
];
/// The maximum size of a parameter that is stored with a token. Unauthenticated clients can request
/// codes, and could otherwise fill the store with large ones.
const MAX_PARAMETER_BYTES: usize = 4_096;

/// A parameter of the client's request, or the variable that the policy names in its place.
#[derive(Debug, Clone)]
pub struct OAuthParameter {
    name: &'static str,
    /// The variables to read. The first non-empty one wins.
    sources: Vec<VariableId>,
}

impl OAuthParameter {
    /// Creates a parameter that is read from `variable`, or else from the form or the query.
    fn new(name: &'static str, variable: Option<&str>, compiler: &mut BundleCompiler<'_>) -> Self {
        let sources = match variable {
            Some(variable) => vec![variable.to_owned()],
            None => vec![
                format!("request.formparam.{name}"),
                format!("request.queryparam.{name}"),
            ],
        };
        Self {
            name,
            sources: sources
                .iter()
                .map(|source| compiler.variable(source))
                .collect(),
        }
    }

    pub fn read(&self, state: &FlowState) -> Option<String> {
        self.sources
            .iter()
            .find_map(|source| state.text(*source).filter(|text| !text.is_empty()))
    }

    pub fn read_required(&self, state: &FlowState) -> Result<String, GrantRefusal> {
        self.read(state).ok_or(GrantRefusal::Missing(self.name))
    }

    /// Reads a value that will be stored, and refuses it if it is too long.
    pub fn read_bounded(&self, state: &FlowState) -> Result<Option<String>, GrantRefusal> {
        match self.read(state) {
            Some(text) if text.len() > MAX_PARAMETER_BYTES => Err(GrantRefusal::InvalidRequest(
                format!("The parameter {} is too long", self.name),
            )),
            text => Ok(text),
        }
    }
}

/// `<ExpiresIn>` or `<RefreshTokenExpiresIn>`, in milliseconds.
#[derive(Debug, Clone)]
pub struct TokenLifetime {
    reference: Option<VariableId>,
    literal: Option<i64>,
}

impl TokenLifetime {
    fn parse(
        element: Option<&XmlElement>,
        error_code: &'static str,
        compiler: &mut BundleCompiler<'_>,
    ) -> Self {
        let Some(element) = element else {
            return Self {
                reference: None,
                literal: None,
            };
        };

        let literal = parse_lifetime_ms(element.trimmed_text());
        if literal.is_none() && !element.trimmed_text().is_empty() {
            let text = format!(
                "line {}: <{}> must be a positive number or -1",
                element.line, element.name
            );
            compiler.problems.error_with_code(error_code, text);
        }

        let reference = element.attribute("ref").filter(|name| !name.is_empty());
        Self {
            reference: reference.map(|name| compiler.variable(name)),
            literal,
        }
    }

    fn read(&self, state: &FlowState) -> Option<i64> {
        self.reference
            .and_then(|variable| parse_lifetime_ms(&state.text(variable)?))
            .or(self.literal)
    }
}

/// Parses a lifetime, where -1 means the maximum.
///
/// A script may have computed the number, so it may have a fraction.
fn parse_lifetime_ms(text: &str) -> Option<i64> {
    match text.trim().parse::<f64>().ok()? as i64 {
        -1 => Some(MAX_LIFETIME_MS),
        time => (time > 0).then_some(time.min(MAX_LIFETIME_MS)),
    }
}

/// The settings of an issuing policy, and where it finds each request parameter.
#[derive(Debug, Clone)]
pub struct IssueSettings {
    pub grant_types: Vec<String>,
    pub grant_type: OAuthParameter,
    pub response_type: OAuthParameter,
    pub authorization: VariableId,
    pub client_id: OAuthParameter,
    pub client_secret: OAuthParameter,
    pub code: OAuthParameter,
    pub redirect_uri: OAuthParameter,
    /// Whether the policy has a `<RedirectUri>`. Only then can an app without a callback URL name a
    /// URI.
    pub allows_any_uri: bool,
    pub refresh_token: OAuthParameter,
    pub user_name: OAuthParameter,
    pub password: OAuthParameter,
    pub state: OAuthParameter,
    pub challenge: OAuthParameter,
    pub challenge_method: OAuthParameter,
    pub verifier: OAuthParameter,
    pub scope: OAuthParameter,
    /// Whether the policy has a `<Scope>`. Without one, a client that requests only unknown scopes
    /// gets all the scopes it is allowed.
    pub checks_scope: bool,
    pub end_user: Option<OAuthParameter>,
    /// An access token that an external server generated.
    pub external_access: Option<OAuthParameter>,
    pub external_refresh: Option<OAuthParameter>,
    pub external_code: Option<OAuthParameter>,
    /// The variable that says whether the flow has authenticated the client. Set only with
    /// `ExternalAuthorization`.
    pub external_status: Option<VariableId>,
    pub is_stored: bool,
    pub reuses_refresh_token: bool,
    pub attributes: Vec<TokenAttribute>,
    pub generates_response: bool,
    pub is_rfc_compliant: bool,
    pub refusal_form: RefusalForm,
    lifetime: TokenLifetime,
    refresh_lifetime: TokenLifetime,
}

impl IssueSettings {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let is_enabled = |name: &str| {
            element
                .child(name)
                .is_some_and(|child| child.attribute_flag("enabled", true))
        };
        let is_rfc_compliant = element.child_flag("RFCCompliantRequestResponse", false);
        let is_external = element.child_flag("ExternalAuthorization", false);
        let has_error_response =
            is_enabled("GenerateResponse") || is_enabled("GenerateErrorResponse");

        let parameter = |child: &str, name: &'static str, compiler: &mut BundleCompiler<'_>| {
            OAuthParameter::new(name, element.child_text(child), compiler)
        };
        let optional = |child: &str, name: &'static str, compiler: &mut BundleCompiler<'_>| {
            element
                .child_text(child)
                .map(|variable| OAuthParameter::new(name, Some(variable), compiler))
        };

        Self {
            grant_types: parse_grant_types(element, compiler),
            grant_type: parameter("GrantType", "grant_type", compiler),
            response_type: parameter("ResponseType", "response_type", compiler),
            authorization: compiler.variable("request.header.authorization"),
            client_id: parameter("ClientId", "client_id", compiler),
            client_secret: OAuthParameter::new(
                "client_secret",
                Some("request.formparam.client_secret"),
                compiler,
            ),
            code: parameter("Code", "code", compiler),
            redirect_uri: parameter("RedirectUri", "redirect_uri", compiler),
            allows_any_uri: element.child_text("RedirectUri").is_some(),
            refresh_token: parameter("RefreshToken", "refresh_token", compiler),
            user_name: parameter("UserName", "username", compiler),
            password: parameter("PassWord", "password", compiler),
            state: parameter("State", "state", compiler),
            challenge: OAuthParameter::new("code_challenge", None, compiler),
            challenge_method: OAuthParameter::new("code_challenge_method", None, compiler),
            verifier: OAuthParameter::new("code_verifier", None, compiler),
            scope: parameter("Scope", "scope", compiler),
            checks_scope: element.child_text("Scope").is_some(),
            end_user: optional("AppEndUser", "app_enduser", compiler),
            external_access: optional("ExternalAccessToken", "access_token", compiler),
            external_refresh: optional("ExternalRefreshToken", "refresh_token", compiler),
            external_code: optional("ExternalAuthorizationCode", "code", compiler),
            external_status: is_external
                .then(|| compiler.variable("oauth_external_authorization_status")),
            is_stored: !is_external || element.child_flag("StoreToken", false),
            reuses_refresh_token: element.child_flag("ReuseRefreshToken", false),
            attributes: TokenAttribute::parse_all(element, compiler),
            generates_response: is_enabled("GenerateResponse"),
            is_rfc_compliant,
            refusal_form: match (has_error_response, is_rfc_compliant) {
                (false, _) => RefusalForm::Fault,
                (true, false) => RefusalForm::Vendor,
                (true, true) => RefusalForm::Standard,
            },
            lifetime: TokenLifetime::parse(
                element.child("ExpiresIn"),
                "InvalidValueForExpiresIn",
                compiler,
            ),
            refresh_lifetime: TokenLifetime::parse(
                element.child("RefreshTokenExpiresIn"),
                "InvalidValueForRefreshTokenExpiresIn",
                compiler,
            ),
        }
    }

    pub fn supports(&self, grant_type: &str) -> bool {
        self.grant_types
            .iter()
            .any(|supported| supported == grant_type)
    }

    pub fn access_lifetime_ms(&self, state: &FlowState) -> i64 {
        self.lifetime.read(state).unwrap_or(30 * MINUTE_MS)
    }

    pub fn code_lifetime_ms(&self, state: &FlowState) -> i64 {
        self.lifetime.read(state).unwrap_or(10 * MINUTE_MS)
    }

    pub fn refresh_lifetime_ms(&self, state: &FlowState) -> i64 {
        self.refresh_lifetime.read(state).unwrap_or(30 * DAY_MS)
    }
}

fn parse_grant_types(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Vec<String> {
    let mut types = Vec::new();
    let entries = element
        .children_named("SupportedGrantTypes")
        .flat_map(|list| list.children_named("GrantType"));
    for entry in entries.filter(|entry| entry.has_text()) {
        if !GRANT_TYPES.contains(&entry.trimmed_text()) {
            let text = format!(
                "line {}: there is no grant type {:?}",
                entry.line,
                entry.trimmed_text()
            );
            compiler.problems.error_with_code("InvalidGrantType", text);
        }
        types.push(entry.trimmed_text().to_owned());
    }

    if types.is_empty() {
        vec!["authorization_code".to_owned(), "implicit".to_owned()]
    } else {
        types
    }
}
