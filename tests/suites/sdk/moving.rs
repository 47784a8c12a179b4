//! Imports from a real Redis, PostgreSQL and etcd, with the commands and queries of
//! `callboard help moving`.
//!
//! No Dapr runs here. The tests write its layout themselves.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::docs::{Page, root};
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use prost::encoding::encode_varint;
use serde_json::{Value, json};

use super::{APP, Kit, STARTED_WITHIN, converse, hosts_hobbits, python};

const PASSWORD: &str = "mellon";
/// A time in 2020, in seconds.
const PAST: u64 = 1_600_000_000;

/// What the command prints. `Err`: it has failed.
fn attempt(command: &mut Command, input: &[u8]) -> Result<String, String> {
    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child =
        child.unwrap_or_else(|error| panic!("{command:?}: {error}. `make sdk-all` installs it"));
    // A command that fails may not read its input.
    let _ = child.stdin.take().expect("a pipe").write_all(input);
    let output = child.wait_with_output().expect("it ends");
    let text = [&output.stdout, &output.stderr]
        .map(|text| String::from_utf8_lossy(text).into_owned())
        .concat();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

fn succeeds(command: &mut Command, input: &[u8]) -> String {
    attempt(command, input).unwrap_or_else(|text| panic!("{command:?}: {text}"))
}

/// A field of protobuf with a length.
fn field(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint((number << 3) | 2, &mut bytes);
    encode_varint(content.as_ref().len() as u64, &mut bytes);
    [bytes.as_slice(), content.as_ref()].concat()
}

fn integer(number: u64, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number << 3, &mut bytes);
    encode_varint(value, &mut bytes);
    bytes
}

fn page() -> Page {
    Page::read(root().join("deploy/docs/migrate/moving.md"))
}

/// Runs the page's block of commands that begins with `program`, in `directory`.
fn as_the_page_says(program: &str, node: &Node, directory: &Path, variable: (&str, &str)) {
    let page = page();
    let block = page
        .blocks("sh")
        .into_iter()
        .find(|block| block.starts_with(program))
        .expect("a block");
    let script = format!("callboard() {{ \"$BINARY\" \"$@\"; }}\n{block}");
    let mut shell = Command::new("bash");
    shell
        .args(["-ec", script.as_str()])
        .current_dir(directory)
        .env("BINARY", callboard())
        .env(variable.0, variable.1);
    shell.envs(
        node.client_command(&[])
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    succeeds(&mut shell, b"");
}

fn exported(node: &Node) -> Vec<Value> {
    let lines = succeeds(&mut node.client_command(&["state", "export"]), b"");
    lines
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

struct RedisServer {
    port: String,
    _process: Process,
    _directory: tempfile::TempDir,
}

impl RedisServer {
    async fn start(flags: &[&str]) -> Self {
        let (port, directory) = (
            ports::free().to_string(),
            tempfile::tempdir().expect("a folder"),
        );
        let mut command = Command::new("redis-server");
        command.args([
            "--port",
            port.as_str(),
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--requirepass",
            PASSWORD,
        ]);
        let process = Process::start(
            command.args(flags).current_dir(directory.path()),
            &directory.path().join("redis"),
        );
        let server = Self {
            port,
            _process: process,
            _directory: directory,
        };
        eventually(STARTED_WITHIN, "Redis answers", async || {
            attempt(&mut server.cli(&["PING"]), b"").ok()
        })
        .await;
        server
    }

    fn cli(&self, words: &[&str]) -> Command {
        let mut command = Command::new("redis-cli");
        command
            .args(["-e", "-c", "-p", self.port.as_str()])
            .args(words)
            .env("REDISCLI_AUTH", PASSWORD);
        command
    }

    fn ask(&self, words: &[&str]) -> String {
        succeeds(&mut self.cli(words), b"")
    }

    /// Stores a value as Dapr does.
    fn save(&self, key: &str, value: impl AsRef<[u8]>) {
        succeeds(
            &mut self.cli(&["-x", "HSET", key, "version", "3", "data"]),
            value.as_ref(),
        );
    }

    fn save_many(&self, count: usize) {
        let commands: Vec<String> = (0..count)
            .map(|n| format!("HSET shire||k{n} version 1 data {n}\n"))
            .collect();
        succeeds(&mut self.cli(&[]), commands.concat().as_bytes());
    }

    /// Creates a user with these rights, and returns the URL that names it.
    fn add_user(&self, rights: &[&str]) -> String {
        self.ask(&[&["ACL", "SETUSER", "reader", "on", ">read", "~*"], rights].concat());
        format!("redis://reader:read@127.0.0.1:{}", self.port)
    }

    fn import(&self, node: &Node, password: &str, flags: &[&str]) -> Result<String, String> {
        let url = format!("redis://127.0.0.1:{}", self.port);
        attempt(
            node.client_command(&["import", url.as_str()])
                .args(flags)
                .env("REDISCLI_AUTH", password),
            b"",
        )
    }
}

fn fill(redis: &RedisServer) {
    redis.save("shire||Hobbit||frodo||meals", r#"["breakfast"]"#);
    redis.save("shire||Hobbit||frodo||ring", r#""gold""#);
    redis.ask(&["EXPIRE", "shire||Hobbit||frodo||ring", "3600"]);
    redis.save("shire||bag", r#"{"apples":1}"#);
    redis.save("shire||photo", b"\xff\x00\n");
    redis.ask(&["SET", "shire||plain", "old"]);
    redis.save_many(1_000);
    redis.ask(&["XADD", "orders", "*", "data", "1"]);
    redis.ask(&["XGROUP", "CREATE", "orders", "shire", "0"]);
    redis.ask(&[
        "XREADGROUP",
        "GROUP",
        "shire",
        "sam",
        "STREAMS",
        "orders",
        ">",
    ]);
    redis.ask(&["SET", "lock||shire||door", "me"]);
    redis.ask(&["HSET", "session", "user", "sam"]);

    let time = "2020-01-01T00:00:00Z";
    let reminder = |id: &str, period: &str| {
        json!({
            "actorID": id, "actorType": "Hobbit", "name": "r", "data": "c2Vjb25k", "period": period,
            "registeredTime": time,
        })
    };
    let choice = json!({"id": "a1", "actorRemindersMetadata": {"partitionCount": 2}});
    redis.save("actors||Hobbit||metadata", choice.to_string());
    redis.save(
        "actors||Hobbit",
        json!([reminder("replaced", "")]).to_string(),
    );
    let list = json!([reminder("frodo", "24h"), reminder("finished", "R1/PT1H")]);
    redis.save("actors||Hobbit||a1||reminders||1", list.to_string());
    redis.save(
        "Hobbit||finished||r",
        json!({"lastFiredTime": time, "repetitionLeft": 0}).to_string(),
    );
    let data = field(4, r#""dGhpcmQ=""#);
    let sam = [
        field(1, "sam"),
        field(2, "Hobbit"),
        field(3, "r"),
        data,
        field(6, integer(1, PAST)),
    ];
    redis.save(
        "actors||Hobbit||a1||reminders||2",
        [b"\0pb".to_vec(), field(1, sam.concat())].concat(),
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis-server and the Python package: make sdk-all"]
async fn a_python_app_finds_what_dapr_had_in_redis() {
    let redis = RedisServer::start(&[]).await;
    fill(&redis);
    let store =
        "kind: Component\nmetadata: {name: statestore}\nspec: {type: state.redis, version: v1}\n";
    let mut node = Setup::new(APP)
        .resource("statestore.yaml", store)
        .ready()
        .await;
    node.wait_log("its data was never imported", STARTED_WITHIN)
        .await;
    let warns = |node: &Node| {
        succeeds(node.setup().command_line().arg("--check"), b"").contains("callboard import")
    };

    let refused = redis
        .import(&node, "friend", &[])
        .expect_err("the password is wrong");
    assert!(!refused.contains("friend"), "{refused}");
    let counted = redis
        .import(&node, PASSWORD, &["--dry-run"])
        .expect("a dry run");
    assert!(
        counted.contains("1003") && counted.contains("no state of Dapr: 3"),
        "{counted}"
    );
    assert!(
        counted.contains("orders: 1 not acknowledged by shire"),
        "{counted}"
    );
    assert!(exported(&node).is_empty() && warns(&node));

    redis.import(&node, PASSWORD, &[]).expect("an import");
    let rows = exported(&node);
    let expiring: Vec<&Value> = rows
        .iter()
        .filter(|row| row["expiresAt"].is_string())
        .collect();
    assert_eq!(
        (rows.len(), expiring.len(), &expiring[0]["stateKey"]),
        (1_007, 1, &json!("ring"))
    );
    let end =
        chrono::DateTime::parse_from_rfc3339(expiring[0]["expiresAt"].as_str().expect("a time"))
            .expect("a time");
    assert!(
        (3_000..=3_600).contains(&(end.timestamp() - chrono::Utc::now().timestamp())),
        "{end}"
    );
    assert!(!warns(&node));
    assert!(
        redis
            .import(&node, PASSWORD, &[])
            .expect("a second import")
            .contains("already")
    );

    // The node finds the mark in the cluster, as a node on another machine does.
    fs::remove_file(node.data().join("imported-from-redis")).expect("the note");
    let port = ports::free();
    let host = Kit::Python.host(port);
    let host: Vec<&str> = host.iter().map(String::as_str).collect();
    node.kill();
    node.reconfigure(|setup| {
        setup
            .app_at(([127, 0, 0, 1], port).into())
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .command(&host)
    });
    node.restart().await;
    hosts_hobbits(&mut node).await;
    let note = node.data().join("imported-from-redis");
    eventually(STARTED_WITHIN, "the node has seen the import", async || {
        note.exists().then_some(())
    })
    .await;
    let mut client = Command::new(python());
    client
        .arg(Kit::source("python", "moved.py"))
        .envs(Kit::Python.environment());
    converse(&node, client).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis-server: make sdk-all"]
async fn all_masters_of_a_redis_cluster_are_read() {
    let buses = [ports::free(), ports::free()].map(|port| port.to_string());
    let one = RedisServer::start(&[
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        buses[0].as_str(),
    ])
    .await;
    let other = RedisServer::start(&[
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        buses[1].as_str(),
    ])
    .await;
    one.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "8191"]);
    other.ask(&["CLUSTER", "ADDSLOTSRANGE", "8192", "16383"]);
    one.ask(&[
        "CLUSTER",
        "MEET",
        "127.0.0.1",
        other.port.as_str(),
        buses[1].as_str(),
    ]);
    let is_whole = |server: &RedisServer| {
        server
            .ask(&["CLUSTER", "INFO"])
            .contains("cluster_state:ok")
    };
    eventually(STARTED_WITHIN, "a cluster", async || {
        (is_whole(&one) && is_whole(&other)).then_some(())
    })
    .await;
    one.save_many(100);
    assert!(
        [&one, &other]
            .iter()
            .all(|server| server.ask(&["DBSIZE"]).trim() != "0")
    );
    let node = Setup::new(APP).ready().await;
    let url = one.add_user(&["+@read"]);
    let refusal = attempt(&mut node.client_command(&["import", &url]), b"").unwrap_err();
    assert!(refusal.contains("+cluster|nodes"), "{refusal}");

    for server in [&one, &other] {
        server.add_user(&["+@read", "+cluster|nodes"]);
    }
    succeeds(&mut node.client_command(&["import", &url]), b"");
    assert_eq!(exported(&node).len(), 100);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis-server: make sdk-all"]
async fn a_user_who_may_only_read_can_import() {
    let redis = RedisServer::start(&[]).await;
    redis.save_many(3);
    let node = Setup::new(APP).ready().await;

    succeeds(
        &mut node.client_command(&["import", &redis.add_user(&["+@read"])]),
        b"",
    );
    assert_eq!(exported(&node).len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis-server: make sdk-all"]
async fn an_import_for_another_store_brings_back_no_actor_at_any_address_of_the_redis() {
    let redis = RedisServer::start(&[]).await;
    redis.save("shire||Hobbit||frodo||ring", "1");
    let node = Setup::new(APP).ready().await;
    redis.import(&node, PASSWORD, &[]).expect("an import");
    node.delete("/cluster/v1/actor?type=Hobbit&id=frodo")
        .send()
        .await
        .expect_empty();

    for (host, store) in [("127.0.0.1", "bags"), ("localhost", "boxes")] {
        redis.save("shire||bag", store);
        let url = format!("redis://:{PASSWORD}@{host}:{}", redis.port);
        succeeds(
            &mut node.client_command(&["import", &url, "--store", store]),
            b"",
        );
    }

    let stores: Vec<Value> = exported(&node)
        .iter()
        .map(|row| row["store"].clone())
        .collect();
    assert_eq!(stores, ["bags", "boxes"]);
}

/// A program of PostgreSQL, from Debian's folders or else the `PATH`. It refuses to run as root.
fn postgres(program: &str, directory: &Path) -> Command {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let directories = versions.flatten().map(|version| version.path().join("bin"));
    let programs: PathBuf = directories
        .filter(|programs| programs.join("initdb").exists())
        .max()
        .unwrap_or_default();
    let mut command = Command::new(programs.join(program));
    if rustix::process::geteuid().is_root() {
        command.uid(65_534).gid(65_534);
    }
    command.current_dir(directory);
    command
}

/// The tables of both versions of Dapr's store, with the same rows.
const TABLES: [&str; 2] = [
    r#"CREATE TABLE state (key text PRIMARY KEY, value jsonb NOT NULL, isbinary boolean, expiredate timestamptz);
       INSERT INTO state VALUES
         ('shire||Hobbit||frodo||meals', '["a \"big\" one\n"]', false, '2099-01-01 01:00+01'),
         ('shire||photo', to_jsonb(repeat('////', 40)), true, NULL),
         ('shire||expired', '1', false, now() - interval '1 hour'),
         ('actors||Hobbit',
          '[{"actorID":"sam","actorType":"Hobbit","name":"r","registeredTime":"2099-01-01T00:00:00Z"}]',
          false, NULL);"#,
    r#"DROP TABLE state;
       CREATE TABLE state (key text PRIMARY KEY, value bytea NOT NULL, etag uuid, expires_at timestamptz);
       INSERT INTO state VALUES
         ('shire||Hobbit||frodo||meals', convert_to('["a \"big\" one\n"]', 'UTF8'), NULL, '2099-01-01 01:00+01'),
         ('shire||photo', decode(repeat('ff', 120), 'hex'), NULL, NULL),
         ('shire||expired', '1', NULL, now() - interval '1 hour'),
         ('actors||Hobbit',
          '[{"actorID":"sam","actorType":"Hobbit","name":"r","registeredTime":"2099-01-01T00:00:00Z"}]',
          NULL, NULL);"#,
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL: make sdk-all"]
async fn the_queries_of_the_page_bring_both_versions_of_the_store_for_postgresql() {
    // Another user must reach this directory.
    let directory = tempfile::tempdir_in("/tmp").expect("a folder");
    let (directory, port) = (directory.path(), ports::free().to_string());
    fs::set_permissions(directory, Permissions::from_mode(0o777)).expect("open the folder");
    let settings = [
        "-D",
        "data",
        "-U",
        "dapr",
        "-A",
        "trust",
        "-E",
        "UTF8",
        "--no-locale",
        "--no-sync",
    ];
    succeeds(postgres("initdb", directory).args(settings), b"");
    let settings = [
        "-D",
        "data",
        "-p",
        port.as_str(),
        "-h",
        "127.0.0.1",
        "-k",
        "",
        "-F",
    ];
    let _server = Process::start(
        postgres("postgres", directory).args(settings),
        &directory.join("postgres"),
    );
    let database = format!("host=127.0.0.1 port={port} user=dapr dbname=postgres");
    let sql = |text: &str| {
        attempt(
            Command::new("psql").args([database.as_str(), "-X", "-v", "ON_ERROR_STOP=1"]),
            text.as_bytes(),
        )
    };
    eventually(STARTED_WITHIN, "PostgreSQL answers", async || {
        sql("SELECT 1;").ok()
    })
    .await;
    let page = page();
    assert_eq!(page.blocks("sql").len(), TABLES.len());
    for (table, query) in TABLES.into_iter().zip(page.blocks("sql")) {
        sql(table).expect("a table");
        fs::write(directory.join("query.sql"), query).expect("save the query");
        let node = Setup::new(APP).ready().await;
        as_the_page_says("psql", &node, directory, ("DATABASE", database.as_str()));
        let rows = exported(&node);
        assert_eq!(rows.len(), 3, "{rows:?}");
        assert_eq!(
            (&rows[0]["id"], &rows[0]["value"]),
            (&json!("frodo"), &json!(["a \"big\" one\n"]))
        );
        assert_eq!(rows[0]["expiresAt"], "2099-01-01T00:00:00.000Z");
        assert_eq!(
            node.get("/v1.0/state/statestore/photo")
                .send()
                .await
                .expect(200)
                .body,
            [255_u8; 120][..]
        );
        assert_eq!(
            (&rows[2]["kind"], &rows[2]["id"]),
            (&json!("reminder"), &json!("sam"))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and jq: make sdk-all"]
async fn the_commands_of_the_page_bring_a_reminder_of_the_scheduler() {
    let directory = tempfile::tempdir().expect("a folder");
    let [clients, peers] =
        [ports::free(), ports::free()].map(|port| format!("http://127.0.0.1:{port}"));
    let mut etcd = Command::new("etcd");
    etcd.args([
        "--listen-client-urls",
        &clients,
        "--advertise-client-urls",
        &clients,
        "--listen-peer-urls",
        &peers,
    ]);
    let _server = Process::start(
        etcd.current_dir(directory.path()),
        &directory.path().join("etcd"),
    );
    let put = |key: &str, value: &[u8]| {
        attempt(
            Command::new("etcdctl").args(["--endpoints", clients.as_str(), "put", key]),
            value,
        )
    };
    eventually(STARTED_WITHIN, "etcd answers", async || {
        put("dapr/leadership/0", b"1").ok()
    })
    .await;
    let target = field(2, [field(1, "sam"), field(2, "Hobbit")].concat());
    let owner = [field(1, APP), field(2, "default"), field(3, target)].concat();
    let data = [
        field(1, "type.googleapis.com/google.protobuf.BytesValue"),
        field(2, field(1, r#""tea""#)),
    ]
    .concat();
    let request = [
        field(1, "@every 1h0m0s"),
        integer(4, 3),
        field(5, field(2, owner)),
        field(6, data),
    ]
    .concat();
    let job = [integer(1, 7), field(3, integer(1, PAST)), field(5, request)].concat();
    let counter = [
        integer(1, 7),
        integer(2, 2),
        field(3, integer(1, PAST + 3_600)),
    ]
    .concat();
    put("dapr/jobs/actorreminder||default||Hobbit||sam||lunch", &job).expect("a job");
    put(
        "dapr/counters/actorreminder||default||Hobbit||sam||lunch",
        &counter,
    )
    .expect("a counter");

    let app = App::hosting(&["Hobbit"]).await;
    let node = Setup::new(APP).app(&app).ready().await;
    as_the_page_says(
        "etcdctl",
        &node,
        directory.path(),
        ("SCHEDULER", clients.as_str()),
    );
    let firing = "/actors/Hobbit/sam/method/remind/lunch";
    assert_eq!(
        app.wait_for(1, firing, STARTED_WITHIN).await[0].json()["data"],
        "tea"
    );
    // Dapr has made two of the three firings.
    eventually(STARTED_WITHIN, "the reminder has ended", async || {
        exported(&node).is_empty().then_some(())
    })
    .await;
    assert_eq!(app.count(firing), 1);
}
