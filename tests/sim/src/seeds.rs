//! Runs the simulation for seeds. A seed determines a whole run, so a failure can be replayed.
//!
//! Each seed gets a child process of its own, because the product and its libraries have
//! process-wide state.

use std::fmt::Write;
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::cluster::SimCluster;
use crate::machine::{self, OUTSIDE, network, now};
pub use crate::plan::{CLOSED_PORTS, EVENTS, GATEWAYS, LONG_TURNS, SPLITS, WORKFLOWS};
use crate::world::World;
use crate::{Verdict, scenarios};

/// The environment variable that passes the seed to a child process.
const CHILD_SEED_VAR: &str = "CALLBOARD_SIM_CHILD";
/// The file to which the child process writes its result: `ok ` and a summary, or the violation.
const RESULT_FILE: &str = "result";
/// `run_all` starts no further seed after this many have failed.
const MAX_FAILURES: usize = 3;
/// The real time after which a run counts as hung.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs `seed` in a new process of this test program, whose test `test` must call [`run_if_child`].
/// Returns a summary line, which includes a hash of all network traffic, and the log. `log_filter`
/// has the syntax of `CALLBOARD_LOG`.
pub fn run(test: &str, seed: u64, log_filter: &str) -> (Verdict<String>, String) {
    // Prefer a directory in memory: on a real disk, the fsyncs of small files would take most of
    // the time.
    let directory = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("make a folder");
    let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
    command
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .current_dir(&directory)
        .env_clear();
    command
        .env(CHILD_SEED_VAR, seed.to_string())
        .env("HOME", directory.path())
        .env("TMPDIR", directory.path());
    command
        .env("CALLBOARD_LOG", log_filter)
        .stderr(File::create(directory.path().join("log")).expect("make a file"));

    let mut child = command
        .stdout(Stdio::null())
        .spawn()
        .expect("start a process");
    let began = Instant::now();
    while child.try_wait().expect("wait for a process").is_none() {
        if began.elapsed() > TIMEOUT {
            child.kill().expect("kill a process");
        }
        std::thread::sleep(Duration::from_millis(10));
    }

    let read = |name| std::fs::read_to_string(directory.path().join(name));
    let log = read("log").unwrap_or_default();
    let result = read(RESULT_FILE).unwrap_or_else(|_| {
        format!(
            "it hung or crashed: {}",
            log.lines().last().unwrap_or_default()
        )
    });
    match result.strip_prefix("ok ") {
        Some(line) => (Ok(line.to_owned()), log),
        None => (
            Err(format!(
                "seed {seed}: {result}\n  replay: make sim SEED={seed}"
            )),
            log,
        ),
    }
}

/// Runs seeds on all cores, until `seeds` has no more or a few have failed. Returns how many have
/// run, and the failures.
pub fn run_all(test: &str, seeds: impl Iterator<Item = u64> + Send) -> (usize, Vec<String>) {
    let seeds = Mutex::new(seeds);
    let results = Mutex::new(Vec::<Option<String>>::new());
    let next_seed = || {
        let mut seeds = seeds.lock();
        let seed = seeds.next()?;
        let failure_count = results.lock().iter().flatten().count();
        (failure_count < MAX_FAILURES).then_some(seed)
    };

    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let log_filter = "off";
                    let (verdict, _log) = run(test, seed, log_filter);
                    let failure = verdict.err();
                    if let Some(failure) = &failure {
                        println!("{failure}");
                    }
                    results.lock().push(failure);
                }
            });
        }
    });

    let results = results.into_inner();
    (results.len(), results.into_iter().flatten().collect())
}

/// Runs the seed and exits if [`run`] has started this process. Otherwise does nothing.
pub fn run_if_child() {
    let Some(seed) = std::env::var(CHILD_SEED_VAR)
        .ok()
        .and_then(|seed| seed.parse().ok())
    else {
        return;
    };

    // Set up logging before the seeded generator is installed: a run with a log must draw the same
    // random numbers as one without.
    let log = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::from_env("CALLBOARD_LOG"))
        .with_writer(std::io::stderr);
    log.with_ansi(false)
        .with_target(false)
        .with_timer(write_log_prefix as fn(&mut Writer<'_>) -> _)
        .init();

    machine::install(seed);
    // Run on a new thread, which draws the keys of its hash maps from the seed. Their order of
    // iteration is then the same in each replay.
    let thread = std::thread::Builder::new()
        .stack_size(64 << 20)
        .spawn(move || simulate(seed));
    drop(thread.expect("start a thread").join());
    // `simulate` exits the process itself, so this is reached only if it has failed to.
    std::process::exit(1);
}

fn simulate(seed: u64) {
    std::panic::set_hook(Box::new(|panic| {
        exit_with_result(&format!("at {:?}: {panic}", now()))
    }));

    let world = Arc::new(World::new(seed));
    tracing::info!("{:?}", world.plan);
    network::state().steady_delay = world.plan.delay;
    let mut cluster = SimCluster::new(world.clone());

    let scenario = world.plan.scenario;
    if let Err(violation) = scenarios::run(&mut cluster) {
        exit_with_result(&format!("{scenario:?}, at {:?}: {violation}", now()));
    }

    let clients = &cluster.clients;
    let (writes, occurrences) = world.history(|history| history.counts());
    let succeeded = clients.succeeded.load(Ordering::Relaxed);
    let failed = clients.failures.lock().len();

    let events = world.plan.events.map(|_| {
        let history = world.events.lock();
        let orders = history.acknowledged;
        let duplicates = history.duplicates;
        let increments = history.acknowledged_increments();
        format!(
            "; {orders} events for two groups, {duplicates} deliveries twice; {increments} events \
             added 1 to an actor"
        )
    });
    let events = events.unwrap_or_default();
    let workflows = world
        .workflows
        .as_ref()
        .map(|load| format!("; {} workflows", load.started()))
        .unwrap_or_default();

    let digest = network::state().digest;
    exit_with_result(&format!(
        "ok {scenario:?}: {succeeded} calls answered and {failed} not, {writes} writes and \
         {occurrences} occurrences of reminders in {:?}{events}{workflows}; hash {digest:016x}",
        now()
    ));
}

fn exit_with_result(result: &str) -> ! {
    std::fs::write(Path::new(RESULT_FILE), result).expect("write the result");
    std::process::exit(0)
}

/// Writes the simulated time and the node that is running, if any.
fn write_log_prefix(line: &mut Writer<'_>) -> std::fmt::Result {
    let mut machine = String::new();
    if machine::current() != OUTSIDE {
        write!(machine, "node {}", machine::current())?;
    }
    write!(line, "{:8.3} {machine:6}", now().as_secs_f64())
}
