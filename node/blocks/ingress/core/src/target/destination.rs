//! What a ServiceCallout or a TargetEndpoint calls: a server, or another proxy of this node. Both
//! kinds of connection produce a `PreparedCall`, so a flow treats them alike.

use std::sync::LazyLock;

use callboard_util::parse::location::strip_segments;

use super::connection::{ConnectionProperties, MonitoredServers};
use super::exchange::{PrepareError, PreparedCall};
use super::{ConnectionAddress, HttpConnection, TargetUrl};
use crate::bundle::XmlElement;
use crate::bundle::unread::warn_of_properties;
use crate::compile::BundleCompiler;
use crate::message::HttpMessage;
use crate::outside::{ProxyChoice, ResponseUse};
use crate::template::{MessageTemplate, TemplateSyntax};
use crate::variable::FlowState;

/// A connection to an HTTP server or to a local proxy.
#[derive(Debug, Clone)]
pub enum TargetConnection {
    Http(Box<HttpConnection>),
    /// The endpoint of a proxy.
    Named {
        proxy: MessageTemplate,
        endpoint: MessageTemplate,
        /// A path in this endpoint, with or without its base path.
        path: Option<MessageTemplate>,
    },
    /// The proxy whose base path matches this path.
    ByPath(MessageTemplate),
}

impl TargetConnection {
    /// Parses the HTTP or local connection. Reports a problem and returns `None` if there is no
    /// valid one.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let step = compiler.policy_name.clone();
        if let Some(local) = element.child("LocalTargetConnection") {
            warn_of_properties(local, compiler.problems);
        }

        match (
            element.child("HTTPTargetConnection"),
            element.child("LocalTargetConnection"),
        ) {
            (Some(http), None) => {
                HttpConnection::parse(http, compiler).map(|http| Self::Http(Box::new(http)))
            }
            (None, Some(local)) => match (local.child_text("APIProxy"), local.child_text("Path")) {
                (Some(proxy), path) => Some(Self::Named {
                    proxy: compiler.template(proxy),
                    endpoint: compiler
                        .template(local.child_text("ProxyEndpoint").unwrap_or_default()),
                    path: path.map(|path| compiler.template_with(path, &TemplateSyntax::url())),
                }),
                (None, Some(path)) => Some(Self::ByPath(
                    compiler.template_with(path, &TemplateSyntax::url()),
                )),
                (None, None) => {
                    let text = format!(
                        "{step}: a LocalTargetConnection needs either an APIProxy or a Path"
                    );
                    compiler.problems.error(text);
                    None
                }
            },
            (Some(_), Some(_)) => {
                let text =
                    format!("{step} has both an HTTPTargetConnection and a LocalTargetConnection");
                compiler.problems.error(text);
                None
            }
            (None, None)
                if element
                    .child("ScriptTarget")
                    .or(element.child("HostedTarget"))
                    .is_some() =>
            {
                let text = "a ScriptTarget or HostedTarget does not run here; start it as an \
                            app, and name its URL";
                compiler.problems.error(format!("{step}: {text}"));
                None
            }
            (None, None) => {
                let text = format!("Connection information is missing in Step {step}");
                compiler
                    .problems
                    .error_with_code("ConnectionInfoMissing", text);
                None
            }
        }
    }

    /// Prepares a call that sends `message`.
    ///
    /// `url` is a URL that the flow has set in a variable. It replaces the URL of a server, or
    /// extends a local path.
    ///
    /// # Errors
    ///
    /// A variable has no value, or the text is not a URL.
    pub fn prepare(
        &self,
        message: HttpMessage,
        url: Option<String>,
        ignores_unresolved: bool,
        state: &FlowState,
    ) -> Result<PreparedCall<'_>, PrepareError> {
        let (choice, path) = match self {
            Self::Http(connection) => {
                return connection.prepare(message, url, ignores_unresolved, state);
            }
            Self::Named {
                proxy,
                endpoint,
                path,
            } => {
                let proxy = proxy.render(state, ignores_unresolved)?;
                let endpoint = endpoint.render(state, ignores_unresolved)?;
                match path {
                    None => (ProxyChoice::Named { proxy, endpoint }, String::new()),
                    Some(path) => (
                        ProxyChoice::Within { proxy, endpoint },
                        path.render_url(state, ignores_unresolved)?,
                    ),
                }
            }
            Self::ByPath(path) => {
                let path = path.render_url(state, ignores_unresolved)?;
                match url {
                    Some(url) => (ProxyChoice::ByPath, path_below(&path, &url)?),
                    None => (ProxyChoice::ByPath, path),
                }
            }
        };

        let response = ResponseUse::Whole(self.properties().response_bytes);
        Ok(PreparedCall::for_url(
            TargetUrl::for_proxy(choice, &path),
            message,
            response,
        ))
    }

    /// Returns the URL if it is known before a request is prepared. With a load balancer it is not.
    pub fn known_url(&self, state: &FlowState) -> Option<TargetUrl> {
        let Self::Http(connection) = self else {
            return None;
        };
        connection.configured_url(state)
    }

    pub fn properties(&self) -> &ConnectionProperties {
        static LOCAL_PROPERTIES: LazyLock<ConnectionProperties> =
            LazyLock::new(ConnectionProperties::default);
        match self {
            Self::Http(connection) => &connection.properties,
            Self::Named { .. } | Self::ByPath(_) => &LOCAL_PROPERTIES,
        }
    }

    /// Whether a call that has failed is sent to another server.
    pub fn may_retry(&self) -> bool {
        match self {
            Self::Http(connection) => match &connection.address {
                ConnectionAddress::Balanced { balancer, .. } => {
                    balancer.retries && balancer.servers.len() > 1
                }
                ConnectionAddress::Url(_) => false,
            },
            Self::Named { .. } | Self::ByPath(_) => false,
        }
    }

    /// The servers of its load balancer, if they are probed.
    pub fn monitored(&self) -> Option<MonitoredServers> {
        match self {
            Self::Http(connection) => connection.monitored(),
            Self::Named { .. } | Self::ByPath(_) => None,
        }
    }
}

/// Returns the path and query of `url`. A client may have chosen them, and the called proxy sees a
/// local caller. So they must stay below the path that the bundle names.
fn path_below(base: &str, url: &str) -> Result<String, PrepareError> {
    let is_trusted = false;
    let url = TargetUrl::parse(url, is_trusted, None)
        .map_err(|error| PrepareError::Invalid(error.reason().to_owned()))?;

    if strip_segments(&url.path, base.trim_end_matches('/')).is_some() {
        Ok(format!("{}?{}", url.path, url.query))
    } else {
        Err(PrepareError::Invalid(
            "the URL is not below the Path of the LocalTargetConnection".to_owned(),
        ))
    }
}
