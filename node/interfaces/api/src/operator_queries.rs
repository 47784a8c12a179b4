//! Sends the queries of the cluster API to nodes that are not all trusted.
//!
//! An enrolled gateway gets only the queries that concern its namespace, and its response counts
//! only for its own app. Each query has its rules beside its declaration.

use callboard_network::peer::PeerRequest;
use callboard_network::queries::GatheredResponses;
use callboard_types::GatewayIdentity;
use futures_util::{StreamExt, stream};

use crate::context::NodeContext;

/// How many enrolled gateways are queried at a time.
const MAX_CONCURRENT_QUERIES: usize = 256;

/// A query that operators send to all nodes, with its rules for enrolled gateways.
pub trait OperatorQuery: PeerRequest {
    /// Reduces the response of an enrolled gateway to what it may say.
    fn restrict_response(response: Self::Response, gateway: &GatewayIdentity) -> Self::Response;
}

/// Queries all full members, and the registered enrolled gateways that `is_recipient` accepts.
pub async fn gather<Q: OperatorQuery>(
    node: &NodeContext,
    query: &Q,
    is_recipient: impl Fn(&GatewayIdentity) -> bool,
) -> GatheredResponses<Q::Response> {
    let queries = &node.cluster.queries;
    let state = node.cluster.joined.meta.state();
    let mut requests = Vec::new();
    for (id, record) in &state.nodes {
        if let Some(gateway) = record
            .gateway
            .as_ref()
            .filter(|gateway| is_recipient(gateway))
        {
            requests.push(async move {
                let response = queries.query(*id, query).await;
                (
                    *id,
                    response.map(|response| Q::restrict_response(response, gateway)),
                )
            });
        }
    }

    let of_gateways = stream::iter(requests)
        .buffer_unordered(MAX_CONCURRENT_QUERIES)
        .collect::<Vec<_>>();
    let (mut gathered, of_gateways) =
        futures_util::future::join(queries.query_members(query), of_gateways).await;

    for (id, response) in of_gateways {
        if let Some(response) = response {
            gathered.responses.insert(id, response);
        } else {
            gathered.unresponsive.insert(id);
        }
    }
    gathered
}
