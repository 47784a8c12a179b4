//! Tests the rules for a sidecar and an ingress of `dev`.

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors_core::fence::{SealedActivation, SealedTurn};
use callboard_app::call::AppCall;
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_machine::partition::topic::{BacklogLimit, EventRecord, GroupTerms, HEAD_KEY};
use callboard_machine::partition::{IntentId, ReminderSpec, StateValue};
use callboard_raft::StateRow;
use callboard_types::{
    Activation, ClusterId, Epoch, FailurePolicy, FencingToken, PartitionId, ProofId,
    SHARDS_NAMESPACE, Timestamp, TopicKey, companion_storage_key, idempotency_storage_key,
    marks_storage_key,
};
use callboard_util::Instant;
use http::{HeaderMap, HeaderValue};

use super::*;
use crate::protocol::{EventMark, LoadTerms, TickRef, convert};

use GatewayRole::{Ingress, Sidecar};

const OWN_NODE: NodeId = NodeId(7);
const OTHER_NODE: NodeId = NodeId(8);

fn identity(role: GatewayRole) -> GatewayIdentity {
    GatewayIdentity {
        role,
        namespace: "dev".to_owned(),
        app_id: "blog".to_owned(),
        proof: ProofId(1),
    }
}

fn rights(identity: &GatewayIdentity) -> GatewayRights<'_> {
    GatewayRights {
        node: OWN_NODE,
        identity,
    }
}

fn map() -> PartitionMap {
    PartitionMap::new(4)
}

fn check(role: GatewayRole, key: &ActorKey, request: &ActorRequest) -> Result<(), ForbiddenPart> {
    rights(&identity(role)).check_request(key, request, map())
}

fn may_commit(role: GatewayRole, key: &ActorKey, ops: &[ActorOp]) -> bool {
    let request = ActorRequest::Commit {
        author: None,
        ops: ops.to_vec(),
        now: Timestamp(0),
    };
    check(role, key, &request).is_ok()
}

fn read(app: Option<NodeId>) -> ActorRequest {
    let key = "k".to_owned();
    ActorRequest::State { key, app }
}

fn cat(namespace: &str) -> ActorKey {
    ActorKey::new(namespace, "Cat", "felix")
}

fn bucket(namespace: &str, store: &str, partition_key: &str) -> ActorKey {
    let bucket = StateBucket {
        namespace: namespace.to_owned(),
        store: store.to_owned(),
        prefix: "blog".to_owned(),
        partition_key: partition_key.to_owned(),
    };
    bucket.storage_key()
}

fn orders(namespace: &str, number: u32) -> ShardKey {
    TopicKey::new(namespace, "pubsub", "orders").shard(number)
}

fn upsert(key: &str) -> ActorOp {
    ActorOp::Upsert {
        key: key.to_owned(),
        value: Bytes::new(),
        expires_at: None,
    }
}

fn put_reminder(name: &str) -> ActorOp {
    let spec = ReminderSpec {
        data: None,
        due_time: String::new(),
        period: String::new(),
        ttl: String::new(),
        repeats: None,
        expires_at: None,
        policy: FailurePolicy::default(),
    };
    ActorOp::PutReminder {
        name: name.to_owned(),
        spec,
        due: Timestamp(0),
        overwrite: true,
    }
}

fn on_shard(shard: &ShardKey, op: TopicOp) -> ActorOp {
    let shard = shard.clone();
    ActorOp::Topic { shard, op }
}

fn publish_with(shard: &ShardKey, overflow: BacklogOverflow) -> ActorOp {
    let events = vec![EventRecord::default()];
    let limit = BacklogLimit {
        events: 10,
        bytes: 1_000,
        overflow,
    };
    on_shard(shard, TopicOp::Publish { events, limit })
}

fn publish(shard: &ShardKey) -> ActorOp {
    publish_with(shard, BacklogOverflow::Refuse)
}

fn turn(actor: ActorKey, path: &str, caller: Option<&'static str>) -> ActorTurn {
    let mut headers = HeaderMap::new();
    if let Some(caller) = caller {
        headers.insert(CALLER_APP_ID, HeaderValue::from_static(caller));
        headers.insert(CALLER_NAMESPACE, HeaderValue::from_static("dev"));
    }
    let call = AppCall {
        uri: path.parse().expect("a URI"),
        headers,
        body: Bytes::new(),
    };
    ActorTurn::call(actor, call, None)
}

fn stroke(caller: Option<&'static str>) -> ActorTurn {
    turn(cat("dev"), "/actors/Cat/felix/method/stroke?a=b", caller)
}

fn check_turn(role: GatewayRole, turn: ActorTurn) -> Result<(), ForbiddenPart> {
    let actor = turn.actor.clone();
    check(role, &actor, &ActorRequest::Turn(Arc::new(turn)))
}

#[test]
fn no_gateway_reaches_a_key_of_another_namespace_or_of_the_node_itself() {
    let instance = ActorKey::new("dev", "dapr.internal.dev.blog.workflow", "a");
    for key in [
        cat("prod"),
        cat("de"),
        cat("dev\0"),
        bucket("prod", "store", ""),
        bucket("prod", OAUTH_STORE, ""),
        bucket("prod", IMPORTS_STORE, ""),
        bucket("dev\0x", "store", ""),
        bucket("dev", "@other", ""),
        orders("prod", 1).storage_key(),
        ShardKey::for_groups("prod", "pubsub").storage_key(),
        ShardKey::for_groups("prod", "").storage_key(),
        TopicKey::new("dev", "pubsub", "").shard(1).storage_key(),
        ActorKey::new(SHARDS_NAMESPACE, "dev", "pubsub\0orders\0+1"),
        job::key_for("prod", "blog", "nightly"),
        job::key_for("dev", "shop", "nightly"),
        marks_storage_key(&cat("dev")),
        idempotency_storage_key(&cat("dev")),
        idempotency_storage_key(&orders("dev", 1).storage_key()),
        companion_storage_key(&instance, "dev", "1"),
        instance,
        ActorKey::new("dev", "Cat", ".."),
        bucket("dev", "store", &"x".repeat(5_000)),
    ] {
        for role in [Sidecar, Ingress] {
            let verdict = check(role, &key, &read(None));
            assert_eq!(verdict, Err(ForbiddenPart::Key), "{role}: {key:?}");
            assert!(!may_commit(role, &key, &[upsert("k")]), "{role}: {key:?}");
        }
    }
}

#[test]
fn each_role_reads_and_writes_only_the_state_that_it_needs() {
    // Whether a sidecar reads and writes, then whether an ingress does.
    for (key, expected) in [
        (cat("dev"), [true, true, false, false]),
        (bucket("dev", "store", ""), [true, true, false, false]),
        (bucket("dev", "store", "lock"), [true, true, false, false]),
        (
            bucket("dev", "@layout/store", ""),
            [true, true, false, false],
        ),
        (
            bucket("dev", "store", HISTORY_BUCKET),
            [true, false, false, false],
        ),
        (bucket("dev", IMPORTS_STORE, ""), [true, false, true, false]),
        (bucket("dev", OAUTH_STORE, "t"), [false, false, true, true]),
        (bucket("dev", MAPS_STORE, ""), [false, false, true, true]),
        (bucket("dev", CACHES_STORE, ""), [false, false, true, false]),
        (
            job::key_for("dev", "blog", "j"),
            [true, false, false, false],
        ),
        (orders("dev", 1).storage_key(), [false; 4]),
        (
            ShardKey::for_groups("dev", "p").storage_key(),
            [true, false, false, false],
        ),
    ] {
        let allowed = [Sidecar, Ingress].map(|role| {
            let reads = check(role, &key, &read(None)).is_ok();
            [reads, may_commit(role, &key, &[upsert("k")])]
        });
        assert_eq!(allowed.concat(), expected, "{key:?}");
    }
}

#[test]
fn a_gateway_sends_no_request_of_an_operator_and_reads_for_no_other_node() {
    let begins_by = Instant::MAX;
    let edit = ActorRequest::Edit {
        ops: vec![upsert("k")],
        begins_by,
    };
    let import = ActorRequest::Import {
        ops: vec![upsert("k")],
        terms: LoadTerms::default(),
        begins_by,
    };
    let delete = ActorRequest::Delete { begins_by };
    let last_save = |op| ActorRequest::LastSave {
        ops: vec![op],
        now: Timestamp(0),
    };
    let groups = ShardKey::for_groups("dev", "pubsub").storage_key();

    for (role, key, request, is_allowed) in [
        (Sidecar, cat("dev"), edit, false),
        (Sidecar, cat("dev"), import, false),
        (Sidecar, cat("dev"), delete.clone(), true),
        (Sidecar, cat("prod"), delete.clone(), false),
        (Sidecar, groups.clone(), delete.clone(), false),
        (Ingress, cat("dev"), delete, false),
        (Sidecar, cat("dev"), last_save(upsert("k")), true),
        (Sidecar, cat("dev"), last_save(ActorOp::DeleteActor), false),
        (Sidecar, groups, last_save(upsert("k")), false),
        (Sidecar, cat("dev"), read(Some(OWN_NODE)), true),
        (Sidecar, cat("dev"), read(Some(OTHER_NODE)), false),
    ] {
        let verdict = check(role, &key, &request);
        assert_eq!(verdict.is_ok(), is_allowed, "{role}: {key:?} {request:?}");
    }
}

#[test]
fn a_transaction_publishes_once_to_a_colocated_shard_of_its_namespace() {
    for key in [cat("dev"), bucket("dev", "store", "")] {
        let number = map().colocated_shard(&key);
        let own = orders("dev", number);
        assert!(may_commit(Sidecar, &key, &[upsert("k"), publish(&own)]));

        let intent = ActorOp::Intent {
            id: IntentId {
                epoch: Epoch(1),
                number: 1,
            },
            record: None,
        };
        for op in [
            publish(&orders("prod", number)),
            publish(&orders("dev", number + 1)),
            publish(&TopicKey::new("dev", "pubsub\0a", "b").shard(number)),
            publish_with(&own, BacklogOverflow::Admit),
            on_shard(&own, TopicOp::Purge { before: u64::MAX }),
            ActorOp::Key(KeyOp::ForgetAll),
            ActorOp::DeleteActor,
            intent,
        ] {
            assert!(
                !may_commit(Sidecar, &key, &[upsert("k"), op.clone()]),
                "{op:?}"
            );
        }
        assert!(!may_commit(Sidecar, &key, &[publish(&own), publish(&own)]));
    }
}

#[test]
fn a_command_with_millions_of_fields_is_refused_before_it_is_decoded() {
    let check_size = |ops: usize| {
        let request = ActorRequest::LastSave {
            ops: vec![upsert("k"); ops],
            now: Timestamp(0),
        };
        check_command_size(&convert::encode_actor_request(&cat("dev"), &request))
    };

    assert_eq!(check_size(200_000), Ok(()));
    assert_eq!(check_size(400_000), Err(ForbiddenPart::Size));
}

#[test]
fn a_command_changes_one_reminder_of_an_actor_or_a_job() {
    let delete = ActorOp::DeleteReminder { name: "r".into() };
    for key in [cat("dev"), job::key_for("dev", "blog", "r")] {
        assert!(may_commit(Sidecar, &key, &[put_reminder("r")]));
        assert!(may_commit(Sidecar, &key, std::slice::from_ref(&delete)));
        assert!(!may_commit(Sidecar, &key, &[put_reminder("..")]));
        assert!(!may_commit(
            Sidecar,
            &key,
            &[put_reminder("a"), put_reminder("b")]
        ));
        assert!(!may_commit(Ingress, &key, &[put_reminder("r")]));
    }
    assert!(!may_commit(
        Sidecar,
        &bucket("dev", "store", ""),
        &[put_reminder("r")]
    ));
}

#[test]
fn a_command_for_a_shard_publishes_to_that_shard_only() {
    let shard = orders("dev", 1);
    let use_key = ActorOp::Key(KeyOp::Use {
        key: Box::new(IdempotencyKey {
            id: "id".into(),
            fingerprint: String::new(),
            window_micros: 1,
        }),
        response: None,
        max_keys: 1,
    });

    for (ops, is_allowed) in [
        (vec![publish(&shard)], true),
        (vec![use_key.clone()], true),
        (vec![use_key.clone(), publish(&shard)], true),
        (vec![use_key, publish(&orders("prod", 1))], false),
        (vec![publish(&shard), publish(&shard)], false),
        (vec![on_shard(&shard, TopicOp::PurgeDelayed)], false),
        (vec![upsert(HEAD_KEY)], false),
    ] {
        assert_eq!(
            may_commit(Sidecar, &shard.storage_key(), &ops),
            is_allowed,
            "{ops:?}"
        );
    }
    assert!(!may_commit(
        Ingress,
        &shard.storage_key(),
        &[publish(&shard)]
    ));
}

#[test]
fn a_command_changes_one_consumer_group_or_the_aliases_of_its_namespace() {
    let groups = ShardKey::for_groups("dev", "pubsub");
    let register = TopicOp::Register {
        topic: "orders".into(),
        group: "blog".into(),
        since: None,
        terms: GroupTerms::default(),
    };
    let share = |topic: &str| TopicOp::ShareStart {
        topic: topic.into(),
        group: "blog".into(),
        target: 1,
    };
    let unregister = TopicOp::Unregister {
        topic: "orders".into(),
        group: "blog".into(),
    };

    for (changes, is_allowed) in [
        (vec![register.clone()], true),
        (vec![register.clone(), share("orders")], true),
        (vec![unregister.clone()], true),
        (vec![register.clone(), share("other")], false),
        (vec![register.clone(), register], false),
        (vec![TopicOp::PurgeDelayed], false),
    ] {
        let ops: Vec<_> = changes
            .into_iter()
            .map(|op| on_shard(&groups, op))
            .collect();
        assert_eq!(
            may_commit(Sidecar, &groups.storage_key(), &ops),
            is_allowed,
            "{ops:?}"
        );
    }
    let foreign = on_shard(&ShardKey::for_groups("prod", "pubsub"), unregister);
    assert!(!may_commit(Sidecar, &groups.storage_key(), &[foreign]));

    let aliases = ShardKey::for_groups("dev", "").storage_key();
    assert!(may_commit(Sidecar, &aliases, &[upsert(ALIASES_KEY)]));
    assert!(!may_commit(Sidecar, &aliases, &[upsert(HEAD_KEY)]));
}

#[test]
fn a_turn_calls_a_method_of_its_own_actor_in_the_gateways_namespace() {
    let foreign = turn(cat("prod"), "/actors/Cat/felix/method/stroke", None);
    assert_eq!(check_turn(Sidecar, foreign), Err(ForbiddenPart::Key));

    let odd = ActorKey::new("dev", "a cat", "%2e%2e|ü");
    let path = path::method(&odd, "a b/c", None)
        .expect("a URI")
        .to_string();
    assert_eq!(check_turn(Sidecar, turn(odd, &path, None)), Ok(()));

    for path in [
        "/admin",
        "/actors/Cat/felix",
        "/actors/Cat/felix2/method/stroke",
        "/actors/Cat/felix/method/../../../../admin",
        "/actors/Cat/felix/method/%2e%2e/x",
        "http://other/actors/Cat/felix/method/stroke",
    ] {
        let verdict = check_turn(Sidecar, turn(cat("dev"), path, None));
        assert_eq!(verdict, Err(ForbiddenPart::Path), "{path}");
    }
}

#[test]
fn a_turn_names_no_other_caller() {
    for (caller, expected) in [
        (None, [true, false]),
        (Some("blog"), [true, false]),
        (Some("ingress"), [false, true]),
        (Some("shop"), [false, false]),
    ] {
        let allowed = [Sidecar, Ingress].map(|role| check_turn(role, stroke(caller)).is_ok());
        assert_eq!(allowed, expected, "{caller:?}");
    }

    let mut of_prod = stroke(Some("blog"));
    let prod = HeaderValue::from_static("prod");
    of_prod.call.headers.append(CALLER_NAMESPACE, prod);
    assert_eq!(check_turn(Sidecar, of_prod), Err(ForbiddenPart::Sender));
}

#[test]
fn only_a_sidecar_sends_ticks_and_events_and_only_its_own() {
    for (role, caller) in [(Sidecar, None), (Ingress, Some("ingress"))] {
        for (node, namespace, is_own) in [(OWN_NODE, "dev", true), (OTHER_NODE, "prod", false)] {
            let mut turns = [stroke(caller), stroke(caller), stroke(caller)];
            turns[0].last_host = Some(node);
            turns[1].tick = Some(TickRef {
                node,
                name: "t".into(),
                instance: 1,
                occurrence: 1,
            });
            turns[2].event = Some(Box::new(EventMark {
                shard: orders(namespace, 1),
                group: "blog".into(),
                position: 0,
                revision: 0,
            }));

            let allowed = turns.map(|turn| check_turn(role, turn).is_ok());
            assert_eq!(allowed, [is_own && role == Sidecar; 3], "{role}");
        }
    }

    let timer = turn(
        cat("dev"),
        "/actors/Cat/felix/method/timer/t",
        Some("ingress"),
    );
    assert_eq!(check_turn(Ingress, timer), Err(ForbiddenPart::Operation));
}

#[test]
fn a_list_begins_in_the_gateways_own_data() {
    let position = |key: ActorKey| Some((key, String::new()));
    let state = |only_actor, after| RowList::State { only_actor, after };
    let reminders = |after| RowList::Reminders { after };
    let store = || bucket("dev", "store", "");

    for (list, is_allowed) in [
        (state(Some(store()), None), true),
        (state(Some(store()), position(store())), true),
        (state(None, position(bucket("dev", "store", "\0"))), true),
        (reminders(position(ActorKey::new("dev", "Cat", ""))), true),
        (reminders(position(job::key_for("dev", "blog", ""))), true),
        (state(None, None), false),
        (state(Some(cat("prod")), None), false),
        (state(Some(store()), position(cat("prod"))), false),
        (state(None, position(cat("prod"))), false),
        (reminders(None), false),
        (reminders(position(cat("prod"))), false),
        (RowList::Due { after: None }, false),
        (RowList::Dropped, false),
    ] {
        let verdict = rights(&identity(Sidecar)).check_scan(&list);
        assert_eq!(verdict.is_ok(), is_allowed, "{list:?}");
    }
}

#[test]
fn a_page_ends_before_the_first_row_that_the_gateway_may_not_read() {
    let page = |keys: &[ActorKey], more| {
        let row = |actor: &ActorKey| StateRow {
            actor: actor.clone(),
            key: "k".into(),
            value: StateValue {
                value: Bytes::new(),
                expires_at: None,
                revision: 1,
            },
        };
        let rows = ScanRows::State(keys.iter().map(row).collect());
        ScanPage { rows, more }
    };
    let own = [cat("dev")];

    for (read, expected) in [
        (page(&own, true), page(&own, true)),
        (page(&[cat("dev"), cat("prod")], true), page(&own, false)),
        (
            page(&[cat("dev"), bucket("dev", OAUTH_STORE, "")], true),
            page(&own, false),
        ),
    ] {
        let mut sent = read;
        rights(&identity(Sidecar)).truncate_page(&mut sent);
        assert_eq!(sent, expected);
    }
}

#[test]
fn a_seal_report_counts_only_for_actors_that_the_gateway_may_host() {
    let claimed = [cat("dev"), cat("prod"), bucket("dev", "store", "")];
    let activation = |actor| SealedActivation {
        actor,
        token: FencingToken {
            cluster: ClusterId(1),
            recovery_generation: 0,
            partition: PartitionId(0),
            epoch: Epoch(1),
            activation: Activation(u64::MAX),
        },
        idle_deadline: Instant::MAX,
    };

    for (role, expected) in [(Sidecar, &claimed[..1]), (Ingress, &[])] {
        let mut report = SealReport {
            activations: claimed.clone().map(activation).into(),
            running: claimed
                .clone()
                .map(|actor| SealedTurn { actor, chain: None })
                .into(),
        };
        retain_hosted(&identity(role), &mut report);

        assert!(
            report
                .activations
                .iter()
                .map(|kept| &kept.actor)
                .eq(expected)
        );
        assert!(report.running.iter().map(|kept| &kept.actor).eq(expected));
    }
}
