//! Names the inputs, outputs and errors of a workflow instance, and finds one by its name.
//!
//! The payload of an event is named by the event's time and id. Its position would not do: that
//! shifts when a turn takes the inbox, and begins again at a continue-as-new.

use callboard_admin::workflows::WorkflowExcerpt;
use callboard_proto::taskhub::HistoryEvent;
use callboard_workflow_core::description::InstanceDescription;
use callboard_workflow_core::events::from_wire;

use super::timeline::{EventFacts, error_text, line_text};

/// Returns the whole text of the payload with this name.
pub fn find(description: &InstanceDescription, name: &str) -> Option<String> {
    let state = &description.state;
    match name {
        "input" => state.input.clone(),
        "output" => state.output.clone(),
        "error" => state.failure_details.as_ref().map(error_text),
        "customStatus" => state.custom_status.clone(),
        _ => {
            let events = description.history.iter().chain(&description.inbox);
            events
                .filter(|event| payload_name(event) == name)
                .find_map(payload_text)
        }
    }
}

/// Returns the beginning of an event's payload, or `None` if it has none.
pub fn excerpt(event: &HistoryEvent) -> Option<WorkflowExcerpt> {
    Some(WorkflowExcerpt {
        text: line_text(&payload_text(event)?)?,
        payload: payload_name(event),
    })
}

fn payload_name(event: &HistoryEvent) -> String {
    let micros = from_wire(event.timestamp).as_micros();
    format!("{micros}_{}", event.event_id)
}

/// Returns the error of an event, or else its data.
fn payload_text(event: &HistoryEvent) -> Option<String> {
    let facts = EventFacts::from_event(event);
    let error = facts.error.map(error_text);
    error.or_else(|| facts.data.map(str::to_owned))
}
