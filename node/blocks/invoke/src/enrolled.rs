//! Checks the calls from and to *enrolled gateways*: nodes without the cluster's keys, which may
//! belong to an attacker.
//!
//! A node trusts a full member to have filtered the headers of a call, named its caller and
//! normalised its path. For an enrolled gateway, the receiver does all that again. In the other
//! direction, a gateway gets only the calls that were meant for its node and its app.

use std::io;
use std::sync::Arc;

use callboard_app::caller::{CALLER_APP_ID, CALLER_NAMESPACE, INGRESS_APP};
use callboard_app::header_filter::filter_request;
use callboard_app::method::{InvokedMethod, RequestedMethod};
use callboard_http::client::http2::{CertificateCheck, CertificateWatch};
use callboard_http::client::net::DialError;
use callboard_http::internal_headers::{
    CALLBACK_ALLOWED, FAIL_FAST, METHOD, PROXIED, QUERY, TYPE_URL,
};
use callboard_network::mtls::SecuredLinks;
use callboard_types::{GatewayIdentity, GatewayRole, NodeId};
use http::header::{HeaderName, HeaderValue};
use http::{HeaderMap, Request};

use super::headers::{CLUSTER, value_or_empty};

/// The prefix of the headers that only nodes may set.
const INTERNAL_PREFIX: &str = "callboard-";

/// Why the call of an enrolled gateway is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// Apps and access lists would take the caller for an ingress.
    #[error("an enrolled sidecar cannot call as the app {INGRESS_APP}")]
    ReservedAppId,
    /// The app could read the method in another way than the access list does.
    #[error("the method of the call is not normalised")]
    UnnormalisedMethod,
}

/// Removes the headers that the gateway may not send, and names the caller as its certificate does.
pub(crate) fn restrict_headers(headers: &mut HeaderMap, gateway: &GatewayIdentity) {
    let (caller, role_header) = match gateway.role {
        GatewayRole::Sidecar => (gateway.app_id.as_str(), None),
        GatewayRole::Ingress => (INGRESS_APP, Some(CALLBACK_ALLOWED)),
    };
    let allowed = [CLUSTER, METHOD, QUERY, TYPE_URL, PROXIED, FAIL_FAST];
    let kept: Vec<(HeaderName, HeaderValue)> = allowed
        .into_iter()
        .chain(role_header)
        .filter_map(|name| headers.get(&name).cloned().map(|value| (name, value)))
        .collect();

    if headers.contains_key(PROXIED) {
        remove_internal_headers(headers);
    } else {
        filter_request(headers);
    }
    headers.extend(kept);

    headers.insert(CALLER_APP_ID, value_or_empty(caller));
    headers.insert(CALLER_NAMESPACE, value_or_empty(&gateway.namespace));
}

/// Filters the metadata of a proxied gRPC call, which otherwise passes unchanged.
fn remove_internal_headers(headers: &mut HeaderMap) {
    let is_internal = |name: &&HeaderName| name.as_str().starts_with(INTERNAL_PREFIX);
    let internal: Vec<HeaderName> = headers.keys().filter(is_internal).cloned().collect();
    for name in internal {
        headers.remove(name);
    }
}

/// Checks that an honest gateway could have sent this call. Its URI must be the one for the app.
pub(crate) fn check_call<B>(request: &Request<B>, gateway: &GatewayIdentity) -> Result<(), Error> {
    if !gateway.is_ingress() && gateway.app_id == INGRESS_APP {
        return Err(Error::ReservedAppId);
    }

    // A proxied call has the path that its client has chosen.
    let is_proxied = request.headers().contains_key(PROXIED);
    if request.uri().authority().is_none() && (is_proxied || has_normal_method(request)) {
        Ok(())
    } else {
        Err(Error::UnnormalisedMethod)
    }
}

/// Whether the path, and the method's name if the call has one, are what [`InvokedMethod::parse`]
/// returns.
fn has_normal_method<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    let name = request.headers().get(METHOD).map(HeaderValue::as_bytes);
    let requested = match name.map(std::str::from_utf8) {
        Some(Ok(name)) => RequestedMethod::Name(name),
        Some(Err(_)) => return false,
        None => RequestedMethod::Path(path),
    };

    InvokedMethod::parse(requested)
        .is_ok_and(|method| method.path == path && method.name.as_deref() == name)
}

/// The node and the app for which the calls on a connection are meant.
#[derive(Debug, Clone)]
pub(crate) struct IntendedCallee {
    node: NodeId,
    namespace: String,
    app_id: String,
}

impl IntendedCallee {
    pub fn new(node: NodeId, namespace: &str, app_id: &str) -> Self {
        Self {
            node,
            namespace: namespace.to_owned(),
            app_id: app_id.to_owned(),
        }
    }

    pub fn is_app(&self, namespace: &str, app_id: &str) -> bool {
        self.namespace == namespace && self.app_id == app_id
    }

    /// Returns the check for new connections. It refuses any other enrolled gateway, which may have
    /// got the callee's IP address, and ends a connection with its gateway's certificate.
    pub fn certificate_check(&self, secured: &SecuredLinks) -> CertificateCheck {
        let callee = self.clone();
        let secured = secured.clone();

        Box::new(move |chain| {
            let Some((node, gateway)) = secured.certified_gateway(chain) else {
                return Ok(None);
            };
            if !callee.is_gateway(node, &gateway) {
                let reason = "another gateway has the address of the node";
                return Err(DialError::Tls(io::Error::other(reason)));
            }

            let watched = Arc::new((secured.clone(), chain.to_vec()));
            let for_expiry = watched.clone();
            Ok(Some(CertificateWatch {
                expired: Box::pin(async move {
                    let (secured, chain) = &*for_expiry;
                    secured.until_expired(chain).await;
                }),
                revoked: Box::pin(async move {
                    let (secured, chain) = &*watched;
                    secured.until_distrusted(chain).await;
                }),
            }))
        })
    }

    fn is_gateway(&self, node: NodeId, gateway: &GatewayIdentity) -> bool {
        node == self.node && gateway.is_app(&self.namespace, &self.app_id)
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::ProofId;

    use super::*;

    fn gateway(role: GatewayRole, app_id: &str) -> GatewayIdentity {
        GatewayIdentity {
            role,
            namespace: "dev".to_owned(),
            app_id: app_id.to_owned(),
            proof: ProofId(1),
        }
    }

    /// Returns the headers that remain of `sent`, sorted.
    fn restricted(role: GatewayRole, sent: &[(&'static str, &'static str)]) -> Vec<String> {
        let mut headers = HeaderMap::new();
        for (name, value) in sent {
            headers.append(*name, HeaderValue::from_static(value));
        }
        restrict_headers(&mut headers, &gateway(role, "blog"));

        let line = |(name, value): (&HeaderName, &HeaderValue)| {
            format!("{name}: {}", value.to_str().expect("text"))
        };
        let mut lines: Vec<String> = headers.iter().map(line).collect();
        lines.sort();
        lines
    }

    #[test]
    fn a_gateway_calls_as_what_its_certificate_says() {
        let sent = [
            ("dapr-caller-app-id", "ingress"),
            ("dapr-caller-app-id", "bank"),
            ("dapr-caller-namespace", "prod"),
            ("callboard-opened", "1"),
            ("callboard-job-occurrence", "1"),
            ("callboard-at-once", "1"),
            ("host", "admin"),
            ("x-own", "1"),
        ];

        let of_sidecar = [
            "callboard-at-once: 1",
            "dapr-caller-app-id: blog",
            "dapr-caller-namespace: dev",
            "x-own: 1",
        ];
        assert_eq!(restricted(GatewayRole::Sidecar, &sent), of_sidecar);

        let of_ingress = [
            "callboard-at-once: 1",
            "callboard-opened: 1",
            "dapr-caller-app-id: ingress",
            "dapr-caller-namespace: dev",
            "x-own: 1",
        ];
        assert_eq!(restricted(GatewayRole::Ingress, &sent), of_ingress);
    }

    #[test]
    fn a_proxied_call_keeps_its_metadata_but_no_header_of_the_ingress() {
        let sent = [
            ("callboard-proxied", "1"),
            ("callboard-opened", "1"),
            ("grpc-timeout", "1S"),
            ("key-bin", "AA"),
        ];
        let expected = [
            "callboard-proxied: 1",
            "dapr-caller-app-id: blog",
            "dapr-caller-namespace: dev",
            "grpc-timeout: 1S",
            "key-bin: AA",
        ];
        assert_eq!(restricted(GatewayRole::Sidecar, &sent), expected);
    }

    #[test]
    fn a_call_needs_a_normal_method_and_a_sidecar_that_is_not_named_ingress() {
        let check = |app_id, path: &str, name: Option<&[u8]>| {
            let mut request = Request::get(path).body(()).expect("a request");
            callboard_http::internal_headers::add(&mut request, name);
            check_call(&request, &gateway(GatewayRole::Sidecar, app_id))
        };

        for text in [
            "",
            "a/b/",
            "a//b",
            "/x/../a%20b",
            "a/.",
            "a%2Fb",
            "caf%C3%A9/ü",
        ] {
            let ascii_path = text.replace('ü', "u");
            for requested in [
                RequestedMethod::Path(&ascii_path),
                RequestedMethod::Name(text),
            ] {
                let method = InvokedMethod::parse(requested).expect("a method");
                let verdict = check("blog", &method.path, method.name.as_deref());
                assert_eq!(verdict, Ok(()), "{requested:?}");
            }
        }

        for (path, name) in [
            ("/open/../admin", None),
            ("/open/%2e%2e/admin", None),
            ("http://other/open", None),
            ("/open", Some(b"admin".as_slice())),
            ("/admin", Some(b"open/../admin".as_slice())),
        ] {
            let verdict = check("blog", path, name);
            assert_eq!(verdict, Err(Error::UnnormalisedMethod), "{path}");
        }
        assert_eq!(check("ingress", "/open", None), Err(Error::ReservedAppId));
    }

    #[test]
    fn only_the_intended_gateway_gets_a_call() {
        let blog = gateway(GatewayRole::Sidecar, "blog");
        let is_intended = |node, namespace, app_id| {
            IntendedCallee::new(NodeId(node), namespace, app_id).is_gateway(NodeId(7), &blog)
        };

        assert!(is_intended(7, "dev", "blog"));
        assert!(!is_intended(8, "dev", "blog"));
        assert!(!is_intended(7, "prod", "blog"));
        assert!(!is_intended(7, "dev", "shop"));
    }
}
