//! The command line of `workflows`. It takes the flags of `dapr workflow`.
//!
//! An empty value is refused where a missing one means "all": it is most often a variable that a
//! script has not set.

use callboard_admin::workflows::{BulkAction, WorkflowPhase};
use clap::builder::NonEmptyStringValueParser as NonEmpty;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde::de::IgnoredAny;

#[derive(Debug, Args)]
pub struct WorkflowsCommand {
    #[command(subcommand)]
    pub action: Option<WorkflowSubcommand>,
    #[command(flatten)]
    pub list: WorkflowListArgs,
    /// The app of the instances; without it a list has all apps, and other commands mean the only
    /// app that runs
    #[arg(long, short, global = true, value_name = "ID", value_parser = NonEmpty::new())]
    pub app_id: Option<String>,
    /// The namespace of the app; without it that of the asked node
    #[arg(long, short, global = true, value_name = "NAME", value_parser = NonEmpty::new())]
    pub namespace: Option<String>,
    /// HTTP API of the node to ask
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub address: Option<String>,
    #[arg(long, short, global = true, hide = true)]
    pub kubernetes: bool,
    // Accepted for compatibility: Dapr uses these flags to find its store and scheduler. Here every
    // node has both.
    #[arg(long, short, global = true, hide = true)]
    connection_string: Option<String>,
    #[arg(long, short, global = true, hide = true)]
    table_name: Option<String>,
    #[arg(long, global = true, hide = true)]
    scheduler_namespace: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum WorkflowSubcommand {
    /// Search instances; the newest comes last
    #[command(alias = "ls")]
    List(WorkflowListArgs),
    /// Show what an instance waits for, and its steps, children, inputs and errors
    Show {
        /// The id of the instance
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print all events of an instance, with Dapr's names
    History {
        /// The id of the instance
        id: String,
        /// What to print
        #[arg(long, short, value_name = "FORM", default_value = "short")]
        output: WorkflowForm,
    },
    #[command(flatten)]
    Change(WorkflowChangeArgs),
    #[command(flatten)]
    Action(WorkflowActionArgs),
}

#[derive(Debug, Subcommand)]
pub enum WorkflowChangeArgs {
    /// Start an instance
    Run {
        /// The name of the workflow
        name: String,
        /// Without it a random one
        #[arg(long, short, value_name = "ID")]
        instance_id: Option<String>,
        /// The input of the workflow
        #[arg(
            long,
            short = 'x',
            value_name = "JSON",
            value_parser = parse_payload,
            allow_negative_numbers = true
        )]
        input: Option<String>,
        /// A time such as 2025-01-31T08:00:00Z, or a duration after now such as 90m
        #[arg(long, short, value_name = "TIME")]
        start_time: Option<String>,
    },
    /// Send an event to an instance
    #[command(alias = "raise")]
    RaiseEvent {
        /// The id of the instance, and the name of the event
        #[arg(value_name = "ID/EVENT")]
        target: String,
        /// The payload of the event
        #[arg(
            long,
            short = 'x',
            value_name = "JSON",
            value_parser = parse_payload,
            allow_negative_numbers = true
        )]
        input: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum WorkflowActionArgs {
    /// Let instances take no step until they are resumed, by id or by filter
    Suspend(WorkflowReasonArgs),
    /// Let suspended instances go on, by id or by filter
    Resume(WorkflowReasonArgs),
    /// End instances with their children, by id or by filter; this needs no worker
    Terminate(WorkflowTerminateArgs),
    /// Run ended instances again from one step, as other instances, by id or by filter
    Rerun(WorkflowRerunArgs),
    /// Delete ended instances with their children, by id or by filter
    Purge(WorkflowPurgeArgs),
}

impl WorkflowActionArgs {
    pub const fn action(&self) -> BulkAction {
        match self {
            Self::Suspend(_) => BulkAction::Suspend,
            Self::Resume(_) => BulkAction::Resume,
            Self::Terminate(_) => BulkAction::Terminate,
            Self::Rerun(_) => BulkAction::Rerun,
            Self::Purge(_) => BulkAction::Purge,
        }
    }

    pub const fn selection(&self) -> &WorkflowSelectionArgs {
        match self {
            Self::Suspend(args) | Self::Resume(args) => &args.selection,
            Self::Terminate(args) => &args.selection,
            Self::Rerun(args) => &args.selection,
            Self::Purge(args) => &args.selection,
        }
    }

    /// Returns the body of the request: a reason, an output or an input.
    pub fn body(&self) -> String {
        let text = match self {
            Self::Suspend(args) | Self::Resume(args) => args.reason.clone(),
            Self::Terminate(args) => args.output.clone(),
            Self::Rerun(args) => args.input.clone(),
            Self::Purge(_) => None,
        };
        text.unwrap_or_default()
    }
}

/// The flags of which a change by filter needs one, so that no command means "all" by accident.
const BY_FILTER: [&str; 2] = ["all", "before"];

#[derive(Debug, Args)]
#[command(group(
    ArgGroup::new("which").required(true).multiple(true).arg("ids").args(BY_FILTER)
))]
pub struct WorkflowSelectionArgs {
    /// The ids of the instances
    #[arg(
        value_name = "ID",
        conflicts_with_all = ["all", "name", "id_prefix", "status", "since", "before", "dry_run"]
    )]
    pub ids: Vec<String>,
    /// All that match the filters, and that the command applies to; --before implies it
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    pub filter: WorkflowFilterArgs,
    /// Change nothing, and print how many instances would change
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Debug, Args)]
pub struct WorkflowReasonArgs {
    #[command(flatten)]
    selection: WorkflowSelectionArgs,
    /// A text for their histories
    #[arg(long, short, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub struct WorkflowTerminateArgs {
    #[command(flatten)]
    selection: WorkflowSelectionArgs,
    /// The output that they get
    #[arg(
        long,
        short,
        value_name = "JSON",
        value_parser = parse_payload,
        allow_negative_numbers = true
    )]
    output: Option<String>,
}

#[derive(Debug, Args)]
pub struct WorkflowRerunArgs {
    #[command(flatten)]
    selection: WorkflowSelectionArgs,
    /// The number of the step; without it the first one, or with a filter the one that failed
    #[arg(
        long,
        short = 'e',
        visible_alias = "event-id",
        value_name = "N",
        conflicts_with_all = BY_FILTER
    )]
    pub step: Option<u32>,
    /// Begin at the first call of this activity
    #[arg(long, value_name = "NAME", conflicts_with = "step", value_parser = NonEmpty::new())]
    pub activity: Option<String>,
    /// Do not give the copy the events that arrived after the step
    #[arg(long)]
    pub drop_events: bool,
    /// Also rerun the copies that earlier reruns have made
    #[arg(long, conflicts_with = "ids")]
    pub include_copies: bool,
    /// Without it a random one
    #[arg(long, value_name = "ID", conflicts_with_all = BY_FILTER)]
    pub new_instance_id: Option<String>,
    /// Another input for that step
    #[arg(
        long,
        short = 'x',
        value_name = "JSON",
        value_parser = parse_payload,
        allow_negative_numbers = true,
        conflicts_with_all = BY_FILTER
    )]
    input: Option<String>,
}

#[derive(Debug, Args)]
pub struct WorkflowPurgeArgs {
    #[command(flatten)]
    selection: WorkflowSelectionArgs,
    /// Allow ids, or a status, of instances that have not ended
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Args)]
pub struct WorkflowFilterArgs {
    /// Only instances of this workflow
    #[arg(long, short = 'w', visible_alias = "filter-name", value_parser = NonEmpty::new())]
    pub name: Option<String>,
    /// Only ids that begin with this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmpty::new())]
    pub id_prefix: Option<String>,
    /// Only those that are pending, running, suspended, stalled, completed, failed or terminated
    #[arg(
        long,
        short,
        visible_alias = "filter-status",
        alias = "all-filter-status",
        value_parser = status
    )]
    pub status: Option<WorkflowPhase>,
    /// Only those created since a time such as 2025-01-31T08:00:00Z, a date, or a duration before
    /// now such as 90m
    #[arg(
        long,
        short = 'm',
        visible_alias = "filter-max-age",
        value_name = "TIME",
        value_parser = NonEmpty::new()
    )]
    pub since: Option<String>,
    /// Only those created before such a time
    #[arg(long, alias = "all-older-than", value_name = "TIME", value_parser = NonEmpty::new())]
    pub before: Option<String>,
}

#[derive(Debug, Default, PartialEq, Args)]
pub struct WorkflowListArgs {
    #[command(flatten)]
    pub filter: WorkflowFilterArgs,
    /// Only the newest N; without it a table has 1,000, and the other forms have all
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
    /// What to print
    #[arg(
        long,
        short,
        value_name = "FORM",
        default_value = "short",
        default_value_if("json", "true", "json")
    )]
    pub output: WorkflowForm,
    /// The same as --output json
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum WorkflowForm {
    #[default]
    Short,
    Wide,
    Yaml,
    Json,
    Ids,
}

fn status(name: &str) -> anyhow::Result<WorkflowPhase> {
    let valid_names = || WorkflowPhase::ALL.map(WorkflowPhase::name).join(", ");
    WorkflowPhase::from_name(name)
        .ok_or_else(|| anyhow::anyhow!("expected one of {}", valid_names()))
}

/// Converts an argument to JSON, which is how SDKs read a payload.
///
/// Plain text becomes a JSON string. Text that starts like JSON but is malformed is an error.
fn parse_payload(text: &str) -> serde_json::Result<String> {
    match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) if text.trim_start().starts_with(['{', '[', '"']) => Err(error),
        Err(_) => serde_json::to_string(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_valid(line: &str) -> bool {
        let grammar =
            WorkflowsCommand::augment_args(clap::Command::new("workflows").no_binary_name(true));
        grammar.try_get_matches_from(line.split(' ')).is_ok()
    }

    #[test]
    fn the_command_lines_of_dapr_are_valid() {
        for line in [
            "-a shop -n prod ls -w order -s RUNNING -m 1.5h -o wide -c redis://x -t state",
            "list --app-id shop --filter-name order --filter-status FAILED --filter-max-age \
             2023-01-02 --output ids",
            "run order -a shop -i 1 -x {} -s 0s",
            "history 1 -o yaml",
            "raise-event 1/paid --input -1",
            "rerun 1 --event-id 2 --new-instance-id 2 -x 3",
            "suspend 1 -r why",
            "terminate 1 -o {}",
            "purge 1 2 --force",
            "purge --all-older-than 24h --all-filter-status FAILED --scheduler-namespace \
             dapr-system",
        ] {
            assert!(is_valid(line), "{line}");
        }
    }

    #[test]
    fn a_change_says_exactly_what_it_reaches() {
        for command in ["suspend", "resume", "terminate", "rerun", "purge"] {
            for rest in [
                "1 2",
                "--all",
                "--before 1h",
                "--all --since 2h --before 1h --dry-run",
            ] {
                assert!(is_valid(&format!("{command} {rest}")), "{command} {rest}");
            }
            for rest in [
                "--dry-run",
                "--status FAILED",
                "1 --all",
                "1 --name a",
                "1 --dry-run",
                "--before=",
                "--all --name=",
                "--all -a ",
            ] {
                assert!(!is_valid(&format!("{command} {rest}")), "{command} {rest}");
            }
        }
        assert!(!is_valid("purge --force"));
    }

    #[test]
    fn a_rerun_by_filter_takes_nothing_that_fits_only_one_instance() {
        assert!(is_valid(
            "rerun --all --activity pay --drop-events --include-copies"
        ));
        for rest in [
            "--all --step 1",
            "--all --new-instance-id a",
            "--before 1h --input 1",
            "1 --step 1 --activity pay",
            "1 --include-copies",
        ] {
            assert!(!is_valid(&format!("rerun {rest}")), "{rest}");
        }
    }

    #[test]
    fn a_payload_is_json() {
        assert_eq!(parse_payload(r#"{"a": 1.10}"#).unwrap(), r#"{"a": 1.10}"#);
        assert_eq!(parse_payload("tea").unwrap(), r#""tea""#);
        assert!(parse_payload("{a: 1}").is_err());
    }
}
