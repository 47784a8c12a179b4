//! The decoder of timers, with the table that runs them.

use callboard_actors_core::timer::{TimerRequest, TimerTable};
use callboard_types::{ActorKey, Timestamp};
use serde_json::Value;

const NOW: Timestamp = Timestamp::from_secs(1_700_000_000);

/// An accepted timer ticks and ends in order.
pub fn actor_timer(data: &[u8]) {
    let Ok(request) = TimerRequest::from_json(data) else {
        return;
    };
    assert!(
        serde_json::from_slice::<Value>(&request.callback_body()).is_ok() || request.data.is_some()
    );
    let mut table = TimerTable::new(1, usize::MAX);
    let actor = ActorKey::new("default", "T", "I");
    if table.put(&actor, "N", request, NOW, NOW).is_err() {
        return;
    }
    for _ in 0..16 {
        let ticks = table.take_due(Timestamp::MAX, 2);
        assert!(ticks.len() <= 1 && table.next_due().is_none());
        let Some(tick) = ticks.first() else { break };
        table.finish_tick(tick);
    }
}
