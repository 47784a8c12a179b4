//! Finds which modules of a crate use which, directory by directory, and the cycles among them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use super::source::{Mentions, Segments};

/// The maximum number of files of one directory that may form a cycle. No cycle is allowed at the
/// top of a crate.
const MAX_CYCLE_FILES: usize = 3;

/// The name of a directory's own file among its modules: `lib.rs`, `mod.rs`, or `a.rs` beside `a/`.
const OWN_FILE: &str = "self";

/// A dependency between two modules of the same directory, as `(user, used)`.
type Edge<'a> = (&'a str, &'a str);

/// Modules of one directory that use each other.
pub struct ModuleCycle<'a> {
    directory: String,
    /// The edges of the cycle, each with the names that cause it.
    edges: BTreeMap<Edge<'a>, BTreeSet<&'a str>>,
}

impl fmt::Display for ModuleCycle<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}", self.directory)?;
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

/// Returns the directories that hold the root of a crate. `sources` has the path and the text of
/// each file.
pub fn crate_roots(sources: &[(String, String)]) -> BTreeSet<&str> {
    sources
        .iter()
        .filter_map(|(path, _)| {
            path.strip_suffix("/lib.rs")
                .or(path.strip_suffix("/main.rs"))
        })
        .collect()
}

/// Finds the forbidden cycles in all crates of `sources`.
pub fn find_cycles(sources: &[(String, String)]) -> Vec<ModuleCycle<'_>> {
    let mut found = Vec::new();
    for root in crate_roots(sources) {
        let tree = ModuleTree::read(root, sources);
        for (directory, graph) in tree.directories() {
            for members in graph.cycles() {
                let files: usize = members
                    .iter()
                    .map(|member| tree.count_files(&directory, member))
                    .sum();
                if directory.is_empty() || files > MAX_CYCLE_FILES {
                    let mut edges = graph.uses.clone();
                    edges
                        .retain(|(user, used), _| members.contains(user) && members.contains(used));
                    found.push(ModuleCycle {
                        directory: [&[root], &directory[..]].concat().join("/"),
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
            let relative_path = path
                .strip_prefix(root)?
                .strip_prefix('/')?
                .strip_suffix(".rs")?;
            let mut module: Segments = relative_path.split('/').collect();
            module.pop_if(|file| ["mod", root_file].contains(file));
            Some((module, Mentions::read(text)))
        });
        Self(files.collect())
    }

    /// Resolves `path`, as written in the module `from`, to the defining module and the name there.
    ///
    /// Returns `None` for an item of another crate.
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

    /// Builds the dependency graph of each directory.
    fn directories(&self) -> BTreeMap<Segments<'a>, DirectoryGraph<'a>> {
        let mut directories: BTreeMap<_, DirectoryGraph> = BTreeMap::new();
        for (module, mentions) in &self.0 {
            for (defining_module, name) in mentions
                .used
                .iter()
                .filter_map(|path| self.resolve(module, path))
            {
                let (directory, edge) = common_directory(module, &defining_module);
                directories
                    .entry(directory)
                    .or_default()
                    .uses
                    .entry(edge)
                    .or_default()
                    .insert(name);
            }

            for (defining_module, _) in mentions
                .impl_types
                .iter()
                .filter_map(|path| self.resolve(module, path))
            {
                let (directory, (part, whole)) = common_directory(module, &defining_module);
                if !directory.is_empty() {
                    directories
                        .entry(directory)
                        .or_default()
                        .same_type
                        .extend([(part, whole), (whole, part)]);
                }
            }

            if let [top] = module[..] {
                directories
                    .entry(Vec::new())
                    .or_default()
                    .uses
                    .entry((OWN_FILE, top))
                    .or_default()
                    .insert("mod");
            }
        }

        // Modules that implement the same type may use each other.
        for DirectoryGraph { uses, same_type } in directories.values_mut() {
            uses.retain(|(user, used), _| !reachable_from(same_type, user).contains(used));
        }
        directories
    }

    fn count_files(&self, directory: &[&'a str], member: &'a str) -> usize {
        let module = [directory, &[member]].concat();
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

/// The modules of one directory. A subdirectory is one module, with all that its files use.
#[derive(Default)]
struct DirectoryGraph<'a> {
    uses: BTreeMap<Edge<'a>, BTreeSet<&'a str>>,
    /// The modules that have methods of the same type, in both directions.
    same_type: Vec<Edge<'a>>,
}

impl<'a> DirectoryGraph<'a> {
    /// Returns the strongly connected components with several modules.
    fn cycles(&self) -> BTreeSet<BTreeSet<&'a str>> {
        let forward: Vec<_> = self.uses.keys().copied().collect();
        let backward: Vec<_> = forward.iter().map(|&(user, used)| (used, user)).collect();
        let users: BTreeSet<_> = forward.iter().map(|&(user, _)| user).collect();

        let components = users
            .into_iter()
            .map(|user| &reachable_from(&forward, user) & &reachable_from(&backward, user));
        components.filter(|members| members.len() > 1).collect()
    }
}

/// Returns the deepest directory that holds both modules, and the edge between its two members that
/// contain them.
fn common_directory<'a>(user: &[&'a str], used: &[&'a str]) -> (Segments<'a>, Edge<'a>) {
    let depth = user
        .iter()
        .zip(used)
        .take_while(|(left, right)| left == right)
        .count();
    let member = |module: &[&'a str]| module.get(depth).copied().unwrap_or(OWN_FILE);
    (user[..depth].to_vec(), (member(user), member(used)))
}

/// Returns all modules that are reachable from `start`, including `start`.
fn reachable_from<'a>(edges: &[Edge<'a>], start: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::from([start]);
    while let Some((_, next)) = edges
        .iter()
        .find(|(from, to)| reached.contains(from) && !reached.contains(to))
    {
        reached.insert(next);
    }
    reached
}
