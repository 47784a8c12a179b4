//! The health endpoints for SDKs and orchestrators. They need no token.
//!
//! `healthz/outbound` does not depend on the app, because some SDKs open the app's port only after
//! this endpoint has responded.

use callboard_app::AppView;
use callboard_handler::NodePhase;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, no_content};
use callboard_http::escaping::query_unescape;
use http::Response;

pub fn healthz(
    phase: NodePhase,
    app: &AppView,
    local_app_id: &str,
    query: Option<&str>,
) -> Response<Body> {
    if let Some(app_id) = query.and_then(requested_app_id) {
        return if app_id == local_app_id {
            no_content()
        } else {
            ApiError::new(ApiCode::HealthAppIdNotMatch, "dapr app-id does not match")
                .into_response()
        };
    }

    let waits_for = match phase {
        NodePhase::Ready => return no_content(),
        NodePhase::Starting => "partitions",
        NodePhase::Outbound => pending_app_step(app),
        NodePhase::Draining => "draining",
    };
    ApiError::new(
        ApiCode::HealthNotReady,
        format!("dapr is not ready: [{waits_for}]"),
    )
    .into_response()
}

pub fn outbound(phase: NodePhase) -> Response<Body> {
    if phase >= NodePhase::Outbound {
        return no_content();
    }
    ApiError::new(
        ApiCode::OutboundHealthNotReady,
        "dapr outbound is not ready",
    )
    .into_response()
}

/// Returns the step of the app's startup that the node is still waiting for.
fn pending_app_step(app: &AppView) -> &'static str {
    match (app.port_open, app.healthy, app.config_read) {
        (false, _, _) => "app port",
        (true, false, _) => "app health",
        (true, true, false) => "app config",
        (true, true, true) => "actor types",
    }
}

/// Returns the value of `appid`, if it is given and not empty.
fn requested_app_id(query: &str) -> Option<String> {
    let pairs = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut values = pairs
        .filter(|(name, _)| *name == "appid")
        .map(|(_, value)| value);
    values
        .next()
        .and_then(|value| query_unescape(value).ok())
        .filter(|value| !value.is_empty())
        .map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_depends_on_the_phase_and_names_what_is_missing() {
        let view = |port_open, healthy, config_read| AppView {
            port_open,
            healthy,
            config_read,
            ..AppView::default()
        };
        for (phase, app, status) in [
            (NodePhase::Starting, view(true, true, true), 500),
            (NodePhase::Outbound, view(false, false, false), 500),
            (NodePhase::Ready, view(false, false, false), 204),
            (NodePhase::Draining, view(true, true, true), 500),
        ] {
            assert_eq!(
                healthz(phase, &app, "own", None).status(),
                status,
                "{phase:?}"
            );
            let outbound_status = if phase == NodePhase::Starting {
                500
            } else {
                204
            };
            assert_eq!(outbound(phase).status(), outbound_status, "{phase:?}");
        }
        assert_eq!(pending_app_step(&view(true, false, false)), "app health");
    }

    #[test]
    fn a_query_with_an_app_id_checks_only_the_name() {
        let app = AppView::default();
        assert_eq!(
            healthz(NodePhase::Starting, &app, "own", Some("appid=own")).status(),
            204
        );
        let other = healthz(NodePhase::Ready, &app, "own", Some("appid=other"));
        assert_eq!(other.status(), 500);
        assert_eq!(
            other.extensions().get::<ApiCode>(),
            Some(&ApiCode::HealthAppIdNotMatch)
        );
    }

    #[test]
    fn the_app_id_is_a_decoded_query_parameter() {
        for (query, expected) in [
            ("appid=a%2Db", Some("a-b")),
            ("x=1&appid=a", Some("a")),
            ("appid=", None),
            ("appid", None),
            ("xappid=a", None),
        ] {
            assert_eq!(requested_app_id(query).as_deref(), expected, "{query}");
        }
    }
}
