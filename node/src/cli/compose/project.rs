//! Reads and merges the files of a Compose project, as far as its sidecars need that.
//!
//! Values keep their variables until they are read, so what is copied to the override has no
//! secret from the environment. Compose itself validates the files, and resolves `include` and
//! `extends`.
//!
//! Source: the Compose Specification, "Services" and "Merge and override".

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use callboard_os::env::ProcessEnv;
use callboard_resources::{merge_keys, read_text};
use serde_yaml_ng::{Mapping, Value};

use super::env_file;
use super::syntax::{self, ComposeVariables};

/// The files that Compose looks for, in its order.
const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
/// A larger file that a command names is not read as a script.
const MAX_SCRIPT_BYTES: u64 = 1 << 20;

/// The merged files of a project.
pub struct ComposeProject {
    model: Value,
    /// The directory of the first file, where relative paths begin.
    directory: PathBuf,
    variables: ComposeVariables,
}

impl ComposeProject {
    /// Reads `files`, or the default files of the working directory if there are none.
    pub fn read(files: &[PathBuf], env: &ProcessEnv) -> anyhow::Result<Self> {
        let working_dir = Path::new(env.get("PWD").unwrap_or("."));
        // Without `-f`, the `.env` of the working directory may name the files, and its variables win.
        let mut variables = process_variables(env);
        let files = match files {
            [] => {
                variables = with_env_files(variables, working_dir, env)?;
                default_files(working_dir, &variables)
            }
            files => files.to_vec(),
        };
        let first = files
            .first()
            .context("there is no Compose file here: name it with -f")?;
        // A pipe has no directory.
        let directory = first
            .parent()
            .filter(|_| first.is_file())
            .unwrap_or(working_dir);

        let mut model = Value::Null;
        for path in &files {
            let file = read_file(path).with_context(|| format!("read {}", path.display()))?;
            merge(&mut model, file, "");
        }
        let project = Self {
            model,
            directory: directory.to_owned(),
            variables: with_env_files(variables, directory, env)?,
        };

        ensure!(
            project.model["include"].is_null()
                && !project.services().any(|service| service.has("extends")),
            "the project uses include or extends, so let Compose resolve it: \
             docker compose config --no-interpolate | callboard compose -f /dev/stdin"
        );
        Ok(project)
    }

    /// The directory against which Compose resolves relative paths.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether the environment or `.env` gives the variable a value.
    pub fn has_variable(&self, name: &str) -> bool {
        self.variables
            .get(name)
            .is_some_and(|value| !value.is_empty())
    }

    pub fn services(&self) -> impl Iterator<Item = ComposeService<'_>> {
        entries(&self.model["services"]).map(|(name, fields)| ComposeService {
            name,
            fields,
            project: self,
        })
    }

    pub fn service(&self, name: &str) -> Option<ComposeService<'_>> {
        self.services().find(|service| service.name == name)
    }

    /// Whether the network is external, so that other projects may have containers in it.
    pub fn shares_network(&self, name: &str) -> bool {
        !matches!(
            self.model["networks"][name]["external"],
            Value::Null | Value::Bool(false)
        )
    }

    /// Returns a scalar with its variables replaced. Other values are empty.
    fn text(&self, value: &Value) -> String {
        syntax::interpolate(&scalar(value), &self.variables)
    }

    /// Returns the words of a command, which is a list or one line.
    fn words(&self, command: &Value) -> Vec<String> {
        match command.as_sequence() {
            Some(words) => words.iter().map(|word| self.text(word)).collect(),
            None => syntax::split_words(&self.text(command)),
        }
    }

    /// Returns the target of a bind mount and its source on this machine.
    fn bind_mount(&self, volume: &Value) -> Option<(PathBuf, PathBuf)> {
        if volume["type"] == "bind" {
            return Some((
                self.text(&volume["target"]).into(),
                self.directory.join(self.text(&volume["source"])),
            ));
        }

        let text = self.text(volume);
        let mut parts = text.split(':');
        let source = parts
            .next()
            .filter(|source| source.starts_with(['.', '/', '~']))?;
        let source = match source.strip_prefix("~/") {
            Some(rest) => Path::new(self.variables.get("HOME")?).join(rest),
            None => self.directory.join(source),
        };
        Some((parts.next()?.into(), source))
    }
}

/// One service of a project.
#[derive(Clone, Copy)]
pub struct ComposeService<'a> {
    pub name: &'a str,
    /// The definition, with its variables still in place.
    pub fields: &'a Value,
    project: &'a ComposeProject,
}

impl<'a> ComposeService<'a> {
    pub fn has(self, field: &str) -> bool {
        !self.fields[field].is_null()
    }

    /// Returns a scalar field with its variables replaced, or an empty text.
    pub fn text(self, field: &str) -> String {
        self.project.text(&self.fields[field])
    }

    /// Returns the words of `entrypoint` and `command`.
    pub fn command_line(self) -> Vec<String> {
        ["entrypoint", "command"]
            .map(|field| self.project.words(&self.fields[field]))
            .concat()
    }

    /// Returns the words of a command field with their variables still in place.
    pub fn raw_words(self, field: &str) -> Vec<String> {
        match self.fields[field].as_sequence() {
            Some(words) => words.iter().map(scalar).collect(),
            None => syntax::split_words(&scalar(&self.fields[field])),
        }
    }

    /// Returns the text of what the service runs: its commands, and the mounted scripts they name.
    pub fn script(self) -> String {
        let mut lines = vec![self.command_line().join(" ")];
        for hook in items(&self.fields["post_start"]) {
            lines.push(self.project.words(&hook["command"]).join(" "));
        }

        let commands = lines.join("\n");
        let scripts = syntax::tokens(&commands)
            .filter_map(|word| self.host_path(Path::new(word)))
            .filter(|path| {
                path.metadata()
                    .is_ok_and(|file| file.is_file() && file.len() <= MAX_SCRIPT_BYTES)
            });
        for text in scripts.filter_map(|path| read_text(&path).ok()) {
            let code = text
                .lines()
                .filter(|line| !line.trim_start().starts_with('#'));
            lines.extend(code.map(str::to_owned));
        }
        lines.join("\n")
    }

    /// Returns the variables of `environment` and `env_file`.
    pub fn environment(self) -> anyhow::Result<ProcessEnv> {
        let project = self.project;
        let mut variables = ComposeVariables::new();
        for file in items(&self.fields["env_file"]) {
            let path = project.text(file.get("path").unwrap_or(file));
            let known = variables
                .clone()
                .into_iter()
                .chain(project.variables.clone());
            variables.extend(env_file::read(
                &project.directory.join(path),
                &known.collect(),
                &ComposeVariables::new(),
            )?);
        }

        variables.extend(
            entries(&self.fields["environment"]).filter_map(|(name, value)| {
                let value = if value.is_null() {
                    project.variables.get(name)?.clone()
                } else {
                    project.text(value)
                };
                Some((name.to_owned(), value))
            }),
        );
        Ok(variables.into_iter().collect())
    }

    /// Returns the service whose network namespace this one uses, which may be itself. Returns
    /// `None` if that is in no network of the project, as with `network_mode: host`.
    pub fn network_host(self) -> Option<Self> {
        let mut host = self;
        // A longer chain would be a cycle.
        for _ in self.project.services() {
            let mode = host.text("network_mode");
            host = match mode.split_once(':') {
                Some(("service", name)) => self.project.service(name)?,
                Some(("container", name)) => self
                    .project
                    .services()
                    .find(|other| other.text("container_name") == name)?,
                Some(_) | None => return mode.is_empty().then_some(host),
            };
        }
        None
    }

    pub fn networks(self) -> Vec<&'a str> {
        let names: Vec<_> = entries(&self.fields["networks"])
            .map(|(name, _)| name)
            .collect();
        if names.is_empty() {
            vec!["default"]
        } else {
            names
        }
    }

    /// Returns the sources of the bind mounts by their targets.
    pub fn mounts(self) -> BTreeMap<PathBuf, PathBuf> {
        items(&self.fields["volumes"])
            .iter()
            .filter_map(|volume| self.project.bind_mount(volume))
            .collect()
    }

    /// Makes a path in the container absolute, and resolves each `..` in it.
    pub fn absolute(self, path: &Path) -> PathBuf {
        let mut absolute = PathBuf::from("/");
        for component in Path::new(&self.text("working_dir")).join(path).components() {
            if component == Component::ParentDir {
                absolute.pop();
            } else {
                absolute.push(component);
            }
        }
        absolute
    }

    /// Maps a path in the container to this machine, through the innermost bind mount.
    pub fn host_path(self, path: &Path) -> Option<PathBuf> {
        let path = self.absolute(path);
        self.mounts()
            .into_iter()
            .rev()
            .find_map(|(target, source)| {
                let rest = path.strip_prefix(target).ok()?;
                Some(source.components().chain(rest.components()).collect())
            })
    }
}

/// Returns the files of `COMPOSE_FILE`, or else the default file and its override.
fn default_files(directory: &Path, variables: &ComposeVariables) -> Vec<PathBuf> {
    let setting = |name: &str| variables.get(name).filter(|value| !value.is_empty());
    if let Some(list) = setting("COMPOSE_FILE") {
        let separator = setting("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
        return list
            .split(separator)
            .map(|name| directory.join(name))
            .collect();
    }

    [".", ".override."]
        .into_iter()
        .map_while(|infix| {
            DEFAULT_FILES
                .iter()
                .map(|name| directory.join(name.replace('.', infix)))
                .find(|path| path.is_file())
        })
        .collect()
}

fn process_variables(env: &ProcessEnv) -> ComposeVariables {
    let pair = |name: &str| {
        (
            name.to_owned(),
            env.get(name).unwrap_or_default().to_owned(),
        )
    };
    env.names().map(pair).collect()
}

/// Adds those variables that are not set yet: from the files of `COMPOSE_ENV_FILES`, or else from the
/// directory's `.env`.
fn with_env_files(
    set: ComposeVariables,
    directory: &Path,
    env: &ProcessEnv,
) -> anyhow::Result<ComposeVariables> {
    let is_disabled = matches!(
        env.get("COMPOSE_DISABLE_ENV_FILE"),
        Some("1" | "t" | "T" | "true" | "True" | "TRUE")
    );
    let working_dir = Path::new(env.get("PWD").unwrap_or("."));
    let files = match env.get("COMPOSE_ENV_FILES").filter(|list| !list.is_empty()) {
        Some(list) => list.split(',').map(|name| working_dir.join(name)).collect(),
        None if is_disabled => Vec::new(),
        None => vec![directory.join(".env")],
    };

    let mut variables = set.clone();
    for file in files {
        variables.extend(env_file::read(&file, &variables, &set)?);
    }
    variables.extend(set);
    Ok(variables)
}

fn read_file(path: &Path) -> anyhow::Result<Value> {
    let mut file = serde_yaml_ng::from_str(&read_text(path)?)?;
    merge_keys(&mut file)?;
    Ok(file)
}

/// Merges the value of `field` from a later file into that of the earlier files.
fn merge(base: &mut Value, later: Value, field: &str) {
    match later {
        Value::Null => {}
        Value::Tagged(tagged) => {
            *base = Value::Null;
            if tagged.tag != "reset" {
                merge(base, tagged.value, field);
            }
        }
        Value::Mapping(fields) => {
            if !base.is_mapping() {
                *base = Mapping::new().into();
            }
            for (key, value) in fields {
                let key = scalar(&key);
                merge(&mut base[&key], value, &key);
            }
        }
        Value::Sequence(list) if matches!(field, "environment" | "networks") => {
            let pairs = list
                .iter()
                .map(scalar)
                .map(|item| match item.split_once('=') {
                    Some((name, value)) => (name.into(), value.into()),
                    None => (item.into(), Value::Null),
                });
            merge(base, Value::Mapping(pairs.collect()), field);
        }
        Value::Sequence(list) => match base.as_sequence_mut() {
            Some(earlier) if !matches!(field, "command" | "entrypoint" | "test") => {
                earlier.extend(list)
            }
            Some(_) | None => *base = list.into(),
        },
        Value::Bool(_) | Value::Number(_) | Value::String(_) => *base = later,
    }
}

fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        Value::Bool(switch) => switch.to_string(),
        Value::Null | Value::Sequence(_) | Value::Mapping(_) | Value::Tagged(_) => String::new(),
    }
}

fn entries(map: &Value) -> impl Iterator<Item = (&str, &Value)> {
    map.as_mapping()
        .into_iter()
        .flatten()
        .filter_map(|(key, value)| Some((key.as_str()?, value)))
}

/// Returns the items of a list. A single value is a list of one.
fn items(list: &Value) -> &[Value] {
    match list.as_sequence() {
        Some(items) => items,
        None if list.is_null() => &[],
        None => std::slice::from_ref(list),
    }
}
