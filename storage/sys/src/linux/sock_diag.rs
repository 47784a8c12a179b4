//! Asks the kernel about one socket. Source: the manual page `sock_diag(7)`.

use std::net::SocketAddr;

use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SockDiagMessage, TCP_ESTABLISHED};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

/// `INET_DIAG_NOCOOKIE`: the addresses alone select the socket.
const ANY_COOKIE: [u8; 8] = [0xff; 8];
/// Enough for the description of one socket without extensions.
const RESPONSE_BYTES: usize = 4 << 10;

/// Returns the user of an established TCP connection, in a time that does not depend on the number
/// of sockets. `None` if there is no such connection, if its socket is bound to a device, or if the
/// kernel lacks this interface.
pub(crate) fn query_connection_user(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let request = InetRequest {
        family: if local.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address: local.ip(),
            source_port: local.port(),
            destination_address: remote.ip(),
            destination_port: remote.port(),
            interface_id: 0,
            cookie: ANY_COOKIE,
        },
    };
    let SockDiagMessage::InetResponse(response) = ask(SockDiagMessage::InetRequest(request))?
    else {
        return None;
    };

    // The kernel may describe another socket instead: a listener at `local`, or one that is still
    // connecting. A socket that no process holds has no inode, and its user is not reliable.
    let socket = response.header;
    (socket.state == TCP_ESTABLISHED && socket.inode != 0).then_some(socket.uid)
}

/// Sends one request to the kernel. Returns `None` after any error.
fn ask(request: SockDiagMessage) -> Option<SockDiagMessage> {
    let mut message = NetlinkMessage::from(request);
    message.header.flags = NLM_F_REQUEST;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);

    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )
    .ok()?;

    // The kernel responds before `send` returns.
    rustix::net::send(&socket, &bytes, SendFlags::empty()).ok()?;
    let mut response = [0; RESPONSE_BYTES];
    let (length, _) = rustix::net::recv(&socket, &mut response, RecvFlags::DONTWAIT).ok()?;

    let response = NetlinkMessage::deserialize(&response[..length]).ok()?;
    let NetlinkPayload::InnerMessage(response) = response.payload else {
        return None;
    };
    Some(response)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// `connection_user` would hide a broken query: it then reads the table of all sockets.
    #[test]
    fn the_kernel_names_the_user_of_both_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, client) = listener.accept().unwrap();
        let server = accepted.local_addr().unwrap();
        let user = rustix::process::geteuid().as_raw();

        assert_eq!(query_connection_user(client, server), Some(user));
        assert_eq!(query_connection_user(server, client), Some(user));
    }
}
