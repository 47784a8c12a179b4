//! The requests by which `callboard restore` and `callboard import` load rows. All need the operator's token.
//!
//! | request | body | answer |
//! |---|---|---|
//! | `POST import/batch?overwrite=&run=` | rows of many actors | counts, and the actors that need a request of their own |
//! | `POST import?overwrite=&run=` | rows of one actor | counts |
//! | `POST import/type` | [`ImportedType`] | 204 |
//! | `PUT import/floor` | a number | 204: later revisions are above it, and above the node's clock in microseconds |
//! | `POST restore/target` | | `RestoreTarget` |
//! | `POST restore/begin` | `RestoreRequest` | `RestoreMark`, with the `run` for the later requests. The data is held |
//! | `PUT restore/registry?run=` | rows of one table of the registry | 204 |
//! | `PUT restore/progress?run=&steps=` | | 204 |
//! | `POST restore/complete?run=` | | `RestoreMark`, with the restore that was open. The data is served again |
//! | `POST restore/abandon` | | `RestoreMark`, with the restore that was open. The data is served again |
//!
//! An import has no `run`. A refusal has status 400. The types of restores are in `callboard_registry_core::restore_mark`,
//! because the registry stores them.

use serde::{Deserialize, Serialize};

/// An actor type, and the app whose id begins its keys in lists. A type that the cluster knows keeps its app.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportedType {
    /// The namespace of the app.
    pub namespace: String,
    /// The name of the type.
    pub actor_type: String,
    /// The id of the app.
    pub app: String,
}
