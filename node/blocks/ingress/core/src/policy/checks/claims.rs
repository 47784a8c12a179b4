//! The settings that `GenerateJWT` and `VerifyJWT` share: algorithms, secret keys, claims and
//! times.

use callboard_jwt::{ASYMMETRIC_ALGORITHMS, SYMMETRIC_ALGORITHMS, TokenFields};
use callboard_util::work::{OverBudget, parse_json};
use http::StatusCode;
use serde_json::Value;

use super::elements::{ByteEncoding, reference, refuse_unknown_children, secret_variable};
use super::jwt_error::JwtError;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::policy::TextOrRef;
use crate::template::{MessageTemplate, UnresolvedVariable};
use crate::variable::{FlowState, VariableId};

/// The claims that have elements of their own.
const REGISTERED_CLAIMS: [&str; 8] = ["kid", "iss", "sub", "aud", "iat", "exp", "nbf", "jti"];

/// Reads the variables of one policy, and makes its faults.
#[derive(Debug, Clone)]
pub struct JwtStep {
    pub name: String,
    ignores_unresolved: bool,
}

impl JwtStep {
    pub fn parse(element: &XmlElement, compiler: &BundleCompiler<'_>) -> Self {
        Self {
            name: compiler.policy_name.clone(),
            ignores_unresolved: element.child_flag("IgnoreUnresolvedVariables", false),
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
    pub fn invalid_claim(&self, claim: &str) -> FlowFault {
        let fault = self.fault(JwtError::InvalidClaim);
        FlowFault {
            text: format!("{} claim({claim})", fault.text),
            ..fault
        }
    }

    pub fn read(&self, setting: &TextOrRef, state: &FlowState) -> Result<String, FlowFault> {
        self.handle_unresolved(setting.resolve(state))
    }

    /// Reads a variable, and hides its value in the trace.
    pub fn secret(&self, variable: VariableId, state: &FlowState) -> Result<String, FlowFault> {
        let unresolved = || UnresolvedVariable(state.names().name(variable).to_owned());
        self.handle_unresolved(state.text(variable).ok_or_else(unresolved))
            .inspect(|secret| state.mask_in_trace(secret))
    }

    /// Reads a duration such as `30s`, in milliseconds.
    pub fn duration(&self, setting: &TextOrRef, state: &FlowState) -> Result<i64, FlowFault> {
        parse_millis(&self.read(setting, state)?)
            .ok_or_else(|| self.fault(JwtError::InvalidConfiguration))
    }

    /// Turns an unresolved variable into a fault, or into an empty text if the policy ignores it.
    fn handle_unresolved(
        &self,
        value: Result<String, UnresolvedVariable>,
    ) -> Result<String, FlowFault> {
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

/// Parses the names in `<Algorithm>`. Either all of them use a shared secret, or none does. Reports
/// the problem and returns `None` if they are invalid.
pub fn parse_algorithms(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> Option<Vec<&'static str>> {
    let line = element.line;
    if element.child("Algorithms").is_some()
        || element
            .child_text("Type")
            .is_some_and(|kind| kind != "Signed")
    {
        compiler.problems.error(format!(
            "line {line}: encrypted tokens (<Algorithms>) do not work here"
        ));
        return None;
    }

    let mut names = Vec::new();
    for name in split_list(element.child_text("Algorithm").unwrap_or_default()) {
        let Some(algorithm) = SYMMETRIC_ALGORITHMS
            .into_iter()
            .chain(ASYMMETRIC_ALGORITHMS)
            .find(|algorithm| *algorithm == name)
        else {
            let text = format!("line {line}: the algorithm {name} does not work here");
            compiler
                .problems
                .error_with_code("InvalidValueForElement", text);
            return None;
        };
        names.push(algorithm);
    }

    let Some(has_secret) = names
        .first()
        .map(|name| SYMMETRIC_ALGORITHMS.contains(name))
    else {
        compiler.problems.error_with_code(
            "MissingConfigurationElement",
            format!("line {line}: it needs an <Algorithm>"),
        );
        return None;
    };
    if names
        .iter()
        .any(|name| SYMMETRIC_ALGORITHMS.contains(name) != has_secret)
    {
        let text = format!("line {line}: algorithms with a secret cannot be mixed with others");
        compiler
            .problems
            .error_with_code("InvalidFamiliesForAlgorithm", text);
        return None;
    }

    Some(names)
}

/// Finds the element with the key: `<SecretKey>`, or `pair_element` for an algorithm without a
/// secret. Reports the problem and returns `None` if it is missing.
pub fn key_element<'a>(
    element: &'a XmlElement,
    algorithm: &str,
    pair_element: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Option<&'a XmlElement> {
    let name = if SYMMETRIC_ALGORITHMS.contains(&algorithm) {
        "SecretKey"
    } else {
        pair_element
    };

    let found = element.child(name);
    if found.is_none() {
        let text = format!("line {}: {algorithm} needs a <{name}>", element.line);
        compiler
            .problems
            .error_with_code("MissingConfigurationElement", text);
    }
    found
}

/// A `<SecretKey>` or a `<PrivateKey>`.
#[derive(Debug, Clone)]
pub struct JwtSecret {
    variable: VariableId,
    encoding: ByteEncoding,
}

impl JwtSecret {
    /// Parses a key element. Reports the problem and returns `None` if it is invalid.
    pub fn parse(key: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let XmlElement { line, name, .. } = key;
        refuse_unknown_children(key, "Value Id Password", "", compiler);
        if key.child("Password").is_some() {
            compiler.problems.warn(format!(
                "line {line}: <Password> has no effect: the key may not be encrypted"
            ));
        }

        let Some(value) = key.child("Value") else {
            compiler.problems.error_with_code(
                "InvalidKeyConfiguration",
                format!("line {line}: <{name}> needs a <Value>"),
            );
            return None;
        };

        let encoding = ByteEncoding::from_attribute(key, ByteEncoding::Utf8, compiler);
        Some(Self {
            variable: secret_variable(value, compiler)?,
            encoding,
        })
    }

    pub fn read(&self, step: &JwtStep, state: &FlowState) -> Result<Vec<u8>, FlowFault> {
        let text = step.secret(self.variable, state)?;
        self.encoding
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

/// Limits the size of a claim. It becomes a JSON tree, and a request may choose its text.
fn check_size(text: &str, state: &FlowState) -> Result<(), OverBudget> {
    state
        .budget
        .check_limit(text.len() as u64, 256 << 10, "bytes in a claim")
}

impl ClaimType {
    /// Parses `text` as a value of this type.
    fn parse_value(self, text: &str) -> Option<Value> {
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

    /// Parses a JSON array, or comma-separated values of this type.
    fn parse_array(self, text: &str) -> Option<Value> {
        let array = |text: &str| {
            parse_json::<Value>(text.as_bytes())
                .ok()
                .filter(Value::is_array)
        };
        match self {
            Self::Map => array(text).or_else(|| array(&format!("[{text}]"))),
            Self::Text | Self::Number | Self::Boolean => array(text).or_else(|| {
                split_list(text)
                    .map(|item| self.parse_value(item))
                    .collect::<Option<Value>>()
            }),
        }
    }
}

#[derive(Debug, Clone)]
struct AdditionalClaim {
    name: String,
    value: TextOrRef,
    /// The text of a map is a template.
    template: Option<MessageTemplate>,
    kind: ClaimType,
    is_array: bool,
}

/// `<AdditionalClaims>` or `<AdditionalHeaders>`.
#[derive(Debug, Clone, Default)]
pub struct AdditionalClaims {
    /// A reference to a JSON object with further claims.
    object: Option<TextOrRef>,
    claims: Vec<AdditionalClaim>,
}

impl AdditionalClaims {
    /// Parses the additional claims or headers of a policy. `item_kind` is `Claim` or `Header`.
    pub fn parse(policy: &XmlElement, item_kind: &str, compiler: &mut BundleCompiler<'_>) -> Self {
        let Some(element) = policy.child(&format!("Additional{item_kind}s")) else {
            return Self::default();
        };
        refuse_unknown_children(element, "", "Claim", compiler);
        let (reserved, invalid_name_code, invalid_type_code) = match item_kind {
            "Claim" => (
                &REGISTERED_CLAIMS[..],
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
        for claim in element.children_named("Claim") {
            let (line, name) = (claim.line, claim.attribute("name").unwrap_or_default());
            if name.is_empty() {
                compiler.problems.error_with_code(
                    "MissingNameForAdditionalClaim",
                    format!("line {line}: it needs a name"),
                );
            } else if reserved.contains(&name) {
                compiler.problems.error_with_code(
                    invalid_name_code,
                    format!("line {line}: {name} has an element of its own"),
                );
            }
            if claim
                .attribute("array")
                .is_some_and(|setting| !["true", "false"].contains(&setting))
            {
                let text = format!("line {line}: array must be true or false");
                compiler
                    .problems
                    .error_with_code("InvalidValueOfArrayAttribute", text);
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
                    compiler.problems.error_with_code(
                        invalid_type_code,
                        format!("line {line}: there is no type {other:?}"),
                    );
                    continue;
                }
            };

            let is_template = kind == ClaimType::Map && reference(claim).is_none();
            claims.push(AdditionalClaim {
                name: name.to_owned(),
                value: TextOrRef::parse(claim, compiler),
                template: is_template.then(|| compiler.template(claim.trimmed_text())),
                kind,
                is_array: claim.attribute_flag("array", false),
            });
        }

        Self {
            object: reference(element).map(|_| TextOrRef::parse(element, compiler)),
            claims,
        }
    }

    pub fn read(&self, step: &JwtStep, state: &FlowState) -> Result<TokenFields, FlowFault> {
        let mut fields = TokenFields::new();
        if let Some(object) = &self.object {
            let text = step.read(object, state)?;
            check_size(&text, state)?;
            fields =
                parse_json(text.as_bytes()).map_err(|_| step.fault(JwtError::InvalidJsonFormat))?;
        }

        for AdditionalClaim {
            name,
            value,
            template,
            kind,
            is_array,
        } in &self.claims
        {
            let text = match template {
                Some(template) => {
                    step.handle_unresolved(template.render(state, step.ignores_unresolved))?
                }
                None => step.read(value, state)?,
            };
            check_size(&text, state)?;

            let value = if *is_array {
                kind.parse_array(&text)
            } else {
                kind.parse_value(&text)
            };
            let value = match value {
                Some(value) => value,
                None if text.is_empty() => Value::Null,
                None => return Err(step.invalid_claim(name)),
            };
            fields.insert(name.clone(), value);
        }
        Ok(fields)
    }
}

/// Splits a comma-separated list into its non-empty, trimmed items.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Reads a time such as `90s` or `2h`. A number alone means milliseconds.
pub fn parse_millis(text: &str) -> Option<i64> {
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

/// Parses a child that holds a duration. A literal that is not a duration is reported.
pub fn duration_setting(
    element: &XmlElement,
    name: &str,
    compiler: &mut BundleCompiler<'_>,
) -> Option<TextOrRef> {
    if let Some(text) = element
        .child_text(name)
        .filter(|text| parse_millis(text).is_none())
    {
        compiler.problems.error_with_code(
            "InvalidTimeFormat",
            format!("line {}: <{name}> cannot be {text:?}", element.line),
        );
    }
    super::elements::optional_setting(element, name, compiler)
}
