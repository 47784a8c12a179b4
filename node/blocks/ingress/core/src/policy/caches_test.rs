//! The keys, times and faults of the policies of the cache.

use crate::cache::CacheError;
use crate::testing::{TestBundle, TestIngress};

#[test]
fn a_cache_that_fails_raises_a_fault_and_never_looks_like_a_miss() {
    for (kind, continues, failure, status, code) in [
        (
            "LookupCache",
            false,
            CacheError::Unavailable,
            503,
            "lookupcache.CacheUnavailable",
        ),
        (
            "LookupCache",
            true,
            CacheError::Unavailable,
            503,
            "lookupcache.CacheUnavailable",
        ),
        (
            "InvalidateCache",
            false,
            CacheError::Unavailable,
            503,
            "invalidatecache.CacheUnavailable",
        ),
        (
            "PopulateCache",
            false,
            CacheError::Full,
            503,
            "populatecache.CacheFull",
        ),
        ("PopulateCache", true, CacheError::Full, 200, ""),
    ] {
        let ingress = TestIngress::default();
        ingress.shared_cache.lock().failure = Some(failure);
        let policy = format!("<{kind} name='C' continueOnError='{continues}'/>");
        let response = ingress.get(&TestBundle::new(&[&policy]).compile(), "/p", &[]);
        assert_eq!(response.status, status, "{policy}");
        assert!(
            response.text().unwrap_or_default().contains(code),
            "{policy}"
        );
    }
}

#[test]
fn a_prefix_and_a_context_say_which_entries_are_purged() {
    let key = |prefix: &str, fragment: &str| {
        format!(
            "<CacheKey>{prefix}<KeyFragment>{fragment}</KeyFragment></CacheKey><CacheResource>c</CacheResource>"
        )
    };
    let run = |ingress: &TestIngress, kind: &str, elements: &str| {
        let policy = format!("<{kind} name='C'>{elements}</{kind}>");
        let response = ingress.get(
            &TestBundle::new(&[&policy])
                .dump(&["lookupcache.C.cachehit"])
                .compile(),
            "/p",
            &[],
        );
        response.headers["d-0"] == "true"
    };
    let user = "<Prefix>user</Prefix>";
    let children = "<PurgeChildEntries>true</PurgeChildEntries>";
    let of_proxy =
        |proxy: &str| format!("<CacheContext><APIProxyName>{proxy}</APIProxyName></CacheContext>");
    for (purged, left) in [
        (key(user, "1") + children, [false, false, true, true]),
        (key(user, "1"), [false, true, true, true]),
        (key("", "1") + children, [true, true, false, true]),
        (key("", "") + children, [true; 4]),
        (
            format!("<CacheResource>c</CacheResource>{children}"),
            [true, true, false, false],
        ),
        (
            key("<Prefix ref='unset'>user</Prefix>", "1"),
            [false, true, true, true],
        ),
        (
            key("<Prefix ref='request.verb'>user</Prefix>", "1"),
            [true; 4],
        ),
        (key("<Prefix>/P/default</Prefix>", "1"), [true; 4]),
        (
            key("", "1") + "<Scope>Proxy</Scope>",
            [true, true, false, true],
        ),
        (
            key("", "1") + "<CacheContext><APIProxyName ref='request.verb'/></CacheContext>",
            [true; 4],
        ),
        (
            key("", "1") + "<CacheContext><ProxyName>other</ProxyName></CacheContext>",
            [true; 4],
        ),
        (key("", "1") + &of_proxy("P"), [true, true, false, true]),
        (key("", "1") + &of_proxy("other"), [true; 4]),
    ] {
        let entries = [key(user, "1"), key(user, "2"), key("", "1"), key("", "2")];
        let ingress = TestIngress::default();
        for entry in &entries {
            run(
                &ingress,
                "PopulateCache",
                &format!("{entry}<Source>request.verb</Source>"),
            );
        }
        run(&ingress, "InvalidateCache", &purged);
        assert_eq!(
            entries.map(|entry| run(&ingress, "LookupCache", &entry)),
            left,
            "{purged}"
        );
    }
}

#[test]
fn two_targets_share_an_entry_only_if_its_scope_says_so() {
    let steps = "<PreFlow><Request><Step><Name>L</Name></Step><Step><Name>P</Name></Step></Request></PreFlow>";
    for (scope, is_shared) in [
        ("Exclusive", "false"),
        ("Target", "false"),
        ("Proxy", "true"),
        ("Application", "true"),
    ] {
        let ingress = TestIngress::default();
        let look = format!("<LookupCache name='L'><Scope>{scope}</Scope></LookupCache>");
        let fill = format!("<PopulateCache name='P'><Scope>{scope}</Scope></PopulateCache>");
        for (target, is_hit) in [("east", "false"), ("east", "true"), ("west", is_shared)] {
            let bundle = to_target(
                TestBundle::new(&[]).with_policies(&[&look, &fill]),
                target,
                steps,
            );
            let response = ingress.get(
                &bundle.dump(&["lookupcache.L.cachehit"]).compile(),
                "/p",
                &[],
            );
            assert_eq!(response.headers["d-0"], is_hit, "{scope} {target}");
        }
    }
}

#[test]
fn a_target_stores_a_response_in_the_scope_of_the_look_up() {
    let stores = "<PostFlow><Response><Step><Name>R</Name></Step></Response></PostFlow>";
    let proxy = to_target(
        TestBundle::new(&["<ResponseCache name='R'/>"]),
        "east",
        stores,
    )
    .compile();
    let ingress = TestIngress::default();
    for _ in 0..2 {
        ingress.get(&proxy, "/p", &[]);
    }
    assert_eq!(ingress.request_lines().len(), 1);
}

#[test]
fn an_entry_lives_as_long_as_its_settings_say() {
    const CENTURY: u128 = 100 * 365 * 86_400_000;
    for (settings, millis) in [
        ("<TimeoutInSec>3600.5</TimeoutInSec>", 3_600_500),
        ("<TimeoutInSec>1e99</TimeoutInSec>", CENTURY),
        ("<TimeoutInSec>NaN</TimeoutInSec>", 300_000),
        ("<TimeoutInSec>-1</TimeoutInSec>", 300_000),
        (
            "<TimeoutInSec>1</TimeoutInSec><TimeoutInSeconds>2</TimeoutInSeconds>",
            2_000,
        ),
        (
            "<TimeoutInSec/><TimeOfDay>01:00:00</TimeOfDay><ExpiryDate>01-01-9999</ExpiryDate>",
            CENTURY,
        ),
    ] {
        let ingress = TestIngress::default();
        let policy = format!(
            "<PopulateCache name='P'><ExpirySettings>{settings}</ExpirySettings></PopulateCache>"
        );
        ingress.get(&TestBundle::new(&[&policy]).compile(), "/p", &[]);
        assert_eq!(
            ingress.shared_cache.lock().last_time_to_live.as_millis(),
            millis,
            "{settings}"
        );
    }
}

fn to_target(mut bundle: TestBundle, name: &'static str, flows: &str) -> TestBundle {
    bundle.target_name = Some(name);
    bundle
        .with_target(flows)
        .with_target("<HTTPTargetConnection><URL>http://stub/</URL></HTTPTargetConnection>")
}
