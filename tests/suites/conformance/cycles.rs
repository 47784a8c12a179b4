//! Modules form no cycles, so a module can be read and changed without those that use it.
//!
//! The rule holds in every directory of every crate of the product. The modules of a directory are
//! its files, its own file (`a.rs` beside `a/`), and each subfolder as a whole. A name belongs to
//! the module that defines it, not to one that exports it.
//!
//! - At the top of a crate there is no cycle at all, and no module uses an item of `lib.rs`.
//! - Inside a directory, a cycle has three files at most: a type and its helpers, which are read
//!   together. Files with methods of the same type are parts of one text, so their uses of each
//!   other do not count.
//!
//! To break a cycle, move what the modules share to a file that uses none of them.
//!
//! The test reads paths. It does not see a method call, a macro call or a path in a template.

mod graph;
mod source;

use crate::tidy::{files, is_test, without_tests};

fn report(sources: &[(String, String)]) -> String {
    graph::find_cycles(sources)
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[test]
fn modules_have_no_cycles() {
    let is_checked = |path: &str| !is_test(path.trim_start_matches("tests/suites/faults"));
    let checked = files(&[".rs"])
        .into_iter()
        .filter(|(path, _)| is_checked(path));
    let sources: Vec<_> = checked
        .map(|(path, text)| (path, without_tests(&text)))
        .collect();
    let crates = graph::crate_roots(&sources);
    assert!(
        crates.len() > 20 && crates.contains("tests/suites/faults"),
        "only {crates:?} are found"
    );
    let report = report(&sources);
    assert!(report.is_empty(), "these modules use each other:\n{report}");
}

/// The report for a crate with this `lib.rs` and these other files.
fn report_of(root: &str, files: &[(&str, &str)]) -> String {
    let files = files.iter().copied().chain([("lib", root)]);
    report(&Vec::from_iter(files.map(|(name, text)| {
        (format!("src/{name}.rs"), text.to_owned())
    })))
}

#[test]
fn a_cycle_is_found_however_the_path_is_written() {
    for text in [
        "use crate::b::run;",
        "use crate::run;",
        "use crate::start;",
        "use super::{c::{self, C}, b::{run as go,},};",
        "use crate::b::{self as other}; fn f() { other::run() }",
        "pub use crate::b::run; fn f() { run() }",
        "fn f<'a>() { g('\"', '\\'', \"//\\\"\", r\"\\\", 0..crate::b::run()) }",
    ] {
        let files = [("a", text), ("b", "use super::a::A;"), ("c", "")];
        let report = report_of("pub use b::{run, run as start};", &files);
        assert_eq!(report, "src\n  a -> b: run\n  b -> a: A\n", "{text}");
    }
}

#[test]
fn comments_strings_exports_and_other_crates_are_no_uses() {
    for text in [
        "/// See [`crate::b::B`].",
        "const A: &str = r#\"\"crate::b::B\"\"#;",
        "pub(crate) use crate::b::B;",
        "use other::b::B;",
        "use crate::Bytes;",
        "use anyhow::anyhow;",
    ] {
        assert_eq!(
            report_of(
                "pub use bytes::Bytes;",
                &[("a", text), ("b", "use crate::a::A;")]
            ),
            "",
            "{text}"
        );
    }
}

#[test]
fn no_module_uses_an_item_of_the_root() {
    assert_eq!(
        report_of("struct R;", &[("a", "use crate::R; impl R {}")]),
        "src\n  a -> self: R\n  self -> a: mod\n"
    );
    assert_eq!(
        report_of("struct R;", &[("a", "use crate::*;")]),
        "src\n  a -> self: *\n  self -> a: mod\n"
    );
}

#[test]
fn a_subfolder_counts_with_all_its_files() {
    let files = [
        ("f/mod", ""),
        ("f/a", "use super::b::one::One;"),
        ("f/b", ""),
        ("f/b/one", ""),
        ("f/b/two", "use super::super::a::A;"),
    ];
    assert_eq!(report_of("", &files), "src/f\n  a -> b: One\n  b -> a: A\n");
}

#[test]
fn a_folder_may_have_a_cycle_of_three_files_and_the_parts_of_a_type() {
    let has_cycle = |fourth| {
        let parent = "struct P; fn run() { a::run(); b::run(); c::run(); }";
        let files = [
            ("f/mod", parent),
            ("f/a", "use super::P;"),
            ("f/b", "use super::P;"),
            ("f/c", fourth),
        ];
        !report_of("", &files).is_empty()
    };
    assert!(!has_cycle(""));
    assert!(!has_cycle("use super::P; impl<T: Fn() -> u8> P<T> {}"));
    assert!(has_cycle("use super::P;"));
    assert!(!has_cycle("use super::P; impl Read for P {}"));
    assert!(has_cycle("use super::P; impl P for u8 {}"));
    assert!(has_cycle("use super::P; fn f() -> impl P {}"));
}
