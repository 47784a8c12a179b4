//! Nodes in network namespaces of their own, joined by a bridge, so that the kernel itself can
//! separate them.
//!
//! A test calls [`Lan::enter`] first. Outside of a namespace, this call runs the same test once
//! more inside a fresh namespace and reports the result. Inside, apps and clients use the bridge,
//! and each node has a namespace of its own. The namespaces have no names, so none can be left
//! behind: a process holds each one, and it ends with that process.
//!
//! Needs root, `ip` and `nft`. Where they are missing the test is skipped, and with `CALLBOARD_CI`
//! set it fails.

use std::env;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::logs;
use crate::node::Setup;
use crate::process::Process;
use crate::slots::Slot;

/// This variable is set for the run inside the namespace.
const INSIDE_NAMESPACE_VAR: &str = "CALLBOARD_LAN";
/// The time limit of a whole test.
const TEST_TIMEOUT: Duration = Duration::from_secs(600);
/// The address of apps and clients.
pub const BRIDGE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 1));

/// Reports that the test is skipped on this machine. Panics in CI.
pub fn skip(reason: &str) {
    assert!(
        env::var_os("CALLBOARD_CI").is_none(),
        "skipped, which CI does not allow: {reason}"
    );
    eprintln!("skipped: {reason}");
    logs::record_skipped(reason);
}

/// Returns a reason to skip the test if any of `programs` is not on the PATH.
pub fn missing_programs(programs: &[&str]) -> Option<String> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories: Vec<_> = env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .collect();

    let absent = programs.iter().filter(|program| {
        !directories
            .iter()
            .any(|directory| directory.join(program).is_file())
    });
    let absent: Vec<_> = absent.copied().collect();
    (!absent.is_empty()).then(|| format!("these programs are missing: {}", absent.join(", ")))
}

/// Returns a reason to skip the test unless the user is root, which namespaces and mounts require.
pub fn missing_root() -> Option<String> {
    (!rustix::process::geteuid().is_root())
        .then(|| "only root makes namespaces and mounts".to_owned())
}

/// The network of one test.
#[derive(Clone)]
pub struct Lan {
    /// One process for each node, which holds its namespace.
    holders: Arc<Mutex<Vec<Process>>>,
}

impl Lan {
    /// Sets up the bridge if called inside the test's namespace, and otherwise reruns the test in
    /// one.
    ///
    /// Returns `None` if the test has already run inside or was skipped. The caller must then
    /// return.
    pub async fn enter() -> Option<Self> {
        if env::var_os(INSIDE_NAMESPACE_VAR).is_some() {
            run("ip", &["link", "set", "lo", "up"]);
            run("ip", &["link", "add", "bridge", "type", "bridge"]);
            run(
                "ip",
                &["address", "add", &format!("{BRIDGE}/24"), "dev", "bridge"],
            );
            run("ip", &["link", "set", "bridge", "up"]);
            return Some(Self {
                holders: Arc::default(),
            });
        }

        if let Some(reason) =
            missing_root().or_else(|| missing_programs(&["ip", "nft", "unshare", "nsenter"]))
        {
            skip(&reason);
            return None;
        }

        let _slot = Slot::for_cluster().await;
        let test = std::thread::current()
            .name()
            .expect("a test runs on a thread of its name")
            .to_owned();
        let test_binary = env::current_exe().expect("know the own executable");
        let home = tempfile::tempdir().expect("make a folder");
        let mut command = Command::new("unshare");
        command
            .arg("--net")
            .arg(test_binary)
            .args([&test, "--exact", "--include-ignored", "--nocapture"])
            .env(INSIDE_NAMESPACE_VAR, "1");

        let mut child = Process::start(&mut command, &home.path().join("log"));
        let status = child.wait_exit(TEST_TIMEOUT).await;
        println!("{}", child.log());
        assert!(status.success(), "{test}, inside its network: {status}");
        assert!(
            child.log().contains("1 passed"),
            "{test} is not what ran inside"
        );
        None
    }

    /// Returns the IP address of the node at `index`.
    pub fn address(index: usize) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(
            10,
            77,
            0,
            u8::try_from(index + 11).expect("few nodes"),
        ))
    }

    /// Puts a node into a namespace of its own.
    pub fn attach(&self, index: usize, setup: Setup) -> Setup {
        let holder_pid = self.create_namespace(index, &setup);

        let bridge_port = format!("port{index}");
        run(
            "ip",
            &[
                "link",
                "add",
                &bridge_port,
                "type",
                "veth",
                "peer",
                "name",
                "eth0",
                "netns",
                &holder_pid,
            ],
        );
        run(
            "ip",
            &["link", "set", &bridge_port, "master", "bridge", "up"],
        );
        self.run_inside(
            index,
            &[
                "ip",
                "address",
                "add",
                &format!("{}/24", Self::address(index)),
                "dev",
                "eth0",
            ],
        );
        self.run_inside(index, &["ip", "link", "set", "eth0", "up"]);
        self.run_inside(index, &["ip", "link", "set", "lo", "up"]);

        // One table holds every rule that drops packets here.
        self.run_inside(index, &["nft", "add table inet parted"]);
        self.run_inside(
            index,
            &[
                "nft",
                "add chain inet parted in { type filter hook input priority 0; }",
            ],
        );

        // A join token still switches mTLS on.
        let has_mtls = setup.has_arg("--enable-mtls");
        setup
            .arg(format!("--enable-mtls={has_mtls}"))
            .listen_on(Self::address(index))
            .wrapped_by(&["nsenter", &format!("--net=/proc/{holder_pid}/ns/net")])
    }

    /// Starts a process that holds a new network namespace, and returns its pid once the namespace
    /// exists.
    fn create_namespace(&self, index: usize, setup: &Setup) -> String {
        let mut holders = self.holders.lock();
        assert_eq!(holders.len(), index, "nodes come in order");

        let mut command = Command::new("unshare");
        command.args(["--net", "sleep", "infinity"]);
        let holder = Process::start(&mut command, &setup.home().join("namespace"));
        let holder_pid = holder.id().to_string();

        let holder_namespace = format!("/proc/{holder_pid}/ns/net");
        let test_namespace = Path::new("/proc/self/ns/net").read_link().ok();
        // Polls until `unshare` has left the test's namespace. That takes only a moment, and there
        // is no event to wait for.
        while Path::new(&holder_namespace).read_link().ok() == test_namespace {
            std::thread::sleep(Duration::from_millis(2));
        }

        holders.push(holder);
        holder_pid
    }

    /// Returns the flag with which `nsenter` enters the namespace of a node.
    pub fn nsenter_flag(&self, index: usize) -> String {
        format!("--net=/proc/{}/ns/net", self.holders.lock()[index].id())
    }

    /// Runs a command in the namespace of a node.
    fn run_inside(&self, index: usize, args: &[&str]) {
        let net = self.nsenter_flag(index);
        run("nsenter", &[&[net.as_str()], args].concat());
    }

    /// Drops at `to` everything that `from` sends; the other direction stays open.
    pub fn drop_incoming(&self, to: usize, from: usize) {
        self.run_inside(
            to,
            &[
                "nft",
                &format!(
                    "add rule inet parted in ip saddr {} drop",
                    Self::address(from)
                ),
            ],
        );
    }

    /// Adds a rule of nftables for the packets that arrive at a node, such as
    /// `udp dport 50002 drop`.
    pub fn filter(&self, index: usize, rule: &str) {
        self.run_inside(index, &["nft", &format!("add rule inet parted in {rule}")]);
    }

    /// Drops everything between the two nodes, in both directions.
    pub fn partition(&self, first: usize, second: usize) {
        self.drop_incoming(first, second);
        self.drop_incoming(second, first);
    }

    /// Adds a blackhole route, so that the kernel drops what `from` sends to `to`. The other
    /// direction stays open.
    pub fn blackhole_route(&self, from: usize, to: usize) {
        self.run_inside(
            from,
            &[
                "ip",
                "route",
                "add",
                "blackhole",
                &Self::address(to).to_string(),
            ],
        );
    }

    /// Opens every connection between the nodes again.
    pub fn heal(&self) {
        let count = self.holders.lock().len();
        for index in 0..count {
            self.run_inside(index, &["nft", "flush chain inet parted in"]);
            self.run_inside(index, &["ip", "route", "flush", "type", "blackhole"]);
        }
    }
}

fn run(program: &str, args: &[&str]) {
    let output = Command::new(program)
        .args(args)
        .output()
        .unwrap_or_else(|error| panic!("run {program}: {error}"));
    assert!(
        output.status.success(),
        "{program} {}: {}",
        args.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
}
