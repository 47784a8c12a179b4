//! Which bodies pass `XMLThreatProtection`.

use super::messages_test::outcome;
use crate::message::HttpMessage;
use crate::testing::{TestBundle, TestIngress};

const FAILED: &str = "500 ExecutionFailed";

fn bundle(elements: &str) -> TestBundle {
    TestBundle::new(&[&format!(
        "<XMLThreatProtection name='X'>{elements}</XMLThreatProtection>"
    )])
}

fn post(bundle: &TestBundle, content_type: &str, body: &str) -> HttpMessage {
    TestIngress::default().send(
        &bundle.compile(),
        "POST",
        "/p",
        &[("content-type", content_type)],
        Some(body),
    )
}

#[test]
fn each_limit_allows_its_number_and_no_more() {
    for (group, name, body, what) in [
        (
            "Name",
            "Element",
            "<long:äbc xmlns:long='u'/>",
            "Element name length",
        ),
        (
            "Name",
            "Attribute",
            "<a abc='' xmlns='u'/>",
            "Attribute name length",
        ),
        (
            "Name",
            "NamespacePrefix",
            "<a xmlns:abc='u'/>",
            "prefix length",
        ),
        (
            "Name",
            "ProcessingInstructionTarget",
            "<?abc?><a/>",
            "target length",
        ),
        (
            "Structure",
            "NodeDepth",
            "<a><b/><b><c/></b></a>",
            "Node depth",
        ),
        (
            "Structure",
            "AttributeCountPerElement",
            "<a b='' c='' d='' xmlns='u'/>",
            "Attribute count",
        ),
        (
            "Structure",
            "NamespaceCountPerElement",
            "<a xmlns='u' xmlns:b='u' xmlns:c='u'/>",
            "Namespace count",
        ),
        (
            "Structure",
            "ChildCount",
            "<a> <b><c/></b> <b/> x&amp;<![CDATA[y]]></a>",
            "Children count",
        ),
        (
            "Value",
            "Text",
            "<a>    <b>&lt;<!----><![CDATA[ü]]>x</b>y</a>",
            "Text length",
        ),
        (
            "Value",
            "Attribute",
            "<a b='&lt;üx'/>",
            "Attribute value length",
        ),
        ("Value", "NamespaceURI", "<a xmlns='abc'/>", "uri length"),
        ("Value", "Comment", "<a/><!--abc-->", "Comment length"),
        (
            "Value",
            "ProcessingInstructionData",
            "<a><?p abc?></a>",
            "data length",
        ),
    ] {
        let response = |limit: i32| {
            post(
                &bundle(&format!(
                    "<{group}Limits><{name}>{limit}</{name}></{group}Limits>"
                )),
                "text/xml",
                body,
            )
        };
        assert_eq!(
            [-1, 3, 2].map(|limit| outcome(&response(limit))),
            ["200", "200", FAILED],
            "{body}"
        );
        let text = response(2).text().unwrap();
        assert!(
            text.contains(&format!("{what} exceeded 2 at line 1(")),
            "{text}"
        );
    }
}

#[test]
fn a_kind_of_children_can_be_left_out_of_the_count() {
    let kinds = [
        ("Element", "<b/>"),
        ("Text", "x"),
        ("Comment", "<!---->"),
        ("ProcessingInstruction", "<?p?>"),
    ];
    for (free, _) in kinds {
        let limit = format!(
            "<StructureLimits><ChildCount include{free}='false'>0</ChildCount></StructureLimits>"
        );
        for (kind, child) in kinds {
            let response = post(&bundle(&limit), "text/xml", &format!("<a>{child}</a>"));
            assert_eq!(response.status.is_success(), kind == free, "{free} {kind}");
        }
    }
}

#[test]
fn xml_that_cannot_be_measured_fails() {
    for (content_type, body, expected) in [
        (
            "application/soap+xml; charset=\"UTF-8\"",
            "<?xml version='1.0' encoding='UTF-8'?><a/>",
            "200",
        ),
        (
            "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
            "PK",
            "200",
        ),
        ("text/xml", "", "200"),
        ("text/plain, Application/XML ;a=b", "<a>", FAILED),
        ("text/xml", "<a/><a/>", FAILED),
        ("text/xml", "<a/>x", FAILED),
        (
            "text/xml",
            "<!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>",
            FAILED,
        ),
        ("text/xml", "<\0a\0/\0>\0", FAILED),
        (
            "text/xml",
            "<?xml version='1.0' encoding='UTF-7'?><a>+ADw-b/+AD4-</a>",
            FAILED,
        ),
        ("text/xml; charset=utf-7", "<a/>", FAILED),
    ] {
        assert_eq!(
            outcome(&post(&bundle(""), content_type, body)),
            expected,
            "{content_type} {body}"
        );
    }
    assert_eq!(
        outcome(&post(
            &bundle("<FailOnEmptyXml>true</FailOnEmptyXml>"),
            "text/xml",
            ""
        )),
        FAILED
    );
    assert_eq!(
        outcome(&post(&bundle("<Source>other</Source>"), "text/xml", "")),
        "500 SourceUnavailable"
    );
}

#[test]
fn a_flow_that_continues_can_read_the_failure() {
    let bundle = TestBundle::new(&["<XMLThreatProtection name='X' continueOnError='true'/>"]);
    let response = post(
        &bundle.dump(&["xmlattack.failed", "xmlattack.X.failed"]),
        "text/xml",
        &"<a>".repeat(999),
    );
    assert_eq!(
        [&response.headers["d-0"], &response.headers["d-1"]],
        ["true"; 2]
    );
}

#[test]
fn a_limit_that_would_not_count_is_refused() {
    for wrong in [
        "<NodeDepth>1</NodeDepth>",
        "<ValueLimits><Txt>1</Txt></ValueLimits>",
        "<ValueLimits><Text>1k</Text></ValueLimits>",
    ] {
        assert!(bundle(wrong).try_compile().0.is_none(), "{wrong}");
    }
}
