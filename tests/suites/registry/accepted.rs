//! The differences from recorded answers that `CONFORMANCE.md` names with a reason.

use std::collections::{BTreeMap, BTreeSet};

use callboard_tests::docs::{Page, root};

/// The reasons that a difference may have. The head of `CONFORMANCE.md` explains each.
const REASONS: [&str; 4] = [
    "versions disagree",
    "fault of the original",
    "no building block",
    "Kubernetes",
];

/// The output of the player: each step that differs, and its difference.
pub type Differences = BTreeMap<String, String>;

/// For each step, a text that its difference contains.
pub struct Accepted(BTreeMap<String, String>);

impl Accepted {
    pub fn read() -> Self {
        let page = Page::read(root().join("tests/CONFORMANCE.md"));
        let (_, section) = page
            .text
            .split_once(". Registry\n")
            .expect("CONFORMANCE.md has a section \"Registry\"");
        let section = section.split("\n## ").next().unwrap_or(section);
        let rows = section
            .lines()
            .filter(|line| line.starts_with("| ") && !line.starts_with("| line"));
        Self(rows.map(row).collect())
    }

    /// Returns differences that are not listed or not the listed ones, and listed steps that do not
    /// differ.
    pub fn unexpected(&self, found: &Differences) -> Vec<String> {
        let steps: BTreeSet<_> = self.0.keys().chain(found.keys()).collect();
        let judged =
            steps
                .into_iter()
                .filter_map(|step| match (self.0.get(step), found.get(step)) {
                    (Some(listed), Some(difference)) if difference.contains(listed) => None,
                    (Some(listed), Some(difference)) => {
                        Some(format!("{step}\n  listed: {listed}\n{difference}"))
                    }
                    (Some(_), None) => Some(format!(
                        "{step}\n  is listed in CONFORMANCE.md, and matches: remove the line"
                    )),
                    (None, difference) => Some(format!("{step}\n{}", difference?)),
                });
        judged.collect()
    }
}

/// A line of the table: the step, then its difference as code, then the reason in italics.
fn row(line: &str) -> (String, String) {
    let (step, rest) = line.trim_matches('|').split_once('|').expect("two columns");
    let parts: Vec<_> = rest.splitn(3, '`').collect();
    let [_, difference, why] = parts[..] else {
        panic!("no difference: {line}")
    };
    let reason = why.split('*').nth(1).unwrap_or_default();
    assert!(
        REASONS.contains(&reason),
        "{reason:?} is no reason; one of {REASONS:?} is: {line}"
    );
    (step.trim().to_owned(), difference.to_owned())
}

#[test]
fn a_difference_must_be_listed_as_it_is_and_a_listed_one_must_occur() {
    let listed = [
        row("| find / one | `status: expected 400, got 200` *versions disagree*: here it is 200 |"),
        row("| find / two | `body: missing` *fault of the original*: the body is there |"),
    ];
    let accepted = Accepted(listed.into_iter().collect());
    let unexpected = |found: &[(&str, &str)]| {
        let found = found
            .iter()
            .map(|(step, difference)| ((*step).to_owned(), (*difference).to_owned()))
            .collect();
        accepted.unexpected(&found).len()
    };
    let one = ("find / one", "status: expected 400, got 200 {}");
    let two = ("find / two", "body: missing");
    assert_eq!(unexpected(&[one, two]), 0);
    assert_eq!(unexpected(&[one]), 1, "the second one does not occur");
    assert_eq!(
        unexpected(&[one, two, ("find / three", "body: missing")]),
        1,
        "the third one is not listed"
    );
    assert_eq!(
        unexpected(&[("find / one", "status: expected 400, got 500"), two]),
        1,
        "the first one is another one"
    );
}
