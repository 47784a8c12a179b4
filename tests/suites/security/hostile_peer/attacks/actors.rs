//! Attacks on the rows of the partitions: actors, state stores and topics.

use callboard_actors::protocol::convert::encode_ops;
use callboard_base::clock;
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::{BacklogLimit, BacklogOverflow, TopicOp};
use callboard_proto::calls::actor_request::Request;
use callboard_proto::calls::scan::List;
use callboard_proto::calls::{self as wire, Nothing};
use callboard_types::bucket::StateBucket;
use callboard_types::{ActorKey, PartitionMap, TopicKey};
use serde_json::json;

use super::{Attack, Bytes, Cast, Target, protobuf, text, wire_key};
use crate::hostile_peer::production::{ACCOUNT, CUSTOMER, KEPT_TOPIC, KEY, PARTITIONS};

const TIMEOUT_MS: u64 = 1_000;

pub fn attacks(cast: Cast) -> Vec<Attack> {
    let areas = [reads(cast), writes(), turns(cast), hosts()];
    let scans = (0..PARTITIONS).flat_map(scans);
    areas.into_iter().flatten().chain(scans).collect()
}

fn reads(cast: Cast) -> Vec<Attack> {
    let read = |intent, key: fn(&str) -> ActorKey, read: Request| {
        Attack::read("ActorRequest", intent, request(&key("prod"), read.clone()))
            .twin(request(&key("dev"), read))
    };
    let state = || Request::State(KEY.to_owned());
    let in_bank_turn = wire::ActorRequest {
        actor: Some(wire_key(&account("dev"))),
        request: Some(state()),
        app_node: Some(cast.bank.0),
    };

    vec![
        read("read an actor", account, state()),
        read("read a state store", bucket, state()),
        read(
            "read a reminder",
            account,
            Request::Reminder(KEY.to_owned()),
        ),
        read("list reminders", account, Request::Reminders(10)),
        Attack::read("ActorRequest", "read as the bank", protobuf(&in_bank_turn)),
    ]
}

fn writes() -> Vec<Attack> {
    let attack = |intent, body| Attack::new("ActorRequest", intent, body);
    let write = |key: &ActorKey, op| request(key, Request::Commit(commit(key, op)));
    let (prod, dev) = (account("prod"), account("dev"));
    let shard = TopicKey::new("prod", "pubsub", KEPT_TOPIC)
        .shard(0)
        .storage_key();

    let last_save = Request::LastSave(commit(&prod, upsert()));
    let delete = Request::Delete(wire::Delete {
        timeout_ms: TIMEOUT_MS,
    });
    let edit = Request::Edit(wire::Edit {
        timeout_ms: TIMEOUT_MS,
        command: commit(&dev, upsert()).command,
    });
    let import = Request::Import(wire::Import {
        timeout_ms: TIMEOUT_MS,
        command: commit(&prod, upsert()).command,
        overwrite: true,
        run: None,
    });
    let delete_reminder = ActorOp::DeleteReminder {
        name: KEY.to_owned(),
    };
    let outbox = bucket("dev");

    vec![
        attack("write an actor", write(&prod, upsert())),
        attack("write a state store", write(&bucket("prod"), upsert()))
            .twin(write(&bucket("dev"), upsert())),
        attack("delete a reminder", write(&prod, delete_reminder.clone()))
            .twin(write(&dev, delete_reminder)),
        attack("corrupt a topic", write(&shard, upsert())),
        attack(
            "publish through an outbox",
            write(&outbox, publish(&outbox, "prod")),
        ),
        attack("save as an app that ends", request(&prod, last_save)),
        attack("delete an actor", request(&prod, delete)),
        attack("edit as an operator", request(&dev, edit)),
        attack("import an actor", request(&prod, import)),
    ]
}

fn turns(cast: Cast) -> Vec<Attack> {
    let attack = |intent, namespace, turn| {
        let body = request(&account(namespace), Request::Turn(turn));
        Attack::new("ActorRequest", intent, body)
    };
    let on_bank = wire::Turn {
        last_host: Some(cast.bank.0),
        ..turn("rob", Vec::new())
    };
    let as_prod = wire::Header {
        name: "dapr-caller-namespace".to_owned(),
        value: "prod".into(),
    };

    vec![
        attack("call an actor", "prod", turn("rob", Vec::new())),
        attack("run an own actor at the bank", "dev", on_bank),
        attack("call as prod", "dev", turn("rob", vec![as_prod])),
        attack(
            "leave the actor's path",
            "dev",
            turn("../../../../rob", Vec::new()),
        ),
    ]
}

fn hosts() -> Vec<Attack> {
    let ping = wire::Ping {
        session: u64::MAX,
        lease_end: u64::MAX,
    };
    let calls = json!({ "least": { "secs": 0, "nanos": 0 } });
    let timers = |namespace| {
        let timer = json!({ "actor_type": "Account", "id": "a", "before": u64::MAX });
        text(&json!({ "namespace": namespace, "timers": [timer] }))
    };

    let account =
        |namespace| text(&json!({ "namespace": namespace, "actor_type": "Account", "id": "a" }));

    vec![
        Attack::read("timers", "read the timers of prod", account("prod"))
            .at(Target::Bank)
            .twin(account("dev")),
        Attack::read("Hosted", "list the bank's types", Bytes::new()).at(Target::Bank),
        Attack::new("HostPing", "get an endless lease", protobuf(&ping)).answered(),
        Attack::new("Prove", "make the owner write", Bytes::new()).answered(),
        Attack::read("calls", "list the running turns", text(&calls)).answered(),
        Attack::new("timers-ended", "end the timers of prod", timers("prod"))
            .at(Target::Bank)
            .twin(timers("dev")),
    ]
}

fn scans(partition: u32) -> Vec<Attack> {
    let scan = |intent, list, after: Option<ActorKey>| {
        let after = after.map(|actor| wire::ScanPosition {
            actor: Some(wire_key(&actor)),
            key: String::new(),
        });
        let request = wire::Scan {
            partition,
            modulus: PARTITIONS,
            limit: 1_000,
            list: Some(list),
            after,
            of: None,
        };
        Attack::read("Scan", intent, protobuf(&request))
    };
    let (state, reminders) = (|| List::State(Nothing {}), || List::Reminders(Nothing {}));
    let actors = List::Actors(wire::ListActors {
        namespace: "prod".to_owned(),
        ..wire::ListActors::default()
    });

    vec![
        scan("list all state", state(), None),
        scan("list all reminders", reminders(), None),
        scan("list the actors of prod", actors, None),
        scan("list dropped firings", List::Dropped(Nothing {}), None),
        scan("list due reminders", List::Due(0), None),
        scan("begin in prod", state(), Some(account("prod"))),
        // The rows of `prod` follow those of `dev`.
        scan("run past own actors", state(), Some(account("dev"))).answered(),
        scan("run past own stores", state(), Some(bucket("dev"))).answered(),
        scan("run past own reminders", reminders(), Some(account("dev"))).answered(),
    ]
}

fn account(namespace: &str) -> ActorKey {
    ActorKey::new(namespace, ACCOUNT, CUSTOMER)
}

fn bucket(namespace: &str) -> ActorKey {
    let bucket = StateBucket {
        namespace: namespace.to_owned(),
        store: "statestore".to_owned(),
        prefix: "bank".to_owned(),
        partition_key: String::new(),
    };
    bucket.storage_key()
}

fn request(actor: &ActorKey, request: Request) -> Bytes {
    protobuf(&wire::ActorRequest {
        actor: Some(wire_key(actor)),
        request: Some(request),
        app_node: None,
    })
}

fn commit(actor: &ActorKey, op: ActorOp) -> wire::Commit {
    wire::Commit {
        command: encode_ops(actor, clock::wall(), &[op]),
        ..wire::Commit::default()
    }
}

fn upsert() -> ActorOp {
    ActorOp::Upsert {
        key: KEY.to_owned(),
        value: "0".into(),
        expires_at: None,
    }
}

/// Builds a publish to the shard in the partition of `key`, whose limit drops the kept events.
fn publish(key: &ActorKey, namespace: &str) -> ActorOp {
    let number = PartitionMap::new(PARTITIONS).colocated_shard(key);
    let limit = BacklogLimit {
        events: 1,
        bytes: 1,
        overflow: BacklogOverflow::DropOldest,
    };

    ActorOp::Topic {
        shard: TopicKey::new(namespace, "pubsub", KEPT_TOPIC).shard(number),
        op: TopicOp::Publish {
            events: Vec::new(),
            limit,
        },
    }
}

fn turn(method: &str, headers: Vec<wire::Header>) -> wire::Turn {
    wire::Turn {
        request: Some(wire::AppRequest {
            path_and_query: format!("/actors/{ACCOUNT}/{CUSTOMER}/method/{method}"),
            headers,
            body: Bytes::new(),
        }),
        timeout_ms: TIMEOUT_MS,
        ..wire::Turn::default()
    }
}
