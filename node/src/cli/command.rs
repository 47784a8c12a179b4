//! Turns `argv` into an action: subcommands, spelling, and unknown flags.
//!
//! Clap parses the grammar, and this module adds three things. Go's flags may have one dash, so
//! under the name `daprd` each `-long` becomes `--long`. Clap stops at the first unknown flag, so
//! it is called again without that flag until all unknown flags are found. They are reported
//! together with all wrong values. And an unexpected word is most often the app's command without
//! `--` before it, so the error shows the command line that works. `daprd` takes no command. Like
//! Dapr, it ignores such words, because Dapr's launcher passes some.

use std::ffi::{OsStr, OsString};

use callboard_commands::ClientCommand;
use callboard_config::DAPR_VERSION;
use callboard_os::program_name::ProgramName;
use callboard_os::shell::quoted;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Subcommand};
use clap_complete::Shell;

use super::flags::{self, GivenFlags};
use super::kubernetes::injector::InjectorArgs;
use super::kubernetes::provisioner::ProvisionerArgs;
use super::usage_errors::UsageErrors;
use super::{command_groups, help, run_file};

/// Most unknown flags that are reported.
const MAX_UNKNOWN: usize = 32;
const DAPRD: &str = "daprd";

/// Commands of Dapr's program that have no counterpart, and why.
const ABSENT: [(&str, &str); 2] = [
    (
        "components",
        "Callboard does not run the control plane of Kubernetes; GET /v1.0/metadata lists the \
         components of a node",
    ),
    (
        "configurations",
        "Callboard does not run the control plane of Kubernetes",
    ),
];

/// The commands beside `run` that `callboard` and `dapr` both have.
#[derive(Debug, Subcommand)]
enum CommonCommand {
    /// Print the version
    Version {
        /// json, or nothing for text
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
    },
    /// Print a script that completes commands in a shell
    Completion { shell: Shell },
    /// Serve the webhook that adds a node to pods in Kubernetes; the Helm chart starts it
    Injector(InjectorArgs),
    /// Generate the tokens and the certificate in Kubernetes; the Helm chart starts it
    Provisioner(ProvisionerArgs),
    #[command(flatten)]
    Client(ClientCommand),
}

/// What the command line asks for.
#[derive(Debug)]
pub enum CliAction {
    /// Run a node, possibly with an app beside it.
    Run(RunCommand),
    /// `run -f`: start several apps, each with its own node.
    RunMany(run_file::RunFileArgs),
    /// A command that talks to a running node or to the registry of this machine.
    Client(ClientCommand),
    /// Serve the webhook for Kubernetes.
    Injector(InjectorArgs),
    /// Generate the Secrets of the Helm chart.
    Provisioner(ProvisionerArgs),
    Bench(Vec<OsString>),
    /// Print this text to stdout.
    Print(String),
    /// Render this Markdown to stdout.
    Page(&'static str),
}

#[derive(Debug)]
pub struct RunCommand {
    pub given: GivenFlags,
    /// The app's command line. Empty if there is no app to start.
    pub app: Vec<OsString>,
    /// Unknown flags.
    pub mistakes: UsageErrors,
    /// Words that are no flags. Only `daprd` ignores them.
    pub ignored: Vec<String>,
}

/// Why there is no action.
#[derive(Debug)]
pub enum ParseStop {
    /// Help, version, or an error that clap describes.
    Clap(clap::Error),
    Mistakes(UsageErrors),
}

/// Parses `argv`. Its first word is the name of the program.
///
/// # Errors
///
/// If help was requested or the command line is wrong.
pub fn parse(argv: &[OsString], program: ProgramName) -> Result<CliAction, ParseStop> {
    let argv = match program {
        ProgramName::Callboard | ProgramName::Dapr => argv.to_vec(),
        ProgramName::Daprd => argv
            .iter()
            .scan(false, |ended, word| Some(double_dash(word, ended)))
            .collect(),
    };
    if program != ProgramName::Daprd
        && let Some((word, why)) = ABSENT
            .iter()
            .find(|(word, _)| argv.get(1).is_some_and(|given| given == word))
    {
        let mut mistakes = UsageErrors::default();
        mistakes.add(*word, *why);
        return Err(ParseStop::Mistakes(mistakes));
    }
    // The bench is a separate program, which parses its own flags.
    if program == ProgramName::Callboard
        && argv
            .iter()
            .skip(1)
            .map(OsString::as_os_str)
            .eq(["help", "bench"])
    {
        return Ok(CliAction::Bench(vec!["--help".into()]));
    }
    if let (ProgramName::Callboard, [_, first, word]) = (program, argv.as_slice())
        && first == "help"
        && let Some(answer) = help::answer(word, &grammar(program))
    {
        return answer.map(CliAction::Page).map_err(ParseStop::Mistakes);
    }
    let MatchedWords {
        matches,
        mistakes,
        ignored,
    } = match match_all(grammar(program), argv) {
        Err(ParseStop::Clap(asked))
            if asked.kind() == ErrorKind::DisplayVersion && program != ProgramName::Callboard =>
        {
            return Ok(CliAction::Print(version(program, false)));
        }
        matched => matched?,
    };
    if program == ProgramName::Daprd {
        return Ok(run(&matches, mistakes, ignored));
    }
    match matches.subcommand() {
        Some(("run", matches)) => match run_file::RunFileArgs::of(matches) {
            Some(args) if mistakes.is_empty() => Ok(CliAction::RunMany(args)),
            Some(_) | None => Ok(run(matches, mistakes, ignored)),
        },
        Some(_) if !mistakes.is_empty() => Err(ParseStop::Mistakes(mistakes)),
        Some(("bench", matches)) => Ok(CliAction::Bench(
            matches
                .get_many("words")
                .into_iter()
                .flatten()
                .cloned()
                .collect(),
        )),
        Some(("init" | "uninstall", _)) => Ok(CliAction::Print(
            "Nothing to install: placement, scheduler and state store are part of every node.\n"
                .to_owned(),
        )),
        Some(_) | None => match CommonCommand::from_arg_matches(&matches)
            .map_err(ParseStop::Clap)?
        {
            CommonCommand::Version { output } => Ok(CliAction::Print(version(
                program,
                output.as_deref() == Some("json"),
            ))),
            CommonCommand::Completion { shell } => Ok(CliAction::Print(completion(program, shell))),
            CommonCommand::Injector(args) => Ok(CliAction::Injector(args)),
            CommonCommand::Provisioner(args) => Ok(CliAction::Provisioner(args)),
            CommonCommand::Client(command) => command
                .complete(super::run_file::app_ids)
                .map(CliAction::Client)
                .map_err(ParseStop::Clap),
        },
    }
}

/// The version, as `--version` prints it.
pub fn version_text() -> String {
    format!("callboard {}\n", env!("CARGO_PKG_VERSION"))
}

/// The output of `version`. The names `dapr` and `daprd` print Dapr's version, because editors,
/// scripts and Dapr's launcher parse it and refuse old versions.
fn version(program: ProgramName, is_json: bool) -> String {
    let version = if program == ProgramName::Callboard {
        env!("CARGO_PKG_VERSION")
    } else {
        DAPR_VERSION
    };
    match program {
        _ if is_json => {
            format!("{{\"Cli version\":\"{version}\",\"Runtime version\":\"{version}\"}}\n")
        }
        ProgramName::Dapr => format!("CLI version: {version} \nRuntime version: {version}\n"),
        ProgramName::Daprd => format!("{version}\n"),
        ProgramName::Callboard => version_text(),
    }
}

/// A script that completes this command line in a shell.
fn completion(program: ProgramName, shell: Shell) -> String {
    let mut grammar = grammar(program);
    let (name, mut script) = (grammar.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut grammar, name, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

fn run(matches: &ArgMatches, mistakes: UsageErrors, ignored: Vec<String>) -> CliAction {
    let app = match matches.try_get_many::<OsString>("command") {
        Ok(Some(words)) => words.cloned().collect(),
        Ok(None) | Err(_) => Vec::new(),
    };
    CliAction::Run(RunCommand {
        given: flags::given(matches),
        app,
        mistakes,
        ignored,
    })
}

/// What clap has found in a command line.
struct MatchedWords {
    matches: ArgMatches,
    mistakes: UsageErrors,
    /// See [`RunCommand::ignored`].
    ignored: Vec<String>,
}

/// Parses `argv` and collects the unknown flags.
fn match_all(grammar: Command, mut argv: Vec<OsString>) -> Result<MatchedWords, ParseStop> {
    let (mut mistakes, mut ignored) = (UsageErrors::default(), Vec::new());
    for _ in 0..MAX_UNKNOWN {
        let error = match grammar.clone().try_get_matches_from(&argv) {
            Ok(matches) => {
                return Ok(MatchedWords {
                    matches,
                    mistakes,
                    ignored,
                });
            }
            Err(error) => error,
        };
        let unknown = match (error.kind(), error.get(ContextKind::InvalidArg)) {
            (ErrorKind::UnknownArgument, Some(ContextValue::String(unknown))) => unknown.clone(),
            _ => return Err(last_mistake(mistakes, error)),
        };
        if !unknown.starts_with('-') && grammar.get_name() == DAPRD {
            let Some(at) = place_of(&grammar, &argv, &unknown) else {
                return Err(last_mistake(mistakes, error));
            };
            ignored.push(argv.remove(at).to_string_lossy().into_owned());
            continue;
        }
        if !unknown.starts_with('-') {
            let Some(line) = with_separator(&grammar, &argv, &unknown) else {
                return Err(last_mistake(mistakes, error));
            };
            let problem =
                format!("not a flag; if the app's command begins here, put -- before it: {line}");
            mistakes.add(unknown, problem);
            return Err(ParseStop::Mistakes(mistakes));
        }
        if let Some(line) = with_run(&grammar, &argv) {
            mistakes.add(
                unknown,
                format!("the command comes before the flags: {line}"),
            );
            return Err(ParseStop::Mistakes(mistakes));
        }
        let Some(at) = argv.iter().position(|word| is_flag(word, &unknown)) else {
            return Err(ParseStop::Clap(error));
        };
        let problem = match error.get(ContextKind::SuggestedArg) {
            Some(ContextValue::String(known)) => format!("unknown; is {known} meant?"),
            _ => "unknown; --help lists the flags".to_owned(),
        };
        mistakes.add(unknown, problem);
        let with_value = !argv[at].to_string_lossy().contains('=')
            && argv
                .get(at + 1)
                .is_some_and(|next| !next.to_string_lossy().starts_with('-'));
        argv.drain(at..=at + usize::from(with_value));
    }
    Err(ParseStop::Mistakes(mistakes))
}

/// Adds an error after which clap cannot continue. If it is the only one, clap's own text is used.
fn last_mistake(mut mistakes: UsageErrors, error: clap::Error) -> ParseStop {
    if mistakes.is_empty() {
        return ParseStop::Clap(error);
    }
    let missing = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing))) => {
            missing.as_slice()
        }
        _ => &[],
    };
    for argument in missing {
        mistakes.add(argument, "missing");
    }
    if missing.is_empty() {
        // Clap's text is one paragraph, followed by the usage.
        let text = error.to_string();
        let words: Vec<_> = text
            .lines()
            .take_while(|line| !line.trim().is_empty())
            .map(str::trim)
            .collect();
        mistakes.add("and", words.join(" ").trim_start_matches("error: "));
    }
    ParseStop::Mistakes(mistakes)
}

/// Where a word stands that is neither a flag nor the value of one. The same word may also be a
/// value before it.
fn place_of(grammar: &Command, argv: &[OsString], stray: &str) -> Option<usize> {
    let mut places = argv
        .iter()
        .enumerate()
        .skip(1)
        .filter(|(_, word)| word.to_str() == Some(stray));
    let ends_there = |at: usize| {
        let error = grammar.clone().try_get_matches_from(&argv[..=at]).err();
        error.is_some_and(|error| error.kind() == ErrorKind::UnknownArgument)
    };
    places.find(|(at, _)| ends_there(*at)).map(|(at, _)| at)
}

/// The command line with `--` before the first `stray` word, if that makes it valid.
fn with_separator(grammar: &Command, argv: &[OsString], stray: &str) -> Option<String> {
    let places = argv
        .iter()
        .enumerate()
        .skip(1)
        .filter(|(_, word)| word.to_str() == Some(stray));
    places.map(|(at, _)| at).find_map(|at| {
        let mut line = argv.to_vec();
        line.insert(at, OsString::from("--"));
        let matches = grammar.clone().try_get_matches_from(&line).ok()?;
        let (_, run) = matches.subcommand().filter(|(name, _)| *name == "run")?;
        let command: Vec<_> = run
            .try_get_many::<OsString>("command")
            .ok()
            .flatten()?
            .collect();
        // In other positions the word may be the value of a flag.
        (command == argv[at..].iter().collect::<Vec<_>>())
            .then(|| line.iter().map(quoted).collect::<Vec<_>>().join(" "))
    })
}

/// The command line with `run` before its first flag, if it has no command and `run` makes it
/// valid.
fn with_run(grammar: &Command, argv: &[OsString]) -> Option<String> {
    let mut line = argv.to_vec();
    argv.get(1)
        .filter(|first| first.to_string_lossy().starts_with('-'))?;
    line.insert(1, OsString::from("run"));
    grammar.clone().try_get_matches_from(&line).ok()?;
    Some(line.iter().map(quoted).collect::<Vec<_>>().join(" "))
}

fn is_flag(word: &OsStr, flag: &str) -> bool {
    let word = word.to_string_lossy();
    word == flag
        || word
            .strip_prefix(flag)
            .is_some_and(|rest| rest.starts_with('=') || !flag.starts_with("--"))
}

/// Turns `-app-id` into `--app-id`. Numbers, single letters and everything after `--` are not
/// changed.
fn double_dash(word: &OsString, ended: &mut bool) -> OsString {
    let text = word.to_string_lossy();
    *ended |= text == "--";
    let long = text.strip_prefix('-').is_some_and(|rest| {
        rest.len() > 1
            && !rest.starts_with('-')
            && rest.starts_with(|first: char| first.is_ascii_alphabetic())
    });
    if long && !*ended {
        OsString::from(format!("-{text}"))
    } else {
        word.clone()
    }
}

/// The grammar for one name of the program.
pub fn grammar(program: ProgramName) -> Command {
    match program {
        ProgramName::Daprd => flags::augment(
            Command::new(DAPRD)
                .version(DAPR_VERSION)
                .about("Callboard as a drop-in for Dapr's sidecar")
                .args_override_self(true)
                .max_term_width(MAX_WIDTH),
        ),
        ProgramName::Dapr => command_groups::grouped(dapr_commands()),
        ProgramName::Callboard => command_groups::grouped(callboard_commands()),
    }
}

fn dapr_commands() -> Command {
    with_subcommands("dapr", dapr_run())
        .version(DAPR_VERSION)
        .about("Callboard as a drop-in for Dapr's launcher")
        .disable_version_flag(true)
        .arg(
            Arg::new("version")
                .short('v')
                .long("version")
                .action(ArgAction::Version)
                .help("Print the version"),
        )
        .subcommand(Command::new("init").hide(true).arg(anything()))
        .subcommand(Command::new("uninstall").hide(true).arg(anything()))
}

fn callboard_commands() -> Command {
    with_subcommands("callboard", callboard_run())
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .after_help(help::list() + EXAMPLES)
        .subcommand(
            Command::new("bench")
                .about("Measure a node, or any other Dapr endpoint")
                .disable_help_flag(true)
                .arg(
                    anything()
                        .id("words")
                        .value_parser(clap::value_parser!(OsString)),
                ),
        )
}

/// Columns of the help text on a wide terminal.
const MAX_WIDTH: usize = 110;

const ABOUT: &str = env!("CARGO_PKG_DESCRIPTION");

const EXAMPLES: &str = "
Examples:
  callboard run --app-id shop --app-port 8080 -- python app.py    start an app with a node beside it
  callboard run --app-id shop --app-port 8080                     a node for an app started elsewhere
  callboard invoke --app-id shop --method orders --data '{\"id\":1}'
  callboard console                                               a link to the console, for your browser
  callboard top                                                   calls a second, errors and latency, live
  callboard actors --type cart                                    actors that have state or reminders
  callboard actors --app-id shop                                  the same, where several nodes run
  callboard run --app-id shop --check                             look for mistakes, start nothing
  callboard bench --self                                          how fast this machine is

Called by the name `daprd` or `dapr` (a symlink), it takes the flags of those.
`callboard help <command>` shows the flags of a command.";

fn with_subcommands(name: &'static str, run: Command) -> Command {
    let command = Command::new(name)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .max_term_width(MAX_WIDTH);
    CommonCommand::augment_subcommands(command.subcommand(run))
}

fn callboard_run() -> Command {
    let app = Arg::new("command")
        .value_name("COMMAND")
        .help("The app and its arguments; the node ends when the app does")
        .num_args(1..)
        .last(true)
        .value_parser(clap::value_parser!(OsString));
    run_command("Start a node, and an app beside it").arg(app)
}

/// `dapr run` also takes the app's command line without `--`.
fn dapr_run() -> Command {
    let app = Arg::new("command")
        .value_name("COMMAND")
        .help("The app to start, with its arguments")
        .num_args(1..)
        .trailing_var_arg(true)
        .allow_hyphen_values(true)
        .value_parser(clap::value_parser!(OsString));
    run_command("Start an app with a node beside it").arg(app)
}

fn run_command(about: &'static str) -> Command {
    run_file::augment(flags::augment(
        Command::new("run").about(about).args_override_self(true),
    ))
}

fn anything() -> Arg {
    Arg::new("rest")
        .num_args(0..)
        .trailing_var_arg(true)
        .allow_hyphen_values(true)
        .hide(true)
}

#[cfg(test)]
mod tests;
