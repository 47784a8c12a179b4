//! Each parser and evaluator gets its worst inputs, while state is written and health is asked.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use callboard_http::compression::gzip;
use callboard_ingress_core::POLICY_TYPES;
use callboard_tests::app::App;
use callboard_tests::http::TestRequest;
use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::node::{Node, Setup};
use callboard_tests::process;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::FutureExt;
use futures_util::future::join_all;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::MissedTickBehavior;

mod api;

const BODY_MEMORY: u64 = 128 << 20;
/// For copies that a step makes and drops, and for what the allocator has not given back yet.
const OTHER_MEMORY: u64 = 384 << 20;
/// For what child processes have for free, and for what they take between two checks of their node.
const OTHER_CHILD_MEMORY: u64 = 192 << 20;
/// A budget is CPU time at a low priority, and other tests run meanwhile.
const WORK_TIMEOUT: Duration = Duration::from_secs(180);

/// For each `b` it counts all of them, for each `b`.
const CUBIC_SHEET: &str = "<xsl:stylesheet version='1.0' \
                           xmlns:xsl='http://www.w3.org/1999/XSL/Transform'><xsl:template \
                           match='/'><xsl:for-each select='//b'><xsl:for-each \
                           select='//b'><xsl:if test='count(//b) = \
                           0'/></xsl:for-each></xsl:for-each></xsl:template></xsl:stylesheet>";
const TRANSFORM: &str = "<ResourceURL>xsl://cubic.xsl</ResourceURL>";

/// A request body.
#[derive(Clone)]
struct HostileBody {
    name: &'static str,
    content_type: &'static str,
    bytes: Bytes,
    is_packed: bool,
}

impl HostileBody {
    fn new(name: &'static str, content_type: &'static str, text: String) -> Self {
        Self {
            name,
            content_type,
            bytes: text.into(),
            is_packed: false,
        }
    }

    fn packed(self) -> Self {
        Self {
            bytes: gzip(&mut http::HeaderMap::new(), self.bytes),
            is_packed: true,
            ..self
        }
    }

    fn to(&self, request: TestRequest) -> TestRequest {
        let request = request
            .header("content-type", self.content_type)
            .body(self.bytes.clone())
            .timeout(WORK_TIMEOUT);
        if self.is_packed {
            request.header("content-encoding", "gzip")
        } else {
            request
        }
    }
}

/// Bodies, each with the status that it must get.
type ExpectedStatuses = Vec<(HostileBody, u16)>;

/// A proxy with one policy.
struct PolicyRow {
    kind: &'static str,
    elements: String,
    bodies: ExpectedStatuses,
}

fn row(kind: &'static str, elements: &str, bodies: &[(HostileBody, u16)]) -> PolicyRow {
    PolicyRow {
        kind,
        elements: elements.to_owned(),
        bodies: bodies.to_vec(),
    }
}

fn xml(name: &'static str, text: String) -> HostileBody {
    HostileBody::new(name, "text/xml", text)
}

fn json(name: &'static str, text: String) -> HostileBody {
    HostileBody::new(name, "application/json", text)
}

fn text(name: &'static str, text: String) -> HostileBody {
    HostileBody::new(name, "text/plain", text)
}

fn nested(open: &str, inside: &str, close: &str, depth: usize) -> String {
    format!("{}{inside}{}", open.repeat(depth), close.repeat(depth))
}

fn worst_xml() -> ExpectedStatuses {
    let attributes: String = (0..80_000).map(|at| format!(" a{at}=''")).collect();
    let in_namespace = |letters, count| {
        format!(
            "<a xmlns='&amp;{}'>{}</a>",
            "n".repeat(letters),
            "<b/>".repeat(count)
        )
    };
    vec![
        (
            xml(
                "honest",
                format!("<a>{}</a>", "<c id='1'>text</c>\n".repeat(10_000)),
            ),
            200,
        ),
        (
            xml("wide", format!("<a>{}</a>", "<b/>".repeat(500_000))),
            413,
        ),
        (
            xml(
                "wide within the limit",
                format!("<a>{}</a>", "<b/>".repeat(400_000)),
            )
            .packed(),
            413,
        ),
        (xml("deep", "<a>".repeat(100_000)), 413),
        (xml("many attributes", format!("<a{attributes}/>")), 413),
        (xml("long name", format!("<{}/>", "a".repeat(500_000))), 413),
        (
            xml("long namespace", in_namespace(100_000, 25_000)).packed(),
            413,
        ),
        (
            xml("namespace within the limit", in_namespace(1_000, 90_000)).packed(),
            413,
        ),
    ]
}

fn worst_json() -> ExpectedStatuses {
    vec![
        (
            json(
                "honest",
                format!("[{}0]", r#"{"a":"text"},"#.repeat(10_000)),
            ),
            200,
        ),
        (
            json("wide", format!("[{}0]", "0,".repeat(2_000_000))).packed(),
            413,
        ),
        (
            json(
                "wide within the limit",
                format!("[{}0]", "[0],".repeat(400_000)),
            )
            .packed(),
            413,
        ),
        (json("deep", "[".repeat(100_000)), 413),
        (
            json("long name", format!(r#"{{"{}":0}}"#, "a".repeat(500_000))),
            200,
        ),
    ]
}

fn assign(template: &str) -> String {
    format!("<AssignVariable><Name>v</Name><Template>{template}</Template></AssignVariable>")
}

fn xml_rows() -> Vec<PolicyRow> {
    let worst = worst_xml();
    let extract = |path: &str| {
        format!("<XMLPayload><Variable name='v'><XPath>{path}</XPath></Variable></XMLPayload>")
    };
    let search = "<XMLPayload><XPath><Expression>//*</Expression><Pattern>drop</Pattern></XPath></XMLPayload>";
    let join = format!(
        "<a><c>{}</c><d>{}</d></a>",
        "<e/>".repeat(70_000),
        "<b/>".repeat(70_000)
    );
    let repeated = xml(
        "text on each level",
        nested("<a>", &"x".repeat(1 << 20), "</a>", 99),
    );
    // This policy builds no tree, and refuses with the vendor's status.
    let statuses = [200, 500, 200, 500, 500, 500, 500, 200];
    let mut streamed: Vec<_> = worst
        .iter()
        .zip(statuses)
        .map(|((body, _), status)| (body.clone(), status))
        .collect();
    let entities: String = (1..30)
        .map(|at| format!("<!ENTITY e{at} '&e{0};&e{0};'>", at - 1))
        .collect();
    streamed.push((
        xml(
            "entities",
            format!("<!DOCTYPE a [<!ENTITY e0 'x'>{entities}]><a>&e29;</a>"),
        ),
        500,
    ));
    streamed.push((
        xml("references", format!("<a>{}</a>", "&lt;".repeat(500_000))).packed(),
        500,
    ));
    vec![
        // The first row also gets many large bodies at once.
        row("ExtractVariables", &extract("//c/@id"), &worst),
        row(
            "XMLThreatProtection",
            "<ValueLimits><Text>99</Text></ValueLimits>",
            &streamed,
        ),
        row(
            "ExtractVariables",
            &extract("//b[. = /a/c]"),
            &[worst[0].clone(), (xml("join", join), 413)],
        ),
        row(
            "AssignMessage",
            &assign("{xpath('count(//c)',request.content)}"),
            &worst,
        ),
        row("RegularExpressionProtection", search, &worst),
        row("RegularExpressionProtection", search, &[(repeated, 413)]),
        row("XMLToJSON", "", &worst),
        row("XSL", TRANSFORM, &worst),
    ]
}

fn json_rows() -> Vec<PolicyRow> {
    let worst = worst_json();
    let extract = |path: &str| {
        format!(
            "<JSONPayload><Variable name='v'><JSONPath>{path}</JSONPath></Variable></JSONPayload>"
        )
    };
    let search = "<JSONPayload><JSONPath><Expression>$..a</Expression><Pattern>drop</Pattern></JSONPath></JSONPayload>";
    let validate = "<OASResource>oas://api.json</OASResource><Options><ValidateMessageBody>true</ValidateMessageBody></Options>";
    let comb = json(
        "deep and wide",
        nested("[", &format!("{}0", "0,".repeat(3_000)), "]", 120),
    );
    let named_list = json(
        "list with a long name",
        json!({ "n".repeat(50_000): vec![0; 5_000] }).to_string(),
    );
    // This policy builds no tree, and refuses with the vendor's status.
    let streamed: Vec<_> = worst
        .iter()
        .zip([200, 200, 200, 500, 200])
        .map(|((body, _), status)| (body.clone(), status))
        .collect();
    vec![
        row("ExtractVariables", &extract("$[*].a"), &worst),
        row(
            "ExtractVariables",
            &extract("$..*..*..*..*"),
            &[worst[0].clone(), (comb, 413)],
        ),
        row(
            "AssignMessage",
            &assign("{jsonPath('$[?(@.a)]',request.content)}"),
            &worst,
        ),
        row("RegularExpressionProtection", search, &worst),
        row("OASValidation", validate, &worst),
        row(
            "JSONThreatProtection",
            "<ContainerDepth>9</ContainerDepth>",
            &streamed,
        ),
        row("JSONToXML", "", &worst),
        row("JSONToXML", "", &[(named_list, 413)]),
    ]
}

fn text_rows() -> Vec<PolicyRow> {
    let letters = text("letters", "a".repeat(4 << 20)).packed();
    let long = |status| [(letters.clone(), status)];
    let form = |name, count| {
        HostileBody::new(
            name,
            "application/x-www-form-urlencoded",
            "a=1&".repeat(count),
        )
        .packed()
    };
    let forms = [
        (form("form", 90_000), 200),
        (form("wide form", 1_000_000), 413),
    ];
    let copy = "<AssignTo createNew='true'>copy</AssignTo><Copy \
                source='request'><FormParams><FormParam name='a'/></FormParams></Copy>";
    let tenfold = format!(
        "<Set><Payload>{}</Payload></Set>",
        "{request.content}".repeat(10)
    );
    let callout = format!(
        "<Request>{tenfold}</Request><HTTPTargetConnection><URL>http://127.0.0.1:1</URL></HTTPTargetConnection>"
    );
    let templates = [
        (text("itself", "{request.content}".repeat(3_000)), 413),
        (text("open braces", "{a".repeat(400_000)), 413),
        (
            text(
                "random text",
                "{xeger('((a{9999}){9999}){9999}')}".to_owned(),
            ),
            200,
        ),
        (
            text(
                "deep path",
                format!("{{jsonPath('${}','1')}}", nested("[?@", "", "]", 900)),
            ),
            200,
        ),
    ];
    let key = "<Algorithm>HS256</Algorithm><SecretKey><Value ref='private.propertyset.keys.secret'/></SecretKey>";
    let hmac = "<Algorithm>SHA-256</Algorithm><SecretKey ref='private.propertyset.keys.secret'/><Message>{request.content}</Message>";
    let cached = "<CacheKey><KeyFragment ref='request.content'/></CacheKey><ExpirySettings><TimeoutInSec>1</TimeoutInSec></ExpirySettings>";
    vec![
        row(
            "AssertCondition",
            r#"<Condition>request.content ~~ "(a|aa)*b"</Condition>"#,
            &long(200),
        ),
        row(
            "AssertCondition",
            r#"<Condition>request.content ~~ "(a(?!b)|aa)*b"</Condition>"#,
            &[(text("backtracking", "a".repeat(99)), 413)],
        ),
        row(
            "AssertCondition",
            "<Condition>request.verb ~~ request.content</Condition>",
            &long(413),
        ),
        row(
            "AssignMessage",
            &assign("{replaceAll(request.content,'a',request.content)}"),
            &long(413),
        ),
        row(
            "AssignMessage",
            "<AssignVariable><Name>v</Name><Template ref='request.content'/></AssignVariable>",
            &templates,
        ),
        row("HTTPModifier", copy, &forms),
        row(
            "OAuthV2",
            "<Operation>GenerateAccessToken</Operation><SupportedGrantTypes><GrantType>client_credentials</GrantType></SupportedGrantTypes>",
            &forms[1..],
        ),
        row(
            "RaiseFault",
            &format!("<FaultResponse>{tenfold}</FaultResponse>"),
            &long(413),
        ),
        row("ServiceCallout", &callout, &long(413)),
        row("DecodeJWT", "<Source>request.content</Source>", &long(401)),
        row(
            "VerifyJWT",
            &format!("{key}<Source>request.content</Source>"),
            &long(401),
        ),
        row(
            "GenerateJWT",
            &format!("{key}<AdditionalClaims ref='request.content'/>"),
            &long(413),
        ),
        row(
            "AssignMessage",
            &assign("{escapeXML(request.content)}"),
            &[(text("quotes", "'".repeat(9 << 20)).packed(), 413)],
        ),
        row(
            "AssignMessage",
            &assign("{timeFormatUTC(request.content,'1')}"),
            &long(413),
        ),
        row(
            "KeyValueMapOperations",
            "<Put><Key><Parameter>k</Parameter></Key><Value ref='request.content'/></Put>",
            &long(413),
        ),
        row("HMAC", hmac, &long(200)),
        row(
            "PopulateCache",
            &format!("{cached}<Source>request.verb</Source>"),
            &long(200),
        ),
        row("PopulateCache", cached, &long(500)),
        row("ResponseCache", cached, &long(200)),
        row(
            "Javascript",
            "<Source>Array.prototype.slice.call(JSON.parse(request.content))</Source>",
            &[(
                json("long array", r#"{"length":4294967295}"#.to_owned()),
                500,
            )],
        ),
    ]
}

/// These policies parse no body, but a variable or a template can give them one.
fn variable_rows() -> Vec<PolicyRow> {
    let letters = text("letters", "a".repeat(1 << 20)).packed();
    let long = |status| [(letters.clone(), status)];
    let token = "<AccessToken ref='request.content'/>";
    let key = "<CacheKey><KeyFragment ref='request.content'/></CacheKey>";
    let entity =
        "<EntityType value='app'/><EntityIdentifier ref='request.content' type='consumerkey'/>";
    let decode = "<Operation>Decode</Operation><User ref='u'/><Password ref='p'/><Source>request.content</Source>";
    let quota = "<Allow count='9'/><Interval>1</Interval><TimeUnit>hour</TimeUnit><Identifier ref='request.content'/>";
    vec![
        row(
            "AccessControl",
            "<ClientIPVariable>request.content</ClientIPVariable>",
            &long(500),
        ),
        row("AccessEntity", entity, &long(200)),
        row("BasicAuthentication", decode, &long(500)),
        row(
            "CORS",
            "<AllowOrigins>{request.content}</AllowOrigins>",
            &long(200),
        ),
        row("DeleteOAuthV2Info", token, &long(404)),
        row("GetOAuthV2Info", token, &long(404)),
        row("SetOAuthV2Info", token, &long(404)),
        row(
            "RevokeOAuthV2",
            "<EndUserId ref='request.content'/>",
            &long(200),
        ),
        row("InvalidateCache", key, &long(200)),
        row("LookupCache", key, &long(200)),
        row(
            "MessageLogging",
            "<File><Message>{request.content}</Message></File>",
            &long(200),
        ),
        row("Quota", quota, &long(200)),
        row(
            "SpikeArrest",
            "<Rate>1pm</Rate><Identifier ref='request.content'/>",
            &long(200),
        ),
        row(
            "VerifyAPIKey",
            "<APIKey ref='request.content'/>",
            &long(401),
        ),
    ]
}

/// A node with the proxies `/p0`, `/p1` and so on. It has one worker, so any long work there stops
/// all answers.
async fn start(rows: &[PolicyRow], directory: &Path, app: &App) -> IngressNode {
    let schema = json!({"items": {"properties": {"a": {"pattern": "^\\w+$"}}}});
    let operation =
        json!({"post": {"requestBody": {"content": {"application/json": {"schema": schema}}}}});
    let api = json!({"openapi": "3.0.3", "paths": {"/": operation}}).to_string();
    let keys = format!("secret={}", "k".repeat(32));
    for (at, PolicyRow { kind, elements, .. }) in rows.iter().enumerate() {
        let name = format!("p{at}");
        let endpoint = "<PreFlow><Request><Step><Name>P</Name></Step></Request></PreFlow><RouteRule name='r'/>";
        let limit = if *kind == "Javascript" {
            " timeLimit='200'"
        } else {
            ""
        };
        write_proxy(
            &directory.join(&name),
            &name,
            endpoint,
            &[("P", &format!("<{kind} name='P'{limit}>{elements}</{kind}>"))],
        );
        for (kind, file, content) in [
            ("xsl", "cubic.xsl", CUBIC_SHEET),
            ("oas", "api.json", &api),
            ("properties", "keys.properties", &keys),
        ] {
            let resources = directory.join(format!("{name}/apiproxy/resources/{kind}"));
            std::fs::create_dir_all(&resources).expect("make a folder");
            std::fs::write(resources.join(file), content).expect("write a resource");
        }
    }
    let setup = |setup: Setup| {
        setup
            .app(app)
            .arg(format!("--proxies-path={}", directory.display()))
            .arg(format!("--max-body-memory={}Mi", BODY_MEMORY >> 20))
            .env("TOKIO_WORKER_THREADS", "1")
    };
    IngressNode::start(&json!({}), setup).await
}

async fn write_state_and_ask_health(node: &Node) {
    node.post("/v1.0/state/statestore")
        .json(&json!([{"key": "k", "value": 1}]))
        .send()
        .await
        .expect(204);
    node.get("/v1.0/healthz").send().await.expect(204);
}

/// The child processes of a node.
fn children(node: &Node) -> Vec<u32> {
    let processes = std::fs::read_dir("/proc")
        .expect("list the processes")
        .flatten();
    let is_child = |id: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
        status.contains(&format!("\nPPid:\t{}\n", node.id()))
    };
    processes
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(is_child)
        .collect()
}

/// The bytes of a child, without the pages of files if the kernel tells them apart. `None`: it has
/// ended.
fn memory_of_child(id: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let (_, rest) = status
        .split_once("RssAnon:")
        .or_else(|| status.split_once("VmRSS:"))?;
    Some(rest.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// Beside other tests, the registry may not get the CPU time to read the largest upload within its
/// time limit.
#[tokio::test(flavor = "multi_thread")]
async fn the_worst_inputs_stall_nothing_and_stay_within_the_body_memory_on_a_quiet_machine() {
    let rows: Vec<_> = [xml_rows(), json_rows(), text_rows(), variable_rows()]
        .into_iter()
        .flatten()
        .collect();
    let covered: BTreeSet<_> = rows.iter().map(|row| row.kind).collect();
    assert_eq!(
        covered,
        BTreeSet::from(POLICY_TYPES),
        "each type of policy needs a row"
    );
    let directory = TempDir::new().expect("make a folder");
    let app = api::subscribing_app().await;
    let ingress = start(&rows, directory.path(), &app).await;
    let before = process::reset_peak_memory(ingress.node.id());

    let attacks = async {
        api::attack(&ingress.node).await;
        let mut wrong = Vec::new();
        for (at, row) in rows.iter().enumerate() {
            for (body, status) in &row.bodies {
                // CORS does nothing without an origin.
                let response = body
                    .to(ingress
                        .post(&format!("/p{at}"))
                        .header("origin", "http://shop.example"))
                    .send()
                    .await;
                if response.status != *status {
                    wrong.push(format!(
                        "{} {:.80}, {}: {} {:.200}",
                        row.kind,
                        row.elements,
                        body.name,
                        response.status,
                        response.text()
                    ));
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        // Each of these fits into the memory, but not all together.
        let large = xml(
            "large",
            format!("<a>{}{}</a>", "<b/>".repeat(100_000), "x".repeat(8 << 20)),
        )
        .packed();
        for response in join_all((0..60).map(|_| large.to(ingress.post("/p0")).send())).await {
            assert!([200, 503].contains(&response.status), "{}", response.text());
        }
    };
    let honest_calls = async {
        let mut beats = tokio::time::interval(Duration::from_millis(50));
        loop {
            beats.tick().await;
            write_state_and_ask_health(&ingress.node).await;
        }
    };
    let mut of_children = 0_u64;
    let measuring = async {
        let mut beats = tokio::time::interval(Duration::from_millis(250));
        beats.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            beats.tick().await;
            let bytes: u64 = children(&ingress.node)
                .into_iter()
                .filter_map(memory_of_child)
                .sum();
            of_children = of_children.max(bytes);
        }
    };
    tokio::select! {
        () = attacks => {}
        () = measuring => {}
        () = honest_calls => {}
    }

    let grown = process::peak_memory(ingress.node.id()) - before;
    assert!(
        grown < BODY_MEMORY + OTHER_MEMORY,
        "the node has grown by {} MiB",
        grown >> 20
    );
    assert!(
        (1..BODY_MEMORY + OTHER_CHILD_MEMORY).contains(&of_children),
        "its children had {} MiB",
        of_children >> 20
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn long_work_delays_no_other_proxy_and_ends_when_its_clients_have_left() {
    let directory = TempDir::new().expect("make a folder");
    let app = App::plain().await;
    let ingress = start(
        &[row("XSL", TRANSFORM, &[]), row("XMLToJSON", "", &[])],
        directory.path(),
        &app,
    )
    .await;
    let endless = xml("cubic", format!("<a>{}</a>", "<b/>".repeat(9_000)));
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..40 {
        clients.spawn(endless.to(ingress.post("/p0")).send());
    }
    eventually(TIMEOUT, "a transformation runs", async || {
        children(&ingress.node).pop()
    })
    .await;

    write_state_and_ask_health(&ingress.node).await;
    endless.to(ingress.post("/p1")).send().await.expect(200);
    assert!(
        clients.join_next().now_or_never().is_none(),
        "the others have waited for a transformation"
    );

    clients.shutdown().await;
    eventually(TIMEOUT, "all transformations end", async || {
        children(&ingress.node).is_empty().then_some(())
    })
    .await;
    xml("honest", "<a><b/></a>".to_owned())
        .to(ingress.post("/p0"))
        .send()
        .await
        .expect(200);
}
