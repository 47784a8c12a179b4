//! Creates and deletes engines, the tenant spaces of the registry in the API of Huawei's CSE.
//!
//! All other changes are refused with a reason, because all engines share the nodes of the cluster.
//! A deleted engine keeps its row for a while, so that clients can read the job of its deletion.

use serde::Deserialize;

use super::error::{EngineError, EngineErrorCode};
use super::offers::SPEC_TYPE;
use super::rows::{self, DEFAULT_ENGINE, EngineRow, FLAVOR};
use super::{jobs, ports, view};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::response::{Failure, Handled};
use crate::v4::input::{self, MAX_BODY};
use crate::v4::validate;

/// The body of a request to create an engine. Clients of Huawei's cloud also send networks, zones
/// and payment, which are ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct NewEngine {
    name: String,
    description: String,
    flavor: String,
    spec_type: String,
    auth_type: String,
    #[serde(rename = "auth_cred")]
    root_password: Option<RootPassword>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RootPassword {
    pwd: String,
}

/// `POST engines`
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: NewEngine = input::parse_body(call, MAX_BODY)?;
    validate_new_engine(&body, call)?;
    call.access.check_domain(&body.name)?;

    let key = rows::engine_key(&rows::id_for_name(&body.name));
    let former: Option<EngineRow> = draft.get(&key)?;
    if body.name == DEFAULT_ENGINE
        || former
            .as_ref()
            .is_some_and(|former| former.deleted.is_none())
    {
        return Err(EngineError::new(
            EngineErrorCode::NameTaken,
            format!("engine {} exists", body.name),
        )
        .into());
    }
    ensure_capacity(call, draft)?;

    let engine = EngineRow {
        name: body.name,
        description: body.description,
        flavor: if body.flavor.is_empty() {
            FLAVOR.to_owned()
        } else {
            body.flavor
        },
        creator: jobs::caller_name(call),
        created: Some(call.request.now),
        deleted: None,
        last_job: former.map_or(0, |former| former.last_job),
        port: Some(ports::allocate(call, draft)?),
    };
    draft.delete_prefix(&rows::jobs_prefix(&engine.id()));
    Ok(jobs::finish("Create", engine, call, draft))
}

fn validate_new_engine(body: &NewEngine, call: &Call<'_>) -> Result<(), RegistryError> {
    let name = &body.name;
    let is_valid_name = (3..=26).contains(&name.len())
        && name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && name.ends_with(|letter: char| letter.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
    if !is_valid_name {
        let rule = "the name has 3 to 26 letters, digits and '-', begins with a letter and does \
                    not end with '-'";
        return Err(RegistryError::invalid(rule));
    }

    validate::max_length("description", &body.description, 255)?;
    validate::charset("flavor", &body.flavor, "._-", 64)?;
    if !["", SPEC_TYPE].contains(&&*body.spec_type) {
        return Err(RegistryError::invalid(format!(
            "the only specType is {SPEC_TYPE}"
        )));
    }

    let auth_type = view::auth_type(call);
    if !["", auth_type].contains(&&*body.auth_type) {
        return Err(RegistryError::invalid(format!(
            "authType is {auth_type} for all engines, by the node's settings"
        )));
    }
    if body
        .root_password
        .as_ref()
        .is_some_and(|root| !root.pwd.is_empty())
    {
        return Err(RegistryError::invalid(
            "engines share the account root: leave out auth_cred",
        ));
    }
    Ok(())
}

/// Enforces the engine quota, and purges the rows of deleted engines: the expired ones, or all of
/// them if there are too many rows.
fn ensure_capacity(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let quota = call.settings.quotas.engines;
    let rows = draft.scan(&rows::all_engines())?;
    // The default engine counts too, although it has no row.
    let existing = 1 + rows
        .iter()
        .filter(|engine| engine.deleted.is_none())
        .count();
    if existing >= quota {
        return Err(EngineError::new(
            EngineErrorCode::NotEnoughQuota,
            format!("there are at most {quota} engines"),
        )
        .into());
    }

    let has_too_many_rows = 1 + rows.len() >= quota;
    for engine in rows.iter().filter(|engine| engine.deleted.is_some()) {
        if has_too_many_rows || engine.is_expired(call.request.now) {
            let key = rows::engine_key(&engine.id());
            // Reading the row makes the commit fail if the engine has been created again by then.
            draft.get(&key)?;
            draft.delete(&key);
            draft.delete_prefix(&rows::jobs_prefix(&engine.id()));
        }
    }
    Ok(())
}

/// `DELETE engines/{id}`: deletes the engine and everything registered in its domain.
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let engine = rows::required(call, draft)?;
    let refuse = |reason: &str| {
        EngineError::new(
            EngineErrorCode::NotDeletable,
            format!("engine {} {reason}", engine.name),
        )
    };
    if engine.name == DEFAULT_ENGINE {
        return Err(refuse("always exists").into());
    }
    if draft.has_prefix(&engine.instances_prefix()) {
        return Err(refuse("has live instances").into());
    }

    draft.expect_empty_prefix(&engine.instances_prefix());
    rows::clear_domain(&engine.name, draft)?;

    let deleted = EngineRow {
        deleted: Some(call.request.now),
        ..engine
    };
    Ok(jobs::finish("Delete", deleted, call, draft))
}

/// `PUT engines/{id}/resize`
pub fn resize(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    refuse_change(
        call,
        draft,
        "engines share the nodes of the cluster: add nodes, or change the quotas in their settings",
    )
}

/// `PUT engines/{id}/upgrade`
pub fn upgrade(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    refuse_change(
        call,
        draft,
        "engines have the version of the nodes: upgrade these",
    )
}

/// `PUT engines/{id}/config`
pub fn configure(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    refuse_change(
        call,
        draft,
        "authType is the same for all engines: change it in the settings of the nodes",
    )
}

fn refuse_change(call: &Call<'_>, draft: &mut Draft<'_>, reason: &str) -> Handled {
    rows::required(call, draft)?;
    Err(RegistryError::invalid(reason).into())
}
