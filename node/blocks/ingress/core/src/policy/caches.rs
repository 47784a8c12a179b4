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
const USUAL_TIME: Duration = Duration::from_secs(300);
/// A century. Every format of times can express the end of such an entry.
const LONGEST_TIME: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The budget of a proxy that `cacheMegabytes` does not name.
const USUAL_MEGABYTES: u32 = 64;
/// How long a look-up waits without `CacheLookupTimeoutInSeconds`. Meanwhile another node can take
/// over the cache.
const USUAL_LOOKUP_SECONDS: u16 = 10;
/// Begins the scope of a `Prefix`, so that a variable in it cannot name another kind of scope.
const PREFIX_MARK: char = '=';

/// A text, or a variable that has it.
#[derive(Debug, Clone)]
pub struct GivenText {
    text: String,
    reference: Option<VariableId>,
}

impl GivenText {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let reference = element.attribute("ref").filter(|name| !name.is_empty());
        Self {
            text: element.trimmed().to_owned(),
            reference: reference.map(|name| compiler.variable(name)),
        }
    }

    pub fn of_child(
        element: &XmlElement,
        name: &str,
        compiler: &mut BundleCompiler<'_>,
    ) -> Option<Self> {
        element
            .child(name)
            .map(|child| Self::parse(child, compiler))
    }

    /// Editors write elements that have neither a text nor a variable.
    fn of_filled_child(
        element: &XmlElement,
        name: &str,
        compiler: &mut BundleCompiler<'_>,
    ) -> Option<Self> {
        Self::of_child(element, name, compiler)
            .filter(|given| !given.text.is_empty() || given.reference.is_some())
    }

    /// The value of the variable, or the text if the variable is unset.
    pub fn read(&self, state: &FlowState) -> String {
        let referred = self.reference.and_then(|variable| state.text(variable));
        referred.unwrap_or_else(|| self.text.clone())
    }

    /// As [`GivenText::read`].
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

#[derive(Debug, Clone)]
pub struct CacheKey {
    store: String,
    scope: CacheScope,
    /// The names of `CacheContext`. With them, a policy uses the entries of another proxy or
    /// endpoint.
    context: Box<[Option<GivenText>; 3]>,
    fragments: Vec<GivenText>,
}

/// Which steps share an entry. All revisions of a proxy do, so a deployment ends no login.
#[derive(Debug, Clone)]
enum CacheScope {
    Prefix(GivenText),
    Global,
    Application,
    Proxy,
    Target,
    /// `Proxy` or `Target`, by the endpoint in which the step runs.
    Exclusive,
}

#[derive(Debug, Clone)]
pub enum CacheExpiry {
    After(GivenText),
    TimeOfDay(GivenText),
    Date(GivenText),
}

#[derive(Debug, Clone)]
enum CacheUse {
    Look {
        target: VariableId,
        has_hit: VariableId,
        found_key: VariableId,
        timeout: Duration,
    },
    Fill {
        source: VariableId,
        expiry: Option<CacheExpiry>,
        usual_time: Duration,
        proxy: String,
        budget: u64,
    },
    Remove {
        is_prefix: bool,
    },
}

#[derive(Debug, Clone)]
pub struct CachePolicy {
    key: CacheKey,
    action: CacheUse,
}

impl CachePolicy {
    /// `None`: the element is none of the three policies.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        let key = CacheKey::parse(element, compiler);
        let action = match &*element.name {
            "LookupCache" => {
                let target = element
                    .text_of("AssignTo")
                    .unwrap_or("lookupcache.value")
                    .to_owned();
                for (name, value) in [("assignto", &target), ("cachename", &key.store)] {
                    compiler.own_variable("lookupcache", name);
                    compiler
                        .names
                        .set_constant(&format!("lookupcache.{}.{name}", compiler.step), value);
                }
                let seconds = element
                    .text_of("CacheLookupTimeoutInSeconds")
                    .and_then(|text| text.parse().ok());
                CacheUse::Look {
                    target: compiler.output(&target),
                    has_hit: compiler.own_variable("lookupcache", "cachehit"),
                    found_key: compiler.own_variable("lookupcache", "cachekey"),
                    timeout: Duration::from_secs(
                        seconds.unwrap_or(USUAL_LOOKUP_SECONDS).max(1).into(),
                    ),
                }
            }
            "PopulateCache" => {
                let proxy = compiler.owner.trim_end_matches('/').to_owned();
                let megabytes = compiler
                    .environment
                    .cache_megabytes
                    .get(&proxy)
                    .copied()
                    .unwrap_or(USUAL_MEGABYTES);
                CacheUse::Fill {
                    source: compiler.message(element.text_of("Source").unwrap_or("message")),
                    expiry: element
                        .child("ExpirySettings")
                        .and_then(|settings| CacheExpiry::parse(settings, compiler)),
                    usual_time: usual_time(element, compiler),
                    proxy,
                    budget: u64::from(megabytes) << 20,
                }
            }
            "InvalidateCache" => CacheUse::Remove {
                is_prefix: element.flag_of("PurgeChildEntries", false),
            },
            _ => return None,
        };
        Some(Self { key, action })
    }

    pub async fn run(
        &self,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        self.act(state, outside)
            .await
            .map_err(|error| self.fault(error))
    }

    async fn act(&self, state: &mut FlowState, outside: &impl Outside) -> Result<(), CacheError> {
        let key = self.key.read(state);
        match &self.action {
            CacheUse::Look {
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
                state.set(*found_key, CacheKey::shown(&key));
                match found {
                    Some(FlowValue::Message(message)) => state.set_message(*target, *message),
                    Some(value) => state.set(*target, value),
                    None => {}
                }
                Ok(())
            }
            CacheUse::Fill {
                source,
                expiry,
                usual_time,
                proxy,
                budget,
            } => {
                let value = match state.held(*source) {
                    HeldKind::Message => state
                        .message(*source)
                        .cloned()
                        .map(|found| FlowValue::Message(Box::new(found))),
                    HeldKind::Scalar | HeldKind::Nothing => state.read(*source),
                };
                let time = expiry
                    .as_ref()
                    .and_then(|expiry| expiry.read(state))
                    .unwrap_or(*usual_time);
                let Some(value) = value else { return Ok(()) };
                let row = CacheRow {
                    proxy: proxy.clone(),
                    value: EncodedCacheValue::encode(value)?,
                };
                let time_to_live = time.min(LONGEST_TIME);
                outside
                    .populate(CacheWrite {
                        id: key.cache_id(),
                        row,
                        time_to_live,
                        budget: *budget,
                    })
                    .await
            }
            CacheUse::Remove { is_prefix: true } => {
                // Only the bundle can name a whole scope. A client that leaves a fragment empty
                // cannot.
                let is_whole = matches!(self.key.scope, CacheScope::Prefix(_))
                    || self.key.fragments.is_empty();
                let parent = if is_whole {
                    key.cache_id().scope()
                } else {
                    key.cache_id()
                };
                outside.invalidate(CacheRemoval::WithChildren(parent)).await
            }
            CacheUse::Remove { is_prefix: false } => {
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
            ..FlowFault::of_step(kind, code, error.to_string())
        };
        match self.action {
            // The next steps would take a failed look-up for a miss, and accept an id that is used.
            CacheUse::Look { .. } => FlowFault {
                is_ambiguous: true,
                ..fault("lookupcache")
            },
            CacheUse::Fill { .. } => fault("populatecache"),
            CacheUse::Remove { .. } => fault("invalidatecache"),
        }
    }
}

/// How long the cache of this policy keeps an entry without `ExpirySettings`.
pub fn usual_time(element: &XmlElement, compiler: &BundleCompiler<'_>) -> Duration {
    let cache = element.text_of("CacheResource").unwrap_or_default();
    compiler
        .environment
        .caches
        .get(cache)
        .map_or(USUAL_TIME, |time| Duration::from_secs(*time))
}

impl CacheKey {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let empty = XmlElement::default();
        let key = element.child("CacheKey").unwrap_or(&empty);
        let context = element.child("CacheContext").unwrap_or(&empty);
        let context = ["APIProxyName", "ProxyName", "TargetName"]
            .map(|name| GivenText::of_filled_child(context, name, compiler));
        let scope = match (
            GivenText::of_filled_child(key, "Prefix", compiler),
            element.text_of("Scope"),
        ) {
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
            .all("KeyFragment")
            .map(|fragment| GivenText::parse(fragment, compiler))
            .collect();
        let store = element
            .text_of("CacheResource")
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
    pub fn is_of_endpoint(&self) -> bool {
        matches!(
            self.scope,
            CacheScope::Proxy | CacheScope::Target | CacheScope::Exclusive
        )
    }

    /// The key as variables show it.
    pub fn shown(key: &ScopedKey) -> String {
        key.scope.strip_prefix(PREFIX_MARK).map_or_else(
            || key.key.clone(),
            |prefix| format!("{prefix}__{}", key.key),
        )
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

    /// The text is part of the disk format.
    fn read_scope(&self, state: &FlowState) -> String {
        let facts = &state.facts;
        let [proxy, endpoint, target] = self
            .context
            .each_ref()
            .map(|name| Some(name.as_ref()?.read(state)).filter(|name| !name.is_empty()));
        let proxy = proxy.as_ref().unwrap_or(&facts.proxy.proxy);
        let own_target = || Some(facts.target.as_ref()?.name.clone());
        let endpoint = match &self.scope {
            CacheScope::Prefix(prefix) => return format!("{PREFIX_MARK}{}", prefix.read(state)),
            CacheScope::Global => return String::new(),
            CacheScope::Application => return format!("/{proxy}"),
            CacheScope::Proxy => endpoint,
            CacheScope::Target => target.or_else(own_target),
            CacheScope::Exclusive if facts.is_at_target => target.or(endpoint).or_else(own_target),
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
        let mut given = |name: &str| GivenText::of_filled_child(settings, name, compiler);
        let after = given("TimeoutInSeconds")
            .or_else(|| given("TimeoutInSec"))
            .map(Self::After);
        after
            .or_else(|| given("ExpiryDate").map(Self::Date))
            .or_else(|| given("TimeOfDay").map(Self::TimeOfDay))
    }

    /// `None`: the text is no time, or one that has passed.
    pub fn read(&self, state: &FlowState) -> Option<Duration> {
        let now = DateTime::<Utc>::from_timestamp_millis(state.clock.now()).unwrap_or_default();
        let until = |time: DateTime<Utc>| (time - now).to_std().ok();
        match self {
            Self::After(text) => {
                // Scripts compute times with fractions.
                let seconds = text
                    .read(state)
                    .trim()
                    .parse()
                    .ok()
                    .filter(|seconds: &f64| *seconds >= 0.0)?;
                Some(
                    Duration::try_from_secs_f64(seconds)
                        .map_or(LONGEST_TIME, |time| time.min(LONGEST_TIME)),
                )
            }
            Self::TimeOfDay(text) => {
                let time = NaiveTime::parse_from_str(text.read(state).trim(), "%H:%M:%S").ok();
                let today = time.map(|time| now.date_naive().and_time(time).and_utc());
                today.and_then(|today| {
                    until(today).or_else(|| until(today + chrono::Duration::days(1)))
                })
            }
            Self::Date(text) => {
                let date = NaiveDate::parse_from_str(text.read(state).trim(), "%m-%d-%Y").ok();
                date.and_then(|date| until(date.and_time(NaiveTime::MIN).and_utc()))
            }
        }
    }
}
