//! Resiliency: what happens when calls fail. Invocations, calls of actors and the ingress share
//! these mechanisms.
//!
//! ```text
//!   spec      what one resource defines
//!   retry     which failed calls are tried again, and after which delays
//!   breaker   whether a call may go out while others fail
//!   ejection  which of several servers get no calls for a time
//! ```
//!
//! This file decides which policies apply to which target: an app, an actor type or a component.
//! All Resiliency resources share one set of policy names, and the last definition of a name
//! counts. A target that a resource names has the policies named there, and no others. Every other
//! target has the default policies, the more specific name first: `DefaultAppRetryPolicy`, then
//! `DefaultRetryPolicy`. The format and these names are those of Dapr's reference, "Resiliency
//! spec".

pub mod breaker;
pub mod ejection;
pub mod retry;
pub mod spec;

use std::collections::BTreeMap;
use std::time::Duration;

use breaker::BreakerSettings;
use retry::RetryPolicy;
use spec::{BreakerScope, ResiliencyResource, TargetPolicies};

/// The default limit on the circuit breakers of an app, which has one for each method.
const DEFAULT_APP_BREAKERS: usize = 100;
/// The default limit on the circuit breakers of an actor type, which has one for each actor.
const DEFAULT_ACTOR_BREAKERS: usize = 5_000;

/// The name of the policy for looking up an app that has no node. A resource may replace it, but
/// not with fewer retries.
const LOOKUP_RETRY_POLICY: &str = "DaprBuiltInServiceRetries";
/// Other built-in policies of Dapr's runtime. They have no effect here, because no retry is needed
/// or the reminder has its own.
const IGNORED_BUILT_INS: [&str; 3] = [
    "DaprBuiltInActorRetries",
    "DaprBuiltInActorReminderRetries",
    "DaprBuiltInInitializationRetries",
];
/// The fewest retries of a lookup that a resource can set.
const MIN_LOOKUP_RETRIES: u32 = 3;

/// How a node repeats the lookup of an app that it does not find, unless a resource says otherwise.
pub static DEFAULT_LOOKUP_RETRY: RetryPolicy =
    RetryPolicy::constant(MIN_LOOKUP_RETRIES, Duration::from_secs(1));

/// The policies of one target, or of all that no resource names.
#[derive(Debug, Clone, PartialEq)]
pub struct ResiliencyRule {
    /// The label that operators see: `app_<id>`, `actor_<type>` or `component_<name>`. For targets
    /// that no resource names: `app`, `actor`, `pubsub` or `binding`.
    pub target: String,
    /// The name of the resource that defines them. Default policies of several resources have the
    /// last one's.
    pub resource: String,
    /// Whether a resource names the target. If so, the built-in retry of the app's lookup is not
    /// used.
    pub is_named: bool,
    /// The time limit of each attempt. `None`: there is none.
    pub timeout: Option<Duration>,
    /// The retry policy. If `None`, a failed call is not retried.
    pub retry: Option<RetryPolicy>,
    /// The circuit breaker's settings. If `None`, calls are never refused.
    pub breaker: Option<BreakerSettings>,
    /// Which actors share a breaker. Other targets ignore this.
    pub scope: BreakerScope,
    /// The maximum number of breakers kept at a time.
    pub max_breakers: usize,
}

/// The rules of one kind of target.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TargetRules<T = ResiliencyRule> {
    /// The rules of named targets, by app id or actor type.
    pub named: BTreeMap<String, T>,
    /// The rule for all other targets, or `None` if there is no default policy.
    pub others: Option<T>,
}

impl<T> TargetRules<T> {
    /// The rule of an app id or an actor type: its own, or the default one.
    pub fn get(&self, target: &str) -> Option<&T> {
        self.named.get(target).or(self.others.as_ref())
    }

    /// The named rules by name, then the default one.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.named.values().chain(&self.others)
    }

    /// Converts each rule, keeping the targets.
    pub fn map<U>(self, mut convert: impl FnMut(T) -> U) -> TargetRules<U> {
        TargetRules {
            named: self
                .named
                .into_iter()
                .map(|(name, rule)| (name, convert(rule)))
                .collect(),
            others: self.others.map(convert),
        }
    }
}

/// The rules of components, in one direction.
#[derive(Debug, Clone, PartialEq)]
pub struct ComponentRules<T = ResiliencyRule> {
    named: BTreeMap<String, T>,
    /// The default for pub/sub.
    pubsubs: Option<T>,
    /// The default for bindings.
    bindings: Option<T>,
}

impl<T> ComponentRules<T> {
    /// The rule of a pub/sub component: its own, or the default one.
    pub fn for_pubsub(&self, name: &str) -> Option<&T> {
        self.named.get(name).or(self.pubsubs.as_ref())
    }

    /// The rule of a binding: its own, or the default one.
    pub fn for_binding(&self, name: &str) -> Option<&T> {
        self.named.get(name).or(self.bindings.as_ref())
    }

    /// The named rules by name, then the default ones.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.named
            .values()
            .chain(&self.pubsubs)
            .chain(&self.bindings)
    }

    /// Converts each rule, keeping the components.
    pub fn map<U>(self, convert: impl Fn(T) -> U) -> ComponentRules<U> {
        ComponentRules {
            named: self
                .named
                .into_iter()
                .map(|(name, rule)| (name, convert(rule)))
                .collect(),
            pubsubs: self.pubsubs.map(&convert),
            bindings: self.bindings.map(convert),
        }
    }
}

/// The policies of all resources together.
#[derive(Debug, Clone, PartialEq)]
pub struct ResiliencyPolicies {
    /// The rules for invocations and proxied gRPC calls.
    pub apps: TargetRules,
    /// The rules for calls of actor methods.
    pub actors: TargetRules,
    /// The rules for deliveries of events to the app.
    pub inbound: ComponentRules,
    /// The rules for publishes, and for calls of bindings.
    pub outbound: ComponentRules,
    /// How the node repeats the lookup of an app that it does not find.
    pub lookup_retry: RetryPolicy,
    /// Names of policies that a target uses but no resource defines.
    pub missing: Vec<String>,
    /// Built-in policies of Dapr's runtime that a resource defines again although they have no
    /// effect here.
    pub without_effect: Vec<&'static str>,
}

impl ResiliencyPolicies {
    /// Merges the resources in order. A later definition of a name replaces an earlier one.
    pub fn from_resources<'a>(resources: impl IntoIterator<Item = &'a ResiliencyResource>) -> Self {
        let mut merged = ResiliencyResource::default();
        for resource in resources {
            let ResiliencyResource {
                name,
                timeouts,
                retries,
                breakers,
                apps,
                actors,
                inbound,
                outbound,
            } = resource.clone();
            merged.name = name;
            merged.timeouts.extend(timeouts);
            merged.retries.extend(retries);
            merged.breakers.extend(breakers);
            merged.apps.extend(apps);
            merged.actors.extend(actors);
            merged.inbound.extend(inbound);
            merged.outbound.extend(outbound);
        }

        let mut missing = Vec::new();
        let apps = merged.rules(
            "App",
            "app",
            &merged.apps,
            DEFAULT_APP_BREAKERS,
            &mut missing,
        );
        let actors = merged.rules(
            "Actor",
            "actor",
            &merged.actors,
            DEFAULT_ACTOR_BREAKERS,
            &mut missing,
        );
        let inbound = merged.component_rules("Inbound", &merged.inbound, &mut missing);
        let outbound = merged.component_rules("Outbound", &merged.outbound, &mut missing);

        let mut lookup_retry = merged
            .retries
            .get(LOOKUP_RETRY_POLICY)
            .unwrap_or(&DEFAULT_LOOKUP_RETRY)
            .clone();
        lookup_retry.max_retries = lookup_retry
            .max_retries
            .map(|max| max.max(MIN_LOOKUP_RETRIES));

        let without_effect = IGNORED_BUILT_INS
            .into_iter()
            .filter(|name| merged.retries.contains_key(*name))
            .collect();
        Self {
            apps,
            actors,
            inbound,
            outbound,
            lookup_retry,
            missing,
            without_effect,
        }
    }
}

impl ResiliencyResource {
    /// Builds the rules of apps or actors. `level` is their part in the name of a default policy,
    /// such as `App` in `DefaultAppRetryPolicy`, and `kind` is the prefix of their labels.
    fn rules(
        &self,
        level: &str,
        kind: &str,
        targets: &BTreeMap<String, TargetPolicies>,
        max_breakers: usize,
        missing: &mut Vec<String>,
    ) -> TargetRules {
        let named = self.named_rules(kind, targets, max_breakers, missing);
        TargetRules {
            named,
            others: self.default_rule(&[level], kind, max_breakers),
        }
    }

    /// Builds the rules of components for one direction. A component has one breaker in each
    /// direction.
    fn component_rules(
        &self,
        direction: &str,
        targets: &BTreeMap<String, TargetPolicies>,
        missing: &mut Vec<String>,
    ) -> ComponentRules {
        let direction_level = format!("Component{direction}");
        let default_for = |level: &str, kind: &str| {
            let type_level = format!("{level}{direction_level}");
            self.default_rule(
                &[type_level.as_str(), direction_level.as_str(), "Component"],
                kind,
                DEFAULT_APP_BREAKERS,
            )
        };

        let max_breakers = 1;
        let named = self.named_rules("component", targets, max_breakers, missing);
        ComponentRules {
            named,
            pubsubs: default_for("Pubsub", "pubsub"),
            bindings: default_for("Binding", "binding"),
        }
    }

    /// Builds the rule of each target, and adds the names of undefined policies to `missing`.
    fn named_rules(
        &self,
        kind: &str,
        targets: &BTreeMap<String, TargetPolicies>,
        max_breakers: usize,
        missing: &mut Vec<String>,
    ) -> BTreeMap<String, ResiliencyRule> {
        let mut named = BTreeMap::new();
        for (name, target) in targets {
            let undefined = [
                target
                    .timeout
                    .as_ref()
                    .filter(|name| !self.timeouts.contains_key(*name)),
                target
                    .retry
                    .as_ref()
                    .filter(|name| !self.retries.contains_key(*name)),
                target
                    .breaker
                    .as_ref()
                    .filter(|name| !self.breakers.contains_key(*name)),
            ];
            missing.extend(undefined.into_iter().flatten().cloned());

            let rule = self.rule(format!("{kind}_{name}"), target, max_breakers);
            named.insert(name.clone(), rule);
        }
        named
    }

    /// The rule of the targets that no resource names. The most specific of the `levels` comes
    /// first.
    fn default_rule(
        &self,
        levels: &[&str],
        kind: &str,
        max_breakers: usize,
    ) -> Option<ResiliencyRule> {
        let others = TargetPolicies {
            resource: self.name.clone(),
            timeout: find_default(levels, "TimeoutPolicy", &self.timeouts),
            retry: find_default(levels, "RetryPolicy", &self.retries),
            breaker: find_default(levels, "CircuitBreakerPolicy", &self.breakers),
            ..TargetPolicies::default()
        };

        let has_default =
            others.timeout.is_some() || others.retry.is_some() || others.breaker.is_some();
        has_default.then(|| ResiliencyRule {
            is_named: false,
            ..self.rule(kind.to_owned(), &others, max_breakers)
        })
    }

    fn rule(&self, target: String, names: &TargetPolicies, max_breakers: usize) -> ResiliencyRule {
        let timeout = names
            .timeout
            .as_ref()
            .and_then(|name| self.timeouts.get(name).copied());
        ResiliencyRule {
            target,
            resource: names.resource.clone(),
            is_named: true,
            timeout: timeout.filter(|timeout| !timeout.is_zero()),
            retry: names
                .retry
                .as_ref()
                .and_then(|name| self.retries.get(name).cloned()),
            breaker: names
                .breaker
                .as_ref()
                .and_then(|name| self.breakers.get(name).cloned()),
            scope: names.scope,
            max_breakers: names.max_breakers.unwrap_or(max_breakers),
        }
    }
}

/// Returns the name of the most specific default policy that is defined.
fn find_default<T>(
    levels: &[&str],
    suffix: &str,
    policies: &BTreeMap<String, T>,
) -> Option<String> {
    levels
        .iter()
        .chain(&[""])
        .map(|level| format!("Default{level}{suffix}"))
        .find(|name| policies.contains_key(name))
}
