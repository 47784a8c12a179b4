//! The URL that a bundle gives for a server. It may have variables, so a client may be able to
//! choose the host. A rendered URL is therefore marked as trusted only if no variable has changed
//! its destination.

use super::TargetUrl;
use super::url::InvalidTarget;
use crate::outside::TlsChoice;
use crate::template::{MessageTemplate, UnresolvedVariable};
use crate::variable::FlowState;

#[derive(Debug, Clone)]
pub struct UrlTemplate {
    template: MessageTemplate,
    /// The text before the first variable, if it is a URL by itself.
    literal: Option<TargetUrl>,
    /// Whether the host ends before the first variable begins.
    has_fixed_host: bool,
}

/// An error while rendering the URL of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UrlError {
    Unresolved(UnresolvedVariable),
    Invalid(InvalidTarget),
}

impl UrlTemplate {
    pub fn new(template: MessageTemplate) -> Self {
        let text = template.first_text();
        let has_fixed_host = match text.split_once("://") {
            // In `callboard://KIND/NAME/`, both the kind and the name must be plain text.
            Some((scheme, rest)) if scheme.trim().eq_ignore_ascii_case("callboard") => {
                rest.matches('/').count() >= 2
            }
            Some((_, rest)) => rest.contains(['/', '?']),
            None => false,
        };

        let is_trusted = true;
        Self {
            literal: TargetUrl::parse(text, is_trusted, None).ok(),
            has_fixed_host,
            template,
        }
    }

    /// Renders the URL of one call. It is trusted if no variable has changed its destination.
    ///
    /// # Errors
    ///
    /// A variable has no value, or the text is not a URL.
    pub fn render(
        &self,
        state: &FlowState,
        ignores_unresolved: bool,
        tls: Option<&TlsChoice>,
    ) -> Result<TargetUrl, UrlError> {
        if self.template.as_plain().is_some()
            && tls.is_none()
            && let Some(url) = &self.literal
        {
            return Ok(url.clone());
        }

        let text = self
            .template
            .render_url(state, ignores_unresolved)
            .map_err(UrlError::Unresolved)?;
        let url = TargetUrl::parse(&text, false, tls).map_err(UrlError::Invalid)?;

        let is_literal =
            |literal: &TargetUrl| literal.destination.is_same_address(&url.destination);
        let is_trusted = self.has_fixed_host || self.literal.as_ref().is_some_and(is_literal);
        Ok(TargetUrl { is_trusted, ..url })
    }
}
