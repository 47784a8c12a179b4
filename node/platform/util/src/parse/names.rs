//! Validates the names of actor types, actors, reminders and timers.
//!
//! Names are parts of URL paths, to the app and back, and some SDKs do not escape them. So texts
//! that would change the meaning of a path are refused: those with `# ? NUL / \` or control
//! characters, `.` and `..`. Every other text is a name, including `|`, `||`, `@`, spaces and other
//! scripts. The length limit keeps the keys on disk and in memory small.
//!
//! Methods are paths rather than names, and are not checked here. Nor is whether a type is hosted.

use callboard_types::{ErrorClass, RESERVED_TYPE_PREFIX};

/// The maximum length of a name or id, in characters.
pub const MAX_NAME: usize = 500;

/// The maximum number of characters that an error quotes from a name.
const MAX_EXCERPT_CHARS: usize = 64;

/// The kind of name that is checked. It determines the prefix of the error message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameKind {
    /// The type of an actor, such as `Cat`.
    ActorType,
    /// The id of an actor within its type.
    ActorId,
    /// The name of a reminder within its actor.
    Reminder,
    /// The name of a timer within its actor.
    Timer,
}

impl NameKind {
    fn prefix(self) -> &'static str {
        match self {
            NameKind::ActorType => "invalid actorType: actorType",
            NameKind::ActorId => "invalid actorId: actorId",
            NameKind::Reminder | NameKind::Timer => "name",
        }
    }

    fn noun(self) -> &'static str {
        match self {
            NameKind::ActorType => "actor type",
            NameKind::ActorId => "actor id",
            NameKind::Reminder => "reminder name",
            NameKind::Timer => "timer name",
        }
    }
}

/// Why a text cannot be a name. The text of an error follows Dapr's "invalid request: ".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text has no characters.
    #[error("{} cannot be empty", .0.noun())]
    Empty(NameKind),
    /// The text contains one of `# ? NUL / \`.
    #[error("{} contains forbidden character: {name:?}", kind.prefix())]
    Forbidden {
        /// The kind of name.
        kind: NameKind,
        /// The first 64 characters of the text.
        name: String,
    },
    /// The text contains an ASCII control character.
    #[error("{} contains control character at position {position}: {name:?}", kind.prefix())]
    Control {
        /// The kind of name.
        kind: NameKind,
        /// The byte offset of the first control character.
        position: usize,
        /// The first 64 characters of the text.
        name: String,
    },
    /// The text would be a relative step of a path.
    #[error("{} must not be {name:?}", kind.prefix())]
    Relative {
        /// The kind of name.
        kind: NameKind,
        /// `.` or `..`.
        name: String,
    },
    /// An app could confuse this external id with another one.
    #[error(
        "invalid actorId: apps may read it as another id: it has an escape such as %61, a ; or a \
         blank at one end"
    )]
    Ambiguous,
    /// The type belongs to the node itself. Holds its first 64 characters.
    #[error("the actor type {0:?} is reserved for jobs and workflows")]
    Reserved(String),
    /// The text has more than [`MAX_NAME`] characters.
    #[error("{} is longer than {MAX_NAME} characters", .0.prefix())]
    TooLong(NameKind),
}

impl Error {
    /// Returns the error class. A retry with the same name cannot succeed.
    pub fn class(&self) -> ErrorClass {
        ErrorClass::Rejected
    }
}

/// Checks the name of an actor type.
///
/// # Errors
///
/// As [`check`].
pub fn check_type(name: &str) -> Result<(), Error> {
    check(NameKind::ActorType, name)
}

/// Checks the name of a type that an app is to host.
///
/// # Errors
///
/// As [`check`], or [`Error::Reserved`].
pub fn check_hosted_type(name: &str) -> Result<(), Error> {
    if name.starts_with(RESERVED_TYPE_PREFIX) {
        return Err(Error::Reserved(
            name.chars().take(MAX_EXCERPT_CHARS).collect(),
        ));
    }
    check_type(name)
}

/// Checks the id of an actor.
///
/// # Errors
///
/// As [`check`].
pub fn check_id(name: &str) -> Result<(), Error> {
    check(NameKind::ActorId, name)
}

/// Checks the name of a reminder.
///
/// # Errors
///
/// As [`check`].
pub fn check_reminder_name(name: &str) -> Result<(), Error> {
    check(NameKind::Reminder, name)
}

/// Checks the name of a timer.
///
/// # Errors
///
/// As [`check`].
pub fn check_timer_name(name: &str) -> Result<(), Error> {
    check(NameKind::Timer, name)
}

/// Checks a name of the given kind.
///
/// # Errors
///
/// The first rule that `name` breaks.
pub fn check(kind: NameKind, name: &str) -> Result<(), Error> {
    let excerpt = || name.chars().take(MAX_EXCERPT_CHARS).collect::<String>();
    if name.is_empty() {
        return Err(Error::Empty(kind));
    }
    if name == "." || name == ".." {
        return Err(Error::Relative {
            kind,
            name: excerpt(),
        });
    }

    let is_forbidden = |byte| matches!(byte, b'#' | b'?' | b'\0' | b'/' | b'\\');
    if super::any_byte(name.as_bytes(), is_forbidden) {
        return Err(Error::Forbidden {
            kind,
            name: excerpt(),
        });
    }
    if super::any_byte(name.as_bytes(), |byte| byte.is_ascii_control())
        && let Some(position) = name.bytes().position(|byte| byte.is_ascii_control())
    {
        return Err(Error::Control {
            kind,
            position,
            name: excerpt(),
        });
    }

    // A character has one to four bytes, so the length in bytes usually decides without counting.
    if name.len() > MAX_NAME && (name.len() > 4 * MAX_NAME || name.chars().count() > MAX_NAME) {
        return Err(Error::TooLong(kind));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_and_unusual_names_are_accepted() {
        let longest = "é".repeat(MAX_NAME);
        for name in [
            "a",
            "remind|me@now",
            "remind||me||now",
            "two words",
            "héllo",
            "日本",
            "...",
            "a.b",
            "%2F",
            "\"",
            "*",
            ":",
            &longest,
        ] {
            assert_eq!(check_reminder_name(name), Ok(()), "{name}");
            assert_eq!(check_id(name), Ok(()), "{name}");
        }
    }

    #[test]
    fn a_text_that_would_change_a_path_is_refused() {
        for name in [
            "a#b", "a?b", "a\0b", "a/b", "/", "a\\b", ".", "..", "a\nb", "\t", "\u{7f}", "",
        ] {
            assert!(check_type(name).is_err(), "{name:?}");
        }
        assert_eq!(check_id(&"a".repeat(MAX_NAME)), Ok(()));
        assert_eq!(
            check_id(&"a".repeat(600)),
            Err(Error::TooLong(NameKind::ActorId))
        );
        assert_eq!(
            check_id(&"é".repeat(MAX_NAME + 1)),
            Err(Error::TooLong(NameKind::ActorId))
        );
    }

    #[test]
    fn errors_say_which_name_and_why() {
        let text = |kind, name: &str| check(kind, name).unwrap_err().to_string();
        assert_eq!(
            text(NameKind::Reminder, "a#b"),
            "name contains forbidden character: \"a#b\""
        );
        assert_eq!(
            text(NameKind::Timer, "a\nb"),
            "name contains control character at position 1: \"a\\nb\""
        );
        assert_eq!(
            text(NameKind::ActorType, "a/b"),
            "invalid actorType: actorType contains forbidden character: \"a/b\""
        );
        assert_eq!(
            text(NameKind::ActorId, ".."),
            "invalid actorId: actorId must not be \"..\""
        );
        assert_eq!(
            text(NameKind::Reminder, ""),
            "reminder name cannot be empty"
        );
        assert_eq!(
            text(NameKind::Reminder, &"x".repeat(501)),
            "name is longer than 500 characters"
        );
    }
}
