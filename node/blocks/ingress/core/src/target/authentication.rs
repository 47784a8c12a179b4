//! Authenticates outbound calls. With `<Authentication>`, a call carries a bearer token from the
//! environment file, or it is not made.
//!
//! Apigee generates a token for the scopes or the audience. Here the operator provides one for each
//! host. The token is added when the call leaves, so no variable has it.

use std::collections::BTreeMap;

use http::HeaderName;

use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::message::header_value;
use crate::outside::{CallDestination, CallError, OutboundCall};
use crate::secret::EnvironmentValue;
use crate::variable::{FlowState, VariableId};

/// The bearer tokens for a connection's calls, and the header that carries them.
#[derive(Debug, Clone)]
pub struct CallAuthentication {
    header: String,
    /// A variable that overrides the header name if it is set.
    header_variable: Option<VariableId>,
    /// The tokens by lowercase host name.
    tokens: BTreeMap<String, EnvironmentValue>,
}

impl CallAuthentication {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let configured = &compiler.environment.tokens;
        let tokens = configured
            .iter()
            .map(|(host, token)| (host.to_ascii_lowercase(), token.clone()))
            .collect();
        if configured.is_empty() {
            let line = element.line;
            compiler.problems.warn(format!(
                "line {line}: calls fail until the environment file has `tokens`"
            ));
        }

        let reference = element
            .child("HeaderName")
            .and_then(|name| name.attribute("ref"));
        Self {
            header: element
                .child_text("HeaderName")
                .unwrap_or("Authorization")
                .to_owned(),
            header_variable: reference.map(|name| compiler.variable(name)),
            tokens,
        }
    }

    /// The name of the header that gets the token.
    pub fn header(&self, state: &FlowState) -> String {
        self.header_variable
            .and_then(|variable| state.text(variable))
            .unwrap_or_else(|| self.header.clone())
    }

    /// Replaces the header, so that the server never takes the client's token for that of the
    /// proxy.
    ///
    /// # Errors
    ///
    /// There is no token for this call, or the name or the token is not valid in a header.
    pub fn set_token(&self, header: &str, call: &mut OutboundCall) -> Result<(), CallError> {
        let token = self.token_for(call).and_then(EnvironmentValue::text);
        let value = token.and_then(|token| header_value(&format!("Bearer {}", token.trim())).ok());
        let (Ok(name), Some(mut value)) = (HeaderName::from_bytes(header.as_bytes()), value) else {
            return Err(CallError::Refused(
                "the environment has no token for this call".to_owned(),
            ));
        };

        value.set_sensitive(true);
        call.message.headers.insert(name, value);
        Ok(())
    }

    /// Returns the token for the call's host, or else for its domain, or else for `*`.
    ///
    /// A client may have chosen the host of an untrusted call, so such a call needs TLS and never
    /// gets the `*` token.
    fn token_for(&self, call: &OutboundCall) -> Option<&EnvironmentValue> {
        let default_token = self.tokens.get("*").filter(|_| call.is_trusted);
        let CallDestination::Http { is_tls, host, .. } = &call.destination else {
            return default_token;
        };
        if !*is_tls && !call.is_trusted {
            return None;
        }

        let domain_token = || {
            host.match_indices('.')
                .find_map(|(dot, _)| self.tokens.get(&format!("*{}", &host[dot..])))
        };
        self.tokens
            .get(host)
            .or_else(domain_token)
            .or(default_token)
    }
}
