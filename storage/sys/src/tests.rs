//! What both systems must do alike.

use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::*;

fn start_cat() -> Child {
    Command::new("cat")
        .arg("-u")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Takes snapshots until one has the socket. Other tests open and close theirs meanwhile.
fn find_socket(protocol: SocketProtocol, filter: impl Fn(&SocketEntry) -> bool) -> SocketTable {
    std::iter::repeat_with(|| SocketTable::read(protocol, &filter))
        .take(100)
        .find(|table| table.entries().next().is_some())
        .unwrap()
}

#[test]
fn the_clock_of_leases_is_never_behind_the_one_that_stops() {
    let awake = time_awake();
    assert!(time_since_boot() >= awake);
}

#[test]
fn the_clock_that_stops_runs_with_that_of_timers() {
    let (outer_start, start) = (Instant::now(), time_awake());
    let inner_start = Instant::now();
    while inner_start.elapsed() < Duration::from_millis(2) {}
    let elapsed = time_awake() - start;

    assert!(elapsed >= Duration::from_millis(1) && elapsed <= outer_start.elapsed());
}

#[test]
fn a_child_is_seen_to_run_to_stop_and_to_exit() {
    let mut child = start_cat();
    let (id, pid) = (child.id(), Pid::from_child(&child));
    let running = process_info(id).unwrap();
    assert_eq!(running.state, ProcessState::Running);
    assert_eq!(running.group, rustix::process::getpgrp().as_raw_pid());
    assert!(children(std::process::id()).any(|other| other == id));

    let steps = [
        (Signal::STOP, WaitIdOptions::STOPPED, ProcessState::Stopped),
        (Signal::KILL, WaitIdOptions::EXITED, ProcessState::Exited),
    ];
    for (signal, event, state) in steps {
        kill_process(pid, signal).unwrap();
        waitid(WaitId::Pid(pid), event | WaitIdOptions::NOWAIT).unwrap();
        assert_eq!(process_info(id), Some(ProcessInfo { state, ..running }));
    }
    assert_eq!(private_memory(id), None);

    child.wait().unwrap();
    assert_eq!(process_info(u32::MAX), None);
}

#[test]
fn this_process_has_arguments_cpu_time_and_memory() {
    let own = std::process::id();
    assert_eq!(arguments(own), std::env::args().collect::<Vec<_>>());
    while cpu_time(own).unwrap().is_zero() {}

    assert!((1..machine_memory()).contains(&private_memory(own).unwrap()));
    assert!((1..machine_memory()).contains(&resident_memory(own).unwrap()));
    assert!((1..=machine_memory()).contains(&memory_limit()));
    assert!(!memory_pools().is_empty());
}

#[test]
fn a_listener_and_its_client_belong_to_this_process() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap();
    let connection = TcpStream::connect(server).unwrap();
    let client = connection.local_addr().unwrap();
    let user = rustix::process::geteuid().as_raw();

    for (local, remote) in [(server, None), (client, Some(server))] {
        let expected = SocketEntry {
            local,
            remote,
            user,
        };
        let table = find_socket(SocketProtocol::Tcp, |entry| *entry == expected);

        assert_eq!(table.held_by(std::process::id()).first(), Some(&expected));
        assert_eq!(table.held_by(std::os::unix::process::parent_id()), []);
    }
}

/// Linux reports user id 0 for a closed socket. If that counted, a node that runs as root would
/// accept a client of any local user that sends its request and closes the connection at once.
#[test]
fn a_connection_has_a_user_until_it_is_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap();
    let connection = TcpStream::connect(server).unwrap();
    let client = connection.local_addr().unwrap();
    let user = rustix::process::geteuid().as_raw();
    assert_eq!(connection_user(client, server), Some(user));

    // A process that another test is spawning may hold a copy of the descriptor for a moment. The
    // timeout is shorter than the 60 s for which the kernel still lists the closed socket.
    drop(connection);
    let deadline = Instant::now() + Duration::from_secs(20);
    while connection_user(client, server).is_some() {
        assert!(Instant::now() < deadline, "it still has a user");
    }
}

#[test]
fn a_connection_has_no_user_before_it_is_accepted() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap();
    let connection = TcpStream::connect(server).unwrap();
    let client = connection.local_addr().unwrap();

    assert_eq!(connection_user(server, client), None);
}

#[test]
fn a_listener_does_not_count_as_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let unconnected_peer = "127.0.0.1:1".parse().unwrap();

    assert_eq!(
        connection_user(listener.local_addr().unwrap(), unconnected_peer),
        None
    );
}

#[test]
fn an_unconnected_udp_socket_has_no_peer() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let local = socket.local_addr().unwrap();

    let table = find_socket(SocketProtocol::Udp, |entry| entry.local == local);
    assert_eq!(table.held_by(std::process::id())[0].remote, None);
}

#[test]
fn an_ipv4_address_that_is_mapped_to_ipv6_appears_as_ipv4() {
    let mapped = "[::ffff:127.0.0.1]:80".parse().unwrap();
    let plain = "127.0.0.1:80".parse().unwrap();

    let entry = SocketEntry::new(mapped, Some(mapped), 0);
    assert_eq!((entry.local, entry.remote), (plain, Some(plain)));
}

#[test]
fn the_path_of_an_open_file_has_no_links() {
    let directory = tempfile::tempdir().unwrap();
    let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
    std::fs::write(&file, "").unwrap();
    std::os::unix::fs::symlink(&file, &link).unwrap();

    let opened = std::fs::File::open(link).unwrap();
    assert_eq!(
        path_of_descriptor(opened.as_fd()).unwrap(),
        file.canonicalize().unwrap()
    );
}

#[test]
fn the_boot_id_is_a_uuid() {
    assert_eq!(boot_id().unwrap().trim().len(), 36);
}

#[tokio::test]
async fn a_precise_timer_is_never_early() {
    let (timer, time) = (PreciseTimer::new().unwrap(), Duration::from_micros(300));
    let start = Instant::now();
    timer.wait(time).await.unwrap();
    assert!(start.elapsed() >= time);
}
