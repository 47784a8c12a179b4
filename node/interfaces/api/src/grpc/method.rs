//! Finds the method of a gRPC call by its path.
//!
//! Methods of the Dapr service that this runtime does not have are known, too, so that the error
//! can name the missing part.

use callboard_handler::{DaprMethod, MethodLookup, RequestClass};

use crate::apis::BlockMethod;
use crate::classes;
use crate::operations::unsupported::UnsupportedApi;

const SERVICE: &str = "/dapr.proto.runtime.v1.Dapr/";

/// The method that a call names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CalledMethod {
    Dapr(ServedMethod),
    /// A method of the Dapr service that this runtime does not have.
    Unsupported(UnsupportedApi),
    /// A method that the Configuration has switched off.
    NotOffered,
    /// A service of the node has no such method.
    Unknown,
    Reflection(ReflectionVersion),
    /// A method of another service, which belongs to an app.
    Proxied,
}

/// A method of the Dapr API that has a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServedMethod {
    Block(BlockMethod),
    Node(NodeRpc),
}

/// The methods of the Dapr service that the node itself dispatches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRpc {
    InvokeService,
    GetMetadata,
    SetMetadata,
    Shutdown,
}

/// The versions of the reflection service. They differ only in their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReflectionVersion {
    V1,
    V1Alpha,
}

impl CalledMethod {
    pub fn from_path(path: &str) -> Self {
        if let Some(name) = path.strip_prefix(SERVICE) {
            if let Some(rpc) = ServedMethod::find(name) {
                return CalledMethod::Dapr(rpc);
            }
            return match UnsupportedApi::from_grpc_method(name) {
                Some(api) => CalledMethod::Unsupported(api),
                None => CalledMethod::Unknown,
            };
        }

        match BlockMethod::find_in_own_service(path) {
            MethodLookup::Found(rpc) => return CalledMethod::Dapr(ServedMethod::Block(rpc)),
            MethodLookup::UnknownMethod => return CalledMethod::Unknown,
            MethodLookup::OtherService => {}
        }

        match path {
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" => {
                CalledMethod::Reflection(ReflectionVersion::V1)
            }
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => {
                CalledMethod::Reflection(ReflectionVersion::V1Alpha)
            }
            _ => CalledMethod::Proxied,
        }
    }

    /// Returns the admission rules.
    pub fn class(&self) -> &'static RequestClass {
        match self {
            CalledMethod::Dapr(rpc) => rpc.as_dyn().class(),
            CalledMethod::Unsupported(part) => part.class(),
            CalledMethod::NotOffered | CalledMethod::Unknown => &classes::ALWAYS_OFFERED,
            CalledMethod::Reflection(_) => &classes::METADATA,
            CalledMethod::Proxied => &callboard_invoke::api::CLASS,
        }
    }
}

impl ServedMethod {
    fn find(name: &str) -> Option<Self> {
        BlockMethod::find(name)
            .map(Self::Block)
            .or_else(|| NodeRpc::find(name).map(Self::Node))
    }

    pub fn as_dyn(&self) -> &dyn DaprMethod {
        match self {
            Self::Block(rpc) => rpc.as_dyn(),
            Self::Node(rpc) => rpc,
        }
    }
}

impl DaprMethod for NodeRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "InvokeService" => Self::InvokeService,
            "GetMetadata" => Self::GetMetadata,
            "SetMetadata" => Self::SetMetadata,
            "Shutdown" => Self::Shutdown,
            _ => return None,
        })
    }

    fn class(&self) -> &'static RequestClass {
        match self {
            Self::InvokeService => &callboard_invoke::api::CLASS,
            Self::GetMetadata | Self::SetMetadata => &classes::METADATA,
            Self::Shutdown => &classes::SHUTDOWN,
        }
    }
}

#[cfg(test)]
mod tests {
    use callboard_actors::api::ActorRpc;
    use callboard_pubsub_server::api::PubsubRpc;

    use super::*;

    #[test]
    fn methods_of_the_dapr_service_are_found_or_refused_by_name() {
        let of = |name: &str| CalledMethod::from_path(&format!("{SERVICE}{name}"));
        let served = |rpc| CalledMethod::Dapr(ServedMethod::Block(rpc));
        assert_eq!(
            of("InvokeActor"),
            served(BlockMethod::Actor(ActorRpc::InvokeActor))
        );
        assert_eq!(
            of("SubscribeActorEventsAlpha1"),
            served(BlockMethod::Actor(ActorRpc::SubscribeActorEvents))
        );
        assert_eq!(
            of("BulkPublishEventAlpha1"),
            served(BlockMethod::Pubsub(PubsubRpc::BulkPublishEvent))
        );
        for (name, part) in [
            ("SubtleSignAlpha1", UnsupportedApi::SubtleCryptography),
            ("ConverseAlpha2", UnsupportedApi::ConversationAlpha2),
        ] {
            assert_eq!(of(name), CalledMethod::Unsupported(part), "{name}");
        }
        assert_eq!(of("Nonsense"), CalledMethod::Unknown);
    }

    #[test]
    fn other_services_belong_to_apps() {
        assert_eq!(
            CalledMethod::from_path("/helloworld.Greeter/SayHello"),
            CalledMethod::Proxied
        );
        assert_eq!(CalledMethod::from_path("/"), CalledMethod::Proxied);
        assert_eq!(
            CalledMethod::from_path("/TaskHubSidecarService/RewindInstance"),
            CalledMethod::Unknown
        );
        let reflection = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
        assert_eq!(
            CalledMethod::from_path(reflection),
            CalledMethod::Reflection(ReflectionVersion::V1Alpha)
        );
    }
}
