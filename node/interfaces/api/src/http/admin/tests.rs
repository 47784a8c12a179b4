//! The contract describes types and limits of other crates. These tests keep both sides equal.

use callboard_actors::protocol::ImportedRows;
use callboard_actors::protocol::load::BatchOutcome;
use callboard_admin::MAX_BODY;
use callboard_admin::parameters::StatsSeconds;
use callboard_admin::restore::*;
use callboard_backup::source::{BasePage, BaseScan, ChangePage, ChangeRange, ClusterCut};
use callboard_machine::limits::MAX_COMMAND_BYTES;
use callboard_registry_core::restore_mark::{
    OpenRestore, RestoreMark, RestorePhase, RestorePlan, RestoreRequest, RestoreTarget,
};
use callboard_telemetry::stats::{SLOT_SECONDS, SLOTS};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The shape reads the value, and neither loses nor adds a field.
#[track_caller]
fn assert_shape<Shape: Serialize + DeserializeOwned>(real: impl Serialize) {
    let real = serde_json::to_value(real).unwrap();
    let shape: Shape = serde_json::from_value(real.clone()).unwrap();
    assert_eq!(serde_json::to_value(shape).unwrap(), real);
}

#[test]
fn the_bodies_of_a_backup_have_their_described_shapes() {
    let history = || "c-0".to_owned();
    assert_shape::<ClusterCutShape>(ClusterCut {
        forks: [(1, 5)].into(),
        max_partitions: 96,
        forwarded: ["kafka".to_owned()].into(),
        cluster: "c".into(),
        cluster_name: "shop".into(),
        history: history(),
        at_micros: 1,
        ends: [(2, 3)].into(),
        highest: 4,
    });
    assert_shape::<BaseScanShape>(BaseScan {
        history: history(),
        log: 1,
        not_before: 2,
        cursor: Some("k".into()),
        has_secrets: true,
    });
    assert_shape::<BasePageShape>(BasePage {
        omits_secrets: false,
        records: Vec::new(),
        next: Some("k".into()),
    });
    assert_shape::<ChangeRangeShape>(ChangeRange {
        history: history(),
        log: 1,
        after: 2,
        until: 3,
        has_secrets: true,
    });
    assert_shape::<ChangePageShape>(ChangePage::default());
}

#[test]
fn the_bodies_of_a_restore_and_an_import_have_their_described_shapes() {
    let plan = RestorePlan {
        at: Some(1),
        types: ["Cat".to_owned()].into(),
        ids: ["felix".to_owned()].into(),
        ..RestorePlan::default()
    };
    let earlier = OpenRestore {
        plan: plan.clone(),
        since: 2,
        phase: RestorePhase::Checking,
        keeps_topics: true,
        sequence: "s".into(),
        steps: 3,
        generation: 4,
        inherited: None,
    };
    let open = Some(OpenRestore {
        inherited: Some(Box::new(earlier.clone())),
        ..earlier
    });
    assert_shape::<RestoreRequestShape>(RestoreRequest {
        plan,
        ..RestoreRequest::default()
    });
    assert_shape::<RestoreMarkShape>(RestoreMark {
        run: 5,
        open: open.clone(),
    });
    assert_shape::<RestoreTargetShape>(RestoreTarget {
        cluster: "c".into(),
        data: Some("state".into()),
        max_partitions: 96,
        open,
    });
    assert_shape::<ImportedRowsShape>(ImportedRows::default());
    assert_shape::<BatchOutcomeShape>(BatchOutcome {
        left: vec![6],
        ..BatchOutcome::default()
    });
}

#[test]
fn the_limits_of_the_contract_are_those_of_the_node() {
    assert_eq!(MAX_BODY, 2 * MAX_COMMAND_BYTES as u64);
    assert_eq!(StatsSeconds::MAX.0, SLOT_SECONDS * SLOTS as u64);
}
