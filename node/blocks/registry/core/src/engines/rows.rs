//! The rows of engines, which are the registry's tenant spaces, and of their jobs, which record
//! their creation and deletion.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

use super::error::{EngineError, EngineErrorCode};
use crate::applications::remove_applications;
use crate::call::Call;
use crate::draft::Draft;
use crate::keys::{DOMAIN_TABLES, RegistryTable, RowKey};
use crate::response::Failure;
use crate::v4::schemas;

/// The only flavor: engines share the nodes of the cluster.
pub const FLAVOR: &str = "cse.shared";
/// The engine that always exists. It has no row.
pub const DEFAULT_ENGINE: &str = "default";
/// How many seconds the jobs of a deleted engine can be read. Then they are unknown, too: Huawei's
/// Terraform provider waits for this, at most 20 minutes, before it treats a deletion as finished.
const JOB_RETENTION_SECONDS: i64 = 300;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineRow {
    /// The engine's name, which is also its domain.
    pub name: String,
    pub description: String,
    pub flavor: String,
    /// The account that created the engine, if any.
    pub creator: Option<String>,
    /// The creation time in seconds since the Unix epoch, or `None` if the engine came with the
    /// cluster.
    pub created: Option<i64>,
    /// The time of its deletion. The row stays for a while, so that its jobs can be read.
    pub deleted: Option<i64>,
    /// The number of the last job, or 0 if there was none.
    pub last_job: u32,
    /// The engine's port. It is `None` for the default engine, which uses the registry's ports, and
    /// for an engine from a backup without ports.
    pub port: Option<u16>,
}

impl EngineRow {
    fn default_engine() -> Self {
        Self {
            name: DEFAULT_ENGINE.to_owned(),
            description: "For clients that name no domain".to_owned(),
            flavor: FLAVOR.to_owned(),
            creator: None,
            created: None,
            deleted: None,
            last_job: 0,
            port: None,
        }
    }

    pub fn id(&self) -> String {
        id_for_name(&self.name)
    }

    /// Whether the engine was deleted so long ago that even its jobs can no longer be read.
    pub fn is_expired(&self, now: i64) -> bool {
        self.deleted
            .is_some_and(|deleted| now >= deleted + JOB_RETENTION_SECONDS)
    }

    /// Returns the key prefix of all instances in the engine's domain.
    pub fn instances_prefix(&self) -> RowKey<IgnoredAny> {
        RowKey::new(RegistryTable::Instance, &[&self.name])
    }
}

/// Derives an engine's id from its name, so that concurrent requests cannot create two engines with
/// the same name.
pub fn id_for_name(name: &str) -> String {
    Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes()).to_string()
}

/// Returns all engines that are not deleted, oldest first.
pub fn existing(draft: &Draft<'_>) -> Result<Vec<EngineRow>, Failure> {
    let mut engines = draft.scan(&all_engines())?;
    engines.retain(|engine| engine.deleted.is_none());
    engines.push(EngineRow::default_engine());
    engines.sort_by(|left, right| (left.created, &left.name).cmp(&(right.created, &right.name)));
    Ok(engines)
}

/// Loads the engine named in the path, and fails if it is deleted.
pub fn required(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<EngineRow, Failure> {
    let engine = required_or_deleted(call, draft)?;
    if engine.deleted.is_some() {
        Err(unknown_engine(call))
    } else {
        Ok(engine)
    }
}

/// Loads the engine named in the path, even if it is deleted, as long as its jobs can be read. The
/// caller must have its domain.
pub fn required_or_deleted(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<EngineRow, Failure> {
    let id = call.parameter(1);
    let engine = if id == id_for_name(DEFAULT_ENGINE) {
        Some(EngineRow::default_engine())
    } else {
        draft.get(&engine_key(id))?
    };
    let engine = engine
        .filter(|engine| !engine.is_expired(call.request.now))
        .ok_or_else(|| unknown_engine(call))?;

    call.access.check_domain(&engine.name)?;
    Ok(engine)
}

fn unknown_engine(call: &Call<'_>) -> Failure {
    let id: String = call.parameter(1).chars().take(64).collect();
    EngineError::new(
        EngineErrorCode::UnknownEngine,
        format!("there is no engine with id '{id}'"),
    )
    .into()
}

/// Deletes all that clients have stored in the domain.
pub fn clear_domain(domain: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    schemas::delete_domain(domain, draft)?;
    remove_applications(domain, draft)?;
    for table in DOMAIN_TABLES {
        draft.delete_prefix(&RowKey::<IgnoredAny>::new(table, &[domain]));
    }
    Ok(())
}

pub fn all_engines() -> RowKey<EngineRow> {
    RowKey::new(RegistryTable::Engine, &[])
}

pub fn engine_key(id: &str) -> RowKey<EngineRow> {
    RowKey::new(RegistryTable::Engine, &[id])
}

/// Returns the key prefix of an engine's jobs, which are stored in their API form.
pub fn jobs_prefix(engine_id: &str) -> RowKey<Value> {
    RowKey::new(RegistryTable::EngineJob, &[engine_id])
}

pub fn job_key(engine_id: &str, number: u32) -> RowKey<Value> {
    RowKey::new(
        RegistryTable::EngineJob,
        &[engine_id, &format!("{number:010}")],
    )
}
