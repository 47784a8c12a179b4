//! The groups in which `--help` lists the commands. Clap itself has only one heading for all of
//! them.

use clap::Command;

/// Each heading with its commands, in the order of the help text.
pub const GROUPS: &[(&str, &[&str])] = &[
    ("Develop an app", &["new", "test", "reset"]),
    (
        "Run and call apps",
        &[
            "run", "list", "logs", "stop", "invoke", "publish", "compose",
        ],
    ),
    (
        "Watch the cluster",
        &[
            "console",
            "status",
            "acknowledge",
            "top",
            "calls",
            "traces",
            "nodes",
            "partitions",
        ],
    ),
    (
        "Data of apps",
        &[
            "actors",
            "state",
            "reminders",
            "jobs",
            "topics",
            "workflows",
            "config",
        ],
    ),
    (
        "Service registry and ingress",
        &["services", "instances", "schemas", "proxies"],
    ),
    (
        "Change the cluster",
        &["drain", "leave", "remove", "replicas", "upgrade", "recover"],
    ),
    (
        "Back up and restore",
        &["backup", "backups", "restore", "import"],
    ),
    (
        "Access",
        &[
            "token",
            "enrolments",
            "revoke",
            "names",
            "reset-root-password",
        ],
    ),
    (
        "Other commands",
        &[
            "bench",
            "injector",
            "provisioner",
            "completion",
            "version",
            "help",
        ],
    ),
];

/// Makes the help of `program` list its commands in groups. Call it after the last command is
/// added.
pub fn with_grouped_help(program: Command) -> Command {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let width = program
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or_default();

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in *names {
            if let Some(about) = about(&program, name) {
                template += &format!("  {literal}{name:<width$}{literal:#}  {about}\n");
            }
        }
    }

    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

/// Returns the summary of a command, or `None` if the program does not have it, like `bench` in
/// `dapr`.
fn about(program: &Command, name: &str) -> Option<String> {
    // Clap adds this command only when it parses.
    if name == "help" {
        return Some("Print this text, or the help of a command".to_owned());
    }

    let command = program.find_subcommand(name)?;
    let about = command.get_about()?.to_string();
    Some(
        command
            .get_visible_aliases()
            .fold(about, |about, alias| format!("{about} [alias: {alias}]")),
    )
}
