//! What README.md and the pages of `callboard help` describe exists: their commands, flags,
//! requests and links.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::docs::{
    DocumentedRequest, Page, readme, root, site, split_shell_words, topics,
};
use callboard_tests::node::{Setup, set_home};

const LINE_LENGTH: usize = 140;
const README_LINES: usize = 120;

fn pages() -> Vec<Page> {
    let pages = topics().into_iter().chain([readme()]);
    pages.map(Page::written_by_hand).collect()
}

fn run(words: &[&str]) -> Output {
    let home = tempfile::tempdir().expect("a folder");
    let mut command = Command::new(callboard());
    set_home(&mut command, home.path());
    // The pub/sub page makes this directory.
    std::fs::create_dir(home.path().join("resources")).expect("make a folder");
    // The page on forwarding has this Component.
    let kafka = "kind: Component\nmetadata: {name: kafka}\nspec: {type: pubsub.kafka}";
    std::fs::create_dir(home.path().join("kept")).expect("make a folder");
    std::fs::write(home.path().join("kept/kafka.yaml"), kafka).expect("write a file");
    command
        .current_dir(home.path())
        .args(words)
        .output()
        .expect("run the binary")
}

fn printed(words: &[&str]) -> String {
    let output = run(words);
    assert!(
        output.status.success(),
        "callboard {}: {}",
        words.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The names that a section of a help text lists.
fn listed(help: &str, section: &str) -> Vec<String> {
    let lines = help
        .lines()
        .skip_while(|line| !line.starts_with(section))
        .skip(1);
    lines
        .take_while(|line| line.starts_with("  "))
        .filter_map(|line| {
            line.strip_prefix("  ")?
                .split(' ')
                .next()
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
        })
        .collect()
}

fn has_flag(help: &str, flag: &str) -> bool {
    help.split(|c: char| !c.is_ascii_alphanumeric() && c != '-')
        .any(|word| word == flag)
}

#[test]
fn no_line_of_a_page_is_wider_than_a_terminal() {
    for page in pages() {
        let long = page
            .text
            .lines()
            .find(|line| line.chars().count() > LINE_LENGTH);
        assert_eq!(long, None, "{}: longer than {LINE_LENGTH}", page.name());
    }
}

#[test]
fn the_readme_is_short() {
    assert!(readme().text.lines().count() <= README_LINES);
}

#[test]
fn generated_parts_and_included_programs_are_up_to_date() {
    let output = Command::new(root().join(".ci/pages"))
        .arg("--check")
        .arg(callboard())
        .output()
        .expect("run .ci/pages");
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// `.ci/pages` finds the metrics in the source, so it could miss one.
#[tokio::test]
async fn the_reference_has_every_metric_that_a_node_serves() {
    let app = App::hosting(&["Cart"]).await;
    app.respond_with("/actors/Cart/", 200, "");
    let node = Setup::new("shop").app(&app).ready().await;
    let call = node.post("/v1.0/actors/Cart/alice/method/add");
    call.send().await.expect(200);

    let page = Page::read(site().join("reference/metrics.md"));
    let metrics = node.metrics_text().await;
    let names: Vec<_> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        .filter(|name| !name.starts_with("process_"))
        .collect();

    assert!(names.len() > 20, "{metrics}");
    for name in names {
        assert!(page.text.contains(&format!("| `{name}` |")), "{name}");
    }
}

#[test]
fn the_table_of_contents_has_every_page() {
    let listed: BTreeSet<_> = topics().into_iter().map(|page| page.path).collect();
    for (path, _) in crate::tidy::files(&[".md"]) {
        let path = root().join(path);
        let is_page = path.starts_with(site()) && !path.ends_with("SUMMARY.md");
        assert!(!is_page || listed.contains(&path), "{}", path.display());
    }
}

#[test]
fn every_topic_that_a_message_or_a_page_names_exists() {
    let mut named = BTreeSet::new();
    for (_, text) in crate::tidy::files(&[".rs", ".md", ".yaml", ".txt"]) {
        // A string of Rust may continue on the next line.
        let text: String = text.split("\\\n").map(str::trim_start).collect();
        let words = text.split("`callboard help ").skip(1);
        let words = words.filter_map(|rest| Some(rest.split_once('`')?.0));
        let is_name = |c: char| c.is_ascii_lowercase() || "-/".contains(c);
        named.extend(
            words
                .filter(|word| word.chars().all(is_name))
                .map(str::to_owned),
        );
    }

    assert!(named.len() > 15, "{named:?}");
    for word in named {
        printed(&["help", &word]);
    }
}

#[test]
fn every_topic_is_listed_and_rendered_with_all_its_words() {
    let help = printed(&["help"]);
    let (_, list) = help.split_once("\nTopics").expect("a list of topics");
    let list: BTreeSet<_> = list.split_whitespace().collect();

    for topic in topics() {
        let stem = topic.name().rsplit('/').next().expect("a name");
        assert!(list.contains(stem), "{stem}: {help}");

        let text = printed(&["help", topic.name()]);
        for mark in ["```", ".md)", "|---", "\n## ", "\x1b"] {
            assert!(
                !text.contains(mark),
                "callboard help {}: {mark:?} is printed",
                topic.name()
            );
        }
        // Comments, the targets of links and the languages of code blocks are not shown.
        let lines: Vec<_> = topic
            .text
            .lines()
            .filter(|line| !line.starts_with("```") && !line.starts_with("<!--"))
            .collect();
        let source = links_removed(&lines.join("\n"));
        let (wanted, shown) = (plain_words(&source), plain_words(&text));
        let lost: Vec<_> = wanted.difference(&shown).collect();
        assert!(
            lost.is_empty(),
            "callboard help {} lacks {lost:?}; build the binary again",
            topic.name()
        );
    }
}

/// The text without the `(target)` of each link.
fn links_removed(text: &str) -> String {
    let mut parts = text.split("](");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once(')').map_or(part, |(_, after)| after));
    [first]
        .into_iter()
        .chain(rest)
        .collect::<Vec<_>>()
        .join(" ")
}

fn plain_words(text: &str) -> BTreeSet<String> {
    text.split(|c: char| !c.is_alphabetic())
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect()
}

#[test]
fn help_about_an_unknown_word_says_what_there_is() {
    let output = run(&["help", "clutsers"]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(
        said.contains("clutsers") && said.contains("clusters") && said.contains("recover"),
        "{said}"
    );
    assert!(
        has_flag(&printed(&["help", "run"]), "--app-id"),
        "help about a command is that command's"
    );
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let others = [
        "ARCHITECTURE.md",
        "tests/README.md",
        "deploy/examples/README.md",
        ".github/CONTRIBUTING.md",
        ".github/SECURITY.md",
    ]
    .map(|name| Page::read(root().join(name)));
    for page in topics().into_iter().chain([readme()]).chain(others) {
        for link in page
            .links()
            .into_iter()
            .filter(|link| !link.starts_with("http"))
        {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let path = if file.is_empty() {
                page.path.clone()
            } else {
                page.path.with_file_name("").join(file)
            };
            assert!(path.exists(), "{}: {link} leads nowhere", page.name());
            let is_found = anchor.is_empty()
                || Page::read(path)
                    .anchors()
                    .iter()
                    .any(|heading| heading == anchor);
            assert!(is_found, "{}: {link} leads to no heading", page.name());
        }
    }
}

/// The help of every command, one after the other.
fn help_of_all() -> String {
    let overview = printed(&["help"]);
    let groups = overview
        .lines()
        .take_while(|line| *line != "Options:")
        .filter(|line| line.ends_with(':'));
    let commands = groups.flat_map(|heading| listed(&overview, heading));
    let mut help: String = commands
        .map(|command| printed(&["help", &command]))
        .collect();
    for command in [
        "state",
        "config",
        "reminders",
        "jobs",
        "topics",
        "workflows",
    ] {
        let own = printed(&[command, "--help"]);
        help.push_str(&own);
        for below in listed(&own, "Commands:")
            .iter()
            .filter(|below| *below != "help")
        {
            help.push_str(&printed(&["help", command, below]));
        }
    }
    help
}

/// The binary accepts the command line with `--help` at its end, and that help shows each flag of
/// the line.
fn is_understood(page: &Page, line: &[String]) {
    let words: Vec<_> = line
        .iter()
        .skip(1)
        .take_while(|word| *word != "--")
        .map(String::as_str)
        .collect();
    let output = match words[..] {
        ["help", "TOPIC"] => return,
        ["help", ..] => run(&words),
        _ => run(&[&words[..], &["--help"]].concat()),
    };
    let (told, said) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(
        output.status.success(),
        "{}: {}: {said}",
        page.name(),
        line.join(" ")
    );
    // `test` also takes the flags of `run`.
    let told = match words[..] {
        ["test", ..] => format!("{told}{}", printed(&["help", "run"])),
        _ => told.into_owned(),
    };
    for flag in words.iter().filter(|word| word.starts_with("--")) {
        let flag = flag.split('=').next().unwrap_or(flag);
        assert!(
            has_flag(&told, flag),
            "{}: {}: the help does not show {flag}",
            page.name(),
            line.join(" ")
        );
    }
}

#[test]
fn commands_and_flags_exist() {
    let help = help_of_all();
    let (mut flags, mut lines) = (0, 0);
    for page in pages() {
        let spans = page
            .spans()
            .into_iter()
            .map(|span| split_shell_words(&span));
        let blocks = [page.command_lines(), page.command_lines_in("sh skip")];
        for line in blocks.into_iter().flatten().chain(spans) {
            match &line[..] {
                [program, _, ..] if program == "callboard" => {
                    is_understood(&page, &line);
                    lines += 1;
                }
                [flag, ..] if flag.starts_with("--") && flag != "--" => {
                    let flag = flag.split('=').next().unwrap_or(flag);
                    assert!(has_flag(&help, flag), "{}: there is no {flag}", page.name());
                    flags += 1;
                }
                _ => {}
            }
        }
    }
    assert!(
        flags > 50 && lines > 30,
        "only {flags} flags and {lines} commands are found"
    );
}

/// `--check` finds wrong values, too.
#[test]
fn nodes_can_be_started_as_the_pages_say() {
    let mut checked = 0;
    for page in pages().iter().filter(|page| !page.is_followed()) {
        for line in page
            .command_lines()
            .into_iter()
            .filter(|words| words.starts_with(&["callboard".into(), "run".into()]))
        {
            let at = line
                .iter()
                .position(|word| word == "--")
                .unwrap_or(line.len());
            let mut words: Vec<_> = line.iter().skip(1).map(String::as_str).collect();
            words.insert(at - 1, "--check");
            // The pages set it in a line of its own.
            let token = format!("--join-token={}", printed(&["token", "--generate"]).trim());
            if words.contains(&"--join") {
                words.insert(1, &token);
            }
            assert_eq!(
                printed(&words),
                "ok\n",
                "{}: {}",
                page.name(),
                line.join(" ")
            );
            checked += 1;
        }
    }
    assert!(checked > 5, "only {checked} lines are found");
}

#[test]
fn variables_stand_for_flags() {
    let help = printed(&["help", "run"]);
    for page in pages() {
        let parts = page
            .text
            .split(|c: char| !c.is_ascii_uppercase() && c != '_');
        for name in parts.filter_map(|word| word.strip_prefix("CALLBOARD_")) {
            let flag = format!("--{}", name.to_ascii_lowercase().replace('_', "-"));
            let has_no_flag = [
                "MTLS",
                "LOG",
                "OPERATOR_TOKEN",
                "BACKUP_KEY",
                "FORWARD_API_TOKEN",
                "CA_FILE",
                "CLEAR_TEXT",
                "TEST_DIR",
            ]
            .contains(&name);
            assert!(
                has_no_flag || has_flag(&help, &flag),
                "{}: CALLBOARD_{name} stands for nothing",
                page.name()
            );
        }
    }
}

/// Every request that a page names has a route, and those with `curl` succeed in their order.
#[tokio::test]
async fn requests_exist() {
    let app = App::hosting(&["Cart"]).await;
    app.respond_with("/checkout", 200, "paid");
    let store =
        "kind: Component\nmetadata: {name: configstore}\nspec: {type: configuration.redis}\n";
    let mut node = Setup::new("shop")
        .app(&app)
        .resource("configstore.yaml", store)
        .ready()
        .await;
    let mut requests = Vec::new();
    for page in pages() {
        // The requests of a followed page need its own app.
        for named in page
            .command_lines()
            .iter()
            .filter(|_| !page.is_followed())
            .filter_map(|words| DocumentedRequest::from_curl(words))
        {
            let response = named.to_request(node.http()).send().await;
            assert!(
                (200..300).contains(&response.status),
                "{}: {named:?}: {}",
                page.name(),
                response.text()
            );
            requests.push(named);
        }
        for span in page.spans() {
            let is_ours = |path: &str| path.starts_with("/v1.0") || path.starts_with("/cluster/v1");
            assert!(
                !is_ours(&span),
                "{}: {span}: write the verb before it",
                page.name()
            );
            let Some((method, path)) = span.split_once(' ').filter(|(_, path)| is_ours(path))
            else {
                continue;
            };
            let path = path
                .replace("{type}", "Cart")
                .replace("{id}", "tom")
                .replace("||", "%7C%7C");
            requests.push(DocumentedRequest {
                method: method.to_owned(),
                path,
                body: String::new(),
            });
        }
    }
    assert!(
        requests.len() > 25,
        "only {} requests are found",
        requests.len()
    );
    // The last one ends the node.
    requests.sort_by_key(|named| named.path == "/v1.0/shutdown");
    for named in requests {
        let response = named.to_request(node.http()).send().await;
        let text = response.text();
        let is_unknown = [
            "the cluster API has no such request",
            "is not one of the parameters",
            "failed getting app id",
            "not implemented",
        ]
        .iter()
        .any(|said| text.contains(said));
        assert!(!is_unknown, "{named:?}: {text}");
    }
    assert!(
        node.wait_exit(callboard_tests::wait::TIMEOUT)
            .await
            .success()
    );
}

/// The command starts another program, which must find the binary again.
#[test]
fn the_bench_measures_a_node_that_it_has_started() {
    let brief = [
        "--connections=1",
        "--rates=0",
        "--reminders=0",
        "--duration=200ms",
        "--warm-up=100ms",
    ];
    let table = printed(&[&["bench", "--self", "--scenarios=noop"][..], &brief].concat());
    assert!(
        table
            .lines()
            .any(|line| line.starts_with("noop") && line.contains("closed")),
        "{table}"
    );
}

#[test]
fn the_bench_records_the_cost_of_a_call_and_shows_its_change() {
    let folder = tempfile::tempdir().unwrap();
    let record = folder.path().join("COST.md");
    std::fs::write(
        &record,
        "| actor call without state | 7 | | | | 1,000,000 |\n",
    )
    .unwrap();

    let record_flag = format!("--record={}", record.display());
    let brief = ["--rows=call", "--duration=200ms", "--no-valgrind"];
    let table = printed(&[&["bench", "cost", &record_flag][..], &brief].concat());

    assert!(table.contains("(-100 %)"), "{table}");
    let recorded = std::fs::read_to_string(record).unwrap();
    assert!(
        recorded.contains("| 7.0 ") && !recorded.contains("1,000,000"),
        "{recorded}"
    );
}

/// A commit cannot be faster than one round trip, unless the nodes have found a way past their
/// relays.
#[test]
fn the_bench_measures_a_commit_through_its_relays() {
    let table = printed(&[
        "bench",
        "scaling",
        "--rows=commit",
        "--round-trip=50ms",
        "--duration=1s",
    ]);
    let row = table
        .lines()
        .find(|line| line.contains("round trips of a commit"));
    let figure = row.and_then(|row| {
        row.split('|')
            .nth(2)?
            .split_whitespace()
            .next()?
            .parse::<f64>()
            .ok()
    });
    assert!(
        figure.is_some_and(|round_trips| round_trips >= 1.0),
        "{table}"
    );
}

#[test]
fn the_bench_measures_the_ingress_of_its_node() {
    let kinds = "--scenarios=direct,pass-through,one-callout,five-in-turn,five-at-once";
    let table = printed(&[
        "bench",
        "ingress",
        kinds,
        "--connections=2",
        "--duration=200ms",
        "--warm-up=100ms",
    ]);
    for kind in [
        "direct ",
        "pass-through ",
        "one-callout ",
        "five-in-turn ",
        "five-at-once ",
    ] {
        let row = table
            .lines()
            .find(|line| line.starts_with(kind))
            .unwrap_or_else(|| panic!("{kind}: {table}"));
        assert!(
            row.ends_with(" 0") && !row.contains(" 0.000"),
            "all requests succeed: {row}"
        );
    }
    assert!(
        table.contains(" ms  one-callout: p50 added to two direct requests, 2 connections"),
        "{table}"
    );
}

#[test]
fn the_bench_measures_the_registry_of_its_node() {
    let brief = [
        "--instances=2",
        "--connections=2",
        "--duration=200ms",
        "--warm-up=100ms",
    ];
    let table = printed(&[&["bench", "registry"][..], &brief].concat());
    for call in [
        "register ",
        "register-instance ",
        "register-again ",
        "heartbeat ",
        "find ",
        "find-unchanged ",
    ] {
        let row = table
            .lines()
            .find(|line| line.starts_with(call))
            .unwrap_or_else(|| panic!("{call}: {table}"));
        assert!(
            row.ends_with(" 0") && !row.contains(" 0.000"),
            "all requests succeed: {row}"
        );
    }
}

#[test]
fn the_bench_measures_publishes_and_deliveries_of_its_node() {
    let brief = [
        "--connections=2",
        "--duration=100ms",
        "--warm-up=50ms",
        "--nats-server=no-such-program",
    ];
    let table = printed(&[&["bench", "pubsub"][..], &brief].concat());
    for kind in ["state-write ", "publish ", "publish-100 ", "delivery "] {
        let row = table
            .lines()
            .find(|line| line.starts_with(kind))
            .unwrap_or_else(|| panic!("{kind}: {table}"));
        assert!(
            row.ends_with(" 0") && !row.contains(" 0.000"),
            "all requests succeed: {row}"
        );
    }
    assert!(
        table.contains("publish-100 / publish, events per second") && !table.contains("nats"),
        "{table}"
    );
}
