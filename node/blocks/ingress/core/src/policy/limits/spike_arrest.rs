//! Apigee's `SpikeArrest` policy, which protects a backend from bursts. Each node limits the rate
//! on its own, in memory.

use std::collections::HashMap;
use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;

use super::identifier::bounded_identifier;
use crate::bundle::XmlElement;
use crate::compile::BundleCompiler;
use crate::fault::FlowFault;
use crate::outside::{QuotaKind, QuotaRequest, ScopedKey};
use crate::policy::caches::TextOrRef;
use crate::quota::QuotaBook;
use crate::variable::FlowState;

/// The maximum number of clients that a `SpikeArrest` tracks at a time.
const MAX_IDENTIFIERS: usize = 10_000;

/// A compiled `SpikeArrest` policy, which smooths traffic: `100ps` admits one request every 10 ms
/// on each node.
#[derive(Debug, Clone)]
pub struct SpikeArrest {
    rate: TextOrRef,
    identifier: Option<TextOrRef>,
    weight: Option<TextOrRef>,
    /// The counters for `UseEffectiveCount`, which counts requests over a whole second or minute
    /// instead of spacing them.
    counters: Option<Arc<Mutex<QuotaBook>>>,
    /// When the next request of each client may pass, in microseconds.
    next_allowed_at: Arc<Mutex<HashMap<String, i64>>>,
}

impl SpikeArrest {
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Self {
        let empty = XmlElement::default();
        let rate = element.child("Rate").unwrap_or(&empty);
        if rate.attribute("ref").is_none() && parse_spacing_micros(rate.trimmed_text()).is_none() {
            compiler.problems.error_with_code(
                "InvalidAllowedRate",
                format!("line {}: write for example 100ps or 30pm", rate.line),
            );
        }

        Self {
            rate: TextOrRef::parse(rate, compiler),
            identifier: TextOrRef::from_child(element, "Identifier", compiler),
            weight: TextOrRef::from_child(element, "MessageWeight", compiler),
            counters: element
                .child_flag("UseEffectiveCount", false)
                .then(Arc::default),
            next_allowed_at: Arc::default(),
        }
    }

    /// Admits the request, or fails with 429 if the client exceeds the rate.
    pub fn run(&self, state: &FlowState) -> Result<(), FlowFault> {
        let rate = self.rate.read(state);
        let fault = |status, code: &str, text| {
            Err(FlowFault::new(
                status,
                format!("policies.ratelimit.{code}"),
                text,
            ))
        };

        let Some(spacing_micros) = parse_spacing_micros(&rate) else {
            let text = format!("Invalid spike arrest rate : {rate}");
            return fault(
                StatusCode::INTERNAL_SERVER_ERROR,
                "InvalidAllowedRate",
                text,
            );
        };

        let weight = self
            .weight
            .as_ref()
            .and_then(|weight| weight.read(state).trim().parse::<i64>().ok())
            .filter(|weight| *weight >= 0)
            .unwrap_or(1);
        let identifier = self
            .identifier
            .as_ref()
            .map(|text| bounded_identifier(&text.read(state)))
            .unwrap_or_default();

        let is_admitted = match &self.counters {
            Some(counters) => try_admit_counted(
                &mut counters.lock(),
                identifier,
                &rate,
                spacing_micros,
                weight,
                state.clock.steady(),
            ),
            None => self.try_admit_spaced(
                identifier,
                spacing_micros.saturating_mul(weight),
                state.clock.steady(),
            ),
        };
        match is_admitted {
            true => Ok(()),
            false => {
                let text = format!("Spike arrest violation. Allowed rate : {rate}");
                fault(StatusCode::TOO_MANY_REQUESTS, "SpikeArrestViolation", text)
            }
        }
    }

    /// Admits a request if the client's next one is due, and then blocks the client for
    /// `spacing_micros`.
    fn try_admit_spaced(&self, identifier: String, spacing_micros: i64, now: i64) -> bool {
        let now = now.saturating_mul(1_000);
        // The clock has only milliseconds. Requests that are due within the current one may pass.
        let next_tick = now.saturating_add(1_000);

        let mut next_allowed_at = self.next_allowed_at.lock();
        let is_new = !next_allowed_at.contains_key(&identifier);
        if is_new && next_allowed_at.len() >= MAX_IDENTIFIERS {
            next_allowed_at.retain(|_, time| *time > now);
        }
        let is_full = is_new && next_allowed_at.len() >= MAX_IDENTIFIERS;

        let allowed_at = next_allowed_at
            .get(&identifier)
            .copied()
            .unwrap_or(now)
            .max(now);
        if is_full || allowed_at >= next_tick {
            return false;
        }
        next_allowed_at.insert(identifier, allowed_at.saturating_add(spacing_micros));
        true
    }
}

/// Counts a request in the client's rolling second or minute, and returns whether it is allowed.
///
/// `spacing_micros` is the time that a request of weight 1 uses up.
fn try_admit_counted(
    book: &mut QuotaBook,
    key: String,
    rate: &str,
    spacing_micros: i64,
    weight: i64,
    now: i64,
) -> bool {
    let window_ms: u64 = if rate.trim().to_ascii_lowercase().ends_with("pm") {
        60_000
    } else {
        1_000
    };
    let request = QuotaRequest {
        key: ScopedKey {
            store: String::new(),
            scope: String::new(),
            key,
        },
        allowed: window_ms * 1_000 / u64::try_from(spacing_micros).unwrap_or(1).max(1),
        window: window_ms,
        kind: QuotaKind::Rolling,
        weight: u64::try_from(weight).unwrap_or(1),
        is_distributed: false,
    };
    book.count(&request, now).is_allowed
}

/// Parses a rate such as `100ps` into the microseconds between two requests.
fn parse_spacing_micros(rate: &str) -> Option<i64> {
    let rate = rate.trim().to_ascii_lowercase();
    let (number, unit_micros) = match (rate.strip_suffix("ps"), rate.strip_suffix("pm")) {
        (Some(number), _) => (number, 1_000_000),
        (None, Some(number)) => (number, 60_000_000),
        (None, None) => return None,
    };

    number
        .trim()
        .parse::<i64>()
        .ok()
        .filter(|number| *number > 0)
        .map(|number| unit_micros / number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestBundle, TestIngress};

    #[test]
    fn requests_pass_a_spike_arrest_although_the_clock_was_set_back() {
        for effective in [false, true] {
            let arrest = format!(
                "<SpikeArrest name='S'><Rate>1ps</Rate><UseEffectiveCount>{effective}</UseEffectiveCount></SpikeArrest>"
            );
            let (proxy, ingress) = (
                TestBundle::new(&[&arrest]).compile(),
                TestIngress::default(),
            );
            let passes = || ingress.get(&proxy, "/p", &[]).status == StatusCode::OK;
            assert_eq!([passes(), passes()], [true, false]);
            ingress.clock.shift_wall_clock(-3_600_000);
            ingress.clock.advance(1_000);
            assert!(passes(), "{effective}");
        }
    }

    #[test]
    fn a_negative_weight_does_not_bypass_a_spike_arrest() {
        let arrest = "<SpikeArrest name='S'><Rate>1ps</Rate>\
            <MessageWeight ref='request.queryparam.weight'/></SpikeArrest>";
        let proxy = TestBundle::new(&[arrest]).compile();
        let ingress = TestIngress::default();

        let passes = || ingress.get(&proxy, "/p?weight=-1", &[]).status == StatusCode::OK;
        assert_eq!([passes(), passes()], [true, false]);
    }
}
