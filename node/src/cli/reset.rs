//! `callboard reset`: deletes the data that a project has on this machine.
//!
//! A project's data is that of the cluster which its flags, its variables or its run file name.
//! Projects that name none share the cluster `default`, so a script must name that one to delete
//! it.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use callboard_config::DEFAULT_CLUSTER;
use callboard_os::data_dir::{self, StoppedData};
use callboard_os::env::{ProcessEnv, TEST_DIR};
use callboard_util::human;
use clap::Args;

use super::names::path_safe;
use super::run_file;

const CLUSTER_VARIABLE: &str = "CALLBOARD_CLUSTER";
const DATA_DIR_VARIABLE: &str = "CALLBOARD_DATA_DIR";

#[derive(Debug, Args)]
pub struct ResetArgs {
    /// The run file of the project [default: the project's dapr.yaml]
    #[arg(long, short = 'f', value_name = "FILE", group = "project")]
    run_file: Option<PathBuf>,
    /// The cluster whose data is deleted [default: that of the run file, or CALLBOARD_CLUSTER]
    #[arg(long, value_name = "NAME", group = "project")]
    cluster: Option<String>,
    /// The data folder of one node instead
    #[arg(long, value_name = "DIR", group = "project")]
    data_dir: Option<PathBuf>,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

/// Where a node of the project keeps its data.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DataLocation {
    /// A directory that the user has chosen.
    DataDir(PathBuf),
    /// The directory of a cluster name.
    Cluster(PathBuf),
}

/// Lists the data, asks the user, and deletes it. Returns the exit code, which is 1 if the user
/// declines.
///
/// # Errors
///
/// A node uses the data, a directory has other files too, or no user can be asked.
pub fn run(args: &ResetArgs, env: &ProcessEnv) -> anyhow::Result<u8> {
    ensure!(
        env.get(TEST_DIR).is_none(),
        "a test cannot reset data: each `callboard test` starts empty"
    );
    let locations = locations(args, env)?;
    let mut out = io::stdout();

    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    for location in &locations {
        let (DataLocation::DataDir(path) | DataLocation::Cluster(path)) = location;
        if !path.exists() {
            writeln!(out, "There is no data in {}.", path.display())?;
        } else if seen.insert(path.canonicalize()?) {
            found.push(match location {
                DataLocation::DataDir(_) => StoppedData::of_node(path)?,
                DataLocation::Cluster(_) => StoppedData::of_cluster(path)?,
            });
        }
    }
    if found.is_empty() {
        return Ok(0);
    }

    writeln!(
        out,
        "This deletes all state, reminders, events and workflows in:"
    )?;
    for data in &found {
        writeln!(out, "  {}", describe(data))?;
    }
    if locations.iter().any(DataLocation::is_default_cluster) {
        writeln!(
            out,
            "All projects without a --cluster name keep their data there."
        )?;
        ensure!(
            !args.yes || args.cluster.is_some(),
            "to delete it without being asked, add --cluster {DEFAULT_CLUSTER}"
        );
    }

    if !args.yes && !confirm()? {
        writeln!(out, "Nothing was deleted.")?;
        return Ok(1);
    }
    for data in found {
        let path = data.path().display().to_string();
        data.delete().with_context(|| format!("delete {path}"))?;
    }
    writeln!(out, "Deleted.")?;
    Ok(0)
}

fn locations(args: &ResetArgs, env: &ProcessEnv) -> anyhow::Result<BTreeSet<DataLocation>> {
    if let Some(directory) = &args.data_dir {
        return Ok([DataLocation::DataDir(directory.clone())].into());
    }
    if let Some(cluster) = &args.cluster {
        return Ok([DataLocation::cluster(env, cluster)?].into());
    }

    let Some(file) = args.run_file.clone().or_else(run_file::find_in_project) else {
        return Ok([DataLocation::from_variables(env, Path::new("."))?].into());
    };
    run_file::read(&file)?
        .into_iter()
        .map(|app| DataLocation::from_variables(&env.with(app.env), &app.dir))
        .collect()
}

impl DataLocation {
    /// Returns the location of a node that starts in `directory` with these variables.
    fn from_variables(env: &ProcessEnv, directory: &Path) -> anyhow::Result<Self> {
        match env.get(DATA_DIR_VARIABLE) {
            Some(path) => Ok(Self::DataDir(directory.join(path))),
            None => Self::cluster(env, env.get(CLUSTER_VARIABLE).unwrap_or(DEFAULT_CLUSTER)),
        }
    }

    fn is_default_cluster(&self) -> bool {
        matches!(self, Self::Cluster(path) if path.ends_with(DEFAULT_CLUSTER))
    }

    fn cluster(env: &ProcessEnv, name: &str) -> anyhow::Result<Self> {
        ensure!(
            !name.is_empty() && path_safe(name) == name,
            "{name:?} is not the name of a cluster"
        );
        Ok(Self::Cluster(data_dir::user_data_root(env).join(name)))
    }
}

fn describe(data: &StoppedData) -> String {
    let path = data.path().display();
    let size = human::size(data.size());
    match data.apps().as_slice() {
        [] => format!("{path} ({size})"),
        apps => format!("{path} ({size}; apps: {})", apps.join(", ")),
    }
}

fn confirm() -> anyhow::Result<bool> {
    ensure!(
        io::stdin().is_terminal(),
        "there is no terminal to ask at: add --yes"
    );
    write!(io::stdout(), "Delete it? [y/N] ")?;
    io::stdout().flush()?;

    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    Ok(matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"))
}
