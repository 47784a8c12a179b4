//! Calls under resiliency policies, with a paused clock.

use serde_json::json;

use super::*;

/// A call whose attempts return these codes, one after the other.
struct Script {
    codes: Vec<u16>,
    made: usize,
    is_whole: bool,
}

impl Script {
    fn new(codes: &[u16]) -> Self {
        Self {
            codes: codes.to_vec(),
            made: 0,
            is_whole: true,
        }
    }
}

impl RepeatableCall for Script {
    type Response = Result<u16, BreakerRefusal>;

    fn can_repeat(&self) -> bool {
        self.is_whole
    }

    async fn attempt(&mut self) -> Self::Response {
        self.made += 1;
        Ok(self.codes[(self.made - 1).min(self.codes.len() - 1)])
    }

    fn outcome(response: &Self::Response) -> AttemptOutcome {
        match response {
            Ok(200) => AttemptOutcome::Succeeded,
            Ok(403) | Err(_) => AttemptOutcome::Refused,
            Ok(code) => AttemptOutcome::Failed(FailureKind::Http(*code)),
        }
    }

    fn refused(&self, why: BreakerRefusal) -> Self::Response {
        Err(why)
    }
}

fn executors(target: serde_json::Value) -> PolicyExecutors {
    let spec = json!({
        "policies": {
            "timeouts": {"short": "1s"},
            "retries": {"two": {"duration": "1s", "maxRetries": 2, "matching": {"httpStatusCodes": "500-599"}}},
            "circuitBreakers": {"three": {"trip": "consecutiveFailures >= 3", "timeout": "1ms"}}
        },
        "targets": {"apps": {"shop": target}}
    });
    PolicyExecutors::new(ResiliencyPolicies::from_resources([
        &crate::resiliency::read("r", serde_json::from_value(spec).unwrap()).unwrap(),
    ]))
}

#[tokio::test(start_paused = true)]
async fn a_call_is_retried_until_it_succeeds_or_the_policy_allows_no_more() {
    let executors = executors(json!({"retry": "two"}));
    let executor = executors.apps.get("shop").unwrap();
    for (codes, response, made) in [
        (&[200][..], 200, 1),
        (&[500, 503, 200], 200, 3),
        (&[500, 501, 502, 200], 502, 3),
        (&[404, 200], 404, 1),
        (&[403, 200], 403, 1),
    ] {
        let mut call = Script::new(codes);
        assert_eq!(
            (executor.run("", &mut call).await, call.made),
            (Ok(response), made),
            "{codes:?}"
        );
    }
    let mut streaming = Script {
        is_whole: false,
        ..Script::new(&[500, 200])
    };
    assert_eq!(
        (executor.run("", &mut streaming).await, streaming.made),
        (Ok(500), 1)
    );
}

#[tokio::test(start_paused = true)]
async fn an_open_breaker_ends_the_attempts_of_its_part_only() {
    let executors = executors(json!({"retry": "two", "circuitBreaker": "three"}));
    let executor = executors.apps.get("shop").unwrap();
    let mut failing = Script::new(&[500]);
    assert_eq!(executor.run("a", &mut failing).await, Ok(500));
    assert_eq!(
        (executor.run("a", &mut failing).await, failing.made),
        (Err(BreakerRefusal::Open), 3)
    );
    assert_eq!(executor.run("b", &mut Script::new(&[200])).await, Ok(200));
    let metrics = executors.metrics(|name| format!("of-{name}"));
    let text = prometheus::TextEncoder::new()
        .encode_to_string(&metrics)
        .unwrap();
    for (metric, policy, status, value) in [
        ("count", "retry", "", 3),
        ("count", "circuitbreaker", "closed", 2),
        ("count", "circuitbreaker", "open", 1),
        ("activations_total", "retry", "", 2),
        ("activations_total", "circuitbreaker", "open", 1),
        ("activations_total", "circuitbreaker", "closed", 0),
        ("cb_state", "circuitbreaker", "closed", 0),
    ] {
        let line = format!(
            "dapr_resiliency_{metric}{{name=\"r\",policy=\"{policy}\",namespace=\"of-r\",flow_direction=\"outbound\",\
             target=\"app_shop\",status=\"{status}\"}} {value}"
        );
        assert!(text.lines().any(|other| other == line), "{line}\n{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_attempt_has_a_time_limit() {
    let executors = executors(json!({"timeout": "short"}));
    let executor = executors.apps.get("shop").unwrap();
    assert_eq!(executor.with_timeout(async { 7 }).await, Ok(7));
    let late = executor
        .with_timeout(std::future::pending::<()>())
        .await
        .unwrap_err();
    assert_eq!(
        late.to_string(),
        "context deadline exceeded: no answer within 1s"
    );
}
