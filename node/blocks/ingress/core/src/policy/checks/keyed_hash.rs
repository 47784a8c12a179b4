//! `HMAC`: computes the keyed hash of a text (RFC 2104), and compares it with an expected one.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use http::StatusCode;

use super::elements::{ByteSpelling, reference, refuse_others, secret_variable};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::policy::GivenText;
use crate::template::{HashKind, MessageTemplate, UnresolvedVariable, hash_named};
use crate::variable::part::MessagePart;
use crate::variable::{FlowState, VariableId};

const ELEMENTS: &str =
    "Algorithm SecretKey Message Output VerificationValue IgnoreUnresolvedVariables";

#[derive(Debug, Clone)]
pub struct HmacPolicy {
    hash: HashKind,
    key: (VariableId, ByteSpelling),
    message: MessageTemplate,
    /// Has a template that replaces `message`.
    template_variable: Option<VariableId>,
    expected: Option<(GivenText, ByteSpelling)>,
    output: (VariableId, ByteSpelling),
    ignores_unresolved: bool,
    /// `hmac.<policy>.message` and `.outputencoding`
    shown: [VariableId; 2],
}

impl HmacPolicy {
    /// `None`: the policy is invalid. This is reported.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let line = element.line;
        refuse_others(element, ELEMENTS, "", compiler);
        let parts = (
            element.text_of("Algorithm"),
            element.child("SecretKey"),
            element.child("Message"),
        );
        let (Some(algorithm), Some(key), Some(message)) = parts else {
            let text =
                format!("line {line}: it needs an <Algorithm>, a <SecretKey> and a <Message>");
            compiler.problems.named("MissingConfigurationElement", text);
            return None;
        };
        let Some(hash) = hash_named(&algorithm.replace('-', "")) else {
            compiler.problems.named(
                "InvalidValueForElement",
                format!("line {line}: there is no hash {algorithm:?}"),
            );
            return None;
        };
        // A client writes the parts of a message, so they are never read as templates. White space
        // counts.
        let (template, template_variable) = match reference(message) {
            Some(name) if MessagePart::split(name).is_some() => {
                (compiler.template(&format!("{{{name}}}")), None)
            }
            Some(name) => {
                compiler.expect_any_template();
                (
                    compiler.template(&message.text),
                    Some(compiler.variable(name)),
                )
            }
            None => (compiler.template(&message.text), None),
        };
        let expected = element.child("VerificationValue").map(|value| {
            (
                GivenText::parse(value, compiler),
                ByteSpelling::of(value, ByteSpelling::Base64, compiler),
            )
        });
        let output = match element.text_of("Output") {
            Some(name) => compiler.output(name),
            None => compiler.own_variable("hmac", "output"),
        };
        let spelling = element
            .child("Output")
            .map(|given| ByteSpelling::of(given, ByteSpelling::Base64, compiler));
        Some(Self {
            hash,
            key: (
                secret_variable(key, compiler)?,
                ByteSpelling::of(key, ByteSpelling::Utf8, compiler),
            ),
            message: template,
            template_variable,
            expected,
            output: (output, spelling.unwrap_or(ByteSpelling::Base64)),
            ignores_unresolved: element.flag_of("IgnoreUnresolvedVariables", false),
            shown: ["message", "outputencoding"].map(|name| compiler.own_variable("hmac", name)),
        })
    }

    pub fn run(&self, step: &str, state: &mut FlowState) -> Result<(), FlowFault> {
        let fault = |code: &str, text: &str| {
            FlowFault::new(
                StatusCode::UNAUTHORIZED,
                format!("steps.hmac.{code}"),
                format!("{text}: policy({step})"),
            )
        };
        let unresolved =
            |error: UnresolvedVariable| fault("UnresolvedVariable", &error.to_string());
        let secret = state
            .text(self.key.0)
            .ok_or_else(|| unresolved(unset(self.key.0, state)))?;
        state.hide(&secret);
        let key = self
            .key
            .1
            .decode(&secret)
            .ok_or_else(|| fault("HmacCalculationFailed", "Invalid secret key"))?;
        if key.is_empty() {
            return Err(fault("EmptySecretKey", "The secret key is empty"));
        }
        let message = self.render(state).map_err(unresolved)?;
        let made = self.hash.sign(&key, message.as_bytes());
        let made = made.ok_or_else(|| fault("HmacCalculationFailed", "Invalid secret key"))?;
        state.set(self.shown[0], message);
        if let Some((expected, spelling)) = &self.expected {
            let expected = expected.resolve(state).map_err(unresolved)?;
            if expected.is_empty() {
                return Err(fault(
                    "EmptyVerificationValue",
                    "The verification value is empty",
                ));
            }
            // Both are hashed again, so the time of the comparison says nothing about the right
            // value.
            let given = spelling
                .decode(&expected)
                .and_then(|bytes| self.hash.sign(&key, &bytes));
            if given != self.hash.sign(&key, &made) {
                return Err(fault("HmacVerificationFailed", "HMAC verification failed"));
            }
        }
        let (encoding, text) = match self.output.1 {
            ByteSpelling::Hex => ("base16", hex::encode(&made)),
            ByteSpelling::Base64Url => ("base64url", BASE64_URL_SAFE_NO_PAD.encode(made)),
            ByteSpelling::Base64 | ByteSpelling::Utf8 => ("base64", BASE64_STANDARD.encode(made)),
        };
        state.set(self.shown[1], encoding);
        state.set(self.output.0, text);
        Ok(())
    }

    fn render(&self, state: &FlowState) -> Result<String, UnresolvedVariable> {
        match self
            .template_variable
            .map(|variable| state.text(variable).ok_or_else(|| unset(variable, state)))
        {
            Some(Ok(text)) => {
                MessageTemplate::parse_late(&text, state).render(state, self.ignores_unresolved)
            }
            Some(Err(error)) if self.message.as_plain() == Some("") && !self.ignores_unresolved => {
                Err(error)
            }
            Some(Err(_)) | None => self.message.render(state, self.ignores_unresolved),
        }
    }
}

fn unset(variable: VariableId, state: &FlowState) -> UnresolvedVariable {
    UnresolvedVariable(state.names().name(variable).to_owned())
}
