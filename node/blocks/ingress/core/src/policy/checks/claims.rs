//! What `GenerateJWT` and `VerifyJWT` read in the same way: algorithms, secret keys, claims and
//! times.

use callboard_jwt::{TokenFields, WITH_PAIR, WITH_SECRET};
use callboard_util::work::{OverBudget, parse_json};
use http::StatusCode;
use serde_json::Value;

use super::elements::{ByteSpelling, reference, refuse_others, secret_variable};
use super::jwt_error::JwtError;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::policy::GivenText;
use crate::template::{MessageTemplate, UnresolvedVariable};
use crate::variable::{FlowState, VariableId};

/// The claims that have elements of their own.
const REGISTERED: [&str; 8] = ["kid", "iss", "sub", "aud", "iat", "exp", "nbf", "jti"];

/// Reads the variables of one policy, and makes its faults.
#[derive(Debug, Clone)]
pub struct JwtStep {
    pub name: String,
    ignores_unresolved: bool,
}

impl JwtStep {
    pub fn parse(element: &XmlElement, compiler: &BundleCompiler<'_>) -> Self {
        Self {
            name: compiler.step.clone(),
            ignores_unresolved: element.flag_of("IgnoreUnresolvedVariables", false),
        }
    }

    pub fn fault(&self, error: JwtError) -> FlowFault {
        let text = format!("{error}: policy({})", self.name);
        FlowFault::new(
            StatusCode::UNAUTHORIZED,
            format!("steps.jwt.{error:?}"),
            text,
        )
    }

    /// The fault for a claim that is missing or wrong.
    pub fn invalid(&self, claim: &str) -> FlowFault {
        let fault = self.fault(JwtError::InvalidClaim);
        FlowFault {
            text: format!("{} claim({claim})", fault.text),
            ..fault
        }
    }

    pub fn read(&self, given: &GivenText, state: &FlowState) -> Result<String, FlowFault> {
        self.resolved(given.resolve(state))
    }

    /// The value of a variable, which the trace does not show.
    pub fn secret(&self, variable: VariableId, state: &FlowState) -> Result<String, FlowFault> {
        let unresolved = || UnresolvedVariable(state.names().name(variable).to_owned());
        self.resolved(state.text(variable).ok_or_else(unresolved))
            .inspect(|secret| state.hide(secret))
    }

    /// A time such as `30s`, in milliseconds.
    pub fn duration(&self, given: &GivenText, state: &FlowState) -> Result<i64, FlowFault> {
        milliseconds(&self.read(given, state)?)
            .ok_or_else(|| self.fault(JwtError::InvalidConfiguration))
    }

    fn resolved(&self, value: Result<String, UnresolvedVariable>) -> Result<String, FlowFault> {
        match value {
            Ok(value) => Ok(value),
            Err(_) if self.ignores_unresolved => Ok(String::new()),
            Err(UnresolvedVariable(name)) => {
                let text = format!(
                    "Failed to Resolve Variable : policy({}) variable({name})",
                    self.name
                );
                Err(FlowFault::new(
                    StatusCode::UNAUTHORIZED,
                    "steps.jwt.FailedToResolveVariable",
                    text,
                ))
            }
        }
    }
}

/// The names in `<Algorithm>`. All of them have a secret, or none. `None`: they are invalid. This
/// is reported.
pub fn algorithms(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Option<Vec<&'static str>> {
    let line = element.line;
    if element.child("Algorithms").is_some()
        || element.text_of("Type").is_some_and(|kind| kind != "Signed")
    {
        compiler.problems.error(format!(
            "line {line}: encrypted tokens (<Algorithms>) do not work here"
        ));
        return None;
    }
    let mut names = Vec::new();
    for name in list(element.text_of("Algorithm").unwrap_or_default()) {
        let Some(known) = WITH_SECRET
            .into_iter()
            .chain(WITH_PAIR)
            .find(|known| *known == name)
        else {
            let text = format!("line {line}: the algorithm {name} does not work here");
            compiler.problems.named("InvalidValueForElement", text);
            return None;
        };
        names.push(known);
    }
    let Some(has_secret) = names.first().map(|name| WITH_SECRET.contains(name)) else {
        compiler.problems.named(
            "MissingConfigurationElement",
            format!("line {line}: it needs an <Algorithm>"),
        );
        return None;
    };
    if names
        .iter()
        .any(|name| WITH_SECRET.contains(name) != has_secret)
    {
        let text = format!("line {line}: algorithms with a secret cannot be mixed with others");
        compiler.problems.named("InvalidFamiliesForAlgorithm", text);
        return None;
    }
    Some(names)
}

/// The element with the key: `<SecretKey>`, or `of_pair` for an algorithm without a secret. `None`:
/// this is reported.
pub fn key_element<'a>(
    element: &'a XmlElement,
    algorithm: &str,
    of_pair: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Option<&'a XmlElement> {
    let name = if WITH_SECRET.contains(&algorithm) {
        "SecretKey"
    } else {
        of_pair
    };
    let found = element.child(name);
    if found.is_none() {
        let text = format!("line {}: {algorithm} needs a <{name}>", element.line);
        compiler.problems.named("MissingConfigurationElement", text);
    }
    found
}

/// A `<SecretKey>` or a `<PrivateKey>`.
#[derive(Debug, Clone)]
pub struct JwtSecret {
    variable: VariableId,
    spelling: ByteSpelling,
}

impl JwtSecret {
    /// `None`: it is invalid. This is reported.
    pub fn parse(key: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let XmlElement { line, name, .. } = key;
        refuse_others(key, "Value Id Password", "", compiler);
        if key.child("Password").is_some() {
            compiler.problems.warn(format!(
                "line {line}: <Password> has no effect: the key may not be encrypted"
            ));
        }
        let Some(value) = key.child("Value") else {
            compiler.problems.named(
                "InvalidKeyConfiguration",
                format!("line {line}: <{name}> needs a <Value>"),
            );
            return None;
        };
        let spelling = ByteSpelling::of(key, ByteSpelling::Utf8, compiler);
        Some(Self {
            variable: secret_variable(value, compiler)?,
            spelling,
        })
    }

    pub fn read(&self, step: &JwtStep, state: &FlowState) -> Result<Vec<u8>, FlowFault> {
        let text = step.secret(self.variable, state)?;
        self.spelling
            .decode(&text)
            .ok_or_else(|| step.fault(JwtError::KeyParsingFailed))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClaimType {
    Text,
    Number,
    Boolean,
    Map,
}

/// A claim becomes a JSON tree, and a request may choose its text.
fn check_size(text: &str, state: &FlowState) -> Result<(), OverBudget> {
    state
        .budget
        .at_most(text.len() as u64, 256 << 10, "bytes in a claim")
}

impl ClaimType {
    /// `None`: the text is no value of this type.
    fn value(self, text: &str) -> Option<Value> {
        let parsed = || parse_json::<Value>(text.as_bytes()).ok();
        match self {
            Self::Text => Some(text.into()),
            Self::Number => parsed().filter(Value::is_number),
            Self::Boolean => text
                .trim()
                .to_ascii_lowercase()
                .parse()
                .ok()
                .map(Value::Bool),
            Self::Map => parsed().filter(Value::is_object),
        }
    }

    /// `text`: a JSON array, or values with commas between them.
    fn values(self, text: &str) -> Option<Value> {
        let array = |text: &str| {
            parse_json::<Value>(text.as_bytes())
                .ok()
                .filter(Value::is_array)
        };
        match self {
            Self::Map => array(text).or_else(|| array(&format!("[{text}]"))),
            Self::Text | Self::Number | Self::Boolean => array(text).or_else(|| {
                list(text)
                    .map(|item| self.value(item))
                    .collect::<Option<Value>>()
            }),
        }
    }
}

#[derive(Debug, Clone)]
struct GivenClaim {
    name: String,
    value: GivenText,
    /// The text of a map is a template.
    template: Option<MessageTemplate>,
    kind: ClaimType,
    is_array: bool,
}

/// `<AdditionalClaims>` or `<AdditionalHeaders>`.
#[derive(Debug, Clone, Default)]
pub struct GivenClaims {
    /// Has a JSON object with further claims.
    whole: Option<GivenText>,
    claims: Vec<GivenClaim>,
}

impl GivenClaims {
    /// `what`: `Claim` or `Header`.
    pub fn parse(policy: &XmlElement, what: &str, compiler: &mut BundleCompiler<'_>) -> Self {
        let Some(element) = policy.child(&format!("Additional{what}s")) else {
            return Self::default();
        };
        refuse_others(element, "", "Claim", compiler);
        let (reserved, wrong_name, wrong_type) = match what {
            "Claim" => (
                &REGISTERED[..],
                "InvalidNameForAdditionalClaim",
                "InvalidTypeForAdditionalClaim",
            ),
            _ => (
                &["alg"][..],
                "InvalidNameForAdditionalHeader",
                "InvalidTypeForAdditionalHeader",
            ),
        };
        let mut claims = Vec::new();
        for claim in element.all("Claim") {
            let (line, name) = (claim.line, claim.attribute("name").unwrap_or_default());
            if name.is_empty() {
                compiler.problems.named(
                    "MissingNameForAdditionalClaim",
                    format!("line {line}: it needs a name"),
                );
            } else if reserved.contains(&name) {
                compiler.problems.named(
                    wrong_name,
                    format!("line {line}: {name} has an element of its own"),
                );
            }
            if claim
                .attribute("array")
                .is_some_and(|given| !["true", "false"].contains(&given))
            {
                let text = format!("line {line}: array must be true or false");
                compiler
                    .problems
                    .named("InvalidValueOfArrayAttribute", text);
            }
            let kind = match &*claim
                .attribute("type")
                .unwrap_or("string")
                .to_ascii_lowercase()
            {
                "string" => ClaimType::Text,
                "number" => ClaimType::Number,
                "boolean" => ClaimType::Boolean,
                "map" => ClaimType::Map,
                other => {
                    compiler.problems.named(
                        wrong_type,
                        format!("line {line}: there is no type {other:?}"),
                    );
                    continue;
                }
            };
            let is_template = kind == ClaimType::Map && reference(claim).is_none();
            claims.push(GivenClaim {
                name: name.to_owned(),
                value: GivenText::parse(claim, compiler),
                template: is_template.then(|| compiler.template(claim.trimmed())),
                kind,
                is_array: claim.flag("array", false),
            });
        }
        Self {
            whole: reference(element).map(|_| GivenText::parse(element, compiler)),
            claims,
        }
    }

    pub fn read(&self, step: &JwtStep, state: &FlowState) -> Result<TokenFields, FlowFault> {
        let mut fields = TokenFields::new();
        if let Some(whole) = &self.whole {
            let text = step.read(whole, state)?;
            check_size(&text, state)?;
            fields =
                parse_json(text.as_bytes()).map_err(|_| step.fault(JwtError::InvalidJsonFormat))?;
        }
        for GivenClaim {
            name,
            value,
            template,
            kind,
            is_array,
        } in &self.claims
        {
            let text = match template {
                Some(template) => step.resolved(template.render(state, step.ignores_unresolved))?,
                None => step.read(value, state)?,
            };
            check_size(&text, state)?;
            let value = if *is_array {
                kind.values(&text)
            } else {
                kind.value(&text)
            };
            let value = value.or_else(|| text.is_empty().then_some(Value::Null));
            fields.insert(name.clone(), value.ok_or_else(|| step.invalid(name))?);
        }
        Ok(fields)
    }
}

/// The items of a list with commas.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Reads a time such as `90s` or `2h`. A number alone means milliseconds.
pub fn milliseconds(text: &str) -> Option<i64> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit: i64 = match unit {
        "" | "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        "w" => 604_800_000,
        _ => return None,
    };
    number.trim().parse::<i64>().ok()?.checked_mul(unit)
}

/// A child with a time. A text that is no time is reported.
pub fn given_duration(
    element: &XmlElement,
    name: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Option<GivenText> {
    if let Some(text) = element
        .text_of(name)
        .filter(|text| milliseconds(text).is_none())
    {
        compiler.problems.named(
            "InvalidTimeFormat",
            format!("line {}: <{name}> cannot be {text:?}", element.line),
        );
    }
    super::elements::given(element, name, compiler)
}
