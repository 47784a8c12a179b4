//! The `HMAC` policy: computes the keyed hash of a text (RFC 2104) and stores it in a flow
//! variable. If the policy has a `<VerificationValue>`, a hash that differs from it is a fault.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use http::StatusCode;

use super::elements::{ByteEncoding, reference, refuse_unknown_children, secret_variable};
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::policy::TextOrRef;
use crate::template::{HashKind, MessageTemplate, UnresolvedVariable, parse_hash_kind};
use crate::variable::part::MessagePart;
use crate::variable::{FlowState, VariableId};

const ELEMENTS: &str =
    "Algorithm SecretKey Message Output VerificationValue IgnoreUnresolvedVariables";

#[derive(Debug, Clone)]
pub struct HmacPolicy {
    hash: HashKind,
    key_variable: VariableId,
    key_encoding: ByteEncoding,
    message: MessageTemplate,
    /// A variable that holds a template that replaces `message`.
    template_variable: Option<VariableId>,
    expected: Option<(TextOrRef, ByteEncoding)>,
    output_variable: VariableId,
    output_encoding: ByteEncoding,
    ignores_unresolved: bool,
    /// The variable `hmac.<policy>.message`.
    message_variable: VariableId,
    /// The variable `hmac.<policy>.outputencoding`.
    encoding_variable: VariableId,
}

impl HmacPolicy {
    /// Compiles the policy. Reports the problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let line = element.line;
        refuse_unknown_children(element, ELEMENTS, "", compiler);
        let parts = (
            element.child_text("Algorithm"),
            element.child("SecretKey"),
            element.child("Message"),
        );
        let (Some(algorithm), Some(key), Some(message)) = parts else {
            let text =
                format!("line {line}: it needs an <Algorithm>, a <SecretKey> and a <Message>");
            compiler
                .problems
                .error_with_code("MissingConfigurationElement", text);
            return None;
        };
        let Some(hash) = parse_hash_kind(&algorithm.replace('-', "")) else {
            compiler.problems.error_with_code(
                "InvalidValueForElement",
                format!("line {line}: there is no hash {algorithm:?}"),
            );
            return None;
        };

        // The value of a `ref` is normally a template itself. But a client controls the parts of an
        // HTTP message, so such a part is hashed as it is. The element's text is not trimmed,
        // because its white space is hashed too.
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
                TextOrRef::parse(value, compiler),
                ByteEncoding::from_attribute(value, ByteEncoding::Base64, compiler),
            )
        });
        let output = match element.child_text("Output") {
            Some(name) => compiler.output(name),
            None => compiler.policy_variable("hmac", "output"),
        };
        let output_encoding = element
            .child("Output")
            .map(|child| ByteEncoding::from_attribute(child, ByteEncoding::Base64, compiler));

        Some(Self {
            hash,
            key_variable: secret_variable(key, compiler)?,
            key_encoding: ByteEncoding::from_attribute(key, ByteEncoding::Utf8, compiler),
            message: template,
            template_variable,
            expected,
            output_variable: output,
            output_encoding: output_encoding.unwrap_or(ByteEncoding::Base64),
            ignores_unresolved: element.child_flag("IgnoreUnresolvedVariables", false),
            message_variable: compiler.policy_variable("hmac", "message"),
            encoding_variable: compiler.policy_variable("hmac", "outputencoding"),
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
            .text(self.key_variable)
            .ok_or_else(|| unresolved(unresolved_variable(self.key_variable, state)))?;
        state.mask_in_trace(&secret);
        let key = self
            .key_encoding
            .decode(&secret)
            .ok_or_else(|| fault("HmacCalculationFailed", "Invalid secret key"))?;
        if key.is_empty() {
            return Err(fault("EmptySecretKey", "The secret key is empty"));
        }

        let message = self.render_message(state).map_err(unresolved)?;
        let mac = self.hash.sign(&key, message.as_bytes());
        let mac = mac.ok_or_else(|| fault("HmacCalculationFailed", "Invalid secret key"))?;
        state.set(self.message_variable, message);

        if let Some((expected, expected_encoding)) = &self.expected {
            let expected = expected.resolve(state).map_err(unresolved)?;
            if expected.is_empty() {
                return Err(fault(
                    "EmptyVerificationValue",
                    "The verification value is empty",
                ));
            }
            // Both values are hashed again, so that the timing of the comparison reveals nothing
            // about the correct value.
            let expected_hash = expected_encoding
                .decode(&expected)
                .and_then(|bytes| self.hash.sign(&key, &bytes));
            if expected_hash != self.hash.sign(&key, &mac) {
                return Err(fault("HmacVerificationFailed", "HMAC verification failed"));
            }
        }

        let (encoding, text) = match self.output_encoding {
            ByteEncoding::Hex => ("base16", hex::encode(&mac)),
            ByteEncoding::Base64Url => ("base64url", BASE64_URL_SAFE_NO_PAD.encode(mac)),
            ByteEncoding::Base64 | ByteEncoding::Utf8 => ("base64", BASE64_STANDARD.encode(mac)),
        };
        state.set(self.encoding_variable, encoding);
        state.set(self.output_variable, text);
        Ok(())
    }

    /// Renders the text to hash. If `template_variable` is unset, `message` is the fallback.
    fn render_message(&self, state: &FlowState) -> Result<String, UnresolvedVariable> {
        if let Some(variable) = self.template_variable {
            if let Some(text) = state.text(variable) {
                return MessageTemplate::parse_at_runtime(&text, state)
                    .render(state, self.ignores_unresolved);
            }

            let has_fallback = self.message.as_plain() != Some("");
            if !has_fallback && !self.ignores_unresolved {
                return Err(unresolved_variable(variable, state));
            }
        }
        self.message.render(state, self.ignores_unresolved)
    }
}

fn unresolved_variable(variable: VariableId, state: &FlowState) -> UnresolvedVariable {
    UnresolvedVariable(state.names().name(variable).to_owned())
}
