//! The responses of workflow workers, and the rows of instances.

use callboard_machine::partition::{ActorOp, check_ops};
use callboard_proto::taskhub::WorkflowResponse;
use callboard_types::{NodeId, Timestamp};
use callboard_workflow_core::description::InstanceDescription;
use callboard_workflow_core::events::is_terminal;
use callboard_workflow_core::instance::WorkflowInstance;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::requests::{InstanceChange, InstanceOperation};
use callboard_workflow_core::rows::InstanceRows;
use callboard_workflow_core::workers::{ResponseKey, WorkId, WorkKind};
use prost::Message;

/// Any answer of a worker gives a commit that the log takes, and rows that can be read. The same
/// bytes in the place of a row, as from a forged import, cause no panic.
pub fn workflow_answer(data: &[u8]) {
    if let Some(key) = ResponseKey::from_head(WorkKind::Activity, data)
        && let Some(id) = WorkId::from_token(key.clone(), &key.instance)
    {
        let token = id.token(&key, NodeId(1), 0);
        assert_eq!(WorkId::from_token(key, &token), Some(id));
    }
    let key = InstanceKey::new("default", "shop", "a");
    let now = Timestamp::from_secs(1);
    let mut rows = InstanceRows::new();
    let mut instance = WorkflowInstance::load(key.clone(), &rows, 1).unwrap();
    instance
        .change(
            InstanceChange::new(1, InstanceOperation::Start(Box::default())),
            now,
        )
        .unwrap();
    instance.begin_turn(now).unwrap();
    instance.finish_turn(WorkflowResponse::decode(data).unwrap_or_default(), now);
    let ops = instance.commit(now).ops;
    check_ops(&ops).unwrap();
    for op in ops {
        if let ActorOp::Upsert { key, value, .. } = op {
            rows.insert(key, value);
        }
    }
    let description = InstanceDescription::from_rows(&key, &rows)
        .unwrap()
        .unwrap();
    assert!(is_terminal(description.state.workflow_status()) || !description.waits.is_empty());
    // Bytes behind a row add events to it, or replace its fields.
    let places = [
        "meta",
        "history-000000000000",
        "inbox-000000000000",
        "outbox-1",
        "receipts",
    ];
    let appended = places.map(|place| {
        (
            place,
            [rows.get(place).map_or(&[][..], |row| row), data].concat(),
        )
    });
    for (place, row) in places
        .map(|place| (place, data.to_vec()))
        .into_iter()
        .chain(appended)
    {
        let mut forged = rows.clone();
        forged.insert(place.to_owned(), row.into());
        if let Ok(mut instance) = WorkflowInstance::load(key.clone(), &forged, 1) {
            instance.on_alarm(now);
            let _ = instance.change(InstanceChange::decode(data).unwrap_or_default(), now);
            instance.commit(now);
        }
    }
}
