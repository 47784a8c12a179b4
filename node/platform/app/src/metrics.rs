//! Metrics of the requests, jobs and health checks that go to the app. Names and labels are those
//! of Dapr.

use std::time::Duration;

use callboard_config::metrics::MetricsSpec;
use callboard_http::grpc;
use callboard_telemetry::metrics::Metrics;
use callboard_telemetry::metrics::calls::{
    GrpcCalls, HttpCall, HttpCalls, latency_histogram, milliseconds, register_counts, status_name,
};
use http::StatusCode;
use prometheus::{HistogramVec, IntCounterVec, Opts};

/// The metrics of a node's requests to its app.
pub struct AppCalls {
    calls: HttpCalls,
    grpc: GrpcCalls,
    probes: HistogramVec,
    grpc_probes: HistogramVec,
    jobs: HistogramVec,
    /// The counters of successful and of failed jobs, in this order.
    job_results: [IntCounterVec; 2],
}

impl Default for AppCalls {
    fn default() -> Self {
        Self::new(&MetricsSpec::default())
    }
}

impl AppCalls {
    /// Creates the metrics with the buckets and labels of `spec`. They are exported only after
    /// [`AppCalls::register`].
    pub fn new(spec: &MetricsSpec) -> Self {
        let probes = latency_histogram(
            spec,
            "dapr_http_healthprobes_roundtrip_latency",
            &["status"],
        );
        let grpc_probes = latency_histogram(
            spec,
            "dapr_grpc_io_healthprobes_roundtrip_latency",
            &["grpc_client_status"],
        );
        let jobs = latency_histogram(
            spec,
            "dapr_component_job_latencies",
            &["operation", "success"],
        );

        let counter = |name, help| {
            IntCounterVec::new(Opts::new(name, help), &["operation"]).expect("the names are valid")
        };
        let job_results = [
            counter(
                "dapr_component_job_success_count",
                "Jobs that the app has run.",
            ),
            counter(
                "dapr_component_job_failure_count",
                "Jobs that the app has refused, or not answered.",
            ),
        ];

        let calls = HttpCalls::for_client(spec);
        let grpc = GrpcCalls::for_client(spec);
        Self {
            calls,
            grpc,
            probes,
            grpc_probes,
            jobs,
            job_results,
        }
    }

    /// Registers the metrics for export.
    pub fn register(&self, metrics: &Metrics) {
        self.calls.register(metrics);
        self.grpc.register(metrics);
        metrics.register(Ok(self.jobs.clone()));
        for results in &self.job_results {
            metrics.register(Ok(results.clone()));
        }

        for (probes, count, help) in [
            (
                &self.probes,
                "dapr_http_healthprobes_completed_count",
                "Health checks over HTTP.",
            ),
            (
                &self.grpc_probes,
                "dapr_grpc_io_healthprobes_completed_count",
                "Health checks over gRPC.",
            ),
        ] {
            metrics.register(Ok(probes.clone()));
            register_counts(metrics, probes, &[(count, help)]);
        }
    }

    /// Counts a call over HTTP.
    pub fn record(&self, call: &HttpCall<'_>) {
        self.calls.record(call);
    }

    /// Counts a call over gRPC. `method` is its path. `lengths` are those of the request and of the
    /// response in bytes, and `None` if the call streams.
    pub fn record_grpc(
        &self,
        method: &str,
        status: grpc::Code,
        lengths: Option<[u64; 2]>,
        elapsed: Duration,
    ) {
        self.grpc.record(method, status, lengths, elapsed);
    }

    /// Counts a job run and its result.
    pub fn record_job(&self, is_success: bool, elapsed: Duration) {
        const OPERATION: &str = "job_trigger_op";
        let [successes, failures] = &self.job_results;
        let (success, results) = if is_success {
            ("true", successes)
        } else {
            ("false", failures)
        };

        self.jobs
            .with_label_values(&[OPERATION, success])
            .observe(milliseconds(elapsed));
        results.with_label_values(&[OPERATION]).inc();
    }

    /// Counts a health check.
    pub fn record_probe(&self, status: StatusCode, elapsed: Duration) {
        self.probes
            .with_label_values(&[status.as_str()])
            .observe(milliseconds(elapsed));
    }

    /// Counts a health check over gRPC. It is not among the other calls.
    pub fn record_grpc_probe(&self, status: grpc::Code, elapsed: Duration) {
        self.grpc_probes
            .with_label_values(&[status_name(status)])
            .observe(milliseconds(elapsed));
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    #[test]
    fn calls_of_the_app_are_counted_under_daprs_names() {
        let metrics = Metrics::new("shop", &MetricsSpec::default());
        let method = &Method::from_bytes(b"BREW").unwrap();
        let path = "/tea";
        let took = Duration::from_millis(20);
        let call = HttpCall {
            method,
            path,
            status: StatusCode::IM_A_TEAPOT,
            request_bytes: 10,
            response_bytes: 2_000,
            duration: took,
        };
        let app = AppCalls::new(&MetricsSpec::default());
        app.register(&metrics);
        app.record_probe(StatusCode::OK, took);
        app.record_grpc_probe(grpc::Code::Unavailable, took);
        app.record(&call);
        app.record_grpc(
            "/dapr.proto.runtime.v1.AppCallback/OnInvoke",
            grpc::Code::NotFound,
            Some([7, 0]),
            took,
        );
        let text = metrics.render();
        for line in [
            "dapr_grpc_io_client_sent_bytes_per_rpc_sum{\
             app_id=\"shop\",grpc_client_method=\"/dapr.proto.runtime.v1.AppCallback/OnInvoke\"} 7"
                .to_owned(),
            "dapr_grpc_io_client_completed_rpcs{app_id=\"shop\",\
             grpc_client_method=\"/dapr.proto.runtime.v1.AppCallback/OnInvoke\",\
             grpc_client_status=\"NotFound\"} 1"
                .to_owned(),
            "dapr_http_healthprobes_completed_count{app_id=\"shop\",status=\"200\"} 1".to_owned(),
            "dapr_grpc_io_healthprobes_completed_count{app_id=\"shop\",grpc_client_status=\"Unavailable\"} 1"
                .to_owned(),
            format!("dapr_http_client_sent_bytes_sum{{app_id=\"shop\",method=\"_\",path=\"{path}\"}} 10"),
        ] {
            assert!(text.lines().any(|other| other == line), "{line}\n{text}");
        }
    }
}
