//! `callboard compose`: prints an override file that runs a Dapr project of Docker Compose on
//! Callboard. It adds one storage service with a volume, and makes the sidecars its gateways.
//!
//! The override sets variables and leaves the command lines alone. So it follows later changes of
//! the project, and contains none of its secrets.
//!
//! `project` reads the files with the help of `env_file` and `syntax`. `sidecar` converts one
//! service, `components` checks the resources that it mounts, and `notes` lists what is not carried
//! over.

mod components;
mod env_file;
mod notes;
mod project;
mod sidecar;
mod syntax;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::ensure;
use callboard_network::mtls::token;
use callboard_os::data_dir;
use callboard_os::env::ProcessEnv;
use callboard_types::key_hash;
use notes::{ComposeNotes, ComposeRemedy};
use project::{ComposeProject, ComposeService};
use serde_json::{Map, Value, json};
use sidecar::{ComposeSidecar, DATA_PATH, STORAGE_SERVICE};

const VOLUME: &str = "callboard-data";
/// The names of the programs and images of Dapr's control plane.
const CONTROL_PLANE: [&str; 3] = ["placement", "scheduler", "sentry"];
const HEADER: &str = "\
# Runs this project on Callboard. Give it to `docker compose` as the last -f, after all other files.
# The join token gives access to all data. To keep it out of this file, set CALLBOARD_JOIN_TOKEN in .env, and make the file again.
# See `callboard help compose`.
";

/// Returns the override file. Its notes also go to stderr, since stdout is usually redirected.
///
/// # Errors
///
/// The project cannot be read, or has no sidecar that can be converted.
pub fn run(files: &[PathBuf], image: &str, env: &ProcessEnv) -> anyhow::Result<String> {
    let project = ComposeProject::read(files, env)?;
    let mut notes = ComposeNotes::default();
    let file = build_override(&project, image, &join_token(&project, env), &mut notes);

    let notes = notes.to_string();
    // The file has the notes too, so a closed stderr loses nothing.
    let _ = std::io::stderr().write_all(notes.as_bytes());

    let mut text = HEADER.to_owned();
    for line in notes.lines() {
        text += format!("# {line}").trim_end();
        text.push('\n');
    }
    Ok(text + &serde_yaml_ng::to_string(&file?)?)
}

/// Returns the value of `CALLBOARD_JOIN_TOKEN` in the override. The user's data directory remembers
/// a generated token, because the project's volume accepts no other one.
fn join_token(project: &ComposeProject, env: &ProcessEnv) -> String {
    if project.has_variable("CALLBOARD_JOIN_TOKEN") {
        return "${CALLBOARD_JOIN_TOKEN:?set it to the join token of the cluster}".to_owned();
    }

    let path = fs::canonicalize(project.directory().join(".")).unwrap_or_default();
    // No cluster has a name that begins with a dot.
    let directory = data_dir::user_data_root(env).join(".compose-tokens");
    let hash = key_hash("", "", &path.to_string_lossy());
    let file = directory.join(format!("{hash:016x}"));
    let token = fs::read_to_string(&file).unwrap_or_else(|_| {
        let token = token::encode(&token::generate());
        // Without a home directory, only the override has it.
        let mut private = DirBuilder::new();
        let created = private.recursive(true).mode(0o700).create(&directory);
        let _ = created.and_then(|()| fs::write(&file, &token));
        token
    });
    format!("${{CALLBOARD_JOIN_TOKEN:-{token}}}")
}

fn build_override(
    project: &ComposeProject,
    image: &str,
    join_token: &str,
    notes: &mut ComposeNotes,
) -> anyhow::Result<Value> {
    ensure!(
        project.service(STORAGE_SERVICE).is_none(),
        "the project already has a service {STORAGE_SERVICE}: leave out the file that adds it"
    );

    let mut sidecars = Vec::new();
    for service in project.services() {
        match ComposeSidecar::detect(service, notes)? {
            Some(sidecar) => sidecars.push(sidecar),
            None => check_other_service(service, notes),
        }
    }

    // The daprd to which a sidecar forwards stays as it is.
    let kept: Vec<_> = sidecars
        .iter()
        .filter_map(|sidecar| {
            Some((
                sidecar.host.name,
                sidecar.config.forwarding.as_ref()?.http.port(),
            ))
        })
        .collect();
    sidecars
        .retain(|sidecar| !kept.contains(&(sidecar.host.name, sidecar.config.ports.http.number)));
    ensure!(
        !sidecars.is_empty(),
        "no service runs daprd in a way that can be carried over: name all files of the project \
         with -f, and see `callboard help compose`"
    );

    let mut services = Map::new();
    services.insert(
        STORAGE_SERVICE.to_owned(),
        storage_service(project, &sidecars, notes),
    );
    for sidecar in &sidecars {
        components::check(sidecar, notes);
        let mut gateway = sidecar.to_gateway();
        if !sidecar.config.confirms_built_in {
            // Compose takes a variable without a value from `.env`, if it is set there.
            gateway["environment"]["CALLBOARD_BUILT_IN"] = Value::Null;
        }
        services.insert(sidecar.service.name.to_owned(), gateway);
    }
    for service in services.values_mut() {
        service["image"] = json!(image);
        service["environment"]["CALLBOARD_JOIN_TOKEN"] = json!(join_token);
    }
    Ok(json!({ "services": services, "volumes": { VOLUME: {} } }))
}

/// Builds the storage service, which is in the networks of all sidecars.
fn storage_service(
    project: &ComposeProject,
    sidecars: &[ComposeSidecar<'_>],
    notes: &mut ComposeNotes,
) -> Value {
    let networks: BTreeSet<&str> = sidecars
        .iter()
        .flat_map(|sidecar| sidecar.host.networks())
        .collect();
    for network in networks.iter().filter(|name| project.shares_network(name)) {
        let what = format!("other projects may use the network {network}");
        notes.add(ComposeRemedy::OneStorageService, STORAGE_SERVICE, what);
    }

    json!({
        "command": ["run", "--role=storage", format!("--advertise={STORAGE_SERVICE}")],
        "volumes": [format!("{VOLUME}:{DATA_PATH}")],
        "environment": { "CALLBOARD_NODE_NAME": STORAGE_SERVICE },
        "networks": networks,
        "restart": "unless-stopped",
        "stop_grace_period": "20s",
    })
}

/// Notes a service that belongs to Dapr's control plane, or that fills Redis behind the sidecars.
fn check_other_service(service: ComposeService<'_>, notes: &mut ComposeNotes) {
    let image = service.text("image");
    let words = service.command_line();
    let program = syntax::base_name(words.first().unwrap_or(&image));
    if image.contains("dapr") && CONTROL_PLANE.contains(&program) {
        notes.add(
            ComposeRemedy::RemoveControlPlane,
            service.name,
            format!("no gateway uses Dapr's {program}"),
        );
    }

    let script = service.script();
    let uses_redis = script.split(['\n', ';', '&', '|']).any(|command| {
        let is_ping = syntax::programs(command).any(|word| word.eq_ignore_ascii_case("ping"));
        !is_ping && syntax::programs(command).any(|word| matches!(word, "redis-cli" | "valkey-cli"))
    });
    if uses_redis {
        notes.add(
            ComposeRemedy::FillStore,
            service.name,
            "the sidecars do not see what redis-cli writes",
        );
    }
}

#[cfg(test)]
mod tests;
