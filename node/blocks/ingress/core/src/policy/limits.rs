//! Apigee's rate-limiting policies.
//!
//! This file has `Quota`, which allows each client a number of requests per time window.
//! `spike_arrest` smooths bursts, and `identifier` bounds the size of the counter keys of both.

mod identifier;
mod spike_arrest;

use std::collections::HashMap;

use chrono::{DateTime, Datelike, Months, NaiveDateTime, Utc};
use http::StatusCode;

use super::caches::TextOrRef;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::entity::time_unit_seconds;
use crate::fault::FlowFault;
use crate::outside::{Outside, QuotaKind, QuotaRequest, ScopedKey};
use crate::variable::{FlowState, VariableId};
use identifier::bounded_identifier;
pub use spike_arrest::SpikeArrest;

/// Apigee's default of `count`.
const DEFAULT_COUNT: u64 = 2_000;
/// The default `StartTime` of calendar windows. A year and a week begin on this day.
const DEFAULT_START_TIME: &str = "2001-01-01 00:00:00";
const COUNT_VARIABLES: [&str; 4] = [
    "allowed.count",
    "used.count",
    "available.count",
    "exceed.count",
];

/// Whether a quota policy counts requests, enforces the limit, or does both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuotaMode {
    Both,
    CountOnly,
    EnforceOnly,
}

/// The flow variables that a quota policy sets.
#[derive(Debug, Clone)]
struct QuotaVariables {
    /// The variables named in `COUNT_VARIABLES`. A policy with classes has a second set.
    counts: Vec<[VariableId; 4]>,
    /// The name of the identifier variable. The identifier may be an API key, so it is set by name:
    /// traces then show it only if a step reads it.
    identifier: String,
    class: VariableId,
    expiry: VariableId,
}

impl QuotaVariables {
    fn declare(allowance: &Allowance, compiler: &mut BundleCompiler<'_>) -> Self {
        let prefixes: &[&str] = if allowance.classes.is_some() {
            &["", "class."]
        } else {
            &[""]
        };
        let identifier = format!("ratelimit.{}.identifier", compiler.policy_name);
        compiler.names.sources.write(&identifier);

        let mut policy_variable = |name: &str| compiler.policy_variable("ratelimit", name);
        Self {
            counts: prefixes
                .iter()
                .map(|prefix| {
                    COUNT_VARIABLES.map(|name| policy_variable(&format!("{prefix}{name}")))
                })
                .collect(),
            identifier,
            class: policy_variable("class"),
            expiry: policy_variable("expiry.time"),
        }
    }
}

/// A compiled `Quota` policy, which limits the requests in a time window.
#[derive(Debug, Clone)]
pub struct QuotaPolicy {
    /// The name of the counters: the policy's name, or the `SharedName` of several policies.
    name: String,
    allowance: Allowance,
    interval: TextOrRef,
    unit: TextOrRef,
    identifier: Option<TextOrRef>,
    weight: Option<TextOrRef>,
    kind: QuotaKind,
    mode: QuotaMode,
    is_distributed: bool,
    /// Whether interval and unit come from the client's API product.
    uses_product_config: bool,
    /// The variable that names the app and its product. Without an identifier, each such pair has a
    /// counter of its own.
    product_counter: Option<VariableId>,
    variables: QuotaVariables,
}

/// `Allow`: how many requests may pass in a window.
#[derive(Debug, Clone)]
struct Allowance {
    count: Option<u64>,
    /// The variable that holds the limit. It takes precedence over `count`.
    count_variable: Option<VariableId>,
    /// The limit if neither `count` nor the variable gives one.
    fallback: u64,
    /// The variable that selects a class, and the limit of each class.
    classes: Option<(VariableId, HashMap<String, u64>)>,
}

impl Allowance {
    /// Parses `<Allow>`.
    ///
    /// `product` names the variable with the quota of the client's API product. It is used if the
    /// policy names no other variable.
    fn parse(
        allow: Option<&XmlElement>,
        product: Option<&str>,
        compiler: &mut BundleCompiler<'_>,
    ) -> Self {
        let empty = XmlElement::default();
        let allow = allow.unwrap_or(&empty);
        let parse_count = |element: &XmlElement| {
            element
                .attribute("count")
                .unwrap_or(element.trimmed_text())
                .trim()
                .parse()
                .ok()
        };

        let count_variable = allow
            .attribute("countRef")
            .or_else(|| allow.attribute("ref"))
            .filter(|name| !name.is_empty());
        let fallback = match (count_variable, product) {
            (Some(_), _) => DEFAULT_COUNT,
            // A product without a quota has no limit.
            (None, Some(_)) => u64::MAX,
            (None, None) => 0,
        };
        let count_variable = count_variable.or(product);

        let classes = allow.child("Class").and_then(|class| {
            let class_limits = class.children_named("Allow").filter_map(|entry| {
                Some((entry.attribute("class")?.to_owned(), parse_count(entry)?))
            });
            Some((
                compiler.variable(class.attribute("ref")?),
                class_limits.collect(),
            ))
        });

        Self {
            count: parse_count(allow),
            count_variable: count_variable.map(|name| compiler.variable(name)),
            fallback,
            classes,
        }
    }

    /// Returns the limit for this request. An unlisted class gets `count`, or 0 if there is none.
    fn read(&self, state: &FlowState) -> u64 {
        if let Some((variable, classes)) = &self.classes {
            let class = state.text(*variable).unwrap_or_default();
            return classes.get(&class).copied().or(self.count).unwrap_or(0);
        }

        let from_variable = self
            .count_variable
            .and_then(|variable| state.text(variable)?.trim().parse().ok());
        from_variable.or(self.count).unwrap_or(self.fallback)
    }
}

impl QuotaPolicy {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        check_quota_settings(element, compiler);

        let kind = parse_quota_kind(element);
        let mode = match (
            element.child_flag("CountOnly", false),
            element.child_flag("EnforceOnly", false),
        ) {
            (true, _) => QuotaMode::CountOnly,
            (false, true) => QuotaMode::EnforceOnly,
            (false, false) => QuotaMode::Both,
        };

        let product_config = element.child("UseQuotaConfigInAPIProduct");
        let verify_step = product_config.and_then(|config| config.attribute("stepName"));
        let product_config = product_config.and_then(|config| config.child("DefaultConfig"));
        let product_variable = |name: &str| {
            verify_step.map(|verify_step| {
                format!("verifyapikey.{verify_step}.apiproduct.developer.quota.{name}")
            })
        };
        let setting = |name: &str| element.child(name).or_else(|| product_config?.child(name));
        let setting_or_product = |name: &str, variable: &str| {
            let default_element = || XmlElement {
                text: "1".to_owned(),
                ..XmlElement::default()
            };
            let mut child = setting(name).cloned().unwrap_or_else(default_element);
            if child.attribute("ref").is_none()
                && let Some(variable) = product_variable(variable)
            {
                child.attributes.push(("ref".to_owned(), variable));
            }
            child
        };

        let allowance = Allowance::parse(
            setting("Allow"),
            product_variable("limit").as_deref(),
            compiler,
        );
        let variables = QuotaVariables::declare(&allowance, compiler);

        Self {
            name: element
                .child_text("SharedName")
                .unwrap_or(&compiler.policy_name)
                .to_owned(),
            allowance,
            interval: TextOrRef::parse(&setting_or_product("Interval", "interval"), compiler),
            unit: TextOrRef::parse(&setting_or_product("TimeUnit", "timeunit"), compiler),
            identifier: TextOrRef::from_child(element, "Identifier", compiler),
            weight: TextOrRef::from_child(element, "MessageWeight", compiler),
            kind,
            mode,
            is_distributed: element.child_flag("Distributed", false),
            uses_product_config: verify_step.is_some(),
            product_counter: product_variable("counter").map(|name| compiler.variable(&name)),
            variables,
        }
    }

    /// Counts the request and sets the quota variables. Fails with 429 if the quota is exceeded.
    pub async fn run(
        &self,
        proxy_scope: &str,
        state: &mut FlowState,
        outside: &impl Outside,
    ) -> Result<(), FlowFault> {
        let read_number =
            |text: &TextOrRef, default: u64| text.read(state).trim().parse().unwrap_or(default);
        let allowed = self.allowance.read(state);
        let interval = read_number(&self.interval, 1).max(1);
        let (kind, window_ms) = current_window(
            self.kind,
            interval,
            &self.unit.read(state),
            state.clock.now(),
        );
        let weight = self
            .weight
            .as_ref()
            .map_or(1, |weight| read_number(weight, 1));
        let identifier = self.read_identifier(state);
        let key = self.counter_key(proxy_scope, &identifier, window_ms);

        let response = outside
            .count_quota(QuotaRequest {
                key,
                allowed: if self.mode == QuotaMode::CountOnly {
                    u64::MAX
                } else {
                    allowed
                },
                window: window_ms,
                kind,
                weight: if self.mode == QuotaMode::EnforceOnly {
                    0
                } else {
                    weight
                },
                is_distributed: self.is_distributed,
            })
            .await;
        let is_exceeded = match self.mode {
            QuotaMode::CountOnly => false,
            QuotaMode::EnforceOnly => response.used >= allowed,
            QuotaMode::Both => !response.is_allowed,
        };

        // A refused request is not counted in `used`. But fault rules check `exceed.count`, so it
        // must be above 0 after a refusal.
        let excess = response.used.saturating_sub(allowed);
        let exceeded = if is_exceeded { excess.max(1) } else { excess };
        let counts = [
            allowed,
            response.used.min(allowed),
            allowed.saturating_sub(response.used),
            exceeded,
        ];
        self.set_counts_and_class(counts, state);
        state.set_named(&self.variables.identifier, identifier.as_str());
        state.set(self.variables.expiry, response.expires_at);

        if !is_exceeded {
            return Ok(());
        }
        let text =
            format!("Rate limit quota violation. Quota limit  exceeded. Identifier : {identifier}");
        Err(FlowFault::new(
            StatusCode::TOO_MANY_REQUESTS,
            "policies.ratelimit.QuotaViolation",
            text,
        ))
    }

    /// Returns the client's identifier: the configured one, its app and product, or `_default`.
    fn read_identifier(&self, state: &FlowState) -> String {
        self.identifier
            .as_ref()
            .map(|text| text.read(state))
            .filter(|text| !text.is_empty())
            .or_else(|| state.text(self.product_counter?))
            .unwrap_or_else(|| "_default".to_owned())
    }

    fn counter_key(&self, proxy_scope: &str, identifier: &str, window_ms: u64) -> ScopedKey {
        // Clients of different products may share an identifier although their windows have
        // different lengths, so the length is part of the key.
        let counter = bounded_identifier(identifier);
        let counter = if self.uses_product_config {
            format!("{counter} {window_ms}")
        } else {
            counter
        };

        ScopedKey {
            store: self.name.clone(),
            scope: proxy_scope.to_owned(),
            key: counter,
        }
    }

    /// Sets the count and class variables. `counts` is in the order of `COUNT_VARIABLES`.
    fn set_counts_and_class(&self, counts: [u64; 4], state: &mut FlowState) {
        let variables = &self.variables;
        for (variable, count) in variables
            .counts
            .iter()
            .flat_map(|set| set.iter().zip(counts))
        {
            state.set(*variable, i64::try_from(count).unwrap_or(i64::MAX));
        }

        if let Some(class) = self
            .allowance
            .classes
            .as_ref()
            .and_then(|(variable, _)| state.text(*variable))
        {
            state.set(variables.class, class);
        }
    }
}

/// Reports a count, an interval or a time unit that is present but invalid.
fn check_quota_settings(element: &XmlElement, compiler: &mut BundleCompiler<'_>) {
    for (name, attribute) in [("Allow", "count"), ("Interval", "")] {
        let Some(child) = element.child(name) else {
            continue;
        };
        let text = child
            .attribute(attribute)
            .unwrap_or(child.trimmed_text())
            .trim();
        if !text.is_empty() && text.parse::<u64>().is_err() {
            compiler.problems.error(format!(
                "line {}: {name} needs a number, not {text:?}",
                child.line
            ));
        }
    }

    if let Some(unit) = element
        .child("TimeUnit")
        .filter(|unit| time_unit_seconds(unit.trimmed_text()).is_none())
    {
        let text = unit.trimmed_text();
        if !text.is_empty() {
            compiler.problems.error(format!(
                "line {}: there is no time unit {text:?}",
                unit.line
            ));
        }
    }
}

/// Parses the window type and, for calendar windows, the start time.
fn parse_quota_kind(element: &XmlElement) -> QuotaKind {
    let parse_time = |text: &str| NaiveDateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S").ok();
    let start = element
        .child_text("StartTime")
        .and_then(parse_time)
        .or_else(|| parse_time(DEFAULT_START_TIME));

    match element.attribute("type").unwrap_or("calendar") {
        "rollingwindow" => QuotaKind::Rolling,
        "flexi" => QuotaKind::Flexible,
        _ => QuotaKind::Calendar {
            start: start.map_or(0, |start| start.and_utc().timestamp_millis()),
        },
    }
}

/// Returns the kind of the current window and its length in milliseconds.
///
/// Calendar months differ in length, so their kind carries the start of the current window.
fn current_window(kind: QuotaKind, interval: u64, unit: &str, now: i64) -> (QuotaKind, u64) {
    if let QuotaKind::Calendar { start } = kind
        && unit.trim().eq_ignore_ascii_case("month")
        && let Some((start, end)) = month_window(start, interval, now)
    {
        return (QuotaKind::Calendar { start }, end.abs_diff(start));
    }

    (
        kind,
        interval
            .saturating_mul(time_unit_seconds(unit).unwrap_or(60))
            .saturating_mul(1_000),
    )
}

/// Returns the start and the end of the window of `interval` months that contains `now`.
fn month_window(start: i64, interval: u64, now: i64) -> Option<(i64, i64)> {
    let first = DateTime::from_timestamp_millis(start)?;
    let today = DateTime::from_timestamp_millis(now)?;
    let time_after = |count: i64| {
        let months = Months::new(u32::try_from(count.unsigned_abs()).ok()?);
        let date = if count < 0 {
            first.checked_sub_months(months)
        } else {
            first.checked_add_months(months)
        };
        date.map(|date| date.timestamp_millis())
    };
    let month_number = |date: DateTime<Utc>| i64::from(date.year()) * 12 + i64::from(date.month0());

    let interval = i64::from(u32::try_from(interval).ok()?);
    let elapsed_months = month_number(today) - month_number(first);
    let mut start_month = elapsed_months - elapsed_months.rem_euclid(interval);
    if time_after(start_month)? > now {
        // This window begins later in the month, so the one before it is the current one.
        start_month -= interval;
    }
    Some((
        time_after(start_month)?,
        time_after(start_month + interval)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestBundle, TestIngress};

    /// How many of two requests pass in each of these hours. The first hour is 4 o'clock on
    /// Wednesday, 10 May.
    fn passed(quota: &str, hours: &[i64]) -> Vec<usize> {
        let verify = "<VerifyAPIKey name='V'><APIKey ref='request.queryparam.key'/></VerifyAPIKey>";
        let product = "apiproduct.developer.quota";
        let environment = format!(
            "apiKeys: [{{key: a, attributes: {{{product}.limit: '1', {product}.interval: '2', \
             {product}.timeunit: day}}}}]"
        );
        let proxy = TestBundle::new(&[verify, quota])
            .in_environment(&environment)
            .compile();
        let ingress = TestIngress::default();
        let mut at = 0;
        let mut count = |hour: i64| {
            ingress.clock.advance((hour - at) * 3_600_000);
            at = hour;
            (0..2)
                .filter(|_| ingress.get(&proxy, "/p?key=a", &[]).status == StatusCode::OK)
                .count()
        };
        hours.iter().map(|hour| count(*hour)).collect()
    }

    #[test]
    fn a_quota_ends_with_its_product_its_week_or_its_month() {
        let of_unit = |unit: &str, more: &str| {
            format!(
                "<Quota name='Q'><Allow count='1'/><Interval>1</Interval><TimeUnit>{unit}</TimeUnit>{more}</Quota>"
            )
        };
        let of_product = "<Quota name='Q'><UseQuotaConfigInAPIProduct stepName='V'><DefaultConfig><Allow>9</Allow>\
            <Interval>1</Interval><TimeUnit>minute</TimeUnit></DefaultConfig></UseQuotaConfigInAPIProduct></Quota>";
        assert_eq!(passed(of_product, &[0, 1, 48, 49]), [1, 0, 1, 0]);
        // Sunday and Monday.
        assert_eq!(
            passed(&of_unit("week", ""), &[0, 5 * 24 - 5, 5 * 24 - 4]),
            [1, 0, 1]
        );
        // The last of May and the first of June.
        assert_eq!(
            passed(&of_unit("month", ""), &[0, 22 * 24 - 5, 22 * 24 - 4]),
            [1, 0, 1]
        );
        let from_15 = of_unit("month", "<StartTime>2017-02-15 00:00:00</StartTime>");
        assert_eq!(
            passed(&from_15, &[0, 5 * 24 - 5, 5 * 24 - 4, 30 * 24]),
            [1, 0, 1, 0]
        );
    }

    #[test]
    fn a_reference_without_a_value_has_the_usual_limit() {
        let quota = "<Quota name='Q'><Allow countRef='missing'/><MessageWeight>2000</MessageWeight></Quota>";
        assert_eq!(passed(quota, &[0]), [1]);
    }

    #[test]
    fn windows_of_months_begin_on_the_same_day() {
        let time = |text: &str| text.parse::<DateTime<Utc>>().unwrap().timestamp_millis();
        for (start, interval, now, begun, ends) in [
            (
                "2001-01-01T00:00:00Z",
                1,
                "2024-02-29T23:59:59Z",
                "2024-02-01T00:00:00Z",
                "2024-03-01T00:00:00Z",
            ),
            (
                "2001-01-01T00:00:00Z",
                3,
                "2024-05-01T00:00:00Z",
                "2024-04-01T00:00:00Z",
                "2024-07-01T00:00:00Z",
            ),
            (
                "2024-01-31T05:00:00Z",
                1,
                "2024-03-01T00:00:00Z",
                "2024-02-29T05:00:00Z",
                "2024-03-31T05:00:00Z",
            ),
            (
                "2030-06-10T00:00:00Z",
                2,
                "2024-06-09T00:00:00Z",
                "2024-04-10T00:00:00Z",
                "2024-06-10T00:00:00Z",
            ),
        ] {
            assert_eq!(
                month_window(time(start), interval, time(now)),
                Some((time(begun), time(ends))),
                "{start} {now}"
            );
        }
        assert_eq!(month_window(0, u64::MAX, 0), None);
    }
}
