//! Imports the rows that `callboard import` and `callboard restore` send.
//!
//! The rows of one actor, or of one bucket of the state API, are committed together. Existing rows
//! are kept, unless the request has `overwrite=true`. The response says how many rows were written.
//!
//! A restore sends the number of its *run* (its current attempt), which is checked against the
//! *restore mark*, the registry's record of the open restore. The *revision floor* keeps new ETags
//! above all that the source has given out.

use bytes::Bytes;
use callboard_actors::admin::errors::write_failed;
use callboard_actors::api::errors::IMPORT;
use callboard_actors::protocol::LoadTerms;
use callboard_actors::protocol::load::{LoadedActor, decode_actors};
use callboard_admin::body::RawJson;
use callboard_admin::requests::{ImportActor, ImportActorType, ImportActors, RaiseRevisions};
use callboard_admin::restore::ImportedType;
use callboard_base::clock;
use callboard_handler::errors::{try_later, unencodable};
use callboard_http::error::ApiError;
use callboard_machine::meta::{MetaCommand, MetaResponse};
use callboard_machine::revision::{MAX_FLOOR, floor_after};
use callboard_registry_core::restore;

use crate::context::NodeContext;

pub async fn import(
    node: &NodeContext,
    request: ImportActor,
    body: Bytes,
) -> Result<RawJson, ApiError> {
    let terms = load_terms(node, request.overwrite, request.run)?;
    let LoadedActor { actor, ops } = LoadedActor::decode(&body).map_err(ApiError::bad_request)?;

    let imported = node
        .blocks
        .actors
        .import(&actor, ops, terms)
        .await
        .map_err(|error| write_failed(IMPORT, &error))?;
    RawJson::from_value(&imported).map_err(unencodable)
}

pub async fn batch(
    node: &NodeContext,
    request: ImportActors,
    body: Bytes,
) -> Result<RawJson, ApiError> {
    let terms = load_terms(node, request.overwrite, request.run)?;
    let actors = decode_actors(body).map_err(ApiError::bad_request)?;
    let outcome = node.blocks.actors.load(actors, terms).await;
    RawJson::from_value(&outcome).map_err(unencodable)
}

pub async fn actor_type(
    node: &NodeContext,
    _: ImportActorType,
    body: ImportedType,
) -> Result<(), ApiError> {
    let ImportedType {
        namespace,
        actor_type,
        app,
        owned,
    } = body;
    let owner = callboard_registry_core::SidecarCaller {
        namespace: namespace.clone(),
        app_id: app.clone(),
    };
    let names = node.blocks.registry.names();
    if owned && !names.claim_imported_type(&owner, &actor_type).await {
        return Err(try_later(
            "the registry has not stored the owner of the type",
        ));
    }
    let command = MetaCommand::RegisterTypes {
        namespace,
        app_id: app,
        types: vec![actor_type],
    };

    let meta = &node.cluster.joined.meta;
    match meta.propose(command).await.map_err(try_later)? {
        MetaResponse::Done => Ok(()),
        MetaResponse::Rejected(reason) => Err(ApiError::bad_request(reason)),
    }
}

pub async fn raise_revisions(
    node: &NodeContext,
    _: RaiseRevisions,
    highest: u64,
) -> Result<(), ApiError> {
    let floor = floor_above(highest)?;
    node.blocks
        .actors
        .raise_revisions(floor)
        .await
        .map_err(try_later)?;
    Ok(())
}

/// Returns the revision floor to use after importing from a source whose highest known revision is
/// `highest`.
pub(super) fn floor_above(highest: u64) -> Result<u64, ApiError> {
    if highest > MAX_FLOOR {
        return Err(ApiError::bad_request(format_args!(
            "the source has the revision {highest}, which is too high"
        )));
    }
    Ok(floor_after(highest, clock::wall()))
}

fn load_terms(
    node: &NodeContext,
    overwrite: bool,
    run: Option<u64>,
) -> Result<LoadTerms, ApiError> {
    if let Some(run) = run {
        check_run(node, run)?;
    }
    Ok(LoadTerms { overwrite, run })
}

/// Refuses a restore run that the restore mark does not allow.
///
/// The partitions or the mark would refuse such a run later, too. But after a refusal by a
/// partition, the CLI command would retry for a minute.
fn check_run(node: &NodeContext, run: u64) -> Result<(), ApiError> {
    let mark = restore::mark(&node.blocks.registry.rows());
    // This node's copy of the mark may be behind, so a newer run passes here.
    if run > mark.run {
        return Ok(());
    }

    let generation = node
        .cluster
        .joined
        .local
        .peers
        .identity()
        .recovery_generation;
    mark.check_run(run, generation)
        .map_err(ApiError::bad_request)
}
