//! A batch does what its commands do, and its floor raises all later revisions.

use callboard_types::{ActorKey, Epoch, Timestamp, companion_storage_key};
use proptest::prelude::*;

use super::samples::{SamplePartition, cat, owner_command, upsert};
use super::{
    ActorCommand, ActorOp, BatchCommand, CommandRejection, HoldScope, PartitionCommand,
    PartitionResponse, PartitionRows, RestoreHold,
};

fn batch(epoch: u64, revision_floor: u64, actors: Vec<(&str, Vec<ActorOp>)>) -> PartitionCommand {
    let epoch = Epoch(epoch);
    let command = |(id, ops): (&str, Vec<ActorOp>)| {
        let actor = ActorKey::new("default", "cat", id);
        ActorCommand {
            epoch,
            actor,
            write: None,
            now: Timestamp(0),
            ops,
        }
    };
    PartitionCommand::Batch(BatchCommand {
        epoch,
        revision_floor,
        hold: None,
        run: None,
        commands: actors.into_iter().map(command).collect(),
    })
}

#[test]
fn each_command_of_a_batch_takes_effect_or_is_rejected_by_itself() {
    let mut partition = SamplePartition::claimed(1);
    let unmet = ActorOp::Expect {
        key: "k".into(),
        revision: Some(9),
    };
    let write = || upsert("k", "v");
    let actors = vec![
        ("a", vec![write()]),
        ("b", vec![write(), unmet]),
        ("c", vec![write()]),
    ];
    let rejection = CommandRejection::Unexpected {
        key: "k".into(),
        revision: Some(2),
    };
    assert_eq!(
        partition.apply(&batch(1, 0, actors)).response,
        PartitionResponse::Rejected(rejection)
    );
    let written: Vec<_> = partition
        .tables
        .state_rows()
        .map(|(actor, ..)| &*actor.actor_id)
        .collect();
    assert_eq!(written, ["a", "c"]);
}

#[test]
fn a_companion_is_written_only_if_its_primary_is_not_rejected() {
    let mut partition = SamplePartition::claimed(1);
    let unmet = ActorOp::Expect {
        key: "k".into(),
        revision: Some(9),
    };
    let PartitionCommand::Batch(mut batch) = batch(1, 0, vec![("a", vec![unmet]), ("b", vec![])])
    else {
        unreachable!()
    };
    for primary in batch.commands.clone() {
        let actor = companion_storage_key(&primary.actor, "group", "");
        batch.commands.push(ActorCommand {
            actor,
            ops: vec![upsert("k", "v")],
            ..primary
        });
    }
    partition.apply(&PartitionCommand::Batch(batch));
    let written: Vec<_> = partition
        .tables
        .state_rows()
        .map(|(actor, ..)| actor.primary())
        .collect();
    assert_eq!(written, [["default", "cat", "b"]]);
}

#[test]
fn a_batch_of_an_old_epoch_changes_nothing() {
    let mut partition = SamplePartition::claimed(2);
    let outcome =
        partition.apply_expecting_no_change(&batch(1, 1_000, vec![("a", vec![upsert("k", "v")])]));
    assert_eq!(
        outcome.response,
        PartitionResponse::Fenced { current: Epoch(2) }
    );
}

#[test]
fn only_the_current_run_of_a_restore_writes_what_it_holds() {
    let of_restore = |hold, run, actors| {
        let PartitionCommand::Batch(batch) = batch(1, 0, actors) else {
            unreachable!()
        };
        PartitionCommand::Batch(BatchCommand { hold, run, ..batch })
    };
    let hold = |run, scope| of_restore(Some(RestoreHold { run, scope }), None, Vec::new());
    let rows = |run| of_restore(None, run, vec![("hobbit", vec![upsert("k", "v")])]);
    let write = || owner_command(1, vec![upsert("k", "own")]);
    let cats = |ids: &[&str]| HoldScope::Actors {
        namespace: "default".to_owned(),
        types: ["cat".to_owned()].into(),
        ids: ids.iter().map(ToString::to_string).collect(),
    };
    let mut partition = SamplePartition::claimed(1);
    for (command, is_taken) in [
        (hold(5, HoldScope::Whole), true),
        (write(), false),
        (rows(None), false),
        (rows(Some(4)), false),
        (rows(Some(5)), true),
        (hold(4, HoldScope::Released), false),
        (hold(5, HoldScope::Released), true),
        (hold(5, HoldScope::Whole), false),
        (rows(Some(5)), false),
        (write(), true),
        (hold(6, cats(&["tom"])), true),
        (write(), true),
        (rows(None), true),
        (hold(7, cats(&["hobbit"])), true),
        (write(), false),
        (hold(8, cats(&[])), true),
        (write(), false),
    ] {
        if is_taken {
            assert_eq!(
                partition.apply(&command).response,
                PartitionResponse::Done,
                "{command:?}"
            );
        } else {
            let refusal = PartitionResponse::Rejected(CommandRejection::Restoring);
            assert_eq!(
                partition.apply_expecting_no_change(&command).response,
                refusal,
                "{command:?}"
            );
        }
    }
}

proptest! {
    #[test]
    fn revisions_rise_and_stay_above_every_floor(floors in proptest::collection::vec(0..100_u64, 1..20)) {
        let (mut partition, mut highest) = (SamplePartition::claimed(1), 0);
        for floor in floors {
            partition.apply(&batch(1, floor, Vec::new()));
            partition.run(vec![upsert("k", "v")]);
            let Ok(value) = partition.tables.state(&cat(), "k");
            let revision = value.map_or(0, |value| value.revision);
            prop_assert!(revision > highest.max(floor), "{} after {} and the floor {}", revision, highest, floor);
            highest = revision;
        }
    }
}
