//! Opens and closes the ports of the service registry's engines, according to the registry's rows.
//! An *engine* (a term of Huawei's CSE) is a tenant space of the registry, which users create at
//! run time and which has a port of its own.
//!
//! Nodes on one host compete for each port. Any of them serves the engine, and the others try
//! again, so one of them takes over when that node ends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_api::{NodeContext, RegistryApi};
use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_base::sockets::BoundTcp;
use callboard_base::tasks::TaskKind;
use callboard_http::server::HttpServer;
use callboard_http::server::tls::TlsAcceptor;
use callboard_registry_core::engine_ports::{
    EnginePort, EnginePortPlan, repair_request, shares_host,
};
use callboard_registry_server::problems::ENGINE_PORT_CLOSED;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How often the node tries a port that it could not open.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The listeners of the engines. They use the addresses, the certificate and the limits of
/// `--registry-port`.
pub struct EngineListeners {
    pub node: Arc<NodeContext>,
    pub server: HttpServer,
    pub api: RegistryApi,
    pub tls: Option<TlsAcceptor>,
    pub addresses: BTreeSet<IpAddr>,
}

impl EngineListeners {
    /// Follows the engines until the node stops. A node without `--registry-port` opens no port.
    pub fn start(self) {
        if self.node.ports.registry.is_none() {
            return;
        }

        self.node
            .tasks()
            .clone()
            .spawn(TaskKind::Work, "engine-ports", async move {
                tokio::select! {
                    biased;
                    () = self.node.tasks().stopping() => {}
                    () = self.follow() => {}
                }
            });
    }

    async fn follow(&self) {
        let registry = &self.node.blocks.registry;
        let mut row_changes = registry.watch();
        let mut open = BTreeMap::new();

        loop {
            let revision = EnginePortPlan::revision(&registry.rows());
            let plan = EnginePortPlan::from_store(&registry.rows());
            self.apply(&plan, &mut open);
            if !plan.unassigned.is_empty() {
                // Ask the registry to assign the missing ports. Its response is ignored, because
                // the rows show whether that has worked.
                registry
                    .handle_request(repair_request(clock::wall().as_secs()))
                    .await;
            }

            let is_complete = plan.unassigned.is_empty() && open.len() == plan.ports.len();
            let is_current = || EnginePortPlan::revision(&registry.rows()) == revision;
            let changed = async { while is_current() && row_changes.changed().await.is_ok() {} };
            tokio::select! {
                biased;
                () = changed => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if !is_complete => {}
            }
        }
    }

    /// Opens and closes ports to match `plan`, and reports those that cannot be opened.
    fn apply(&self, plan: &EnginePortPlan, open: &mut BTreeMap<EnginePort, DropGuard>) {
        let registry = &self.node.blocks.registry;
        let has_neighbour = shares_host(&registry.rows(), &registry.own_instance_id());
        let mut problems: Vec<Problem> = plan
            .unassigned
            .iter()
            .map(|engine| missing_port_problem(engine))
            .collect();
        let mut closed = BTreeSet::new();

        open.retain(|port, _| plan.ports.contains(port));
        for port in &plan.ports {
            let listening = match open.remove(port) {
                Some(listening) => Ok(listening),
                None => self.listen(port),
            };
            match listening {
                Ok(listening) => {
                    open.insert(port.clone(), listening);
                }
                // Another node on this host probably serves the port.
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && has_neighbour => {}
                Err(error) => {
                    closed.insert(port.number);
                    problems.push(bind_problem(port, &error));
                }
            }
        }

        registry.change_settings(|settings| settings.closed_engine_ports = closed);
        self.node
            .tasks()
            .problems()
            .set(ENGINE_PORT_CLOSED, problems);
    }

    /// Opens a port, which stays open until the returned guard is dropped.
    fn listen(&self, port: &EnginePort) -> io::Result<DropGuard> {
        let bound = self
            .addresses
            .iter()
            .map(|address| BoundTcp::bind((*address, port.number).into()));
        let close_token = CancellationToken::new();
        for listener in bound.collect::<io::Result<Vec<_>>>()? {
            let api = self.api.for_engine(port.clone(), &self.node.config);
            let server = self.server.clone();
            let tls = self.tls.clone();
            let close_token = close_token.clone();
            let serving = async move {
                let accepting = server.accept(listener, tls, api);
                if let Some(Err(error)) = close_token.run_until_cancelled(accepting).await {
                    tracing::error!(%error, "cannot accept connections at the port of an engine");
                }
            };
            self.node
                .tasks()
                .spawn(TaskKind::Work, "engine-port", serving);
        }

        tracing::info!(
            engine = port.engine,
            port = port.number,
            "the port of an engine is open"
        );
        Ok(close_token.drop_guard())
    }
}

fn missing_port_problem(engine: &str) -> Problem {
    let advice = "if this lasts, give the nodes more --registry-engine-ports";
    Problem::new(
        ENGINE_PORT_CLOSED,
        format!("engine {engine} has no port"),
        advice,
    )
    .with_subject(engine)
}

fn bind_problem(EnginePort { engine, number }: &EnginePort, error: &io::Error) -> Problem {
    let description = format!("port {number} of engine {engine} cannot be opened ({error})");
    let advice =
        "stop the program that uses it; --registry-engine-ports chooses the ports of new engines";
    Problem::new(ENGINE_PORT_CLOSED, description, advice).with_subject(engine)
}
