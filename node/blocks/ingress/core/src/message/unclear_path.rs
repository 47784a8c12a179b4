//! Checks rules about a client's path that servers may read in several ways, such as one with
//! `%2F`. If a rule's result depends on that *reading*, the request is refused, since it could
//! otherwise slip past a check.
//!
//! Policies copy the path and cut it into pieces. So a value counts as a part of the path if its
//! text shows that, and not by the name of its variable.

use callboard_policy::path_readings::{self, AmbiguousPath};

/// A path with several readings. It is stored in lower case, because a policy may change the case.
#[derive(Debug, Clone)]
pub(crate) struct UnclearPath {
    whole: String,
    /// The part after the base path.
    suffix: String,
}

impl UnclearPath {
    /// Records an ambiguous path. Returns `None` if all servers read the path as it is written.
    pub fn detect(path: &str, suffix: &str) -> Option<Self> {
        (!path_readings::is_plain(path)).then(|| Self {
            whole: path.to_ascii_lowercase(),
            suffix: suffix.to_ascii_lowercase(),
        })
    }

    /// Checks a rule about a value that may contain the path, or be a piece of it.
    ///
    /// # Errors
    ///
    /// The rule has different results for the readings of the path.
    pub fn check(&self, value: &str, rule: impl Fn(&str) -> bool) -> Result<(), AmbiguousPath> {
        let lowercase = value.to_ascii_lowercase();
        let mut paths = [&self.whole, &self.suffix]
            .into_iter()
            .filter(|path| !path_readings::is_plain(path));

        if let Some((start, length)) =
            paths.find_map(|path| Some((lowercase.find(&**path)?, path.len())))
        {
            let before = &value[..start];
            let path = &value[start..start + length];
            let after = &value[start + length..];
            path_readings::evaluate_unambiguous(path, |reading| {
                rule(&format!("{before}{reading}{after}"))
            })?;
        } else if self.whole.contains(&lowercase) {
            // If the value is one segment, a server may decode it into several.
            let is_segment = !value.contains('/');
            path_readings::evaluate_unambiguous(value, |reading| {
                rule(reading) || (is_segment && reading.split('/').any(&rule))
            })?;
        }
        Ok(())
    }
}
