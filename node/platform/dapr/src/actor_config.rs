//! Parses an app's `/dapr/config` document into the settings of each actor type.
//!
//! Six SDKs and many users write this document, so the parser is tolerant: it ignores unknown
//! members and the case of keys, `null` and `""` mean "not given", `entities` may be null (Go
//! without actors), Java spells `drainBalancedActors`, and Go's `drainRebalancedActors: false` is
//! not given if both timeouts are `""`. The other rules are Dapr's:
//!
//! | member | default | per-type block (`entitiesConfig`) |
//! |---|---|---|
//! | `actorIdleTimeout` | 60m | replaces: absent there means 60m, whatever the document says |
//! | `drainOngoingCallTimeout` | none | replaces likewise |
//! | `reentrancy` `{enabled, maxStackDepth}` | off, 32 | replaces likewise |
//! | `drainRebalancedActors` | true | ignored: the document's value holds for every type |
//! | `actorScanInterval`, `remindersStoragePartitions` | | ignored, whatever they hold |
//!
//! A body that is not a JSON object hosts nothing and gives a warning: many apps respond to every
//! path with a page. A broken object or a member of the wrong type fails the registration. So does
//! a bad duration at the top; in a per-type block it gives a warning, and the default holds. Of two
//! blocks for one type the last one counts; a block for a type that is not in `entities` has no
//! effect.
//!
//! Dapr's reference gives `1d12h` and `-30m` as durations. So a duration may have days, and a
//! negative one means the default, with a warning.
//!
//! The drain time is taken as given, up to 60 seconds ([`MAX_DRAIN`]). Dapr limits it to four
//! fifths of its timeout for disseminating a new placement table, because that stops all calls.
//! Callboard has no such round, and unlike Dapr it has no default of 2 seconds. Zero durations are
//! taken as given too: an actor may be idle at once.
//!
//! The `digest` depends only on the effective configuration. So nodes gossip the same digest if
//! their apps write the same configuration in different ways.
//!
//! The caller fetches the document. If the status is not 200, the app has no types
//! ([`HostedTypes::none`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_types::ErrorClass;
use callboard_util::parse::duration::{self, parse_go_with_days};
use callboard_util::parse::json::{self, JsonFields};
use callboard_util::parse::names;
use xxhash_rust::xxh3::Xxh3;

/// Dapr's default for `actorIdleTimeout`.
pub(crate) const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Dapr's default for `reentrancy.maxStackDepth`.
pub(crate) const DEFAULT_MAX_STACK_DEPTH: u32 = 32;

/// The longest time for which hung work can delay an actor's move to another host, whatever the
/// app's configuration says.
pub const MAX_DRAIN: Duration = Duration::from_secs(60);

/// How many actor types one app may host.
pub const MAX_TYPES: usize = 1_024;

/// How many warnings a document produces at most.
pub const MAX_WARNINGS: usize = 32;

/// Why the registration of an app's types fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The object is not valid JSON, or a member has the wrong type.
    #[error(transparent)]
    Json(json::Error),
    /// A duration at the top of the document cannot be read.
    #[error("invalid {field}: {source}")]
    Duration {
        /// The member's name in the document.
        field: &'static str,
        /// Why its text was refused.
        source: duration::Error,
    },
    /// `entities` names this many types, which is more than [`MAX_TYPES`].
    #[error("an app hosts at most {MAX_TYPES} actor types, not {0}")]
    TooManyTypes(usize),
}

impl Error {
    /// Returns `Rejected`: the app has to change its configuration.
    pub fn class(&self) -> ErrorClass {
        ErrorClass::Rejected
    }
}

/// Whether a call chain may re-enter an actor, and how deep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReentrancyConfig {
    /// Whether re-entry is allowed. Off by default: a call that comes back to its actor then waits
    /// for the turn that made it.
    pub enabled: bool,
    /// Concurrent entries of one chain in one actor; at least 1.
    pub max_stack_depth: u32,
}

impl Default for ReentrancyConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            max_stack_depth: DEFAULT_MAX_STACK_DEPTH,
        }
    }
}

/// The settings of one actor type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActorTypeConfig {
    /// An activation ends this long after its last turn began.
    pub idle_timeout: Duration,
    /// How long a move to another host waits for a running turn. `None`: the app has sent no limit.
    pub drain_timeout: Option<Duration>,
    /// Whether a move to another host waits for running turns.
    pub drain_rebalanced: bool,
    /// The reentrancy settings, from the type's block if it has one, else from the top of the
    /// document.
    pub reentrancy: ReentrancyConfig,
    /// Whether the writes of a turn commit together at its end. It comes from the node's flag, not
    /// from the document.
    pub commit_at_turn_end: bool,
    /// How long a caller waits for a turn that has begun. It comes from the app's Resiliency
    /// policies.
    pub call_timeout: Option<Duration>,
}

impl Default for ActorTypeConfig {
    fn default() -> Self {
        Self {
            idle_timeout: DEFAULT_IDLE_TIMEOUT,
            drain_timeout: None,
            drain_rebalanced: true,
            reentrancy: ReentrancyConfig::default(),
            commit_at_turn_end: false,
            call_timeout: None,
        }
    }
}

/// The actor types of an app, each with its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostedTypes {
    /// The settings by type name; at most [`MAX_TYPES`] from one document.
    pub types: BTreeMap<Arc<str>, ActorTypeConfig>,
    /// Parts of the document that have no effect, for the log.
    pub warnings: Vec<String>,
    /// A hash that is equal for equal `types`, on every node and build.
    pub digest: u64,
}

impl HostedTypes {
    /// Returns the empty set, for an app without actors.
    pub fn none() -> Self {
        Self::new(BTreeMap::new(), Vec::new())
    }

    /// Creates the set from resolved settings, and computes its digest.
    pub fn new(types: BTreeMap<Arc<str>, ActorTypeConfig>, warnings: Vec<String>) -> Self {
        let digest = digest(&types);
        Self {
            types,
            warnings,
            digest,
        }
    }

    /// Returns a copy in which the types in `names` commit at the end of a turn. A reentrant type
    /// cannot: its turns overlap, and a write does not name its turn. Such a type is not hosted,
    /// and the second value lists it.
    pub fn with_commit_at_turn_end(&self, names: &[String]) -> (Self, Vec<Arc<str>>) {
        let mut types = BTreeMap::new();
        let mut refused = Vec::new();
        for (name, config) in &self.types {
            let commit_at_turn_end = names.iter().any(|candidate| candidate.as_str() == &**name);
            if commit_at_turn_end && config.reentrancy.enabled {
                refused.push(name.clone());
            } else {
                types.insert(
                    name.clone(),
                    ActorTypeConfig {
                        commit_at_turn_end,
                        ..*config
                    },
                );
            }
        }

        (Self::new(types, self.warnings.clone()), refused)
    }
}

impl Default for HostedTypes {
    fn default() -> Self {
        Self::none()
    }
}

/// Reads the response to `GET /dapr/config`.
///
/// # Errors
///
/// Broken JSON, a member of the wrong type, a bad duration at the top, or too many types: the app
/// then hosts nothing.
pub fn parse(body: &[u8]) -> Result<HostedTypes, Error> {
    match ConfigDocument::parse(body) {
        Ok(document) => document.resolve(),
        Err(error @ json::Error::Field { .. }) => Err(Error::Json(error)),
        Err(error) if body.trim_ascii_start().starts_with(b"{") => Err(Error::Json(error)),
        Err(json::Error::Syntax(error)) => {
            let warning = format!(
                "cannot read the actor configuration of the app, so it hosts no actors: {error}"
            );
            Ok(HostedTypes::new(BTreeMap::new(), vec![warning]))
        }
    }
}

/// The document as written.
struct ConfigDocument {
    entities: Vec<String>,
    settings: TypeSettings,
    drain_rebalanced: bool,
    /// The blocks of `entitiesConfig`: the types that each one names, and their settings.
    blocks: Vec<(Vec<String>, TypeSettings)>,
}

/// The settings that both the top of the document and a per-type block may hold. The durations are
/// not parsed yet.
struct TypeSettings {
    idle: Option<String>,
    drain: Option<String>,
    /// `enabled` and `maxStackDepth`.
    reentrancy: Option<(bool, Option<i64>)>,
}

const IDLE_FIELD: &str = "actorIdleTimeout";
const DRAIN_FIELD: &str = "drainOngoingCallTimeout";

impl ConfigDocument {
    fn parse(body: &[u8]) -> Result<Self, json::Error> {
        let fields = JsonFields::parse(body)?;
        let block =
            |block: JsonFields<'_>| Ok((block.strings("entities")?, TypeSettings::parse(&block)?));
        let drain_rebalanced = match fields.bool("drainRebalancedActors")? {
            None => fields.bool("drainBalancedActors")?,
            some => some,
        };
        // The Go SDK sends the zero value of each setting that its user has not set.
        let is_empty = |field| Ok::<_, json::Error>(fields.string(field)?.as_deref() == Some(""));
        let is_unset = is_empty(IDLE_FIELD)? && is_empty(DRAIN_FIELD)?;

        Ok(Self {
            entities: fields.strings("entities")?,
            settings: TypeSettings::parse(&fields)?,
            drain_rebalanced: is_unset || drain_rebalanced.unwrap_or(true),
            blocks: fields
                .objects("entitiesConfig")?
                .into_iter()
                .map(block)
                .collect::<Result<_, json::Error>>()?,
        })
    }

    /// Computes the effective settings of each type.
    fn resolve(self) -> Result<HostedTypes, Error> {
        let mut warnings = ConfigWarnings::default();
        let top_level_config = self
            .settings
            .resolve_top_level(self.drain_rebalanced, &mut warnings)?;

        let mut types: BTreeMap<Arc<str>, ActorTypeConfig> = BTreeMap::new();
        for name in self.entities {
            match names::check_hosted_type(&name) {
                Ok(()) => {
                    types.insert(name.into(), top_level_config);
                }
                Err(error) => {
                    warnings.add(format!("an actor type of the app is not hosted: {error}"))
                }
            }
        }
        if types.len() > MAX_TYPES {
            return Err(Error::TooManyTypes(types.len()));
        }

        for (entities, settings) in self.blocks {
            let config = settings.resolve_block(&entities, self.drain_rebalanced, &mut warnings);
            for name in entities {
                match types.get_mut(name.as_str()) {
                    Some(type_config) => *type_config = config,
                    None => warnings.add(format!(
                        "entitiesConfig names {:?}, which entities does not",
                        truncate_name(&name)
                    )),
                }
            }
        }

        Ok(HostedTypes::new(types, warnings.0))
    }
}

impl TypeSettings {
    fn parse(fields: &JsonFields<'_>) -> Result<Self, json::Error> {
        let text =
            |field| Ok::<_, json::Error>(fields.string(field)?.filter(|text| !text.is_empty()));
        let reentrancy = match fields.object("reentrancy")? {
            None => None,
            Some(object) => Some((
                object.bool("enabled")?.unwrap_or(false),
                object.integer("maxStackDepth")?,
            )),
        };

        Ok(Self {
            idle: text(IDLE_FIELD)?,
            drain: text(DRAIN_FIELD)?,
            reentrancy,
        })
    }

    /// Resolves the top-level settings. A bad duration is an error.
    fn resolve_top_level(
        &self,
        drain_rebalanced: bool,
        warnings: &mut ConfigWarnings,
    ) -> Result<ActorTypeConfig, Error> {
        let mut read = |field, text: &Option<String>| match text {
            None => Ok(None),
            Some(text) => parse_timeout(field, text, warnings)
                .map_err(|source| Error::Duration { field, source }),
        };

        Ok(ActorTypeConfig {
            idle_timeout: read(IDLE_FIELD, &self.idle)?.unwrap_or(DEFAULT_IDLE_TIMEOUT),
            drain_timeout: read(DRAIN_FIELD, &self.drain)?,
            drain_rebalanced,
            reentrancy: self.reentrancy(warnings),
            commit_at_turn_end: false,
            call_timeout: None,
        })
    }

    /// Resolves a per-type block. A bad duration becomes the default, with a warning.
    fn resolve_block(
        &self,
        entities: &[String],
        drain_rebalanced: bool,
        warnings: &mut ConfigWarnings,
    ) -> ActorTypeConfig {
        let mut read = |field, text: &Option<String>| {
            parse_timeout(field, text.as_ref()?, warnings).unwrap_or_else(|error| {
                let types = truncate_name(&entities.join(", "));
                warnings.add(format!(
                    "invalid {field} of {types}, the default holds: {error}"
                ));
                None
            })
        };

        ActorTypeConfig {
            idle_timeout: read(IDLE_FIELD, &self.idle).unwrap_or(DEFAULT_IDLE_TIMEOUT),
            drain_timeout: read(DRAIN_FIELD, &self.drain),
            drain_rebalanced,
            reentrancy: self.reentrancy(warnings),
            commit_at_turn_end: false,
            call_timeout: None,
        }
    }

    fn reentrancy(&self, warnings: &mut ConfigWarnings) -> ReentrancyConfig {
        let Some((enabled, depth)) = self.reentrancy else {
            return ReentrancyConfig::default();
        };

        let max_stack_depth = match depth {
            None => DEFAULT_MAX_STACK_DEPTH,
            Some(depth) => u32::try_from(depth)
                .ok()
                .filter(|depth| *depth > 0)
                .unwrap_or_else(|| {
                    warnings.add(format!(
                        "maxStackDepth cannot be {depth}, the default of 32 holds"
                    ));
                    DEFAULT_MAX_STACK_DEPTH
                }),
        };
        ReentrancyConfig {
            enabled,
            max_stack_depth,
        }
    }
}

/// Parses a timeout. A negative one counts as not given, with a warning.
fn parse_timeout(
    field: &str,
    text: &str,
    warnings: &mut ConfigWarnings,
) -> Result<Option<Duration>, duration::Error> {
    let timeout = parse_go_with_days(text)?.to_duration();
    if timeout.is_none() {
        warnings.add(format!("{field} cannot be {text}, the default holds"));
    }
    Ok(timeout)
}

#[derive(Default)]
struct ConfigWarnings(Vec<String>);

impl ConfigWarnings {
    fn add(&mut self, warning: String) {
        if self.0.len() < MAX_WARNINGS {
            self.0.push(warning);
        }
    }
}

fn truncate_name(text: &str) -> String {
    text.chars().take(names::MAX_NAME).collect()
}

fn digest(types: &BTreeMap<Arc<str>, ActorTypeConfig>) -> u64 {
    let mut hasher = Xxh3::new();
    for (name, config) in types {
        let ActorTypeConfig {
            idle_timeout,
            drain_timeout,
            drain_rebalanced,
            reentrancy,
            commit_at_turn_end,
            call_timeout,
        } = config;

        hasher.update(&(name.len() as u64).to_le_bytes());
        hasher.update(name.as_bytes());
        hasher.update(&idle_timeout.as_nanos().to_le_bytes());
        hasher.update(
            &drain_timeout
                .map_or(u128::MAX, |timeout| timeout.as_nanos())
                .to_le_bytes(),
        );
        // Two flags in one byte: bit 0 for reentrancy, bit 1 for `commit_at_turn_end`.
        let mode = u8::from(reentrancy.enabled) + 2 * u8::from(*commit_at_turn_end);
        hasher.update(&[u8::from(*drain_rebalanced), mode]);
        hasher.update(&reentrancy.max_stack_depth.to_le_bytes());
        if let Some(timeout) = call_timeout {
            hasher.update(&timeout.as_nanos().to_le_bytes());
        }
    }
    hasher.digest()
}

#[cfg(test)]
mod tests;
