//! No reading of a verb, a host, a path or a header leads around a key, wherever the bundle has
//! its condition.

use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderValue};

use crate::message::FORM;
use crate::testing::{TestBundle, TestIngress};

const VERIFY: &str = "<VerifyAPIKey name='V'><APIKey ref='request.queryparam.key'/></VerifyAPIKey>";
const KEY: &str = "<Request><Step><Name>V</Name></Step></Request>";
const EXTRACT: &str = "<ExtractVariables name='E'><URIPath><Pattern>/users/{user}</Pattern></URIPath></ExtractVariables>";

/// `request`: the verb and the target, then names and values of headers.
fn status(bundle: &TestBundle, request: &str) -> u16 {
    let words: Vec<&str> = request.split(' ').collect();
    let headers: Vec<_> = words[2..]
        .chunks(2)
        .map(|pair| (pair[0], pair[1]))
        .collect();
    TestIngress::default()
        .send(&bundle.compile(), words[0], words[1], &headers, None)
        .status
        .as_u16()
}

fn with_endpoint(elements: &str) -> TestBundle {
    TestBundle::new(&[EXTRACT])
        .with_policies(&[VERIFY])
        .with_endpoint(elements)
        .in_environment("apiKeys: [{key: k}]")
}

/// Checks a key that depends on the condition of a step, of a flow, and of a route rule.
fn check(condition: &str, requests: &[(&str, u16)]) {
    let when = format!("<Condition>{}</Condition>", condition.replace('\'', "\""));
    let step = with_endpoint(&format!(
        "<PostFlow><Request><Step><Name>V</Name>{when}</Step></Request></PostFlow>"
    ));
    let flow = with_endpoint(&format!("<Flows><Flow>{when}{KEY}</Flow><Flow/></Flows>"));
    let url = "<URL>http://a</URL>";
    let rules = format!(
        "<RouteRule>{when}<TargetEndpoint>default</TargetEndpoint></RouteRule><RouteRule>{url}</RouteRule>"
    );
    let target =
        format!("<PreFlow>{KEY}</PreFlow><HTTPTargetConnection>{url}</HTTPTargetConnection>");
    let route = with_endpoint(&rules).with_target(&target);
    for (request, expected) in requests {
        let found = [&step, &flow, &route].map(|bundle| status(bundle, request));
        assert_eq!(found, [*expected; 3], "{condition}: {request}");
    }
}

#[test]
fn a_key_on_a_path_holds_in_any_case_and_with_a_final_slash() {
    for condition in [
        "proxy.pathsuffix MatchesPath '/myAdmin'",
        "proxy.pathsuffix = '/myAdmin'",
        "'/p/myAdmin' = request.path",
        "request.uri Matches '*/myAdmin'",
        "proxy.pathsuffix JavaRegex '/myAdmi[a-z]'",
    ] {
        check(
            condition,
            &[
                ("GET /p/myAdmin", 401),
                ("GET /p/Other/", 200),
                ("GET /p", 200),
            ],
        );
        let others = [
            "GET /p/myadmin",
            "GET /p/myAdmin/",
            "GET /p/MYADMIN/",
            "GET /p/MYADMIN%2F",
            "GET /p/MYADMIN;x",
        ];
        check(condition, &others.map(|request| (request, 400)));
    }
    check(
        "proxy.pathsuffix ~/ '/admin/'",
        &[("GET /p/admin/", 401), ("GET /p/admin", 400)],
    );
    check(
        "not (proxy.pathsuffix ~/ '/pets/*')",
        &[
            ("GET /p/pets/Tom", 200),
            ("GET /p/pets/", 400),
            ("GET /p/PETS/1", 401),
        ],
    );
    check(
        "not (proxy.pathsuffix ~~ '/(?!admin).*')",
        &[("GET /p/Shop", 200), ("GET /p/Admin", 400)],
    );
    check(
        "user = 'root'",
        &[
            ("GET /p/users/root", 401),
            ("GET /p/users/Root", 400),
            ("GET /p/users/Ann", 200),
        ],
    );
    check(
        "user != null",
        &[
            ("GET /p/users/ann", 401),
            ("GET /p/USERS/ann", 400),
            ("GET /p/users/ann/", 400),
        ],
    );
}

#[test]
fn a_key_on_all_below_a_path_guards_that_path_unless_it_has_its_own_rule() {
    for rule in [
        "~/ '/admin/**'",
        "~ '/admin/*'",
        "~~ '^/admin/.*$'",
        "=| '/admin/'",
    ] {
        let requests = [
            ("GET /p/admin/", 401),
            ("GET /p/admin", 400),
            ("GET /p/ADMIN", 400),
            ("GET /p/admins", 200),
        ];
        check(&format!("proxy.pathsuffix {rule}"), &requests);
    }
    let when = |path: &str| format!("<Condition>proxy.pathsuffix ~/ \"{path}\"</Condition>");
    let flows = format!(
        "<Flows><Flow>{}{KEY}</Flow><Flow>{}</Flow></Flows>",
        when("/pets/**"),
        when("/pets")
    );
    assert_eq!(status(&with_endpoint(&flows), "GET /p/pets"), 200);
}

#[test]
fn a_spelling_may_miss_a_variable_on_which_no_check_depends() {
    check(
        "request.header.x = 'a'",
        &[("GET /p/users/7/", 200), ("GET /p/USERS/7", 200)],
    );
    let copy = "<AssignMessage name='A'><AssignVariable><Name>copy</Name><Template>{user}</Template></AssignVariable>\
                <IgnoreUnresolvedVariables>true</IgnoreUnresolvedVariables></AssignMessage>";
    for (variable, expected) in [("request.verb", 200), ("copy", 400)] {
        let flows = format!(
            "<Flows><Flow><Condition>{variable} = \"boss\"</Condition>{KEY}</Flow></Flows>"
        );
        let bundle = TestBundle::new(&[EXTRACT, copy])
            .with_policies(&[VERIFY])
            .with_endpoint(&flows)
            .in_environment("apiKeys: [{key: k}]");
        assert_eq!(
            status(&bundle, "GET /p/users/boss/"),
            expected,
            "{variable}"
        );
    }
}

#[test]
fn a_key_on_a_verb_holds_for_the_verb_in_a_form() {
    let flows = format!(
        "<Flows><Flow><Condition>request.verb = \"DELETE\"</Condition>{KEY}</Flow></Flows>"
    );
    let proxy = with_endpoint(&flows).compile();
    assert!(proxy.names.reads_request(&HeaderMap::from_iter([(
        CONTENT_TYPE,
        HeaderValue::from_static(FORM)
    )])));
    for (kind, body, expected) in [
        (FORM, "a=1&%5Fmethod=delete", 400),
        (FORM, "_method=A&_method=B&_method=C&_method=DELETE", 400),
        (
            "application/x-www-form-urlencoded; x=é",
            "_method=DELETE",
            400,
        ),
        (FORM, "_method=PUT", 200),
        ("text/plain", "_method=DELETE", 200),
    ] {
        let response = TestIngress::default().send(
            &proxy,
            "POST",
            "/p",
            &[("content-type", kind)],
            Some(body),
        );
        assert_eq!(response.status.as_u16(), expected, "{body}");
    }
}

#[test]
fn continue_on_error_lets_no_reading_around_a_key() {
    let extract = EXTRACT.replace("name='E'", "name='E' continueOnError='true'");
    let key = "<PostFlow><Request><Step><Name>V</Name><Condition>user != null</Condition></Step></Request></PostFlow>";
    let bundle = TestBundle::new(&[extract.as_str()])
        .with_policies(&[VERIFY])
        .with_endpoint(key)
        .in_environment("apiKeys: [{key: k}]");
    for (path, expected) in [
        ("users/ann", 401),
        ("USERS/ann", 400),
        ("users/ann/", 400),
        ("users%2Fann", 400),
        ("pets", 200),
    ] {
        assert_eq!(
            status(&bundle, &format!("GET /p/{path}")),
            expected,
            "{path}"
        );
    }
}

#[test]
fn a_request_that_skips_no_step_in_any_reading_is_served() {
    check("proxy.pathsuffix ~/ '/pets/*'", &[("GET /p/pets", 200)]);
    check(
        "proxy.pathsuffix ~/ '/pets/**'",
        &[("GET /p/petshop", 200), ("GET /p/pets/Tom/?key=k", 200)],
    );
    check(
        "proxy.pathsuffix ~~ '(?i)/admin/?'",
        &[("GET /p/ADMIN/", 401), ("GET /p/ADMIN/?key=k", 200)],
    );
    check(
        "proxy.pathsuffix ~~ '.*[A-Z].*' or proxy.pathsuffix ~ '*/'",
        &[("GET /p/a", 200), ("GET /p/A", 401)],
    );
    check("request.header.x = 'a'", &[("GET /p/A x A", 200)]);
}

#[test]
fn a_key_on_a_verb_holds_for_head_and_for_overrides() {
    check(
        "request.verb = 'GET'",
        &[
            ("HEAD /p", 401),
            ("HEAD /p?key=k", 200),
            ("get /p", 400),
            ("POST /p", 200),
        ],
    );
    check(
        "request.verb != 'GET'",
        &[
            ("HEAD /p", 401),
            ("GET /p", 200),
            ("GET /p x-http-method PUT", 400),
        ],
    );
    check("request.verb != 'HEAD'", &[("HEAD /p", 200)]);
    check(
        "request.verb = DELETE and proxy.pathsuffix = '/a'",
        &[
            ("POST /p/A/ x-http-method-override delete", 400),
            ("POST /p/a?_method=DELETE", 400),
            ("POST /p/a?_method=A,B,DELETE", 400),
            ("POST /p/a?_method=PUT", 200),
            ("POST /p/b?_method=DELETE", 200),
        ],
    );
}

#[test]
fn a_key_on_a_host_holds_for_all_ports() {
    check(
        "request.header.host = 'Admin'",
        &[
            ("GET /p host admin:1", 401),
            ("GET /p?key=k host admin:1", 200),
        ],
    );
    check(
        "client.host = 'admin:1'",
        &[
            ("GET /p host admin:1", 401),
            ("GET /p host admin", 400),
            ("GET /p host a", 200),
        ],
    );
}

#[test]
fn a_key_on_a_header_holds_for_each_of_its_values() {
    check(
        "request.header.x-role = 'admin'",
        &[
            ("GET /p x-role admin", 401),
            ("GET /p x-role a x-role b", 200),
            ("GET /p?key=k x-role admin x-role admin", 200),
            ("GET /p x-role a x-role admin", 400),
            ("GET /p x-role a,admin,b", 400),
            ("GET /p x_role admin", 400),
        ],
    );
    // The check is for all but the known roles, and the second value is none of them.
    check(
        "request.header.x-role != 'guest' and request.header.x-role != 'user'",
        &[
            ("GET /p x-role user", 200),
            ("GET /p x-role guest x-role user x-role admin", 400),
        ],
    );
    check(
        "request.header.x-tenant != request.queryparam.tenant",
        &[
            ("GET /p?tenant=own x-tenant own", 200),
            ("GET /p?tenant=own x-tenant own x-tenant victim", 400),
        ],
    );
    check(
        "request.header.x-amount > 100",
        &[("GET /p x-amount 5 x-amount 500", 400)],
    );
    check(
        "request.header.x-debug",
        &[("GET /p x-debug false x-debug true", 400)],
    );
}

const COPY_ROLE: &str = "<AssignMessage name='A'><AssignVariable><Name>role</Name>\
                         <Ref>request.header.x-role</Ref></AssignVariable></AssignMessage>";

/// Builds a proxy that runs `policy`, and then needs a key if the variable `role` is `admin`.
fn with_key_for_admin(policy: &str) -> TestBundle {
    let flows = format!("<Flows><Flow><Condition>role = \"admin\"</Condition>{KEY}</Flow></Flows>");
    TestBundle::new(&[policy])
        .with_policies(&[VERIFY])
        .with_endpoint(&flows)
        .in_environment("apiKeys: [{key: k}]")
}

#[test]
fn a_key_on_the_copy_of_a_header_holds_for_each_of_its_values() {
    let bundle = with_key_for_admin(COPY_ROLE);
    for (request, expected) in [
        ("GET /p", 200),
        ("GET /p x-role a", 200),
        ("GET /p x_other admin", 200),
        ("GET /p x-role admin", 401),
        ("GET /p x-role a x-role admin", 400),
        ("GET /p x-role a\u{a0} x-role admin", 400),
        ("GET /p x_role admin", 400),
    ] {
        assert_eq!(status(&bundle, request), expected, "{request}");
    }
}

#[test]
fn a_key_on_a_part_of_a_header_holds_for_each_of_its_lines() {
    for (element, name) in [("Header", "x-role"), ("Variable", "request.header.x-role")] {
        let bundle = with_key_for_admin(&format!(
            "<ExtractVariables name='E'><{element} name='{name}'>\
             <Pattern>is={{role}}</Pattern></{element}></ExtractVariables>"
        ));
        for (request, expected) in [
            ("GET /p", 200),
            ("GET /p x-role is=a,b", 200),
            ("GET /p x-role is=a x-role is=a", 200),
            ("GET /p x-role is=admin", 401),
            ("GET /p x-role is=a x-role is=admin", 400),
            ("GET /p x-role is=a,b x-role is=admin", 400),
            ("GET /p x-role other x-role is=admin", 400),
            ("GET /p x_role is=admin", 400),
        ] {
            assert_eq!(status(&bundle, request), expected, "{element}: {request}");
        }
    }
}

#[test]
fn lines_of_cookies_and_lines_that_no_check_depends_on_may_differ() {
    for (header, variable) in [("cookie", "role"), ("x-tag", "unread")] {
        let bundle = with_key_for_admin(&format!(
            "<ExtractVariables name='E'><Header name='{header}'>\
             <Pattern>is={{{variable}}}</Pattern></Header></ExtractVariables>"
        ));
        let request = format!("GET /p {header} is=a {header} theme=dark");
        assert_eq!(status(&bundle, &request), 200, "{request}");
    }
}

#[test]
fn a_header_whose_name_begins_like_that_of_a_list_is_no_list() {
    for name in ["preferred-role", "accept-role", "x-forwarded-user"] {
        let request = format!("GET /p {name} a {name} admin");
        check(
            &format!("request.header.{name} = 'admin'"),
            &[(&request, 400)],
        );
    }
}

#[test]
fn the_lists_and_commas_of_ordinary_clients_are_no_other_reading() {
    for (condition, request) in [
        (
            "request.header.accept = 'application/xml'",
            "GET /p accept text/html,application/xml",
        ),
        (
            "request.header.user-agent ~ '*Mobile*'",
            "GET /p user-agent Mozilla(KHTML,Gecko)Mobile",
        ),
        (
            "request.header.x-forwarded-for != '1.1.1.1'",
            "GET /p x-forwarded-for 1.1.1.1 x-forwarded-for 10.0.0.1",
        ),
        (
            "request.header.accept-language = 'de'",
            "GET /p accept-language en,de",
        ),
        ("request.header.sec-ch-ua = 'b'", "GET /p sec-ch-ua a,b"),
        ("request.header.x-role.1 = 'admin'", "GET /p x-role a,admin"),
    ] {
        check(condition, &[(request, 200)]);
    }

    let ids: Vec<_> = (0..1_000).map(|id| id.to_string()).collect();
    let request = format!("GET /p x-ids {}", ids.join(","));
    check("request.header.x-ids = null", &[(&request, 200)]);
    check("request.header.x-ids = 'all'", &[(&request, 400)]);
}

#[test]
fn a_request_that_would_skip_a_step_of_the_response_reaches_no_target() {
    let flow = "<Flows><Flow><Condition>proxy.pathsuffix = \"/a\"</Condition>\
                <Response><Step><Name>V</Name></Step></Response></Flow></Flows>";
    let proxy = with_endpoint(flow)
        .with_endpoint("<RouteRule><URL>http://a</URL></RouteRule>")
        .compile();
    let ingress = TestIngress::default();
    assert_eq!(ingress.get(&proxy, "/p/a/", &[]).status, 400);
    assert!(ingress.request_lines().is_empty());
}

#[test]
fn a_claim_stays_one_name_in_the_path_of_a_target() {
    let claim = "<AssignMessage name='A'><AssignVariable><Name>jwt.J.claim.subject</Name><Value>%61nn;/x</Value>\
                 </AssignVariable></AssignMessage>";
    let route =
        "<RouteRule><URL>callboard://app/shop/users/{jwt.J.claim.subject}</URL></RouteRule>";
    let ingress = TestIngress::default();
    ingress.get(
        &TestBundle::new(&[claim]).with_endpoint(route).compile(),
        "/p",
        &[],
    );
    assert_eq!(ingress.request_lines(), ["GET /users/%2561nn%3B%2Fx"]);
}
