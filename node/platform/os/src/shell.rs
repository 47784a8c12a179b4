//! Shell quoting for the commands that the node prints for its user to copy.

use std::ffi::OsStr;

/// Quotes a word for a shell, if it needs that.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let text = word.as_ref().to_string_lossy();
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@%+".contains(c);
    if !text.is_empty() && text.chars().all(is_safe) {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
