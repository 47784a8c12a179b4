//! `LookupCache`, `PopulateCache` and `InvalidateCache`, on the [cache that all nodes
//! share](crate::cache).

use std::time::Duration;

use chrono::{DateTime, NaiveDate, NaiveTime, Utc};
use http::StatusCode;

use crate::bundle::XmlElement;
use crate::cache::{CacheError, CacheRemoval, CacheRow, CacheWrite, EncodedCacheValue};
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::{Outside, ScopedKey};
use crate::template::UnresolvedVariable;
use crate::variable::state::HeldKind;
use crate::variable::{FlowState, FlowValue, VariableId};

/// How long entries live without `ExpirySettings`.
const DEFAULT_TTL: Duration = Duration::from_secs(300);
/// The maximum time to live: a century. Every time format can express the resulting expiry.
const MAX_TTL: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The budget of a proxy that `cacheMegabytes` does not name.
const DEFAULT_MEGABYTES: u32 = 64;
/// How long a look-up waits without `CacheLookupTimeoutInSeconds`. This is long enough for a
/// fail-over of the cache's owner.
const DEFAULT_LOOKUP_SECONDS: u16 = 10;
/// Begins the scope of a `Prefix`, so that a variable in it cannot name a different kind of scope.
const PREFIX_MARK: char = '=';

/// A policy setting: a literal text, a reference to a variable (`ref`), or both.
#[derive(Debug, Clone)]
pub struct TextOrRef {
    text: String,
    reference: Option<VariableId>,
}

impl TextOrRef {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let reference = element.attribute("ref").filter(|name| !name.is_empty());
        Self {
            text: element.trimmed_text().to_owned(),
            reference: reference.map(|name| compiler.variable(name)),
        }
    }

    pub fn from_child(
        element: &XmlElement,
        name: &str,
        compiler: &mut BundleCompiler<'_>,
    ) -> Option<Self> {
        element
            .child(name)
            .map(|child| Self::parse(child, compiler))
    }

    /// Parses a child, unless it has neither a text nor a variable. Editors generate such empty
    /// elements.
    fn from_nonempty_child(
        element: &XmlElement,
        name: &str,
        compiler: &mut BundleCompiler<'_>,
    ) -> Option<Self> {
        Self::from_child(element, name, compiler)
            .filter(|setting| !setting.text.is_empty() || setting.reference.is_some())
    }

    /// The value of the variable, or the text if the variable is unset.
    pub fn read(&self, state: &FlowState) -> String {
        let referred = self.reference.and_then(|variable| state.text(variable));
        referred.unwrap_or_else(|| self.text.clone())
    }

    /// Returns the value of the variable, or the text if the variable is unset.
    ///
    /// # Errors
    ///
    /// The variable is unset, and there is no text in its place.
    pub fn resolve(&self, state: &FlowState) -> Result<String, UnresolvedVariable> {
        let Some(variable) = self.reference else {
            return Ok(self.text.clone());
        };
        let value = state
            .text(variable)
            .or_else(|| Some(self.text.clone()).filter(|text| !text.is_empty()));
        value.ok_or_else(|| UnresolvedVariable(state.names().name(variable).to_owned()))
    }
}

/// The settings from which a policy computes its cache key.
#[derive(Debug, Clone)]
pub struct CacheKey {
    store: String,
    scope: CacheScope,
    /// The names of `CacheContext`. With them, a policy uses the entries of another proxy or
    /// endpoint.
    context: Box<[Option<TextOrRef>; 3]>,
    fragments: Vec<TextOrRef>,
}

/// Which steps share an entry. All revisions of a proxy do, so that a deployment does not end the
/// sessions kept in the cache.
#[derive(Debug, Clone)]
enum CacheScope {
    Prefix(TextOrRef),
    Global,
    Application,
    Proxy,
    Target,
    /// `Proxy` or `Target`, by the endpoint in which the step runs.
    Exclusive,
}

/// The `ExpirySettings` of a policy.
#[derive(Debug, Clone)]
pub enum CacheExpiry {
    After(TextOrRef),
    TimeOfDay(TextOrRef),
    Date(TextOrRef),
}

#[derive(Debug, Clone)]
enum CacheOperation {
    Lookup {
        target: VariableId,
        has_hit: VariableId,
        found_key: VariableId,
        timeout: Duration,
    },
    Populate {
        source: VariableId,
        expiry: Option<CacheExpiry>,
        default_ttl: Duration,
        proxy: String,
        budget: u64,
    },
    Invalidate {
        purges_children: bool,
    },
}

#[derive(Debug, Clone)]
pub struct CachePolicy {
    key: CacheKey,
    operation: CacheOperation,
}

impl CachePolicy {
    /// Compiles the policy. Returns `None` if the element is none of the three cache policies.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let key = CacheKey::parse(element, compiler);
        let operation = match &*element.name {
            "LookupCache" => {
                let target = element
                    .child_text("AssignTo")
                    .unwrap_or("lookupcache.value")
                    .to_owned();
                for (name, value) in [("assignto", &target), ("cachename", &key.store)] {
                    compiler.policy_variable("lookupcache", name);
                    compiler.names.set_constant(
                        &format!("lookupcache.{}.{name}", compiler.policy_name),
                        value,
                    );
                }

                let seconds = element
                    .child_text("CacheLookupTimeoutInSeconds")
                    .and_then(|text| text.parse().ok());
                CacheOperation::Lookup {
                    target: compiler.output(&target),
                    has_hit: compiler.policy_variable("lookupcache", "cachehit"),
                    found_key: compiler.policy_variable("lookupcache", "cachekey"),
                    timeout: Duration::from_secs(
                        seconds.unwrap_or(DEFAULT_LOOKUP_SECONDS).max(1).into(),
                    ),
                }
            }
            "PopulateCache" => {
                let proxy = compiler.proxy_prefix.trim_end_matches('/').to_owned();
                let megabytes = compiler
                    .environment
                    .cache_megabytes
                    .get(&proxy)
                    .copied()
                    .unwrap_or(DEFAULT_MEGABYTES);
                CacheOperation::Populate {
                    source: compiler.message(element.child_text("Source").unwrap_or("message")),
                    expiry: element
                        .child("ExpirySettings")
                        .and_then(|settings| CacheExpiry::parse(settings, compiler)),
                    default_ttl: default_ttl(element, compiler),
                    proxy,
                    budget: u64::from(megabytes) << 20,
                }
            }
            "InvalidateCache" => CacheOperation::Invalidate {
                purges_children: element.child_flag("PurgeChildEntries", false),
            },
            _ => return None,
        };

        Some(Self { key, operation })
    }

    pub async fn run(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        self.run_operation(state, outside)
            .await
            .map_err(|error| self.fault(error))
    }

    async fn run_operation(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), CacheError> {
        let key = self.key.read(state);
        match &self.operation {
            CacheOperation::Lookup {
                target,
                has_hit,
                found_key,
                timeout,
            } => {
                let found = outside.look_up(&key.cache_id(), *timeout).await?;
                let found = found
                    .map(|value| value.decode().ok_or(CacheError::Unavailable))
                    .transpose()?;

                state.set(*has_hit, found.is_some());
                state.set(*found_key, CacheKey::display_key(&key));
                match found {
                    Some(FlowValue::Message(message)) => state.set_message(*target, *message),
                    Some(value) => state.set(*target, value),
                    None => {}
                }
                Ok(())
            }
            CacheOperation::Populate {
                source,
                expiry,
                default_ttl,
                proxy,
                budget,
            } => {
                let value = match state.held_kind(*source) {
                    HeldKind::Message => state
                        .message(*source)
                        .cloned()
                        .map(|found| FlowValue::Message(Box::new(found))),
                    HeldKind::Scalar | HeldKind::Nothing => state.read(*source),
                };
                let time = expiry
                    .as_ref()
                    .and_then(|expiry| expiry.read(state))
                    .unwrap_or(*default_ttl);
                let Some(value) = value else { return Ok(()) };

                let row = CacheRow {
                    proxy: proxy.clone(),
                    value: EncodedCacheValue::encode(value)?,
                };
                let time_to_live = time.min(MAX_TTL);
                outside
                    .populate(CacheWrite {
                        id: key.cache_id(),
                        row,
                        time_to_live,
                        budget: *budget,
                    })
                    .await
            }
            CacheOperation::Invalidate {
                purges_children: true,
            } => {
                // Only the bundle can name a whole scope. A client that leaves a fragment empty
                // cannot.
                let is_whole_scope = matches!(self.key.scope, CacheScope::Prefix(_))
                    || self.key.fragments.is_empty();
                let parent = if is_whole_scope {
                    key.cache_id().scope()
                } else {
                    key.cache_id()
                };
                outside.invalidate(CacheRemoval::WithChildren(parent)).await
            }
            CacheOperation::Invalidate {
                purges_children: false,
            } => {
                outside
                    .invalidate(CacheRemoval::Entry(key.cache_id()))
                    .await
            }
        }
    }

    fn fault(&self, error: CacheError) -> FlowFault {
        let (status, code) = match error {
            CacheError::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "CacheUnavailable"),
            CacheError::Full => (StatusCode::SERVICE_UNAVAILABLE, "CacheFull"),
            CacheError::TooLarge => (StatusCode::INTERNAL_SERVER_ERROR, "EntryCannotBeCached"),
        };

        let fault = |kind| FlowFault {
            status,
            ..FlowFault::for_step(kind, code, error.to_string())
        };
        match self.operation {
            // `continueOnError` must not skip this fault. The next steps would treat the failed
            // look-up as a miss, and might accept a replayed id.
            CacheOperation::Lookup { .. } => FlowFault {
                is_ambiguous: true,
                ..fault("lookupcache")
            },
            CacheOperation::Populate { .. } => fault("populatecache"),
            CacheOperation::Invalidate { .. } => fault("invalidatecache"),
        }
    }
}

/// How long the cache of this policy keeps an entry without `ExpirySettings`.
pub fn default_ttl(element: &XmlElement, compiler: &BundleCompiler<'_>) -> Duration {
    let cache = element.child_text("CacheResource").unwrap_or_default();
    compiler
        .environment
        .caches
        .get(cache)
        .map_or(DEFAULT_TTL, |time| Duration::from_secs(*time))
}

impl CacheKey {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let empty = XmlElement::default();
        let key = element.child("CacheKey").unwrap_or(&empty);
        let context = element.child("CacheContext").unwrap_or(&empty);
        let context = ["APIProxyName", "ProxyName", "TargetName"]
            .map(|name| TextOrRef::from_nonempty_child(context, name, compiler));

        let prefix = TextOrRef::from_nonempty_child(key, "Prefix", compiler);
        let scope = match (prefix, element.child_text("Scope")) {
            (Some(prefix), _) => CacheScope::Prefix(prefix),
            (None, Some("Global")) => CacheScope::Global,
            (None, Some("Application")) => CacheScope::Application,
            (None, Some("Proxy")) => CacheScope::Proxy,
            (None, Some("Target")) => CacheScope::Target,
            (None, Some("Exclusive") | None) => CacheScope::Exclusive,
            (None, Some(other)) => {
                compiler.problems.warn(format!(
                    "line {}: the unknown scope {other} counts as Exclusive",
                    element.line
                ));
                CacheScope::Exclusive
            }
        };

        let fragments = key
            .children_named("KeyFragment")
            .map(|fragment| TextOrRef::parse(fragment, compiler))
            .collect();
        let store = element
            .child_text("CacheResource")
            .unwrap_or_default()
            .to_owned();
        Self {
            store,
            scope,
            context: Box::new(context),
            fragments,
        }
    }

    /// Whether its entries belong to one endpoint.
    pub fn is_endpoint_scoped(&self) -> bool {
        matches!(
            self.scope,
            CacheScope::Proxy | CacheScope::Target | CacheScope::Exclusive
        )
    }

    /// Formats a key as flow variables show it.
    pub fn display_key(key: &ScopedKey) -> String {
        match key.scope.strip_prefix(PREFIX_MARK) {
            Some(prefix) => format!("{prefix}__{}", key.key),
            None => key.key.clone(),
        }
    }

    pub fn read(&self, state: &FlowState) -> ScopedKey {
        let fragments: Vec<String> = self
            .fragments
            .iter()
            .map(|fragment| fragment.read(state))
            .collect();
        ScopedKey {
            store: self.store.clone(),
            scope: self.read_scope(state),
            key: fragments.join("__"),
        }
    }

    /// Computes the scope of the key. The text is part of the disk format.
    fn read_scope(&self, state: &FlowState) -> String {
        let facts = &state.facts;
        let [proxy, endpoint, target] = self
            .context
            .each_ref()
            .map(|name| Some(name.as_ref()?.read(state)).filter(|name| !name.is_empty()));
        let proxy = proxy.as_ref().unwrap_or(&facts.proxy.proxy);
        let current_target = || Some(facts.target.as_ref()?.name.clone());

        let endpoint = match &self.scope {
            CacheScope::Prefix(prefix) => return format!("{PREFIX_MARK}{}", prefix.read(state)),
            CacheScope::Global => return String::new(),
            CacheScope::Application => return format!("/{proxy}"),
            CacheScope::Proxy => endpoint,
            CacheScope::Target => target.or_else(current_target),
            CacheScope::Exclusive if facts.is_at_target => {
                target.or(endpoint).or_else(current_target)
            }
            CacheScope::Exclusive => endpoint.or(target),
        };

        format!(
            "/{proxy}/{}",
            endpoint.as_ref().unwrap_or(&facts.proxy.endpoint)
        )
    }
}

impl CacheExpiry {
    pub fn parse(settings: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let mut setting = |name: &str| TextOrRef::from_nonempty_child(settings, name, compiler);
        let after = setting("TimeoutInSeconds")
            .or_else(|| setting("TimeoutInSec"))
            .map(Self::After);
        after
            .or_else(|| setting("ExpiryDate").map(Self::Date))
            .or_else(|| setting("TimeOfDay").map(Self::TimeOfDay))
    }

    /// Returns the time to live, or `None` if the text is not a time, or is one that has passed.
    pub fn read(&self, state: &FlowState) -> Option<Duration> {
        let now = DateTime::<Utc>::from_timestamp_millis(state.clock.now()).unwrap_or_default();
        let until = |time: DateTime<Utc>| (time - now).to_std().ok();

        match self {
            Self::After(text) => {
                // Scripts compute times with fractions, so this is parsed as a float.
                let seconds = text
                    .read(state)
                    .trim()
                    .parse()
                    .ok()
                    .filter(|seconds: &f64| *seconds >= 0.0)?;
                Some(Duration::try_from_secs_f64(seconds).map_or(MAX_TTL, |time| time.min(MAX_TTL)))
            }
            Self::TimeOfDay(text) => {
                let time = NaiveTime::parse_from_str(text.read(state).trim(), "%H:%M:%S").ok()?;
                let today = now.date_naive().and_time(time).and_utc();
                until(today).or_else(|| until(today + chrono::Duration::days(1)))
            }
            Self::Date(text) => {
                let date = NaiveDate::parse_from_str(text.read(state).trim(), "%m-%d-%Y").ok()?;
                until(date.and_time(NaiveTime::MIN).and_utc())
            }
        }
    }
}
