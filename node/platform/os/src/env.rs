//! The process environment as a value, so that tests can supply their own without changing the
//! process. Also lists the variables that are secrets of the node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::OnceLock;

/// The variables with secrets that the app of a node must not get.
pub const NODE_SECRETS: [&str; 7] = [
    "CALLBOARD_JOIN_TOKEN",
    "CALLBOARD_ENROLMENT_TOKEN",
    "CALLBOARD_OPERATOR_TOKEN",
    "CALLBOARD_REGISTRY_ROOT_PASSWORD",
    "CALLBOARD_BACKUP_KEY",
    "CALLBOARD_BACKUP_TO",
    "CALLBOARD_FORWARD_API_TOKEN",
];

/// The variable that ties a process to a test cluster. It names the test's directory (`testing`).
pub const TEST_DIR: &str = "CALLBOARD_TEST_DIR";

/// The variables that give access to the backup bucket. This is global, like the environment.
static BUCKET_VARIABLES: OnceLock<Vec<String>> = OnceLock::new();

/// Marks the variables that give access to the backup bucket as node secrets. Call it before
/// resources are read. Only the first call has an effect.
pub fn protect_bucket_variables(names: &[String]) {
    BUCKET_VARIABLES.get_or_init(|| names.to_vec());
}

/// Whether this variable is a secret of the node, which Dapr resources and the Configuration must
/// not read.
pub fn is_node_secret(name: &str) -> bool {
    NODE_SECRETS.contains(&name)
        || BUCKET_VARIABLES
            .get()
            .is_some_and(|names| names.iter().any(|protected| protected == name))
}

/// Returns the value of [`TEST_DIR`], if this process belongs to a test cluster.
pub(crate) fn test_dir() -> Option<PathBuf> {
    let directory = std::env::var(TEST_DIR).ok()?;
    (!directory.is_empty()).then(|| directory.into())
}

/// A snapshot of environment variables. Values that are not UTF-8 are omitted, because no setting
/// can have one.
#[derive(Debug, Clone, Default)]
pub struct ProcessEnv(BTreeMap<String, String>);

impl ProcessEnv {
    /// Captures the environment of this process.
    ///
    /// If `HOME` is missing, as it often is for services, the system supplies the user's home.
    /// `PWD` is set to the working directory, because a parent that starts this process in another
    /// directory often leaves the variable unchanged.
    pub fn from_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)));
        let mut env = Self(variables.collect());

        if env.get("HOME").is_none()
            && let Some(home) =
                std::env::home_dir().and_then(|home| home.into_os_string().into_string().ok())
        {
            env.0.insert("HOME".to_owned(), home);
        }

        if let Some(directory) = std::env::current_dir()
            .ok()
            .and_then(|path| path.into_os_string().into_string().ok())
        {
            env.0.insert("PWD".to_owned(), directory);
        }
        env
    }

    /// The value of `name`. An empty value counts as absent.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns a copy in which `variables` are added or replaced.
    #[must_use]
    pub fn with(&self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        self.0.clone().into_iter().chain(variables).collect()
    }

    /// Returns a copy without the variables of these names.
    #[must_use]
    pub fn without<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut env = self.clone();
        for name in names {
            env.0.remove(name);
        }
        env
    }

    /// The names of all variables.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Whether `name` is set, but empty.
    pub fn is_blank(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(String::is_empty)
    }

    /// Whether `name` has a value that means true, for Go's `strconv.ParseBool` or for people
    /// (`yes`, `on`).
    pub fn is_truthy(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| {
            matches!(
                value.to_ascii_lowercase().as_str(),
                "1" | "t" | "true" | "y" | "yes" | "on"
            )
        })
    }
}

impl FromIterator<(String, String)> for ProcessEnv {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> Self {
        Self(pairs.into_iter().collect())
    }
}

impl<const N: usize> From<[(&str, &str); N]> for ProcessEnv {
    fn from(pairs: [(&str, &str); N]) -> Self {
        Self(
            pairs
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        )
    }
}
