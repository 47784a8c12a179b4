//! When flow hooks run, and what their faults do.

use std::sync::Arc;

use http::StatusCode;

use crate::bundle::{BundleFiles, BundleKind};
use crate::flow_hook::{AttachedHook, FlowHook, HookPoint};
use crate::message::HttpMessage;
use crate::route_settings::ShortOrFull;
use crate::routing::compile_route;
use crate::testing::{TestBundle, TestIngress};

const VERIFY: &str = "<VerifyAPIKey name='H'/>";

fn log(name: &str, text: &str) -> String {
    format!("<MessageLogging name='{name}'><File><Message>{text}</Message></File></MessageLogging>")
}

/// A proxy whose four flows log a line. Each point runs a shared flow with the policy, whose name
/// is `H`.
fn hooked(points: &[HookPoint], policy: &str) -> TestBundle {
    let flows = |step| {
        let step = format!("<Step><Name>{step}</Name></Step>");
        format!("<PostFlow><Request>{step}</Request><Response>{step}</Response></PostFlow>")
    };
    let mut bundle = TestBundle::new(&[])
        .with_policies(&[&log("P", "proxy"), &log("T", "target")])
        .with_endpoint(&flows("P"))
        .with_target(&flows("T"))
        .with_target("<HTTPTargetConnection><URL>http://a</URL></HTTPTargetConnection>");
    let mut shared = BundleFiles::new(BundleKind::SharedFlow);
    shared
        .files
        .insert("policies/H.xml".to_owned(), policy.to_owned().into());
    shared.files.insert(
        "sharedflows/default.xml".to_owned(),
        "<SharedFlow><Step>H</Step></SharedFlow>".into(),
    );
    bundle.shared_flows.insert("s".to_owned(), Arc::new(shared));
    let hooks: Vec<_> = points
        .iter()
        .map(|point| format!("{}: {{sharedFlow: s}}", point.name()))
        .collect();
    bundle.in_environment(&format!("flowHooks: {{{}}}", hooks.join(", ")))
}

/// The status, and the logged lines.
fn outcome(bundle: &TestBundle, ingress: &TestIngress) -> (u16, String) {
    let status = ingress.get(&bundle.compile(), "/p", &[]).status.as_u16();
    let lines = std::mem::take(&mut *ingress.logged.lock());
    (
        status,
        lines.join(" ").replace("node ", "").replace("FlowHook", ""),
    )
}

fn failing_target() -> TestIngress {
    TestIngress::new(|_| Ok(HttpMessage::response(StatusCode::NOT_FOUND)))
}

#[test]
fn hooks_run_around_the_flows_of_the_bundle() {
    let bundle = hooked(&HookPoint::ALL, &log("H", "{current.flow.name}"));
    let all = "PreProxy proxy PreTarget target target PostTarget proxy PostProxy";
    assert_eq!(
        outcome(&bundle, &TestIngress::default()),
        (200, all.to_owned())
    );
    assert_eq!(
        outcome(&bundle, &failing_target()),
        (404, "PreProxy proxy PreTarget target PostProxy".to_owned())
    );
    let without_target = bundle.with_endpoint("<RouteRule/>");
    assert_eq!(
        outcome(&without_target, &TestIngress::default()).1,
        "PreProxy proxy proxy PostProxy"
    );
}

#[test]
fn the_last_hook_changes_answers_and_faults() {
    let policy = "<AssignMessage name='H'><Set><Payload>[{message.status.code}]</Payload></Set>\
        <AssignTo createNew='false' type='response'/></AssignMessage>";
    let proxy = hooked(&[HookPoint::PostProxy], policy).compile();
    for (ingress, text) in [
        (TestIngress::default(), "[200]"),
        (failing_target(), "[404]"),
    ] {
        assert_eq!(ingress.get(&proxy, "/p", &[]).text().as_deref(), Some(text));
    }
}

#[test]
fn a_hook_gets_the_body_that_it_reads() {
    for (point, is_request) in HookPoint::ALL.into_iter().zip([true, true, false, false]) {
        let names = hooked(&[point], &log("H", "{message.content}"))
            .compile()
            .names
            .clone();
        assert_eq!(
            [
                names.reads_request(&http::HeaderMap::new()),
                names.reads_response()
            ],
            [is_request, !is_request]
        );
    }
}

#[test]
fn a_fault_of_a_hook_ends_the_request_unless_the_hook_continues() {
    for point in HookPoint::ALL {
        let mut bundle = hooked(&[point], VERIFY);
        assert_eq!(
            outcome(&bundle, &TestIngress::default()).0,
            401,
            "{point:?}"
        );
        bundle
            .environment
            .flow_hooks
            .get_mut(&point)
            .unwrap()
            .continue_on_error = true;
        assert_eq!(
            outcome(&bundle, &TestIngress::default()).0,
            200,
            "{point:?}"
        );
    }
}

#[test]
fn a_missing_shared_flow_fails_the_request_before_any_step() {
    for point in HookPoint::ALL {
        let mut bundle = hooked(&[point], VERIFY);
        bundle.shared_flows.clear();
        assert_eq!(
            outcome(&bundle, &TestIngress::default()),
            (500, String::new()),
            "{point:?}"
        );
        assert!(
            bundle
                .try_compile()
                .1
                .warnings
                .iter()
                .any(|warning| warning.file == point.name())
        );
    }
}

#[test]
fn an_answer_that_a_hook_has_cached_passes_no_step_twice() {
    let cache = "<ResponseCache name='H'><CacheKey><KeyFragment>k</KeyFragment></CacheKey>\
        <ExpirySettings><TimeoutInSeconds>60</TimeoutInSeconds></ExpirySettings></ResponseCache>";
    let bundle = hooked(&[HookPoint::PreProxy, HookPoint::PostProxy], cache);
    let ingress = TestIngress::default();
    assert_eq!(outcome(&bundle, &ingress).1, "proxy target target proxy");
    assert_eq!(outcome(&bundle, &ingress), (200, String::new()));
}

#[test]
fn a_hook_is_for_the_bundles_of_its_environment() {
    for (environment, status) in [("test", 401), ("default", 200)] {
        let mut bundle = hooked(&[], VERIFY);
        let hook = FlowHook {
            shared_flow: "s".to_owned(),
            continue_on_error: false,
            description: String::new(),
        };
        let attached = AttachedHook {
            environment: environment.to_owned(),
            point: HookPoint::PreProxy,
            hook,
        };
        bundle.environment.attached_hooks.push(attached);
        assert_eq!(outcome(&bundle, &TestIngress::default()).0, status);
        let route = compile_route(
            "/r",
            &ShortOrFull::Short("app:a".to_owned()),
            &bundle.environment,
        )
        .unwrap();
        assert_eq!(
            TestIngress::default()
                .get(&Arc::new(route), "/r", &[])
                .status,
            200
        );
    }
}
