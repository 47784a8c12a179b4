//! Parses the `spec` of a Dapr Resiliency resource: timeouts, retries and circuit breakers, and the
//! targets that use them.
//!
//! Numbers may be written as texts and the other way round, as in all such files; a duration
//! without a unit is in milliseconds. Policies for components apply to pub/sub and to bindings.
//! They do not apply to the built-in state store, which retries by itself.

pub mod trip;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use callboard_policy::resiliency::breaker::BreakerSettings;
use callboard_policy::resiliency::retry::{RetryBackoff, RetryMatcher, RetryPolicy};
use callboard_policy::resiliency::spec::{BreakerScope, ResiliencyResource, TargetPolicies};
use callboard_util::parse::duration::parse_go_duration;
use serde::Deserialize;

/// Dapr's default delay for the `constant` policy.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Dapr's default maximum delay for the `exponential` policy.
const DEFAULT_MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

type NamedSpecs<T> = Option<BTreeMap<String, T>>;

/// The `spec` as it is written. [`read`] checks it.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct ResiliencySpec {
    #[serde(default)]
    policies: Option<PolicySpecs>,
    #[serde(default)]
    targets: Option<TargetSpecs>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PolicySpecs {
    timeouts: NamedSpecs<YamlScalar>,
    retries: NamedSpecs<RetrySpec>,
    circuit_breakers: NamedSpecs<BreakerSpec>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct TargetSpecs {
    apps: NamedSpecs<TargetSpec>,
    actors: NamedSpecs<TargetSpec>,
    components: NamedSpecs<ComponentTargetSpec>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ComponentTargetSpec {
    inbound: Option<TargetSpec>,
    outbound: Option<TargetSpec>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RetrySpec {
    policy: Option<String>,
    duration: Option<YamlScalar>,
    max_interval: Option<YamlScalar>,
    max_retries: Option<YamlScalar>,
    matching: Option<MatchingSpec>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct MatchingSpec {
    #[serde(rename = "httpStatusCodes")]
    http: Option<YamlScalar>,
    #[serde(rename = "gRPCStatusCodes")]
    grpc: Option<YamlScalar>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BreakerSpec {
    max_requests: Option<YamlScalar>,
    interval: Option<YamlScalar>,
    timeout: Option<YamlScalar>,
    trip: Option<YamlScalar>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TargetSpec {
    timeout: Option<String>,
    retry: Option<String>,
    circuit_breaker: Option<String>,
    circuit_breaker_scope: Option<String>,
    circuit_breaker_cache_size: Option<YamlScalar>,
}

/// A value that may be written with or without quotes.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
enum YamlScalar {
    Whole(i64),
    Real(f64),
    Truth(bool),
    Text(String),
}

impl Display for YamlScalar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            YamlScalar::Whole(number) => number.fmt(f),
            YamlScalar::Real(number) => number.fmt(f),
            YamlScalar::Truth(truth) => truth.fmt(f),
            YamlScalar::Text(text) => text.fmt(f),
        }
    }
}

/// Parses the texts of the resource `name`. One invalid policy or target refuses the whole
/// resource, and the error names it.
pub(crate) fn read(name: &str, spec: ResiliencySpec) -> Result<ResiliencyResource, String> {
    let policies = spec.policies.unwrap_or_default();
    let targets = spec.targets.unwrap_or_default();

    let mut resource = ResiliencyResource {
        name: name.to_owned(),
        timeouts: parse_each("timeout", policies.timeouts, |text| parse_duration(&text))?,
        retries: parse_each("retry", policies.retries, parse_retry)?,
        breakers: parse_each("circuit breaker", policies.circuit_breakers, parse_breaker)?,
        apps: parse_each("app", targets.apps, |target| target.read())?,
        actors: parse_each("actor type", targets.actors, |target| {
            if target.circuit_breaker.is_some() && target.circuit_breaker_scope.is_none() {
                return Err(
                    "a circuit breaker of actors needs a circuitBreakerScope: type, id or both"
                        .to_owned(),
                );
            }
            target.read()
        })?,
        inbound: parse_each("component", targets.components.clone(), |component| {
            component.inbound.unwrap_or_default().read()
        })?,
        outbound: parse_each("component", targets.components, |component| {
            component.outbound.unwrap_or_default().read()
        })?,
    };

    let all = [
        &mut resource.apps,
        &mut resource.actors,
        &mut resource.inbound,
        &mut resource.outbound,
    ];
    for target in all.into_iter().flat_map(|targets| targets.values_mut()) {
        name.clone_into(&mut target.resource);
    }
    Ok(resource)
}

/// Parses each named spec, and prefixes an error with its `kind` and name.
fn parse_each<S, T>(
    kind: &str,
    specs: NamedSpecs<S>,
    read: fn(S) -> Result<T, String>,
) -> Result<BTreeMap<String, T>, String> {
    let specs = specs.unwrap_or_default().into_iter();
    specs
        .map(|(name, spec)| {
            read(spec)
                .map_err(|error| format!("{kind} {name}: {error}"))
                .map(|read| (name, read))
        })
        .collect()
}

fn parse_retry(spec: RetrySpec) -> Result<RetryPolicy, String> {
    let duration_or = |value: Option<YamlScalar>, default| {
        value.map_or(Ok(default), |text| parse_duration(&text))
    };
    let backoff = match spec.policy.as_deref().unwrap_or("constant") {
        policy if policy.eq_ignore_ascii_case("constant") => {
            RetryBackoff::Constant(duration_or(spec.duration, DEFAULT_RETRY_DELAY)?)
        }
        policy if policy.eq_ignore_ascii_case("exponential") => RetryBackoff::Exponential {
            max_delay: duration_or(spec.max_interval, DEFAULT_MAX_RETRY_DELAY)?,
        },
        policy => {
            return Err(format!(
                "policy {policy:?} is neither constant nor exponential"
            ));
        }
    };

    // Any negative number means no limit.
    let max_retries = spec
        .max_retries
        .map_or(Ok(-1), |text| parse_integer(&text))?;
    let text = |list: Option<YamlScalar>| list.map(|list| list.to_string()).unwrap_or_default();
    let matching = spec.matching.unwrap_or_default();
    let matching = RetryMatcher::parse(&text(matching.http), &text(matching.grpc))
        .map_err(|error| error.to_string())?;

    Ok(RetryPolicy {
        backoff,
        max_retries: (max_retries >= 0).then(|| u32::try_from(max_retries).unwrap_or(u32::MAX)),
        matching,
    })
}

fn parse_breaker(spec: BreakerSpec) -> Result<BreakerSettings, String> {
    let defaults = BreakerSettings::default();
    let duration_or_zero =
        |value: Option<YamlScalar>| value.map_or(Ok(Duration::ZERO), |text| parse_duration(&text));
    let max_requests = spec
        .max_requests
        .map_or(Ok(0), |text| parse_integer(&text))?;

    Ok(BreakerSettings {
        trial_calls: u32::try_from(max_requests)
            .map_err(|_| format!("maxRequests {max_requests} is not a count"))?
            .max(defaults.trial_calls),
        reset_interval: duration_or_zero(spec.interval)?,
        open_duration: Some(duration_or_zero(spec.timeout)?)
            .filter(|timeout| !timeout.is_zero())
            .unwrap_or(defaults.open_duration),
        trip: spec.trip.map_or(Ok(defaults.trip), |text| {
            trip::compile(&text.to_string()).map_err(|error| error.to_string())
        })?,
    })
}

impl TargetSpec {
    fn read(self) -> Result<TargetPolicies, String> {
        let non_empty = |name: Option<String>| name.filter(|name| !name.is_empty());
        let scope = match self.circuit_breaker_scope.as_deref() {
            None | Some("" | "type") => BreakerScope::Type,
            Some("id" | "both") => BreakerScope::Id,
            Some(other) => return Err(format!("unknown circuit breaker scope {other:?}")),
        };
        let breakers = self
            .circuit_breaker_cache_size
            .map_or(Ok(0), |text| parse_integer(&text))?;
        let breakers = usize::try_from(breakers)
            .map_err(|_| format!("circuitBreakerCacheSize {breakers} is negative"))?;

        Ok(TargetPolicies {
            resource: String::new(),
            timeout: non_empty(self.timeout),
            retry: non_empty(self.retry),
            breaker: non_empty(self.circuit_breaker),
            scope,
            max_breakers: Some(breakers).filter(|breakers| *breakers > 0),
        })
    }
}

fn parse_integer(text: &YamlScalar) -> Result<i64, String> {
    text.to_string()
        .trim()
        .parse()
        .map_err(|_| format!("{:?} is not a whole number", text.to_string()))
}

/// Parses a duration such as `1m30s`, or a number of milliseconds.
fn parse_duration(text: &YamlScalar) -> Result<Duration, String> {
    let text = text.to_string();
    match text.trim().parse() {
        Ok(millis) => Ok(Duration::from_millis(millis)),
        Err(_) => parse_go_duration(text.trim()).map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests;
