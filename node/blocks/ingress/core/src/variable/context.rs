//! Apigee's built-in flow variables, which describe the client, the proxy, the target and the time.
//!
//! They are not stored. The flow records *facts* about its request, and a reader function computes
//! a variable from them only when a step reads it.

use std::net::IpAddr;
use std::sync::Arc;

use callboard_util::Instant;
use chrono::{DateTime, Datelike, Timelike, Utc};
use http::HeaderMap;

use super::FlowValue;
use crate::concurrency::ConcurrencyPermit;
use crate::message::split_actor_path;
use crate::message::unclear_path::UnclearPath;

/// A source of time and randomness, which this pure crate does not have itself.
pub trait FlowClock: Send + Sync {
    /// Returns the wall-clock time in milliseconds since 1970.
    fn now(&self) -> i64;
    /// Returns the time of a monotonic clock in milliseconds.
    ///
    /// It measures periods that outlast a request, such as the ejection of a failed server. Setting
    /// the wall clock back must not prolong them.
    fn steady(&self) -> i64 {
        self.now()
    }
    /// Returns [`steady`](Self::steady) as an `Instant`, for circuit breakers, retries and
    /// ejections.
    fn instant(&self) -> Instant {
        Instant(
            u64::try_from(self.steady())
                .unwrap_or(0)
                .saturating_mul(1_000),
        )
    }
    /// Uniformly random bits, for ids and for the jitter of retries.
    fn random(&self) -> u128;
}

/// Which endpoint of which proxy handles a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyIdentity {
    /// The variable `organization.name`.
    pub organization: String,
    /// The variable `environment.name`.
    pub environment: String,
    /// The variable `apiproxy.name`.
    pub proxy: String,
    /// The variable `apiproxy.revision`.
    pub revision: u32,
    /// The variable `proxy.name`.
    pub endpoint: String,
    /// The variable `proxy.basepath`.
    pub base_path: String,
}

/// What the node knows about the connection of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientFacts {
    /// The address of the peer. For a call from another proxy it is `127.0.0.1`.
    pub ip: String,
    /// The variable `client.port`.
    pub port: u16,
    /// `http` or `https`.
    pub scheme: String,
    /// The `Host` of the client's request.
    pub host: String,
    /// The client's identity for rate limits, even behind a trusted proxy: its address or, with
    /// IPv6, its network.
    pub network: Option<IpAddr>,
}

/// The values of the `target.*` variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TargetFacts {
    pub name: String,
    pub url: String,
    /// Whether the bundle itself names the host of `url`.
    pub(crate) is_trusted: bool,
    pub scheme: String,
    pub host: String,
    pub port: u16,
    pub base_path: String,
    pub(crate) sent_at: i64,
    /// The path and query that were sent to the target. Empty if it was not called, or if the proxy
    /// does not read them.
    pub(crate) request_uri: String,
    pub(crate) received_at: i64,
}

/// The choice of a load balancer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BalancingFacts {
    pub server: String,
    pub failed: Vec<String>,
    pub(crate) is_fallback: bool,
}

/// Where the flow resumes after a policy has produced the response early. No target is called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FlowShortcut {
    /// The flow continues with the response flow of the proxy endpoint.
    ToResponse,
    /// The current request flow finishes first, so its later checks can still refuse the request.
    /// Then the flow continues as for `ToResponse`.
    AfterRequestFlow,
    /// The flow continues after the step of the response flow that has this name.
    AfterStep(String),
}

/// What the node knows about a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct FlowFacts {
    pub proxy: Arc<ProxyIdentity>,
    pub client: ClientFacts,
    /// The client's path after the base path.
    pub path_suffix: String,
    /// Set if servers may read the client's path in several ways.
    pub(crate) unclear_path: Option<UnclearPath>,
    /// The path and query as the client has sent them.
    pub(crate) client_uri: String,
    pub(crate) message_id: String,
    pub(crate) received_at: i64,
    pub(crate) sent_at: i64,
    /// The name of the route rule, and that of its target.
    pub route: Option<(String, String)>,
    pub target: Option<TargetFacts>,
    pub(crate) balancing: Option<BalancingFacts>,
    pub(crate) flow_name: String,
    /// The description of the current conditional flow.
    pub(crate) flow_description: String,
    pub(crate) is_error: bool,
    /// Whether the flows of a target endpoint are running.
    pub(crate) is_at_target: bool,
    pub(crate) shortcut: Option<FlowShortcut>,
    /// Whether a step has changed the request as a `response` or a `message`. A route without a
    /// target then echoes its body.
    pub(crate) echoes_body: bool,
    /// The indexes of the conditional flows that the request has taken, in the proxy endpoint and
    /// in the target.
    pub(crate) chosen_flows: [Vec<usize>; 2],
    /// Whether a step has replaced the request with a new message.
    pub(crate) is_request_replaced: bool,
    /// The headers of a CORS policy. The client gets them with any response.
    pub(crate) cors: Option<Box<HeaderMap>>,
    /// The permit for the call to a target with a concurrency cap.
    pub(crate) call_permit: Option<Arc<ConcurrencyPermit>>,
    /// When the time limit of the whole request ends, in milliseconds since 1970.
    pub(crate) deadline: Option<i64>,
}

/// A function that reads one built-in variable.
pub(crate) type ContextReader = fn(&FlowFacts, &dyn FlowClock) -> Option<FlowValue>;

fn text(value: &str) -> Option<FlowValue> {
    Some(value.into())
}

fn time(clock: &dyn FlowClock) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(clock.now()).unwrap_or_default()
}

/// Formats a timestamp as a date. Returns `None` for 0, which means that the event has not
/// happened.
fn format_date(milliseconds: i64) -> Option<FlowValue> {
    if milliseconds <= 0 {
        return None;
    }
    let time = DateTime::from_timestamp_millis(milliseconds)?;
    Some(time.format("%a, %d %b %Y %H:%M:%S UTC").to_string().into())
}

/// Returns one component of the current time, such as the hour.
fn part(clock: &dyn FlowClock, part: impl FnOnce(DateTime<Utc>) -> u32) -> Option<FlowValue> {
    Some(FlowValue::Integer(part(time(clock)).into()))
}

/// A random UUID (version 4).
pub(crate) fn uuid(clock: &dyn FlowClock) -> String {
    // Overwrite the bits that hold the version (4) and the variant (binary 10).
    let bits = (clock.random() & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
    let hex = format!("{bits:032x}");
    [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ]
    .join("-")
}

/// Returns the reader of a built-in variable, or `None` if there is no such variable.
pub(crate) fn reader(name: &str) -> Option<ContextReader> {
    time_reader(name)
        .or_else(|| target_reader(name))
        .or_else(|| client_reader(name))
}

fn client_url(facts: &FlowFacts) -> String {
    format!(
        "{}://{}{}",
        facts.client.scheme, facts.client.host, facts.client_uri
    )
}

fn client_reader(name: &str) -> Option<ContextReader> {
    Some(match name {
        "proxy.basepath" | "apiproxy.basepath" => |facts, _| text(&facts.proxy.base_path),
        "application.basepath" => |_, _| text("/"),
        "proxy.pathsuffix" => |facts, _| text(&facts.path_suffix),
        "proxy.name" => |facts, _| text(&facts.proxy.endpoint),
        "proxy.url" => |facts, _| Some(client_url(facts).into()),
        // Apigee leaves the port of the target out.
        "request.url" => |facts, _| match &facts.target {
            Some(TargetFacts {
                scheme,
                host,
                request_uri,
                ..
            }) if !host.is_empty() && !request_uri.is_empty() => {
                Some(format!("{scheme}://{host}{request_uri}").into())
            }
            Some(_) | None => Some(client_url(facts).into()),
        },
        "virtualhost.name" => |facts, _| {
            text(if facts.client.scheme == "https" {
                "secure"
            } else {
                "default"
            })
        },
        "proxy.client.ip" | "client.ip" => |facts, _| text(&facts.client.ip),
        "client.port" => |facts, _| Some(i64::from(facts.client.port).into()),
        "client.host" => |facts, _| text(&facts.client.host),
        "client.scheme" => |facts, _| text(&facts.client.scheme),
        "client.ssl.enabled" | "virtualhost.ssl.enabled" => {
            |facts, _| Some((facts.client.scheme == "https").into())
        }
        "client.received.start.timestamp" | "client.received.end.timestamp" => {
            |facts, _| Some(facts.received_at.into())
        }
        "client.sent.start.timestamp" | "client.sent.end.timestamp" => |facts, _| {
            if facts.sent_at > 0 {
                Some(facts.sent_at.into())
            } else {
                None
            }
        },
        "apiproxy.name" => |facts, _| text(&facts.proxy.proxy),
        "apiproxy.revision" => |facts, _| Some(i64::from(facts.proxy.revision).into()),
        "organization.name" => |facts, _| text(&facts.proxy.organization),
        "environment.name" => |facts, _| text(&facts.proxy.environment),
        "messageid" => |facts, _| text(&facts.message_id),
        "current.flow.name" => |facts, _| text(&facts.flow_name),
        "current.flow.description" => |facts, _| text(&facts.flow_description),
        "is.error" => |facts, _| Some(facts.is_error.into()),
        _ => return None,
    })
}

fn target_reader(name: &str) -> Option<ContextReader> {
    Some(match name {
        // The `ingress.*` variables are for routes without a bundle. The actor is read from the
        // path in the same way as when it is called.
        "ingress.client" => |facts, _| {
            facts
                .client
                .network
                .map(|network| network.to_string().into())
        },
        "ingress.actor.id" => |facts, _| {
            let (id, _) = split_actor_path(facts.path_suffix.trim_start_matches('/'))?;
            Some(id.into())
        },
        "ingress.actor.method" => |facts, _| {
            let (_, method) = split_actor_path(facts.path_suffix.trim_start_matches('/'))?;
            Some(method.into())
        },
        "route.name" => |facts, _| facts.route.as_ref().and_then(|(name, _)| text(name)),
        "route.target" => |facts, _| facts.route.as_ref().and_then(|(_, target)| text(target)),
        "target.name" => |facts, _| facts.target.as_ref().and_then(|target| text(&target.name)),
        "target.url" => |facts, _| facts.target.as_ref().and_then(|target| text(&target.url)),
        "target.host" => |facts, _| facts.target.as_ref().and_then(|target| text(&target.host)),
        // A host name is resolved only when the connection opens, so this is set only if the host
        // is an address.
        "target.ip" => |facts, _| {
            let host = &facts.target.as_ref()?.host;
            if host.parse::<IpAddr>().is_ok() {
                text(host)
            } else {
                None
            }
        },
        "target.port" => |facts, _| {
            facts
                .target
                .as_ref()
                .map(|target| i64::from(target.port).into())
        },
        "target.scheme" => |facts, _| {
            facts
                .target
                .as_ref()
                .and_then(|target| text(&target.scheme))
        },
        "target.ssl.enabled" => |facts, _| {
            facts
                .target
                .as_ref()
                .map(|target| (target.scheme == "https").into())
        },
        "target.copy.pathsuffix" | "target.copy.queryparams" => |_, _| Some(true.into()),
        "target.basepath" => |facts, _| {
            facts
                .target
                .as_ref()
                .and_then(|target| text(&target.base_path))
        },
        "target.sent.start.timestamp" | "target.sent.end.timestamp" => {
            |facts, _| facts.target.as_ref().map(|target| target.sent_at.into())
        }
        "target.received.start.timestamp" | "target.received.end.timestamp" => |facts, _| {
            facts
                .target
                .as_ref()
                .map(|target| target.received_at.into())
        },
        "loadbalancing.targetserver" => |facts, _| {
            facts
                .balancing
                .as_ref()
                .and_then(|choice| text(&choice.server))
        },
        "loadbalancing.failedservers" => |facts, _| {
            facts
                .balancing
                .as_ref()
                .and_then(|choice| text(&format!("[{}]", choice.failed.join(", "))))
        },
        "loadbalancing.isfallback" => |facts, _| {
            facts
                .balancing
                .as_ref()
                .map(|choice| choice.is_fallback.into())
        },
        _ => return None,
    })
}

fn time_reader(name: &str) -> Option<ContextReader> {
    Some(match name {
        "system.timestamp" => |_, clock| Some(clock.now().into()),
        "system.uuid" => |_, clock| Some(uuid(clock).into()),
        "client.received.start.time" | "client.received.end.time" => {
            |facts, _| format_date(facts.received_at)
        }
        "client.sent.start.time" | "client.sent.end.time" => |facts, _| format_date(facts.sent_at),
        "target.sent.start.time" | "target.sent.end.time" => {
            |facts, _| format_date(facts.target.as_ref()?.sent_at)
        }
        "target.received.start.time" | "target.received.end.time" => {
            |facts, _| format_date(facts.target.as_ref()?.received_at)
        }
        "system.time" => |_, clock| format_date(clock.now()),
        "system.time.year" => |_, clock| Some(i64::from(time(clock).year()).into()),
        "system.time.month" => |_, clock| part(clock, |time| time.month()),
        "system.time.day" => |_, clock| part(clock, |time| time.day()),
        "system.time.dayofweek" => {
            |_, clock| part(clock, |time| time.weekday().num_days_from_sunday() + 1)
        }
        "system.time.hour" => |_, clock| part(clock, |time| time.hour()),
        "system.time.minute" => |_, clock| part(clock, |time| time.minute()),
        "system.time.second" => |_, clock| part(clock, |time| time.second()),
        "system.time.millisecond" => |_, clock| part(clock, |time| time.timestamp_subsec_millis()),
        "system.time.zone" => |_, _| text("UTC"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestClock;

    impl FlowClock for TestClock {
        fn now(&self) -> i64 {
            1_494_390_266_007
        }

        fn random(&self) -> u128 {
            u128::MAX
        }
    }

    #[test]
    fn the_node_knows_the_time_and_the_client() {
        let client = ClientFacts {
            host: "shop".to_owned(),
            scheme: "https".to_owned(),
            ..ClientFacts::default()
        };
        let facts = FlowFacts {
            client,
            client_uri: "/a?b=1".to_owned(),
            ..FlowFacts::default()
        };
        let read =
            |name: &str| reader(name).unwrap()(&facts, &TestClock).map(|value| value.to_text());
        for (name, value) in [
            ("system.time", "Wed, 10 May 2017 04:24:26 UTC"),
            ("system.time.dayofweek", "4"),
            ("system.time.millisecond", "7"),
            ("system.uuid", "ffffffff-ffff-4fff-bfff-ffffffffffff"),
            ("proxy.url", "https://shop/a?b=1"),
            ("client.ssl.enabled", "true"),
            ("is.error", "false"),
        ] {
            assert_eq!(read(name).as_deref(), Some(value), "{name}");
        }
        assert_eq!(read("target.name"), None);
        for (host, ip) in [
            ("10.0.0.1", Some("10.0.0.1")),
            ("::1", Some("::1")),
            ("stub", None),
        ] {
            let target = Some(TargetFacts {
                host: host.to_owned(),
                ..TargetFacts::default()
            });
            let found = reader("target.ip").unwrap()(
                &FlowFacts {
                    target,
                    ..FlowFacts::default()
                },
                &TestClock,
            );
            assert_eq!(found.map(|value| value.to_text()).as_deref(), ip);
        }
        assert!(reader("mine").is_none());
    }
}
