//! Lists what an override file does not carry over, grouped by what the user can do about it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What the user can do about a note. The most urgent remedy comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ComposeRemedy {
    ConvertByHand,
    CorrectFlags,
    CorrectFiles,
    Forward,
    FillStore,
    Choose,
    Import,
    CheckAtStart,
    OneStorageService,
    RemoveControlPlane,
}

impl ComposeRemedy {
    fn advice(self) -> &'static str {
        match self {
            Self::ConvertByHand => {
                "this sidecar stays with Dapr, apart from the others. Make it a service in a network\n\
                of the project, with an image and a plain daprd command, and run this again."
            }
            Self::CorrectFlags => "correct the command line, or the sidecar does not start.",
            Self::CorrectFiles => {
                "correct the files, and run this again. The sidecar does not start with this error,\n\
                unless a variable of its container resolves it."
            }
            Self::Forward => {
                "keep a daprd for such Components, with --forward-to and --forward-components:\n\
                see `callboard help forwarding`."
            }
            Self::FillStore => {
                "write each configuration item with `docker compose exec callboard callboard config\n\
                set KEY VALUE`, and state over the state API. Or leave the Component with a daprd,\n\
                by --forward-components: see `callboard help forwarding`."
            }
            Self::Choose => {
                "if only these apps use the server, import its data, or begin empty: put\n\
                CALLBOARD_BUILT_IN=true into .env. Otherwise leave it with a daprd, by\n\
                --forward-components: see `callboard help forwarding`."
            }
            Self::Import => {
                "if you need the data, bring it with `callboard import`: see `callboard help moving`."
            }
            Self::CheckAtStart => {
                "mount files that were in the former image. After the start, read the sidecar's log\n\
                and `docker compose exec callboard callboard status`."
            }
            Self::OneStorageService => {
                "if they have sidecars too, keep the service callboard in only one of the projects."
            }
            Self::RemoveControlPlane => {
                "it still starts. Remove it once you have imported the reminders that you need:\n\
                see `callboard help moving`."
            }
        }
    }
}

/// For each remedy, the findings with the services that they concern.
#[derive(Debug, Default)]
pub struct ComposeNotes(BTreeMap<ComposeRemedy, BTreeMap<String, BTreeSet<String>>>);

impl ComposeNotes {
    pub fn add(&mut self, remedy: ComposeRemedy, service: &str, what: impl Into<String>) {
        let findings = self.0.entry(remedy).or_default();
        findings
            .entry(what.into())
            .or_default()
            .insert(service.to_owned());
    }
}

impl fmt::Display for ComposeNotes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (remedy, findings) in &self.0 {
            writeln!(f)?;
            for (what, services) in findings {
                let services: Vec<&str> = services.iter().map(String::as_str).collect();
                // The notes become comments, which any of YAML's line breaks would end.
                let line = format!("{what} [{}]", services.join(", "))
                    .replace(|c: char| c.is_control() || c.is_whitespace(), " ");
                writeln!(f, "Note: {line}")?;
            }
            writeln!(f, "  To do: {}", remedy.advice().replace('\n', "\n  "))?;
        }
        Ok(())
    }
}
