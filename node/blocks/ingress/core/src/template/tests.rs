//! Tests of templates.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::testing::work::budget;
use crate::variable::FlowValue;
use crate::variable::context::{FlowClock, FlowFacts};

struct FixedClock;

impl FlowClock for FixedClock {
    fn now(&self) -> i64 {
        1_494_390_266_000
    }

    fn random(&self) -> u128 {
        7
    }
}

const KNOWN: [(&str, &str); 8] = [
    ("a", "1"),
    ("a.b", "2"),
    ("v", "ABCDEFGHIJKLMNOPQRSTUVWXYZ"),
    ("j", "say \"hi\"\n"),
    ("doc", r#"{"q":[{"n":"x"},{"n":"y"}]}"#),
    ("path", "$.q[0].n"),
    ("tricky", "{a}"),
    ("xml", "<a xmlns='urn:x'><b xmlns='urn:y'>5</b></a>"),
];

fn render_as(
    text: &str,
    syntax: &TemplateSyntax,
    ignores: bool,
) -> (Result<String, UnresolvedVariable>, usize) {
    let mut names = VariableNames::default();
    let (template, problems) = MessageTemplate::parse(text, syntax, &mut names);
    let known: Vec<_> = KNOWN
        .iter()
        .map(|(name, value)| (names.id(name), *value))
        .collect();
    let mut state = FlowState::new(
        Arc::new(names),
        FlowFacts::default(),
        Arc::new(FixedClock),
        budget(),
        false,
    );
    known
        .into_iter()
        .for_each(|(variable, value)| state.set(variable, FlowValue::from(value)));
    (template.render(&state, ignores), problems.len())
}

fn render(text: &str) -> String {
    render_as(text, &TemplateSyntax::default(), true).0.unwrap()
}

#[test]
fn braces_are_variables_only_where_a_name_follows() {
    for (text, rendered) in [
        ("{a}{a.b}.{a}", "12.1"),
        ("}a{", "}a{"),
        ("{a}}", "1}"),
        ("{{a}}", "{1}"),
        ("{{a}", "{1"),
        ("{}", "{}"),
        (
            r#"{ "o": "{a}", "x": {"e": "{a.b}" } }"#,
            r#"{ "o": "1", "x": {"e": "2" } }"#,
        ),
        (r#"{"list":[{"z":{a}}]}"#, r#"{"list":[{"z":1}]}"#),
        (r"\{x}", "{x}"),
        ("{ createUuid() }", "{ createUuid() }"),
        ("{nope:google.com}", "google.com"),
        ("${a}", "$1"),
        ("{tricky}", "{a}"),
        ("[{nope}]", "[]"),
    ] {
        assert_eq!(render(text), rendered, "{text}");
    }
}

#[test]
fn what_is_written_wrongly_stays_and_is_named() {
    for text in [
        "{a",
        "{createUuid( )}",
        "{timeFormatUTCMs()}",
        "{jsonPath('$.q.[*].n,v)}",
        "{environment.{name}}",
        "{notAFunction()}",
        "{a[]}",
    ] {
        let (_, problems) = render_as(text, &TemplateSyntax::default(), true);
        assert_eq!(problems, 1, "{text}");
    }
}

#[test]
fn an_expression_that_cannot_run_is_named() {
    for text in [
        "{jsonPath('$[',doc)}",
        "{xpath('//b[',xml)}",
        "{replaceAll(a,'(','')}",
        "{xeger('(')}",
    ] {
        let (rendered, problems) = render_as(text, &TemplateSyntax::default(), true);
        assert_eq!((rendered.unwrap(), problems), (String::new(), 1), "{text}");
    }
    // The expression comes with the request.
    assert_eq!(
        render_as("{jsonPath(path,doc)}", &TemplateSyntax::default(), true),
        (Ok("x".to_owned()), 0)
    );
}

#[test]
fn functions_have_the_published_results() {
    for (text, rendered) in [
        (
            "{sha256Hex('abc')}",
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
        ),
        (
            "{sha256Base64('abc')}",
            "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=",
        ),
        ("{substring(v,22)}", "WXYZ"),
        ("{substring(v,-8,-4)}", "STUV"),
        ("{substring(v,0,10)}", "ABCDEFGHIJ"),
        ("{timeFormatUTC('yyyy-MM-dd',1494390266)}", "2017-05-10"),
        ("{timeFormatUTCMs('HH:mm',system.timestamp)}", "04:24"),
        ("{firstnonnull(nope,a)}", "1"),
        ("{escapeJSON(j)}", r#"say \"hi\"\n"#),
        ("{escapeXML('<a>')}", "&lt;a&gt;"),
        ("{jsonPath('$.q.[*].n',doc)}", "x"),
        ("{jsonPath('$.q.[*].n',doc,true)}", r#"["x","y"]"#),
        ("{replaceAll(v,'[B-Z]+','')}", "A"),
        (
            "{replaceFirst(v, '[B-Z]+' , ' ')}{substring(v, 25 )}",
            "A Z",
        ),
        ("{replaceAll('aab','a(?!b)','-')}", "-ab"),
        ("{replaceAll('ab','(a)','$1c_$1_')}", "ac_a_b"),
        ("{replaceFirst('a1','([a-z])','$10')}", "a01"),
        (r"{replaceAll('5','5','US\$ $0 \\ $')}", r"US$ 5 \ $"),
        ("{replaceAll('ab','(?<x>a)','${x}_')}", "a_b"),
        ("{encodeBase64('a:b')}{decodeBase64('YQ==')}", "YTpia"),
        (
            "{hmacSha256('key','text','utf-8','hex')}",
            "6afa9046a9579cad143a384c1b564b9a250d27d6f6a63f9f20bf3a7594c9e2c6",
        ),
        ("{toUpperCase('x')}{toLowerCase('Y')}", "Xy"),
        ("{xpath('/a/b','<a><b>c</b></a>')}", "c"),
        ("{xpath('/x:a/y:b',xml,'x:urn:x','y:urn:y')}", "5"),
        (
            "{xpath('/x:a/y:b > 4',xml,'x:urn:x','y:urn:y','z:urn:z','boolean')}",
            "true",
        ),
        ("{createUuid()}", "00000000-0000-4000-8000-000000000007"),
        ("{randomLong(10,12)}", "11"),
    ] {
        assert_eq!(render(text), rendered, "{text}");
    }
    assert_eq!(render("{xeger('[a-c]{3}')}").len(), 3);
}

#[test]
fn authors_can_choose_other_marks() {
    let marks = TemplateSyntax {
        prefix: "@".to_owned(),
        suffix: "#".to_owned(),
        is_url: false,
    };
    let rendered = render_as(r##"{"u":"@a#","x":"{a}","m":"a@b.c"}"##, &marks, true).0;
    assert_eq!(rendered.unwrap(), r#"{"u":"1","x":"{a}","m":"a@b.c"}"#);
    assert_eq!(
        render_as("http://h/${a}?w=${a.b}$", &TemplateSyntax::url(), true)
            .0
            .unwrap(),
        "http://h/1?w=2$"
    );
}

#[test]
fn a_variable_without_a_value_is_an_error_unless_it_is_ignored() {
    let (rendered, _) = render_as("{nope}", &TemplateSyntax::default(), false);
    assert_eq!(rendered, Err(UnresolvedVariable("nope".to_owned())));
}

proptest! {
    #[test]
    fn any_text_is_a_template(text in "[{}()',:a-c.$@#\\\\ ü]{0,40}") {
        render(&text);
        let marks = TemplateSyntax { prefix: "@".to_owned(), suffix: "#".to_owned(), is_url: false };
        let _ = render_as(&text, &marks, true);
    }

    #[test]
    fn a_text_without_braces_stays_as_it_is(text in "[^{\\\\]{0,40}") {
        prop_assert_eq!(render(&text), text);
    }
}
