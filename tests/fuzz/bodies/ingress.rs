//! Bundles of API proxies, and the texts in them.

use callboard_ingress_core::bundle::{BundleFiles, XmlElement};
use callboard_ingress_core::cache::{CacheEntryId, CacheRow};
use callboard_ingress_core::condition::{self, ConditionPrecedence};
use callboard_ingress_core::extract::xml;
use callboard_ingress_core::template::{MessageTemplate, TemplateSyntax};
use callboard_ingress_core::testing::{TestBundle, TestIngress};
use callboard_ingress_core::variable::VariableNames;

/// Any bytes as a zip file. A bundle that can be read is the same after it is packed again.
pub fn ingress_zip(data: &[u8]) {
    let Ok(bundle) = BundleFiles::from_zip(data) else {
        return;
    };
    let packed = bundle.to_zip().expect("a bundle fits into a zip");
    assert_eq!(
        BundleFiles::from_zip(&packed).expect("its own zip").files,
        bundle.files
    );
}

/// Any text as a policy. If the proxy can be deployed, each request gets a response.
pub fn ingress_policy(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (proxy, problems) = TestBundle::new(&[&text]).try_compile();
    assert_eq!(proxy.is_some(), problems.errors.is_empty());
    let Some(proxy) = proxy else { return };
    let headers = [
        ("content-type", "application/json"),
        ("x-a", "1, 2"),
        ("authorization", "Basic YTpi"),
    ];
    let ingress = TestIngress::default();
    for (target, body) in [
        ("/p/a/1?q=1&q=2", r#"{"a":[1,{"b":"x"}]}"#),
        ("/p", "<a b='1'><c>2</c></a>"),
    ] {
        let response = ingress.send(&proxy, "POST", target, &headers, Some(body));
        assert!(response.status.as_u16() >= 100);
    }
}

/// Any text as a template, a condition, a key and a row of the cache, an XML document, and a part
/// of an endpoint.
pub fn ingress_texts(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut names = VariableNames::default();
    for syntax in [TemplateSyntax::default(), TemplateSyntax::url()] {
        let (template, _) = MessageTemplate::parse(&text, &syntax, &mut names);
        if let Some(plain) = template.as_plain() {
            assert!(
                plain.len() <= text.len(),
                "a template without variables is its text"
            );
        }
    }
    for precedence in [ConditionPrecedence::OrFirst, ConditionPrecedence::Java] {
        // An error is a valid result, too.
        let _ = condition::parse(&text, precedence, &mut names);
    }
    let id = CacheEntryId::new("", "", &text);
    assert!(id != id.scope() && id.prefixes().last() == Some(id.0.as_str()));
    let _ = CacheRow::decode(data).map(|row| row.value.decode());
    let _ = XmlElement::parse_bundle_file(data);
    let _ = xml::parse(&text, &Default::default());
    let check = "<XMLThreatProtection name='X'><ValueLimits><Text>9</Text></ValueLimits></XMLThreatProtection>";
    let proxy = TestBundle::new(&[check]).compile();
    TestIngress::default().send(
        &proxy,
        "POST",
        "/p",
        &[("content-type", "text/xml")],
        Some(&text),
    );
    let _ = TestBundle::new(&[check]).with_endpoint(&text).try_compile();
}
