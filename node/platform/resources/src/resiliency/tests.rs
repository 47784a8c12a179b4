//! Resources as users write them, and which policies then apply to which target.

use callboard_policy::resiliency::retry::FailureKind;
use callboard_policy::resiliency::{DEFAULT_LOOKUP_RETRY, ResiliencyPolicies, ResiliencyRule};
use serde_json::json;

use super::*;

fn read(spec: serde_json::Value) -> Result<ResiliencyResource, String> {
    super::read("r", serde_json::from_value(spec).unwrap())
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

#[test]
fn a_resource_is_read_with_defaults_for_what_it_leaves_out() {
    let resource = read(json!({
        "policies": {
            "timeouts": {"general": "5s", "millis": 250, "text": "250"},
            "retries": {
                "plain": {},
                "three": {"policy": "constant", "duration": "10ms", "maxRetries": 3},
                "growing": {"policy": "exponential", "maxInterval": "15s", "maxRetries": "-1",
                            "matching": {"httpStatusCodes": 429, "gRPCStatusCodes": "1,5-7"}}
            },
            "circuitBreakers": {
                "plain": {},
                "own": {"maxRequests": 2, "interval": "8s", "timeout": "45s", "trip": "consecutiveFailures > 8"}
            }
        },
        "targets": {"apps": {}, "actors": null, "components": {"store": {"outbound": {"retry": "three"}}}}
    }));
    let resource = resource.unwrap();
    assert_eq!(resource.timeouts["general"], secs(5));
    assert_eq!(
        [resource.timeouts["millis"], resource.timeouts["text"]],
        [Duration::from_millis(250); 2]
    );
    assert_eq!(
        (
            resource.retries["plain"].backoff,
            resource.retries["plain"].max_retries
        ),
        (RetryBackoff::Constant(secs(5)), None)
    );
    assert_eq!(
        resource.retries["three"],
        RetryPolicy::constant(3, Duration::from_millis(10))
    );
    let growing = &resource.retries["growing"];
    assert_eq!(
        (growing.backoff, growing.max_retries),
        (
            RetryBackoff::Exponential {
                max_delay: secs(15)
            },
            None
        )
    );
    let wanted = [
        FailureKind::Http(429),
        FailureKind::Http(500),
        FailureKind::Grpc(6),
        FailureKind::Grpc(14),
    ];
    assert_eq!(
        wanted.map(|failure| growing.matching.should_retry(failure)),
        [true, false, true, false]
    );
    assert_eq!(resource.breakers["plain"], BreakerSettings::default());
    let trip = trip::compile("consecutiveFailures > 8").unwrap();
    assert_eq!(
        resource.breakers["own"],
        BreakerSettings {
            trial_calls: 2,
            reset_interval: secs(8),
            open_duration: secs(45),
            trip
        }
    );
    assert!(read(json!({})).is_ok() && read(json!({"policies": null})).is_ok());
}

#[test]
fn an_error_names_the_policy_or_target() {
    let retry = |spec: serde_json::Value| json!({"policies": {"retries": {"r": spec}}});
    let breaker = |spec: serde_json::Value| json!({"policies": {"circuitBreakers": {"b": spec}}});
    for (spec, why) in [
        (
            json!({"policies": {"timeouts": {"t": "soon"}}}),
            "timeout t: ",
        ),
        (
            json!({"policies": {"timeouts": {"t": "-1s"}}}),
            "timeout t: ",
        ),
        (
            retry(json!({"policy": "linear"})),
            "retry r: policy \"linear\" is neither",
        ),
        (
            retry(json!({"maxRetries": "many"})),
            "retry r: \"many\" is not a whole number",
        ),
        (
            retry(json!({"matching": {"httpStatusCodes": 11}})),
            "retry r: \"11\" is not a code",
        ),
        (
            retry(json!({"matching": {"gRPCStatusCodes": 400}})),
            "retry r: \"400\" is not a code",
        ),
        (
            breaker(json!({"trip": "failures"})),
            "circuit breaker b: trip \"failures\": ",
        ),
        (
            breaker(json!({"maxRequests": -1})),
            "circuit breaker b: maxRequests -1",
        ),
        (
            json!({"targets": {"actors": {"cat": {"circuitBreaker": "b"}}}}),
            "actor type cat: a circuit breaker of actors needs",
        ),
        (
            json!({"targets": {"actors": {"cat": {"circuitBreakerScope": "all"}}}}),
            "unknown circuit breaker scope \"all\"",
        ),
    ] {
        let error = read(spec.clone()).expect_err(why);
        assert!(error.contains(why), "{spec}: {error}");
    }
}

#[test]
fn a_named_target_has_its_own_policies_and_others_the_default_ones() {
    let first = read(json!({
        "policies": {
            "timeouts": {"short": "1s", "DefaultTimeoutPolicy": "30s", "DefaultActorTimeoutPolicy": "3s"},
            "retries": {"DefaultRetryPolicy": {"maxRetries": 1}, "DefaultAppRetryPolicy": {"maxRetries": 2}},
            "circuitBreakers": {"DefaultCircuitBreakerPolicy": {}}
        },
        "targets": {
            "apps": {"shop": {"timeout": "short", "retry": "of-another-file"}, "bare": {}},
            "actors": {"cat": {"retry": "nowhere", "circuitBreaker": "DefaultCircuitBreakerPolicy", "circuitBreakerScope": "both"}}
        }
    }));
    let second = read(
        json!({"policies": {"timeouts": {"short": "2s"}, "retries": {"of-another-file": {"maxRetries": 7}}}}),
    );
    let policies = ResiliencyPolicies::from_resources([&first.unwrap(), &second.unwrap()]);
    let most = |rule: &ResiliencyRule| rule.retry.as_ref().and_then(|retry| retry.max_retries);
    let shop = policies.apps.get("shop").unwrap();
    assert_eq!(
        (
            shop.target.as_str(),
            shop.is_named,
            shop.timeout,
            most(shop)
        ),
        ("app_shop", true, Some(secs(2)), Some(7))
    );
    let bare = policies.apps.get("bare").unwrap();
    assert!(
        bare.is_named && bare.timeout.is_none() && bare.retry.is_none() && bare.breaker.is_none()
    );
    let other = policies.apps.get("other").unwrap();
    assert_eq!(
        (
            other.target.as_str(),
            other.is_named,
            other.timeout,
            most(other)
        ),
        ("app", false, Some(secs(30)), Some(2))
    );
    assert_eq!(other.breaker, Some(BreakerSettings::default()));
    let cat = policies.actors.get("cat").unwrap();
    assert_eq!(
        (cat.timeout, most(cat), cat.scope),
        (None, None, BreakerScope::Id)
    );
    assert!(cat.breaker.is_some());
    let dog = policies.actors.get("dog").unwrap();
    assert_eq!(
        (dog.timeout, most(dog), dog.scope),
        (Some(secs(3)), Some(1), BreakerScope::Type)
    );
    assert_eq!(policies.missing, ["nowhere"]);
}

#[test]
fn without_default_policies_other_targets_have_none() {
    let resource = read(
        json!({"policies": {"timeouts": {"DefaultComponentTimeoutPolicy": "1s"}}, "targets": {"apps": {"a": {}}}}),
    );
    let policies = ResiliencyPolicies::from_resources([&resource.unwrap()]);
    assert!(policies.apps.get("b").is_none() && policies.actors.get("b").is_none());
    assert_eq!(policies.lookup_retry, DEFAULT_LOOKUP_RETRY);
}

#[test]
fn the_built_in_search_for_an_app_can_be_changed_but_not_below_three_tries() {
    for (most, expected) in [(json!(1), Some(3)), (json!(9), Some(9)), (json!(-1), None)] {
        let spec = json!({"policies": {"retries": {"DaprBuiltInServiceRetries": {"duration": "10ms", "maxRetries": most}}}});
        let policies = ResiliencyPolicies::from_resources([&read(spec).unwrap()]);
        assert_eq!(
            (
                policies.lookup_retry.backoff,
                policies.lookup_retry.max_retries
            ),
            (RetryBackoff::Constant(Duration::from_millis(10)), expected)
        );
    }
}

#[test]
fn a_component_has_its_own_policies_or_the_closest_defaults_in_each_direction() {
    let resource = read(json!({
        "policies": {"timeouts": {
            "own": "1s", "DefaultPubsubComponentInboundTimeoutPolicy": "2s",
            "DefaultComponentInboundTimeoutPolicy": "3s", "DefaultComponentTimeoutPolicy": "4s",
            "DefaultTimeoutPolicy": "5s"
        }},
        "targets": {"components": {"bus": {"outbound": {"timeout": "own"}}}}
    }));
    let ResiliencyPolicies {
        inbound, outbound, ..
    } = ResiliencyPolicies::from_resources([&resource.unwrap()]);
    let named = [outbound.for_pubsub("bus"), inbound.for_pubsub("bus")];
    assert_eq!(
        named.map(|rule| rule.unwrap().timeout),
        [Some(secs(1)), None]
    );
    let others = [
        inbound.for_pubsub("other"),
        inbound.for_binding("other"),
        outbound.for_pubsub("other"),
    ];
    assert_eq!(
        others.map(|rule| rule.unwrap().timeout),
        [2, 3, 4].map(|limit| Some(secs(limit)))
    );
}
