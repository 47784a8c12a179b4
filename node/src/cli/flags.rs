//! Reads the flags of a node, which `table` defines, in two steps.
//!
//! The command line and the environment first give texts ([`FlagValues`]), which commands can change
//! and pass on to nodes. These are then parsed one by one into [`NodeFlags`]: clap would stop at the
//! first wrong value, but the user should see all errors at once.

mod table;
pub mod values;

use std::any::TypeId;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::LazyLock;

use callboard_util::human::escape_unprintable;
use clap::builder::Styles;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};
pub use table::NodeFlags;

use super::usage_errors::UsageErrors;

/// The sections of the help text.
pub mod group {
    pub const START: &str = "Start";
    pub const APP: &str = "The app";
    pub const API: &str = "Dapr APIs";
    pub const CLUSTER: &str = "Cluster";
    pub const STORAGE: &str = "Data";
    pub const REGISTRY: &str = "Service registry";
    pub const INGRESS: &str = "HTTP ingress";
    pub const LIMITS: &str = "Limits and shutdown";
    pub const LOGS: &str = "Logs";
    /// These flags work, but the help does not show them.
    pub const HIDDEN: &str = "Hidden";
    /// These are accepted without effect.
    pub const IGNORED: &str = "Ignored";
}

/// All flags, in the order of the help text.
pub static FLAGS: LazyLock<Vec<FlagSpec>> = LazyLock::new(|| {
    static TABLE: LazyLock<Command> = LazyLock::new(|| NodeFlags::command().args(table::ignored()));
    TABLE.get_arguments().map(FlagSpec::new).collect()
});

/// One flag of the table.
pub struct FlagSpec {
    pub name: &'static str,
    /// One of [`group`].
    pub group: &'static str,
    /// The environment variable that is used if the flag is absent.
    pub env: Option<&'static str>,
    arg: &'static Arg,
}

impl FlagSpec {
    fn new(arg: &'static Arg) -> Self {
        Self {
            name: arg.get_long().unwrap_or_default(),
            group: arg.get_help_heading().unwrap_or_default(),
            env: arg.get_env().and_then(|variable| variable.to_str()),
            arg,
        }
    }

    /// Whether it is written as `--flag`, or `--flag=false`.
    fn is_switch(&self) -> bool {
        self.arg.get_value_parser().type_id() == TypeId::of::<bool>()
    }

    fn value_name(&self) -> &str {
        let names = self.arg.get_value_names().unwrap_or_default();
        names.first().map_or("", |name| name.as_str())
    }

    /// Returns the argument that takes any text, any number of times.
    fn text_arg(&self) -> Arg {
        // clap would read the variable itself, and print its value, which may be a secret.
        let mut arg = self.arg.clone().env(None);
        if let Some(variable) = self.env {
            arg = arg.help(format!("{} [env: {variable}]", self.help()));
        }

        arg = arg
            .id(self.name)
            .action(ArgAction::Append)
            .value_parser(clap::value_parser!(String))
            .hide_short_help(true)
            .hide([group::HIDDEN, group::IGNORED].contains(&self.group));
        if !self.is_switch() {
            return arg.allow_negative_numbers(true);
        }
        arg.value_name("true|false")
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
    }

    /// Returns the argument that parses a value for its field of [`NodeFlags`].
    fn typed_arg(&self) -> Arg {
        let mut arg = self.arg.clone().env(None);
        if matches!(arg.get_action(), ArgAction::SetTrue) {
            arg = arg.action(ArgAction::Set).default_value("false");
        }
        if self.is_switch() {
            arg = arg.value_parser(values::switch);
        }
        arg
    }

    fn help(&self) -> String {
        self.arg
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default()
    }
}

/// The texts of a command line, by the name of their flag.
#[derive(Debug, Clone, Default)]
pub struct FlagValues {
    values: BTreeMap<&'static str, Vec<String>>,
    /// The flags whose values are from the environment.
    from_env: Vec<&'static str>,
}

impl FlagValues {
    /// Parses the texts. Returns the valid values, and an error for each other one.
    pub fn parse(&self) -> (NodeFlags, UsageErrors) {
        let grammar = || Command::new("run").no_binary_name(true);
        let mut valid = Vec::new();
        let mut errors = UsageErrors::default();
        for flag in FLAGS.iter().filter(|flag| self.has(flag.name)) {
            let texts = if matches!(flag.arg.get_action(), ArgAction::Append) {
                self.list(flag.name)
            } else {
                Vec::from_iter(self.text(flag.name).map(str::to_owned))
            };
            for text in texts {
                let word = format!("--{}={text}", flag.name);
                match grammar()
                    .arg(flag.typed_arg())
                    .try_get_matches_from([&word])
                {
                    Ok(_) => valid.push(word),
                    Err(error) => errors.add(
                        format!("--{} {}", flag.name, escape_unprintable(&text)),
                        error.source().unwrap_or(&error).to_string(),
                    ),
                }
            }
        }

        let matches = grammar()
            .args(FLAGS.iter().map(FlagSpec::typed_arg))
            .try_get_matches_from(valid);
        let flags = matches.and_then(|matches| NodeFlags::from_arg_matches(&matches));
        (
            flags.expect("each value is valid, and no flag needs another"),
            errors,
        )
    }
    /// Returns the last value of `name`. An empty value counts as absent, as in `daprd`.
    pub fn text(&self, name: &str) -> Option<&str> {
        debug_assert!(
            FLAGS.iter().any(|flag| flag.name == name),
            "{name} is not in the table"
        );

        self.values
            .get(name)?
            .last()
            .map(String::as_str)
            .map(str::trim)
            .filter(|value| !value.is_empty())
    }

    /// Whether `name` is given with an empty last value. Most often a script has used an unset
    /// variable.
    pub fn is_blank(&self, name: &str) -> bool {
        self.has(name) && self.text(name).is_none()
    }

    /// Returns all values of `name`, split at commas, without empty ones.
    pub fn list(&self, name: &str) -> Vec<String> {
        debug_assert!(
            FLAGS.iter().any(|flag| flag.name == name),
            "{name} is not in the table"
        );

        let values = self.values.get(name).map(Vec::as_slice).unwrap_or_default();
        values
            .iter()
            .flat_map(|value| value.split(','))
            .map(str::trim)
            .filter(|v| !v.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// Whether `name` has a value that is not from the environment.
    pub fn is_explicit(&self, name: &str) -> bool {
        self.text(name).is_some() && !self.from_env.contains(&name)
    }

    /// Whether `name` is given, with any value.
    pub fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub fn set(&mut self, name: &'static str, value: impl Into<String>) {
        self.values.entry(name).or_default().push(value.into());
    }

    /// Returns the values as arguments of the form `--name=value`.
    pub fn to_args(&self) -> Vec<String> {
        self.values
            .iter()
            .flat_map(|(name, values)| values.iter().map(move |value| format!("--{name}={value}")))
            .collect()
    }

    /// Resolves the flags that name a file or a directory against the working directory.
    pub fn make_paths_absolute(&mut self) {
        let names_file = |flag: &&FlagSpec| matches!(flag.value_name(), "FILE" | "DIR");
        for flag in FLAGS.iter().filter(names_file) {
            for value in self.values.get_mut(flag.name).into_iter().flatten() {
                if let Ok(path) = std::path::absolute(&*value) {
                    *value = path.display().to_string();
                }
            }
        }
    }

    /// Adds the environment's value for each flag that is absent.
    pub fn fill_from_env(&mut self, env: &callboard_os::env::ProcessEnv) {
        for flag in FLAGS.iter() {
            if let Some(value) = flag.env.and_then(|name| env.get(name))
                && !self.has(flag.name)
            {
                self.set(flag.name, value);
                self.from_env.push(flag.name);
            }
        }
    }
}

/// The flags that `-h` shows, each with a text that is short enough for 80 columns.
const COMMON_FLAGS: &[(&str, &str)] = &[
    ("app-id", "Name under which others invoke the app"),
    ("app-port", "Port the app listens on"),
    ("app-protocol", "http, https, h2c, grpc or grpcs"),
    ("dapr-http-port", "Port of the HTTP API"),
    ("resources-path", "Folder with YAML resources"),
    ("join", "Nodes of the cluster on other machines"),
    ("data-dir", "Where this node alone keeps its data"),
    ("ephemeral", "Keep no data after the node ends"),
    ("check", "Look for mistakes, and start nothing"),
];

/// The end of `--help`.
const ENV_HELP: &str = "\
A flag wins over its variable. A flag without [env: ...] has none. A node also reads:
  DAPR_API_TOKEN        The token that callers of the Dapr APIs must send
  APP_API_TOKEN         The token that the node sends to the app
  NAMESPACE             The namespace of the app
  DAPR_HOST_IP          The default of --advertise
  DAPR_WORKFLOW_HEALTH_PING_INTERVAL
                        How often an idle workflow worker gets a ping [default: 30s]
  CALLBOARD_BACKUP_KEY  The key of backups, if no file is given
  CALLBOARD_FORWARD_API_TOKEN
                        The token of the daprd of --forward-to, if it is not DAPR_API_TOKEN
  CALLBOARD_LOG         What is logged, for example info,callboard_raft=debug";

/// Adds the flags of a node to a command. `-h` shows the common ones on one screen, and `--help`
/// shows all.
pub fn augment(command: Command) -> Command {
    let summary = common_flags_help(command.get_styles());
    command
        .args(FLAGS.iter().map(FlagSpec::text_arg))
        .after_help(summary)
        .after_long_help(ENV_HELP)
}

/// Adds the flags of a node to a command that passes them on, and does not show them in its help.
pub fn augment_hidden(command: Command) -> Command {
    command.args(FLAGS.iter().map(|flag| flag.text_arg().hide(true)))
}

/// Renders the end of `-h`. Clap would print each flag under the heading of its group, and that
/// needs more than one screen.
fn common_flags_help(styles: &Styles) -> String {
    let header = styles.get_header();
    let literal = styles.get_literal();

    let mut text = format!("{header}Common flags:{header:#}\n");
    for (name, about) in COMMON_FLAGS {
        let flag = FLAGS
            .iter()
            .find(|flag| flag.name == *name)
            .expect("a common flag is in the table");
        let short = flag
            .arg
            .get_short()
            .map(|short| format!("-{short},"))
            .unwrap_or_default();
        let long = if flag.is_switch() {
            format!("--{name}")
        } else {
            format!("--{name} <{}>", flag.value_name())
        };
        text += &format!("  {literal}{short:<3} {long:<23}{literal:#}  {about}\n");
    }

    text + "\n--help lists all flags, with their defaults and environment variables."
}

/// Reads the values of the flags that [`augment`] has added.
pub fn read_values(matches: &ArgMatches) -> FlagValues {
    let mut values = FlagValues::default();
    for flag in FLAGS.iter() {
        for value in matches.get_many::<String>(flag.name).into_iter().flatten() {
            values.set(flag.name, value.as_str());
        }
    }
    values
}
