//! The table of all flags of a node. The parser, the help text and the error messages use it.
//!
//! Values are still text here. Clap stops at the first wrong value, but the user should see all
//! errors at once. So `resolve` parses the values and reports all errors together. Flags that
//! `daprd` also has have the same names. The table also has flags of `daprd` and `dapr` that mean
//! nothing here, so that existing command lines work. Each of them that is used is logged once.

mod table;

use std::collections::BTreeMap;

use clap::builder::Styles;
use clap::{Arg, ArgAction, ArgMatches, Command};
pub use table::FLAGS;

/// How a flag takes its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlagKind {
    /// `--flag value` or `--flag=value`; the last one wins.
    Value,
    /// Can be repeated, and one use can have several values with commas.
    Values,
    /// A list like [`FlagKind::Values`], with the value that `--flag` alone stands for.
    ValuesOr(&'static str),
    /// `--flag`, or `--flag=false`.
    Switch,
}

/// The section of a flag in the help text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlagGroup {
    Start,
    App,
    Api,
    Cluster,
    Storage,
    Registry,
    Ingress,
    Limits,
    Logs,
    /// Works, but is not in the help text.
    Hidden,
    /// Accepted without effect.
    Ignored,
}

impl FlagGroup {
    const fn heading(self) -> Option<&'static str> {
        match self {
            Self::Start => Some("Start"),
            Self::App => Some("The app"),
            Self::Api => Some("Dapr APIs"),
            Self::Cluster => Some("Cluster"),
            Self::Storage => Some("Data"),
            Self::Registry => Some("Service registry"),
            Self::Ingress => Some("HTTP ingress"),
            Self::Limits => Some("Limits and shutdown"),
            Self::Logs => Some("Logs"),
            Self::Hidden | Self::Ignored => None,
        }
    }
}

/// The definition of one flag.
#[derive(Debug)]
pub struct FlagSpec {
    pub name: &'static str,
    pub short: Option<char>,
    pub aliases: &'static [&'static str],
    pub kind: FlagKind,
    pub group: FlagGroup,
    /// Name of the value in the help text.
    value_name: &'static str,
    pub help: &'static str,
    /// Environment variable that is used if the flag is absent.
    pub env: Option<&'static str>,
}

impl FlagSpec {
    const fn new(
        name: &'static str,
        kind: FlagKind,
        group: FlagGroup,
        value_name: &'static str,
        help: &'static str,
    ) -> Self {
        Self {
            name,
            short: None,
            aliases: &[],
            kind,
            group,
            value_name,
            help,
            env: None,
        }
    }

    const fn short(mut self, short: char) -> Self {
        self.short = Some(short);
        self
    }

    const fn alias(mut self, aliases: &'static [&'static str]) -> Self {
        self.aliases = aliases;
        self
    }

    const fn env(mut self, name: &'static str) -> Self {
        self.env = Some(name);
        self
    }

    /// A flag without effect, for command lines that were written for `daprd` or `dapr`.
    const fn ignored(name: &'static str, kind: FlagKind) -> Self {
        Self::new(name, kind, FlagGroup::Ignored, "VALUE", "")
    }

    fn to_arg(&'static self) -> Arg {
        // Not `Arg::env`: clap would read the variable itself, and print its value, which may be a
        // secret.
        let help = match self.env {
            Some(variable) => format!("{} [env: {variable}]", self.help),
            None => self.help.to_owned(),
        };

        let mut arg = Arg::new(self.name)
            .long(self.name)
            .help(help)
            .hide_short_help(true);
        for alias in self.aliases {
            arg = arg.alias(*alias);
        }
        if let Some(short) = self.short {
            arg = arg.short(short);
        }
        arg = match self.group.heading() {
            Some(heading) => arg.help_heading(heading),
            None => arg.hide(true),
        };

        match self.kind {
            FlagKind::Value => arg
                .value_name(self.value_name)
                .action(ArgAction::Append)
                .allow_negative_numbers(true),
            FlagKind::Values => arg.value_name(self.value_name).action(ArgAction::Append),
            FlagKind::ValuesOr(implicit_value) => arg
                .value_name(self.value_name)
                .action(ArgAction::Append)
                .num_args(0..=1)
                .default_missing_value(implicit_value),
            FlagKind::Switch => arg
                .action(ArgAction::Append)
                .value_name("true|false")
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true")
                .hide_possible_values(true),
        }
    }
}

/// The values of a command line, by flag name. It contains only flags from the table.
#[derive(Debug, Clone, Default)]
pub struct FlagValues {
    values: BTreeMap<&'static str, Vec<String>>,
    /// The flags whose values are from the environment.
    from_env: Vec<&'static str>,
}

impl FlagValues {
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
        let names_file = |flag: &&FlagSpec| flag.value_name == "FILE" || flag.value_name == "DIR";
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
        for flag in FLAGS {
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
        .args(FLAGS.iter().map(FlagSpec::to_arg))
        .after_help(summary)
        .after_long_help(ENV_HELP)
}

/// Adds the flags of a node to a command that passes them on, and does not show them in its help.
pub fn augment_hidden(command: Command) -> Command {
    command.args(FLAGS.iter().map(|flag| flag.to_arg().hide(true)))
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
            .short
            .map(|short| format!("-{short},"))
            .unwrap_or_default();
        let long = if flag.kind == FlagKind::Switch {
            format!("--{name}")
        } else {
            format!("--{name} <{}>", flag.value_name)
        };
        text += &format!("  {literal}{short:<3} {long:<23}{literal:#}  {about}\n");
    }

    text + "\n--help lists all flags, with their defaults and environment variables."
}

/// Reads the values of the flags that [`augment`] has added.
pub fn read_values(matches: &ArgMatches) -> FlagValues {
    let mut values = FlagValues::default();
    for flag in FLAGS {
        for value in matches.get_many::<String>(flag.name).into_iter().flatten() {
            values.set(flag.name, value.as_str());
        }
    }
    values
}
