//! Checks of the Dockerfile that do not need to build it. `make test-image` builds it.

use callboard_tests::docs::root;

use super::{DATA, Start, text};

/// The instructions, with their lines joined.
pub fn instructions() -> Vec<(String, String)> {
    let text = text("Dockerfile").replace("\\\n", " ");
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| line.split_once(' ').expect("an instruction and its words"))
        .map(owned)
        .collect()
}

fn owned((name, words): (&str, &str)) -> (String, String) {
    (name.to_owned(), words.to_owned())
}

fn all(name: &str) -> Vec<String> {
    instructions()
        .into_iter()
        .filter(|(found, _)| found == name)
        .map(|(_, words)| words)
        .collect()
}

fn only(name: &str) -> String {
    let mut found = all(name);
    assert_eq!(found.len(), 1, "{name}: {found:?}");
    found.remove(0)
}

/// The environment that the image sets for every program in it.
pub fn environment() -> Vec<(String, String)> {
    let variables = all("ENV")
        .into_iter()
        .filter(|words| words.starts_with("CALLBOARD_"));
    variables
        .map(|words| owned(words.split_once('=').expect("NAME=value")))
        .collect()
}

#[test]
fn the_image_starts_a_node_that_can_be_reached() {
    assert_eq!(only("ENTRYPOINT"), r#"["callboard"]"#);
    let words: Vec<String> =
        serde_json::from_str(&only("CMD")).expect("words, not a line for a shell");
    let start = Start {
        words,
        environment: environment(),
    };
    assert_eq!(start.value("data-dir"), Some(DATA));
    assert_eq!(only("VOLUME"), DATA);
    assert_eq!(
        start.value("dapr-listen-addresses"),
        Some("0.0.0.0"),
        "the loopback of a container cannot be reached"
    );
    start.passes();
}

#[test]
fn the_image_runs_as_a_numeric_user_that_is_not_root() {
    let user = only("USER");
    assert!(
        user.split(':')
            .all(|id| id.parse::<u32>().is_ok_and(|id| id > 0)),
        "{user} is no number above 0"
    );
    let owned = all("COPY")
        .into_iter()
        .any(|words| words.contains(&format!("--chown={user}")) && words.ends_with(DATA));
    assert!(owned, "the data folder is not the user's");
}

#[test]
fn the_image_is_built_with_the_current_toolchain_and_binaries() {
    let read = |file: &str| std::fs::read_to_string(root().join(file)).expect("read a manifest");
    let workspace = read("Cargo.toml");
    let version = workspace
        .lines()
        .find_map(|line| line.strip_prefix("rust-version = "))
        .expect("a version")
        .trim_matches('"');
    assert!(
        all("FROM")[0].starts_with(&format!("rust:{version}-")),
        "{:?}, not {version}",
        all("FROM")
    );
    let build = all("RUN")
        .into_iter()
        .find(|words| words.contains("cargo build"))
        .expect("a build");
    let words: Vec<_> = build.split_whitespace().collect();
    let after = |flag: &str| {
        words
            .windows(2)
            .filter(|two| two[0] == flag)
            .map(|two| two[1].to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(after("--profile"), ["\"$PROFILE\""]);
    let arguments = all("ARG");
    let profile = arguments
        .iter()
        .find_map(|words| words.strip_prefix("PROFILE="))
        .expect("a default profile");
    assert!(workspace.contains(&format!("[profile.{profile}]")));
    assert_eq!(
        after("--bin"),
        ["callboard", "callboard-bench", "callboard-demo"]
    );
    assert!(read("tests/Cargo.toml").contains("name = \"callboard-demo\""));
}

#[test]
fn the_build_gets_all_sources_and_no_settings_of_this_machine() {
    let ignored = text("Dockerfile.dockerignore");
    for line in ignored.lines().filter(|line| !line.starts_with('#')) {
        assert!(
            !line.contains(['*', '?', '[', '!']),
            "{line} may match sources"
        );
        let path = root().join(line);
        let is_built = path.ends_with("target") && path.with_file_name("Cargo.toml").exists();
        assert!(
            is_built || [".git", ".callboard", ".cargo/rocksdb.toml"].contains(&line),
            "{line} may have sources"
        );
    }
    assert!(ignored.lines().any(|line| line == ".cargo/rocksdb.toml"));
}
