//! Finds the process that uses a port, the ports of a process group, and parents and children of
//! processes. Best effort, for lists and for error messages that tell the user what to change. Also
//! finds the user at the other end of a connection.
//!
//! Reads `/proc`: the inode of the bound socket from `net/tcp{,6}` or `net/udp{,6}`, then the
//! process that has it open. Without root the descriptors of other users' processes are hidden.
//! Then the process is not found, which is not an error.
//!
//! Source: the manual page `proc(5)`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use callboard_base::simulated;
use callboard_base::sockets::is_local_address;
use callboard_config::{ENROLMENT_TOKEN_PREFIX, JOIN_TOKEN_PREFIX};
use rustix::process::{Pid, geteuid, getpgrp, getpid};

/// The protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortTransport {
    /// TCP, for which only listening sockets count.
    Tcp,
    /// UDP, for which only unconnected sockets count.
    Udp,
}

impl PortTransport {
    /// Reads the kernel's socket tables for IPv4 and IPv6, skipping one that is unreadable.
    fn read_tables(self) -> impl Iterator<Item = String> {
        let paths = match self {
            PortTransport::Tcp => ["/proc/net/tcp", "/proc/net/tcp6"],
            PortTransport::Udp => ["/proc/net/udp", "/proc/net/udp6"],
        };
        paths
            .into_iter()
            .filter_map(|path| fs::read_to_string(path).ok())
    }

    /// The state in these tables of a socket that accepts traffic from any sender.
    const fn listening_state(self) -> &'static str {
        match self {
            PortTransport::Tcp => "0A",
            PortTransport::Udp => "07",
        }
    }
}

impl fmt::Display for PortTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PortTransport::Tcp => "TCP",
            PortTransport::Udp => "UDP",
        })
    }
}

/// The maximum number of characters displayed of a command line.
const MAX_COMMAND_CHARS: usize = 120;
/// The unit of times in `/proc`, in milliseconds: `USER_HZ` is 100 on x86-64 and arm64.
const TICK_MS: u64 = 10;
/// How many times a connection is looked up. The kernel may leave a row out of its table while
/// other sockets come and go.
const LOOKUP_ATTEMPTS: usize = 3;

// Indexes into the result of `stat`.
const STAT_PARENT: usize = 1;
const STAT_GROUP: usize = 2;
const STAT_START_TICKS: usize = 19;

/// A process with its pid and command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortHolder {
    /// The process id in this process's pid namespace.
    pub pid: u32,
    /// The command line, shortened and without join tokens. Empty if the process has ended.
    pub command: String,
}

impl fmt::Display for PortHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({})", self.pid, self.command)
    }
}

/// Finds the process that uses `port` on an address that conflicts with `ip`.
pub fn find(transport: PortTransport, ip: IpAddr, port: u16) -> Option<PortHolder> {
    holders(transport, ip, port).next().map(|pid| PortHolder {
        pid,
        command: command_line(pid),
    })
}

/// When the oldest process that listens at this address has started, as the time since boot,
/// rounded down.
pub fn listener_started(address: SocketAddr) -> Option<Duration> {
    if simulated::machine().is_some() {
        return None;
    }
    let ticks = holders(PortTransport::Tcp, address.ip(), address.port())
        .filter_map(start_ticks)
        .min()?;
    Some(Duration::from_millis(ticks.saturating_mul(TICK_MS)))
}

/// Lists the processes that use the port. The workers of a server may share a socket, or each have
/// one.
fn holders(transport: PortTransport, ip: IpAddr, port: u16) -> impl Iterator<Item = u32> {
    let is_conflicting = |row: &SocketRow<'_>| {
        row.state == transport.listening_state()
            && row.local.port() == port
            && conflicts(row.local.ip(), ip)
    };

    let tables: Vec<_> = transport.read_tables().collect();
    let rows = tables
        .iter()
        .flat_map(|table| table.lines().skip(1))
        .filter_map(SocketRow::parse)
        .filter(is_conflicting);
    let sockets: Vec<_> = rows
        .map(|row| PathBuf::from(format!("socket:[{}]", row.inode)))
        .collect();

    processes().filter(move |pid| {
        !sockets.is_empty() && descriptors(*pid).any(|link| sockets.contains(&link))
    })
}

/// Whether a connection that was accepted at `local` comes from another user of this machine. That
/// is assumed if it comes from this machine, and the kernel does not say that it is this user's.
pub fn is_from_other_user(local: SocketAddr, remote: SocketAddr) -> bool {
    // Ignore closed sockets, which have no inode, because the kernel shows them as root's.
    let is_client_socket =
        |row: &SocketRow<'_>| row.local == remote && row.remote == local && row.inode != 0;
    let find_client_user = || {
        PortTransport::Tcp.read_tables().find_map(|table| {
            table
                .lines()
                .skip(1)
                .filter_map(SocketRow::parse)
                .find(is_client_socket)
                .map(|row| row.user)
        })
    };

    let is_local = local.ip().is_loopback() || is_local_address(remote.ip());
    is_local && (0..LOOKUP_ATTEMPTS).find_map(|_| find_client_user()) != Some(geteuid().as_raw())
}

/// The addresses on which the processes of a group listen for TCP connections.
pub fn listening_addresses(group: i32) -> BTreeSet<SocketAddr> {
    let tables: Vec<_> = PortTransport::Tcp.read_tables().collect();
    let listening = tables
        .iter()
        .flat_map(|table| table.lines().skip(1))
        .filter_map(SocketRow::parse)
        .filter(|row| row.state == PortTransport::Tcp.listening_state());

    let members = processes().filter(|pid| {
        stat(*pid).is_some_and(|fields| fields.get(STAT_GROUP) == Some(&group.to_string()))
    });
    let held: BTreeSet<PathBuf> = members.flat_map(descriptors).collect();
    let is_held =
        |row: &SocketRow<'_>| held.contains(Path::new(&format!("socket:[{}]", row.inode)));
    listening.filter(is_held).map(|row| row.local).collect()
}

/// The shortened command line of `pid`. Empty if the process has ended.
pub(crate) fn command_line(pid: u32) -> String {
    let raw = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let args = raw.split(|byte| *byte == 0).filter(|arg| !arg.is_empty());
    let line = args
        .map(|arg| redact_token(&String::from_utf8_lossy(arg)))
        .collect::<Vec<_>>()
        .join(" ");
    let line: String = line
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();

    match line.char_indices().nth(MAX_COMMAND_CHARS) {
        Some((cut, _)) => format!("{}...", &line[..cut]),
        None => line,
    }
}

/// Removes a join token or an enrolment token from an argument, because it is secret.
fn redact_token(arg: &str) -> String {
    for prefix in [JOIN_TOKEN_PREFIX, ENROLMENT_TOKEN_PREFIX] {
        if let Some((before, _)) = arg.split_once(prefix) {
            return format!("{before}{prefix}...");
        }
    }
    arg.to_owned()
}

/// When `pid` started, in clock ticks since boot. Together with the pid it identifies a process
/// uniquely. `None` if the process has ended, even if its parent has not waited for it yet.
pub fn start_ticks(pid: u32) -> Option<u64> {
    let fields = stat(pid)?;
    if has_ended(&fields) {
        None
    } else {
        fields.get(STAT_START_TICKS)?.parse().ok()
    }
}

/// Whether `pid` is stopped by a signal or a debugger.
pub fn is_stopped(pid: u32) -> bool {
    stat(pid).is_some_and(|fields| {
        fields
            .first()
            .is_some_and(|state| matches!(state.as_str(), "T" | "t"))
    })
}

/// The other running processes of this process's group.
pub(crate) fn others_in_group() -> Vec<Pid> {
    let own_pid = getpid();
    let group = getpgrp().as_raw_nonzero().to_string();
    let is_in_group = |pid: &u32| {
        stat(*pid)
            .is_some_and(|fields| !has_ended(&fields) && fields.get(STAT_GROUP) == Some(&group))
    };
    let pids = processes()
        .filter(is_in_group)
        .filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
    pids.filter(|pid| *pid != own_pid).collect()
}

/// Whether a process has ended. Its parent may not have waited for it yet.
fn has_ended(fields: &[String]) -> bool {
    fields
        .first()
        .is_none_or(|state| matches!(state.as_str(), "Z" | "X" | "x"))
}

/// The pid of a process's parent. `None` if there is no such process.
pub fn parent(pid: u32) -> Option<u32> {
    stat(pid).and_then(|fields| fields.get(STAT_PARENT)?.parse().ok())
}

/// The pids of the direct children of a process.
pub fn children(pid: u32) -> impl Iterator<Item = u32> {
    processes().filter(move |other| parent(*other) == Some(pid))
}

/// Reads the fields of `/proc/<pid>/stat`, beginning with the state (field 3).
fn stat(pid: u32) -> Option<Vec<String>> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the name in parentheses, which may contain any character.
    let (_, rest) = stat.rsplit_once(')')?;
    Some(rest.split_whitespace().map(str::to_owned).collect())
}

fn processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The open files of a process. Empty for a process of another user.
fn descriptors(pid: u32) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    entries.filter_map(|entry| fs::read_link(entry.path()).ok())
}

/// A row of one of the kernel's socket tables.
struct SocketRow<'a> {
    local: SocketAddr,
    remote: SocketAddr,
    state: &'a str,
    user: u32,
    inode: u64,
}

impl<'a> SocketRow<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let columns: Vec<_> = line.split_whitespace().collect();
        let address = |column: usize| {
            let (ip, port) = columns.get(column)?.split_once(':')?;
            Some(SocketAddr::new(
                parse_ip(ip)?,
                u16::from_str_radix(port, 16).ok()?,
            ))
        };

        let user = columns.get(7)?.parse().ok()?;
        let inode = columns.get(9)?.parse().ok()?;
        Some(Self {
            local: address(1)?,
            remote: address(2)?,
            state: columns.get(3)?,
            user,
            inode,
        })
    }
}

/// Whether a listener on one address prevents another on the other address, with the same port.
fn conflicts(held: IpAddr, requested: IpAddr) -> bool {
    let any6 = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    held == requested
        || held == any6
        || requested == any6
        || (held.is_ipv4() == requested.is_ipv4()
            && (held.is_unspecified() || requested.is_unspecified()))
}

/// Parses an address as the kernel prints it: hexadecimal 32-bit words in the machine's byte order.
fn parse_ip(hex: &str) -> Option<IpAddr> {
    let word = |index: usize| {
        Some(
            u32::from_str_radix(hex.get(index * 8..index * 8 + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        )
    };

    if hex.len() == 8 {
        return Some(IpAddr::V4(Ipv4Addr::from(word(0)?)));
    }

    let bytes: Vec<u8> = [word(0)?, word(1)?, word(2)?, word(3)?].concat();
    let bytes: [u8; 16] = bytes.try_into().ok()?;
    let ip = Ipv6Addr::from(bytes);
    Some(ip.to_ipv4_mapped().map_or(IpAddr::V6(ip), IpAddr::V4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_of_a_socket_is_found() {
        let (localhost, own) = (IpAddr::V4(Ipv4Addr::LOCALHOST), std::process::id());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let holder = find(PortTransport::Tcp, localhost, port).unwrap();
        assert_eq!(holder.pid, own);
        assert!(!holder.command.is_empty());
        drop(listener);
        assert_eq!(find(PortTransport::Tcp, localhost, port), None);
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        assert_eq!(
            find(PortTransport::Udp, localhost, port).map(|holder| holder.pid),
            Some(own)
        );
    }

    #[test]
    fn listening_returns_listeners_and_no_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let connection = std::net::TcpStream::connect(address).unwrap();
        let found = listening_addresses(rustix::process::getpgrp().as_raw_pid());
        assert!(
            found.contains(&address) && !found.contains(&connection.local_addr().unwrap()),
            "{found:?}"
        );
        assert!(listening_addresses(i32::MAX).is_empty());
    }

    #[test]
    fn addresses_in_the_kernels_tables_are_decoded() {
        assert_eq!(parse_ip("0100007F"), Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert_eq!(
            parse_ip("00000000000000000000000001000000"),
            Some(IpAddr::V6(Ipv6Addr::LOCALHOST))
        );
        assert_eq!(
            parse_ip("0000000000000000FFFF00000100007F"),
            Some(IpAddr::V4(Ipv4Addr::LOCALHOST))
        );
        assert_eq!(parse_ip("0100"), None);
    }

    #[test]
    fn a_wildcard_listener_conflicts_with_every_address_of_its_family() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert!(conflicts(ip("0.0.0.0"), ip("127.0.0.1")));
        assert!(conflicts(ip("::"), ip("127.0.0.1")));
        assert!(!conflicts(ip("127.0.0.1"), ip("127.0.0.2")));
        assert!(!conflicts(ip("127.0.0.1"), ip("::1")));
    }

    #[test]
    fn only_a_running_process_has_a_start_time() {
        let own = std::process::id();
        assert!(start_ticks(own).is_some());
        assert_eq!(start_ticks(own), start_ticks(own));
        assert_eq!(start_ticks(u32::MAX), None);
    }

    #[test]
    fn a_zombie_process_has_no_start_time() {
        let mut child = std::process::Command::new("cat")
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        assert!(start_ticks(child.id()).is_some());
        drop(child.stdin.take());
        while start_ticks(child.id()).is_some() {
            std::thread::yield_now();
        }
        child.wait().unwrap();
    }
}
