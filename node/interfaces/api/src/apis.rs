//! The table of the Dapr APIs that the building blocks bring.
//!
//! A new API needs one line in the table, and its constructor in [`DaprApis::new`]. Routing,
//! admission, the check of the app's token, spans and metrics follow from that.

use std::net::SocketAddr;
use std::sync::Arc;

use callboard_actors::api::ActorApi;
use callboard_actors::jobs_api::JobApi;
use callboard_bindings::OutputBindings;
use callboard_bindings::api::BindingApi;
use callboard_forwarding::DaprForwarder;
use callboard_handler::path::{ApiVersion, RouteError};
use callboard_handler::{DaprApi, DaprMethod, DaprRoute, HandlerFuture, MethodLookup, UnaryCall};
use callboard_http::body::Body;
use callboard_http::grpc::frame;
use callboard_invoke::ServiceInvoker;
use callboard_pubsub_server::api::PubsubApi;
use callboard_stores::ComponentCalls;
use callboard_stores::configuration::ConfigurationApi;
use callboard_stores::locks::LockApi;
use callboard_stores::secrets::SecretApi;
use callboard_stores::state::StateApi;
use callboard_telemetry::metrics::Metrics;
use callboard_workflow_server::api::WorkflowApi;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Extensions, Method, Request};
use prometheus::proto::MetricFamily;

use crate::context::{BuildingBlocks, NodeContext};

/// Defines [`DaprApis`], [`BlockRoute`] and [`BlockMethod`] from lines of `Variant => field: Type`.
///
/// Their functions forward to those of the same name in [`DaprApi`], [`DaprRoute`] and
/// [`DaprMethod`].
macro_rules! dapr_apis {
    ($($variant:ident => $field:ident: $api:ty,)*) => {
        /// The Dapr APIs of all building blocks. They hold no reference to the [`NodeContext`].
        pub struct DaprApis {
            $(
                #[doc = concat!("The node's `", stringify!($api), "`.")]
                pub $field: $api,
            )*
            /// Takes the calls that a daprd serves, if the node has `--forward-to`.
            pub(crate) forwarder: Option<Arc<DaprForwarder>>,
        }

        /// An HTTP route of one of the [`DaprApis`].
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum BlockRoute {
            $($variant(<$api as DaprApi>::Route),)*
        }

        /// A gRPC method of one of the [`DaprApis`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum BlockMethod {
            $($variant(<$api as DaprApi>::Method),)*
        }

        impl BlockRoute {
            pub(crate) fn find(
                method: &Method,
                version: ApiVersion,
                path: &str,
            ) -> Result<Option<Self>, RouteError> {
                $(if let Some(route) = <$api as DaprApi>::Route::find(method, version, path)? {
                    return Ok(Some(Self::$variant(route)));
                })*
                Ok(None)
            }

            pub(crate) fn find_verbatim(
                method: &Method,
                path: &str,
            ) -> Result<Option<Self>, RouteError> {
                $(if let Some(route) = <$api as DaprApi>::Route::find_verbatim(method, path)? {
                    return Ok(Some(Self::$variant(route)));
                })*
                Ok(None)
            }

            pub(crate) fn as_dyn(&self) -> &dyn DaprRoute {
                match self {
                    $(Self::$variant(route) => route,)*
                }
            }
        }

        impl BlockMethod {
            pub(crate) fn find(name: &str) -> Option<Self> {
                $(if let Some(rpc) = <$api as DaprApi>::Method::find(name) {
                    return Some(Self::$variant(rpc));
                })*
                None
            }

            pub(crate) fn find_in_own_service(path: &str) -> MethodLookup<Self> {
                $(match <$api as DaprApi>::Method::find_in_own_service(path) {
                    MethodLookup::Found(rpc) => return MethodLookup::Found(Self::$variant(rpc)),
                    MethodLookup::UnknownMethod => return MethodLookup::UnknownMethod,
                    MethodLookup::OtherService => {}
                })*
                MethodLookup::OtherService
            }

            pub(crate) fn as_dyn(&self) -> &dyn DaprMethod {
                match self {
                    $(Self::$variant(rpc) => rpc,)*
                }
            }
        }

        impl DaprApis {
            pub(crate) fn serve_http(
                &self,
                route: BlockRoute,
                request: Request<Body>,
            ) -> HandlerFuture<'_> {
                match route {
                    $(BlockRoute::$variant(route) => self.$field.serve_http(route, request),)*
                }
            }

            pub(crate) fn serve_grpc<'a>(
                &'a self,
                rpc: BlockMethod,
                call: UnaryCall<'a>,
            ) -> HandlerFuture<'a> {
                match rpc {
                    $(BlockMethod::$variant(rpc) => self.$field.serve_grpc(rpc, call),)*
                }
            }

            pub(crate) fn serve_stream(&self, rpc: BlockMethod, messages: Body) -> HandlerFuture<'_> {
                match rpc {
                    $(BlockMethod::$variant(rpc) => self.$field.serve_stream(rpc, messages),)*
                }
            }

            pub(crate) fn register_metrics(&self, metrics: &Metrics) {
                $(self.$field.register_metrics(metrics);)*
            }

            pub(crate) fn on_arrival(
                &self,
                rpc: BlockMethod,
                client: Option<SocketAddr>,
                extensions: &mut Extensions,
            ) {
                match rpc {
                    $(BlockMethod::$variant(rpc) => {
                        self.$field.on_arrival(rpc, client, extensions);
                    })*
                }
            }

            pub(crate) fn on_unauthenticated(&self, rpc: BlockMethod, extensions: &Extensions) {
                match rpc {
                    $(BlockMethod::$variant(rpc) => {
                        self.$field.on_unauthenticated(rpc, extensions);
                    })*
                }
            }

            pub(crate) fn on_unreadable<'a>(
                &'a self,
                rpc: BlockMethod,
                head: &'a Parts,
                error: &'a frame::Error,
            ) -> BoxFuture<'a, ()> {
                match rpc {
                    $(BlockMethod::$variant(rpc) => self.$field.on_unreadable(rpc, head, error),)*
                }
            }
        }
    };
}

// Routes and methods are looked up in this order, so the most frequent ones come first.
dapr_apis! {
    Actor => actors: ActorApi,
    State => state: StateApi,
    Pubsub => pubsub: PubsubApi,
    Workflow => workflows: WorkflowApi,
    Binding => bindings: BindingApi,
    Job => jobs: JobApi,
    Secret => secrets: SecretApi,
    Configuration => configuration: ConfigurationApi,
    Lock => locks: LockApi,
}

impl DaprApis {
    /// Creates the APIs of `node`, when its servers start.
    ///
    /// # Errors
    ///
    /// As [`DaprForwarder::start`].
    pub fn new(
        node: &NodeContext,
        invoker: &ServiceInvoker,
        bindings: Arc<OutputBindings>,
    ) -> Result<Self, http::Error> {
        let context = &node.handler_context;
        let config = &node.config;
        let BuildingBlocks {
            actors,
            pubsub,
            workflows,
            ..
        } = &node.blocks;

        let components = Arc::new(ComponentCalls::new(&config.metrics, &config.namespace));
        let pubsub = PubsubApi::new(
            context.clone(),
            actors.clone(),
            pubsub.broker.clone(),
            pubsub.subscriber.clone(),
        );
        let state = StateApi::new(
            context.clone(),
            actors.clone(),
            pubsub.clone(),
            components.clone(),
        );

        let forwarder = config
            .forwarding
            .clone()
            .map(|daprd| DaprForwarder::start(context.clone(), daprd, invoker.calls().clone()))
            .transpose()?;

        Ok(Self {
            actors: ActorApi::new(
                context.clone(),
                actors.clone(),
                invoker.calls().clone(),
                node.cluster.queries.clone(),
            ),
            state: state.clone(),
            pubsub,
            workflows: WorkflowApi::new(context.clone(), actors.clone(), workflows.clone()),
            bindings: BindingApi::new(context.clone(), bindings),
            jobs: JobApi::new(context.clone(), actors.clone()),
            secrets: SecretApi::new(context.clone(), components),
            configuration: ConfigurationApi::new(state, node.cluster.queries.clone()),
            locks: LockApi::new(context.clone(), actors.clone()),
            forwarder,
        })
    }

    /// Returns the metrics that the blocks compute at each scrape.
    ///
    /// Those about partitions come from `owning`: the blocks of the shared store while this process
    /// holds it, and otherwise the same as `local`.
    pub(crate) fn computed_metrics(
        &self,
        local: &BuildingBlocks,
        owning: &BuildingBlocks,
    ) -> Vec<MetricFamily> {
        let mut families = self.actors.computed_metrics(owning.actors.owners());
        families.extend(self.pubsub.computed_metrics(&owning.pubsub.broker));
        families.extend(owning.workflows.computed_metrics());
        families.extend(local.registry.computed_metrics());
        if let Some(backup) = &local.backup.continuous {
            families.extend(backup.computed_metrics());
        }
        families
    }
}
