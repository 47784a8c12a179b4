//! The table of messages: every call between nodes, and who may send it. It is read from the
//! sources, because most declarations are private to their crates.

use std::collections::BTreeMap;
use std::path::Path;

use callboard_network::peer::Kind;
use callboard_tests::docs;
use regex::Regex;

use super::remains::files_below;

/// The kinds that have a raw handler, and so no declaration. Only full members may send them.
const RAW_KINDS: [Kind; 1] = [Kind::Raft];
/// The kinds that no node serves. `Question` only carries the calls that have a name.
pub const UNSERVED_KINDS: [Kind; 3] = [Kind::Unspecified, Kind::RaftSnapshot, Kind::Question];

/// No kind has a higher number.
const MAX_KIND: i32 = 255;

/// An entry of `declare_calls!`.
const TABLE_ENTRY: &str = r#"(?<name>"[^"\s]+"|\b[A-Z]\w*)\s+from\s+(?<senders>[A-Z]\w*)\s*[(:]"#;
/// The two constants of an `impl PeerRequest`.
const IMPLEMENTATION: &str = concat!(
    r#"const ID: PeerCallId =\s*PeerCallId::\w+\((?:\w+::)*(?<name>"[^"]+"|\w+)\);\s*"#,
    r"const SENDERS: AllowedSenders<Self> =\s*AllowedSenders::(?<senders>\w+)",
);

/// One row of the table.
pub struct DeclaredCall {
    /// Its name, or the name of its [`Kind`].
    pub name: String,
    /// Whether an enrolled sidecar may send some request of it.
    pub is_open: bool,
}

pub fn all_kinds() -> impl Iterator<Item = Kind> {
    (0..=MAX_KIND).filter_map(|number| Kind::try_from(number).ok())
}

pub fn kind_name(kind: Kind) -> String {
    format!("{kind:?}")
}

/// Returns the kind of a call, or `None` if it has a name instead.
pub fn find_kind(call: &str) -> Option<Kind> {
    all_kinds().find(|kind| kind_name(*kind) == call)
}

/// Returns all calls, in the order of their names. Panics if a kind is not accounted for.
pub fn read() -> Vec<DeclaredCall> {
    let mut senders: BTreeMap<String, String> = RAW_KINDS
        .map(|kind| (kind_name(kind), "Members".to_owned()))
        .into();
    for (name, declared) in product_sources().flat_map(|code| declarations(&code)) {
        let former = senders.insert(name.clone(), declared);
        assert_eq!(former, None, "{name} is declared twice");
    }

    for kind in all_kinds() {
        let is_declared = senders.contains_key(&kind_name(kind));
        assert_ne!(is_declared, UNSERVED_KINDS.contains(&kind), "{kind:?}");
    }

    let to_row = |(name, senders): (String, String)| {
        let is_open = match senders.as_str() {
            "Members" | "Ingress" => false,
            "Any" | "GatewaysIf" => true,
            unknown => panic!("{name} has the unknown senders {unknown}"),
        };
        DeclaredCall { name, is_open }
    };
    senders.into_iter().map(to_row).collect()
}

/// Returns the name and the senders of each call that `code` declares.
fn declarations(code: &str) -> Vec<(String, String)> {
    let find_all = |pattern: &str| -> Vec<(String, String)> {
        let pattern = Regex::new(pattern).expect("a valid pattern");
        let found = pattern.captures_iter(code);
        found
            .map(|it| (it["name"].replace('"', ""), it["senders"].to_owned()))
            .collect()
    };

    let mut found = Vec::new();
    if code.contains("impl PeerRequest") {
        found = find_all(IMPLEMENTATION);
        let expected = code.matches("impl PeerRequest").count();
        assert_eq!(found.len(), expected, "a declaration has another form");
    }
    if code.contains("declare_calls!") {
        found.extend(find_all(TABLE_ENTRY));
    }
    found
}

/// Returns the code of each file of the node, without comments and tests.
fn product_sources() -> impl Iterator<Item = String> {
    let files = files_below(&docs::root().join("node"));
    files
        .into_iter()
        .filter(|file| is_product(file))
        .map(|file| {
            let text = std::fs::read_to_string(file).expect("read a source file");
            let code = text.lines().take_while(|line| *line != "mod tests {");
            let code: Vec<_> = code
                .filter(|line| !line.trim_start().starts_with("//"))
                .collect();
            code.join("\n")
        })
}

fn is_product(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let is_test = name == "tests.rs" || name.ends_with("_test.rs");
    file.extension().is_some_and(|extension| extension == "rs") && !is_test
}
