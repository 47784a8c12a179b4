//! Lists the gRPC methods that may be forwarded to a daprd. Those of actors, workflows and jobs
//! never are.

use callboard_forwarding::ForwardableRpc;
use callboard_pubsub_server::api::PubsubRpc;
use callboard_stores::configuration::ConfigurationRpc;
use callboard_stores::locks::LockRpc;
use callboard_stores::secrets::SecretRpc;
use callboard_stores::state::StateRpc;

use super::method::{CalledMethod, NodeRpc, ServedMethod};
use crate::apis::BlockMethod;
use crate::operations::unsupported::UnsupportedApi;

/// Returns how a call of `method` is forwarded, or `None` if it never is.
pub fn classify(method: &CalledMethod) -> Option<ForwardableRpc> {
    match method {
        CalledMethod::Dapr(ServedMethod::Block(rpc)) => classify_block_method(*rpc),
        CalledMethod::Dapr(ServedMethod::Node(rpc)) => {
            (*rpc == NodeRpc::InvokeService).then_some(ForwardableRpc::Invoke)
        }
        CalledMethod::Unsupported(UnsupportedApi::Cryptography | UnsupportedApi::BinaryUpload) => {
            Some(ForwardableRpc::UploadStream)
        }
        CalledMethod::Unsupported(_) => Some(ForwardableRpc::Unary),
        CalledMethod::Proxied => Some(ForwardableRpc::Proxied),
        CalledMethod::NotOffered | CalledMethod::Unknown | CalledMethod::Reflection(_) => None,
    }
}

fn classify_block_method(rpc: BlockMethod) -> Option<ForwardableRpc> {
    Some(match rpc {
        BlockMethod::Actor(_)
        | BlockMethod::Workflow(_)
        | BlockMethod::Job(_)
        | BlockMethod::Lock(LockRpc::ProlongLock) => return None,
        BlockMethod::Pubsub(PubsubRpc::PublishEvent) => ForwardableRpc::Publish,
        BlockMethod::Pubsub(PubsubRpc::BulkPublishEvent) => ForwardableRpc::BulkPublish,
        BlockMethod::Pubsub(PubsubRpc::SubscribeTopicEvents) => ForwardableRpc::SubscribeTopic,
        BlockMethod::Secret(SecretRpc::GetSecret) => ForwardableRpc::Secret,
        BlockMethod::Secret(SecretRpc::GetBulkSecret) => ForwardableRpc::AllSecrets,
        BlockMethod::State(StateRpc::ExecuteStateTransaction) => ForwardableRpc::Transaction,
        BlockMethod::Configuration(ConfigurationRpc::SubscribeConfiguration) => {
            ForwardableRpc::SubscribeConfiguration
        }
        BlockMethod::State(_)
        | BlockMethod::Binding(_)
        | BlockMethod::Configuration(_)
        | BlockMethod::Lock(_) => ForwardableRpc::Unary,
    })
}
