//! The names of apps in certificates: `spiffe://<trust domain>/ns/<namespace>/<app id>`, as in
//! Dapr.
//!
//! Characters that are not allowed there are percent-encoded. So every app id has a name, and no
//! two have the same.
//!
//! Source: "The SPIFFE Identity and Verifiable Identity Document", section 2. The escapes are an
//! addition: SPIFFE allows none.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const SCHEME: &str = "spiffe://";
const NAMESPACE: &str = "ns";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// The maximum length of a name. Longer ones are ignored.
const MAX_URI_LEN: usize = 2_048;

/// The name of an app, its namespace and its trust domain.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SpiffeId {
    /// `spec.accessControl.trustDomain` of the node's Configuration. Like the other parts, it is
    /// not escaped and not empty.
    pub trust_domain: String,
    /// The namespace in which the app runs.
    pub namespace: String,
    /// The value of `--app-id`.
    pub app_id: String,
}

impl SpiffeId {
    /// Parses a SPIFFE URI. Returns `None` if it does not name an app.
    pub fn parse(uri: &str) -> Option<Self> {
        if uri.len() > MAX_URI_LEN {
            return None;
        }

        let mut parts = uri.strip_prefix(SCHEME)?.split('/');
        let mut next_part = || {
            percent_decode_str(parts.next()?)
                .decode_utf8()
                .ok()
                .filter(|part| !part.is_empty())
        };

        let trust_domain = next_part()?;
        let marker = next_part()?;
        let namespace = next_part()?;
        let app_id = next_part()?;

        let id = Self {
            trust_domain: trust_domain.into_owned(),
            namespace: namespace.into_owned(),
            app_id: app_id.into_owned(),
        };
        (marker == NAMESPACE && parts.next().is_none()).then_some(id)
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = |text| utf8_percent_encode(text, ESCAPED);
        let domain = escaped(&self.trust_domain);
        let namespace = escaped(&self.namespace);
        let app = escaped(&self.app_id);
        write!(f, "{SCHEME}{domain}/{NAMESPACE}/{namespace}/{app}")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(trust_domain: &str, namespace: &str, app_id: &str) -> SpiffeId {
        let [trust_domain, namespace, app_id] =
            [trust_domain, namespace, app_id].map(str::to_owned);
        SpiffeId {
            trust_domain,
            namespace,
            app_id,
        }
    }

    #[test]
    fn an_app_has_the_same_name_as_in_dapr() {
        let shop = id("public", "default", "shop");
        assert_eq!(shop.to_string(), "spiffe://public/ns/default/shop");
        assert_eq!(
            SpiffeId::parse("spiffe://public/ns/default/shop"),
            Some(shop)
        );
    }

    #[test]
    fn a_uri_that_names_no_app_is_rejected() {
        for other in [
            "",
            "https://public/ns/default/shop",
            "spiffe://public",
            "spiffe://public/ns/default",
            "spiffe://public/ns/default/",
            "spiffe://public/sa/default/shop",
            "spiffe://public/ns/default/shop/more",
            "spiffe:///ns/default/shop",
            "spiffe://public/ns/default/%ff",
        ] {
            assert_eq!(SpiffeId::parse(other), None, "{other}");
        }
        assert_eq!(
            SpiffeId::parse(&format!("spiffe://a/ns/b/{}", "c".repeat(MAX_URI_LEN))),
            None
        );
    }

    proptest! {
        #[test]
        fn any_name_is_decoded_as_it_was_encoded(domain in ".{1,20}", namespace in ".{1,20}", app in ".{1,20}") {
            let id = id(&domain, &namespace, &app);
            let uri = id.to_string();
            prop_assert!(uri.is_ascii());
            prop_assert_eq!(SpiffeId::parse(&uri), Some(id));
        }
    }
}
