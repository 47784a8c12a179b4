//! Reads all keys of Dapr's state store for Redis. Only read commands are sent.
//!
//! Dapr stores a value as a hash with the fields `data` and `version`. With the content type JSON
//! it stores a document of RedisJSON with the same two fields. It also reads plain strings, which
//! its first versions wrote.
//!
//! `SCAN` returns each key that exists during the whole scan, but it is not a snapshot. In a Redis
//! Cluster it covers only one node, so each master is scanned.
//!
//! Sources: Dapr's page "Redis" of "Work with backend state stores"; the pages of Redis on `SCAN`,
//! `HELLO` and `CLUSTER NODES`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use callboard_base::clock;
use callboard_cluster::import_mark;
use callboard_types::Timestamp;
use redis::{
    Client, Connection, ConnectionAddr, ConnectionInfo, FromRedisValue, IntoConnectionInfo, Value,
    cmd, pipe,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::line::{DaprRow, ImportLine};
use super::streams::UnreadStreams;

/// The number of keys requested by each `SCAN`.
const SCAN_COUNT: usize = 256;
/// The timeout for connecting to Redis, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A callback that receives each key, and the total number of keys at the start of the scan.
type RedisKeySink<'a> = dyn FnMut(ImportLine, u64) -> anyhow::Result<()> + 'a;

/// A Redis server or cluster to import from.
///
/// Does not implement `Debug`, because it holds the password.
pub struct RedisSource(ConnectionInfo);

/// How Dapr may have stored the value of a key.
#[derive(Clone, Copy)]
enum RedisKeyType {
    Hash,
    Text,
    Json,
}

#[derive(Deserialize)]
struct RedisJsonEntry {
    data: Box<RawValue>,
    #[serde(rename = "version")]
    _version: i64,
}

impl RedisSource {
    /// Parses a Redis URL. `password` is used if the URL has none.
    ///
    /// Errors never include the URL, because it may contain a password.
    pub fn new(url: &str, password: Option<&str>) -> anyhow::Result<Self> {
        ensure!(
            url.starts_with("redis://") || url.starts_with("rediss://"),
            "only URLs with redis:// or rediss:// can be imported. For PostgreSQL see `callboard \
             help moving`"
        );

        let invalid_url = |_| {
            anyhow!(
                "the URL is not like redis://user:password@host:6379/0. Give it in percent-encoding"
            )
        };
        let info = url.into_connection_info().map_err(invalid_url)?;

        let settings = info.redis_settings().clone();
        let info = match password {
            Some(password) if settings.password().is_none() => {
                info.set_redis_settings(settings.set_password(password))
            }
            Some(_) | None => info,
        };
        Ok(Self(info))
    }

    /// Returns the name of this source, made of host, port and database.
    pub fn name(&self) -> String {
        format!(
            "{}{}/{}",
            import_mark::REDIS_PREFIX,
            self.0.addr(),
            self.0.redis_settings().db()
        )
    }

    /// Returns a name that is the same at each address of this Redis, until it restarts.
    ///
    /// Returns `None` if a server does not report its `run_id`, as some proxies do not.
    pub fn run_name(&self) -> Option<String> {
        let mut run_ids = Vec::new();
        for server in self.servers().ok()? {
            let info: String = cmd("INFO")
                .arg("server")
                .query(&mut connect(&server).ok()?)
                .ok()?;
            run_ids.push(
                info.lines()
                    .find_map(|line| line.strip_prefix("run_id:"))?
                    .to_owned(),
            );
        }

        Some(format!(
            "redis-run:{:.64}/{}",
            run_ids.iter().min()?,
            self.0.redis_settings().db()
        ))
    }

    /// Passes every key of every server to `sink`, and returns the streams with unread events.
    pub fn scan(&self, sink: &mut RedisKeySink<'_>) -> anyhow::Result<UnreadStreams> {
        self.scan_servers(sink)
            .with_context(|| format!("read {}", self.name()))
    }

    fn scan_servers(&self, sink: &mut RedisKeySink<'_>) -> anyhow::Result<UnreadStreams> {
        let servers = self.servers()?;
        let mut total: u64 = 0;
        for server in &servers {
            let mut connection = connect(server)?;
            total += cmd("DBSIZE").query::<u64>(&mut connection)?;
        }

        let mut streams = UnreadStreams::default();
        for server in &servers {
            let mut connection = connect(server)?;
            let mut cursor = 0_u64;
            loop {
                let (next_cursor, keys): (u64, Vec<Vec<u8>>) = cmd("SCAN")
                    .arg(cursor)
                    .arg("COUNT")
                    .arg(SCAN_COUNT)
                    .query(&mut connection)?;
                read_page(&mut connection, keys, &mut streams, &mut |line| {
                    sink(line, total)
                })?;
                cursor = next_cursor;
                if cursor == 0 {
                    break;
                }
            }
        }

        Ok(streams)
    }

    /// Returns the server in the URL, or all masters if it belongs to a cluster.
    fn servers(&self) -> anyhow::Result<Vec<ConnectionInfo>> {
        let mut connection = connect(&self.0)?;
        if !is_cluster(&mut connection)? {
            return Ok(vec![self.0.clone()]);
        }

        let nodes: String = cmd("CLUSTER")
            .arg("NODES")
            .query(&mut connection)
            .context("list the masters of the cluster, for which the user needs +cluster|nodes")?;
        Ok(parse_masters(&nodes)?
            .into_iter()
            .map(|(host, port)| self.server_at(host, port))
            .collect())
    }

    /// Returns the connection settings of this source with the address of one cluster node.
    fn server_at(&self, host: String, port: u16) -> ConnectionInfo {
        // A node that has met no other does not know its own address.
        if host.is_empty() {
            return self.0.clone();
        }

        let address = if let ConnectionAddr::TcpTls {
            insecure,
            tls_params,
            ..
        } = self.0.addr()
        {
            ConnectionAddr::TcpTls {
                host,
                port,
                insecure: *insecure,
                tls_params: tls_params.clone(),
            }
        } else {
            ConnectionAddr::Tcp(host, port)
        };
        self.0.clone().set_addr(address)
    }
}

/// Whether the server is a node of a Redis Cluster.
fn is_cluster(connection: &mut Connection) -> anyhow::Result<bool> {
    match cmd("INFO").arg("cluster").query::<String>(connection) {
        Ok(info) => Ok(info.contains("cluster_enabled:1")),
        // `+@read` does not include `INFO`. Every server with such rights allows `HELLO` to all.
        Err(error) if error.code() == Some("NOPERM") => {
            let mut fields: BTreeMap<String, Value> = cmd("HELLO").arg(2).query(connection)?;
            let mode = fields
                .remove("mode")
                .context("the answer to HELLO has no mode")?;
            Ok(redis::from_redis_value::<String>(mode)? == "cluster")
        }
        Err(error) => Err(error.into()),
    }
}

/// Parses the host and port of each node that has slots, from lines like
/// `id ip:port@bus,name flags master 0 0 1 connected 0-99`.
pub fn parse_masters(nodes: &str) -> anyhow::Result<Vec<(String, u16)>> {
    // The slots follow eight fixed fields.
    let with_slots = nodes
        .lines()
        .filter(|line| line.split_whitespace().count() > 8);
    let parse_address = |line: &str| {
        let mut parts = line.split_whitespace().nth(1)?.split(',');
        let (ip, port) = parts.next()?.split('@').next()?.rsplit_once(':')?;
        let host = parts.next().filter(|name| !name.is_empty()).unwrap_or(ip);
        Some((host.to_owned(), port.parse::<u16>().ok()?))
    };

    with_slots
        .map(parse_address)
        .collect::<Option<Vec<_>>>()
        .context("the answer to CLUSTER NODES cannot be read")
}

fn connect(server: &ConnectionInfo) -> anyhow::Result<Connection> {
    let connection = Client::open(server.clone())?.get_connection_with_timeout(TIMEOUT);
    let connection = connection.with_context(|| format!("connect to {}", server.addr()))?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    connection.set_write_timeout(Some(TIMEOUT))?;
    Ok(connection)
}

/// Reads the values of `keys` and passes them to `sink`.
///
/// The requests are pipelined, but the responses are read one by one, so only one value is in
/// memory at a time.
fn read_page(
    connection: &mut Connection,
    keys: Vec<Vec<u8>>,
    streams: &mut UnreadStreams,
    sink: &mut dyn FnMut(ImportLine) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if keys.is_empty() {
        return Ok(());
    }

    let mut pipeline = pipe();
    for key in &keys {
        pipeline.cmd("TYPE").arg(key.as_slice());
    }
    let types: Vec<String> = pipeline.query(connection)?;

    let mut pipeline = pipe();
    let mut requested = Vec::new();
    for (key, kind) in keys.into_iter().zip(types) {
        if kind == "stream" {
            streams.inspect(connection, &key)?;
        }
        let Some((key, kind)) = String::from_utf8(key)
            .ok()
            .and_then(|key| RedisKeyType::classify(key, &kind))
        else {
            sink(ImportLine::OtherKey)?;
            continue;
        };
        // The expiry comes first. If it came later, a value that expires in between would seem to
        // have none.
        pipeline.cmd("PTTL").arg(&key).cmd("PEXPIRETIME").arg(&key);
        match kind {
            RedisKeyType::Hash => pipeline.cmd("HMGET").arg(&key).arg("data").arg("version"),
            RedisKeyType::Text => pipeline.cmd("GET").arg(&key),
            RedisKeyType::Json => pipeline.cmd("JSON.GET").arg(&key),
        };
        requested.push((key, kind));
    }

    if requested.is_empty() {
        return Ok(());
    }

    let now = clock::wall();
    connection.send_packed_command(&pipeline.get_packed_pipeline())?;
    for (key, kind) in requested {
        let ttl_millis: i64 = read_response(connection)?;
        // `PTTL` is negative if the key does not expire.
        let estimated_expiry = u64::try_from(ttl_millis)
            .ok()
            .map(|ttl_millis| now.saturating_add(Duration::from_millis(ttl_millis)));
        // Redis 7 and later report the exact time, which is the same in each import.
        let expires_at = if let Value::Int(millis @ 1..) = connection.recv_response()? {
            Some(Timestamp::from_micros(millis.saturating_mul(1_000)))
        } else {
            estimated_expiry
        };

        sink(match kind.read_value(connection)? {
            Some(value) => ImportLine::Dapr(DaprRow {
                key,
                value: value.into(),
                expires_at,
            }),
            None => ImportLine::OtherKey,
        })?;
    }

    Ok(())
}

fn read_response<T: FromRedisValue>(connection: &mut Connection) -> anyhow::Result<T> {
    // Drop the conversion error, because it would reveal the value.
    redis::from_redis_value(connection.recv_response()?.extract_error()?)
        .ok()
        .context("an answer cannot be read")
}

impl RedisKeyType {
    /// Maps the result of `TYPE` to a key type, or returns `None` if the key cannot hold Dapr
    /// state.
    ///
    /// A plain string is accepted only under a state key, `app||key` or `app||type||id||key`,
    /// because locks and configuration items are strings too.
    fn classify(key: String, kind: &str) -> Option<(String, Self)> {
        let kind = match kind {
            "hash" => Self::Hash,
            "string" if key.contains("||") && !key.starts_with("lock||") => Self::Text,
            "ReJSON-RL" => Self::Json,
            _ => return None,
        };
        Some((key, kind))
    }

    /// Reads the value from the next response. Returns `None` if the key is gone or was not written
    /// by Dapr.
    fn read_value(self, connection: &mut Connection) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(match self {
            Self::Hash => {
                let (data, version): (Option<Vec<u8>>, Option<Vec<u8>>) =
                    read_response(connection)?;
                // A hash without a version was not written by Dapr.
                version.and(data)
            }
            Self::Text => read_response(connection)?,
            Self::Json => {
                let document: Option<Vec<u8>> = read_response(connection)?;
                let entry =
                    document.and_then(|text| serde_json::from_slice::<RedisJsonEntry>(&text).ok());
                entry.map(|entry| entry.data.get().as_bytes().to_vec())
            }
        })
    }
}
