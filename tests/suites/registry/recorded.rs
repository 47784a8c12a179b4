//! Plays the recordings of real servers to one node, and to three nodes with a random node for each
//! request.

use std::process::Command;
use std::time::Duration;

use callboard_tests::docs::root;
use callboard_tests::node::Setup;
use callboard_tests::process::Process;
use callboard_tests::registry::RegistryCluster;

use crate::accepted::{Accepted, Differences};

/// Every node shows a write of another node within this time.
const SETTLE_SECONDS: &str = "0.3";
/// Far longer than the longest group, which waits for an instance to expire.
const PLAYED_WITHIN: Duration = Duration::from_secs(300);

/// A recording, and how many of its groups are played at the same time.
struct Recording {
    name: &'static str,
    /// Only groups whose name begins with this.
    group: &'static str,
    groups_at_once: usize,
}

/// Each group has its own tenant. But the revisions of the configuration are counted for all
/// tenants together.
const WITHOUT_ACCOUNTS: [Recording; 3] = [
    Recording {
        name: "registry",
        group: "",
        groups_at_once: 40,
    },
    Recording {
        name: "registry-2.0",
        group: "",
        groups_at_once: 10,
    },
    Recording {
        name: "kie",
        group: "",
        groups_at_once: 1,
    },
];
/// Failed logins of one group would lock out the others.
const WITH_ACCOUNTS: Recording = Recording {
    name: "registry-rbac",
    group: "",
    groups_at_once: 1,
};
/// The recorded server had the limits that the name of its group says.
const WITH_QUOTAS: Recording = Recording {
    name: "registry-rbac",
    group: "quota",
    groups_at_once: 1,
};
const QUOTAS: &str = "--registry-quota=services=3,instances=4,schemas=5,tags=6";
/// The password of the account `root` in the recording.
pub const ROOT_PASSWORD: &str = "Root_pwd_2026";

#[tokio::test(flavor = "multi_thread")]
async fn one_node_answers_like_the_recorded_servers() {
    compare(RegistryCluster::start(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_answer_like_the_recorded_servers_wherever_each_request_goes() {
    compare(RegistryCluster::start(3).await).await;
}

/// Plays everything. The only differences must be those that `CONFORMANCE.md` lists.
async fn compare(mut cluster: RegistryCluster) {
    let mut found = Differences::new();
    for recording in &WITHOUT_ACCOUNTS {
        found.extend(play(&cluster, recording).await);
    }
    cluster.restart_with(with_accounts).await;
    found.extend(play(&cluster, &WITH_ACCOUNTS).await);
    found.retain(|step, _| !step.starts_with(WITH_QUOTAS.group));
    cluster.restart_with(|setup| setup.arg(QUOTAS)).await;
    found.extend(play(&cluster, &WITH_QUOTAS).await);
    let unexpected = Accepted::read().unexpected(&found);
    assert!(
        unexpected.is_empty(),
        "{} unexpected:\n{}",
        unexpected.len(),
        unexpected.join("\n")
    );
}

pub fn with_accounts(setup: Setup) -> Setup {
    setup
        .arg("--registry-accounts")
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", ROOT_PASSWORD)
}

async fn play(cluster: &RegistryCluster, recording: &Recording) -> Differences {
    let directory = root().join("tests/registry");
    let mut command = Command::new("python3");
    command
        .arg(directory.join("play.py"))
        .arg(directory.join(format!("{}.jsonl", recording.name)));
    command.args(
        cluster
            .addresses()
            .iter()
            .map(|address| format!("http://{address}")),
    );
    command.args([
        "--settle",
        SETTLE_SECONDS,
        "--at-once",
        &recording.groups_at_once.to_string(),
    ]);
    command.args(["--group", recording.group]);
    let log = tempfile::NamedTempFile::new().expect("make a log file");
    let mut player = Process::start(&mut command, log.path());
    let ended = player.wait_exit(PLAYED_WITHIN).await;
    let printed = player.log();
    println!("{}: {}", recording.name, summary(&printed));
    assert!(
        matches!(ended.code(), Some(0 | 1)),
        "{}: {ended}: {printed}",
        recording.name
    );
    read_differences(&printed)
}

/// The first line has the seed if there are several addresses, and the last one has the count.
fn summary(printed: &str) -> String {
    let lines = printed
        .lines()
        .filter(|line| line.contains("--seed") || line.ends_with(" match"));
    lines.collect::<Vec<_>>().join("; ")
}

/// Steps with their differences, from lines such as `DIFFERS find / one` and indented ones below
/// it.
fn read_differences(printed: &str) -> Differences {
    let mut found = Differences::new();
    for block in format!("\n{printed}").split("\nDIFFERS ").skip(1) {
        let (step, rest) = block.split_once('\n').unwrap_or((block, ""));
        let details: Vec<_> = rest
            .lines()
            .take_while(|line| line.starts_with("    "))
            .collect();
        found
            .entry(step.to_owned())
            .or_default()
            .push_str(&details.join("\n"));
    }
    found
}
