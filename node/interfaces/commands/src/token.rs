//! `token`: prints the join token of a cluster with encrypted links, or an operator token. It
//! also makes enrolment tokens, each of which is for the gateways of one app.
//!
//! The node's API does not return the first two, because the API may be open to more people than
//! the cluster. The command reads them from the data directory of a node of this machine. So only
//! users who may read that directory get them.

use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use callboard_admin::client::AdminClient;
use callboard_admin::parameters::TokenSeconds;
use callboard_admin::requests::{CreateEnrolmentToken, RotateKeys, RotateTokens};
use callboard_cluster::keyring;
use callboard_cluster_core::OperatorRole;
use callboard_network::mtls::{AuthorityKey, token};
use callboard_os::discovery::RunningNode;
use callboard_util::parse::duration::parse_go_with_days;
use clap::Args;

use crate::context::{ClientContext, NodeSelector};
use crate::local_tokens::{node_at, read};

/// How long to wait for a storage node to write rotated tokens to disk.
const TOKEN_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The flags that do not apply to an enrolment token.
const OTHER_TOKENS: [&str; 4] = ["operator", "reader", "rotate", "generate"];

#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Print the token that may do everything at the cluster API
    #[arg(long, conflicts_with_all = ["reader", "generate"])]
    operator: bool,
    /// Print the token that may only read there
    #[arg(long, conflicts_with = "generate")]
    reader: bool,
    /// First replace the token: the old one is no longer accepted. Those of operators and readers
    /// change together. A new join token changes the cluster's keys. Nodes that are down meanwhile
    /// can still come back, until the keys are changed once more. To lock a machine out, disconnect
    /// it from the network and run this twice
    #[arg(long)]
    rotate: bool,
    /// Make a new token for nodes that will form a cluster together; needs no running node
    #[arg(long, conflicts_with = "rotate")]
    generate: bool,
    /// Make an enrolment token for the gateways of this app. They need no join token
    #[arg(long, value_name = "ID", requires = "namespace", conflicts_with_all = OTHER_TOKENS)]
    app: Option<String>,
    /// The namespace of --app
    #[arg(long, value_name = "NAME", requires = "app", conflicts_with_all = OTHER_TOKENS)]
    namespace: Option<String>,
    /// The gateways of --app are ingresses, and not sidecars
    #[arg(long, requires = "app", conflicts_with_all = OTHER_TOKENS)]
    ingress: bool,
    /// For how long the gateways of --app get certificates with the token [default: 365d]
    #[arg(long, value_name = "DURATION", requires = "app", conflicts_with_all = OTHER_TOKENS,
          value_parser = parse_lifetime)]
    valid_for: Option<TokenSeconds>,
    /// Print the public key that belongs to CALLBOARD_JOIN_TOKEN, for --cluster-authority; needs no
    /// running node
    #[arg(long, exclusive = true)]
    authority: bool,
    #[command(flatten)]
    node: NodeSelector,
}

pub async fn run(
    context: ClientContext<'_>,
    args: TokenArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    if args.generate {
        writeln!(out, "{}", token::encode(&token::generate()))?;
        return Ok(0);
    }

    if args.authority {
        let text = context.env.get("CALLBOARD_JOIN_TOKEN").unwrap_or_default();
        let key = AuthorityKey::of_secret(&token::decode(text).context("CALLBOARD_JOIN_TOKEN")?)?;
        writeln!(out, "{}", token::encode_authority(&key))?;
        return Ok(0);
    }

    let context = context.with_node(args.node);
    if let Some((app, namespace)) = args.app.zip(args.namespace) {
        let request = CreateEnrolmentToken {
            namespace,
            app,
            ingress: args.ingress,
            seconds: args.valid_for.unwrap_or_default(),
        };
        return create_enrolment_token(&context, request, out).await;
    }

    let endpoint = context.endpoint()?;
    let running = context.running_nodes();
    let node = node_at(&endpoint, &running).with_context(|| {
        format!(
            "{}: no node of this user on this machine; the token is read from the node's data \
             directory: ask where it runs",
            endpoint.url()
        )
    })?;

    let role = if args.operator {
        Some(OperatorRole::Operator)
    } else if args.reader {
        Some(OperatorRole::Reader)
    } else {
        None
    };
    if let Some(role) = role {
        if args.rotate {
            rotate_operator_tokens(&context, node, role).await?;
        }
        writeln!(out, "{}", read(&context.registry, node, role)?)?;
        return Ok(0);
    }

    if args.rotate {
        context.request(RotateKeys {}).await?;
    }
    let file: PathBuf = node.data_dir.join(keyring::TOKEN_FILE);
    let text = match node.read_file(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => bail!(
            "{}: no token there. The links of this cluster are open (not encrypted), or its \
             nodes have certificates from files",
            node.data_dir.display()
        ),
        text => text.with_context(|| format!("read {}", file.display()))?,
    };

    let secret = token::decode(&text).with_context(|| format!("read {}", file.display()))?;
    writeln!(out, "{}", token::encode(&secret))?;
    Ok(0)
}

/// Prints a new enrolment token. Its id and expiry go to stderr, so that a script reads only the
/// token.
async fn create_enrolment_token(
    context: &ClientContext<'_>,
    request: CreateEnrolmentToken,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let created = context.request(request).await?;
    writeln!(out, "{}", created.token)?;

    // The line may be lost if stderr is closed.
    let _ = writeln!(
        std::io::stderr(),
        "The token has the id {}, and expires at {}. It is not shown again.",
        created.proof,
        created.expires_at
    );
    Ok(0)
}

/// Parses the value of `--valid-for`, such as `12h` or `365d`.
fn parse_lifetime(text: &str) -> anyhow::Result<TokenSeconds> {
    let lifetime = parse_go_with_days(text)?.to_duration();
    let seconds = lifetime.and_then(|lifetime| u32::try_from(lifetime.as_secs()).ok());
    seconds
        .filter(|seconds| (1..=TokenSeconds::MAX.0).contains(seconds))
        .map(TokenSeconds)
        .context("expected 1s to 3650d")
}

/// Rotates the operator tokens and waits until the new one is on disk. A gateway may respond before
/// the storage node has written it.
async fn rotate_operator_tokens(
    context: &ClientContext<'_>,
    node: &RunningNode,
    role: OperatorRole,
) -> anyhow::Result<()> {
    let old_token = read(&context.registry, node, role)?;
    context.request(RotateTokens {}).await?;

    let written = async {
        while read(&context.registry, node, role)? == old_token {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    let written = tokio::time::timeout(TOKEN_WRITE_TIMEOUT, written).await;
    written.context("the tokens are replaced, but the storage node here does not have them yet")?
}
