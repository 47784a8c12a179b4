//! A node in the test's process. It has real links, and sends any bytes over them.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_config::{DEFAULT_CLUSTER, ProofSource};
use callboard_machine::meta::{LATEST_PROTOCOL, MetaCommand, MetaRow, OLDEST_PROTOCOL};
use callboard_network::mtls::gateway::GatewayKey;
use callboard_network::mtls::{AuthorityKey, SecuredLinks, SpiffeId, TlsMaterial, token};
use callboard_network::peer::{
    AddressDirectory, Kind, NodeIdentity, NodeLinks, PeerConfig, PeerError, PeerFailure, PeerLane,
    TRANSPORT, request_certificate,
};
use callboard_proto::calls::{self as wire, actor_error::Code};
use callboard_proto::peer::{EnrolRequest, enrol_request::Proof};
use callboard_raft::{MetaUpdate, Storable};
use callboard_tests::enrolment;
use callboard_tests::node::Node;
use callboard_tests::wait::TIMEOUT;
use callboard_types::NodeId;
use prost::Message;

use super::inbox::{Inbox, Responder, split_first_line, with_first_line};
use super::table::find_kind;

/// How a call has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Answered(Bytes),
    /// Refused because of its sender.
    Forbidden,
    /// The node has no handler for the call, or does not own the partition.
    NotServed,
    /// Refused for any other reason.
    Rejected(String),
    /// No response has arrived.
    Unanswered(PeerError),
}

impl From<PeerFailure> for Outcome {
    fn from(failure: PeerFailure) -> Self {
        let owner_error = wire::ActorError::decode(failure.detail.clone()).unwrap_or_default();
        let has_no_handler = failure.code == TRANSPORT && failure.text.contains("not served");

        if failure.is_forbidden() || owner_error.code() == Code::Forbidden {
            Self::Forbidden
        } else if has_no_handler || owner_error.code() == Code::NotServing {
            Self::NotServed
        } else {
            Self::Rejected(format!("{failure} {owner_error:?}"))
        }
    }
}

/// The key and the token with which a sidecar of `dev/blog` gets its certificates.
pub struct Applicant {
    key: GatewayKey,
    request: EnrolRequest,
    secured: SecuredLinks,
    issuer: String,
}

impl Applicant {
    pub async fn enrol(storage: &Node) -> Self {
        let text = enrolment::sidecar_token(storage, "dev", "blog").await;
        let config = token::decode_enrolment(&text).expect("an enrolment token");
        let ProofSource::Token(secret) = config.proof else {
            panic!("the token has no secret");
        };

        let key = GatewayKey::from_secret(&token::generate()).expect("a key");
        let material = key.unenrolled_material(AuthorityKey(config.authority));
        let request = EnrolRequest {
            public_key: key.public_key(),
            role: config.role.name().to_owned(),
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            trust_domain: "public".to_owned(),
            proof: Some(Proof::EnrolmentToken(Bytes::copy_from_slice(&secret.0))),
        };
        let applicant = Self {
            key,
            request,
            secured: SecuredLinks::new(material.expect("valid keys")),
            issuer: storage.peer().to_string(),
        };

        applicant.renew().await;
        applicant
    }

    pub async fn renew(&self) {
        let (request, tasks) = (self.request.clone(), Tasks::new());
        let signed = request_certificate(&self.issuer, &self.secured, request, &tasks).await;
        let material = self.key.material(&signed.expect("a certificate"));
        self.secured.replace(material.expect("it fits the key"));
    }
}

/// A node that has joined the cluster. Clones share it.
#[derive(Clone)]
pub struct Peer {
    pub links: NodeLinks,
    pub inbox: Inbox,
    pub address: SocketAddr,
    pub node_start: u64,
    pub storage: NodeId,
    /// The meta state, as this node got it when it joined.
    pub meta: Vec<MetaRow>,
}

impl Peer {
    pub async fn enrolled(storage: &Node, applicant: &Applicant, respond: Responder) -> Self {
        let secured = applicant.secured.clone();
        Self::join(storage, applicant.key.node(), secured, respond).await
    }

    /// Starts a full member. It removes its record at once, so that no node waits for it.
    pub async fn with_join_token(storage: &Node) -> Self {
        let secret = token::decode(&enrolment::print_token(storage, &[]).await);
        let name = SpiffeId::parse("spiffe://public/ns/test/member").expect("a name");
        let ring = [secret.expect("a join token")];
        let material = TlsMaterial::from_ring(&ring, 1, &name, clock::wall());

        let node = NodeId(rand::random());
        let secured = SecuredLinks::new(material.expect("valid keys"));
        let member = Self::join(storage, node, secured, Arc::new(|_, _| None)).await;

        let command = MetaCommand::RemoveNode { node }.encode();
        let leave = wire::Propose { command }.encode_to_vec();
        member.fetch(member.storage, "Propose", leave.into()).await;
        member
    }

    async fn join(storage: &Node, node: NodeId, secured: SecuredLinks, respond: Responder) -> Self {
        let identity = NodeIdentity {
            cluster: None,
            cluster_name: DEFAULT_CLUSTER.to_owned(),
            recovery_generation: 0,
            protocol: OLDEST_PROTOCOL,
            node,
            node_name: "peer".to_owned(),
        };
        let config = PeerConfig {
            connect_wait: TIMEOUT,
            ..PeerConfig::default()
        };
        let links = NodeLinks::new(config, identity, AddressDirectory::new(), Tasks::new());
        links.secure(Some(secured));

        let inbox = Inbox::default();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("an address");
        let handlers = inbox.handlers(respond);
        links.serve(listener, handlers).expect("accept links");
        links.serve_requests(Arc::new(inbox.clone()));

        let node_start = clock::wall().as_micros().unsigned_abs();
        let request = join_request(node, node_start, address);
        let seed = storage.peer().to_string();
        let joined = links.identify_and_request(&seed, &request, TIMEOUT).await;
        let (storage, joined) = joined.expect("the node joins");
        inbox.record(&joined.update);
        let (_, state) = MetaUpdate::decode(&joined.update)
            .expect("an update")
            .into_state();
        let meta: Vec<_> = state.rows().collect();

        links.set_identity(NodeIdentity {
            cluster: storage.cluster,
            recovery_generation: storage.recovery_generation,
            ..NodeIdentity::clone(&links.identity())
        });
        for row in &meta {
            if let MetaRow::Node(node, record) = row {
                links.directory().set(*node, vec![record.address.clone()]);
            }
        }
        Self {
            links,
            inbox,
            address,
            node_start,
            storage: storage.node,
            meta,
        }
    }

    pub fn node(&self) -> NodeId {
        self.links.identity().node
    }

    /// Returns the sidecar of `prod/bank`.
    pub fn bank(&self) -> NodeId {
        let bank = self.meta.iter().find_map(|row| match row {
            MetaRow::Node(node, record) => {
                let is_bank = record.gateway.as_ref()?.is_app("prod", "bank");
                is_bank.then_some(*node)
            }
            _ => None,
        });
        bank.expect("the bank is registered")
    }

    /// Sends a call over a link, and records the response.
    pub async fn send(&self, to: NodeId, call: &str, body: Bytes, timeout: Duration) -> Outcome {
        let (kind, framed) = match find_kind(call) {
            Some(kind) => (kind, body),
            None => (Kind::Question, with_first_line(call, &body)),
        };

        match self
            .links
            .call(to, PeerLane::Calls, kind, framed, timeout)
            .await
        {
            Ok(response) => {
                self.inbox.record(&response);
                Outcome::Answered(match kind {
                    Kind::Question => split_first_line(&response).1,
                    _ => response,
                })
            }
            Err(PeerError::Refused(failure)) => {
                self.inbox.record(failure.text.as_bytes());
                self.inbox.record(&failure.detail);
                failure.into()
            }
            Err(error) => {
                self.inbox.record(error.to_string().as_bytes());
                Outcome::Unanswered(error)
            }
        }
    }

    /// Sends a call that must succeed, and returns its response.
    pub async fn fetch(&self, to: NodeId, call: &str, body: Bytes) -> Bytes {
        match self.send(to, call, body, TIMEOUT).await {
            Outcome::Answered(response) => response,
            other => panic!("{call}: {other:?}"),
        }
    }
}

/// Builds the request with which a gateway joins.
pub fn join_request(node: NodeId, node_start: u64, address: SocketAddr) -> wire::Join {
    wire::Join {
        node: node.0,
        cluster_name: DEFAULT_CLUSTER.to_owned(),
        name: "peer".to_owned(),
        incarnation: node_start,
        address: address.to_string(),
        protocol: LATEST_PROTOCOL,
        ..wire::Join::default()
    }
}
