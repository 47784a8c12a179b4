//! Records the metrics of all nodes as Prometheus would, and lets `promtool` evaluate the project's
//! alerts on them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use callboard_tests::docs::root;
use callboard_tests::http::request;
use callboard_tests::node::Node;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinHandle;

const RULES: &str = "deploy/grafana/alarms.yaml";
const SCRAPE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the last scrape is repeated. That is longer than any alert waits, so a condition that
/// remains at the end fires its alert.
const PADDING_DURATION: Duration = Duration::from_secs(15 * 60);

/// The value of each series at one moment.
type Scrape = BTreeMap<String, String>;

/// Scrapes the metrics of the watched nodes in the background.
pub struct MetricsRecorder {
    targets: Arc<Mutex<BTreeSet<SocketAddr>>>,
    scrapes: Arc<Mutex<Vec<Scrape>>>,
    task: JoinHandle<()>,
}

impl MetricsRecorder {
    pub fn start() -> Self {
        let targets = Arc::<Mutex<BTreeSet<SocketAddr>>>::default();
        let scrapes = Arc::<Mutex<Vec<Scrape>>>::default();
        let task = tokio::spawn(record(targets.clone(), scrapes.clone()));
        Self {
            targets,
            scrapes,
            task,
        }
    }

    pub fn watch(&self, node: &Node) {
        self.targets.lock().insert(node.metrics());
    }

    /// Stops scraping a node that is gone for good, like a pod that Kubernetes has deleted.
    pub fn forget(&self, node: &Node) {
        self.targets.lock().remove(&node.metrics());
    }

    /// Stops recording, and asserts with `promtool` that no alert would have fired.
    pub async fn expect_no_alert(self) {
        // The next scrape may have begun already.
        let target_count = self.scrapes.lock().len() + 2;
        eventually(TIMEOUT, "a last scrape", async || {
            (self.scrapes.lock().len() >= target_count).then_some(())
        })
        .await;
        self.task.abort();
        let scrapes = self.scrapes.lock().clone();

        let series: BTreeSet<&String> = scrapes.iter().flat_map(Scrape::keys).collect();
        assert!(
            series
                .iter()
                .any(|name| name.starts_with("callboard_nodes_may_fail")),
            "{series:?}"
        );
        let repeats = (PADDING_DURATION.as_secs() / SCRAPE_INTERVAL.as_secs()) as usize;
        let input = series.into_iter().map(|name| {
            let padded = scrapes
                .iter()
                .chain(std::iter::repeat_n(&scrapes[scrapes.len() - 1], repeats));
            let values: Vec<_> = padded
                .map(|scrape| scrape.get(name).map_or("stale", String::as_str))
                .collect();
            json!({ "series": name, "values": values.join(" ") })
        });

        let interval = format!("{}s", SCRAPE_INTERVAL.as_secs());
        let end = format!(
            "{}s",
            (SCRAPE_INTERVAL * scrapes.len() as u32 + PADDING_DURATION).as_secs()
        );
        let fired = format!(r#"max_over_time(ALERTS{{alertstate="firing"}}[{end}])"#);
        let test = json!({
            "rule_files": [root().join(RULES)],
            "evaluation_interval": interval,
            "tests": [{
                "interval": interval,
                "input_series": input.collect::<Vec<_>>(),
                "promql_expr_test": [{ "expr": fired, "eval_time": end, "exp_samples": [] }],
            }],
        });

        let file = tempfile::NamedTempFile::new().expect("make a file");
        fs::write(&file, test.to_string()).expect("write the series");
        let output = Command::new("promtool")
            .args(["test", "rules"])
            .arg(file.path())
            .output()
            .expect("run promtool");
        let report = [output.stdout, output.stderr].concat();
        assert!(
            output.status.success(),
            "alerts would fire: {}",
            String::from_utf8_lossy(&report)
        );
    }
}

async fn record(targets: Arc<Mutex<BTreeSet<SocketAddr>>>, scrapes: Arc<Mutex<Vec<Scrape>>>) {
    let rules = fs::read_to_string(root().join(RULES)).expect("read the alerts");
    let mut ticks = tokio::time::interval(SCRAPE_INTERVAL);
    loop {
        ticks.tick().await;
        let targets = targets.lock().clone();
        let pages = join_all(targets.into_iter().map(|target| scrape(target, &rules))).await;
        scrapes.lock().push(pages.into_iter().flatten().collect());
    }
}

/// Fetches those series of one node that the rules use. Free disk space is left out, because it
/// depends on the test machine.
async fn scrape(target: SocketAddr, rules: &str) -> Scrape {
    let labels = format!(r#"job="callboard",instance="{target}""#);
    let page = request(target, "GET", "/metrics")
        .timeout(SCRAPE_INTERVAL)
        .try_send()
        .await
        .ok()
        .map(|page| page.text());
    let mut scrape = Scrape::from([(
        format!("up{{{labels}}}"),
        u8::from(page.is_some()).to_string(),
    )]);

    for line in page
        .iter()
        .flat_map(|page| page.lines())
        .filter(|line| line.starts_with("callboard_"))
    {
        let Some((series, value)) = line.rsplit_once(' ') else {
            continue;
        };
        let (name, own_labels) = series
            .trim_end_matches('}')
            .split_once('{')
            .unwrap_or((series, ""));
        if rules.contains(name) && !name.starts_with("callboard_disk_") {
            scrape.insert(format!("{name}{{{labels},{own_labels}}}"), value.to_owned());
        }
    }
    scrape
}
