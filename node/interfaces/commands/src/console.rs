//! `console`, which Dapr calls `dashboard`: prints the link that opens a node's console and logs in
//! there.
//!
//! Only the link goes to stdout, so a shell can pass it to a browser.

use std::io::Write;
use std::net::IpAddr;

use anyhow::Context;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::ConsoleEntry;
use callboard_admin::requests::GetConsole;
use callboard_os::discovery::UNIX_SOCKET_PREFIX;
use clap::Args;

use crate::context::{ClientContext, NodeSelector};

const LOOPBACK: &str = "127.0.0.1";

#[derive(Debug, Args)]
pub struct ConsoleArgs {
    /// A flag of `dapr dashboard`, without effect: the node serves the console already
    #[arg(long, short, hide = true)]
    port: Option<u16>,
    #[command(flatten)]
    node: NodeSelector,
}

pub async fn run(
    context: ClientContext<'_>,
    args: ConsoleArgs,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let context = context.with_node(args.node);
    let entry = context.request(GetConsole { login: true }).await?;
    let (link, mut remarks) = console_link(&entry, &context.endpoint()?.url())?;
    if args.port.is_some_and(|port| Some(port) != entry.port) {
        remarks.push(
            "--port has no effect: the node serves the console, at its --console-port.".to_owned(),
        );
    }

    writeln!(out, "{link}")?;
    for remark in remarks {
        // The line may be lost if stderr is closed.
        let _ = writeln!(std::io::stderr(), "{remark}");
    }
    Ok(0)
}

/// Returns the link to the console of the node whose API is at `url`, and remarks for the user.
fn console_link(entry: &ConsoleEntry, url: &str) -> anyhow::Result<(String, Vec<String>)> {
    let (scheme, authority) = url.split_once("://").unwrap_or(("http", url));
    let mut host = match authority.rsplit_once(':') {
        Some((host, _port)) if !authority.starts_with(UNIX_SOCKET_PREFIX) => host,
        Some(_) | None => LOOPBACK,
    };
    let is_local = host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_loopback());

    let mut remarks = Vec::new();
    if entry.local_only
        && !is_local
        && let Some(port) = entry.port
    {
        remarks.push(format!(
            "Only {host} reaches this console. From elsewhere: ssh -L \
             {port}:{LOOPBACK}:{port} {host}"
        ));
        host = LOOPBACK;
    }
    if entry.ticket.is_some() {
        remarks.push("The link logs in once, within five minutes.".to_owned());
    }

    // Few certificates are valid for a loopback address, and the console needs no TLS there. So a
    // loopback link uses TLS only if the user has reached the API that way.
    let wants_tls = if is_local {
        scheme == "https"
    } else {
        !entry.local_only
    };
    let entry = ConsoleEntry {
        tls: entry.tls && wants_tls,
        ..entry.clone()
    };

    let link = entry.link(host).with_context(|| {
        format!(
            "node {} has no console: start it with --console-port, and without \
             --enable-console=false",
            entry.node
        )
    })?;
    Ok((link, remarks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_has_the_host_at_which_a_browser_reaches_the_console() {
        for (authority, local_only, expected, remarks) in [
            ("localhost:3500", true, "http://localhost:9640/", 0),
            ("[::1]:3500", true, "http://[::1]:9640/", 0),
            ("unix:/tmp/a.socket", true, "http://127.0.0.1:9640/", 0),
            ("board-1:3500", false, "http://board-1:9640/", 0),
            ("board-1:3500", true, "http://127.0.0.1:9640/", 1),
        ] {
            let entry = ConsoleEntry {
                port: Some(9640),
                local_only,
                ..ConsoleEntry::default()
            };
            let (link, said) = console_link(&entry, authority).unwrap();
            assert_eq!(
                (link.as_str(), said.len()),
                (expected, remarks),
                "{authority}"
            );
        }
        assert!(
            console_link(&ConsoleEntry::default(), "localhost:1")
                .unwrap_err()
                .to_string()
                .contains("--console-port")
        );
    }
}
