//! The nodes that hold the records: created empty, opened on packed directories, or restored.

use std::cell::Cell;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use callboard_tests::app::App;
use callboard_tests::enrolment::{ENROLMENT_TOKEN, sidecar_token};
use callboard_tests::http::{TestRequest, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::slots::Slot;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::{nacos, ports};
use futures_util::future::join_all;
use serde_json::json;
use tempfile::TempDir;

use crate::apps::{self, AppNode, BILLING, ORDERS};
use crate::archive::Archive;
use crate::notes::Notes;

pub const JOIN_TOKEN: &str = "CALLBOARD_JOIN_TOKEN";
pub const ROOT_PASSWORD: &str = "Pinned_root_1";
pub const BACKUP_KEY: &str = "the key of a test backup, which protects nothing";
/// The directories in an archive: of the shared store and its apps, and of a backup.
const SHARED: &str = "shared";
pub const BACKUP: &str = "backup";
const STORAGE_NODES: [&str; 3] = ["store-1", "store-2", "store-3"];

/// Starts the nodes and commands of one installation.
pub struct Launcher {
    binary: PathBuf,
    /// The variables of every process.
    variables: Vec<(&'static str, String)>,
    /// The peer port of the next node, if it is not just any free one.
    next_peer_port: Cell<Option<u16>>,
    /// The home directory of the user.
    home: TempDir,
    ingress_port: u16,
    nacos_port: u16,
    _slot: Slot,
}

impl Launcher {
    pub async fn new(binary: &Path) -> Self {
        Self {
            binary: binary.to_owned(),
            variables: Vec::new(),
            next_peer_port: Cell::new(None),
            home: TempDir::new().expect("make a directory"),
            ingress_port: ports::free(),
            nacos_port: nacos::free_port(),
            _slot: Slot::for_cluster().await,
        }
    }

    /// A launcher for nodes that write the records, which need the user's choices. Nodes that only
    /// open them must do without.
    pub async fn for_writing(binary: &Path) -> Self {
        let choices = ["CALLBOARD_BUILT_IN", "CALLBOARD_BACKUP_WITHOUT_SECRETS"];
        let variables = choices.map(|name| (name, "true".to_owned()));
        Self::new(binary).await.with_variables(variables.into())
    }

    pub fn with_variables(self, variables: Vec<(&'static str, String)>) -> Self {
        Self { variables, ..self }
    }

    /// Changes the binary of the nodes that are started from here on.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    pub fn with_peer_ports_from(self, first: u16) -> Self {
        self.next_peer_port.set(Some(first));
        self
    }

    /// The setup of a node with the product's own number of partitions.
    pub fn setup(&self, app_id: &str) -> Setup {
        let setup = Setup::new(app_id)
            .splitting()
            .binary(&self.binary)
            .envs(&self.variables);

        match self.next_peer_port.get() {
            Some(port) => {
                self.next_peer_port.set(Some(port + 1));
                setup.peer_port(port)
            }
            None => setup,
        }
    }

    fn shared_setup(&self, app_id: &str) -> Setup {
        self.setup(app_id).user_home(self.home.path())
    }

    /// Adds what the node of [`Installation::admin`] serves.
    fn with_admin_ports(&self, setup: Setup) -> Setup {
        setup
            .arg(format!("--ingress-port={}", self.ingress_port))
            .arg(format!("--nacos-port={}", self.nacos_port))
    }

    fn member_setup(&self, name: &str) -> Setup {
        self.setup(name).args(&["--enable-mtls", "--name-owners"])
    }

    /// The setups of three storage nodes that name each other. The first is the admin node.
    fn storage_setups(&self) -> [Setup; 3] {
        let mut setups = STORAGE_NODES.map(|name| self.member_setup(name));
        setups[0] = self.with_admin_ports(setups[0].clone());

        let join = join_flag(setups.iter().map(Setup::peer));
        setups.map(|setup| setup.arg(&join).arg("--bootstrap-expect=3"))
    }

    fn shared_directory(&self) -> PathBuf {
        self.home.path().join("share/callboard/default")
    }

    /// Runs a command against a node, and returns what it prints.
    pub async fn run(&self, node: &Node, args: &[&str]) -> String {
        let mut command = node.client_command(args);
        command.envs(self.variables.iter().cloned());
        output_of(command).await
    }
}

/// Two apps and the nodes that store their data.
pub struct Installation {
    /// Three nodes with mTLS, or none if the apps use the shared store of their machine.
    pub storage: Vec<Node>,
    /// In a cluster, its node is a gateway with the join token.
    pub orders: AppNode,
    /// In a cluster, its node is an enrolled gateway.
    pub billing: AppNode,
    pub launcher: Launcher,
    /// The token of the registry's account `root`, if the registry has accounts.
    registry_token: OnceLock<String>,
}

impl Installation {
    /// Starts the apps as on a developer's machine. The node of `orders` also gets `flags`.
    pub async fn create_shared(launcher: Launcher, flags: &[&str]) -> Self {
        let of_orders = |setup: Setup| with_accounts(setup.sharing_types().args(flags));
        Self::start_shared(launcher, of_orders).await
    }

    /// Starts three storage nodes, and then the apps beside gateways.
    pub async fn create_cluster(launcher: Launcher, notes: &mut Notes) -> Self {
        let storage = form_cluster(&launcher).await;
        Self::create_gateways(launcher, storage, notes).await
    }

    /// As [`Self::create_cluster`], but two nodes are first lost for good, and replaced. The last one
    /// has no role, and becomes a storage node because its app, which is returned too, hosts actors.
    pub async fn create_recovered_cluster(launcher: Launcher, notes: &mut Notes) -> (Self, App) {
        let mut storage = form_cluster(&launcher).await;
        let token = launcher.run(&storage[0], &["token"]).await;
        storage.truncate(1);
        eventually(TIMEOUT, "the quorum is lost", async || {
            storage[0].find_problem("no-majority").await
        })
        .await;
        launcher
            .run(&storage[0], &["recover", "--accept-data-loss"])
            .await;

        let join = join_flag([storage[0].peer()]);
        let replacement = |name| {
            launcher
                .member_setup(name)
                .env(JOIN_TOKEN, &token)
                .arg(&join)
        };
        let app = App::hosting(&["Shelf"]).await;
        storage.push(
            replacement(STORAGE_NODES[1])
                .arg("--role=storage")
                .ready()
                .await,
        );
        storage.push(replacement(STORAGE_NODES[2]).app(&app).ready().await);
        storage[0].wait_at_rest(3, 1, TIMEOUT * 3).await;

        (Self::create_gateways(launcher, storage, notes).await, app)
    }

    async fn create_gateways(
        launcher: Launcher,
        mut storage: Vec<Node>,
        notes: &mut Notes,
    ) -> Self {
        // The cluster then has its previous keys, too.
        launcher.run(&storage[0], &["token", "--rotate"]).await;
        let join_token = launcher.run(&storage[0], &["token"]).await;
        for node in &mut storage {
            node.reconfigure(|setup| setup.env(JOIN_TOKEN, &join_token));
        }
        notes.set("join token", &join_token);

        let enrolment_token = sidecar_token(&storage[0], "default", BILLING).await;
        notes.set("enrolment token", &enrolment_token);

        for app in [ORDERS, BILLING] {
            let args = ["names", "share", "actor-type", "Ticket", "--with", app];
            launcher.run(&storage[0], &args).await;
        }

        let gateway = |app_id| gateway_setup(&launcher, &storage, app_id);
        let orders = start_app(ORDERS, gateway(ORDERS).env(JOIN_TOKEN, join_token)).await;
        let billing = gateway(BILLING).env(ENROLMENT_TOKEN, enrolment_token);
        let billing = start_app(BILLING, billing).await;
        Self::new(storage, orders, billing, launcher)
    }

    /// Starts the nodes on the directories of an archive. All have new addresses, and none gets the
    /// join token or its role.
    pub async fn open(launcher: Launcher, archive: &Archive) -> Self {
        if archive.path(SHARED).exists() {
            move_directory(&archive.path(SHARED), &launcher.shared_directory());
            // Otherwise all copies of this store would listen on one port.
            let port_file = launcher.shared_directory().join("@shared/data/port");
            fs::write(port_file, ports::free().to_string()).expect("write the port");
            return Self::start_shared(launcher, |setup| setup).await;
        }

        let with_data = |name: &str, setup: Setup| {
            move_directory(&archive.path(name), &setup.data());
            setup
        };
        let setups = STORAGE_NODES.iter().zip(launcher.storage_setups());
        let storage = start_together(setups.map(|(name, setup)| with_data(name, setup))).await;

        let gateway = |app_id| with_data(app_id, gateway_setup(&launcher, &storage, app_id));
        let orders = start_app(ORDERS, gateway(ORDERS)).await;
        let billing = gateway(BILLING).env(ENROLMENT_TOKEN, archive.notes.get("enrolment token"));
        let billing = start_app(BILLING, billing).await;
        storage[0].wait_at_rest(3, 1, TIMEOUT * 3).await;
        Self::new(storage, orders, billing, launcher)
    }

    /// Restores the backup of an archive into an empty shared store, and then starts the apps.
    pub async fn restore(launcher: Launcher, archive: &Archive) -> Self {
        let mut node = launcher.shared_setup("restore").ready().await;
        let backup = archive.path(BACKUP).display().to_string();
        let verified = launcher.run(&node, &["backups", &backup, "--verify"]).await;
        assert!(verified.contains("is whole"), "{verified}");
        launcher.run(&node, &["restore", &backup]).await;
        stop(&mut node).await;

        Self::start_shared(launcher, |setup| setup).await
    }

    async fn start_shared(launcher: Launcher, of_orders: impl FnOnce(Setup) -> Setup) -> Self {
        let orders = of_orders(launcher.with_admin_ports(launcher.shared_setup(ORDERS)));
        let orders = start_app(ORDERS, orders).await;
        let billing = start_app(BILLING, launcher.shared_setup(BILLING)).await;
        Self::new(Vec::new(), orders, billing, launcher)
    }

    fn new(storage: Vec<Node>, orders: AppNode, billing: AppNode, launcher: Launcher) -> Self {
        Self {
            storage,
            orders,
            billing,
            launcher,
            registry_token: OnceLock::new(),
        }
    }

    /// The setup of a further node on the shared store.
    pub fn shared_setup(&self, app_id: &str) -> Setup {
        self.launcher.shared_setup(app_id)
    }

    /// Logs in at the registry as `root`.
    pub async fn log_in(&self) {
        let login = json!({"name": "root", "password": ROOT_PASSWORD});
        let token = eventually(TIMEOUT, "root logs in", async || {
            let response = apps::send(self.request("POST", "/v4/token").json(&login)).await;
            Some(response.ok()?["token"].as_str()?.to_owned())
        });
        self.registry_token.set(token.await).expect("one login");
    }

    /// The node that operators use. It also has the ingress and the port for Nacos.
    pub fn admin(&self) -> &Node {
        self.storage.first().unwrap_or(&self.orders.node)
    }

    /// Begins a request to the admin node, at the port and with the token that its API needs.
    pub fn request(&self, method: &str, path: &str) -> TestRequest {
        if path.starts_with("/cluster/") {
            return self.admin().request(method, path);
        }

        let (address, token) = if path.starts_with("/v1/o/") {
            (self.admin().http(), self.admin().token("operator"))
        } else {
            (self.registry(), self.registry_token.get().cloned())
        };
        let request = request(address, method, path);
        match token {
            Some(token) => request.header("authorization", &format!("Bearer {token}")),
            None => request,
        }
    }

    /// Runs a command of an operator, and returns what it prints.
    pub async fn run(&self, args: &[&str]) -> String {
        self.launcher.run(self.admin(), args).await
    }

    /// Makes a backup with [`BACKUP_KEY`] in a directory of this name, and returns its path.
    pub async fn back_up(&self, name: &str) -> String {
        let directory = self.file(name);
        let key_file = self.file("backup.key");
        fs::write(&key_file, BACKUP_KEY).expect("write the key");
        self.run(&["backup", &directory, "--key-file", &key_file])
            .await;
        directory
    }

    pub fn ingress(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.launcher.ingress_port).into()
    }

    /// The port for Nacos, which also serves all other APIs of the registry.
    pub fn registry(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.launcher.nacos_port).into()
    }

    /// A path for a file of the user.
    pub fn file(&self, name: &str) -> String {
        self.launcher.home.path().join(name).display().to_string()
    }

    /// The setup of another gateway of the cluster, without a token.
    pub fn gateway_setup(&self, app_id: &str) -> Setup {
        gateway_setup(&self.launcher, &self.storage, app_id)
    }

    /// All nodes, the storage nodes first.
    pub fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        let gateways = [&mut self.orders.node, &mut self.billing.node];
        self.storage.iter_mut().chain(gateways)
    }

    /// Kills all nodes at one moment.
    pub fn kill(&mut self) {
        self.nodes_mut().for_each(|node| node.pause());
        self.nodes_mut().for_each(Node::kill);
    }

    /// Packs the data directories. The nodes must have ended.
    pub fn pack(&mut self, file: &Path, notes: &Notes) {
        let directories = if self.storage.is_empty() {
            vec![(SHARED.to_owned(), self.launcher.shared_directory())]
        } else {
            self.nodes_mut()
                .map(|node| (node.app_id().to_owned(), node.data()))
                .collect()
        };
        Archive::write(file, notes, &directories);
    }
}

/// Stops a node with `SIGTERM`, and expects a clean exit.
pub async fn stop(node: &mut Node) {
    node.terminate();
    let status = node.wait_exit(TIMEOUT).await;
    assert!(status.success(), "{} ended with {status}", node.app_id());
}

async fn form_cluster(launcher: &Launcher) -> Vec<Node> {
    let mut generate = Command::new(&launcher.binary);
    generate.args(["token", "--generate"]);
    let token = output_of(generate).await;

    let setups = launcher
        .storage_setups()
        .into_iter()
        .map(|setup| setup.arg("--role=storage"));
    let nodes =
        start_together(setups.map(|setup| with_accounts(setup.env(JOIN_TOKEN, &token)))).await;
    nodes[0].wait_at_rest(3, 1, TIMEOUT * 3).await;
    nodes
}

async fn start_together(setups: impl Iterator<Item = Setup>) -> Vec<Node> {
    let mut nodes: Vec<_> = setups.map(Setup::spawn).collect();
    join_all(nodes.iter_mut().map(Node::wait_ready)).await;

    nodes
}

async fn start_app(app_id: &str, setup: Setup) -> AppNode {
    let (app, setup) = apps::start(app_id, setup).await;
    let node = setup.ready().await;
    AppNode { app, node }
}

fn gateway_setup(launcher: &Launcher, storage: &[Node], app_id: &str) -> Setup {
    launcher
        .setup(app_id)
        .arg("--role=gateway")
        .arg(join_flag(storage.iter().map(Node::peer)))
}

fn with_accounts(setup: Setup) -> Setup {
    setup
        .arg("--registry-accounts")
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", ROOT_PASSWORD)
}

fn join_flag(peers: impl IntoIterator<Item = SocketAddr>) -> String {
    let peers: Vec<_> = peers.into_iter().map(|peer| peer.to_string()).collect();
    format!("--join={}", peers.join(","))
}

fn move_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to.parent().expect("a parent")).expect("make a directory");
    fs::rename(from, to).expect("move a directory");
}

async fn output_of(command: Command) -> String {
    let description = format!("{:?}", command.get_args());
    let output = tokio::process::Command::from(command).output().await;
    let output = output.expect("run a command");

    let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{description}: {printed} {errors}");
    printed
}
