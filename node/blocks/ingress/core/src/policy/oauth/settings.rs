//! The elements of an `OAuthV2` policy that issues tokens or codes.

use super::profile::TokenAttribute;
use super::records::{DAY, LONGEST_LIFE, MINUTE};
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
/// The longest parameter that is stored with a token, in bytes. Strangers can ask for codes.
const MAX_PARAMETER: usize = 4_096;

/// A parameter of the client's request, or the variable that the policy names in its place.
#[derive(Debug, Clone)]
pub struct OAuthParameter {
    name: &'static str,
    /// The first one that has a value counts.
    places: Vec<VariableId>,
}

impl OAuthParameter {
    /// Without `variable`, the parameter is in the form or in the query.
    fn new(name: &'static str, variable: Option<&str>, compiler: &mut BundleCompiler<'_>) -> Self {
        let places = match variable {
            Some(variable) => vec![variable.to_owned()],
            None => vec![
                format!("request.formparam.{name}"),
                format!("request.queryparam.{name}"),
            ],
        };
        Self {
            name,
            places: places
                .iter()
                .map(|place| compiler.variable(place))
                .collect(),
        }
    }

    pub fn read(&self, state: &FlowState) -> Option<String> {
        self.places
            .iter()
            .find_map(|place| state.text(*place).filter(|text| !text.is_empty()))
    }

    pub fn required(&self, state: &FlowState) -> Result<String, GrantRefusal> {
        self.read(state).ok_or(GrantRefusal::Missing(self.name))
    }

    /// For a value that is stored.
    pub fn limited(&self, state: &FlowState) -> Result<Option<String>, GrantRefusal> {
        match self.read(state) {
            Some(text) if text.len() > MAX_PARAMETER => Err(GrantRefusal::InvalidRequest(format!(
                "The parameter {} is too long",
                self.name
            ))),
            text => Ok(text),
        }
    }
}

/// `<ExpiresIn>` or `<RefreshTokenExpiresIn>`, in milliseconds.
#[derive(Debug, Clone)]
pub struct TokenLifetime {
    reference: Option<VariableId>,
    written: Option<i64>,
}

impl TokenLifetime {
    fn parse(
        element: Option<&XmlElement>,
        error: &'static str,
        compiler: &mut BundleCompiler<'_>,
    ) -> Self {
        let Some(element) = element else {
            return Self {
                reference: None,
                written: None,
            };
        };
        let written = milliseconds(element.trimmed());
        if written.is_none() && !element.trimmed().is_empty() {
            let text = format!(
                "line {}: <{}> must be a positive number or -1",
                element.line, element.name
            );
            compiler.problems.named(error, text);
        }
        let reference = element.attribute("ref").filter(|name| !name.is_empty());
        Self {
            reference: reference.map(|name| compiler.variable(name)),
            written,
        }
    }

    fn read(&self, state: &FlowState) -> Option<i64> {
        self.reference
            .and_then(|variable| milliseconds(&state.text(variable)?))
            .or(self.written)
    }
}

/// -1 is the longest time. A script may have computed the number, so it may have a fraction.
fn milliseconds(text: &str) -> Option<i64> {
    match text.trim().parse::<f64>().ok()? as i64 {
        -1 => Some(LONGEST_LIFE),
        time => (time > 0).then_some(time.min(LONGEST_LIFE)),
    }
}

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
    /// The policy has a `<RedirectUri>`. Only then can an app without a callback URL name a URI.
    pub takes_any_uri: bool,
    pub refresh_token: OAuthParameter,
    pub user_name: OAuthParameter,
    pub password: OAuthParameter,
    pub state: OAuthParameter,
    pub challenge: OAuthParameter,
    pub challenge_method: OAuthParameter,
    pub verifier: OAuthParameter,
    pub scope: OAuthParameter,
    /// The policy has a `<Scope>`. Otherwise a client that asks only for unknown scopes gets all
    /// its own.
    pub checks_scope: bool,
    pub end_user: Option<OAuthParameter>,
    /// Texts that another server has made.
    pub external_access: Option<OAuthParameter>,
    pub external_refresh: Option<OAuthParameter>,
    pub external_code: Option<OAuthParameter>,
    /// With `ExternalAuthorization`: the variable that says whether the flow has authenticated the
    /// client.
    pub external_status: Option<VariableId>,
    pub is_stored: bool,
    pub reuses_refresh_token: bool,
    pub attributes: Vec<TokenAttribute>,
    pub answers: bool,
    pub is_standard: bool,
    pub refusal_form: RefusalForm,
    life: TokenLifetime,
    refresh_life: TokenLifetime,
}

impl IssueSettings {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let is_on = |name: &str| {
            element
                .child(name)
                .is_some_and(|child| child.flag("enabled", true))
        };
        let is_standard = element.flag_of("RFCCompliantRequestResponse", false);
        let is_external = element.flag_of("ExternalAuthorization", false);
        let usual = |child: &str, name: &'static str, compiler: &mut BundleCompiler<'_>| {
            OAuthParameter::new(name, element.text_of(child), compiler)
        };
        let optional = |child: &str, name: &'static str, compiler: &mut BundleCompiler<'_>| {
            element
                .text_of(child)
                .map(|variable| OAuthParameter::new(name, Some(variable), compiler))
        };
        Self {
            grant_types: grant_types(element, compiler),
            grant_type: usual("GrantType", "grant_type", compiler),
            response_type: usual("ResponseType", "response_type", compiler),
            authorization: compiler.variable("request.header.authorization"),
            client_id: usual("ClientId", "client_id", compiler),
            client_secret: OAuthParameter::new(
                "client_secret",
                Some("request.formparam.client_secret"),
                compiler,
            ),
            code: usual("Code", "code", compiler),
            redirect_uri: usual("RedirectUri", "redirect_uri", compiler),
            takes_any_uri: element.text_of("RedirectUri").is_some(),
            refresh_token: usual("RefreshToken", "refresh_token", compiler),
            user_name: usual("UserName", "username", compiler),
            password: usual("PassWord", "password", compiler),
            state: usual("State", "state", compiler),
            challenge: OAuthParameter::new("code_challenge", None, compiler),
            challenge_method: OAuthParameter::new("code_challenge_method", None, compiler),
            verifier: OAuthParameter::new("code_verifier", None, compiler),
            scope: usual("Scope", "scope", compiler),
            checks_scope: element.text_of("Scope").is_some(),
            end_user: optional("AppEndUser", "app_enduser", compiler),
            external_access: optional("ExternalAccessToken", "access_token", compiler),
            external_refresh: optional("ExternalRefreshToken", "refresh_token", compiler),
            external_code: optional("ExternalAuthorizationCode", "code", compiler),
            external_status: is_external
                .then(|| compiler.variable("oauth_external_authorization_status")),
            is_stored: !is_external || element.flag_of("StoreToken", false),
            reuses_refresh_token: element.flag_of("ReuseRefreshToken", false),
            attributes: TokenAttribute::parse_all(element, compiler),
            answers: is_on("GenerateResponse"),
            is_standard,
            refusal_form: match (
                is_on("GenerateResponse") || is_on("GenerateErrorResponse"),
                is_standard,
            ) {
                (false, _) => RefusalForm::Fault,
                (true, false) => RefusalForm::Vendor,
                (true, true) => RefusalForm::Standard,
            },
            life: TokenLifetime::parse(
                element.child("ExpiresIn"),
                "InvalidValueForExpiresIn",
                compiler,
            ),
            refresh_life: TokenLifetime::parse(
                element.child("RefreshTokenExpiresIn"),
                "InvalidValueForRefreshTokenExpiresIn",
                compiler,
            ),
        }
    }

    pub fn supports(&self, grant_type: &str) -> bool {
        self.grant_types.iter().any(|known| known == grant_type)
    }

    pub fn access_life(&self, state: &FlowState) -> i64 {
        self.life.read(state).unwrap_or(30 * MINUTE)
    }

    pub fn code_life(&self, state: &FlowState) -> i64 {
        self.life.read(state).unwrap_or(10 * MINUTE)
    }

    pub fn refresh_life(&self, state: &FlowState) -> i64 {
        self.refresh_life.read(state).unwrap_or(30 * DAY)
    }
}

fn grant_types(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Vec<String> {
    let mut types = Vec::new();
    let all = element
        .all("SupportedGrantTypes")
        .flat_map(|list| list.all("GrantType"));
    for listed in all.filter(|listed| listed.has_text()) {
        if !GRANT_TYPES.contains(&listed.trimmed()) {
            let text = format!(
                "line {}: there is no grant type {:?}",
                listed.line,
                listed.trimmed()
            );
            compiler.problems.named("InvalidGrantType", text);
        }
        types.push(listed.trimmed().to_owned());
    }
    if types.is_empty() {
        vec!["authorization_code".to_owned(), "implicit".to_owned()]
    } else {
        types
    }
}
