//! What all commands share: the flags that name a node, the choice of that node, and the operator's
//! token.
//!
//! Nodes have different data, so if the user did not name a node, a message on stderr names the one
//! that was chosen. For a command about the cluster any of its nodes on this machine is chosen. For
//! a command about a node itself, the user must choose if there are several.
//!
//! An *enrolled gateway* is trusted with one app only. It serves the Dapr API, but no cluster API,
//! and never gets the operator's token.
//!
//! A node's *realm* says which user runs it, and whether its data is ephemeral. A command stays in
//! one realm.

use std::io::Write;
use std::sync::{Once, OnceLock};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use callboard_admin::EncodedRequest;
use callboard_admin::client::AdminClient;
use callboard_cluster_core::OperatorRole;
use callboard_os::data_dir;
use callboard_os::discovery::{NodeRealm, NodeRegistry, RunningNode};
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use clap::builder::{BoolValueParser, TypedValueParser};
use clap::{ArgAction, Args};

use crate::client::ApiEndpoint;
use crate::local_tokens;
use crate::operator_client::{ClusterApiError, OperatorClient};

/// The flags of a command that asks a node and prints the answer.
#[derive(Debug, Args)]
pub struct ReportArgs {
    /// Print JSON
    #[arg(long = "json", action = ArgAction::SetTrue,
          value_parser = BoolValueParser::new().map(OutputForm::from_json_flag))]
    pub form: OutputForm,
    #[command(flatten)]
    pub node: NodeSelector,
}

/// The node that the user has named, if any.
#[derive(Debug, Default, Args)]
pub struct NodeSelector {
    /// Ask the node of this app, where several run
    #[arg(long, short, value_name = "ID", conflicts_with = "address")]
    pub app_id: Option<String>,
    /// HTTP API of the node to ask; also `https://host:port`, with the certificate authority in the
    /// file that CALLBOARD_CA_FILE names
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<String>,
}

/// How rows are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputForm {
    Table,
    Json,
}

impl OutputForm {
    fn from_json_flag(is_json: bool) -> Self {
        if is_json { Self::Json } else { Self::Table }
    }
}

/// Whether a command concerns the whole cluster or one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandScope {
    /// The cluster: any of its nodes can respond.
    Cluster,
    /// One particular node, which the user must choose if there are several.
    Node,
}

/// The environment of all commands.
pub struct ClientContext<'a> {
    pub env: &'a ProcessEnv,
    pub registry: NodeRegistry,
    pub program: ProgramName,
    pub selector: NodeSelector,
    pub scope: CommandScope,
    /// Ensures that the chosen node is announced to the user only once.
    pub announce_node: Once,
    cached_token: OnceLock<String>,
    /// The realm of the first node chosen. The command stays in this realm, so it neither continues
    /// on real data when an ephemeral node exits, nor sends one user's token to another user's
    /// node.
    realm: OnceLock<NodeRealm>,
}

impl<'a> ClientContext<'a> {
    pub fn new(env: &'a ProcessEnv, program: ProgramName) -> Self {
        Self {
            env,
            registry: NodeRegistry::for_current_user().with_services(),
            program,
            selector: NodeSelector::default(),
            scope: CommandScope::Cluster,
            announce_node: Once::new(),
            cached_token: OnceLock::new(),
            realm: OnceLock::new(),
        }
    }

    /// Returns a context that sends its requests to the node named by `selector`.
    pub fn with_node(self, selector: NodeSelector) -> Self {
        Self { selector, ..self }
    }

    /// Returns the nodes of this machine that the command may use, oldest first.
    pub fn running_nodes(&self) -> Vec<RunningNode> {
        let mut running = self.registry.running();
        let pinned_realm = self.realm.get().copied();
        if let Some(realm) = pinned_realm.or_else(|| self.ephemeral_realm(&running)) {
            running.retain(|node| node.realm == realm);
        }
        running
    }

    /// Returns the realm of the ephemeral node whose app has started this command, as a test does.
    /// There, an app id must not select the real app of that name.
    fn ephemeral_realm(&self, running: &[RunningNode]) -> Option<NodeRealm> {
        if self.selector.address.is_some() {
            return None;
        }
        let port = self.env.get("DAPR_HTTP_PORT")?;
        let node = local_tokens::node_at(&ApiEndpoint::parse(port).ok()?, running)?;
        node.realm.ephemeral.then_some(node.realm)
    }

    /// The token for the Dapr API.
    pub fn api_token(&self) -> Option<&str> {
        self.env.get("DAPR_API_TOKEN")
    }

    /// Returns the token for the cluster API: from the environment, or from a storage node of this
    /// machine.
    pub fn operator_token(&self) -> Option<&str> {
        if let Some(token) = self.env.get("CALLBOARD_OPERATOR_TOKEN") {
            return Some(token);
        }
        if let Some(token) = self.cached_token.get() {
            return Some(token.as_str());
        }

        // A failed lookup is not cached: a node that is starting has no token yet.
        let endpoint = self.endpoint().ok()?;
        let running = self.running_nodes();
        let node = local_tokens::node_at(&endpoint, &running)?;
        let token = local_tokens::read(&self.registry, node, OperatorRole::Operator).ok()?;
        Some(self.cached_token.get_or_init(|| token).as_str())
    }

    /// Chooses the node once, for requests that must all reach the same one.
    pub fn client(&self) -> anyhow::Result<OperatorClient> {
        Ok(OperatorClient::new(self.endpoint()?, self.operator_token()))
    }

    /// Chooses a node that can reach `app_id`: the app's own node, or another.
    pub fn endpoint_for_app(&self, app_id: &str) -> anyhow::Result<ApiEndpoint> {
        let running = self.running_nodes();
        let app_nodes: Vec<_> = running
            .iter()
            .filter(|entry| entry.app_id == app_id)
            .cloned()
            .collect();

        match app_nodes.first() {
            Some(first) if self.selector.address.is_none() => {
                let is_unambiguous = app_nodes
                    .iter()
                    .all(|other| other.realm == first.realm || other.shares_cluster_with(first));
                ensure!(
                    is_unambiguous,
                    "--app-id {app_id}: {}",
                    ambiguity_message(&app_nodes)
                );
                ApiEndpoint::parse(&first.http_address)
            }
            None if self.selector.address.is_none()
                && running.len() > 1
                && self.env.get("DAPR_HTTP_PORT").is_none() =>
            {
                // Any node finds the apps of its cluster, and the services of its registry.
                match choose_any_in_cluster(&running, CommandScope::Cluster) {
                    Some(chosen) => Ok(chosen?.endpoint),
                    None => {
                        let hint = running_nodes_hint(&running);
                        bail!(
                            "no node with app id {app_id} runs here; name one with --address{hint}"
                        )
                    }
                }
            }
            Some(_) | None => self.dapr_endpoint(),
        }
    }

    /// Chooses the node for requests with the operator's token, like [`Self::dapr_endpoint`].
    pub fn endpoint(&self) -> anyhow::Result<ApiEndpoint> {
        let endpoint = self.dapr_endpoint()?;
        ensure_full_member(&endpoint, &self.running_nodes())?;
        Ok(endpoint)
    }

    /// Chooses the node for requests of the Dapr API. Prints a message if the user did not name it.
    pub fn dapr_endpoint(&self) -> anyhow::Result<ApiEndpoint> {
        let running = self.running_nodes();
        let chosen = choose_node(
            &self.selector,
            self.scope,
            self.env.get("DAPR_HTTP_PORT"),
            &running,
        )
        .map_err(|error| self.add_discovery_hint(error, &running))?;

        if self.realm.get().is_none()
            && !running.is_empty()
            && let Some(node) = local_tokens::node_at(&chosen.endpoint, &running)
        {
            self.realm.get_or_init(|| node.realm);
        }

        if let Some(reason) = &chosen.reason {
            self.announce_node.call_once(|| {
                // The message may be lost if stderr is closed.
                let _ = writeln!(
                    std::io::stderr(),
                    "asking {}: {reason}",
                    chosen.endpoint.url()
                );
            });
        }
        Ok(chosen.endpoint)
    }

    /// Extends `error` with a hint about systemd services that only root can see, or leftover data,
    /// if no node was found.
    fn add_discovery_hint(&self, error: anyhow::Error, running: &[RunningNode]) -> anyhow::Error {
        if running.is_empty() && self.registry.has_hidden_services() {
            return anyhow!("{error}. Only root finds the nodes that systemd runs here: use sudo");
        }

        let data = data_dir::list_with_data(&data_dir::user_data_root(self.env));
        if data.is_empty() || !running.is_empty() {
            return error;
        }
        let data = data
            .iter()
            .map(|path| path.display().to_string())
            .collect::<Vec<_>>()
            .join(", ");
        anyhow!("{error}. The data of nodes that ran here is in {data}")
    }
}

/// Chooses the node again for each request, so a command that waits finds a node that has
/// restarted.
impl AdminClient for ClientContext<'_> {
    type Error = ClusterApiError;

    async fn exchange(
        &self,
        request: EncodedRequest,
    ) -> Result<http::Response<Bytes>, ClusterApiError> {
        let client = self.client().map_err(ClusterApiError::Unanswered)?;
        client.exchange(request).await
    }
}

/// The node that gets the request.
#[derive(Debug)]
struct ChosenNode {
    endpoint: ApiEndpoint,
    /// Why this node was chosen, if the user did not name it.
    reason: Option<String>,
}

/// Chooses a node: by flag, then by environment, then the only running node.
fn choose_node(
    selector: &NodeSelector,
    scope: CommandScope,
    port_from_env: Option<&str>,
    running: &[RunningNode],
) -> anyhow::Result<ChosenNode> {
    let explicit_choice = |endpoint| ChosenNode {
        endpoint,
        reason: None,
    };
    if let Some(address) = &selector.address {
        return ApiEndpoint::parse(address)
            .context("--address")
            .map(explicit_choice);
    }

    if let Some(app_id) = &selector.app_id {
        let app_nodes: Vec<_> = running
            .iter()
            .filter(|entry| entry.app_id == *app_id)
            .cloned()
            .collect();
        let named_node = running.iter().find(|entry| entry.node_name == *app_id);
        return match (app_nodes.as_slice(), named_node) {
            ([], None) => bail!(
                "--app-id {app_id}: no such node runs here{}",
                running_nodes_hint(running)
            ),
            ([entry], _) | ([], Some(entry)) => {
                ApiEndpoint::parse(&entry.http_address).map(explicit_choice)
            }
            (candidates, _) => match choose_any_in_cluster(candidates, scope) {
                Some(chosen) => chosen,
                None => bail!("--app-id {app_id}: {}", ambiguity_message(candidates)),
            },
        };
    }

    match (running, port_from_env) {
        (_, Some(port_from_env)) => {
            let endpoint = ApiEndpoint::parse(port_from_env).context("DAPR_HTTP_PORT")?;
            Ok(ChosenNode {
                endpoint,
                reason: Some("set by DAPR_HTTP_PORT".to_owned()),
            })
        }
        ([], None) => {
            bail!("no node runs here; start one with `callboard run`, or name one with --address")
        }
        ([only], None) => {
            let reason = format!("the only node here, of app id {}", only.app_id);
            Ok(ChosenNode {
                endpoint: ApiEndpoint::parse(&only.http_address)?,
                reason: Some(reason),
            })
        }
        (candidates, None) => match choose_any_in_cluster(candidates, scope) {
            Some(chosen) => chosen,
            None => bail!(ambiguity_message(candidates)),
        },
    }
}

/// Fails if an enrolled gateway of this machine listens at `endpoint`.
fn ensure_full_member(endpoint: &ApiEndpoint, running: &[RunningNode]) -> anyhow::Result<()> {
    let is_enrolled = running.iter().any(|node| node.is_enrolled)
        && local_tokens::node_at(endpoint, running).is_some_and(|node| node.is_enrolled);
    ensure!(
        !is_enrolled,
        "{} is an enrolled gateway, which must not get the token of an operator. Name a storage \
         node with --address",
        endpoint.url()
    );
    Ok(())
}

/// Chooses one of `candidates` if they all share a cluster and the command concerns that cluster.
/// That is the first one, but enrolled gateways come last.
fn choose_any_in_cluster(
    candidates: &[RunningNode],
    scope: CommandScope,
) -> Option<anyhow::Result<ChosenNode>> {
    if scope != CommandScope::Cluster {
        return None;
    }
    let first = candidates.iter().min_by_key(|node| node.is_enrolled)?;
    if !candidates
        .iter()
        .all(|other| other.shares_cluster_with(first))
    {
        return None;
    }

    let reason = format!(
        "one of the {} nodes of cluster {} here",
        candidates.len(),
        first.cluster
    );
    let chosen = ApiEndpoint::parse(&first.http_address).map(|endpoint| ChosenNode {
        endpoint,
        reason: Some(reason),
    });
    Some(chosen)
}

/// Formats an error with one line for each node, and the flag that selects only that node.
fn ambiguity_message(candidates: &[RunningNode]) -> String {
    let line = |entry: &RunningNode| {
        let has_unique_app_id = candidates
            .iter()
            .filter(|other| other.app_id == entry.app_id)
            .count()
            == 1;
        let id = &entry.app_id;
        let address = &entry.http_address;
        let node = &entry.node_name;
        let kind = if entry.realm.ephemeral {
            "ephemeral node"
        } else {
            "node"
        };
        if has_unique_app_id {
            format!("\n  --app-id {id}  ({kind} {node} at {address})")
        } else {
            format!("\n  --address {address}  ({kind} {node} of app id {id})")
        }
    };

    format!(
        "{} nodes run here; say which one is meant:{}",
        candidates.len(),
        candidates.iter().map(line).collect::<String>()
    )
}

/// Formats the running nodes as a suffix for an error message.
pub fn running_nodes_hint(running: &[RunningNode]) -> String {
    if running.is_empty() {
        return String::new();
    }
    let nodes: Vec<_> = running
        .iter()
        .map(|entry| format!("{} ({})", entry.app_id, entry.http_address))
        .collect();
    format!("; running: {}", nodes.join(", "))
}

#[cfg(test)]
mod choose_test;
