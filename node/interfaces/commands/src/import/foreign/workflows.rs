//! Reads the rows of Dapr's workflows as far as needed to tell which instances have not ended.
//! Workflows are not imported from Dapr, so the import warns about these.
//!
//! Each instance has one row `app||dapr.internal.NAMESPACE.APP.workflow||id||metadata`. It has
//! ended if one of its rows `history-NNNNNN` is a `HistoryEvent` with `executionCompleted`.

use prost::Message;

use super::line::DaprRow;

/// A state store row that belongs to a Dapr workflow instance.
pub struct DaprWorkflowRow<'a> {
    /// The prefix shared by all keys of the instance.
    pub instance: &'a str,
    pub app: &'a str,
    pub id: &'a str,
    key: &'a str,
    value: &'a [u8],
}

#[derive(Message)]
struct DaprHistoryEvent {
    #[prost(message, optional, tag = "4")]
    execution_completed: Option<()>,
}

impl<'a> DaprWorkflowRow<'a> {
    /// Parses the key of `row`. Returns `None` if the row does not belong to a workflow instance.
    pub fn parse(row: &'a DaprRow) -> Option<Self> {
        let (instance, key) = row.key.rsplit_once("||")?;
        let (app, actor) = instance.split_once("||dapr.internal.")?;
        let (actor_type, id) = actor.split_once("||")?;
        actor_type.ends_with(".workflow").then_some(Self {
            instance,
            app,
            id,
            key,
            value: &row.value,
        })
    }

    pub fn is_metadata(&self) -> bool {
        self.key == "metadata"
    }

    /// Returns whether this row is the history event that completes the instance.
    pub fn is_end(&self) -> bool {
        self.key.starts_with("history-")
            && DaprHistoryEvent::decode(self.value)
                .is_ok_and(|event| event.execution_completed.is_some())
    }
}
