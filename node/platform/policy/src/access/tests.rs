//! Access lists as users write them, and which calls they allow.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn read(spec: Value) -> Result<Option<AccessList>, IncompleteIdentity> {
    AccessList::from_spec(&serde_json::from_value(spec).unwrap())
}

fn identity(app_id: &str) -> CallerIdentity {
    CallerIdentity {
        trust_domain: "public".to_owned(),
        namespace: "default".to_owned(),
        app_id: app_id.to_owned(),
    }
}

/// A list that denies by default, and one caller that may do what these operations allow.
fn allowing(operations: Value) -> AccessList {
    let policy = json!({
        "appId": "shop", "namespace": "default", "trustDomain": "public", "defaultAction": "deny", "operations": operations
    });
    read(json!({"defaultAction": "deny", "policies": [policy]}))
        .unwrap()
        .unwrap()
}

fn get(list: &AccessList, path: &str) -> bool {
    list.allows(
        Some(&identity("shop")),
        CalledOperation::Http { path, verb: "GET" },
    )
}

#[test]
fn operations_are_found_by_their_patterns() {
    let allowed = |name: &str| json!([{"name": name, "httpVerb": ["*"], "action": "allow"}]);
    for (name, yes, no) in [
        (
            "/public",
            &["public", "PUBLIC", "public/extra", "public/a/b"][..],
            &["publicly", "admin", "", "a/public"][..],
        ),
        ("public/", &["public", "public/extra"], &["publi"]),
        (
            "/orders/*",
            &["orders/7", "orders"],
            &["orders/7/items", "other/7"],
        ),
        (
            "/orders/*/items",
            &["orders/7/items", "orders/7/items/3"],
            &["orders/7", "orders/items", "orders/7/8/items"],
        ),
        (
            "/orders/**",
            &["orders/7", "orders/7/items/3", "orders"],
            &["order"],
        ),
        ("/get*", &["get", "getall", "getall/x"], &["ge", "forget"]),
        ("/a*b*c", &["abc", "a-b-b-c", "abbc/d"], &["ab", "acb", "a"]),
        ("/*", &["one", ""], &["one/two"]),
        ("/**", &["one", "one/two", ""], &[]),
        ("/", &[""], &["one"]),
    ] {
        let list = allowing(allowed(name));
        for path in yes {
            assert!(get(&list, path), "{name} is for {path:?}");
        }
        for path in no {
            assert!(!get(&list, path), "{name} is not for {path:?}");
        }
    }
}

#[test]
fn the_first_operation_on_the_path_decides() {
    let rule =
        |name: &str, action: &str| json!({"name": name, "httpVerb": ["*"], "action": action});
    // The shorter one decides, whichever is written first; of those that match one name, the first.
    let list = allowing(json!([
        rule("/a/b", "deny"),
        rule("/a", "allow"),
        rule("/c*", "allow"),
        rule("/cd", "deny")
    ]));
    for (path, allowed) in [("a/b", true), ("a", true), ("cd", true), ("x", false)] {
        assert_eq!(get(&list, path), allowed, "{path}");
    }
    let list = allowing(json!([
        rule("/a/*", "deny"),
        rule("/a/b", "allow"),
        rule("/x", "allow"),
        rule("/x", "deny")
    ]));
    for path in ["a/b", "x"] {
        assert!(!get(&list, path), "{path}");
    }
    // An operation whose first names fit does not hide another one.
    let list = allowing(json!([rule("/a/*/c", "deny"), rule("/a/b", "allow")]));
    assert_eq!(
        ["a/b/c", "a/b/d", "a/x/d"].map(|path| get(&list, path)),
        [false, true, false]
    );
}

#[test]
fn verbs_count_for_http_and_actions_alone_for_grpc() {
    let list = allowing(json!([
        {"name": "/Orders", "httpVerb": ["GET", "PUT"], "action": "allow"},
        {"name": "/Orders", "httpVerb": ["PUT"], "action": "deny"},
        {"name": "/bare", "action": "allow"}
    ]));
    let caller = identity("shop");
    let http = |path, verb| list.allows(Some(&caller), CalledOperation::Http { path, verb });
    assert_eq!(
        ["GET", "PUT", "POST", "get"].map(|verb| http("orders", verb)),
        [true, false, false, false]
    );
    assert!(!http("bare", "GET"), "no verb is listed");
    let grpc = |method| list.allows(Some(&caller), CalledOperation::Grpc { method });
    assert_eq!(
        ["bare", "Bare", "Orders", "orders"].map(grpc),
        [true, false, false, false]
    );
}

#[test]
fn an_operation_that_denies_always_has_an_effect() {
    let policy = |operation: Value| json!({"appId": "shop", "namespace": "default", "trustDomain": "public", "operations": [operation]});
    let denying = |verbs: Value| policy(json!({"name": "/x", "httpVerb": verbs, "action": "deny"}));
    let caller = identity("shop");
    for (verbs, verb) in [
        (json!(["post"]), "POST"),
        (json!(["POST"]), "post"),
        (json!([]), "PUT"),
        (json!(["GET"]), "HEAD"),
    ] {
        let list = read(json!({"defaultAction": "allow", "policies": [denying(verbs)]}))
            .unwrap()
            .unwrap();
        assert!(
            !list.allows(Some(&caller), CalledOperation::Http { path: "x", verb }),
            "{verb}"
        );
    }
    for (policies, is_wrong) in [
        (vec![denying(json!(["GET,POST"]))], true),
        (vec![denying(json!(["GET"])), denying(json!(["PUT"]))], true),
        (
            vec![denying(json!(["get"])), denying(json!(["get"]))],
            false,
        ),
    ] {
        let spec: AccessSpec = serde_json::from_value(json!({"policies": policies})).unwrap();
        assert_eq!(spec.find_ineffective_rule().is_some(), is_wrong, "{spec:?}");
    }
}

#[test]
fn the_default_of_the_list_counts_for_a_caller_without_a_policy() {
    let policy = json!({"appId": "shop", "namespace": "default", "trustDomain": "public", "operations": [
        {"name": "/x", "httpVerb": ["*"], "action": "deny"}
    ]});
    for (default, allowed) in [
        ("allow", true),
        ("Allow", true),
        ("deny", false),
        ("maybe", false),
    ] {
        let list = read(json!({"defaultAction": default, "policies": [policy]}))
            .unwrap()
            .unwrap();
        let may = |caller: Option<&CallerIdentity>| {
            list.allows(
                caller,
                CalledOperation::Http {
                    path: "x",
                    verb: "GET",
                },
            )
        };
        let other_callers = [
            identity("other"),
            CallerIdentity {
                namespace: "n".to_owned(),
                ..identity("shop")
            },
            CallerIdentity {
                trust_domain: "t".to_owned(),
                ..identity("shop")
            },
        ];
        assert!(
            other_callers
                .iter()
                .all(|caller| may(Some(caller)) == allowed)
                && may(None) == allowed,
            "{default}"
        );
        assert!(!may(Some(&identity("shop"))));
        // A policy without a default of its own has that of the list.
        assert_eq!(get(&list, "y"), allowed, "{default}");
    }
}

#[test]
fn a_list_without_a_default_action_denies_unless_it_says_that_it_is_empty() {
    assert_eq!(read(json!({})), Ok(None));
    assert_eq!(read(json!({"policies": []})), Ok(None));
    for (spec, allowed) in [
        (json!({"trustDomain": "t"}), false),
        (json!({"trustDomain": "t", "policies": []}), true),
        (
            json!({"policies": [{"appId": "a", "namespace": "n", "trustDomain": "t"}]}),
            false,
        ),
    ] {
        assert_eq!(
            get(&read(spec.clone()).unwrap().unwrap(), "x"),
            allowed,
            "{spec}"
        );
    }
}

#[test]
fn a_policy_without_its_names_is_refused() {
    let error = read(
        json!({"policies": [{"appId": "a"}, {"namespace": "n", "trustDomain": "t"}, {"appId": "b", "namespace": "n"}]}),
    );
    assert_eq!(
        error.unwrap_err().to_string(),
        "invalid access control spec. missing trustdomain for apps: [a b], missing namespace for \
         apps: [a], missing app name on at least one of the app policies: true"
    );
}

/// The simple algorithm: try every length for each `*`.
fn is_like_slowly(name: &[u8], pattern: &[u8]) -> bool {
    match pattern.split_first() {
        None => name.is_empty(),
        Some((b'*', rest)) => (0..=name.len()).any(|from| is_like_slowly(&name[from..], rest)),
        Some((letter, rest)) => name.first() == Some(letter) && is_like_slowly(&name[1..], rest),
    }
}

proptest! {
    #[test]
    fn patterns_match_as_in_the_simple_algorithm(name in "[ab]{0,7}", pattern in "[ab*]{0,6}") {
        prop_assert_eq!(matches_wildcard(&pattern, &name), is_like_slowly(name.as_bytes(), pattern.as_bytes()));
    }

    /// A list that only denies allows no call.
    #[test]
    fn a_list_that_only_denies_allows_no_call(names in proptest::collection::vec("[/a*b]{0,6}", 0..5), path in "[ab]{1,2}(/[ab*]{1,2}){0,3}") {
        let operations: Vec<_> = names.iter().map(|name| json!({"name": name, "httpVerb": ["*"], "action": "deny"})).collect();
        prop_assert!(!get(&allowing(json!(operations)), &path));
    }
}
