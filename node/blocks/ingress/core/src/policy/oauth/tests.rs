//! Whole grants through a proxy that has an endpoint for each policy.

use std::sync::Arc;

use futures_util::FutureExt;
use serde_json::{Value, json};

use super::records::{OAuthTokenKind, TokenRecord};
use crate::flow::CompiledProxy;
use crate::message::{FORM, HttpMessage, pairs};
use crate::outside::{Outside, QuotaRequest};
use crate::testing::{TestBundle, TestIngress};

const CLIENTS: &str = "
apiProducts: [{name: gold, proxies: [P], apiResources: [/read, /write, /signed], scopes: [read, write]}]
developers: [{email: ann@example.com}]
apps:
- name: web
  appId: web-id
  developer: ann@example.com
  callbackUrl: 'https://web.example/back, https://web.example/second'
  credentials: [{consumerKey: web, consumerSecret: open, apiProducts: [gold]}, {consumerKey: spa, apiProducts: [gold]}]
- name: cli
  appId: cli-id
  developer: ann@example.com
  credentials: [{consumerKey: cli, consumerSecret: sesame, apiProducts: [gold]}]
";
const WEB: &str = "client_id=web&client_secret=open";
const PASSWORD: &str = "grant_type=password&username=bob&password=x";
const GRANTS: &str = "<SupportedGrantTypes><GrantType>client_credentials</GrantType><GrantType>password</GrantType>\
    <GrantType>authorization_code</GrantType></SupportedGrantTypes>";
const STANDARD: &str =
    "<GenerateResponse/><RFCCompliantRequestResponse>true</RFCCompliantRequestResponse>";
const KEY: &str = "<Algorithm>HS256</Algorithm><SecretKey><Value ref='private.key'/></SecretKey>";

fn oauth(name: &str, operation: &str, rest: &str) -> String {
    format!("<OAuthV2 name='{name}'><Operation>{operation}</Operation>{rest}</OAuthV2>")
}

struct OAuthSite {
    ingress: TestIngress,
    proxy: Arc<CompiledProxy>,
}

impl OAuthSite {
    /// `/p/NAME` runs the policy NAME, and then calls a target. Responses show `variables`.
    fn showing(variables: &[&str]) -> Self {
        let listed = |kind: &str| {
            format!("<Tokens><Token type='{kind}'>request.formparam.token</Token></Tokens>")
        };
        let own = "<ExpiresIn>60000</ExpiresIn><AppEndUser>request.formparam.username</AppEndUser><Scope>request.formparam.scope</Scope><Attributes><Attribute \
                   name='tier'>one</Attribute><Attribute name='inner' \
                   display='false'>two</Attribute></Attributes>";
        let external = "<ExternalAuthorization>true</ExternalAuthorization><StoreToken>true</StoreToken>\
            <ExternalAccessToken>request.formparam.token</ExternalAccessToken><GenerateResponse/>";
        let token = "<AccessToken ref='request.formparam.token'/>";
        let own_challenge = "<GenerateResponse/><Attributes><Attribute name='challenge' \
                             ref='request.queryparam.own'/><Attribute \
                             name='challenge_method'>S256</Attribute></Attributes>";
        let policies = [
            oauth(
                "token",
                "GenerateAccessToken",
                &format!("{GRANTS}{STANDARD}{own}"),
            ),
            oauth(
                "vendor",
                "GenerateAccessToken",
                &format!("{GRANTS}<GenerateResponse/>"),
            ),
            oauth("quiet", "GenerateAccessToken", GRANTS),
            oauth(
                "import",
                "GenerateAccessToken",
                &format!("{GRANTS}{external}"),
            ),
            oauth(
                "sign",
                "GenerateJWTAccessToken",
                &format!("{GRANTS}{STANDARD}{KEY}"),
            ),
            oauth("code", "GenerateAuthorizationCode", "<GenerateResponse/>"),
            oauth("own", "GenerateAuthorizationCode", own_challenge),
            oauth(
                "free",
                "GenerateAuthorizationCode",
                "<RedirectUri>request.queryparam.to</RedirectUri>",
            ),
            oauth(
                "implicit",
                "GenerateAccessTokenImplicitGrant",
                "<GenerateResponse/>",
            ),
            oauth("refresh", "RefreshAccessToken", STANDARD),
            oauth(
                "again",
                "RefreshAccessToken",
                &format!("{STANDARD}<ReuseRefreshToken>true</ReuseRefreshToken>"),
            ),
            oauth("read", "VerifyAccessToken", ""),
            oauth("write", "VerifyAccessToken", "<Scope>admin write</Scope>"),
            oauth("other", "VerifyAccessToken", ""),
            oauth("signed", "VerifyJWTAccessToken", KEY),
            oauth("invalidate", "InvalidateToken", &listed("refreshtoken")),
            oauth("validate", "ValidateToken", &listed("accesstoken")),
            "<RevokeOAuthV2 name='revoke'/>".to_owned(),
            "<RevokeOAuthV2 name='cascade'><Cascade>true</Cascade></RevokeOAuthV2>".to_owned(),
            format!("<GetOAuthV2Info name='get'>{token}</GetOAuthV2Info>"),
            "<GetOAuthV2Info name='getCode'><AuthorizationCode/></GetOAuthV2Info>".to_owned(),
            "<GetOAuthV2Info name='getRefresh'><RefreshToken/></GetOAuthV2Info>".to_owned(),
            format!("<DeleteOAuthV2Info name='delete'>{token}</DeleteOAuthV2Info>"),
            format!(
                "<SetOAuthV2Info name='set'>{token}<Attributes><Attribute name='tier'>top</Attribute></Attributes>\
                 </SetOAuthV2Info>"
            ),
        ];
        let flow = |policy: &String| {
            let name = policy.split('\'').nth(1).unwrap();
            let condition = format!("<Condition>proxy.pathsuffix = \"/{name}\"</Condition>");
            format!(
                "<Flow name='{name}'>{condition}<Request><Step><Name>{name}</Name></Step></Request></Flow>"
            )
        };
        let first = "<AssignMessage \
                     name='first'><AssignVariable><Name>private.key</Name><Value>a secret of \
                     more than thirty-two \
                     bytes</Value></AssignVariable><AssignVariable><Name>oauth_external_authorization_status</Name><Ref>request.formparam.known</Ref><Value>false</Value></AssignVariable></AssignMessage>";
        let proxy = TestBundle::new(&[first])
            .with_policies(&policies.each_ref().map(String::as_str))
            .with_endpoint(&format!(
                "<Flows>{}</Flows>",
                policies.iter().map(flow).collect::<String>()
            ))
            .with_target("<HTTPTargetConnection><URL>http://stub</URL></HTTPTargetConnection>")
            .dump(variables)
            .compile();
        Self {
            ingress: TestIngress::default().with_clients(CLIENTS),
            proxy,
        }
    }

    fn start() -> Self {
        Self::showing(&["client_id"])
    }

    fn post(&self, name: &str, form: &str) -> HttpMessage {
        self.ingress.send(
            &self.proxy,
            "POST",
            &format!("/p/{name}"),
            &[("content-type", FORM)],
            Some(form),
        )
    }

    /// The response to the app `web`.
    fn ask(&self, name: &str, form: &str) -> Value {
        body(&self.post(name, &format!("{form}&{WEB}")))
    }

    fn refresh(&self, name: &str, tokens: &Value) -> Value {
        self.ask(
            name,
            &format!(
                "grant_type=refresh_token&refresh_token={}",
                text(tokens, "refresh_token")
            ),
        )
    }

    fn call(&self, name: &str, token: &str) -> HttpMessage {
        self.ingress.get(
            &self.proxy,
            &format!("/p/{name}"),
            &[("authorization", &format!("Bearer {token}"))],
        )
    }

    /// `200`, or the status and the name of the fault.
    fn outcome(&self, name: &str, tokens: &Value) -> String {
        outcome(&self.call(name, text(tokens, "access_token")))
    }

    fn manage(&self, name: &str, tokens: &Value, kind: &str) -> HttpMessage {
        self.post(name, &format!("token={}", text(tokens, kind)))
    }

    fn code(&self, query: &str) -> String {
        self.code_of(&format!("client_id=web&{query}"))
    }

    fn code_of(&self, query: &str) -> String {
        self.code_from("code", query)
    }

    fn code_from(&self, name: &str, query: &str) -> String {
        let response = self.ingress.get(
            &self.proxy,
            &format!("/p/{name}?response_type=code&{query}"),
            &[],
        );
        let query = response.headers["location"]
            .to_str()
            .unwrap()
            .strip_prefix("https://web.example/back?")
            .unwrap();
        let code = pairs::values(query, "code").next().unwrap();
        format!("grant_type=authorization_code&code={code}")
    }
}

fn body(response: &HttpMessage) -> Value {
    serde_json::from_str(&response.text().unwrap()).unwrap()
}

fn text<'a>(body: &'a Value, name: &str) -> &'a str {
    body[name]
        .as_str()
        .unwrap_or_else(|| panic!("no {name} in {body}"))
}

fn outcome(response: &HttpMessage) -> String {
    match response.status.as_u16() {
        200 => "200".to_owned(),
        status => {
            let body = body(response);
            format!(
                "{status} {}",
                text(&body["fault"]["detail"], "errorcode")
                    .rsplit('.')
                    .next()
                    .unwrap()
            )
        }
    }
}

#[test]
fn a_token_opens_the_paths_and_scopes_of_its_products_until_it_expires() {
    let site = OAuthSite::showing(&[
        "client_id",
        "scope",
        "accesstoken.inner",
        "apiproduct.name",
        "developer.email",
    ]);
    let tokens = site.ask("token", "grant_type=client_credentials&scope=read+admin");
    assert!(
        site.ingress.request_lines().is_empty(),
        "the target must not get the client's secret"
    );
    let shown = [
        "token_type",
        "expires_in",
        "scope",
        "tier",
        "inner",
        "refresh_token",
    ]
    .map(|name| &tokens[name]);
    assert_eq!(
        json!(shown),
        json!(["Bearer", 59, "read", "one", null, null])
    );
    let response = site.call("read", text(&tokens, "access_token"));
    let variables = [0, 1, 2, 3, 4].map(|at| {
        response.headers[format!("d-{at}").as_str()]
            .to_str()
            .unwrap()
            .to_owned()
    });
    assert_eq!(variables, ["web", "read", "two", "gold", "ann@example.com"]);
    assert_eq!(site.outcome("write", &tokens), "403 InsufficientScope");
    assert_eq!(
        site.outcome("write", &site.ask("token", "grant_type=client_credentials")),
        "200"
    );
    assert_eq!(
        site.outcome("other", &tokens),
        "401 InvalidAPICallAsNoApiProductMatchFound"
    );
    assert_eq!(
        outcome(&site.call("read", "invented")),
        "401 invalid_access_token"
    );
    assert_eq!(
        outcome(&site.ingress.get(&site.proxy, "/p/read", &[])),
        "401 InvalidAccessToken"
    );
    site.ingress.clock.advance(60_000);
    assert_eq!(site.outcome("read", &tokens), "401 access_token_expired");
}

#[test]
fn only_a_client_with_its_secret_gets_a_token() {
    let site = OAuthSite::start();
    let grant = "grant_type=client_credentials";
    for client in [
        "",
        "client_id=web",
        "client_id=web&client_secret=sesame",
        "client_id=none&client_secret=open",
    ] {
        let form = format!("{grant}&{client}");
        let response = site.post("token", &form);
        assert_eq!(
            (response.status.as_u16(), &body(&response)["error"]),
            (401, &json!("invalid_client")),
            "{client}"
        );
        assert_eq!(
            body(&site.post("vendor", &form))["ErrorCode"],
            "invalid_client"
        );
        assert_eq!(
            outcome(&site.post("quiet", &form)),
            "500 InvalidClientIdentifier"
        );
    }
    let headers = [
        ("content-type", FORM),
        ("authorization", "Basic d2ViOm9wZW4="),
    ];
    let tokens = body(
        &site
            .ingress
            .send(&site.proxy, "POST", "/p/vendor", &headers, Some(grant)),
    );
    let shown = [
        "token_type",
        "expires_in",
        "api_product_list",
        "application_name",
    ]
    .map(|name| text(&tokens, name));
    assert_eq!(shown, ["BearerToken", "1799", "[gold]", "web-id"]);
    for (form, error) in [
        ("", "invalid_request"),
        ("grant_type=refresh_token", "unsupported_grant_type"),
        ("grant_type=password&username=bob", "invalid_request"),
        ("grant_type=client_credentials&scope=admin", "invalid_scope"),
    ] {
        assert_eq!(site.ask("token", form)["error"], error, "{form}");
    }
}

#[test]
fn a_code_is_good_once_for_its_client_its_uri_and_its_verifier() {
    let site = OAuthSite::start();
    // The example of RFC 7636, appendix B.
    let challenge =
        "code_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM&code_challenge_method=S256";
    let (verifier, uri) = (
        "code_verifier=dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk",
        "https://web.example/back",
    );
    let code = site.code(&format!("{challenge}&redirect_uri={uri}&scope=read"));
    let right = format!("{code}&{verifier}&redirect_uri={uri}");
    for (form, error) in [
        (format!("{code}&redirect_uri={uri}&{WEB}"), "invalid_grant"),
        (
            format!("{code}&redirect_uri={uri}&code_verifier=guess&{WEB}"),
            "invalid_grant",
        ),
        (format!("{code}&{verifier}&{WEB}"), "invalid_request"),
        (format!("{right}/else&{WEB}"), "invalid_grant"),
        (
            format!("{right}&client_id=cli&client_secret=sesame"),
            "invalid_grant",
        ),
    ] {
        assert_eq!(body(&site.post("token", &form))["error"], error, "{form}");
    }
    let tokens = site.ask("token", &right);
    assert_eq!(
        (
            site.outcome("read", &tokens).as_str(),
            text(&tokens, "scope")
        ),
        ("200", "read")
    );
    assert_eq!(site.ask("token", &right)["error"], "invalid_grant");

    let late = site.code("");
    site.ingress.clock.advance(600_000);
    assert_eq!(
        site.ask("token", &late)["error_description"],
        "Authorization Code expired"
    );
    let contested = site.code("");
    site.ingress.tokens.lock().is_contested = true;
    assert_eq!(site.ask("token", &contested)["error"], "invalid_grant");
}

#[test]
fn a_client_without_a_secret_gets_tokens_only_with_pkce() {
    let site = OAuthSite::start();
    let ask = |name: &str, form: &str| body(&site.post(name, &format!("{form}&client_id=spa")));
    assert_eq!(
        ask("token", "grant_type=client_credentials")["error"],
        "invalid_client"
    );
    assert_eq!(
        ask("token", &site.code_of("client_id=spa"))["error"],
        "invalid_grant"
    );
    let tokens = ask(
        "token",
        &format!(
            "{}&code_verifier=a",
            site.code_of("client_id=spa&code_challenge=a")
        ),
    );
    let next = ask(
        "refresh",
        &format!(
            "grant_type=refresh_token&refresh_token={}",
            text(&tokens, "refresh_token")
        ),
    );
    assert_eq!(site.outcome("read", &next), "200");
    let of_web = format!(
        "{}&code_verifier=a&client_id=web",
        site.code("code_challenge=a")
    );
    assert_eq!(
        body(&site.post("token", &of_web))["error"],
        "invalid_client"
    );
}

#[test]
fn a_verifier_for_a_code_without_a_challenge_is_refused() {
    let site = OAuthSite::start();
    let error = |code: &str| site.ask("token", &format!("{code}&code_verifier=a"))["error"].clone();
    for code in [
        site.code(""),
        site.code("code_challenge="),
        site.code_from("own", "client_id=web"),
    ] {
        assert_eq!(error(&code), "invalid_grant");
        assert_eq!(site.outcome("read", &site.ask("token", &code)), "200");
    }
    assert_eq!(
        error(&site.code_from("own", "client_id=web&own=a")),
        Value::Null,
        "the bundle compares them"
    );
}

#[test]
fn a_replayed_code_revokes_all_tokens_that_came_from_it() {
    for (issuer, verifier, user) in [
        ("token", "read", ""),
        ("token", "read", "bob"),
        ("sign", "signed", ""),
    ] {
        let site = OAuthSite::start();
        let code = site.code("code_challenge=a");
        let right = format!("{code}&code_verifier=a&username={user}");
        let first = site.ask(issuer, &right);
        let second = site.refresh("refresh", &first);
        let unrelated = site.ask("token", &format!("{}&username={user}", site.code("")));
        for wrong in [
            format!("{code}&code_verifier=b&{WEB}"),
            format!("{right}&client_id=spa"),
        ] {
            assert_eq!(body(&site.post(issuer, &wrong))["error"], "invalid_grant");
            assert_eq!(
                site.outcome(verifier, &first),
                "200",
                "a stranger revokes nothing"
            );
        }
        site.ingress.clock.advance(25 * 60_000);
        assert_eq!(site.ask(issuer, &right)["error"], "invalid_grant");
        assert_eq!(
            site.outcome(verifier, &first),
            "401 access_token_not_approved"
        );
        assert_eq!(
            site.outcome("read", &second),
            "401 access_token_not_approved"
        );
        assert_eq!(site.refresh("refresh", &second)["error"], "invalid_grant");
        assert_eq!(
            site.outcome("read", &site.refresh("refresh", &unrelated)),
            "200"
        );
    }
}

#[test]
fn a_replayed_refresh_token_revokes_all_tokens_that_came_from_it() {
    for policy in ["refresh", "again"] {
        let site = OAuthSite::start();
        let [first, unrelated] = [(); 2].map(|()| site.ask("token", PASSWORD));
        let second = site.refresh("refresh", &first);
        let third = site.refresh("refresh", &second);
        assert_eq!(site.refresh(policy, &first)["error"], "invalid_grant");
        site.manage("validate", &third, "access_token");
        for tokens in [&first, &second, &third] {
            assert_eq!(
                site.outcome("read", tokens),
                "401 access_token_not_approved"
            );
        }
        assert_eq!(site.refresh(policy, &third)["error"], "invalid_grant");
        assert_eq!(site.outcome("read", &unrelated), "200");
    }
}

#[test]
fn a_replay_counts_if_the_bundle_reads_the_grant_before_the_exchange() {
    let site = OAuthSite::start();
    let login = site.ask("token", PASSWORD);
    let refresh = format!(
        "grant_type=refresh_token&refresh_token={}",
        text(&login, "refresh_token")
    );
    for (reader, issuer, exchange) in [
        ("getCode", "token", site.code("")),
        ("getRefresh", "refresh", refresh),
    ] {
        assert_eq!(site.post(reader, &exchange).status, 200);
        let tokens = site.ask(issuer, &exchange);
        assert_eq!(
            site.post(reader, &exchange.replace("grant_type", "hint"))
                .status,
            404
        );
        assert_eq!(
            site.outcome("read", &tokens),
            "200",
            "a question about it is no second use"
        );
        assert_eq!(site.post(reader, &exchange).status, 404);
        assert_eq!(
            site.outcome("read", &tokens),
            "401 access_token_not_approved"
        );
    }
}

#[test]
fn a_refresh_token_of_an_earlier_version_begins_a_family() {
    let site = OAuthSite::start();
    let first = site.ask("token", PASSWORD);
    for stored in site.ingress.tokens.lock().values.values_mut() {
        let mut record: Value = serde_json::from_slice(&stored.value).unwrap();
        record.as_object_mut().unwrap().remove("family").unwrap();
        stored.value = record.to_string().into();
    }
    let second = site.refresh("refresh", &first);
    assert_eq!(site.outcome("read", &second), "200");
    site.refresh("refresh", &first);
    assert_eq!(
        site.outcome("read", &second),
        "401 access_token_not_approved"
    );
}

#[test]
fn an_app_cannot_fill_the_store() {
    let site = OAuthSite::start();
    let code = TokenRecord {
        kind: OAuthTokenKind::Code,
        app_id: "web-id".to_owned(),
        ..TokenRecord::default()
    };
    let share = code.storage_quota_request(0);
    assert!(
        site.ingress
            .count_quota(QuotaRequest {
                weight: share.allowed,
                ..share
            })
            .now_or_never()
            .unwrap()
            .is_allowed
    );
    assert_eq!(
        site.post("code", "response_type=code&client_id=web").status,
        429
    );
    assert_eq!(site.outcome("read", &site.ask("token", PASSWORD)), "200");
}

#[test]
fn a_browser_is_sent_only_to_the_callback_of_the_app() {
    let site = OAuthSite::start();
    let get = |target: &str| site.ingress.get(&site.proxy, target, &[]);
    for uri in [
        "https://evil.example/",
        "https://web.example/back/else",
        "https://web.example/back%23a",
    ] {
        for start in [
            "/p/code?response_type=code",
            "/p/implicit?response_type=token",
        ] {
            assert_eq!(
                get(&format!("{start}&client_id=web&redirect_uri={uri}")).status,
                400,
                "{start} {uri}"
            );
        }
    }
    for (target, status) in [
        (
            "/p/code?client_id=web&redirect_uri=https://web.example/second",
            302,
        ),
        (
            "/p/code?client_id=cli&redirect_uri=https://evil.example/",
            400,
        ),
        ("/p/free?client_id=web&to=https://evil.example/", 400),
        ("/p/free?client_id=cli&to=https://cli.example/", 200),
    ] {
        assert_eq!(
            get(&format!("{target}&response_type=code")).status,
            status,
            "{target}"
        );
    }
    let response = get("/p/implicit?response_type=token&client_id=web&state=a%26b");
    let fragment = response.headers["location"]
        .to_str()
        .unwrap()
        .strip_prefix("https://web.example/back#")
        .unwrap();
    let tokens: Value = pairs::pairs(fragment).collect();
    assert_eq!(
        (
            site.outcome("read", &tokens).as_str(),
            text(&tokens, "state")
        ),
        ("200", "a&b")
    );
}

#[test]
fn a_refresh_token_is_good_once_unless_the_policy_reuses_it() {
    let site = OAuthSite::start();
    let first = site.ask("token", PASSWORD);
    assert_eq!(
        outcome(&site.call("read", text(&first, "refresh_token"))),
        "401 invalid_access_token"
    );
    assert_eq!(
        site.refresh("again", &first)["refresh_token"],
        first["refresh_token"]
    );
    let second = site.refresh("refresh", &first);
    assert_eq!(
        json!([second["refresh_count"], second["tier"], second["inner"]]),
        json!(["2", "one", null])
    );
    assert_eq!(site.outcome("read", &second), "200");
    assert_eq!(site.refresh("refresh", &first)["error"], "invalid_grant");
    site.ingress.clock.advance(30 * 24 * 3_600_000);
    assert_eq!(
        site.refresh("refresh", &second)["error_description"],
        "Refresh Token expired"
    );
}

#[test]
fn an_invalidated_token_takes_its_partner_with_it() {
    let site = OAuthSite::start();
    for kind in ["access_token", "refresh_token"] {
        let tokens = site.ask("token", PASSWORD);
        assert_eq!(site.manage("invalidate", &tokens, kind).status, 200);
        assert_eq!(
            site.outcome("read", &tokens),
            "401 access_token_not_approved"
        );
        assert_eq!(site.refresh("refresh", &tokens)["error"], "invalid_grant");
        assert_eq!(site.manage("validate", &tokens, kind).status, 200);
        assert_eq!(site.outcome("read", &tokens), "200");
        assert_eq!(
            site.outcome("read", &site.refresh("refresh", &tokens)),
            "200"
        );
    }
    assert_eq!(site.post("invalidate", "token=invented").status, 200);
    assert_eq!(
        outcome(&site.post("invalidate", "")),
        "500 FailedToResolveToken"
    );
}

#[test]
fn a_revocation_ends_the_tokens_that_exist_whatever_the_clocks_say() {
    for (form, ended) in [
        ("app_id=web-id", [true, true]),
        ("enduser_id=bob", [true, false]),
        ("app_id=web-id&enduser_id=bob", [true, false]),
        ("app_id=cli-id&enduser_id=bob", [false, false]),
    ] {
        let site = OAuthSite::start();
        let tokens = [
            site.ask("token", PASSWORD),
            site.ask("token", "grant_type=client_credentials"),
        ];
        site.ingress.clock.shift_wall_clock(-5_000);
        assert_eq!(site.post("revoke", form).status, 200);
        assert_eq!(
            tokens
                .each_ref()
                .map(|tokens| site.outcome("read", tokens) != "200"),
            ended,
            "{form}"
        );
        site.ingress.clock.shift_wall_clock(-5_000);
        let next = site.refresh("refresh", &tokens[0]);
        assert_eq!(site.outcome("read", &next), "200");
        site.post("cascade", form);
        assert_eq!(
            site.refresh("refresh", &next)["error"] == "invalid_grant",
            ended[0],
            "{form}"
        );
    }
    assert_eq!(
        outcome(&OAuthSite::start().post("revoke", "")),
        "500 EmptyAppAndEndUserId"
    );
}

#[test]
fn a_new_access_token_is_in_a_variable_without_the_name_of_the_policy() {
    let site = OAuthSite::showing(&["apigee.access_token"]);
    let response = site.post("quiet", &format!("grant_type=client_credentials&{WEB}"));
    assert_eq!(
        outcome(&site.call("read", response.headers["d-0"].to_str().unwrap())),
        "200"
    );
}

#[test]
fn policies_read_change_and_delete_a_token() {
    let site = OAuthSite::showing(&[
        "oauthv2accesstoken.get.accesstoken.tier",
        "oauthv2accesstoken.get.status",
    ]);
    let tokens = site.ask("token", PASSWORD);
    assert_eq!(site.manage("set", &tokens, "access_token").status, 200);
    let response = site.manage("get", &tokens, "access_token");
    assert_eq!(
        [&response.headers["d-0"], &response.headers["d-1"]],
        ["top", "approved"]
    );
    assert_eq!(site.refresh("refresh", &tokens)["tier"], "top");
    assert_eq!(site.manage("delete", &tokens, "access_token").status, 200);
    assert_eq!(
        outcome(&site.manage("get", &tokens, "access_token")),
        "404 invalid_access_token"
    );
    assert_eq!(
        outcome(&site.manage("validate", &tokens, "access_token")),
        "404 invalid_access_token"
    );
    assert_eq!(site.outcome("read", &tokens), "401 invalid_access_token");
}

#[test]
fn a_token_of_another_server_is_stored_only_if_the_flow_has_accepted_its_client() {
    let site = OAuthSite::start();
    let import = |rest: &str| {
        site.post(
            "import",
            &format!("grant_type=client_credentials&token=theirs&{rest}"),
        )
        .status
    };
    assert_eq!(import("client_id=web"), 401);
    assert_eq!(import("client_id=web&known=true"), 200);
    assert_eq!(import("client_id=cli&known=true"), 400);
    assert_eq!(site.call("read", "theirs").headers["d-0"], "web");
}

#[test]
fn a_signed_token_needs_its_signature_and_can_be_revoked() {
    let site = OAuthSite::start();
    let tokens = site.ask("sign", "grant_type=client_credentials");
    assert_eq!(site.outcome("signed", &tokens), "200");
    let (signed, _) = text(&tokens, "access_token").rsplit_once('.').unwrap();
    assert_eq!(
        outcome(&site.call("signed", &format!("{signed}.AAAA"))),
        "401 InvalidJWTSignature"
    );
    site.manage("invalidate", &tokens, "access_token");
    assert_eq!(
        site.outcome("signed", &tokens),
        "401 access_token_not_approved"
    );
    // Another cluster with the same key has no record of it.
    assert_eq!(OAuthSite::start().outcome("signed", &tokens), "200");
}

#[test]
fn neither_the_store_nor_a_trace_has_a_token() {
    let site = OAuthSite::showing(&["access_token"]);
    let tokens = site.ask("token", PASSWORD);
    let header = format!("Bearer {}", text(&tokens, "access_token"));
    let trace = site
        .ingress
        .trace(&site.proxy, "/p/read", &[("authorization", &header)]);
    let all = format!("{:?} {trace:?}", site.ingress.tokens.lock().values);
    assert!(
        !all.contains(text(&tokens, "access_token"))
            && !all.contains(text(&tokens, "refresh_token")),
        "{all}"
    );
}

#[test]
fn a_step_that_issues_or_accepts_a_token_names_its_client() {
    let site = OAuthSite::showing(&[
        "apigee.client_id",
        "apigee.developer.app.name",
        "apigee.access_token",
    ]);
    let issued = site.post("token", &format!("{PASSWORD}&{WEB}"));
    let tokens = body(&issued);
    let token = text(&tokens, "access_token");
    for response in [site.call("read", token), issued] {
        assert_eq!(
            ["d-0", "d-1", "d-2"].map(|name| &response.headers[name]),
            ["web", "web", token]
        );
    }
    assert_eq!(
        site.manage("get", &tokens, "access_token").headers["d-0"],
        "",
        "a look-up accepts no client"
    );
}

#[test]
fn without_the_store_no_token_is_issued_or_accepted() {
    let site = OAuthSite::start();
    let tokens = site.ask("token", PASSWORD);
    site.ingress.tokens.lock().is_down = true;
    assert_eq!(site.outcome("read", &tokens), "503 temporarily_unavailable");
    assert_eq!(site.post("token", &format!("{PASSWORD}&{WEB}")).status, 503);
}

#[test]
fn a_policy_that_would_check_less_than_it_says_is_refused() {
    for (operation, rest, error) in [
        (
            "VerifyAccessToken",
            "<Scopes>admin</Scopes>",
            "<Scopes> has no effect",
        ),
        (
            "VerifyAccessToken",
            "<Scope/><Scope>admin</Scope>",
            "<Scope> has no effect",
        ),
        ("VerifyToken", "", "InvalidOperation"),
        ("", "", "OperationRequired"),
        ("InvalidateToken", "<Tokens/>", "TokenValueRequired"),
        (
            "GenerateAccessToken",
            "<ExpiresIn>0</ExpiresIn>",
            "InvalidValueForExpiresIn",
        ),
        (
            "VerifyJWTAccessToken",
            "<Algorithm>none</Algorithm>",
            "InvalidValueForJWTAlgorithm",
        ),
    ] {
        let (proxy, problems) = TestBundle::new(&[&oauth("O", operation, rest)]).try_compile();
        assert!(
            proxy.is_none() && problems.to_string().contains(error),
            "{operation} {rest}: {problems}"
        );
    }
}

#[test]
fn a_revocation_for_an_unknown_app_fails() {
    assert_eq!(
        outcome(&OAuthSite::start().post("revoke", "app_id=web")),
        "404 app_id_not_found"
    );
}

#[test]
fn a_client_without_credentials_gets_401() {
    let key = "<VerifyAPIKey name='V'><APIKey ref='request.header.key'/></VerifyAPIKey>";
    let token = oauth(
        "V",
        "VerifyAccessToken",
        "<AccessToken>request.header.token</AccessToken>",
    );
    for (policy, code) in [
        (key, "steps.oauth.v2.FailedToResolveAPIKey"),
        (&token, "oauth.v2.InvalidAccessToken"),
    ] {
        let response = TestIngress::default().get(&TestBundle::new(&[policy]).compile(), "/p", &[]);
        assert_eq!(response.status, 401);
        assert_eq!(body(&response)["fault"]["detail"]["errorcode"], code);
    }
}
