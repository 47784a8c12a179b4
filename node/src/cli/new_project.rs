//! `callboard new`: writes a small project with an actor, a reminder and a test.
//!
//! The files are those of `deploy/templates`, with the project's name in place of [`PLACEHOLDER`].

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use callboard_os::shell::quote;
use clap::{Args, ValueEnum};

use super::names::MAX_NAME_BYTES;
use super::usage_errors::UsageErrors;

/// The name of the app in the templates.
const PLACEHOLDER: &str = "myapp";

/// Pairs each file of a project with the text of a file below `deploy`.
macro_rules! files {
    ($($name:literal: $source:literal,)*) => {
        &[$(($name, include_str!(concat!("../../../deploy/", $source))),)*]
    };
}

#[derive(Debug, Args)]
pub struct NewArgs {
    /// The folder to create; its name becomes the id of the app
    folder: PathBuf,
    /// The language of the project
    #[arg(long, short, value_enum, default_value_t = Language::Python)]
    language: Language,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Language {
    Python,
    #[value(aliases = ["javascript", "node"])]
    Js,
    Go,
}

impl Language {
    /// The names and the texts of the project's files.
    fn files(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Python => files! {
                ".gitignore": "templates/python/gitignore",
                "README.md": "templates/python/README.md",
                "app.py": "templates/python/app.py",
                "conftest.py": "pytest/pytest_callboard.py",
                "dapr.yaml": "templates/python/dapr.yaml",
                "requirements.txt": "templates/python/requirements.txt",
                "test_app.py": "templates/python/test_app.py",
            },
            Self::Js => files! {
                ".gitignore": "templates/js/gitignore",
                "README.md": "templates/js/README.md",
                "app.js": "templates/js/app.js",
                "app.test.js": "templates/js/app.test.js",
                "dapr.yaml": "templates/js/dapr.yaml",
                "package.json": "templates/js/package.json",
            },
            Self::Go => files! {
                ".gitignore": "templates/go/gitignore",
                "README.md": "templates/go/README.md",
                "dapr.yaml": "templates/go/dapr.yaml",
                "go.mod": "templates/go/go.mod",
                "go.sum": "templates/go/go.sum",
                "main.go": "templates/go/main.go",
                "main_test.go": "templates/go/main_test.go",
            },
        }
    }
}

/// Writes the project, and returns the text that tells the user what to do next.
///
/// # Errors
///
/// The name is not an app id, the folder has files, or it cannot be written.
pub fn run(args: &NewArgs) -> anyhow::Result<String> {
    let folder = &args.folder;
    let name = project_name(folder)?;
    let is_empty = fs::read_dir(folder).map_or(true, |mut entries| entries.next().is_none());
    ensure!(
        is_empty,
        "{} is not empty: choose another name",
        folder.display()
    );

    let mut first_steps = String::new();
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    for (file, template) in args.language.files() {
        let text = template.replace(PLACEHOLDER, &name);
        if *file == "README.md" {
            first_steps = first_commands(&text);
        }

        let path = folder.join(file);
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }

    Ok(format!(
        "Created the app {name}. Install its packages, test it, and start it:\n\n  cd {}\n\
         {first_steps}\nREADME.md shows how to call it.\n",
        quote(folder)
    ))
}

/// Returns the name of the folder, if it is valid as an app id, a cluster name and a package name.
fn project_name(folder: &Path) -> anyhow::Result<String> {
    let folder = std::path::absolute(folder)?;
    let name = folder.file_name().unwrap_or_default().to_string_lossy();

    let is_valid = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    if !is_valid {
        let mut errors = UsageErrors::default();
        errors.add(
            format!("{name:?}"),
            format!(
                "not a name for an app: begin with a letter, and use at most {MAX_NAME_BYTES} \
                 letters, digits, '-' and '_'"
            ),
        );
        return Err(errors.into());
    }
    Ok(name.into_owned())
}

/// Returns the lines of the first shell block, indented.
fn first_commands(readme: &str) -> String {
    readme
        .lines()
        .skip_while(|line| *line != "```sh")
        .skip(1)
        .take_while(|line| *line != "```")
        .map(|line| format!("  {line}\n"))
        .collect()
}
