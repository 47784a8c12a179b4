//! Decides which app owns an actor type, a consumer group or the name of a service
//! (`--name-owners`), so that no app can take the calls or events that are meant for another.
//!
//! All three kinds have one rule. Within a namespace, a name belongs to the first of these:
//!
//! 1. the apps that an operator has named,
//! 2. the app with that id,
//! 3. the app that has used it first.
//!
//! A consumer group that a Component file names is open to the apps that have this file, and no
//! other app can take it.
//!
//! The owners are rows of the registry. So every node has them in memory, backups carry them, and a
//! service gets its owner in the commit that creates it. Full members are trusted: each one says
//! which app it serves, and enforces refusals against that app. The app of an enrolled gateway is
//! the one in its certificate.
//!
//! ```text
//!   guard      what an app may see and change in the registry, through its sidecar
//!   operators  lists, shares, moves and frees names
//!   claims     the rule, and the limit of names for one app
//!   values     the limits of one app in kie
//!   services   finds, counts and deletes the services of a name
//!   model      the rows, and what nodes ask
//! ```

mod claims;
mod guard;
mod model;
mod operators;
mod services;
mod values;

pub use claims::{
    ClaimPreview, claim_request, has_owners, is_app_with_namespace, ownership_periods, preview,
};
pub use guard::{LIMIT_REACHED, refused_service, through_sidecar};
pub(crate) use guard::{restrict_to_namespace, run_guarded};
pub use model::{
    ClaimVerdict, NameClaim, NameRefusal, OwnedKind, OwnedName, OwnedPeriod, OwnerReason,
    decides_owners,
};
pub use operators::{OwnedNameLine, OwnerChange, OwnerEdit, free_request, list};
pub use services::predates_type_owners;

use crate::call::{Route, RunsAt};
use crate::request::Verb;

/// The routes of `/internal/names`, which only nodes call.
pub(crate) const ROUTES: &[Route] = &[
    (Verb::Post, RunsAt::Leader, claims::post),
    (Verb::Put, RunsAt::Leader, operators::put),
    (Verb::Delete, RunsAt::Leader, operators::delete),
];

#[cfg(test)]
mod tests;
