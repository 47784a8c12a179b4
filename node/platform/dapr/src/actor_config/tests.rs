//! The configuration document, as each SDK writes it, and with errors.

use proptest::prelude::*;

use super::*;

fn hosted(body: &str) -> HostedTypes {
    parse(body.as_bytes()).unwrap()
}

fn config(body: &str, name: &str) -> ActorTypeConfig {
    hosted(body).types[name]
}

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

#[test]
fn the_document_of_each_sdk_is_understood() {
    let python = r#"{"actorIdleTimeout":"1h0m0s0ms0\u03bcs","actorScanInterval":"0h0m30s0ms0\u03bcs","drainRebalancedActors":true,"entitiesConfig":[{"entities":["DemoActor"],"reentrancy":{"enabled":true,"maxStackDepth":32}}],"entities":["DemoActor"]}"#;
    let reentrancy = ReentrancyConfig {
        enabled: true,
        max_stack_depth: 32,
    };
    assert_eq!(
        config(python, "DemoActor"),
        ActorTypeConfig {
            reentrancy,
            ..ActorTypeConfig::default()
        }
    );

    let go = r#"{"entities":["A"],"actorIdleTimeout":"","actorScanInterval":"","drainOngoingCallTimeout":"","drainRebalancedActors":false}"#;
    assert_eq!(config(go, "A"), ActorTypeConfig::default());
    let go_without_actors = hosted(r#"{"entities":null,"actorIdleTimeout":""}"#);
    assert_eq!(
        (
            go_without_actors.types.len(),
            go_without_actors.warnings.len()
        ),
        (0, 0)
    );

    let java = r#"{"entities":["A"],"actorIdleTimeout":"0h0m20s0ms","drainOngoingCallTimeout":"0h1m0s0ms","drainBalancedActors":false,"actorScanInterval":null}"#;
    assert_eq!(
        config(java, "A"),
        ActorTypeConfig {
            idle_timeout: secs(20),
            drain_timeout: Some(secs(60)),
            drain_rebalanced: false,
            ..ActorTypeConfig::default()
        }
    );

    let dotnet =
        r#"{"entities":["A"],"reentrancy":{"enabled":false},"remindersStoragePartitions":7}"#;
    assert_eq!(config(dotnet, "A"), ActorTypeConfig::default());

    let rust = hosted(r#"{"entities":["A","B"]}"#);
    assert_eq!(
        rust.types.keys().map(|name| &**name).collect::<Vec<_>>(),
        ["A", "B"]
    );
}

#[test]
fn the_defaults_are_daprs() {
    let default = config(r#"{"entities":["A"]}"#, "A");
    assert_eq!(
        (default.idle_timeout, default.drain_timeout),
        (secs(3_600), None)
    );
    assert_eq!(
        (default.drain_rebalanced, default.reentrancy),
        (
            true,
            ReentrancyConfig {
                enabled: false,
                max_stack_depth: 32
            }
        )
    );
}

#[test]
fn a_block_replaces_and_does_not_merge() {
    let body = r#"{"entities":["A","B","C"],"actorIdleTimeout":"1s","drainOngoingCallTimeout":"7s","drainRebalancedActors":false,
        "reentrancy":{"enabled":true,"maxStackDepth":23},
        "entitiesConfig":[{"entities":["A","B"],"drainRebalancedActors":true},{"entities":["B"],"actorIdleTimeout":"4s","drainOngoingCallTimeout":"9s","reentrancy":{"enabled":true,"maxStackDepth":5}}]}"#;
    assert_eq!(
        config(body, "A"),
        ActorTypeConfig {
            drain_rebalanced: false,
            ..ActorTypeConfig::default()
        }
    );
    assert_eq!(
        config(body, "B"),
        ActorTypeConfig {
            idle_timeout: secs(4),
            drain_timeout: Some(secs(9)),
            drain_rebalanced: false,
            reentrancy: ReentrancyConfig {
                enabled: true,
                max_stack_depth: 5
            },
            commit_at_turn_end: false,
            call_timeout: None,
        }
    );
    assert_eq!(
        config(body, "C"),
        ActorTypeConfig {
            idle_timeout: secs(1),
            drain_timeout: Some(secs(7)),
            drain_rebalanced: false,
            reentrancy: ReentrancyConfig {
                enabled: true,
                max_stack_depth: 23
            },
            commit_at_turn_end: false,
            call_timeout: None,
        }
    );
}

#[test]
fn a_duration_may_have_days_and_a_negative_one_is_the_default_with_a_warning() {
    let times = r#""entities":["A"],"actorIdleTimeout":"1d12h","drainOngoingCallTimeout":"-30m""#;
    for body in [
        format!("{{{times}}}"),
        format!(r#"{{"entities":["A"],"entitiesConfig":[{{{times}}}]}}"#),
    ] {
        let hosted = hosted(&body);
        assert_eq!(
            hosted.types["A"],
            ActorTypeConfig {
                idle_timeout: secs(36 * 3_600),
                ..ActorTypeConfig::default()
            }
        );
        assert_eq!(
            hosted.warnings,
            ["drainOngoingCallTimeout cannot be -30m, the default holds"]
        );
    }
}

#[test]
fn a_bad_duration_at_the_top_or_a_member_of_the_wrong_type_fails_the_registration() {
    for (body, text) in [
        (
            r#"{"entities":["A"],"actorIdleTimeout":"1w"}"#,
            "invalid actorIdleTimeout: unsupported duration format: 1w",
        ),
        (
            r#"{"entities":["A"],"actorIdleTimeout":5}"#,
            "field actorIdleTimeout: expected a string",
        ),
        (
            r#"{"entities":["A"],"reentrancy":true}"#,
            "field reentrancy: expected an object",
        ),
        (
            r#"{"entities":"A"}"#,
            "field entities: expected an array of strings",
        ),
        (
            r#"{"entities":["A"],"drainOngoingCallTimeout":"PT1S"}"#,
            "invalid drainOngoingCallTimeout: unsupported duration format: PT1S",
        ),
    ] {
        let error = parse(body.as_bytes()).unwrap_err();
        assert_eq!(
            (error.to_string().as_str(), error.class()),
            (text, ErrorClass::Rejected)
        );
    }
}

#[test]
fn a_bad_duration_in_a_block_is_the_default_with_a_warning() {
    let body = r#"{"entities":["A"],"actorIdleTimeout":"1s","entitiesConfig":[{"entities":["A"],"actorIdleTimeout":"soon","drainOngoingCallTimeout":""}]}"#;
    let hosted = hosted(body);
    assert_eq!(hosted.types["A"], ActorTypeConfig::default());
    assert_eq!(
        hosted.warnings,
        ["invalid actorIdleTimeout of A, the default holds: unsupported duration format: soon"]
    );
}

#[test]
fn a_body_that_is_not_a_document_hosts_nothing_and_warns() {
    for body in ["", "hello", "[]"] {
        let hosted = hosted(body);
        assert_eq!(
            (hosted.types.len(), hosted.warnings.len()),
            (0, 1),
            "{body}"
        );
    }
    assert!(
        matches!(parse(br#" {"entities": ["A"],}"#), Err(Error::Json(_))),
        "this is meant as a document"
    );
    assert_eq!(hosted("null"), HostedTypes::none());
    assert_eq!(hosted("{}"), HostedTypes::none());
}

#[test]
fn ignored_members_may_hold_anything() {
    let body = r#"{"ENTITIES":["A"],"actorScanInterval":{"x":1},"remindersStoragePartitions":"many","other":[],"entitiesConfig":null}"#;
    let hosted = hosted(body);
    assert_eq!((hosted.types.len(), hosted.warnings.len()), (1, 0));
}

#[test]
fn a_block_for_an_unknown_type_and_an_unusable_name_give_warnings() {
    let hosted = hosted(
        r#"{"entities":["A","","a/b","A"],"entitiesConfig":[{"entities":["B"]},{"entities":null}]}"#,
    );
    assert_eq!(hosted.types.len(), 1);
    assert_eq!(
        hosted.warnings,
        [
            "an actor type of the app is not hosted: actor type cannot be empty",
            "an actor type of the app is not hosted: invalid actorType: actorType contains \
             forbidden character: \"a/b\"",
            "entitiesConfig names \"B\", which entities does not",
        ]
    );
}

#[test]
fn a_stack_depth_below_one_is_the_default_with_a_warning() {
    for depth in ["0", "-1", "4294967296"] {
        let hosted = hosted(&format!(
            r#"{{"entities":["A"],"reentrancy":{{"enabled":true,"maxStackDepth":{depth}}}}}"#
        ));
        assert_eq!(
            hosted.types["A"].reentrancy,
            ReentrancyConfig {
                enabled: true,
                max_stack_depth: 32
            }
        );
        assert_eq!(hosted.warnings.len(), 1);
    }
}

#[test]
fn zero_and_tiny_durations_are_taken_as_given() {
    let body = r#"{"entities":["A"],"actorIdleTimeout":"1ns","drainOngoingCallTimeout":"0s"}"#;
    assert_eq!(config(body, "A").idle_timeout, Duration::from_nanos(1));
    assert_eq!(config(body, "A").drain_timeout, Some(Duration::ZERO));
}

#[test]
fn types_and_warnings_have_a_limit() {
    let list = |count: usize, text: &str| vec![format!("\"{text}\""); count].join(",");
    let many: Vec<_> = (0..=MAX_TYPES).map(|n| format!("\"T{n}\"")).collect();
    let error = parse(format!("{{\"entities\":[{}]}}", many.join(",")).as_bytes()).unwrap_err();
    assert_eq!(error, Error::TooManyTypes(MAX_TYPES + 1));
    assert_eq!(
        hosted(&format!("{{\"entities\":[{}]}}", list(5_000, "a/b")))
            .warnings
            .len(),
        MAX_WARNINGS
    );
}

#[test]
fn the_digest_depends_on_the_meaning_and_not_on_the_spelling() {
    let a = hosted(r#"{"entities":["A","B"],"actorIdleTimeout":"60m"}"#);
    let b = hosted(
        r#"{ "entities":["B","A"], "actorIdleTimeout":"1h0m0s0ms0\u00b5s", "actorScanInterval":"1s"}"#,
    );
    assert_eq!(a.digest, b.digest);
    for other in [
        r#"{"entities":["A"]}"#,
        r#"{"entities":["A","C"]}"#,
        r#"{"entities":["A","B"],"actorIdleTimeout":"1m"}"#,
        r#"{"entities":["A","B"],"drainOngoingCallTimeout":"1m"}"#,
        r#"{"entities":["A","B"],"drainRebalancedActors":false}"#,
        r#"{"entities":["A","B"],"reentrancy":{"enabled":true}}"#,
        r#"{"entities":["A","B"],"reentrancy":{"maxStackDepth":5}}"#,
    ] {
        assert_ne!(hosted(other).digest, a.digest, "{other}");
    }
    assert_eq!(a.digest, DIGEST_OF_TWO_DEFAULTS, "gossiped between builds");
}

#[test]
fn a_reentrant_type_that_should_commit_at_the_end_of_a_turn_is_not_hosted() {
    let body = r#"{"entities":["A","B","C"],"entitiesConfig":[{"entities":["C"],"reentrancy":{"enabled":true}}]}"#;
    let all = hosted(body);
    let (left, refused) = all.with_commit_at_turn_end(&["A".to_owned(), "C".to_owned()]);
    let flags: Vec<_> = left
        .types
        .iter()
        .map(|(name, config)| (&**name, config.commit_at_turn_end))
        .collect();
    assert_eq!(flags, [("A", true), ("B", false)]);
    assert_eq!(refused.concat(), "C");
    assert_ne!(
        left.digest, DIGEST_OF_TWO_DEFAULTS,
        "other nodes must ask for the types again"
    );
}

/// The digest of types A and B under the defaults.
const DIGEST_OF_TWO_DEFAULTS: u64 = 3_141_625_091_968_666_941;

proptest! {
    #[test]
    fn no_bytes_panic(data in prop::collection::vec(any::<u8>(), 0..300)) {
        crate::fuzz_bodies::dapr_actor_config(&data);
    }

    #[test]
    fn no_object_panics(
        entities in r#"\["[A-C/]{0,2}"(,"[A-C]")?\]|null|5"#,
        field in "actorIdleTimeout|drainOngoingCallTimeout|reentrancy|entitiesConfig|drainBalancedActors",
        value in r#""[0-9]{0,3}[a-z]{0,2}"|null|true|\{"(enabled|maxStackDepth)":(true|-?[0-9]{1,12})\}|\[\{"entities":\["A"\],"reentrancy":\{\}\}\]"#,
    ) {
        crate::fuzz_bodies::dapr_actor_config(format!(r#"{{"entities":{entities},"{field}":{value}}}"#).as_bytes());
    }
}

#[test]
fn no_app_hosts_the_types_of_jobs_and_workflows() {
    let hosted =
        parse(br#"{"entities":["dapr.internal.job.shop","dapr.internal.default.shop.workflow"]}"#)
            .unwrap();
    assert!(hosted.types.is_empty());
    assert!(hosted.warnings[0].contains("reserved for jobs"));
}
