//! The list of the commands, and the function that runs each of them.
//!
//! Clap prints the doc comments of commands and flags as the help text.

use std::io::Write;
use std::path::Path;

use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use clap::Subcommand;
use futures_util::future::LocalBoxFuture;

use crate::context::{ClientContext, NodeSelector, ReportArgs};
use crate::operate::NodeOperation;
use crate::services::RegistryListArgs;
use crate::{
    backup, backups, calls, cluster, console, enrolment, growth, import, invoke, local, names,
    operate, proxies, publish, recover, restore, schedules, services, settings, token, top, topics,
    traces, upgrade, workflows,
};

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
    /// List slow and failed calls, or show the steps of one trace
    Traces(traces::TracesArgs),
    /// List actors that have state or reminders, without activating them
    Actors(cluster::ActorsArgs),
    /// List reminders, and dropped firings; fire or delete them
    Reminders(Box<schedules::RemindersCommand>),
    /// List the jobs of apps; fire or delete them
    Jobs(Box<schedules::JobsCommand>),
    /// List topics, with the lag of their groups; look at events, deliver them again, or delete
    /// them
    Topics(Box<topics::TopicsCommand>),
    /// Search workflows, and see what one waits for; start, change or delete them
    #[command(aliases = ["workflow", "wf"])]
    Workflows(Box<workflows::WorkflowsCommand>),
    /// List which apps own actor types, consumer groups and services; share, move or free them
    Names(Box<names::NamesCommand>),
    /// Read and change the items of configuration stores
    #[command(subcommand)]
    Config(Box<settings::SettingCommand>),
    /// List the services of the registry, with their instances and AppIds
    Services(RegistryListArgs),
    /// List the instances of services; take one offline, or bring it back
    Instances(Box<services::InstancesCommand>),
    /// List the contracts of a service
    Schemas {
        /// Which rows are listed, and how
        #[command(flatten)]
        args: RegistryListArgs,
        /// Name or id of a service
        service: String,
    },
    /// Show the state of the cluster, and how many nodes may fail
    Status(operate::StatusArgs),
    /// Take a problem that is over off the status
    Acknowledge(operate::AcknowledgeArgs),
    /// List the nodes of the cluster
    Nodes(ReportArgs),
    /// List the partitions of the cluster: owners, replicas, moves; or split them
    Partitions(growth::PartitionsArgs),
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
    /// Copy data into the running cluster: from Redis, JSON lines, data directories or Nacos
    Import(import::ImportArgs),
    /// Bring a backup into the running cluster, or only some actors of it
    Restore(Box<restore::RestoreArgs>),
    /// Deploy, list, check and trace API proxies of the HTTP ingress
    #[command(subcommand)]
    Proxies(proxies::ProxyCommand),
    /// Print the join token, or the token of operators or of readers; make one for an app
    Token(token::TokenArgs),
    /// List enrolment tokens, enrolled gateways and revoked proofs
    Enrolments(ReportArgs),
    /// Throw enrolled gateways out, and refuse their proofs from now on
    Revoke(enrolment::RevokeArgs),
    /// Give the registry's account root a new password, from CALLBOARD_REGISTRY_ROOT_PASSWORD or
    /// standard input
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
    /// Checks what clap's grammar cannot express, and calls `read_app_ids` for the run file of
    /// `stop`.
    ///
    /// # Errors
    ///
    /// `stop` names no app or cannot read its run file, or `state get` names no whole key.
    pub fn complete(
        mut self,
        read_app_ids: impl Fn(&Path) -> anyhow::Result<Vec<String>>,
    ) -> Result<Self, clap::Error> {
        if let Self::Stop(args) = &mut self {
            args.collect_app_ids(read_app_ids)?;
        } else if let Self::State(StateCommand::Get(args)) = &self {
            args.check()?;
        }
        Ok(self)
    }

    /// Runs the command and returns its exit code.
    ///
    /// # Errors
    ///
    /// The command failed. The error text is meant for the user.
    pub fn run(
        self,
        env: &ProcessEnv,
        program: ProgramName,
    ) -> LocalBoxFuture<'_, anyhow::Result<u8>> {
        // The box makes all commands compile in this crate. An `async fn` would be compiled in the
        // crate that awaits it.
        Box::pin(async move { self.dispatch(env, program, &mut std::io::stdout()).await })
    }

    async fn dispatch(
        self,
        env: &ProcessEnv,
        program: ProgramName,
        out: &mut impl Write,
    ) -> anyhow::Result<u8> {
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
            Self::Traces(args) => traces::run(context, args, out).await,
            Self::Acknowledge(args) => operate::acknowledge(context, args, out).await,
            Self::Reminders(args) => schedules::reminders(context, *args, out).await,
            Self::Jobs(args) => schedules::jobs(context, *args, out).await,
            Self::Topics(args) => topics::run(context, *args, out).await,
            Self::Workflows(command) => workflows::run(context, *command, out).await,
            Self::Names(command) => names::run(context, *command, out).await,
            Self::Config(command) => settings::run(context, *command, out).await,
            Self::Services(args) => services::services(context, args, out).await,
            Self::Instances(command) => services::instances(context, *command, out).await,
            Self::Schemas { args, service } => services::schemas(context, args, service, out).await,
            Self::Status(args) => operate::status(context, args, out).await,
            Self::Nodes(args) => {
                operate::nodes(&context.with_node(args.node), args.form, out).await
            }
            Self::Partitions(args) => growth::partitions(context, args, out).await,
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
            Self::ResetRootPassword(node) => {
                services::reset_root_password(&context.with_node(node), out).await
            }
            Self::Token(args) => token::run(context, args, out).await,
            Self::Enrolments(args) => enrolment::list(context, args, out).await,
            Self::Revoke(args) => enrolment::revoke(context, args, out).await,
            Self::State(StateCommand::Get(args)) => cluster::state_get(context, args, out).await,
            Self::State(StateCommand::Export(args)) => {
                cluster::state_export(context, args, out).await
            }
        }
    }
}
