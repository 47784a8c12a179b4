//! The procedures of `upgrades.md`, between the binary of an earlier commit and this build, under
//! load.

use std::path::Path;

use callboard_tests::binary;
use callboard_tests::enrolment::{ENROLMENT_TOKEN, sidecar_token};
use callboard_tests::node::Node;
use callboard_tests::wait::{TIMEOUT, eventually};

use crate::installation::{Installation, JOIN_TOKEN, Launcher, stop};
use crate::load::{self, LoadedInstance};
use crate::notes::Notes;
use crate::records::{self, Origin};
use crate::{earlier_binary, pinned};

const UPGRADE: &str = "/cluster/v1/upgrade";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make upgrade-test"]
async fn an_upgrade_a_rollback_and_the_finish_fail_no_request_and_keep_every_record() {
    let earlier = earlier_binary();
    let current = binary::callboard();
    let mut rollout = Rollout::create(&earlier).await;
    rollout.write_records().await;
    let earlier_protocol = protocol(rollout.site.admin()).await;

    for binary in [&current, &earlier, &current] {
        rollout.restart_all_with(binary).await;
        assert_eq!(protocol(rollout.site.admin()).await, earlier_protocol);
    }

    let new_protocol = rollout.finish_upgrade().await;
    rollout.restart_all_with(&current).await;
    rollout.end_load().await;
    if new_protocol > earlier_protocol {
        rollout.expect_refusal(&earlier, new_protocol).await;
    }
    rollout.check_records_with(&current).await;
}

/// Until the finish, upgraded nodes may store only what the earlier version reads.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make upgrade-test"]
async fn a_rollback_keeps_every_record_that_the_upgraded_nodes_have_written() {
    let earlier = earlier_binary();
    let mut rollout = Rollout::create(&earlier).await;
    rollout.resume_load().await;
    rollout.restart_all_with(&binary::callboard()).await;
    rollout.write_records().await;

    rollout.restart_all_with(&earlier).await;
    rollout.end_load().await;
    rollout.check_records_with(&earlier).await;
}

/// A cluster whose nodes change their binary.
struct Rollout {
    site: Installation,
    notes: Notes,
    load: Vec<LoadedInstance>,
}

impl Rollout {
    /// The app for the load gets one instance beside a full member, and one beside an enrolled
    /// gateway.
    async fn create(binary: &Path) -> Self {
        let mut notes = Notes::default();
        let launcher = Launcher::for_writing(binary).await;
        let site = Installation::create_cluster(launcher, &mut notes).await;

        let enrolment_token = sidecar_token(site.admin(), "default", load::APP).await;
        let load = vec![
            LoadedInstance::start(&site, JOIN_TOKEN, notes.get("join token")).await,
            LoadedInstance::start(&site, ENROLMENT_TOKEN, &enrolment_token).await,
        ];
        Self { site, notes, load }
    }

    /// Writes the records while the load pauses, and then lets it run.
    async fn write_records(&mut self) {
        for loaded in &mut self.load {
            loaded.pause().await;
        }
        records::write(&self.site, &mut self.notes).await;
        // Its group would get another name at each restart, and so change a recorded listing.
        self.site.billing.node.remove_resource("brief.yaml");
        self.resume_load().await;
    }

    async fn resume_load(&mut self) {
        self.load.iter_mut().for_each(LoadedInstance::resume);
        self.wait_until_serving().await;
    }

    /// Restarts the storage nodes one at a time, and then the gateways.
    async fn restart_all_with(&mut self, binary: &Path) {
        println!("restarting all nodes with {}", binary.display());
        for index in 0..self.site.storage.len() {
            restart(&mut self.site.storage[index], binary).await;
            self.wait_until_serving().await;
        }

        restart(&mut self.site.orders.node, binary).await;
        restart(&mut self.site.billing.node, binary).await;
        self.wait_until_serving().await;

        for index in 0..self.load.len() {
            let loaded = &mut self.load[index];
            loaded.pause().await;
            restart(&mut loaded.instance.node, binary).await;
            loaded.resume();
            self.wait_until_serving().await;
        }
        self.site.launcher.set_binary(binary);
    }

    /// Waits until the next node may stop, and the load has run on this mix of versions.
    async fn wait_until_serving(&self) {
        self.site.run(&["status", "--wait", "--timeout=120"]).await;
        for loaded in &self.load {
            loaded.wait_for_progress().await;
        }
    }

    /// Makes the backup, finishes the upgrade, and returns the protocol that the cluster then uses.
    async fn finish_upgrade(&self) -> u64 {
        let listing = self.site.request("GET", UPGRADE).send().await.json();
        let latest = listing["nodes"][0]["protocol"].as_u64().expect("a number");

        let backup = self.site.back_up("before-finish").await;
        let key = format!("--key-file={}", self.site.file("backup.key"));
        self.site.run(&["backups", &backup, "--verify", &key]).await;

        println!("{}", self.site.run(&["upgrade", "--finish"]).await);
        for node in &self.site.storage {
            eventually(TIMEOUT, "the node uses its latest protocol", async || {
                (protocol(node).await == latest).then_some(())
            })
            .await;
        }
        self.wait_until_serving().await;
        latest
    }

    async fn end_load(&mut self) {
        load::finish(&mut self.load).await;
        for mut loaded in self.load.drain(..) {
            stop(&mut loaded.instance.node).await;
        }
    }

    /// The earlier version neither joins nor starts on a data directory, and does that no harm.
    async fn expect_refusal(&mut self, earlier: &Path, new_protocol: u64) {
        let refusal = format!("uses protocol {new_protocol}");
        let late = self.site.gateway_setup("late").binary(earlier);
        let late = late.env(JOIN_TOKEN, self.notes.get("join token")).spawn();
        late.wait_log(&refusal, TIMEOUT).await;
        drop(late);

        let node = &mut self.site.storage[2];
        stop(node).await;
        node.reconfigure(|setup| setup.binary(earlier));
        node.respawn();
        assert!(!node.wait_exit(TIMEOUT).await.success());
        assert!(node.log().contains(&refusal), "{}", node.log());

        node.reconfigure(|setup| setup.binary(&binary::callboard()));
        node.restart_ready().await;
        self.wait_until_serving().await;
    }

    /// Kills the cluster, and checks its directories in the same way as pinned ones.
    async fn check_records_with(mut self, binary: &Path) {
        let archive = tempfile::NamedTempFile::new().expect("make a file");
        self.site.kill();
        self.site.pack(archive.path(), &self.notes);
        drop(self);

        pinned::check(binary, archive.path(), Origin::Disk).await;
    }
}

async fn restart(node: &mut Node, binary: &Path) {
    stop(node).await;
    node.reconfigure(|setup| setup.binary(binary));
    node.restart_ready().await;
}

async fn protocol(node: &Node) -> u64 {
    let listing = node.get(UPGRADE).send().await.expect(200).json();
    listing["protocol"].as_u64().expect("a number")
}
