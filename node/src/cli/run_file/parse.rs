//! Reads a run file (the `dapr.yaml` of `dapr run -f`), and translates each of its apps to the
//! flags of `run`.

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde_json::{Map, Value};

use super::{RunFileApp, variables};

/// The maximum number of apps in one file.
pub const MAX_APPS: usize = 256;
/// The maximum size of a file that comes from a pipe.
pub(super) const MAX_FILE_BYTES: u64 = 1 << 20;
/// The name of the file if only a directory is given.
const DEFAULT_FILE: &str = "dapr.yaml";

/// Fields of an app, and the flags with the same meaning.
const FIELDS: &[(&str, &str)] = &[
    ("appID", "app-id"),
    ("appPort", "app-port"),
    ("appProtocol", "app-protocol"),
    ("appChannelAddress", "app-channel-address"),
    ("appMaxConcurrency", "app-max-concurrency"),
    ("appSSL", "app-ssl"),
    ("daprHTTPPort", "dapr-http-port"),
    ("daprGRPCPort", "dapr-grpc-port"),
    ("daprInternalGRPCPort", "dapr-internal-grpc-port"),
    ("metricsPort", "metrics-port"),
    ("daprHTTPMaxRequestSize", "dapr-http-max-request-size"),
    ("daprHTTPReadBufferSize", "dapr-http-read-buffer-size"),
    ("maxBodySize", "max-body-size"),
    ("readBufferSize", "read-buffer-size"),
    ("enableAppHealthCheck", "enable-app-health-check"),
    ("appHealthCheckPath", "app-health-check-path"),
    ("appHealthProbeInterval", "app-health-probe-interval"),
    ("appHealthProbeTimeout", "app-health-probe-timeout"),
    ("appHealthThreshold", "app-health-threshold"),
    ("enableApiLogging", "enable-api-logging"),
    ("enableAPILogging", "enable-api-logging"),
    ("logLevel", "log-level"),
    ("unixDomainSocket", "unix-domain-socket"),
    ("apiListenAddresses", "dapr-listen-addresses"),
    ("appLogDestination", "app-log-destination"),
    ("daprdLogDestination", "daprd-log-destination"),
];
/// Flags with paths: their fields, and the file in the app's directory that is used if there is no
/// field.
const PATH_FLAGS: &[(&str, &[&str], &str)] = &[
    (
        "resources-path",
        &["resourcesPath", "resourcesPaths"],
        ".dapr/resources",
    ),
    ("config", &["configFilePath"], ".dapr/config.yaml"),
];
/// Names of fields that matter for security. An unknown field that resembles one of them is an
/// error, because ignoring a typo would silently remove a protection.
const SECURITY_FIELDS: [&str; 6] = [
    "configFilePath",
    "configFile",
    "config",
    "resourcesPath",
    "apiListenAddresses",
    "enableMTLS",
];

/// Reads the apps of a run file, or of stdin for `-`.
///
/// # Errors
///
/// The file cannot be read, or [`parse_apps`] refuses it.
pub fn read(file: &Path) -> anyhow::Result<Vec<RunFileApp>> {
    if file == Path::new("-") {
        let text = read_limited(std::io::stdin().lock()).context("--run-file -")?;
        return parse_apps(&text, &std::env::current_dir()?).context("--run-file -");
    }

    let file = resolve_file(file);
    let text = callboard_resources::read_text(&file)
        .with_context(|| format!("--run-file {}", file.display()))?;
    let base = file
        .canonicalize()?
        .parent()
        .map_or_else(|| PathBuf::from("/"), Path::to_owned);
    parse_apps(&text, &base).with_context(|| format!("--run-file {}", file.display()))
}

/// Reads `input` to its end. Fails if it has more than [`MAX_FILE_BYTES`].
pub(super) fn read_limited(input: impl Read) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    input.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        bail!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20);
    }
    Ok(callboard_util::text::decode(&bytes)?.into_owned())
}

/// Returns `path`, or the default run file in it if it is a directory.
pub(super) fn resolve_file(path: &Path) -> PathBuf {
    if path.is_dir() {
        path.join(DEFAULT_FILE)
    } else {
        path.to_owned()
    }
}

/// Finds the run file of the project that has the working directory: the nearest default file in
/// that directory or above it, within its Git repository.
pub fn find_in_project() -> Option<PathBuf> {
    const WRITABLE_BY_ALL: u32 = 0o002;

    let start = std::env::current_dir().ok()?;
    for directory in start.ancestors() {
        // Another user may have put a file into a directory such as `/tmp`.
        let is_shared = directory
            .metadata()
            .is_ok_and(|found| found.mode() & WRITABLE_BY_ALL != 0);
        if is_shared && directory != start {
            break;
        }

        let file = directory.join(DEFAULT_FILE);
        if file.exists() {
            return Some(file);
        }
        if directory.join(".git").exists() {
            break;
        }
    }
    None
}

/// Translates the text of a file in directory `base`.
///
/// # Errors
///
/// The text is not a run file, has no app or more than [`MAX_APPS`], or the entry of an app is
/// wrong.
pub fn parse_apps(text: &str, base: &Path) -> anyhow::Result<Vec<RunFileApp>> {
    let Value::Object(mut file) = serde_yaml_ng::from_str::<Value>(text)? else {
        bail!("not a multi-app run file")
    };
    variables::restore_literals(&mut file, text);
    let mut merged = serde_yaml_ng::to_value(file)?;
    callboard_resources::merge_keys(&mut merged)?;
    let file: Map<String, Value> = serde_yaml_ng::from_value(merged)?;

    // A field that defines a YAML anchor (`field: &name`) is deliberate, whatever its name.
    let is_misspelled = |field: &&String| {
        callboard_resources::resembles(field, "common") && !text.contains(&format!("{field}: &"))
    };
    if let Some(field) = file
        .keys()
        .filter(|field| *field != "common")
        .find(is_misspelled)
    {
        bail!("{field} has no effect: write common");
    }

    let common = to_object(file.get("common"));
    let apps = file
        .get("apps")
        .and_then(Value::as_array)
        .context("no apps in it")?;
    if apps.is_empty() || apps.len() > MAX_APPS {
        bail!("{} apps in it; 1 to {MAX_APPS} can be started", apps.len());
    }

    let name = file
        .get("name")
        .and_then(Value::as_str)
        .map(|name| format!("--run-template-name={name}"));
    let with_name = |mut app: RunFileApp| {
        app.flags.extend(name.clone());
        app
    };
    apps.iter()
        .map(|app| parse_app(&common, app, base).map(with_name))
        .collect()
}

/// Translates one entry of `apps`. Its fields override those of `common`.
fn parse_app(common: &Map<String, Value>, app: &Value, base: &Path) -> anyhow::Result<RunFileApp> {
    let app = to_object(Some(app));
    let dir = resolve_path(
        base,
        app.get("appDirPath").and_then(Value::as_str).unwrap_or("."),
    );
    let app_id = match app.get("appID").map(to_text) {
        Some(id) if !id.is_empty() => id,
        // As in Dapr, an app without an id has the name of its directory.
        Some(_) | None => dir
            .canonicalize()?
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .context("appID: missing")?,
    };

    let mut env: BTreeMap<String, String> = BTreeMap::new();
    for source in [common, &app] {
        env.extend(variables(source.get("env")).with_context(|| format!("env of {app_id}"))?);
    }

    let mut flags = path_flags(common, &app, base, &dir);
    let mut fields = common.clone();
    fields.extend(app);
    fields.insert("appID".into(), Value::String(app_id.clone()));
    let mut unknown = Vec::new();
    for (field, value) in &fields {
        if let Some((_, flag)) = FIELDS.iter().find(|(name, _)| name == field) {
            flags.push(format!("--{flag}={}", to_text(value)));
        } else if !["appDirPath", "command", "env"].contains(&field.as_str())
            && !is_path_field(field)
        {
            if SECURITY_FIELDS
                .iter()
                .any(|security_field| callboard_resources::resembles(field, security_field))
            {
                bail!("{field} of {app_id} has no effect: a run file has no such field");
            }
            unknown.push(field.clone());
        }
    }

    let command = fields.get("command").map(to_list).unwrap_or_default();
    Ok(RunFileApp {
        app_id,
        flags,
        command,
        dir,
        env,
        unknown_fields: unknown,
    })
}

/// Reads environment variables: a map, a list of `name` and `value` as in newer versions of Dapr's
/// launcher, or a list of `NAME=value`.
fn variables(env: Option<&Value>) -> anyhow::Result<Vec<(String, String)>> {
    let items = match env {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Object(map)) => {
            return Ok(map
                .iter()
                .map(|(name, value)| (name.clone(), to_text(value)))
                .collect());
        }
        Some(Value::Array(items)) => items,
        Some(other) => bail!("{other} is neither a map nor a list"),
    };

    let pair = |item: &Value| {
        let pair = match item {
            Value::String(line) => line
                .split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned())),
            Value::Object(pair) if pair.keys().all(|key| key == "name" || key == "value") => {
                pair.get("name").map(|name| {
                    (
                        to_text(name),
                        pair.get("value").map(to_text).unwrap_or_default(),
                    )
                })
            }
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => None,
        };
        pair.filter(|(name, _)| !name.is_empty())
            .with_context(|| format!("{item}: write `name:` and `value:`, or NAME=value"))
    };
    items.iter().map(pair).collect()
}

/// Finds the paths for an app. Its own paths are relative to its directory `dir`. Without them, the
/// default files in that directory are used. Without those, the common paths are used, which are
/// relative to the file's directory `base`.
fn path_flags(
    common: &Map<String, Value>,
    app: &Map<String, Value>,
    base: &Path,
    dir: &Path,
) -> Vec<String> {
    let paths_in =
        |section: &Map<String, Value>, directory: &Path, fields: &[&str]| -> Vec<PathBuf> {
            let values = fields.iter().filter_map(|field| section.get(*field));
            values
                .flat_map(to_list)
                .filter(|path| !path.is_empty())
                .map(|path| resolve_path(directory, &path))
                .collect()
        };

    let mut flags = Vec::new();
    for (flag, fields, default_path) in PATH_FLAGS {
        let mut resolved = paths_in(app, dir, fields);
        if resolved.is_empty() {
            let default_path = dir.join(default_path);
            if default_path.exists() {
                resolved.push(default_path);
            }
        }
        if resolved.is_empty() {
            resolved = paths_in(common, base, fields);
        }
        flags.extend(
            resolved
                .iter()
                .map(|path| format!("--{flag}={}", path.display())),
        );
    }
    flags
}

/// Resolves a path from the file. `~/` is the user's home directory, and other relative paths start
/// at `directory`.
pub(super) fn resolve_path(directory: &Path, path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::var_os("HOME")) {
        (Some(rest), Some(home)) => Path::new(&home).join(rest),
        (_, _) => directory.join(path),
    }
}

fn is_path_field(field: &str) -> bool {
    PATH_FLAGS
        .iter()
        .any(|(_, fields, _)| fields.contains(&field))
}

fn to_object(value: Option<&Value>) -> Map<String, Value> {
    value
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default()
}

/// Returns the items of a list as text. Any other value counts as a list of one.
fn to_list(value: &Value) -> Vec<String> {
    value.as_array().map_or_else(
        || vec![to_text(value)],
        |values| values.iter().map(to_text).collect(),
    )
}

fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}
