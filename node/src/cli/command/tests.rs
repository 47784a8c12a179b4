//! Command lines under each of the three names of the program.

use callboard_os::env::ProcessEnv;

use super::*;

fn argv(line: &str) -> Vec<OsString> {
    line.split_whitespace().map(OsString::from).collect()
}

fn run_of(line: &str, program: ProgramName) -> RunCommand {
    match parse(&argv(line), program) {
        Ok(CliAction::Run(run)) => run,
        other => panic!("{line}: not a run: {other:?}"),
    }
}

fn app_of(run: &RunCommand) -> Vec<&str> {
    run.app.iter().map(|word| word.to_str().unwrap()).collect()
}

#[test]
fn daprd_takes_one_dash_or_two_and_a_value_with_or_without_equals() {
    for line in [
        "daprd --app-id shop --app-port 8080",
        "daprd --app-id=shop --app-port=8080",
        "daprd -app-id shop -app-port 8080",
        "daprd -app-id=shop -app-port=8080",
    ] {
        let run = run_of(line, ProgramName::Daprd);
        assert_eq!(run.flags.text("app-id"), Some("shop"), "{line}");
        assert_eq!(run.flags.text("app-port"), Some("8080"), "{line}");
        assert!(run.errors.is_empty(), "{line}");
    }
}

#[test]
fn switches_work_as_in_go() {
    let given = |flag: &str| run_of(&format!("daprd --app-id a {flag}"), ProgramName::Daprd).flags;
    assert_eq!(
        given("-enable-metrics=false").text("enable-metrics"),
        Some("false")
    );
    assert_eq!(
        given("--enable-api-logging").text("enable-api-logging"),
        Some("true")
    );
    assert_eq!(given("").text("enable-api-logging"), None);
    assert_eq!(
        given("--log-as-json --app-port 1").text("app-port"),
        Some("1")
    );
}

#[test]
fn unsupported_commands_of_dapr_are_refused_with_a_reason() {
    for (line, why) in [
        ("dapr components", "control plane"),
        ("callboard configurations", "control plane"),
    ] {
        let program = if line.starts_with("dapr") {
            ProgramName::Dapr
        } else {
            ProgramName::Callboard
        };
        let Err(ParseStop::Usage(errors)) = parse(&argv(line), program) else {
            panic!("{line} is accepted")
        };
        assert!(errors.to_string().contains(why), "{errors}");
    }
}

#[test]
fn a_negative_number_is_accepted_as_a_value() {
    let run = run_of(
        "daprd -app-id a -app-max-concurrency -1 -dapr-http-port -1",
        ProgramName::Daprd,
    );
    assert_eq!(run.flags.text("app-max-concurrency"), Some("-1"));
    assert_eq!(run.flags.text("dapr-http-port"), Some("-1"));
}

#[test]
fn the_command_line_of_daprs_sidecar_injector_is_accepted() {
    let line = "daprd --dapr-http-port 3500 --dapr-grpc-port 50001 --dapr-internal-grpc-port \
                50002 --dapr-listen-addresses [::1],127.0.0.1 --dapr-public-port 3501 --app-id \
                shop --app-protocol http --log-level info --dapr-graceful-shutdown-seconds 5 \
                --mode kubernetes --control-plane-address x:443 --sentry-address y:443 \
                --control-plane-trust-domain cluster.local --control-plane-namespace dapr \
                --placement-host-address z:50005 --scheduler-host-address s:50006 \
                --scheduler-job-streams 3 --enable-mtls --enable-profiling=false --profile-port \
                7777 --actors-service placement:z --reminders-service default \
                --hot-reload-reconcile-interval 60s --actors-disseminate-timeout 30s --config \
                appconfig --app-max-concurrency -1 --max-body-size 4Mi --metrics-port 9090 \
                --enable-metrics=true";
    let run = run_of(line, ProgramName::Daprd);
    assert!(run.errors.is_empty(), "{}", run.errors);
    assert_eq!(
        run.flags.list("dapr-listen-addresses"),
        ["[::1]", "127.0.0.1"]
    );
}

#[test]
fn repeated_paths_are_all_kept_and_other_flags_use_the_last_value() {
    let run = run_of(
        "daprd --app-id a --app-id b --resources-path x --components-path y --config c --config d",
        ProgramName::Daprd,
    );
    assert_eq!(run.flags.list("resources-path"), ["x", "y"]);
    assert_eq!(run.flags.list("config"), ["c", "d"]);
    assert_eq!(run.flags.text("app-id"), Some("b"));
}

#[test]
fn dapr_run_takes_an_app_with_or_without_the_separator() {
    for line in [
        "dapr run --app-id shop -p 80 -- python app.py --x",
        "dapr run -a shop --app-port=80 python app.py --x",
    ] {
        let run = run_of(line, ProgramName::Dapr);
        assert_eq!(app_of(&run), ["python", "app.py", "--x"], "{line}");
        assert_eq!(run.flags.text("app-id"), Some("shop"), "{line}");
        assert_eq!(run.flags.text("app-port"), Some("80"), "{line}");
    }
}

#[test]
fn dapr_run_has_the_short_flags_of_dapr() {
    let run = run_of(
        "dapr run -a i -p 1 -P grpc -H 2 -G 3 -I 4 -M 5 -d r -c f -u s",
        ProgramName::Dapr,
    );
    let get = |name| run.flags.text(name);
    assert_eq!(get("app-protocol"), Some("grpc"));
    assert_eq!(get("dapr-http-port"), Some("2"));
    assert_eq!(get("dapr-grpc-port"), Some("3"));
    assert_eq!(get("dapr-internal-grpc-port"), Some("4"));
    assert_eq!(get("metrics-port"), Some("5"));
    assert_eq!(get("resources-path"), Some("r"));
    assert_eq!(get("config"), Some("f"));
    assert_eq!(get("unix-domain-socket"), Some("s"));
}

#[test]
fn callboard_run_requires_the_separator_before_the_command() {
    let run = run_of(
        "callboard run --app-id shop -- node app.js -- x",
        ProgramName::Callboard,
    );
    assert_eq!(app_of(&run), ["node", "app.js", "--", "x"]);
    assert!(parse(&argv("callboard run app-id shop"), ProgramName::Callboard).is_err());
}

#[test]
fn the_registrys_ports_have_usual_numbers() {
    for (flags, ports) in [
        ("--registry-port --role gateway", &["30100", "30110"][..]),
        ("--registry-port=8100", &["8100"]),
        (
            "--registry-port 8100,8110 --role gateway",
            &["8100", "8110"],
        ),
    ] {
        let run = run_of(&format!("callboard run {flags}"), ProgramName::Callboard);
        assert_eq!(run.flags.list("registry-port"), ports, "{flags}");
    }
}

fn errors_of(words: &[&str]) -> Vec<(String, String)> {
    let argv: Vec<_> = words.iter().map(OsString::from).collect();
    match parse(&argv, ProgramName::Callboard) {
        Err(ParseStop::Usage(found)) => found
            .iter()
            .map(|m| (m.subject.clone().unwrap(), m.problem.clone()))
            .collect(),
        other => panic!("{words:?}: {other:?}"),
    }
}

#[test]
fn the_error_for_a_missing_separator_shows_the_right_command_line() {
    for (line, stray, works) in [
        (
            "callboard run --app-id x python app.py",
            "python",
            "callboard run --app-id x -- python app.py",
        ),
        (
            "callboard run --app-id python python app.py --port 1",
            "python",
            "callboard run --app-id python -- python app.py --port 1",
        ),
        (
            "/opt/callboard run --ephemeral npm start",
            "npm",
            "/opt/callboard run --ephemeral -- npm start",
        ),
        (
            "callboard run app-id shop",
            "app-id",
            "callboard run -- app-id shop",
        ),
    ] {
        let found = errors_of(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(found.len(), 1, "{line}: {found:?}");
        assert_eq!(found[0].0, stray, "{line}");
        assert!(
            found[0].1.ends_with(&format!("put -- before it: {works}")),
            "{line}: {found:?}"
        );
        assert!(
            parse(&argv(works), ProgramName::Callboard).is_ok(),
            "{works}"
        );
    }
    let found = errors_of(&["callboard", "run", "sh", "-c", "echo it's $HOME"]);
    assert!(
        found[0]
            .1
            .ends_with(r"callboard run -- sh -c 'echo it'\''s $HOME'"),
        "{found:?}"
    );
    let found = errors_of(&["callboard", "run", "--no-such", "1", "python", "app.py"]);
    assert_eq!(
        found
            .iter()
            .map(|(subject, _)| subject.as_str())
            .collect::<Vec<_>>(),
        ["--no-such", "python"]
    );
    // For a subcommand without an app's command, clap's own error is used.
    assert!(matches!(
        parse(&argv("callboard list python"), ProgramName::Callboard),
        Err(ParseStop::Clap(_))
    ));
}

/// Dapr's launcher passes an empty word and an address, and users write `--enable-metrics false`.
#[test]
fn daprd_ignores_words_that_are_no_flags() {
    for (line, words) in [
        ("daprd --app-id x python", vec!["python"]),
        ("daprd --enable-metrics false --app-id x", vec!["false"]),
        (
            "daprd |--app-id x localhost:50006 --app-port 80",
            vec!["", "localhost:50006"],
        ),
        ("daprd --app-id x x --log-level info x", vec!["x", "x"]),
    ] {
        let words_given: Vec<_> = line
            .split(' ')
            .map(|word| word.trim_start_matches('|'))
            .collect();
        let mut given: Vec<OsString> = words_given.into_iter().map(OsString::from).collect();
        if line.contains('|') {
            given.insert(1, OsString::new());
        }
        let Ok(CliAction::Run(run)) = parse(&given, ProgramName::Daprd) else {
            panic!("{line}")
        };
        assert_eq!(
            (run.ignored, run.flags.text("app-id")),
            (words.into_iter().map(str::to_owned).collect(), Some("x")),
            "{line}"
        );
        assert!(run.errors.is_empty(), "{line}");
    }
}

#[test]
fn dapr_and_daprd_print_daprs_version() {
    for (line, program, expected) in [
        ("daprd --version", ProgramName::Daprd, "1.19.0\n"),
        ("daprd -version", ProgramName::Daprd, "1.19.0\n"),
        (
            "dapr --version",
            ProgramName::Dapr,
            "CLI version: 1.19.0 \nRuntime version: 1.19.0\n",
        ),
        (
            "dapr version",
            ProgramName::Dapr,
            "CLI version: 1.19.0 \nRuntime version: 1.19.0\n",
        ),
    ] {
        let Ok(CliAction::Print(text)) = parse(&argv(line), program) else {
            panic!("{line}")
        };
        assert_eq!(text, expected, "{line}");
    }
}

#[test]
fn missing_arguments_are_reported_together_with_unknown_flags() {
    let found = errors_of(&["callboard", "invoke", "--no-such", "1", "--app-id", "a"]);
    let expected = [
        ("--no-such", "unknown; --help lists the flags"),
        ("--method <PATH>", "missing"),
    ];
    assert_eq!(
        found,
        expected.map(|(subject, problem)| (subject.to_owned(), problem.to_owned()))
    );
    let found = errors_of(&["callboard", "actors", "--no-such=1", "--limit", "x"]);
    assert!(
        found.len() == 2 && found[1].1.contains("'x'") && found[1].1.contains("--limit"),
        "{found:?}"
    );
}

#[test]
fn the_error_for_flags_without_run_shows_the_right_command_line() {
    let found = errors_of(&[
        "callboard",
        "--app-id",
        "a",
        "--join",
        "host-1",
        "--",
        "app",
        "-x",
    ]);
    let line =
        "the command comes before the flags: callboard run --app-id a --join host-1 -- app -x";
    assert_eq!(found, [("--app-id".to_owned(), line.to_owned())]);
}

#[test]
fn unknown_flags_are_reported_together_with_suggestions() {
    let run = run_of(
        "callboard run --app-prot 80 --nonsense=1 --dapr-http-port 70000 --app-id a",
        ProgramName::Callboard,
    );
    let subjects: Vec<_> = run
        .errors
        .iter()
        .map(|error| error.subject.as_deref().unwrap())
        .collect();
    assert_eq!(subjects, ["--app-prot", "--nonsense"]);
    let first = run.errors.iter().next().unwrap();
    assert!(
        first.problem.contains("--app-port") || first.problem.contains("--app-protocol"),
        "{}",
        first.problem
    );
    assert_eq!(run.flags.text("app-id"), Some("a"));
}

#[test]
fn under_daprd_words_after_the_separator_are_not_changed() {
    let mut ended = false;
    let words: Vec<_> = argv("-app-id x -1 -h -- -keep")
        .iter()
        .map(|word| double_dash(word, &mut ended))
        .collect();
    assert_eq!(words, argv("--app-id x -1 -h -- -keep"));
}

#[test]
fn help_and_version_have_exit_code_0() {
    for (line, program) in [
        ("callboard --help", ProgramName::Callboard),
        ("callboard run --help", ProgramName::Callboard),
        ("callboard --version", ProgramName::Callboard),
        ("daprd --help", ProgramName::Daprd),
    ] {
        match parse(&argv(line), program) {
            Err(ParseStop::Clap(error)) => assert_eq!(error.exit_code(), 0, "{line}: {error}"),
            other => panic!("{line}: {other:?}"),
        }
    }
}

#[test]
fn the_help_of_run_shows_all_flags_except_hidden_and_ignored_ones() {
    let Err(ParseStop::Clap(help)) = parse(&argv("callboard run --help"), ProgramName::Callboard)
    else {
        panic!()
    };
    let help = help.to_string();
    for flag in flags::FLAGS.iter() {
        let shown = help.contains(&format!("--{} ", flag.name))
            || help.contains(&format!("--{}[", flag.name));
        let visible = !matches!(flag.group, flags::group::HIDDEN | flags::group::IGNORED);
        assert_eq!(shown, visible, "--{} in\n{help}", flag.name);
    }
}

fn help_of(line: &str, program: ProgramName) -> String {
    match parse(&argv(line), program) {
        Err(ParseStop::Clap(help)) if help.kind() == ErrorKind::DisplayHelp => help.to_string(),
        other => panic!("{line}: no help: {other:?}"),
    }
}

/// Sorted, and with `help`.
fn visible_commands(program: ProgramName) -> Vec<String> {
    let mut grammar = grammar(program);
    grammar.build();
    let visible = grammar
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    let mut names: Vec<_> = visible
        .map(|command| command.get_name().to_owned())
        .collect();
    names.sort_unstable();
    names
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let mut grouped: Vec<&str> = command_groups::GROUPS
        .iter()
        .flat_map(|(_, names)| names.iter().copied())
        .collect();
    grouped.sort_unstable();
    assert_eq!(grouped, visible_commands(ProgramName::Callboard));
}

#[test]
fn the_help_lists_each_command_once_under_a_heading() {
    for (line, program) in [
        ("callboard --help", ProgramName::Callboard),
        ("dapr -h", ProgramName::Dapr),
    ] {
        let help = help_of(line, program);
        let (commands, options) = help
            .split_once("\nOptions:\n")
            .expect("the options follow the commands");
        let mut listed: Vec<_> = commands
            .lines()
            .filter_map(|row| row.strip_prefix("  ")?.split(' ').next())
            .collect();
        listed.sort_unstable();
        assert_eq!(listed, visible_commands(program), "{help}");
        assert!(
            commands.contains("\n\nChange the cluster:\n  drain "),
            "{help}"
        );
        assert!(
            commands.contains("[alias: dashboard]") && options.contains("--version"),
            "{help}"
        );
    }
}

const NODE_COMMANDS: [(&str, ProgramName); 3] = [
    ("callboard run", ProgramName::Callboard),
    ("dapr run", ProgramName::Dapr),
    ("daprd", ProgramName::Daprd),
];

#[test]
fn the_short_help_of_a_node_fits_one_screen_and_points_to_the_long_one() {
    for (command, program) in NODE_COMMANDS {
        let help = help_of(&format!("{command} -h"), program);
        // The prompt takes the last of 24 lines.
        assert!(help.lines().count() < 24, "{help}");
        assert!(
            help.lines().all(|line| line.chars().count() <= 80),
            "{help}"
        );
        assert!(
            help.contains("-a, --app-id <ID>") && help.contains("--help lists all flags"),
            "{help}"
        );
    }
}

#[test]
fn the_long_help_of_a_node_names_each_variable_at_the_flag_that_it_sets() {
    for (command, program) in NODE_COMMANDS {
        let help = help_of(&format!("{command} --help"), program);
        let mut named = 0;
        for entry in help.split("\n\n").filter(|entry| entry.ends_with(']')) {
            let Some((_, variable)) = entry.trim_end_matches(']').split_once("[env: ") else {
                continue;
            };
            let flag = entry
                .split([' ', '['])
                .find_map(|word| word.strip_prefix("--"))
                .expect("a flag");
            let mut given = FlagValues::default();
            given.fill_from_env(&ProcessEnv::from([(variable, "a value")]));
            assert_eq!(given.text(flag), Some("a value"), "{entry}");
            named += 1;
        }
        assert_eq!(
            named,
            flags::FLAGS
                .iter()
                .filter(|flag| flag.env.is_some())
                .count(),
            "{help}"
        );
    }
}

#[test]
fn commands_of_both_names_are_accepted() {
    for (line, program) in [
        ("dapr stop --app-id shop", ProgramName::Dapr),
        ("dapr stop shop cart", ProgramName::Dapr),
        ("dapr list -o json", ProgramName::Dapr),
        (
            "dapr invoke --app-id a --method m --verb GET",
            ProgramName::Dapr,
        ),
        ("dapr invoke -a a -m m -v PUT -d {}", ProgramName::Dapr),
        (
            "dapr publish --publish-app-id a --pubsub p --topic t --data {} --metadata {}",
            ProgramName::Dapr,
        ),
        (
            "dapr publish -i a -p p -t t -f order.json",
            ProgramName::Dapr,
        ),
        ("callboard list --json", ProgramName::Callboard),
        (
            "callboard actors --type cart --prefix a --limit 3 --json",
            ProgramName::Callboard,
        ),
        (
            "callboard reminders --address 127.0.0.1:3500",
            ProgramName::Callboard,
        ),
        (
            "callboard services --domain d --project p --limit 3 --json",
            ProgramName::Callboard,
        ),
        ("callboard instances", ProgramName::Callboard),
        ("callboard instances stock -a shop", ProgramName::Callboard),
        ("callboard schemas stock --after c", ProgramName::Callboard),
        ("callboard state get a||t||i||k", ProgramName::Callboard),
        (
            "callboard state get k --type t --id i||j",
            ProgramName::Callboard,
        ),
        (
            "callboard state get --type t --id i --key k",
            ProgramName::Callboard,
        ),
        ("callboard actors --app-id shop", ProgramName::Callboard),
        ("callboard proxies list --json", ProgramName::Callboard),
        (
            "callboard proxies deploy ./shop -e test --address 127.0.0.1:3500",
            ProgramName::Callboard,
        ),
        (
            "callboard proxies trace shop --wait 5",
            ProgramName::Callboard,
        ),
        (
            "callboard proxies check a b --environment env.yaml",
            ProgramName::Callboard,
        ),
        ("callboard reminders -a shop", ProgramName::Callboard),
        (
            "callboard reminders fire --type t --id i --name n --dropped",
            ProgramName::Callboard,
        ),
        (
            "callboard reminders delete --type t --all -a shop",
            ProgramName::Callboard,
        ),
        ("callboard jobs --app shop --json", ProgramName::Callboard),
        (
            "callboard jobs delete --app shop --name n",
            ProgramName::Callboard,
        ),
        (
            "callboard topics --pubsub bus --json",
            ProgramName::Callboard,
        ),
        (
            "callboard topics events orders --parked shop --limit 5",
            ProgramName::Callboard,
        ),
        (
            "callboard topics show orders --event 3-17 -a shop",
            ProgramName::Callboard,
        ),
        (
            "callboard topics redeliver orders --group shop --all",
            ProgramName::Callboard,
        ),
        (
            "callboard topics discard orders --group shop --event 3-17",
            ProgramName::Callboard,
        ),
        (
            "callboard topics purge orders --pubsub bus",
            ProgramName::Callboard,
        ),
        (
            "callboard topics remove-group orders --group shop",
            ProgramName::Callboard,
        ),
        ("callboard config get", ProgramName::Callboard),
        (
            "callboard config get k --history --store s",
            ProgramName::Callboard,
        ),
        (
            "callboard config set k -1 --kie --labels app=shop",
            ProgramName::Callboard,
        ),
        (
            "callboard top --seconds 30 --type t",
            ProgramName::Callboard,
        ),
        ("callboard calls --active", ProgramName::Callboard),
        ("callboard console -a shop", ProgramName::Callboard),
        ("dapr dashboard -p 9999", ProgramName::Dapr),
        (
            "callboard state get a||t||i||k --app-id shop",
            ProgramName::Callboard,
        ),
        (
            "callboard state export --app-id shop",
            ProgramName::Callboard,
        ),
        ("callboard state export a||t||", ProgramName::Callboard),
    ] {
        assert!(
            matches!(parse(&argv(line), program), Ok(CliAction::Client(_))),
            "{line}"
        );
    }
    assert!(matches!(
        parse(&argv("dapr init --slim"), ProgramName::Dapr),
        Ok(CliAction::Print(_))
    ));
    assert!(matches!(
        parse(&argv("dapr run -f ."), ProgramName::Dapr),
        Ok(CliAction::RunMany(_))
    ));
}

#[test]
fn the_error_for_an_incomplete_command_names_the_missing_part() {
    for (line, word) in [
        ("callboard stop", "--app-id"),
        ("callboard invoke --app-id a", "--method"),
        ("callboard schemas", "SERVICE"),
        ("callboard state get a||b||c", "app||type||id||key"),
        ("callboard state get a||b", "/v1.0/state/"),
        ("callboard actors --limit x", "--limit"),
        ("callboard state get", "app||type||id||key"),
        ("callboard state get --type t --id i", "--key"),
        ("callboard state get k --key k", "--key"),
        ("callboard state get k --type t", "--id"),
        ("callboard actors --app-id a --address 1", "--address"),
    ] {
        match parse(&argv(line), ProgramName::Callboard) {
            Err(ParseStop::Clap(error)) => {
                assert!(error.to_string().contains(word), "{line}: {error}")
            }
            other => panic!("{line}: {other:?}"),
        }
    }
}

#[test]
fn reminders_and_jobs_are_not_all_deleted_by_accident() {
    for line in [
        "callboard reminders delete --type t",
        "callboard reminders delete --type t --id i",
        "callboard reminders delete --type t --name=",
        "callboard reminders delete --type t --id= --all",
        "callboard reminders delete --type t --name n --all",
        "callboard reminders --id i delete --type t --all",
        "callboard jobs delete --app shop",
    ] {
        assert!(
            parse(&argv(line), ProgramName::Callboard).is_err(),
            "{line}"
        );
    }
}

#[test]
fn parked_events_are_not_all_deleted_by_accident() {
    for line in [
        "callboard topics discard orders --group shop",
        "callboard topics discard orders --group shop --event=",
        "callboard topics discard orders --group shop --event 3-17 --all",
        "callboard topics purge orders --group shop",
        "callboard topics purge",
    ] {
        assert!(
            parse(&argv(line), ProgramName::Callboard).is_err(),
            "{line}"
        );
    }
}

#[test]
fn both_names_print_versions_and_completions() {
    for (line, program, word) in [
        ("callboard version", ProgramName::Callboard, "callboard "),
        ("dapr version", ProgramName::Dapr, "Runtime version: "),
        ("dapr version -o json", ProgramName::Dapr, "\"Cli version\""),
        (
            "callboard completion bash",
            ProgramName::Callboard,
            "_callboard()",
        ),
        (
            "callboard completion zsh",
            ProgramName::Callboard,
            "#compdef callboard",
        ),
        (
            "dapr completion fish",
            ProgramName::Dapr,
            "complete -c dapr",
        ),
    ] {
        match parse(&argv(line), program) {
            Ok(CliAction::Print(text)) => assert!(text.contains(word), "{line}: {text}"),
            other => panic!("{line}: {other:?}"),
        }
    }
    assert!(parse(&argv("callboard completion tcsh"), ProgramName::Callboard).is_err());
}

#[test]
fn the_grammar_of_each_name_is_consistent() {
    for program in [
        ProgramName::Callboard,
        ProgramName::Dapr,
        ProgramName::Daprd,
    ] {
        grammar(program).debug_assert();
    }
}
