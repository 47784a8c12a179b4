//! Reads the state of a small actor for a turn whose host is on another node. The rows travel with
//! the turn, which saves the app's reads a round trip to the owner.
//!
//! [`callboard_actors_core::carried_state`] says why the host may serve reads from these rows. A
//! turn without rows is always correct, so no error leaves this module. The rows include the
//! uncommitted writes that the activation's output *gate* still holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::carried_state::{
    CarriedState, CarriedValue, CarryPlan, MAX_CARRIED_KEYS,
};
use callboard_actors_core::mailbox::TurnStart;
use callboard_base::clock;
use callboard_config::ReadMode;
use callboard_machine::partition::{ActorOp, StateValue};
use callboard_types::{ActorKey, NodeId};

use super::context::OwnerContext;
use super::held_reads::value_after;
use super::host_client::DispatchRows;
use super::reads::OwnerReads;
use super::scheduler::TurnScheduler;
use crate::protocol::{ActorTurn, BoxedResponse, StateWasRead};

/// Reads the rows for the dispatches of one epoch.
pub(super) struct StateCarrier {
    scheduler: Arc<TurnScheduler>,
    reads: OwnerReads,
    mode: ReadMode,
    /// How far the log's clock may advance while carried rows are valid. Another node's write may
    /// set that clock ahead.
    max_clock_advance: Duration,
}

impl StateCarrier {
    pub fn new(context: &OwnerContext, scheduler: Arc<TurnScheduler>, reads: OwnerReads) -> Self {
        let max_clock_advance = context.max_clock_offset + 2 * context.session.host_lease;
        Self {
            scheduler,
            reads,
            mode: context.reads,
            max_clock_advance,
        }
    }

    /// Returns the rows to send with the turn, if any. The caller has the actor's turn, and has
    /// entered its gate.
    pub async fn rows_for(
        &self,
        turn: &ActorTurn,
        start: &TurnStart,
        host: NodeId,
    ) -> Option<DispatchRows> {
        // Another call of the reentrancy chain may write while these rows are in transit.
        let may_be_nested = turn.chain.is_some() && start.chain.is_some();
        if may_be_nested || self.mode == ReadMode::Index {
            return None;
        }

        let lease = {
            let mut table = self.scheduler.table();
            let should_carry = table.owner.mailboxes.carry_plan(start.turn)?.begin_turn();
            if !should_carry {
                return None;
            }
            *table.lease_ends.get(&host)?
        };

        let state = self
            .visible_rows(&turn.actor)
            .await
            .map(|rows| CarriedState {
                rows,
                until: lease.at,
            });
        let now = clock::wall().max(self.reads.reader().clock().ok()?);
        let horizon = now.saturating_add(self.max_clock_advance);
        let Some(state) = state.filter(|state| state.can_carry(horizon)) else {
            self.change_plan(start, CarryPlan::record_unfit);
            return None;
        };

        Some(DispatchRows {
            session: lease.session,
            state,
        })
    }

    /// Learns from the host's response whether the next turns need rows. Returns the response
    /// without the extension `StateWasRead` that says so.
    pub fn record_response(&self, start: &TurnStart, mut response: BoxedResponse) -> BoxedResponse {
        if response.extensions_mut().remove::<StateWasRead>().is_some() {
            self.change_plan(start, CarryPlan::record_read);
        }
        response
    }

    fn change_plan(&self, start: &TurnStart, change: fn(&mut CarryPlan)) {
        if let Some(plan) = self
            .scheduler
            .table()
            .owner
            .mailboxes
            .carry_plan(start.turn)
        {
            change(plan);
        }
    }

    /// Returns all rows that the turn can read.
    ///
    /// The gate is read before the store, because a commit may move a row from one to the other.
    async fn visible_rows(&self, actor: &ActorKey) -> Option<BTreeMap<String, CarriedValue>> {
        let held = self.held_values(actor)?;
        let stored = self.reads.small_state(actor).await.ok()??;
        let mut rows: BTreeMap<_, _> = stored
            .into_iter()
            .map(|row| (row.key, to_carried_value(row.value)))
            .collect();

        for (key, value) in held {
            match value {
                Some(value) => rows.insert(key, to_carried_value(value)),
                None => rows.remove(&key),
            };
        }
        Some(rows)
    }

    /// Returns the values that earlier turns have written and that are not durable yet, by key.
    ///
    /// Returns `None` if there are too many, or if a commit has failed: its outcome may be unknown.
    fn held_values(&self, actor: &ActorKey) -> Option<BTreeMap<String, Option<StateValue>>> {
        let mut values = BTreeMap::new();
        let Some(gate) = self.scheduler.gates.get(actor) else {
            return Some(values);
        };

        let held = gate.held();
        for write in held.values() {
            if let ActorOp::Upsert { key, .. } | ActorOp::Delete { key } = &write.op {
                values.insert(key.clone(), value_after(write));
            }
            if values.len() > MAX_CARRIED_KEYS {
                return None;
            }
        }

        held.is_in_turn().then_some(values)
    }
}

fn to_carried_value(
    StateValue {
        value,
        expires_at,
        revision,
    }: StateValue,
) -> CarriedValue {
    CarriedValue {
        value,
        expires_at,
        revision,
    }
}
