//! Keys of apps: what they may call, what flows learn about them, and how the management API
//! changes them.

use serde_json::{Value, json};

use crate::environment::{IngressEnvironment, ServerTls};
use crate::message::HttpMessage;
use crate::organization::{Organization, OrganizationCall, WrittenEntries};
use crate::outside::ScopedKey;
use crate::testing::{TestBundle, TestClock, TestIngress};

const VERIFY: &str = "<VerifyAPIKey name='V'><APIKey ref='request.header.key'/></VerifyAPIKey>";

/// An environment with one product, and two apps that have it.
fn clients(product: &str) -> String {
    format!(
        "apiProducts: [{{name: gold, {product}}}]\ndevelopers: [{{email: ada@example.com, firstName: Ada}}]\napps:\n\
         - {{name: web, developer: ada@example.com, attributes: {{tier: 007}}, \
         credentials: [{{consumerKey: web-key, consumerSecret: s3cret, apiProducts: [gold]}}]}}\n\
         - {{name: till, developer: bob@example.com, credentials: [{{consumerKey: till-key, apiProducts: [gold]}}]}}"
    )
}

/// `ok`, or the last part of the fault's code.
fn outcome(response: &HttpMessage) -> String {
    let body: Value =
        serde_json::from_str(&response.text().unwrap_or_default()).unwrap_or_default();
    let code = body["fault"]["detail"]["errorcode"]
        .as_str()
        .unwrap_or("ok");
    code.rsplit('.').next().unwrap().to_owned()
}

fn dumped(response: &HttpMessage, count: usize) -> Vec<String> {
    let text = |at: usize| {
        response
            .headers
            .get(format!("d-{at}"))
            .map(|value| value.to_str().unwrap().to_owned())
    };
    (0..count).map(|at| text(at).unwrap_or_default()).collect()
}

#[test]
fn a_key_opens_only_what_its_products_have() {
    const CLOSED: &str = "InvalidApiKeyForGivenResource";
    let proxy = TestBundle::new(&[VERIFY]).compile();
    let reads = "operationGroup: {operationConfigs: [{apiSource: P, operations: [{resource: /a, \
                 methods: [GET]}]}]}";
    for (product, verb, path, expected) in [
        ("proxies: []", "GET", "/p/a", "ok"),
        ("proxies: [P], environments: [test]", "GET", "/p", "ok"),
        ("proxies: [other]", "GET", "/p/a", CLOSED),
        ("environments: [prod]", "GET", "/p/a", CLOSED),
        ("apiResources: ['/a/*']", "GET", "/p/a/1", "ok"),
        ("apiResources: ['/a/*']", "GET", "/p/b/1", CLOSED),
        (
            "apiResources: ['/a/*']",
            "GET",
            "/p/a/1%2Fadmin",
            "InvalidPath",
        ),
        (reads, "GET", "/p/a", "ok"),
        (reads, "GET", "/p/a?_method=DELETE", CLOSED),
        (reads, "DELETE", "/p/a", CLOSED),
        (
            "operationGroup: {operationConfigs: [{apiSource: other}]}",
            "GET",
            "/p/a",
            CLOSED,
        ),
    ] {
        let ingress = TestIngress::default().with_clients(&clients(product));
        let response = ingress.send(&proxy, verb, path, &[("key", "web-key")], None);
        assert_eq!(outcome(&response), expected, "{product}: {verb} {path}");
    }
}

#[test]
fn a_flow_learns_the_app_the_developer_and_the_product() {
    let names = [
        "developer.app.name",
        "verifyapikey.V.developer.firstName",
        "verifyapikey.V.tier",
        "apiproduct.plan",
    ];
    let proxy = TestBundle::new(&[VERIFY]).dump(&names).compile();
    let ingress =
        TestIngress::default().with_clients(&clients("attributes: [{name: plan, value: large}]"));
    assert_eq!(
        dumped(&ingress.get(&proxy, "/p", &[("key", "web-key")]), 4),
        ["web", "Ada", "007", "large"]
    );
    let secrets = |key: &str| {
        ["s3cret", "other", ""].map(|one| ingress.directory.find(key).unwrap().has_secret(one))
    };
    assert_eq!(
        [secrets("web-key"), secrets("till-key")],
        [[true, false, false], [false; 3]]
    );
}

#[test]
fn each_app_has_the_quota_of_its_product() {
    let referred = "<Quota name='Q'><Identifier ref='client_id'/><Allow \
                    countRef='apiproduct.developer.quota.limit'/><Interval \
                    ref='apiproduct.developer.quota.interval'/></Quota>";
    let of_step = "<Quota name='Q'><UseQuotaConfigInAPIProduct stepName='V'/></Quota>";
    let of_operation =
        "quota: 9, operationGroup: {operationConfigs: [{apiSource: P, quota: {limit: 2}}]}";
    for (quota, product) in [
        (referred, "quota: 2, quotaInterval: 1"),
        (of_step, "quota: 2"),
        (of_step, of_operation),
    ] {
        let proxy = TestBundle::new(&[VERIFY, quota]).compile();
        let ingress = TestIngress::default().with_clients(&clients(product));
        let keys = ["web-key", "web-key", "web-key", "till-key"];
        let statuses = keys.map(|key| ingress.get(&proxy, "/p", &[("key", key)]).status.as_u16());
        assert_eq!(statuses, [200, 200, 429, 200], "{quota} {product}");
    }
}

#[test]
fn access_entity_shows_profiles_and_a_trace_hides_their_secrets() {
    let ingress =
        TestIngress::default().with_clients(&clients("scopes: [read], description: 'a < b'"));
    for (kind, by, given, path, expected) in [
        (
            "developer",
            "consumerkey",
            "web-key",
            "/Developer/Email",
            "ada@example.com",
        ),
        (
            "developer",
            "developeremail",
            "ADA@example.com",
            "/Developer/Apps/App",
            "web",
        ),
        (
            "app",
            "appname",
            "web",
            "/App/Attributes/Attribute[Name='tier']/Value",
            "007",
        ),
        (
            "app",
            "consumerkey",
            "web-key",
            "/App/Credentials/Credential/ApiProducts/ApiProduct/Name",
            "gold",
        ),
        (
            "apiproduct",
            "apiproductname",
            "gold",
            "/ApiProduct/Description",
            "a < b",
        ),
        (
            "apiproduct",
            "consumerkey",
            "till-key",
            "/ApiProduct/Scopes/Scope",
            "read",
        ),
        (
            "consumerkey",
            "consumerkey",
            "web-key",
            "/Credential/Status",
            "approved",
        ),
        ("app", "consumerkey", "unknown", "/App/Name", ""),
    ] {
        let access = format!(
            "<AccessEntity name='E'><EntityType value='{kind}'/>\
             <EntityIdentifier ref='request.header.given' type='{by}'/></AccessEntity>"
        );
        let extract = format!(
            "<ExtractVariables name='X' \
             continueOnError='true'><Source>AccessEntity.E</Source><XMLPayload><Variable \
             name='found'><XPath>{path}</XPath></Variable></XMLPayload></ExtractVariables>"
        );
        let proxy = TestBundle::new(&[&access, &extract])
            .dump(&["found"])
            .compile();
        assert_eq!(
            dumped(&ingress.get(&proxy, "/p", &[("given", given)]), 1),
            [expected],
            "{kind} {by}"
        );
        assert!(
            !format!("{:?}", ingress.trace(&proxy, "/p", &[("given", given)])).contains("s3cret"),
            "{kind} {by}"
        );
    }
}

#[test]
fn an_inner_node_of_an_entity_is_xml_that_other_policies_read() {
    let ingress = TestIngress::default().with_clients(&clients("").replace("s3cret", "s3c&ret"));
    let proxy = TestBundle::new(&[
        "<AccessEntity name='P'><EntityType value='app'/>\
         <EntityIdentifier ref='request.header.app' type='appname'/></AccessEntity>",
        "<XMLToJSON name='J'><Source>AccessEntity.ChildNodes.P.App.Credentials</Source>\
         <OutputVariable>json</OutputVariable><Options/></XMLToJSON>",
    ])
    .dump(&[
        "json",
        "AccessEntity.ChildNodes.P.App.Name",
        "AccessEntity.ChildNodes.P.App.Attributes",
    ])
    .compile();

    let values = dumped(&ingress.get(&proxy, "/p", &[("app", "till")]), 3);
    let json: Value = serde_json::from_str(&values[0]).unwrap();
    assert_eq!(json["Credentials"]["Credential"]["ConsumerKey"], "till-key");
    assert_eq!(values[1..], ["till", "<Attributes></Attributes>"]);

    let trace = format!("{:?}", ingress.trace(&proxy, "/p", &[("app", "web")]));
    assert!(!trace.contains("s3c"), "{trace}");
}

/// An organization with its environment file, as the management API has them.
#[derive(Default)]
struct ManagedOrganization {
    stored: Organization,
    file: IngressEnvironment,
    clock: TestClock,
    written: WrittenEntries,
    replaced: Vec<String>,
}

impl ManagedOrganization {
    /// `line`: a verb and a path, with at most an action. A change goes through JSON, as in the
    /// cluster.
    fn ask(&mut self, line: &str, body: &str) -> (u16, Value) {
        let (verb, target) = line.split_once(' ').unwrap();
        let (path, action) = target
            .split_once("?action=")
            .map_or((target, None), |(path, rest)| (path, Some(rest)));
        let query: Vec<_> = action
            .into_iter()
            .map(|action| ("action".to_owned(), action.to_owned()))
            .collect();
        let path: Vec<&str> = path.split('/').collect();
        let (file, clock, written, mut next) =
            (&self.file, &self.clock, &self.written, self.stored.clone());
        let call = OrganizationCall {
            verb,
            path: &path,
            query: &query,
            body: body.as_bytes(),
            file,
            clock,
            written,
        };
        match next.handle(&call) {
            Ok(response) => {
                self.stored = serde_json::from_str(&serde_json::to_string(&next).unwrap()).unwrap();
                self.replaced = response.replaced;
                (response.status.as_u16(), response.body)
            }
            Err(error) => (error.0.as_u16(), error.1.into()),
        }
    }

    fn verify(&self, key: &str) -> String {
        let mut ingress = TestIngress::default();
        ingress.directory = self.stored.directory(&self.file);
        outcome(&ingress.get(&TestBundle::new(&[VERIFY]).compile(), "/p", &[("key", key)]))
    }
}

#[test]
fn a_key_is_valid_only_while_its_product_app_and_developer_are() {
    let mut api = ManagedOrganization::default();
    assert_eq!(
        api.ask(
            "POST apiproducts",
            r#"{"name": "gold", "approvalType": "manual", "quota": 5}"#
        )
        .0,
        201
    );
    assert_eq!(
        api.ask(
            "POST developers",
            "<Developer><Email>Ada@example.com</Email></Developer>"
        )
        .0,
        201
    );
    let (_, app) = api.ask(
        "POST developers/ada@example.com/apps",
        "<App name='web'><CallbackUrl/></App>",
    );
    let key = app["credentials"][0]["consumerKey"].as_str().unwrap();
    assert_eq!(
        api.verify(key),
        "consumer_key_missing_api_product_association"
    );
    let (developer, app) = (
        "developers/ada@example.com",
        "developers/ada@example.com/apps/web",
    );
    let gold = "<CredentialRequest><ApiProducts><ApiProduct>gold</ApiProduct></ApiProducts></CredentialRequest>";
    for (line, body, expected) in [
        (
            format!("POST {app}/keys/{key}"),
            gold,
            "InvalidApiKeyForGivenResource",
        ),
        (
            format!("POST {app}/keys/{key}/apiproducts/gold?action=approve"),
            "",
            "ok",
        ),
        (
            format!("POST {app}/keys/{key}?action=revoke"),
            "",
            "InvalidApiKey",
        ),
        (format!("POST {app}/keys/{key}?action=approve"), "", "ok"),
        (
            format!("POST {app}?action=revoke"),
            "",
            "invalid_client-app_not_approved",
        ),
        (format!("POST {app}?action=approve"), "", "ok"),
        (
            format!("POST {developer}?action=inactive"),
            "",
            "DeveloperStatusNotActive",
        ),
        (format!("POST {developer}?action=active"), "", "ok"),
        (format!("DELETE {developer}"), "", "InvalidApiKey"),
    ] {
        assert_eq!(api.ask(&line, body).0, 200, "{line}");
        assert_eq!(api.verify(key), expected, "{line}");
    }
}

#[test]
fn the_api_refuses_what_would_open_more_than_was_meant() {
    let file = IngressEnvironment::parse(&clients("proxies: [P]")).unwrap();
    let mut api = ManagedOrganization {
        file,
        ..ManagedOrganization::default()
    };
    let keys = "POST developers/ada@example.com/apps/shop/keys/create";
    for (line, body, status) in [
        ("POST apiproducts", r#"{"name": "gold"}"#, 409),
        (
            "POST apiproducts",
            r#"{"name": "free", "proxys": ["P"]}"#,
            400,
        ),
        (
            "POST apiproducts",
            r#"{"name": "free", "quota": "many"}"#,
            400,
        ),
        (
            "POST apiproducts",
            r#"{"name": "free", "quota": "", "createdBy": "ada"}"#,
            201,
        ),
        (
            "POST developers/eve@example.com/apps",
            r#"{"name": "shop"}"#,
            404,
        ),
        (
            "POST developers/ada@example.com/apps",
            r#"{"name": "shop", "apiProducts": ["none"]}"#,
            400,
        ),
        (
            "POST developers/ada@example.com/apps",
            r#"{"name": "shop", "apiProducts": ["free", "gold"]}"#,
            201,
        ),
        (keys, r#"{"consumerKey": "web-key"}"#, 409),
        (
            keys,
            r#"{"consumerKey": "old", "apiProducts": ["gold"], "expiresInSeconds": 0}"#,
            201,
        ),
        (
            keys,
            r#"{"consumerKey": "new", "apiProducts": ["gold"], "expiresInSeconds": 1}"#,
            201,
        ),
        ("DELETE apiproducts/free", "", 400),
    ] {
        assert_eq!(api.ask(line, body).0, status, "{line} {body}");
    }
    assert_eq!(
        [api.verify("old"), api.verify("new")],
        ["InvalidApiKey", "ok"]
    );
}

#[test]
fn servers_and_maps_belong_to_their_environment() {
    let file = IngressEnvironment::parse("name: prod").unwrap();
    let mut api = ManagedOrganization {
        file,
        ..ManagedOrganization::default()
    };
    let server =
        r#"{"name": "east", "host": "East.example", "port": "443", "sSLInfo": {"enabled": true}}"#;
    assert_eq!(
        [0; 2].map(|_| api.ask("POST e/prod/targetservers", server).0),
        [201, 409]
    );
    let servers = api.stored.servers_in("prod");
    assert_eq!(
        (&*servers[0].host, servers[0].port, &servers[0].tls),
        ("east.example", 443, &ServerTls::Switch(true))
    );
    assert!(api.stored.servers_in("test").is_empty());

    let map =
        "<KeyValueMap name='m'><Entry name='a'>1</Entry><Entry name='b'>2</Entry></KeyValueMap>";
    assert_eq!(api.ask("POST environments/prod/keyvaluemaps", map).0, 201);
    api.written = [
        ("a".to_owned(), Some("of a flow".to_owned())),
        ("b".to_owned(), None),
    ]
    .into();
    let listed = api.ask("GET e/prod/keyvaluemaps/m/entries", "").1;
    assert_eq!(
        listed["keyValueEntries"],
        json!([{ "name": "a", "value": "of a flow" }])
    );
    assert_eq!(
        api.ask("PUT e/prod/keyvaluemaps/m/entries/a", r#"{"value": "3"}"#)
            .0,
        200
    );
    assert_eq!(api.replaced, ["a"]);
    let key = ScopedKey {
        store: "m".to_owned(),
        scope: String::new(),
        key: "a".to_owned(),
    };
    assert_eq!(
        [
            api.stored.map_value("prod", &key),
            api.stored.map_value("test", &key)
        ],
        [Some("3"), None]
    );
}
