//! The scenarios of the Dapr API benchmark, and the requests that each of them sends. Requests are
//! encoded before a run, so that the load generator spends no time on that.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use callboard_proto::dapr::runtime::InvokeActorRequest;
use prost::Message;

use crate::app::EchoProtocol;
use crate::wire::PreparedRequest;
use crate::{grpc, http};

/// The gRPC method that is called. The echo app accepts every method.
const ECHO_METHOD: &str = "/callboard.bench.Echo/Echo";

/// One kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scenario {
    /// The echo app without a sidecar. The other scenarios are compared with it.
    Direct,
    /// Service invocation of the same method through the sidecar.
    Invoke,
    /// An actor method that responds immediately, on many actors.
    Noop,
    /// An actor method that reads and writes state, on many actors.
    ReadWrite,
    /// `Noop` on a single actor, so that its turns wait for each other.
    HotNoop,
    /// `ReadWrite` on a single actor.
    HotReadWrite,
    /// `Noop` over the gRPC API.
    GrpcNoop,
    /// A gRPC service of the app, called through the sidecar's gRPC proxy.
    GrpcProxy,
    /// A write to the state store `statestore`, on many keys. All keys of an app are in one
    /// partition.
    State,
}

impl Scenario {
    pub const ALL: [Self; 9] = [
        Self::Direct,
        Self::Invoke,
        Self::Noop,
        Self::ReadWrite,
        Self::HotNoop,
        Self::HotReadWrite,
        Self::GrpcNoop,
        Self::GrpcProxy,
        Self::State,
    ];

    /// The name on the command line and in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Invoke => "invoke",
            Self::Noop => "noop",
            Self::ReadWrite => "rw",
            Self::HotNoop => "hot-noop",
            Self::HotReadWrite => "hot-rw",
            Self::GrpcNoop => "grpc-noop",
            Self::GrpcProxy => "grpc-proxy",
            Self::State => "state",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|scenario| scenario.name() == name)
    }

    /// Returns the address to send the requests to, or `None` if the target does not support the
    /// scenario.
    pub const fn address(self, target: &SidecarTarget) -> Option<SocketAddr> {
        match (target.protocol, self) {
            (EchoProtocol::Http, Self::Direct) => target.app,
            (
                EchoProtocol::Http,
                Self::Invoke
                | Self::Noop
                | Self::ReadWrite
                | Self::HotNoop
                | Self::HotReadWrite
                | Self::State,
            ) => Some(target.dapr),
            (EchoProtocol::Http, Self::GrpcNoop) | (EchoProtocol::Grpc, Self::GrpcProxy) => {
                target.dapr_grpc
            }
            (EchoProtocol::Http | EchoProtocol::Grpc, _) => None,
        }
    }

    /// Returns a message that tells the user what the scenario requires.
    pub const fn requirement(self) -> &'static str {
        match self {
            Self::Direct => "it needs --app and an app that speaks HTTP",
            Self::Invoke
            | Self::Noop
            | Self::ReadWrite
            | Self::HotNoop
            | Self::HotReadWrite
            | Self::State => "it needs an app that speaks HTTP",
            Self::GrpcNoop => "it needs --dapr-grpc and an app that speaks HTTP",
            Self::GrpcProxy => "it needs --dapr-grpc and --app-protocol grpc",
        }
    }

    /// Whether each call is a turn of an actor.
    pub const fn is_turn(self) -> bool {
        match self {
            Self::Noop | Self::ReadWrite | Self::HotNoop | Self::HotReadWrite | Self::GrpcNoop => {
                true
            }
            Self::Direct | Self::Invoke | Self::GrpcProxy | Self::State => false,
        }
    }

    /// Whether each call is a durable write.
    pub const fn is_write(self) -> bool {
        match self {
            Self::ReadWrite | Self::HotReadWrite | Self::State => true,
            Self::Direct
            | Self::Invoke
            | Self::Noop
            | Self::HotNoop
            | Self::GrpcNoop
            | Self::GrpcProxy => false,
        }
    }
}

/// A sidecar and its app.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarTarget {
    /// The sidecar's HTTP API.
    pub dapr: SocketAddr,
    /// The sidecar's gRPC API, if known.
    pub dapr_grpc: Option<SocketAddr>,
    /// The app's address, if known.
    pub app: Option<SocketAddr>,
    /// The protocol of the app.
    pub protocol: EchoProtocol,
    pub app_id: String,
    pub actor_type: String,
    pub token: Option<String>,
    /// The number of actors that are called.
    pub actors: usize,
    /// The size of each request's body in bytes.
    pub body_bytes: usize,
    /// Part of the actor ids, so that each run has new actors.
    pub run_id: String,
}

/// Builds the requests of `scenario`. Returns `None` if the target does not support it.
pub fn requests(scenario: Scenario, target: &SidecarTarget) -> Option<Arc<[PreparedRequest]>> {
    let address = scenario.address(target)?;
    let post = |path: String| PreparedRequest::from(target.post(address, &path));
    let actor_calls = |method: &str, actors: usize| -> Arc<[PreparedRequest]> {
        (0..actors)
            .map(|n| post(target.actor_path(&n.to_string(), &format!("method/{method}"))))
            .collect()
    };

    Some(match scenario {
        Scenario::Direct => Arc::from([post("/echo".to_owned())]),
        Scenario::Invoke => {
            Arc::from([post(format!("/v1.0/invoke/{}/method/echo", target.app_id))])
        }
        Scenario::Noop => actor_calls("noop", target.actors),
        Scenario::ReadWrite => actor_calls("rw", target.actors),
        Scenario::HotNoop => Arc::from([post(target.actor_path("hot", "method/noop"))]),
        Scenario::HotReadWrite => Arc::from([post(target.actor_path("hot", "method/rw"))]),
        Scenario::GrpcNoop => (0..target.actors)
            .map(|n| target.invoke_actor(address, n))
            .collect::<Option<_>>()?,
        Scenario::GrpcProxy => Arc::from([target.proxied_call(address)?]),
        Scenario::State => (0..target.actors)
            .map(|n| PreparedRequest::from(target.save(n)))
            .collect(),
    })
}

impl SidecarTarget {
    fn actor_path(&self, id: &str, suffix: &str) -> String {
        format!(
            "/v1.0/actors/{}/{}-{id}/{suffix}",
            self.actor_type, self.run_id
        )
    }

    fn post(&self, address: SocketAddr, path: &str) -> Bytes {
        self.post_body(address, path, "text/plain", &self.payload())
    }

    fn payload(&self) -> Vec<u8> {
        vec![b'x'; self.body_bytes]
    }

    fn save(&self, number: usize) -> Bytes {
        let body = format!(
            r#"[{{"key":"{}-{number}","value":"{}"}}]"#,
            self.run_id,
            "x".repeat(self.body_bytes)
        );
        self.save_items(body.as_bytes())
    }

    /// Builds the request that writes a JSON list of items to the state store.
    pub fn save_items(&self, items: &[u8]) -> Bytes {
        self.post_body(
            self.dapr,
            "/v1.0/state/statestore",
            "application/json",
            items,
        )
    }

    /// Builds the call that makes an actor write a value of `length` bytes.
    pub fn fill(&self, actor: usize, length: usize) -> Bytes {
        let path = self.actor_path(&actor.to_string(), "method/fill");
        self.post_body(
            self.dapr,
            &path,
            "text/plain",
            length.to_string().as_bytes(),
        )
    }

    fn invoke_actor(&self, address: SocketAddr, number: usize) -> Option<PreparedRequest> {
        let message = InvokeActorRequest {
            actor_type: self.actor_type.clone(),
            actor_id: format!("{}-{number}", self.run_id),
            method: "noop".to_owned(),
            data: self.payload().into(),
            ..InvokeActorRequest::default()
        };
        self.grpc_call(
            address,
            "/dapr.proto.runtime.v1.Dapr/InvokeActor",
            &[],
            &message,
        )
    }

    fn proxied_call(&self, address: SocketAddr) -> Option<PreparedRequest> {
        self.grpc_call(
            address,
            ECHO_METHOD,
            &[("dapr-app-id", &self.app_id)],
            &self.payload(),
        )
    }

    fn grpc_call(
        &self,
        address: SocketAddr,
        path: &str,
        metadata: &[(&'static str, &str)],
        message: &impl Message,
    ) -> Option<PreparedRequest> {
        let token = self.token.as_deref().map(|token| ("dapr-api-token", token));
        let metadata: Vec<_> = metadata.iter().copied().chain(token).collect();
        grpc::GrpcCall::new(address, path, &metadata, message).map(PreparedRequest::Grpc)
    }

    fn post_body(&self, address: SocketAddr, path: &str, content_type: &str, body: &[u8]) -> Bytes {
        let mut headers = vec![("content-type", content_type)];
        // Only the sidecar needs the token; the app does not.
        if address == self.dapr
            && let Some(token) = self.token.as_deref()
        {
            headers.push(("dapr-api-token", token));
        }
        http::request("POST", path, &address.to_string(), &headers, body)
    }

    /// Builds the request that registers reminder `number`. It fires once at `due`, in microseconds
    /// since 1970.
    pub fn reminder(&self, number: usize, due: u64) -> Bytes {
        let path = self.actor_path(
            &(number % self.actors.max(1)).to_string(),
            &format!("reminders/r-{number}"),
        );
        let body = format!(r#"{{"data":{{"due":{due}}},"dueTime":"{}"}}"#, rfc3339(due));
        self.post_body(self.dapr, &path, "application/json", body.as_bytes())
    }
}

/// Formats microseconds since the Unix epoch as the Dapr API expects them.
fn rfc3339(micros: u64) -> String {
    let time = chrono::DateTime::from_timestamp_micros(i64::try_from(micros).unwrap_or(i64::MAX))
        .unwrap_or_default();
    time.to_rfc3339_opts(chrono::SecondsFormat::Micros, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target() -> SidecarTarget {
        SidecarTarget {
            dapr: "127.0.0.1:3500".parse().unwrap(),
            dapr_grpc: Some("127.0.0.1:50001".parse().unwrap()),
            app: Some("127.0.0.1:8080".parse().unwrap()),
            protocol: EchoProtocol::Http,
            app_id: "shop".into(),
            actor_type: "cat".into(),
            token: Some("t".into()),
            actors: 3,
            body_bytes: 4,
            run_id: "r1".into(),
        }
    }

    fn text(scenario: Scenario) -> Vec<String> {
        let text = |request: &PreparedRequest| match request {
            PreparedRequest::Http(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
            other @ (PreparedRequest::Grpc(_) | PreparedRequest::Nats(_)) => panic!("{other:?}"),
        };
        requests(scenario, &target())
            .unwrap()
            .iter()
            .map(text)
            .collect()
    }

    #[test]
    fn each_scenario_sends_its_requests() {
        let starts = [
            (
                Scenario::Direct,
                1,
                "POST /echo HTTP/1.1\r\nhost: 127.0.0.1:8080\r\n",
            ),
            (
                Scenario::Invoke,
                1,
                "POST /v1.0/invoke/shop/method/echo HTTP/1.1\r\n",
            ),
            (
                Scenario::Noop,
                3,
                "POST /v1.0/actors/cat/r1-0/method/noop HTTP/1.1\r\n",
            ),
            (
                Scenario::ReadWrite,
                3,
                "POST /v1.0/actors/cat/r1-0/method/rw HTTP/1.1\r\n",
            ),
            (
                Scenario::HotNoop,
                1,
                "POST /v1.0/actors/cat/r1-hot/method/noop HTTP/1.1\r\n",
            ),
            (
                Scenario::HotReadWrite,
                1,
                "POST /v1.0/actors/cat/r1-hot/method/rw HTTP/1.1\r\n",
            ),
        ];
        for (scenario, count, start) in starts {
            let requests = text(scenario);
            assert_eq!(requests.len(), count, "{scenario:?}");
            assert!(requests[0].starts_with(start), "{}", requests[0]);
            assert!(
                requests[0].ends_with("content-length: 4\r\n\r\nxxxx"),
                "{}",
                requests[0]
            );
            assert_eq!(
                requests[0].contains("dapr-api-token: t\r\n"),
                scenario != Scenario::Direct,
                "{scenario:?}"
            );
        }
    }

    #[test]
    fn each_write_to_the_state_store_has_a_key_of_its_own() {
        let request = text(Scenario::State).remove(2);
        assert!(
            request.starts_with("POST /v1.0/state/statestore HTTP/1.1\r\n"),
            "{request}"
        );
        assert!(
            request.ends_with(r#"[{"key":"r1-2","value":"xxxx"}]"#),
            "{request}"
        );
    }

    #[test]
    fn direct_needs_the_address_of_the_app() {
        assert!(
            requests(
                Scenario::Direct,
                &SidecarTarget {
                    app: None,
                    ..target()
                }
            )
            .is_none()
        );
    }

    #[test]
    fn grpc_scenarios_depend_on_the_protocol_of_the_app() {
        let over_grpc = |scenario, protocol| {
            let requests = requests(
                scenario,
                &SidecarTarget {
                    protocol,
                    ..target()
                },
            )?;
            Some((
                requests.len(),
                matches!(requests[0], PreparedRequest::Grpc(_)),
            ))
        };
        assert_eq!(
            over_grpc(Scenario::GrpcNoop, EchoProtocol::Http),
            Some((3, true))
        );
        assert_eq!(
            over_grpc(Scenario::GrpcProxy, EchoProtocol::Grpc),
            Some((1, true))
        );
        assert_eq!(over_grpc(Scenario::GrpcProxy, EchoProtocol::Http), None);
        assert_eq!(over_grpc(Scenario::Noop, EchoProtocol::Grpc), None);
    }

    #[test]
    fn a_reminder_contains_its_due_time_as_data() {
        let request =
            String::from_utf8(target().reminder(4, 1_500_000_000_250_000).to_vec()).unwrap();
        assert!(
            request.starts_with("POST /v1.0/actors/cat/r1-1/reminders/r-4 HTTP/1.1\r\n"),
            "{request}"
        );
        let body = request.split("\r\n\r\n").nth(1).unwrap();
        assert_eq!(
            body,
            r#"{"data":{"due":1500000000250000},"dueTime":"2017-07-14T02:40:00.250000Z"}"#
        );
    }

    #[test]
    fn names_are_parsed_back() {
        for scenario in Scenario::ALL {
            assert_eq!(Scenario::parse(scenario.name()), Some(scenario));
        }
        assert_eq!(Scenario::parse("x"), None);
    }
}
