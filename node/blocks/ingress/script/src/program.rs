//! The script files and properties of a `Javascript` policy, as the engine receives them.

/// A script whose syntax is valid.
#[derive(Debug, Clone)]
pub struct ScriptFile {
    pub(crate) name: String,
    pub(crate) text: String,
}

/// What one step runs.
#[derive(Debug, Clone, Default)]
pub struct ScriptProgram {
    /// The files, which run in this order and share their global variables.
    pub files: Vec<ScriptFile>,
    /// The names and values of the object `properties`.
    pub properties: Vec<(String, String)>,
}
