//! The forms of ServiceCallout on its reference page, with real servers.

use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::ingress::{IngressNode, hosts};
use callboard_tests::node::Setup;
use callboard_tests::tls::Authority;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Writes a bundle that runs these policies one after another, and answers with the value of the
/// variable `shown`.
fn write_bundle(directory: &TempDir, name: &str, policies: &[&str], shown: &str) {
    let write = |path: &str, text: &str| {
        let file = directory.path().join(name).join("apiproxy").join(path);
        std::fs::create_dir_all(file.parent().expect("a folder")).expect("make folders");
        std::fs::write(file, text).expect("write a file");
    };
    let show = format!(
        "<AssignMessage name='SHOW'><IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables>\
         <Set><Payload>{shown}</Payload></Set></AssignMessage>"
    );
    let mut steps = String::new();
    for (at, policy) in policies.iter().enumerate() {
        let step = policy.split("name=\"").find_map(|rest| {
            rest.split_once('"')
                .filter(|(name, _)| name.starts_with("SC-") || name.starts_with("AM-"))
        });
        steps.push_str(&format!(
            "<Step><Name>{}</Name></Step>",
            step.expect("a name").0
        ));
        write(&format!("policies/{at}.xml"), policy);
    }
    write("policies/SHOW.xml", &show);
    let endpoint = format!(
        "<ProxyEndpoint name='default'><PreFlow><Request>{steps}</Request></PreFlow><PostFlow><Response><Step><Name>SHOW</Name>\
         </Step></Response></PostFlow><HTTPProxyConnection><BasePath>/{name}</BasePath></HTTPProxyConnection><RouteRule name='none'/>\
         </ProxyEndpoint>"
    );
    write("proxies/default.xml", &endpoint);
    write(
        &format!("{name}.xml"),
        &format!("<APIProxy name='{name}'/>"),
    );
}

const LOOKUP: &str = r#"<ServiceCallout name="SC-Lookup">
  <DisplayName>Look the place up</DisplayName>
  <Request variable="lookupRequest"><Set><QueryParams>
    <QueryParam name="zip">{request.queryparam.zip}</QueryParam>
    <QueryParam name="land">{request.queryparam.land}</QueryParam>
    <QueryParam name="precise">false</QueryParam>
  </QueryParams></Set></Request>
  <Response>lookupResponse</Response>
  <Timeout>30000</Timeout>
  <HTTPTargetConnection><URL>http://places.example/v1/lookup</URL></HTTPTargetConnection>
</ServiceCallout>"#;

const FILLED: &str = r#"<AssignMessage name="AM-Fill"><AssignTo createNew="true" type="request">LookupRequest</AssignTo>
  <Set><Verb>PUT</Verb><Payload contentType="text/plain">kept</Payload></Set></AssignMessage>"#;

const LOOKUP_2: &str = r#"<ServiceCallout name="SC-Lookup-2">
  <Request clearPayload="false" variable="LookupRequest"/><Response>LookupResponse</Response><Timeout>30000</Timeout>
  <HTTPTargetConnection><URL>http://places.example/v1/lookup</URL></HTTPTargetConnection>
</ServiceCallout>"#;

const BALANCED: &str = r#"<ServiceCallout async="false" continueOnError="false" enabled="true" name="SC-Balanced">
  <DisplayName>balanced</DisplayName><Properties/>
  <Request clearPayload="true" variable="myRequest"><IgnoreUnresolvedVariables>false</IgnoreUnresolvedVariables></Request>
  <Response>myResponse</Response>
  <HTTPTargetConnection><LoadBalancer><Algorithm>RoundRobin</Algorithm><Server name="east"/><Server name="west"/></LoadBalancer><Path>/get</Path></HTTPTargetConnection>
</ServiceCallout>"#;

const WITH_VARIABLES: &str = r#"<AssignMessage name="AM-Path"><AssignVariable><Name>request.myPath</Name><Value>a/b</Value></AssignVariable>
  <AssignVariable><Name>request.host_port</Name><Value>places.example:80</Value></AssignVariable></AssignMessage>"#;

const FEED: &str = r#"<ServiceCallout name="SC-Feed"><Response>feed</Response>
  <HTTPTargetConnection><URL>http://{request.host_port}/{request.myPath}?w=${request.header.place}</URL></HTTPTargetConnection>
</ServiceCallout>"#;

const SECURED: &str = r#"<ServiceCallout name="SC-Secured"><Response>secured</Response><HTTPTargetConnection>
  <SSLInfo><Enabled>true</Enabled><ClientAuthEnabled>true</ClientAuthEnabled><KeyStore>ref://clientKeys</KeyStore> ## by reference
    <KeyAlias>k1</KeyAlias><TrustStore>partners</TrustStore><Ciphers/><Protocols/></SSLInfo>
  <URL>https://localhost/secret</URL></HTTPTargetConnection></ServiceCallout>"#;

#[tokio::test(flavor = "multi_thread")]
async fn each_form_of_a_callout_runs_as_written() {
    let authority = Authority::new("partners");
    let (certificate, key) = authority.issue();
    let (server, west) = (App::plain().await, App::plain().await);
    let secured = App::with_tls(json!({}), authority.server_config()).await;
    for app in [&server, &west, &secured] {
        app.respond_with("/", 200, "ok");
    }
    let directory = TempDir::new().expect("make a folder");
    write_bundle(
        &directory,
        "lookup",
        &[LOOKUP, FILLED, LOOKUP_2],
        "{lookupResponse.content} {LookupRequest.content}",
    );
    write_bundle(
        &directory,
        "balanced",
        &[BALANCED],
        "{myResponse.status.code}",
    );
    write_bundle(
        &directory,
        "feed",
        &[WITH_VARIABLES, FEED],
        "{feed.content}",
    );
    write_bundle(&directory, "secured", &[SECURED], "{secured.content}");
    let server_entry =
        |name: &str, app: &App| json!({ "name": name, "host": "127.0.0.1", "port": app.port() });
    let mut known = hosts(&["places.example"], server.address);
    known["localhost"] = format!("https://localhost:{}", secured.port()).into();
    let environment: Value = json!({
        "hosts": known,
        "targetServers": [server_entry("east", &server), server_entry("west", &west)],
        "references": { "clientKeys": "ours" },
        "keyStores": { "ours": { "k1": { "certificate": certificate, "key": key } } },
        "trustStores": { "partners": authority.pem() },
    });
    let proxies = Arc::new(format!("--proxies-path={}", directory.path().display()));
    let node = IngressNode::start(&environment, |setup: Setup| setup.arg(proxies.as_str())).await;

    assert_eq!(
        node.get("/lookup?zip=8000&land=CH")
            .send()
            .await
            .expect(200)
            .text(),
        "ok kept"
    );
    let asked = server.calls_to("/v1/lookup");
    assert_eq!(
        asked[0].query.as_deref(),
        Some("zip=8000&land=CH&precise=false")
    );
    assert_eq!(
        (asked[1].method.as_str(), asked[1].text()),
        ("PUT", "kept".to_owned())
    );
    for _ in 0..4 {
        assert_eq!(node.get("/balanced").send().await.expect(200).text(), "200");
    }
    assert_eq!((server.count("/get"), west.count("/get")), (2, 2));
    node.get("/feed")
        .header("place", "New York")
        .send()
        .await
        .expect(200);
    let feed = server.calls_to("/a/b");
    assert_eq!(feed[0].query.as_deref(), Some("w=New%20York"));
    assert_eq!(node.get("/secured").send().await.expect(200).text(), "ok");
}
