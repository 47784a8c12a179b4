//! Identifies the external server that a Dapr Component names, by a digest of its type, addresses,
//! database or virtual host, and account. The node never connects there, but must know when two
//! Components with different names mean the same data.
//!
//! Only the settings and the parts of a connection string that are listed here count, so no
//! password enters the digest. The digest is stored, so it is part of the disk format.
//!
//! Sources: Dapr's reference pages of pub/sub brokers and state stores, and "RabbitMQ URI
//! Specification".

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use callboard_policy::fingerprint::fingerprint;
use serde::{Deserialize, Serialize};

use crate::pubsub::broker_kind::BrokerKind;

/// The settings that have addresses, URLs or a connection string.
const ADDRESS_SETTINGS: &[&str] = &[
    "redisHost",
    "brokers",
    "connectionString",
    "host",
    "hosts",
    "hostname",
    "server",
    "servers",
    "address",
    "url",
    "natsURL",
    "nameServer",
    "namespaceName",
    "eventHubNamespace",
    "accountName",
    "endpoint",
    "endpoints",
    "region",
    "projectId",
];
/// Further ones, which are not part of the digest.
const FURTHER_ADDRESS_SETTINGS: &[&str] = &["httpAddr", "hazelcastServers", "couchbaseURL"];
/// The beginnings of the products that are services of a cloud.
const CLOUDS: &[&str] = &["aws.", "azure.", "gcp.", "oci.", "alicloud.", "cloudflare."];
/// Further settings that name a resource there.
const CLOUD_SETTINGS: &[&str] = &["project_id", "entity_kind", "bucketName", "cfAccountID"];
/// The settings that choose a part of a server.
const DATABASE_SETTINGS: &[&str] = &[
    "redisDB",
    "sentinelMasterName",
    "database",
    "databaseName",
    "tenant",
    "namespace",
    "keyspace",
    "schema",
    "table",
    "tableName",
    "tablePrefix",
    "collection",
    "collectionName",
    "containerName",
    "bucket",
];
const ACCOUNT_SETTINGS: &[&str] = &[
    "redisUsername",
    "saslUsername",
    "username",
    "user",
    "oidcClientID",
    "clientEmail",
];
/// The account settings of AWS. For other servers, `accessKey` may be a password.
const AWS_ACCOUNT_SETTINGS: &[&str] = &["accessKey", "assumeRoleArn"];

/// The digest of what a Component says about its server. Two Components with the same one name the
/// same data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServerIdentity(String);

impl ServerIdentity {
    /// Computes the identity of a Component's server, or returns `None` if it names none.
    ///
    /// `kind` is `spec.type`, and `setting` returns a value of `spec.metadata`.
    pub fn from_settings(kind: &str, setting: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let kind = kind.to_ascii_lowercase();
        let (block, product) = kind.split_once('.')?;
        let broker = BrokerKind::from_component_type(product);
        let (product, default_port) = match broker {
            BrokerKind::BuiltIn | BrokerKind::InMemory => return None,
            BrokerKind::Redis => (product, "6379"),
            BrokerKind::Kafka => (product, "9092"),
            BrokerKind::RabbitMq => (product, "5672"),
            BrokerKind::JetStream => (product, "4222"),
            BrokerKind::Mqtt => ("mqtt3", "1883"),
            BrokerKind::ServiceBusTopics => ("azure.servicebus.topics", ""),
            BrokerKind::SnsSqs => ("aws.snssqs", ""),
            BrokerKind::ServiceBusQueues | BrokerKind::GooglePubSub | BrokerKind::Other => {
                (product, "")
            }
        };

        let non_empty_setting = |name: &str| {
            setting(name)
                .map(|text| text.trim().to_owned())
                .filter(|text| !text.is_empty())
        };
        let mut parts = ServerParts {
            default_port,
            ..ServerParts::default()
        };
        for text in ADDRESS_SETTINGS
            .iter()
            .filter_map(|name| non_empty_setting(name))
        {
            parts.add_connection(&text);
        }
        if parts.addresses.is_empty() {
            return None;
        }

        for name in DATABASE_SETTINGS.iter().chain(&["port"]) {
            // Database 0 and the default port mean the same as no setting.
            if let Some(value) = non_empty_setting(name)
                && value != "0"
                && value != default_port
            {
                parts.databases.insert(format!("{name}={value}"));
            }
        }

        let accounts = if broker == BrokerKind::SnsSqs {
            AWS_ACCOUNT_SETTINGS
        } else {
            ACCOUNT_SETTINGS
        };
        parts
            .accounts
            .extend(accounts.iter().filter_map(|name| non_empty_setting(name)));
        if broker == BrokerKind::RabbitMq {
            // `guest` is the default account, so naming it must not change the identity.
            parts.accounts.remove("guest");
        }

        let sets = [parts.addresses, parts.databases, parts.accounts];
        let digests = sets.map(|set| fingerprint(set.iter().map(String::as_bytes)));
        let all = [block, product]
            .into_iter()
            .chain(digests.iter().map(String::as_str));
        Some(Self(fingerprint(all.map(str::as_bytes))))
    }
}

/// Whether a Component names a store or a broker on another machine. The parameters are those of
/// [`ServerIdentity::from_settings`].
pub fn is_remote_server(kind: &str, setting: impl Fn(&str) -> Option<String>) -> bool {
    let product = ["state.", "lock.", "configuration."]
        .iter()
        .find_map(|block| kind.strip_prefix(block))
        .unwrap_or(kind);
    let broker = BrokerKind::from_component_type(product);
    // The connection string of SQLite is a path.
    if matches!(broker, BrokerKind::BuiltIn | BrokerKind::InMemory) || product == "sqlite" {
        return false;
    }

    // Services of a cloud need no address, and `endpoint` may name a local emulator.
    let mut resources = DATABASE_SETTINGS.iter().chain(CLOUD_SETTINGS);
    let is_cloud = matches!(broker, BrokerKind::SnsSqs | BrokerKind::GooglePubSub)
        || CLOUDS.iter().any(|cloud| product.starts_with(cloud))
            && resources.any(|name| setting(name).is_some());
    let texts: Vec<_> = match setting("endpoint") {
        Some(endpoint) if is_cloud => vec![endpoint],
        _ => ADDRESS_SETTINGS
            .iter()
            .chain(FURTHER_ADDRESS_SETTINGS)
            .filter_map(|name| setting(name))
            .collect(),
    };
    let mut parts = ServerParts::default();
    for text in texts {
        // PostgreSQL allows `host = db`, and SQL Server writes `tcp:host\instance,port`.
        let text = text.replace(" =", "=").replace("= ", "=");
        parts.add_connection(text.replace("=tcp:", "=").trim());
        if let Some((_, options)) = text.split_once('?') {
            parts.add_pairs(&options.replace('&', " "));
        }
    }

    let is_local = |host: &str| {
        // MySQL writes `tcp(host:port)`.
        let host = host.trim_start_matches("tcp(");
        let host = host.split_once('\\').map_or(host, |(host, _)| host);
        let is_port = host.parse::<u16>().is_ok();
        is_port || host == "localhost" || host.parse::<Ipv4Addr>().is_ok_and(|ip| ip.is_loopback())
    };
    let mut addresses = parts
        .addresses
        .iter()
        .filter_map(|address| address.rsplit_once(':'));
    addresses.any(|(host, _port)| !is_local(host)) || is_cloud && parts.addresses.is_empty()
}

/// The parts of an identity, in normalised form.
#[derive(Default)]
struct ServerParts {
    default_port: &'static str,
    addresses: BTreeSet<String>,
    databases: BTreeSet<String>,
    accounts: BTreeSet<String>,
}

impl ServerParts {
    /// Parses `name=value` pairs, or a list of addresses or URLs.
    fn add_connection(&mut self, text: &str) {
        let has_pairs = text
            .split_once('=')
            .is_some_and(|(name, _)| !name.contains([':', '/', '@']));
        if has_pairs {
            return self.add_pairs(text);
        }

        // A password may contain a comma, so split a list of URLs at the scheme instead.
        match text.split_once("://") {
            Some((scheme, _)) => {
                for url in text.split(format!("{scheme}://").as_str()) {
                    self.add_url(url);
                }
            }
            None => self.add_url(text),
        }
    }

    fn add_pairs(&mut self, text: &str) {
        let separator = if text.contains(';') { ';' } else { ' ' };
        for (name, value) in text
            .split(separator)
            .filter_map(|pair| pair.split_once('='))
        {
            let value = value.trim();
            match name.trim().to_ascii_lowercase().as_str() {
                "endpoint" | "host" | "server" | "data source" => {
                    self.add_url(value.split_once("://").map_or(value, |(_, rest)| rest));
                }
                "port" | "database" | "dbname" | "initial catalog" | "entitypath" => {
                    self.databases.insert(value.to_owned());
                }
                "user" | "user id" | "username" => {
                    self.accounts.insert(value.to_owned());
                }
                _ => {}
            }
        }
    }

    /// Parses `account:password@host:port,host:port/database?options`. Only a host is needed.
    fn add_url(&mut self, url: &str) {
        let (credentials, rest) = url.rsplit_once('@').unwrap_or(("", url));
        // Credentials without a colon may be a secret token, so they are left out.
        if let Some((account, _password)) = credentials.split_once(':')
            && !account.is_empty()
        {
            self.accounts.insert(account.to_owned());
        }

        let rest = rest
            .split_once('?')
            .map_or(rest, |(rest, _)| rest)
            .trim_end_matches([',', ' ']);
        let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
        if !matches!(database, "" | "/" | "%2f" | "%2F") {
            self.databases.insert(database.to_owned());
        }

        // Stop at the first option, because some Redis clients write `host:port,password=...`.
        for address in hosts
            .split(',')
            .map(str::trim)
            .take_while(|address| !address.contains('='))
        {
            self.add_address(&address.to_ascii_lowercase());
        }
    }

    fn add_address(&mut self, address: &str) {
        if address.is_empty() {
            return;
        }

        // The last colon of an IPv6 address such as `[::1]` does not begin a port.
        let with_port = address
            .rsplit_once(':')
            .filter(|(_, port)| !port.ends_with(']'));
        let (host, port) = with_port.unwrap_or((address, self.default_port));
        let host = if matches!(host, "" | "127.0.0.1" | "[::1]" | "0.0.0.0") {
            "localhost"
        } else {
            host
        };
        self.addresses
            .insert(format!("{}:{port}", host.trim_end_matches('.')));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `type | name value | name value`.
    fn identity(text: &str) -> Option<ServerIdentity> {
        let mut parts = text.split(" | ");
        let kind = format!("pubsub.{}", parts.next().unwrap());
        let settings: Vec<_> = parts.map(|part| part.split_once(' ').unwrap()).collect();
        ServerIdentity::from_settings(&kind, |name| {
            settings
                .iter()
                .find(|one| one.0 == name)
                .map(|one| one.1.to_owned())
        })
    }

    #[test]
    fn spellings_and_passwords_do_not_count_but_type_address_database_and_account_do() {
        let servers = [
            [
                "redis | redisHost LocalHost:6379",
                "redis | redisHost 127.0.0.1 | redisDB 0 | redisPassword x",
            ],
            [
                "redis | redisHost localhost:6380",
                "redis | redisHost [::1]:6380,password=x",
            ],
            [
                "redis | redisHost localhost | redisDB 1",
                "redis | redisHost [::1] | redisDB 1",
            ],
            [
                "redis | redisHost localhost | redisUsername a",
                "redis | redisHost :6379 | redisUsername a",
            ],
            [
                "kafka | brokers localhost:6379",
                "kafka | brokers localhost:6379 | saslPassword x",
            ],
            ["kafka | brokers a:9092, b:9092", "kafka | brokers b,a"],
            [
                "rabbitmq | host amqp://mq",
                "rabbitmq | connectionString amqp://guest:guest@mq:5672/%2F",
            ],
            [
                "rabbitmq | host amqp://a:x,=/@y@mq",
                "rabbitmq | hostname mq | username a | password z",
            ],
            [
                "rabbitmq | host amqp://a:x@mq/shop",
                "rabbitmq | host amqp://a:y@mq/shop?heartbeat=5",
            ],
            [
                "jetstream | natsURL nats://token@a,nats://token@b",
                "jetstream | natsURL nats://b:4222, nats://a",
            ],
            ["mqtt | url tcp://a:1883", "mqtt3 | url mqtt://a"],
            [
                "azure.servicebus | connectionString Endpoint=sb://a.example/;SharedAccessKey=x=",
                "azure.servicebus.topics | namespaceName a.example",
            ],
        ];
        for [one, other] in servers {
            assert_eq!(identity(one), identity(other), "{one}");
        }
        let distinct: BTreeSet<_> = servers
            .iter()
            .filter_map(|[one, _]| identity(one))
            .collect();
        assert_eq!(distinct.len(), servers.len());
        assert_eq!(
            [
                "redis | redisDB 1",
                "in-memory | host a",
                "callboard | host a"
            ]
            .map(identity),
            [None, None, None]
        );
    }

    #[test]
    fn a_broker_is_remote_if_any_of_its_hosts_is_not_this_one() {
        for (kind, name, value, is_remote) in [
            ("redis", "redisHost", "redis.example:6379", true),
            (
                "kafka",
                "brokers",
                "localhost:9092,127.0.0.2,[::1]:9092",
                false,
            ),
            ("kafka", "brokers", "localhost:9092,kafka:9092", true),
            ("rabbitmq", "host", "amqp://localhost:x@mq", true),
            (
                "azure.servicebus",
                "connectionString",
                "Endpoint=sb://a.example/;SharedAccessKey=x",
                true,
            ),
            ("aws.snssqs", "region", "eu-west-1", true),
            ("gcp.pubsub", "endpoint", "http://localhost:8085", false),
        ] {
            let found = is_remote_server(&format!("pubsub.{kind}"), |asked| {
                (asked == name).then(|| value.to_owned())
            });
            assert_eq!(found, is_remote, "{value}");
        }
    }

    #[test]
    fn a_store_is_remote_however_its_address_is_written() {
        const STRING: &str = "connectionString";
        for (kind, name, value, is_remote) in [
            ("postgresql", STRING, "host = db user = shop", true),
            ("postgresql", STRING, "postgres:///shop?host=db", true),
            ("postgresql", STRING, "host=/run/postgresql", false),
            ("sqlserver", STRING, "Server=tcp:localhost,1433;", false),
            ("sqlserver", STRING, r"Server=localhost\SQLEXPRESS;", false),
            ("sqlserver", STRING, "Server=tcp:db,1433;", true),
            ("consul", "httpAddr", "consul:8500", true),
            ("aws.dynamodb", "table", "orders", true),
            ("aws.dynamodb", "endpoint", "http://localhost:8000", false),
        ] {
            let found = is_remote_server(&format!("state.{kind}"), |asked| {
                (asked == name).then(|| value.to_owned())
            });
            assert_eq!(found, is_remote, "{value}");
        }
    }

    #[test]
    fn the_digest_matches_its_golden_vector() {
        assert_eq!(
            identity("redis | redisHost localhost").unwrap().0,
            "k_pfCWyntTgyi7byEz-FXUQk0BYpz-nGBj6B03y8uXU"
        );
    }
}
