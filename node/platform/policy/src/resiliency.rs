//! Resiliency: what happens when calls fail. Invocations, calls of actors and the ingress share
//! these mechanisms.
//!
//! ```text
//!   spec      what one resource defines
//!   retry     which failed calls are tried again, and after which pauses
//!   breaker   whether a call may go out while others fail
//!   ejection  which of several servers get no calls for a time
//! ```
//!
//! This file decides which policies apply to which target. All resources share one set of policy
//! names, and the last definition of a name counts. A target that a resource names has the policies
//! named there, and no others. Every other target has the default policies, the closer name first:
//! `DefaultAppRetryPolicy`, then `DefaultRetryPolicy`. The format and these names are those of
//! Dapr's reference, "Resiliency spec".

pub mod breaker;
pub mod ejection;
pub mod retry;
pub mod spec;

use std::collections::BTreeMap;
use std::time::Duration;

use breaker::BreakerSettings;
use retry::RetryPolicy;
use spec::{BreakerScope, ResiliencyResource, TargetPolicies};

/// How many breakers are kept if a resource does not say it: one per method of an app, one per
/// actor of an actor type.
const BREAKERS_OF_APP: usize = 100;
const BREAKERS_OF_ACTORS: usize = 5_000;

/// The policy for the search for an app that has no node. A resource may replace it, but not with
/// fewer retries.
const BUILT_IN: &str = "DaprBuiltInServiceRetries";
/// Other built-in policies of Dapr's runtime. They have no effect here, because no retry is needed
/// or the reminder has its own.
const WITHOUT_EFFECT: [&str; 3] = [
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
    /// For operators: `app_<id>`, `actor_<type>` or `component_<name>`. For targets that no
    /// resource names: `app`, `actor`, `pubsub` or `binding`.
    pub target: String,
    /// The name of the resource that defines them. Default policies of several resources have the
    /// last one's.
    pub resource: String,
    /// A resource names the target, so the built-in search for the app is not used.
    pub is_named: bool,
    /// The time limit of each attempt. `None`: there is none.
    pub timeout: Option<Duration>,
    /// `None`: a failed call is not repeated.
    pub retry: Option<RetryPolicy>,
    /// `None`: calls are never refused.
    pub breaker: Option<BreakerSettings>,
    /// Only for actors: which of them share a breaker.
    pub scope: BreakerScope,
    /// Breakers kept at a time.
    pub breakers: usize,
}

/// The rules of one kind of target.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TargetRules<T = ResiliencyRule> {
    /// By app id or actor type.
    pub named: BTreeMap<String, T>,
    /// For all other targets. `None`: there is no default policy.
    pub others: Option<T>,
}

impl<T> TargetRules<T> {
    /// The rule of an app id or an actor type: its own, or the default one.
    pub fn of(&self, target: &str) -> Option<&T> {
        self.named.get(target).or(self.others.as_ref())
    }

    /// The named rules by name, then the default one.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.named.values().chain(&self.others)
    }

    /// The same targets, with each rule converted.
    pub fn map<U>(self, mut to: impl FnMut(T) -> U) -> TargetRules<U> {
        TargetRules {
            named: self
                .named
                .into_iter()
                .map(|(name, rule)| (name, to(rule)))
                .collect(),
            others: self.others.map(to),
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
    pub fn of_pubsub(&self, name: &str) -> Option<&T> {
        self.named.get(name).or(self.pubsubs.as_ref())
    }

    /// The rule of a binding: its own, or the default one.
    pub fn of_binding(&self, name: &str) -> Option<&T> {
        self.named.get(name).or(self.bindings.as_ref())
    }

    /// The named rules by name, then the default ones.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.named
            .values()
            .chain(&self.pubsubs)
            .chain(&self.bindings)
    }

    /// The same components, with each rule converted.
    pub fn map<U>(self, to: impl Fn(T) -> U) -> ComponentRules<U> {
        ComponentRules {
            named: self
                .named
                .into_iter()
                .map(|(name, rule)| (name, to(rule)))
                .collect(),
            pubsubs: self.pubsubs.map(&to),
            bindings: self.bindings.map(to),
        }
    }
}

/// The policies of all resources together.
#[derive(Debug, Clone, PartialEq)]
pub struct ResiliencyPolicies {
    /// For invocations and proxied gRPC calls.
    pub apps: TargetRules,
    /// For calls of actor methods.
    pub actors: TargetRules,
    /// For deliveries of events to the app.
    pub inbound: ComponentRules,
    /// For publishes, and for calls of bindings.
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
    /// From the resources in their order.
    pub fn of<'a>(resources: impl IntoIterator<Item = &'a ResiliencyResource>) -> Self {
        let mut all = ResiliencyResource::default();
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
            all.name = name;
            all.timeouts.extend(timeouts);
            all.retries.extend(retries);
            all.breakers.extend(breakers);
            all.apps.extend(apps);
            all.actors.extend(actors);
            all.inbound.extend(inbound);
            all.outbound.extend(outbound);
        }
        let mut missing = Vec::new();
        let apps = all.rules("App", "app", &all.apps, BREAKERS_OF_APP, &mut missing);
        let actors = all.rules(
            "Actor",
            "actor",
            &all.actors,
            BREAKERS_OF_ACTORS,
            &mut missing,
        );
        let inbound = all.component_rules("Inbound", &all.inbound, &mut missing);
        let outbound = all.component_rules("Outbound", &all.outbound, &mut missing);
        let mut lookup_retry = all
            .retries
            .get(BUILT_IN)
            .unwrap_or(&DEFAULT_LOOKUP_RETRY)
            .clone();
        lookup_retry.most = lookup_retry.most.map(|most| most.max(MIN_LOOKUP_RETRIES));
        let without_effect = WITHOUT_EFFECT
            .into_iter()
            .filter(|name| all.retries.contains_key(*name))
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
    fn rules(
        &self,
        level: &str,
        kind: &str,
        targets: &BTreeMap<String, TargetPolicies>,
        breakers: usize,
        missing: &mut Vec<String>,
    ) -> TargetRules {
        let named = self.named_rules(kind, targets, breakers, missing);
        TargetRules {
            named,
            others: self.default_rule(&[level], kind, breakers),
        }
    }

    /// A component has one breaker in each direction.
    fn component_rules(
        &self,
        direction: &str,
        targets: &BTreeMap<String, TargetPolicies>,
        missing: &mut Vec<String>,
    ) -> ComponentRules {
        let of_all = format!("Component{direction}");
        let of_type = |level: &str, kind: &str| {
            let own = format!("{level}{of_all}");
            self.default_rule(
                &[own.as_str(), of_all.as_str(), "Component"],
                kind,
                BREAKERS_OF_APP,
            )
        };
        let named = self.named_rules("component", targets, 1, missing);
        ComponentRules {
            named,
            pubsubs: of_type("Pubsub", "pubsub"),
            bindings: of_type("Binding", "binding"),
        }
    }

    fn named_rules(
        &self,
        kind: &str,
        targets: &BTreeMap<String, TargetPolicies>,
        breakers: usize,
        missing: &mut Vec<String>,
    ) -> BTreeMap<String, ResiliencyRule> {
        let named = targets.iter().map(|(name, target)| {
            let known = [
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
            missing.extend(known.into_iter().flatten().cloned());
            (
                name.clone(),
                self.rule(format!("{kind}_{name}"), target, breakers),
            )
        });
        named.collect()
    }

    /// The rule of the targets that no resource names. The closest of the `levels` comes first.
    fn default_rule(&self, levels: &[&str], kind: &str, breakers: usize) -> Option<ResiliencyRule> {
        let others = TargetPolicies {
            resource: self.name.clone(),
            timeout: default(levels, "TimeoutPolicy", &self.timeouts),
            retry: default(levels, "RetryPolicy", &self.retries),
            breaker: default(levels, "CircuitBreakerPolicy", &self.breakers),
            ..TargetPolicies::default()
        };
        let is_any = others.timeout.is_some() || others.retry.is_some() || others.breaker.is_some();
        is_any.then(|| ResiliencyRule {
            is_named: false,
            ..self.rule(kind.to_owned(), &others, breakers)
        })
    }

    fn rule(&self, target: String, names: &TargetPolicies, breakers: usize) -> ResiliencyRule {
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
            breakers: names.breakers.unwrap_or(breakers),
        }
    }
}

/// The name of the default policy that exists: of this kind of target, or of all.
fn default<T>(levels: &[&str], what: &str, policies: &BTreeMap<String, T>) -> Option<String> {
    levels
        .iter()
        .chain(&[""])
        .map(|level| format!("Default{level}{what}"))
        .find(|name| policies.contains_key(name))
}
