//! Finds which modules of a crate use which, folder by folder, and the cycles among them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use super::source::{Mentions, Segments};

/// This many files of one folder may use each other, but not at the top of a crate.
const SMALL_CYCLE: usize = 3;

/// The name of a folder's own file among its modules: `lib.rs`, `mod.rs`, or `a.rs` beside `a/`.
const OWN_FILE: &str = "self";

/// A module that uses another one of the same folder, and that other one.
type Edge<'a> = (&'a str, &'a str);

/// Modules of one folder that use each other.
pub struct ModuleCycle<'a> {
    folder: String,
    /// With the names that make each edge.
    edges: BTreeMap<Edge<'a>, BTreeSet<&'a str>>,
}

impl fmt::Display for ModuleCycle<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}", self.folder)?;
        for ((user, used), names) in &self.edges {
            writeln!(
                out,
                "  {user} -> {used}: {}",
                Vec::from_iter(names.iter().copied()).join(", ")
            )?;
        }
        Ok(())
    }
}

/// The folders that hold the root of a crate. `sources` has the path and the text of each file.
pub fn crates(sources: &[(String, String)]) -> BTreeSet<&str> {
    sources
        .iter()
        .filter_map(|(path, _)| {
            path.strip_suffix("/lib.rs")
                .or(path.strip_suffix("/main.rs"))
        })
        .collect()
}

/// The cycles that break the rule, in all crates of `sources`.
pub fn cycles(sources: &[(String, String)]) -> Vec<ModuleCycle<'_>> {
    let mut found = Vec::new();
    for root in crates(sources) {
        let tree = ModuleTree::read(root, sources);
        for (folder, graph) in tree.folders() {
            for members in graph.cycles() {
                let files: usize = members
                    .iter()
                    .map(|member| tree.count_files(&folder, member))
                    .sum();
                if folder.is_empty() || files > SMALL_CYCLE {
                    let mut edges = graph.uses.clone();
                    edges
                        .retain(|(user, used), _| members.contains(user) && members.contains(used));
                    found.push(ModuleCycle {
                        folder: [&[root], &folder[..]].concat().join("/"),
                        edges,
                    });
                }
            }
        }
    }
    found
}

/// The files of a crate, by their module paths.
struct ModuleTree<'a>(BTreeMap<Segments<'a>, Mentions<'a>>);

impl<'a> ModuleTree<'a> {
    fn read(root: &str, sources: &'a [(String, String)]) -> Self {
        let has_library = sources
            .iter()
            .any(|(path, _)| path.strip_prefix(root) == Some("/lib.rs"));
        let root_file = if has_library { "lib" } else { "main" };
        let files = sources.iter().filter_map(|(path, text)| {
            let within = path
                .strip_prefix(root)?
                .strip_prefix('/')?
                .strip_suffix(".rs")?;
            let mut module: Segments = within.split('/').collect();
            module.pop_if(|file| ["mod", root_file].contains(file));
            Some((module, Mentions::read(text)))
        });
        Self(files.collect())
    }

    /// The module that defines what `path` means in `from`, and its name there. An item of another
    /// crate has none.
    fn resolve(&self, from: &[&'a str], path: &[&'a str]) -> Option<(Segments<'a>, &'a str)> {
        let mut module = from.to_vec();
        let mut rest = VecDeque::from(path.to_vec());
        let mut followed = BTreeSet::new();
        let mut is_first = true;
        while let Some(segment) = rest.pop_front() {
            let child = [&module[..], &[segment]].concat();
            let is_module = self.0.contains_key(&child);
            match (segment, self.0.get(&module)?.imports.get(segment)) {
                ("crate", _) => module.clear(),
                ("super", _) => module.truncate(module.len().checked_sub(1)?),
                ("self", _) => {}
                // After `use run::run`, the name is the function at the end of a path, and the
                // module elsewhere.
                (_, Some(import)) if (!is_module || rest.is_empty()) && followed.insert(child) => {
                    rest = import.iter().copied().chain(rest).collect();
                    is_first = true;
                    continue;
                }
                _ if is_module => module.push(segment),
                _ => return (!is_first).then_some((module, segment)),
            }
            is_first = false;
        }
        // The path names a module. The paths that go through it count.
        None
    }

    fn folders(&self) -> BTreeMap<Segments<'a>, FolderGraph<'a>> {
        let mut folders: BTreeMap<_, FolderGraph> = BTreeMap::new();
        for (module, mentions) in &self.0 {
            for (home, name) in mentions
                .used
                .iter()
                .filter_map(|path| self.resolve(module, path))
            {
                let (folder, edge) = common_folder(module, &home);
                folders
                    .entry(folder)
                    .or_default()
                    .uses
                    .entry(edge)
                    .or_default()
                    .insert(name);
            }
            for (home, _) in mentions
                .continued
                .iter()
                .filter_map(|path| self.resolve(module, path))
            {
                let (folder, (part, whole)) = common_folder(module, &home);
                if !folder.is_empty() {
                    folders
                        .entry(folder)
                        .or_default()
                        .same_type
                        .extend([(part, whole), (whole, part)]);
                }
            }
            if let [top] = module[..] {
                folders
                    .entry(Vec::new())
                    .or_default()
                    .uses
                    .entry((OWN_FILE, top))
                    .or_default()
                    .insert("mod");
            }
        }
        for FolderGraph { uses, same_type } in folders.values_mut() {
            uses.retain(|(user, used), _| !reached(same_type, user).contains(used));
        }
        folders
    }

    fn count_files(&self, folder: &[&'a str], member: &'a str) -> usize {
        let module = [folder, &[member]].concat();
        if member == OWN_FILE {
            1
        } else {
            self.0
                .keys()
                .filter(|file| file.starts_with(&module))
                .count()
        }
    }
}

/// The modules of one folder. A subfolder is one module, with all that its files use.
#[derive(Default)]
struct FolderGraph<'a> {
    uses: BTreeMap<Edge<'a>, BTreeSet<&'a str>>,
    /// The modules that have methods of the same type, in both directions.
    same_type: Vec<Edge<'a>>,
}

impl<'a> FolderGraph<'a> {
    /// The strongly connected components with several modules.
    fn cycles(&self) -> BTreeSet<BTreeSet<&'a str>> {
        let forward: Vec<_> = self.uses.keys().copied().collect();
        let backward: Vec<_> = forward.iter().map(|&(user, used)| (used, user)).collect();
        let users: BTreeSet<_> = forward.iter().map(|&(user, _)| user).collect();
        let components = users
            .into_iter()
            .map(|user| &reached(&forward, user) & &reached(&backward, user));
        components.filter(|members| members.len() > 1).collect()
    }
}

/// The deepest folder that holds both modules, and the two of its own modules in which they are.
fn common_folder<'a>(user: &[&'a str], used: &[&'a str]) -> (Segments<'a>, Edge<'a>) {
    let depth = user
        .iter()
        .zip(used)
        .take_while(|(one, other)| one == other)
        .count();
    let member = |module: &[&'a str]| module.get(depth).copied().unwrap_or(OWN_FILE);
    (user[..depth].to_vec(), (member(user), member(used)))
}

/// `start`, and all modules to which edges lead from it.
fn reached<'a>(edges: &[Edge<'a>], start: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::from([start]);
    while let Some((_, next)) = edges
        .iter()
        .find(|(from, to)| reached.contains(from) && !reached.contains(to))
    {
        reached.insert(next);
    }
    reached
}
