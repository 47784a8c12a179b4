//! The subcommands that talk to running nodes: [`ClientCommand`] lists them, and their files have their flags.
//!
//! They find the address of a node in the registry of this user's nodes, unless the user gives `--address`. The
//! operator's token comes from `CALLBOARD_OPERATOR_TOKEN`, or from its file at a storage node of this machine. No command opens
//! the store of a running node; they ask the node instead.
//! Nodes have different data, so if the user did not name a node, a message on stderr names the one that was chosen.
//! For a command about the cluster any of its nodes on this machine is chosen. For a command about a node itself, the
//! user must choose if there are several.
//!
//! Clap prints the doc comments of commands and flags as the help text.

use std::io::Write;
use std::path::Path;
use std::sync::{Once, OnceLock};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use callboard_cluster::operators::OperatorRole;
use callboard_network::discovery::{NodeRegistry, RunningNode};
use callboard_os::data_dir;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use clap::builder::{BoolValueParser, TypedValueParser};
use clap::{ArgAction, Args, Subcommand};
use serde::de::DeserializeOwned;

use self::operate::NodeOperation;
use self::services::{RegistryListArgs, RegistryListKind};
use crate::client::{ApiEndpoint, ApiRequest};

mod backup;
mod backup_source;
mod backups;
mod calls;
pub mod client;
mod cluster;
mod console;
pub mod error_text;
mod growth;
mod import;
mod invoke;
mod laptop_status;
mod loader;
mod local;
mod names;
mod operate;
mod progress_line;
mod proxies;
mod publish;
mod recover;
mod restore;
mod schedules;
mod services;
mod settings;
mod table;
pub mod terminal;
mod tls;
mod token;
mod top;
mod topics;
mod upgrade;

pub use cluster::{PageProgress, RowQuery, show};
pub use import::importable_rows;
pub use table::{printable, rows_of};

/// A command that talks to a running node, or reads the list of this machine's nodes.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Stop nodes of this machine, with their apps
    Stop(local::StopArgs),
    /// List the nodes of this machine
    List(local::ListArgs),
    /// Print the log of an app of a run file
    Logs {
        /// Id of the app
        #[arg(long, short, value_name = "ID")]
        app_id: String,
    },
    /// Invoke a method of an app
    Invoke(invoke::InvokeArgs),
    /// Publish an event to a topic
    Publish(publish::PublishArgs),
    /// Print a link that opens the console in a browser, and logs in
    #[command(visible_alias = "dashboard")]
    Console(console::ConsoleArgs),
    /// Show calls a second, errors and latency, live
    Top(top::TopArgs),
    /// List the turns that run, the calls that wait for them, and deadlocks
    Calls(calls::CallsArgs),
    /// List actors that have state or reminders, without activating them
    Actors(cluster::ActorsArgs),
    /// List reminders, and dropped firings; fire or delete them
    Reminders(Box<schedules::RemindersCommand>),
    /// List the jobs of apps; fire or delete them
    Jobs(Box<schedules::JobsCommand>),
    /// List topics, with the lag of their groups; look at events, deliver them again, or delete them
    Topics(Box<topics::TopicsCommand>),
    /// List which apps own actor types, consumer groups and services; share, move or free them
    Names(Box<names::NamesCommand>),
    /// Read and change the items of configuration stores
    #[command(subcommand)]
    Config(Box<settings::SettingCommand>),
    /// List the services of the registry, with their instances and AppIds
    Services(RegistryListArgs),
    /// List the instances of services
    Instances {
        #[command(flatten)]
        args: RegistryListArgs,
        /// Name or id of a service
        service: Option<String>,
    },
    /// List the contracts of a service
    Schemas {
        #[command(flatten)]
        args: RegistryListArgs,
        /// Name or id of a service
        service: String,
    },
    /// Show the state of the cluster, and how many nodes may fail
    Status(operate::StatusArgs),
    /// List the nodes of the cluster
    Nodes(ReportArgs),
    /// List the partitions of the cluster: owners, replicas, moves
    Partitions(ReportArgs),
    /// Move everything a node holds to other nodes; it still accepts requests
    Drain(ReportArgs),
    /// Drain a node, remove it from the cluster for good, and stop it
    Leave(ReportArgs),
    /// Remove a dead node, so that the others replace its copies at once
    Remove(growth::RemoveArgs),
    /// Show or change the number of copies of each partition
    Replicas(growth::ReplicasArgs),
    /// Show the version of each node; finish an upgrade
    Upgrade(upgrade::UpgradeArgs),
    /// Continue after nodes were lost for good; shows first what would be lost
    Recover(recover::RecoverArgs),
    /// Back up the running cluster to a folder or a bucket; see `callboard help backup-restore`
    Backup(backup::BackupArgs),
    /// List the backups in a folder or a bucket, or read one through
    Backups(backups::BackupsArgs),
    /// Copy actors and state into the running cluster: from Redis, JSON lines or data directories
    Import(import::ImportArgs),
    /// Bring a backup into the running cluster, or only some actors of it
    Restore(Box<restore::RestoreArgs>),
    /// Deploy, list, check and trace API proxies of the HTTP ingress
    #[command(subcommand)]
    Proxies(proxies::ProxyCommand),
    /// Print the join token, or the token of operators or of readers
    Token(token::TokenArgs),
    /// Give the registry's account root a new password, from CALLBOARD_REGISTRY_ROOT_PASSWORD or standard input
    ResetRootPassword(NodeSelector),
    /// Read actor state from outside
    #[command(subcommand)]
    State(StateCommand),
}

#[derive(Debug, Subcommand)]
pub enum StateCommand {
    /// Print one value
    Get(cluster::StateGetArgs),
    /// Print state and reminders as JSON lines, which `import` reads
    Export(cluster::StateExportArgs),
}

impl ClientCommand {
    /// Checks what clap's grammar cannot express, and takes the app ids of the run file of `stop` from `app_ids_of`.
    ///
    /// # Errors
    ///
    /// `stop` names no app or cannot read its run file, or `state get` names no whole key.
    pub fn complete(mut self, app_ids_of: impl Fn(&Path) -> anyhow::Result<Vec<String>>) -> Result<Self, clap::Error> {
        if let Self::Stop(args) = &mut self {
            args.collect_app_ids(app_ids_of)?;
        } else if let Self::State(StateCommand::Get(args)) = &self {
            args.check()?;
        }
        Ok(self)
    }

    /// Runs the command and returns its exit code.
    ///
    /// # Errors
    ///
    /// If the command fails. The text is for the user.
    pub async fn run(self, env: &ProcessEnv, program: ProgramName, out: &mut impl Write) -> anyhow::Result<u8> {
        use RegistryListKind::{Instances, Schemas, Services};
        let context = ClientContext::new(env, program);
        match self {
            Self::Stop(args) => local::stop(&context, &args, out).await,
            Self::List(args) => local::list(&context, &args, out),
            Self::Logs { app_id } => local::logs(&context, &app_id, out),
            Self::Invoke(args) => invoke::run(context, args, out).await,
            Self::Publish(args) => publish::run(context, args, out).await,
            Self::Actors(args) => cluster::actors(context, args, out).await,
            Self::Console(args) => console::run(context, args, out).await,
            Self::Top(args) => top::run(context, args, out).await,
            Self::Calls(args) => calls::run(context, args, out).await,
            Self::Reminders(args) => schedules::reminders(context, *args, out).await,
            Self::Jobs(args) => schedules::jobs(context, *args, out).await,
            Self::Topics(args) => topics::run(context, *args, out).await,
            Self::Names(command) => names::run(context, *command, out).await,
            Self::Config(command) => settings::run(context, *command, out).await,
            Self::Services(args) => services::list(context, Services, None, args, out).await,
            Self::Instances { args, service } => services::list(context, Instances, service, args, out).await,
            Self::Schemas { args, service } => services::list(context, Schemas, Some(service), args, out).await,
            Self::Status(args) => operate::status(context, args, out).await,
            Self::Nodes(args) => operate::nodes(&context.at(args.node), args.form, out).await,
            Self::Partitions(args) => operate::partitions(&context.at(args.node), args.form, out).await,
            Self::Drain(args) => operate::run(context, NodeOperation::Drain, args, out).await,
            Self::Leave(args) => operate::run(context, NodeOperation::Leave, args, out).await,
            Self::Remove(args) => growth::remove(context, args, out).await,
            Self::Replicas(args) => growth::replicas(context, args, out).await,
            Self::Upgrade(args) => upgrade::run(context, args, out).await,
            Self::Recover(args) => recover::run(context, args, out).await,
            Self::Backup(args) => backup::run(context, args, out).await,
            Self::Backups(args) => backups::run(env, args, out).await,
            Self::Import(args) => import::run(context, args, out).await,
            Self::Restore(args) => restore::run(context, *args, out).await,
            Self::Proxies(command) => proxies::run(context, command, out).await,
            Self::ResetRootPassword(node) => services::reset_root_password(&context.at(node), out).await,
            Self::Token(args) => token::run(context, args, out).await,
            Self::State(StateCommand::Get(args)) => cluster::state_get(context, args, out).await,
            Self::State(StateCommand::Export(args)) => cluster::state_export(context, args, out).await,
        }
    }
}

/// The flags of a command that asks a node and prints the answer.
#[derive(Debug, Args)]
pub struct ReportArgs {
    /// Print JSON
    #[arg(long = "json", action = ArgAction::SetTrue, value_parser = BoolValueParser::new().map(OutputForm::of))]
    form: OutputForm,
    #[command(flatten)]
    node: NodeSelector,
}

/// The node that the user has named, if any.
#[derive(Debug, Default, Args)]
pub struct NodeSelector {
    /// Ask the node of this app, where several run
    #[arg(long, short, value_name = "ID", conflicts_with = "address")]
    app_id: Option<String>,
    /// HTTP API of the node to ask
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
}

/// How rows are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutputForm {
    Table,
    Json,
}

impl OutputForm {
    fn of(is_json: bool) -> Self {
        if is_json { Self::Json } else { Self::Table }
    }
}

/// What a command is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommandScope {
    /// The cluster: any of its nodes can answer.
    Cluster,
    Node,
}

/// The environment of all commands.
struct ClientContext<'a> {
    env: &'a ProcessEnv,
    registry: NodeRegistry,
    program: ProgramName,
    selector: NodeSelector,
    about: CommandScope,
    /// The user has been told which node the command asks.
    told: Once,
    found_token: OnceLock<String>,
}

impl<'a> ClientContext<'a> {
    fn new(env: &'a ProcessEnv, program: ProgramName) -> Self {
        let (selector, about) = (NodeSelector::default(), CommandScope::Cluster);
        Self {
            env,
            registry: NodeRegistry::of_user(),
            program,
            selector,
            about,
            told: Once::new(),
            found_token: OnceLock::new(),
        }
    }

    /// Sends the requests to the node that the user has named.
    fn at(self, selector: NodeSelector) -> Self {
        Self { selector, ..self }
    }

    /// The token for the Dapr API.
    fn api_token(&self) -> Option<&str> {
        self.env.get("DAPR_API_TOKEN")
    }

    /// The token for the cluster API: from the environment, or from a storage node of this machine.
    fn token(&self) -> Option<&str> {
        let of_node = || {
            let running = self.registry.running();
            let node = token::node_at(&self.endpoint().ok()?, &running)?;
            token::read(&self.registry, node, OperatorRole::Operator).ok()
        };
        // Only a token that was found is kept: a node that is starting has none yet.
        let found = || self.found_token.get().or_else(|| of_node().map(|token| self.found_token.get_or_init(|| token)));
        self.env.get("CALLBOARD_OPERATOR_TOKEN").or_else(|| found().map(String::as_str))
    }

    /// Sends a request to the cluster API, and returns the body of its successful answer.
    async fn send(&self, method: &str, path: &str, body: Bytes) -> anyhow::Result<Bytes> {
        let request = ApiRequest { method: method.to_owned(), body, ..ApiRequest::get(path) };
        self.endpoint()?.ask(request.token(self.token())).await?.ok()
    }

    /// The answer of the cluster API to a `GET`.
    async fn read<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let body = self.send("GET", path, Bytes::new()).await?;
        serde_json::from_slice(&body).context("the node's answer cannot be read")
    }

    /// A node that can reach `app_id`: the app's own node, or another.
    fn endpoint_of(&self, app_id: &str) -> anyhow::Result<ApiEndpoint> {
        let running = self.registry.running();
        match running.iter().find(|entry| entry.app_id == app_id) {
            Some(entry) if self.selector.address.is_none() => ApiEndpoint::parse(&entry.http_address),
            None if self.selector.address.is_none()
                && running.len() > 1
                && self.env.get("DAPR_HTTP_PORT").is_none() =>
            {
                // Any node finds the apps of its cluster, and the services of its registry.
                match any_of(&running, CommandScope::Cluster) {
                    Some(chosen) => Ok(chosen?.endpoint),
                    None => {
                        let known = known(&running);
                        bail!("no node with app id {app_id} runs here; name one with --address{known}")
                    }
                }
            }
            Some(_) | None => self.endpoint(),
        }
    }

    /// The node for the command. Prints a message if the user did not name it.
    fn endpoint(&self) -> anyhow::Result<ApiEndpoint> {
        let running = self.registry.running();
        let chosen = choose(&self.selector, self.about, self.env.get("DAPR_HTTP_PORT"), &running).map_err(|error| {
            let data = data_dir::with_data(&data_dir::of_user(self.env));
            if data.is_empty() || !running.is_empty() {
                return error;
            }
            let data = data.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
            anyhow!("{error}. The data of nodes that ran here is in {data}")
        })?;
        if let Some(because) = &chosen.because {
            self.told.call_once(|| {
                // The message may be lost if stderr is closed.
                let _ = writeln!(std::io::stderr(), "asking {}: {because}", chosen.endpoint.url());
            });
        }
        Ok(chosen.endpoint)
    }
}

/// The node that gets the request.
#[derive(Debug)]
struct ChosenNode {
    endpoint: ApiEndpoint,
    /// Why this node was chosen, if the user did not name it.
    because: Option<String>,
}

/// Chooses by flag, then by environment, then the only running node.
fn choose(
    selector: &NodeSelector,
    about: CommandScope,
    port: Option<&str>,
    running: &[RunningNode],
) -> anyhow::Result<ChosenNode> {
    let named = |endpoint| ChosenNode { endpoint, because: None };
    if let Some(address) = &selector.address {
        return ApiEndpoint::parse(address).context("--address").map(named);
    }
    if let Some(app_id) = &selector.app_id {
        let of_app: Vec<_> = running.iter().filter(|entry| entry.app_id == *app_id).cloned().collect();
        let of_name = running.iter().find(|entry| entry.node_name == *app_id);
        return match (of_app.as_slice(), of_name) {
            ([], None) => bail!("--app-id {app_id}: no such node runs here{}", known(running)),
            ([entry], _) | ([], Some(entry)) => ApiEndpoint::parse(&entry.http_address).map(named),
            (several, _) => match any_of(several, about) {
                Some(chosen) => chosen,
                None => bail!("--app-id {app_id}: {}", ask_which(several)),
            },
        };
    }
    match (running, port) {
        (_, Some(port)) => {
            let endpoint = ApiEndpoint::parse(port).context("DAPR_HTTP_PORT")?;
            Ok(ChosenNode { endpoint, because: Some("set by DAPR_HTTP_PORT".to_owned()) })
        }
        ([], None) => bail!("no node runs here; start one with `callboard run`, or name one with --address"),
        ([only], None) => {
            let because = format!("the only node here, of app id {}", only.app_id);
            Ok(ChosenNode { endpoint: ApiEndpoint::parse(&only.http_address)?, because: Some(because) })
        }
        (several, None) => match any_of(several, about) {
            Some(chosen) => chosen,
            None => bail!(ask_which(several)),
        },
    }
}

/// One of several nodes, if the command is about their common cluster.
fn any_of(several: &[RunningNode], about: CommandScope) -> Option<anyhow::Result<ChosenNode>> {
    let (first, others) = several.split_first().filter(|_| about == CommandScope::Cluster)?;
    let is_same = |entry: &RunningNode| entry.cluster == first.cluster && !entry.standalone;
    (is_same(first) && others.iter().all(is_same)).then(|| {
        let because = format!("one of the {} nodes of cluster {} here", several.len(), first.cluster);
        Ok(ChosenNode { endpoint: ApiEndpoint::parse(&first.http_address)?, because: Some(because) })
    })
}

/// An error with one line for each node, and the flag that selects only that node.
fn ask_which(several: &[RunningNode]) -> String {
    let line = |entry: &RunningNode| {
        let is_only_one = several.iter().filter(|other| other.app_id == entry.app_id).count() == 1;
        let (id, address, node) = (&entry.app_id, &entry.http_address, &entry.node_name);
        match is_only_one {
            true => format!("\n  --app-id {id}  (node {node} at {address})"),
            false => format!("\n  --address {address}  (node {node} of app id {id})"),
        }
    };
    format!("{} nodes run here; say which one is meant:{}", several.len(), several.iter().map(line).collect::<String>())
}

/// A list of the running nodes for error messages.
fn known(running: &[RunningNode]) -> String {
    if running.is_empty() {
        return String::new();
    }
    let nodes: Vec<_> = running.iter().map(|entry| format!("{} ({})", entry.app_id, entry.http_address)).collect();
    format!("; running: {}", nodes.join(", "))
}

#[cfg(test)]
#[path = "choose_test.rs"]
mod choose_test;
