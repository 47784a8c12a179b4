//! Dapr's transactional outbox: each upsert of a state transaction is also published as a pub/sub
//! event.
//!
//! The events are one more operation in the transaction's command, for a shard of the topic in the
//! same partition. So state and events commit together or not at all, and no relay has to move
//! them.
//!
//! Source: Dapr's page "How-To: Enable the transactional outbox pattern".

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_dapr::pubsub::envelope::{ContentKind, EventMetadata, OutgoingEvent};
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::internal_headers::IDEMPOTENCY_KEY;
use callboard_machine::partition::ActorOp;
use callboard_proto::dapr::common::StateItem;
use callboard_proto::dapr::runtime::TransactionalStateOperation;
use callboard_pubsub_server::api::publish::PublishCall;
use callboard_resources::{StateComponent, StateOutbox, is_truthy};
use callboard_types::ActorKey;
use http::request::Parts;

use super::errors;
use crate::state::context::StateApi;

const PROJECTION: &str = "outbox.projection";
const CONTENT_TYPE: &str = "contentType";

/// How the values of a transaction are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateValueForm {
    /// JSON, over HTTP. The event of a string has the text without its quotes, unless the
    /// event's data is JSON.
    Json,
    /// Raw bytes, over gRPC.
    Bytes,
}

/// The events of one transaction.
pub struct OutboxEvents<'a> {
    call: PublishCall<'a>,
    events: Vec<OutgoingEvent>,
}

impl<'a> OutboxEvents<'a> {
    /// Builds the events of a transaction. Each operation already has the metadata of its request.
    ///
    /// # Errors
    ///
    /// The outbox is not complete, the metadata cannot be obeyed, or the app may not publish to its
    /// topic. Or the request has an idempotency key: its caller would repeat it, and so publish
    /// twice.
    pub async fn new(
        api: &'a StateApi,
        (store, outbox): (&StateComponent, &'a StateOutbox),
        (head, form): (&'a Parts, StateValueForm),
        operations: &[TransactionalStateOperation],
    ) -> Result<Self, ApiError> {
        let StateOutbox::Topic { pubsub, topic } = outbox else {
            return Err(errors::incomplete_outbox(store));
        };
        if api.node.config.forwarded_components().contains(pubsub) {
            let message = format!(
                "the outbox of {} cannot publish to the forwarded Component {pubsub}",
                store.name
            );
            return Err(ApiError::new(ApiCode::PublishOutbox, message));
        }
        if has_idempotency_key(head, operations) {
            return Err(ApiError::bad_request(
                "a transaction with an outbox takes no idempotency key: use an ETag",
            ));
        }

        let call = PublishCall::new(&api.pubsub, head, pubsub, topic)
            .await
            .map_err(outbox_error)?;
        let events = call.outbox_events(event_contents(operations, form))?;
        Ok(Self { call, events })
    }

    /// Returns the publish operation for the command of this bucket, or `None` if there is nothing
    /// to store.
    pub fn publish_op(&self, bucket: &ActorKey) -> Option<ActorOp> {
        if self.call.is_local() || self.events.is_empty() {
            return None;
        }
        Some(self.call.colocated_publish_op(bucket, self.events.clone()))
    }

    /// Delivers the events if the component is `pubsub.in-memory`, which has no log and so cannot
    /// join the commit.
    pub async fn after_commit(&self) {
        if self.call.is_local()
            && let Err(error) = self.call.send_local(self.events.clone()).await
        {
            tracing::warn!(
                "a transaction is committed, but the events of its outbox are lost: {}",
                error.message
            );
        }
    }
}

/// Whether the item of an upsert is not stored, but is the data of the event for another upsert of
/// its key.
pub fn is_projection(item: &StateItem) -> bool {
    item.metadata
        .get(PROJECTION)
        .is_some_and(|value| is_truthy(value))
}

/// Whether the request has an idempotency key, as a header or as a metadata entry.
fn has_idempotency_key(head: &Parts, operations: &[TransactionalStateOperation]) -> bool {
    let items = operations
        .iter()
        .filter_map(|operation| operation.request.as_ref());
    let mut names = items.flat_map(|item| item.metadata.keys());
    let key = IDEMPOTENCY_KEY;
    head.headers.contains_key(&key) || names.any(|name| name.eq_ignore_ascii_case(key.as_str()))
}

fn outbox_error(error: ApiError) -> ApiError {
    ApiError::new(
        ApiCode::PublishOutbox,
        format!("error while publishing outbox message: {}", error.message),
    )
}

/// Returns the state key, the data and the metadata of each event.
fn event_contents(
    operations: &[TransactionalStateOperation],
    form: StateValueForm,
) -> Vec<(&str, Bytes, EventMetadata)> {
    let upserts = operations
        .iter()
        .filter(|operation| operation.operation_type == "upsert");
    let (projections, stored): (Vec<&StateItem>, Vec<&StateItem>) = upserts
        .filter_map(|operation| operation.request.as_ref())
        .partition(|item| is_projection(item));

    // A projection is used once, for the last upsert of its key, so the loop runs backwards.
    // Otherwise a small request could make many large events.
    let mut projections: BTreeMap<&str, &StateItem> = projections
        .into_iter()
        .map(|item| (item.key.as_str(), item))
        .collect();
    let projected_keys: Vec<&str> = projections.keys().copied().collect();

    let mut contents = Vec::new();
    for item in stored.into_iter().rev() {
        let source = match projections.remove(item.key.as_str()) {
            Some(projection) => projection,
            // A later upsert has taken the projection. This one gets no event, because the app does
            // not want the stored values of this key published.
            None if projected_keys.binary_search(&item.key.as_str()).is_ok() => continue,
            None => item,
        };
        let mut metadata: EventMetadata = item.metadata.clone().into_iter().collect();
        if let Some(kind) = source.metadata.get(CONTENT_TYPE) {
            metadata.insert(CONTENT_TYPE.to_owned(), kind.clone());
        }

        let is_json = metadata
            .get(CONTENT_TYPE)
            .is_some_and(|kind| ContentKind::from_content_type(kind) == ContentKind::Json);
        let data = if form == StateValueForm::Json
            && !is_json
            && let Ok(unquoted) = serde_json::from_slice::<String>(&source.value)
        {
            Bytes::from(unquoted)
        } else {
            source.value.clone()
        };
        contents.push((item.key.as_str(), data, metadata));
    }

    contents.reverse();
    contents
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(
        kind: &str,
        key: &str,
        value: &'static str,
        metadata: &[(&str, &str)],
    ) -> TransactionalStateOperation {
        let metadata = metadata
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let item = StateItem {
            key: key.into(),
            value: value.into(),
            metadata,
            ..StateItem::default()
        };
        TransactionalStateOperation {
            operation_type: kind.into(),
            request: Some(item),
        }
    }

    #[test]
    fn an_upsert_publishes_its_value_or_its_projection_and_a_delete_nothing() {
        let operations = [
            operation("upsert", "text", "\"2\"", &[]),
            operation("delete", "gone", "", &[]),
            operation(
                "upsert",
                "json",
                "\"2\"",
                &[(CONTENT_TYPE, "application/json")],
            ),
            operation("upsert", "hidden", "\"old secret\"", &[]),
            operation("upsert", "hidden", "7", &[(PROJECTION, "true")]),
            operation("upsert", "hidden", "\"secret\"", &[]),
            operation("upsert", "alone", "8", &[(PROJECTION, "true")]),
        ];
        let shown = |form| -> Vec<String> {
            let all = event_contents(&operations, form);
            all.iter()
                .map(|(key, data, _)| format!("{key}={}", String::from_utf8_lossy(data)))
                .collect()
        };
        assert_eq!(
            shown(StateValueForm::Json),
            ["text=2", "json=\"2\"", "hidden=7"]
        );
        assert_eq!(
            shown(StateValueForm::Bytes),
            ["text=\"2\"", "json=\"2\"", "hidden=7"]
        );
    }
}
