//! The handlers of the cluster API for enrolled gateways. They list and make enrolment tokens, and
//! revoke *proofs*: the tokens and pods with which gateways have enrolled.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_admin::enrolment::{
    CreatedToken, EnrolmentList, ListedEnrolmentToken, ListedGateway, ListedIdentity,
    RevocationOutcome, RevokedProof,
};
use callboard_admin::requests::{CreateEnrolmentToken, ListEnrolments, RevokeProofs};
use callboard_cluster::enrolment::Error;
use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::meta::MetaState;
use callboard_network::queries::{distinct_name, unregistered_name};
use callboard_types::{GatewayIdentity, GatewayRole, NodeId, ProofId};
use callboard_util::human::rfc3339;

use crate::context::NodeContext;

/// An enrolled gateway that is registered or running.
struct KnownGateway {
    node: NodeId,
    name: String,
    identity: GatewayIdentity,
}

pub async fn list(node: &NodeContext, _: ListEnrolments) -> Result<EnrolmentList, ApiError> {
    let state = node.cluster.joined.meta.state();
    let view = node.cluster.gossip.view().borrow().clone();

    let tokens = state.enrolment_tokens.iter().map(|(proof, token)| {
        let identity = GatewayIdentity {
            role: token.role,
            namespace: token.namespace.clone(),
            app_id: token.app_id.clone(),
            proof: *proof,
        };
        ListedEnrolmentToken {
            identity: listed_identity(&state, &identity),
            expires_at: rfc3339(token.expires_at),
        }
    });
    let revoked = state.revoked.iter().map(|(proof, at)| RevokedProof {
        proof: proof.to_string(),
        revoked_at: rfc3339(*at),
    });

    Ok(EnrolmentList {
        tokens: tokens.collect(),
        gateways: listed_gateways(&state, known_gateways(&state, &view)),
        revoked: revoked.collect(),
    })
}

pub async fn create_token(
    node: &NodeContext,
    request: CreateEnrolmentToken,
) -> Result<CreatedToken, ApiError> {
    let role = if request.ingress {
        GatewayRole::Ingress
    } else {
        GatewayRole::Sidecar
    };
    let valid_for = Duration::from_secs(request.seconds.0.into());

    let token = node
        .cluster
        .create_enrolment_token(role, &request.namespace, &request.app, valid_for)
        .await
        .map_err(enrolment_error)?;
    Ok(CreatedToken {
        token: token.text,
        proof: token.proof.to_string(),
        expires_at: rfc3339(token.expires_at),
    })
}

pub async fn revoke(
    node: &NodeContext,
    request: RevokeProofs,
) -> Result<RevocationOutcome, ApiError> {
    let meta = &node.cluster.joined.meta;
    let view = node.cluster.gossip.view().borrow().clone();
    let mut gateways = known_gateways(&meta.state(), &view);
    let proofs = select_proofs(&meta.state(), &gateways, &request)?;
    gateways.retain(|gateway| proofs.contains(&gateway.identity.proof));

    node.cluster
        .revoke(proofs.iter().copied().collect())
        .await
        .map_err(enrolment_error)?;
    Ok(RevocationOutcome {
        proofs: proofs.iter().map(ToString::to_string).collect(),
        gateways: listed_gateways(&meta.state(), gateways),
    })
}

pub(super) fn listed_identity(state: &MetaState, identity: &GatewayIdentity) -> ListedIdentity {
    ListedIdentity {
        proof: identity.proof.to_string(),
        role: identity.role.name().to_owned(),
        namespace: identity.namespace.clone(),
        app: identity.app_id.clone(),
        revoked: state.revoked.contains_key(&identity.proof),
    }
}

/// Returns the enrolled gateways that are registered or running. A hostile one can remove its own
/// record, or register with another proof, and go on announcing itself.
fn known_gateways(state: &MetaState, view: &ClusterView) -> Vec<KnownGateway> {
    let registered = state.nodes.iter().filter_map(|(node, record)| {
        Some(KnownGateway {
            node: *node,
            identity: record.gateway.clone()?,
            name: distinct_name(state, *node)?,
        })
    });
    let unregistered = view
        .nodes()
        .filter(|report| report.presence != NodePresence::Down)
        .filter(|report| state.gateway(report.node) != report.gateway_identity().as_ref())
        .filter_map(|report| {
            Some(KnownGateway {
                node: report.node,
                identity: report.gateway_identity()?,
                name: unregistered_name(report),
            })
        });
    registered.chain(unregistered).collect()
}

fn listed_gateways(state: &MetaState, gateways: Vec<KnownGateway>) -> Vec<ListedGateway> {
    let listed = gateways.into_iter().map(|gateway| ListedGateway {
        id: gateway.node.to_string(),
        name: gateway.name,
        identity: listed_identity(state, &gateway.identity),
    });
    listed.collect()
}

/// Returns the proofs that a request names. There is at least one.
fn select_proofs(
    state: &MetaState,
    gateways: &[KnownGateway],
    request: &RevokeProofs,
) -> Result<BTreeSet<ProofId>, ApiError> {
    let RevokeProofs {
        node,
        proof,
        namespace,
        app,
    } = request;

    match (node, proof, namespace, app) {
        (Some(node), None, None, None) => proofs_for_node(state, gateways, node.as_str()),
        // The proof may be unknown here: a pod is known only as long as its gateway is.
        (None, Some(proof), None, None) => Ok([parse_proof(proof)?].into()),
        (None, None, Some(namespace), Some(app)) => proofs_for_app(state, gateways, namespace, app),
        _ => Err(ApiError::bad_request(
            "give node, or proof, or namespace with app",
        )),
    }
}

/// Parses a whole id. A part of one must not pass for another proof, which would then seem revoked.
fn parse_proof(text: &str) -> Result<ProofId, ApiError> {
    let proof = text.parse::<ProofId>().ok();
    proof
        .filter(|proof| proof.to_string().eq_ignore_ascii_case(text))
        .ok_or_else(|| ApiError::bad_request("the id of a proof has 16 hexadecimal digits"))
}

fn proofs_for_node(
    state: &MetaState,
    gateways: &[KnownGateway],
    id: &str,
) -> Result<BTreeSet<ProofId>, ApiError> {
    let node = id.parse::<NodeId>().ok();
    let of_node = gateways.iter().filter(|gateway| Some(gateway.node) == node);
    let proofs: BTreeSet<ProofId> = of_node.map(|gateway| gateway.identity.proof).collect();
    if !proofs.is_empty() {
        return Ok(proofs);
    }

    if node.is_some_and(|node| state.nodes.contains_key(&node)) {
        let message = "this node is a full member: it has the cluster's keys, so it cannot be \
                       revoked. `callboard help mtls` says how to lock it out";
        return Err(ApiError::new(ApiCode::Conflict, message));
    }
    Err(ApiError::new(
        ApiCode::NotFound,
        "the cluster has no node with this id",
    ))
}

fn proofs_for_app(
    state: &MetaState,
    gateways: &[KnownGateway],
    namespace: &str,
    app_id: &str,
) -> Result<BTreeSet<ProofId>, ApiError> {
    let of_tokens = state
        .enrolment_tokens
        .iter()
        .filter(|(_, token)| token.namespace == namespace && token.app_id == app_id)
        .map(|(proof, _)| *proof);
    let of_gateways = gateways
        .iter()
        .map(|gateway| &gateway.identity)
        .filter(|gateway| gateway.is_app(namespace, app_id))
        .map(|gateway| gateway.proof);

    let proofs: BTreeSet<_> = of_tokens.chain(of_gateways).collect();
    if proofs.is_empty() {
        let message = "this app has no enrolment token and no enrolled gateway";
        return Err(ApiError::new(ApiCode::NotFound, message));
    }
    Ok(proofs)
}

fn enrolment_error(error: Error) -> ApiError {
    let code = match error {
        Error::NotAvailable(_) | Error::Rejected(_) => ApiCode::Conflict,
        Error::NoLeader(_) => ApiCode::Unavailable,
    };
    ApiError::new(code, error.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use callboard_admin::AdminRequest;
    use callboard_cluster_core::view::{NodeReport, ViewEnrolment, ViewRole};
    use callboard_machine::meta::{EnrolmentToken, NodeRecord, StoredRole};
    use callboard_types::Timestamp;

    use super::*;

    /// Node 1 is a full member. Nodes 2 and 3 are the app `blog` of two namespaces, and have
    /// enrolled as pods. `dev/blog` also has the token 4.
    fn state() -> MetaState {
        let record = |gateway| NodeRecord {
            name: "blog".to_owned(),
            zone: String::new(),
            node_start: 0,
            address: String::new(),
            protocol: 0,
            role: StoredRole::Gateway,
            leaving: false,
            weight: 1,
            operator_secret: None,
            wants_name_owners: false,
            is_storage_by_choice: false,
            gateway,
        };
        let blog = |namespace: &str, proof| GatewayIdentity {
            role: GatewayRole::Sidecar,
            namespace: namespace.to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(proof),
        };
        let token = EnrolmentToken {
            role: GatewayRole::Sidecar,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            hash: [0; 32],
            expires_at: Timestamp(0),
        };

        let nodes = [
            (NodeId(1), record(None)),
            (NodeId(2), record(Some(blog("dev", 2)))),
            (NodeId(3), record(Some(blog("prod", 3)))),
        ];
        MetaState {
            nodes: nodes.into(),
            enrolment_tokens: [(ProofId(4), token)].into(),
            ..MetaState::default()
        }
    }

    /// A pod of `dev/blog`, whose proof has the number of its node.
    fn report(node: u64, presence: NodePresence) -> Arc<NodeReport> {
        Arc::new(NodeReport {
            node: NodeId(node),
            node_start: 0,
            presence,
            name: "bl\u{43e}g".into(),
            zone: "".into(),
            role: ViewRole::Gateway,
            enrolled: Some(ViewEnrolment {
                role: GatewayRole::Sidecar,
                proof: Some(ProofId(node)),
            }),
            peer: "".into(),
            gossip: None,
            namespace: "dev".into(),
            app: None,
            types: BTreeMap::new(),
            recovery: 0,
            owns: BTreeMap::new(),
            topics_over_budget: false,
            topics_at_limit: false,
            evicts_events: false,
            disk_short: false,
            disk_slow: false,
            data_corrupt: false,
            has_problems: false,
            missed_firings: "".into(),
            subscriptions: 0,
            app_id: "blog".into(),
            workers: 0,
        })
    }

    #[test]
    fn a_running_gateway_without_a_record_is_listed_and_revoked() {
        let state = state();
        let reports = [
            report(2, NodePresence::Up),
            report(5, NodePresence::Up),
            report(6, NodePresence::Leaving),
            report(7, NodePresence::Down),
        ];
        let gateways = known_gateways(&state, &ClusterView::new(1, 0, reports));

        let nodes: Vec<_> = gateways.iter().map(|gateway| gateway.node.0).collect();
        assert_eq!(nodes, [2, 3, 5, 6]);
        assert_eq!(gateways[2].name, "bl?g@0000000000000005");

        for (query, expected) in [
            ("node=0000000000000005", vec![5]),
            ("namespace=dev&app=blog", vec![2, 4, 5, 6]),
        ] {
            let request = RevokeProofs::decode(&[], query).unwrap();
            let selected = select_proofs(&state, &gateways, &request).unwrap();
            assert_eq!(selected, expected.into_iter().map(ProofId).collect());
        }
    }

    #[test]
    fn a_revocation_selects_only_the_proofs_that_it_names() {
        let state = state();
        let gateways = known_gateways(&state, &ClusterView::default());
        for (query, expected) in [
            ("node=0000000000000003", Ok(vec![3])),
            ("proof=0000000000000009", Ok(vec![9])),
            ("namespace=dev&app=blog", Ok(vec![2, 4])),
            ("namespace=prod&app=blog", Ok(vec![3])),
            ("node=0000000000000001", Err(409)),
            ("node=blog", Err(404)),
            ("namespace=dev&app=shop", Err(404)),
            ("proof=9", Err(400)),
            ("app=blog", Err(400)),
            ("namespace=dev", Err(400)),
            ("node=0000000000000003&proof=0000000000000002", Err(400)),
            ("", Err(400)),
        ] {
            let request = RevokeProofs::decode(&[], query).unwrap();
            let selected = select_proofs(&state, &gateways, &request)
                .map(|proofs| proofs.iter().map(|proof| proof.0).collect::<Vec<_>>())
                .map_err(|error| error.status.as_u16());
            assert_eq!(selected, expected, "{query}");
        }
    }
}
