//! Finds the process that uses a port, the ports of a process group, and the user at the other end
//! of a connection. Best effort, for lists and for error messages that tell the user what to change.
//!
//! Without root the sockets of other users' processes are hidden. Then the process is not found,
//! which is not an error.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use callboard_base::simulated;
use callboard_base::sockets::is_local_address;
use callboard_config::{ENROLMENT_TOKEN_PREFIX, JOIN_TOKEN_PREFIX};
use callboard_sys::{ProcessInfo, ProcessState, SocketProtocol, SocketTable};
use rustix::process::{Pid, geteuid, getpgrp};

/// The maximum number of characters displayed of a command line.
const MAX_COMMAND_CHARS: usize = 120;
/// The maximum time to connect to a port of this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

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

/// Whether a program on this machine accepts connections on `port`, over IPv4 or IPv6.
pub fn is_port_in_use(port: u16) -> bool {
    let accepts = |ip| TcpStream::connect_timeout(&(ip, port).into(), CONNECT_TIMEOUT).is_ok();
    callboard_config::loopback().into_iter().any(accepts)
}

/// Finds the process that uses `port` on an address that conflicts with `ip`.
pub fn find(protocol: SocketProtocol, ip: IpAddr, port: u16) -> Option<PortHolder> {
    holders(protocol, ip, port).next().map(|pid| PortHolder {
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

    holders(SocketProtocol::Tcp, address.ip(), address.port())
        .filter_map(live_process)
        .filter_map(|process| callboard_sys::start_since_boot(&process))
        .min()
}

/// Lists the processes that use the port. The workers of a server may share a socket, or each have
/// one.
fn holders(protocol: SocketProtocol, ip: IpAddr, port: u16) -> impl Iterator<Item = u32> {
    let conflicting = SocketTable::read(protocol, |socket| {
        socket.remote.is_none() && socket.local.port() == port && conflicts(socket.local.ip(), ip)
    });
    callboard_sys::process_ids()
        .into_iter()
        .filter(move |pid| !conflicting.held_by(*pid).is_empty())
}

/// Whether a connection that was accepted at `local` comes from another user of this machine. That
/// is assumed if it comes from this machine, and the kernel does not say that it is this user's.
pub fn is_from_other_user(local: SocketAddr, remote: SocketAddr) -> bool {
    let is_local = local.ip().is_loopback() || is_local_address(remote.ip());
    is_local && callboard_sys::connection_user(remote, local) != Some(geteuid().as_raw())
}

/// The addresses on which the processes of a group listen for TCP connections.
pub fn listening_addresses(group: i32) -> BTreeSet<SocketAddr> {
    let listening = SocketTable::read(SocketProtocol::Tcp, |socket| socket.remote.is_none());
    callboard_sys::processes()
        .filter(|process| process.group == group)
        .flat_map(|process| listening.held_by(process.pid))
        .map(|socket| socket.local)
        .collect()
}

/// The shortened command line of `pid`. Empty if the process has ended.
pub(crate) fn command_line(pid: u32) -> String {
    let line = callboard_sys::arguments(pid)
        .iter()
        .map(|argument| redact_token(argument))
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

/// When `pid` started, in a unit of the system. Together with the pid it identifies a process
/// uniquely. `None` if the process has ended, even if its parent has not waited for it yet.
pub fn start_ticks(pid: u32) -> Option<u64> {
    live_process(pid).map(|process| process.start_ticks)
}

/// Whether `pid` is stopped by a signal or a debugger.
pub fn is_stopped(pid: u32) -> bool {
    live_process(pid).is_some_and(|process| process.state == ProcessState::Stopped)
}

/// The other running processes of this process's group.
pub(crate) fn others_in_group() -> Vec<Pid> {
    let group = getpgrp().as_raw_pid();
    callboard_sys::processes()
        .filter(|process| process.group == group && process.state != ProcessState::Exited)
        .filter(|process| process.pid != std::process::id())
        .filter_map(|process| Pid::from_raw(process.pid.try_into().ok()?))
        .collect()
}

fn live_process(pid: u32) -> Option<ProcessInfo> {
    callboard_sys::process_info(pid).filter(|process| process.state != ProcessState::Exited)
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn the_process_of_a_socket_is_found() {
        let (localhost, own) = (IpAddr::V4(Ipv4Addr::LOCALHOST), std::process::id());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let holder = find(SocketProtocol::Tcp, localhost, port).unwrap();
        assert_eq!(holder.pid, own);
        assert!(!holder.command.is_empty());
        drop(listener);
        assert_eq!(find(SocketProtocol::Tcp, localhost, port), None);
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        assert_eq!(
            find(SocketProtocol::Udp, localhost, port).map(|holder| holder.pid),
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
