//! Finds the services that run `daprd`, and turns each into a gateway of the storage service.
//!
//! A command such as `./daprd -app-id shop` needs no change: the image's entrypoint is the binary,
//! which takes `daprd` as its first argument.

use std::ffi::OsString;

use callboard_config::Config;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use serde_json::{Value, json};

use super::notes::{ComposeNotes, ComposeRemedy};
use super::project::ComposeService;
use super::syntax;
use crate::cli::command::{self, CliAction, RunCommand};
use crate::cli::resolve;

/// The name of the service that holds the data, and so its host name.
pub const STORAGE_SERVICE: &str = "callboard";
/// The data directory of the image, which is a volume.
pub const DATA_PATH: &str = "/var/lib/callboard";
/// Where a gateway gets a tmpfs, if its user may write nowhere else.
const TMPFS_PATH: &str = "/run/callboard";

/// A service that runs `daprd` and can become a gateway.
pub struct ComposeSidecar<'a> {
    pub service: ComposeService<'a>,
    /// The service whose network namespace it uses: its app, or itself.
    pub host: ComposeService<'a>,
    /// The settings from its command line and variables. Paths are those in the container.
    pub config: Config,
}

impl<'a> ComposeSidecar<'a> {
    /// Returns `None` if the service is no sidecar, or one that cannot be converted. The latter
    /// gets a note.
    pub fn detect(
        service: ComposeService<'a>,
        notes: &mut ComposeNotes,
    ) -> anyhow::Result<Option<Self>> {
        if !runs_dapr(service) {
            return Ok(None);
        }
        let sidecar = Self::read(service, &service.environment()?, notes)
            .inspect_err(|reason| notes.add(ComposeRemedy::ConvertByHand, service.name, *reason));
        Ok(sidecar.ok())
    }

    fn read(
        service: ComposeService<'a>,
        env: &ProcessEnv,
        notes: &mut ComposeNotes,
    ) -> Result<Self, &'static str> {
        // Compose would build the project's Dockerfile, and give the result our image's name.
        if service.has("build") {
            return Err("Dapr is in an image that the project builds");
        }
        let host = service
            .network_host()
            .ok_or("network_mode leaves the networks of the project")?;
        let RunCommand {
            flags, mut errors, ..
        } = parse(service.command_line())
            .ok_or("the command is not daprd with its flags, and Callboard's image has no shell")?;

        let (launch, value_errors) = resolve::resolve_lenient(flags, env, ProgramName::Daprd, None);
        errors.extend(value_errors);
        if !errors.is_empty() {
            notes.add(
                ComposeRemedy::CorrectFlags,
                service.name,
                errors.to_string(),
            );
        }
        Ok(Self {
            service,
            host,
            config: launch.config,
        })
    }

    /// Builds the fields that make the service a gateway.
    pub fn to_gateway(&self) -> Value {
        let service = self.service;
        let mut gateway = json!({
            // Compose then stops the gateway first, while it can still commit.
            "depends_on": { STORAGE_SERVICE: { "condition": "service_started" } },
            "environment": { "CALLBOARD_ROLE": "gateway", "CALLBOARD_JOIN": STORAGE_SERVICE },
        });

        // Unlike an address, the name is valid in each network of the container. But all replicas
        // of a service share it.
        if !self.host.has("scale") && self.host.fields["deploy"]["replicas"].is_null() {
            gateway["environment"]["CALLBOARD_ADVERTISE"] = json!(self.host.name);
        }

        // A sidecar that has run alone has its own cluster in the image's volume, which Compose
        // keeps. Only the image's own user may write there.
        let parent = if !service.has("user") {
            DATA_PATH
        } else if service.text("read_only") == "true" {
            gateway["tmpfs"] = json!([format!("{TMPFS_PATH}:mode=1777")]);
            TMPFS_PATH
        } else {
            "/tmp"
        };
        gateway["environment"]["CALLBOARD_DATA_DIR"] = json!(format!("{parent}/gateway"));

        if service.has("pull_policy") {
            gateway["pull_policy"] = json!("missing");
        }
        if service.has("entrypoint") {
            let mut words = service.raw_words("entrypoint");
            words.insert(0, "callboard".to_owned());
            gateway["entrypoint"] = json!(words);
        }

        // The program of the former check is not in our image, and other services may wait for it.
        let test = &service.fields["healthcheck"]["test"];
        if !test.is_null() && test[0] != "NONE" {
            let port = format!("--dapr-http-port={}", self.http_port());
            gateway["healthcheck"] =
                json!({ "test": ["CMD", "callboard", "daprd", "--wait", port] });
        }
        gateway
    }

    /// Returns the HTTP port as the project writes it, which may be a variable.
    fn http_port(&self) -> String {
        let words = ["entrypoint", "command"].map(|field| self.service.raw_words(field));
        parse(words.concat())
            .and_then(|run| run.flags.text("dapr-http-port").map(str::to_owned))
            .unwrap_or_else(|| self.config.ports.http.number.to_string())
    }
}

/// Whether the service starts a sidecar of Dapr in any way.
fn runs_dapr(service: ComposeService<'_>) -> bool {
    let script = service.script();
    let words: Vec<_> = syntax::programs(&script).collect();
    syntax::base_name(&service.text("image")) == "daprd"
        || words.windows(2).any(|pair| match pair {
            ["daprd", argument] => argument.starts_with(['-', '\\', '$']),
            pair => pair == ["dapr", "run"],
        })
}

/// Parses a command line whose program is `daprd`.
fn parse(words: Vec<String>) -> Option<RunCommand> {
    let argv: Vec<OsString> = words.into_iter().map(OsString::from).collect();
    if ProgramName::from_argv0(argv.first()?) == ProgramName::Daprd
        && let Ok(CliAction::Run(run)) = command::parse(&argv, ProgramName::Daprd)
    {
        return Some(run);
    }
    None
}
