//! Reads the resources that a sidecar mounts with the node's own loader, and notes those that will
//! not work as they did with Dapr.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use callboard_os::own_files::is_yaml;
use callboard_resources::reload::ResourceSource;
use callboard_resources::{ResourceFiles, Resources, read_text};

use super::notes::{ComposeNotes, ComposeRemedy};
use super::project::ComposeService;
use super::sidecar::ComposeSidecar;

/// Adds a note for each resource of the sidecar that is not carried over, or cannot be checked.
pub fn check(sidecar: &ComposeSidecar<'_>, notes: &mut ComposeNotes) {
    let service = sidecar.service.name;
    let resources = match load(sidecar) {
        Ok(resources) => resources,
        Err(error) if error.is::<callboard_resources::Error>() => {
            return notes.add(ComposeRemedy::CorrectFiles, service, error.to_string());
        }
        Err(error) => {
            let what = format!("the resources were not checked: {error:#}");
            return notes.add(ComposeRemedy::CheckAtStart, service, what);
        }
    };
    let mut note = |remedy, name: &str, kind: &str, fact: &str| {
        let subject = if name.is_empty() {
            "a resource".to_owned()
        } else {
            format!("{name} ({kind})")
        };
        notes.add(remedy, service, format!("{subject} {fact}"));
    };

    for unused in &resources.unused {
        let (remedy, fact) = if unused.is_unsupported {
            (ComposeRemedy::Forward, "is not supported".to_owned())
        } else {
            let fact = format!("does not load outside of its container: {}", unused.reason);
            (ComposeRemedy::CheckAtStart, fact)
        };
        note(remedy, &unused.name, &unused.kind, &fact);
    }

    for store in &resources.stores {
        if store.server.is_some() {
            let fact = format!(
                "starts empty; its import needs --store {} --namespace {}",
                store.name, sidecar.config.namespace
            );
            note(ComposeRemedy::Import, &store.name, &store.kind, &fact);
        }
        if store.ignored.iter().any(|name| name == "queryIndexes") {
            note(
                ComposeRemedy::Forward,
                &store.name,
                &store.kind,
                "serves no queries",
            );
        }
    }
    for store in resources
        .configuration_stores
        .iter()
        .filter(|store| store.server.is_some())
    {
        note(
            ComposeRemedy::FillStore,
            &store.name,
            &store.kind,
            "starts without items",
        );
    }

    let source = crate::boot::resource_source(&sidecar.config);
    for remote in &resources.unconfirmed {
        if !source.confirms(remote) {
            let fact = "fails its calls until you choose";
            note(ComposeRemedy::Choose, &remote.name, &remote.kind, fact);
        }
    }
}

fn load(sidecar: &ComposeSidecar<'_>) -> anyhow::Result<Resources> {
    let ComposeSidecar {
        service, config, ..
    } = sidecar;
    let mut resources = Vec::new();
    for directory in &config.resources {
        resources.extend(mounted_files(*service, directory)?);
    }
    let mut configurations = Vec::new();
    for path in &config.configurations {
        configurations.push(service.host_path(path).with_context(|| not_mounted(path))?);
    }

    let source = ResourceSource {
        namespace: service.environment()?.get("NAMESPACE").map(str::to_owned),
        // The variables of this process are not those of the container.
        env: |_| None,
        ..crate::boot::resource_source(config)
    };
    let files = ResourceFiles::read(&resources, &configurations, |_| None)?;
    let read_secrets =
        |path: &Path| read_text(&service.host_path(path).ok_or(io::ErrorKind::NotFound)?);
    let (resources, _) = Resources::from_files(files, source.reader(), &read_secrets, None)?;
    Ok(resources)
}

/// Returns the YAML files of this machine that the container sees in `directory`. Each of them may
/// be a mount of its own.
fn mounted_files(service: ComposeService<'_>, directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let directory = service.absolute(directory);
    let mut files: BTreeMap<_, _> = service.mounts();
    files.retain(|target, _| target.parent() == Some(&directory));

    match service.host_path(&directory) {
        Some(source) => {
            for entry in source
                .read_dir()
                .with_context(|| format!("read {}", source.display()))?
            {
                let entry = entry?;
                files
                    .entry(directory.join(entry.file_name()))
                    .or_insert(entry.path());
            }
        }
        None => ensure!(!files.is_empty(), not_mounted(&directory)),
    }

    files.retain(|target, _| is_yaml(target));
    Ok(files.into_values().collect())
}

fn not_mounted(path: &Path) -> String {
    format!("{} is in no bind mount", path.display())
}
