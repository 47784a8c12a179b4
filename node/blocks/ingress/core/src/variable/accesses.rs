//! Records the variables that a request reads and writes for its trace, and masks secrets.
//!
//! A variable counts as secret by its name. Its value is then remembered, so that it can also be
//! masked where a step has copied it into other variables.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::utf8_percent_encode;

use crate::message::authorization::strip_scheme;
use crate::message::{HttpMessage, MessageKind, pairs};

/// What traces show instead of a secret.
pub const MASK: &str = "*****";
/// The minimum length of a secret that is also masked inside other values.
const MIN_SECRET_BYTES: usize = 4;
/// The maximum number of accesses that a step records. A script may access variables in a loop.
const MAX_RECENT_ACCESSES: usize = 1_000;
/// The maximum total size of the accesses that a step records.
const MAX_RECENT_BYTES: usize = 16 << 20;

/// A variable that a policy has read or written, for traces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VariableAccess {
    pub name: String,
    /// The value, or `None` if the variable is unset.
    pub value: Option<String>,
    pub is_write: bool,
}

/// The variable accesses of a traced request, and the secrets seen in them.
#[derive(Debug, Default)]
pub struct RecordedAccesses {
    /// The accesses since the last step.
    pub recent: Vec<VariableAccess>,
    /// Values of secret variables, as they are and as URLs and JSON spell them.
    secrets: Vec<String>,
}

impl RecordedAccesses {
    /// Creates a recorder that masks `secrets` in variables of any name. They come from
    /// [`spellings`].
    pub fn with_secrets(secrets: Vec<String>) -> Self {
        Self {
            recent: Vec::new(),
            secrets,
        }
    }

    /// Records an access, and masks its value if that is secret.
    pub fn add(&mut self, name: &str, value: Option<String>, is_write: bool) {
        let value = value.map(|value| {
            let credentials = extract_credentials(&value);
            if !is_secret(name) && credentials.is_empty() {
                return value;
            }

            // Only the last part of the name counts here: `tokenAnswer.status.code` is hidden, but
            // its value must not be masked in other variables.
            if is_secret(name.rsplit('.').next().unwrap_or(name)) || is_private(name) {
                self.remember_secret(&value);
            }
            for secret in &credentials {
                self.remember_secret(secret);
            }
            MASK.to_owned()
        });

        let bytes = |access: &VariableAccess| {
            access.name.len() + access.value.as_ref().map_or(0, String::len)
        };
        if self.recent.len() < MAX_RECENT_ACCESSES
            && self.recent.iter().map(bytes).sum::<usize>() < MAX_RECENT_BYTES
        {
            self.recent.push(VariableAccess {
                name: name.to_owned(),
                value,
                is_write,
            });
        }
    }

    /// Records a new message, and remembers the secrets in its headers and parameters, because
    /// policies may later read its body or its query as a whole.
    pub fn add_message(&mut self, name: &str, message: &HttpMessage) {
        for (_, value) in message
            .headers
            .iter()
            .filter(|(name, _)| is_secret(name.as_str()))
        {
            let value = String::from_utf8_lossy(value.as_bytes());
            self.remember_secret(&value);
            for secret in &extract_credentials(&value) {
                self.remember_secret(secret);
            }
        }

        let form = message.form().unwrap_or_default();
        for (_, value) in pairs::pairs(&message.query)
            .chain(pairs::pairs(form))
            .filter(|(name, _)| is_secret(name))
        {
            self.remember_secret(&value);
        }

        let summary = match message.kind {
            MessageKind::Request => format!("{} {}", message.verb, message.path),
            MessageKind::Response => {
                format!("{} {}", message.status.as_u16(), message.reason_phrase())
            }
        };
        self.recent.push(VariableAccess {
            name: name.to_owned(),
            value: Some(summary),
            is_write: true,
        });
    }

    /// Remembers a secret, with its URL and JSON encodings, so that it is masked everywhere.
    pub fn remember_secret(&mut self, secret: &str) {
        // Masking a short or common value would also garble unrelated text.
        if secret.len() < MIN_SECRET_BYTES || secret == "true" || secret == "false" {
            return;
        }

        let quoted = serde_json::Value::from(secret).to_string();
        let in_url = |escaped| utf8_percent_encode(secret, escaped).to_string();
        for spelling in [
            secret.to_owned(),
            pairs::encode(secret),
            in_url(pairs::QUERY_VALUE),
            in_url(pairs::PATH_VALUE),
            quoted[1..quoted.len() - 1].to_owned(),
        ] {
            if !self.secrets.contains(&spelling) {
                self.secrets.push(spelling);
            }
        }
    }

    /// All texts that a trace must not show. The longest ones are first, because they may contain
    /// others.
    pub fn secrets(&self) -> Vec<String> {
        let mut secrets = self.secrets.clone();
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets
    }
}

/// Returns the strings by which these secrets can be recognized. The parts of a comma-separated
/// list count too, because the `Get` of a key value map can read them singly.
pub fn spellings<'a>(secrets: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut recorder = RecordedAccesses::default();
    for secret in secrets {
        recorder.remember_secret(secret);
        for part in secret.split(',') {
            recorder.remember_secret(part.trim());
        }
    }
    recorder.secrets()
}

/// Returns whether traces mask a variable of this name.
fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    is_private(&name)
        || [
            "authorization",
            "cookie",
            "apikey",
            "api-key",
            "client_id",
            "secret",
            "password",
            "token",
        ]
        .iter()
        .any(|part| name.contains(part))
}

fn is_private(name: &str) -> bool {
    name.get(..8)
        .is_some_and(|start| start.eq_ignore_ascii_case("private."))
}

/// Extracts the secrets from a `Bearer` or `Basic` value, which a variable of any name may hold.
/// Returns nothing for other values.
fn extract_credentials(value: &str) -> Vec<String> {
    if let Some(token) = strip_scheme(value, "Bearer").filter(|token| !token.contains(' ')) {
        return vec![token.to_owned()];
    }

    let Some(encoded) = strip_scheme(value, "Basic") else {
        return Vec::new();
    };
    let decoded = BASE64_STANDARD
        .decode(encoded)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    match decoded.as_deref().and_then(|text| text.split_once(':')) {
        Some((_, password)) => vec![encoded.to_owned(), password.to_owned()],
        None => Vec::new(),
    }
}
