//! The tests' client of Dapr's workflow API, the gRPC service `TaskHubSidecarService`. A method
//! that returns no `Result` panics on error.

use std::net::SocketAddr;
use std::time::SystemTime;

use callboard_proto::taskhub::task_hub_sidecar_service_client::TaskHubSidecarServiceClient;
use callboard_proto::taskhub::*;
use serde_json::Value;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use super::{decode, encode};
use crate::background;
use crate::node::Node;
use crate::wait::{TIMEOUT, eventually};

/// A gRPC client of a node's workflow API.
///
/// It connects on its first call, and reconnects after the node restarts. No call takes longer than
/// [`TIMEOUT`].
#[derive(Debug, Clone)]
#[must_use]
pub struct TaskHub {
    address: SocketAddr,
    channel: Channel,
    token: HubToken,
    router: Option<TaskRouter>,
}

/// An interceptor that adds the API token, if any, to each request.
#[derive(Debug, Clone)]
pub struct HubToken(Option<AsciiMetadataValue>);

impl Interceptor for HubToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request
                .metadata_mut()
                .insert("dapr-api-token", token.clone());
        }
        Ok(request)
    }
}

impl TaskHub {
    pub fn for_node(node: &Node) -> Self {
        Self::new(node.grpc())
    }

    pub fn new(address: SocketAddr) -> Self {
        // Tests share clients, so the connection must outlive the runtime of one test.
        let _runtime = background().enter();
        Self::with_connector(address, |endpoint| endpoint.connect_lazy())
    }

    /// Creates a client whose channel `connect` builds, so that the simulation can use its own
    /// sockets.
    pub fn with_connector(address: SocketAddr, connect: impl FnOnce(Endpoint) -> Channel) -> Self {
        let endpoint = Endpoint::try_from(format!("http://{address}")).expect("an address");
        Self {
            address,
            channel: connect(endpoint.timeout(TIMEOUT)),
            token: HubToken(None),
            router: None,
        }
    }

    pub fn with_token(&self, token: &str) -> Self {
        Self {
            token: HubToken(Some(token.parse().expect("a token"))),
            ..self.clone()
        }
    }

    /// Returns a client that addresses the instances of a different app.
    pub fn for_app(&self, app: &str) -> Self {
        Self {
            router: Some(TaskRouter {
                target_app_id: Some(app.to_owned()),
                ..Default::default()
            }),
            ..self.clone()
        }
    }

    pub(super) fn with_new_connection(&self) -> Self {
        Self {
            token: self.token.clone(),
            ..Self::new(self.address)
        }
    }

    pub fn raw(&self) -> TaskHubSidecarServiceClient<InterceptedService<Channel, HubToken>> {
        TaskHubSidecarServiceClient::with_interceptor(self.channel.clone(), self.token.clone())
            .max_decoding_message_size(usize::MAX)
    }

    /// Builds the request that [`Self::start`] sends.
    pub fn start_request(name: &str, id: &str, input: Value) -> CreateInstanceRequest {
        CreateInstanceRequest {
            name: name.into(),
            instance_id: id.into(),
            input: encode(&input),
            ..Default::default()
        }
    }

    /// Starts an instance, and waits for its first turn.
    pub async fn start(&self, name: &str, id: &str, input: Value) -> Result<(), Status> {
        self.create(Self::start_request(name, id, input)).await
    }

    /// Starts an instance, and does not wait for a worker.
    pub async fn schedule(&self, name: &str, id: &str, input: Value) -> Result<(), Status> {
        let scheduled_start_timestamp = Some(SystemTime::now().into());
        self.create(CreateInstanceRequest {
            scheduled_start_timestamp,
            ..Self::start_request(name, id, input)
        })
        .await
    }

    pub async fn create(&self, mut request: CreateInstanceRequest) -> Result<(), Status> {
        request.router = request.router.or(self.router.clone());
        self.raw().start_instance(request).await.map(drop)
    }

    pub async fn raise(&self, id: &str, event: &str, input: Value) -> Result<(), Status> {
        let router = self.router.clone();
        let request = RaiseEventRequest {
            instance_id: id.into(),
            name: event.into(),
            input: encode(&input),
            router,
        };
        self.raw().raise_event(request).await.map(drop)
    }

    pub async fn suspend(&self, id: &str) -> Result<(), Status> {
        let request = SuspendRequest {
            instance_id: id.into(),
            reason: None,
            router: self.router.clone(),
        };
        self.raw().suspend_instance(request).await.map(drop)
    }

    pub async fn resume(&self, id: &str) -> Result<(), Status> {
        let request = ResumeRequest {
            instance_id: id.into(),
            reason: None,
            router: self.router.clone(),
        };
        self.raw().resume_instance(request).await.map(drop)
    }

    /// Terminates an instance with its children.
    pub async fn terminate(&self, id: &str) -> Result<(), Status> {
        let router = self.router.clone();
        let request = TerminateRequest {
            instance_id: id.into(),
            output: None,
            recursive: true,
            router,
        };
        self.raw().terminate_instance(request).await.map(drop)
    }

    /// Purges an instance with its children, and returns the number of purged instances.
    pub async fn purge(&self, id: &str) -> Result<i32, Status> {
        self.purge_with(
            id,
            PurgeInstancesRequest {
                recursive: true,
                ..Default::default()
            },
        )
        .await
    }

    pub async fn purge_with(
        &self,
        id: &str,
        options: PurgeInstancesRequest,
    ) -> Result<i32, Status> {
        let request = Some(purge_instances_request::Request::InstanceId(id.into()));
        let request = PurgeInstancesRequest {
            request,
            router: self.router.clone(),
            ..options
        };
        Ok(self
            .raw()
            .purge_instances(request)
            .await?
            .into_inner()
            .deleted_instance_count)
    }

    pub async fn get(&self, id: &str) -> Result<Option<WorkflowState>, Status> {
        let response = self
            .raw()
            .get_instance(self.instance_request(id))
            .await?
            .into_inner();
        Ok(if response.exists {
            response.workflow_state
        } else {
            None
        })
    }

    pub async fn state(&self, id: &str) -> WorkflowState {
        self.get(id)
            .await
            .expect("get an instance")
            .unwrap_or_else(|| panic!("{id} does not exist"))
    }

    pub async fn history(&self, id: &str) -> Vec<HistoryEvent> {
        let request = GetInstanceHistoryRequest {
            instance_id: id.into(),
        };
        self.raw()
            .get_instance_history(request)
            .await
            .expect("get a history")
            .into_inner()
            .events
    }

    /// Waits until the instance exists and has this status.
    pub async fn wait_status(&self, id: &str, status: OrchestrationStatus) -> WorkflowState {
        eventually(TIMEOUT, &format!("{id} is {status:?}"), async || {
            self.get(id)
                .await
                .ok()?
                .filter(|state| state.workflow_status() == status)
        })
        .await
    }

    pub async fn wait_ended(&self, id: &str) -> WorkflowState {
        match self
            .raw()
            .wait_for_instance_completion(self.instance_request(id))
            .await
        {
            Ok(response) => response.into_inner().workflow_state.expect("a state"),
            Err(error) => panic!("{id} has not ended: {error}\n{:?}", self.get(id).await),
        }
    }

    /// Waits until the instance has completed, and returns its output.
    pub async fn output(&self, id: &str) -> Value {
        let state = self.wait_ended(id).await;
        assert_eq!(
            state.workflow_status(),
            OrchestrationStatus::Completed,
            "{id}: {:?}",
            state.failure_details
        );
        decode(&state.output)
    }

    /// Waits until the instance has failed, and returns the message of its error.
    pub async fn failure(&self, id: &str) -> String {
        let state = self.wait_ended(id).await;
        assert_eq!(
            state.workflow_status(),
            OrchestrationStatus::Failed,
            "{state:?}"
        );
        state
            .failure_details
            .expect("the details of the failure")
            .error_message
    }

    /// Starts an instance, and returns its output.
    pub async fn run(&self, name: &str, id: &str, input: Value) -> Value {
        self.start(name, id, input)
            .await
            .unwrap_or_else(|error| panic!("start {id}: {error}"));
        self.output(id).await
    }

    fn instance_request(&self, id: &str) -> GetInstanceRequest {
        GetInstanceRequest {
            instance_id: id.into(),
            get_inputs_and_outputs: true,
            router: self.router.clone(),
        }
    }
}
