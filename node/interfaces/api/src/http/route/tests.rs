//! Tests of the routes.

use std::borrow::Cow;

use callboard_actors::api::{ActorPath, ActorRoute};
use callboard_bindings::api::BindingRoute;
use callboard_http::escaping::clean;
use callboard_pubsub_server::api::PublishRoute;
use callboard_stores::secrets::SecretRoute;
use callboard_stores::state::{StateCall, StateRoute};
use callboard_workflow_server::api::{WorkflowControl, WorkflowEndpoint, WorkflowRoute};

use super::*;

fn actor(actor_type: &str, actor_id: &str) -> ActorPath {
    ActorPath {
        actor_type: actor_type.into(),
        actor_id: actor_id.into(),
    }
}

fn unknown_admin(segments: &[&str]) -> ApiRoute {
    let segments = segments.iter().copied().map(str::to_owned).collect();
    ApiRoute::Admin(AdminPath {
        route: Err(NoAdminRoute::Path),
        segments,
    })
}

fn routed(verb: &str, path: &str) -> ApiRoute {
    route(&verb.parse().unwrap(), path).unwrap()
}

#[test]
fn actor_routes_are_found_by_method_and_path() {
    let a = || actor("cat", "7");
    let name = || "n".to_owned();
    let table: Vec<(&[&str], &str, ActorRoute)> = vec![
        (
            &["GET", "POST", "PUT", "DELETE"],
            "method/n",
            ActorRoute::Method {
                actor: a(),
                method: name(),
            },
        ),
        (
            &["POST", "PUT"],
            "state",
            ActorRoute::SaveState { actor: a() },
        ),
        (
            &["GET"],
            "state/n",
            ActorRoute::GetState {
                actor: a(),
                key: name(),
            },
        ),
        (
            &["POST", "PUT"],
            "reminders/n",
            ActorRoute::PutReminder {
                actor: a(),
                name: name(),
            },
        ),
        (
            &["GET"],
            "reminders/n",
            ActorRoute::GetReminder {
                actor: a(),
                name: name(),
            },
        ),
        (
            &["DELETE"],
            "reminders/n",
            ActorRoute::DeleteReminder {
                actor: a(),
                name: name(),
            },
        ),
        (
            &["GET"],
            "reminders",
            ActorRoute::ListReminders { actor: a() },
        ),
        (&["GET"], "timers", ActorRoute::ListTimers { actor: a() }),
        (
            &["GET"],
            "timers/n",
            ActorRoute::GetTimer {
                actor: a(),
                name: name(),
            },
        ),
        (
            &["POST", "PUT"],
            "timers/n",
            ActorRoute::PutTimer {
                actor: a(),
                name: name(),
            },
        ),
        (
            &["DELETE"],
            "timers/n",
            ActorRoute::DeleteTimer {
                actor: a(),
                name: name(),
            },
        ),
    ];
    for (verbs, rest, expected) in &table {
        let others = table
            .iter()
            .filter(|(_, other, _)| other == rest)
            .flat_map(|(verbs, _, _)| verbs.iter());
        let known: Vec<_> = others.collect();
        for verb in [
            "GET", "POST", "PUT", "DELETE", "PATCH", "HEAD", "OPTIONS", "BREW",
        ] {
            let path = format!("/v1.0/actors/cat/7/{rest}");
            if verbs.contains(&verb) {
                assert_eq!(
                    routed(verb, &path),
                    ApiRoute::Block(BlockRoute::Actor(expected.clone())),
                    "{verb} {path}"
                );
            } else if !known.contains(&&verb) {
                assert_eq!(routed(verb, &path), ApiRoute::Invoke, "{verb} {path}");
            }
        }
    }
    assert_eq!(
        routed("DELETE", "/v1.0/actors/cat/7"),
        ApiRoute::Block(BlockRoute::Actor(ActorRoute::DeleteActor { actor: a() }))
    );
    assert_eq!(routed("GET", "/v1.0/actors/cat/7"), ApiRoute::Invoke);
}

#[test]
fn fixed_routes_accept_only_their_own_method() {
    for (verb, path, expected) in [
        ("GET", "/v1.0/metadata", ApiRoute::Metadata),
        ("POST", "/v1.0/metadata", ApiRoute::Invoke),
        (
            "PUT",
            "/v1.0/metadata/a+b%2Fc",
            ApiRoute::MetadataKey {
                key: "a+b/c".into(),
            },
        ),
        ("GET", "/v1.0/metadata/a", ApiRoute::Invoke),
        ("GET", "/v1.0/healthz", ApiRoute::Healthz),
        ("HEAD", "/v1.0/healthz", ApiRoute::Invoke),
        ("GET", "/v1.0/healthz/outbound", ApiRoute::HealthzOutbound),
        ("POST", "/v1.0/shutdown", ApiRoute::Shutdown),
        ("GET", "/v1.0/shutdown", ApiRoute::Invoke),
        ("GET", "/v1.0/nothing", ApiRoute::Invoke),
        ("GET", "/v1.0/invoke/app/method/m", ApiRoute::Invoke),
        ("GET", "/", ApiRoute::Invoke),
        ("OPTIONS", "*", ApiRoute::Invoke),
        ("CONNECT", "", ApiRoute::Invoke),
        ("GET", "/V1.0/metadata", ApiRoute::Invoke),
    ] {
        assert_eq!(routed(verb, path), expected, "{verb} {path}");
    }
}

#[test]
fn state_routes_have_a_store_and_a_key() {
    let key = || "k/1".to_owned();
    for (verbs, rest, call) in [
        (&["GET"][..], "/k%2F1", StateCall::Get { key: key() }),
        (&["GET"], "/k/1", StateCall::Get { key: key() }),
        (&["DELETE"], "/k%2F1", StateCall::Delete { key: key() }),
        (&["POST", "PUT"], "", StateCall::Save),
        (&["POST", "PUT"], "/bulk", StateCall::GetBulk),
        (&["POST", "PUT"], "/transaction", StateCall::Transact),
    ] {
        for verb in verbs {
            let expected = ApiRoute::Block(BlockRoute::State(StateRoute {
                store: "my store".into(),
                call: call.clone(),
            }));
            assert_eq!(
                routed(verb, &format!("/v1.0/state/my%20store{rest}")),
                expected,
                "{verb} {rest}"
            );
        }
    }
    let query = ApiRoute::Block(BlockRoute::State(StateRoute {
        store: "s".into(),
        call: StateCall::Query,
    }));
    assert_eq!(routed("POST", "/v1.0-alpha1/state/s/query"), query);
    for (verb, path) in [
        ("GET", "/v1.0/state/s"),
        ("PATCH", "/v1.0/state/s/k"),
        ("POST", "/v1.0/state/s/k"),
        ("POST", "/v1.0/state/s/a/b"),
        ("POST", "/v1.0/state/"),
        ("POST", "/v1.0/state/s/query"),
        ("GET", "/v1.0-alpha1/state/s/query"),
        ("GET", "/v1.0-alpha1/state/s/k"),
    ] {
        assert_eq!(routed(verb, path), ApiRoute::Invoke, "{verb} {path}");
    }
}

#[test]
fn a_binding_is_called_by_post_or_put() {
    for verb in ["POST", "PUT"] {
        assert_eq!(
            routed(verb, "/v1.0/bindings/my%20mail"),
            ApiRoute::Block(BlockRoute::Binding(BindingRoute {
                name: "my mail".to_owned()
            }))
        );
    }
    for (verb, path) in [
        ("GET", "/v1.0/bindings/b"),
        ("POST", "/v1.0/bindings/"),
        ("POST", "/v1.0/bindings/b/c"),
    ] {
        assert_eq!(routed(verb, path), ApiRoute::Invoke, "{verb} {path}");
    }
}

#[test]
fn a_topic_is_the_whole_rest_of_the_path() {
    for (path, pubsub, topic, is_bulk) in [
        ("/v1.0/publish/p/a/b", "p", "a/b", false),
        ("/v1.0/publish/p%20q/a%2Fb+c/", "p q", "a/b c", false),
        ("/v1.0/publish/p/", "p", "", false),
        ("/v1.0/publish/bulk/p/t", "p", "t", true),
        ("/v1.0-alpha1/publish/bulk/p/t", "p", "t", true),
    ] {
        let expected = ApiRoute::Block(BlockRoute::Pubsub(PublishRoute {
            pubsub: pubsub.into(),
            topic: topic.into(),
            is_bulk,
        }));
        assert_eq!(
            (routed("POST", path), routed("PUT", path)),
            (expected.clone(), expected),
            "{path}"
        );
        assert_eq!(routed("GET", path), ApiRoute::Invoke, "{path}");
    }
    assert_eq!(routed("POST", "/v1.0-alpha1/publish/p/t"), ApiRoute::Invoke);
}

#[test]
fn workflows_have_their_routes_in_three_versions() {
    for (method, path, endpoint) in [
        ("GET", "/v1.0/workflows/dapr/a%2Fb/", WorkflowEndpoint::Get),
        (
            "POST",
            "/v1.0-alpha1/workflows/any/a%2Fb/start",
            WorkflowEndpoint::Start,
        ),
        (
            "POST",
            "/v1.0-beta1/workflows/dapr/a%2Fb/purge",
            WorkflowEndpoint::Control(WorkflowControl::Purge),
        ),
        (
            "POST",
            "/v1.0/workflows/dapr/a%2Fb/raiseEvent/c%20d",
            WorkflowEndpoint::Raise {
                event_name: "c d".into(),
            },
        ),
    ] {
        assert_eq!(
            routed(method, path),
            ApiRoute::Block(BlockRoute::Workflow(WorkflowRoute {
                name: "a/b".into(),
                endpoint
            })),
            "{path}"
        );
    }
    for path in [
        "/v1.0/workflows/dapr/a/purge",
        "/v1.0/workflows/dapr",
        "/v1.0-alpha2/workflows/dapr/a",
    ] {
        assert_eq!(routed("GET", path), ApiRoute::Invoke, "{path}");
    }
}

#[test]
fn missing_parts_of_the_api_are_recognised() {
    for (path, part) in [
        (
            "/v1.0-alpha2/conversation/c/converse",
            UnsupportedApi::ConversationAlpha2,
        ),
        (
            "/v1.0-alpha1/crypto/c/encrypt",
            UnsupportedApi::Cryptography,
        ),
    ] {
        assert_eq!(routed("POST", path), ApiRoute::Unsupported(part), "{path}");
    }
    for path in [
        "/v1.0/publish",
        "/v1.0/others/publish/x",
        "/v1.0-gamma/publish/x",
        "/publish/x/y",
        "/v1.0publish/x",
    ] {
        assert_eq!(routed("POST", path), ApiRoute::Invoke, "{path}");
    }
}

#[test]
fn the_path_is_cleaned_before_it_is_routed() {
    for path in [
        "//v1.0//metadata",
        "/v1.0/./metadata",
        "/v1.0/actors/../metadata",
        "/../v1.0/metadata",
        "/v1.0/metadata/",
        "/v1.0/invoke/app/method/../../../metadata",
    ] {
        assert_eq!(routed("GET", path), ApiRoute::Metadata, "{path}");
    }
}

#[test]
fn dots_and_slashes_in_a_key_never_name_another_key() {
    for key in ["a/../b", "./b", "a/./b", "a//b", "..", "b/."] {
        let (store, name) = ("s".to_owned(), key.to_owned());
        let deleted = StateRoute {
            store: store.clone(),
            call: StateCall::Delete { key: name.clone() },
        };
        assert_eq!(
            routed("DELETE", &format!("/v1.0/state/s/{key}")),
            ApiRoute::Block(BlockRoute::State(deleted))
        );
        let read = ActorRoute::GetState {
            actor: actor("t", "i"),
            key: name.clone(),
        };
        assert_eq!(
            routed("GET", &format!("/v1.0/actors/t/i/state/{key}")),
            ApiRoute::Block(BlockRoute::Actor(read))
        );
        let secret = SecretRoute {
            store,
            name: Some(name),
        };
        assert_eq!(
            routed("GET", &format!("/v1.0/secrets/s/{key}")),
            ApiRoute::Block(BlockRoute::Secret(secret))
        );
    }
}

#[test]
fn encoded_dots_and_slashes_do_not_change_the_path() {
    assert_eq!(
        routed("PUT", "/v1.0/actors/t/i/method/%2E%2E%2F..%2Fsecret"),
        ApiRoute::Block(BlockRoute::Actor(ActorRoute::Method {
            actor: actor("t", "i"),
            method: "../../secret".into()
        }))
    );
}

#[test]
fn a_trailing_slash_is_dropped_only_if_the_path_matches_no_route() {
    assert_eq!(
        routed("GET", "/v1.0/actors/t/i/method/m/"),
        ApiRoute::Block(BlockRoute::Actor(ActorRoute::Method {
            actor: actor("t", "i"),
            method: "m".into()
        }))
    );
    assert_eq!(
        routed("POST", "/v1.0/actors/t/i/state/"),
        ApiRoute::Block(BlockRoute::Actor(ActorRoute::SaveState {
            actor: actor("t", "i")
        }))
    );
    assert_eq!(routed("GET", "/v1.0/actors/t/i/state/"), ApiRoute::Invoke);
    assert_eq!(
        routed("GET", "/cluster/v1/nodes/"),
        unknown_admin(&["nodes", ""])
    );
}

#[test]
fn parameters_are_decoded_once_and_a_plus_stays_one() {
    for (segment, decoded) in [
        ("a%20b", "a b"),
        ("a+b", "a+b"),
        ("%C3%BC%2Fslash", "ü/slash"),
        ("q%3Fx%23y", "q?x#y"),
        ("pct%2541", "pct%41"),
        ("plus%2B", "plus+"),
        (";:@&=", ";:@&="),
        ("remind%7C%7Cme@now", "remind||me@now"),
    ] {
        assert_eq!(
            routed("GET", &format!("/v1.0/actors/t/{segment}/state/k")),
            ApiRoute::Block(BlockRoute::Actor(ActorRoute::GetState {
                actor: actor("t", decoded),
                key: "k".into()
            })),
            "{segment}"
        );
    }
}

#[test]
fn a_malformed_escape_names_the_parameter() {
    for (path, text) in [
        (
            "/v1.0/actors/t%zz/i/state/k",
            "failed to unescape request parameter \"actorType\". Error: invalid URL escape \"%zz\"",
        ),
        (
            "/v1.0/actors/t/i%/state/k",
            "failed to unescape request parameter \"actorId\". Error: invalid URL escape \"%\"",
        ),
        (
            "/v1.0/actors/t/i/state/k%4",
            "failed to unescape request parameter \"key\". Error: invalid URL escape \"%4\"",
        ),
        (
            "/v1.0/actors/t/%ff/state/k",
            "failed to unescape request parameter \"actorId\". Error: invalid UTF-8 in \"%ff\"",
        ),
    ] {
        assert_eq!(route(&Method::GET, path).unwrap_err().to_string(), text);
    }
    // With another method there is no route, so the parameter is not decoded.
    assert_eq!(
        routed("PATCH", "/v1.0/actors/t%zz/i/method/m"),
        ApiRoute::Invoke
    );
}

#[test]
fn extra_or_empty_segments_match_no_route() {
    for path in [
        "/v1.0/actors/t/i/method/a/b",
        "/v1.0/actors/t/i/reminders/a/b",
        "/v1.0/actors/t",
        "/v1.0/actors/",
    ] {
        assert_eq!(routed("GET", path), ApiRoute::Invoke, "{path}");
    }
}

#[test]
fn the_http_port_has_the_apis_of_the_registry_without_its_pages_about_itself() {
    for path in [
        "/v4/default/registry/microservices",
        "/v4/token",
        "/registry/v3/microservices",
        "/v1/default/kie/kv",
        "/v2/default/enginemgr/engines",
        "/v3/auth/tokens",
        "/pop/v1/sam/service/listAppServices",
    ] {
        assert_eq!(routed("GET", path), ApiRoute::Registry, "{path}");
    }
    for path in [
        "/health",
        "/version",
        "/metrics",
        "/v1/health",
        "/v1/syncer/health",
        "/pop/v1/other/service",
    ] {
        assert_eq!(routed("GET", path), ApiRoute::Invoke, "{path}");
    }
}

#[test]
fn everything_below_cluster_belongs_to_the_cluster_api() {
    assert_eq!(
        routed("BREW", "/cluster/v1/actors/a%7C%7Cb/x"),
        unknown_admin(&["actors", "a||b", "x"])
    );
    assert_eq!(routed("GET", "/cluster/v2/actors"), ApiRoute::Invoke);
}

#[test]
fn a_clean_path_is_not_copied() {
    assert!(matches!(
        clean("/v1.0/actors/t/i/method/m"),
        Cow::Borrowed(_)
    ));
    for (path, cleaned) in [
        ("", "/"),
        ("/", "/"),
        ("*", "/*"),
        ("/a//b", "/a/b"),
        ("/a/./b/", "/a/b/"),
        ("/a/../../b", "/b"),
        ("/..", "/"),
        ("/.hidden", "/.hidden"),
        ("/a/..b/...", "/a/..b/..."),
    ] {
        assert_eq!(clean(path), cleaned, "{path}");
    }
}
