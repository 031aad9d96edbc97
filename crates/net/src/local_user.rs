//! Finds out which user of this machine has opened a connection. Without TLS, that takes the place of a certificate.

use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

use crate::{BoxIo, Endpoint};

/// The type of the request and the reply in `sock_diag(7)`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The state of an open connection. The kernel reports a closed one as root's.
const ESTABLISHED: u8 = 1;

pub(crate) fn is_other_user(user: Option<u32>) -> bool {
    user.is_none_or(|user| user != 0 && user != rustix::process::geteuid().as_raw())
}

/// Limits a TCP connection to `listener` to the rights of a monitoring certificate, unless it is known to come from root
/// or from the user of this process.
pub fn identify_local_user(io: &mut BoxIo, listener: &Endpoint) {
    // Only the operating system's TCP connections have a port.
    let ip = io.caller.address.filter(|_| io.caller.port != 0);
    let (Some(ip), Ok(listener)) = (ip, listener.to_string().parse()) else {
        return;
    };
    let client = SocketAddr::new(ip, io.caller.port);
    io.caller.is_other_user = match find_socket(client, listener) {
        Some((state, user)) => state != ESTABLISHED || is_other_user(Some(user)),
        // A kernel that does not even find the listener has no `sock_diag`.
        None => find_socket(listener, client).is_some(),
    };
}

/// Returns the state and the owner of a TCP socket. Reading `/proc/net/tcp` instead takes too long on a busy machine.
fn find_socket(local: SocketAddr, remote: SocketAddr) -> Option<(u8, u32)> {
    const REQUEST_BYTES: u32 = 72;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    let family = if local.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let address = |socket: SocketAddr| match socket.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let request = [
        // `nlmsghdr`
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`, for any state, interface and cookie
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &address(local),
        &address(remote),
        &[0; 4],
        &[0xff; 8],
    ];
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        flags,
        Some(netlink::SOCK_DIAG),
    )
    .ok()?;
    rustix::net::send(&socket, &request.concat(), SendFlags::empty()).ok()?;
    // The kernel has queued its `inet_diag_msg` when `send` returns.
    let mut reply = [0; 256];
    rustix::net::recv(&socket, &mut reply[..], RecvFlags::empty()).ok()?;
    let user = u32::from_ne_bytes(reply[80..84].try_into().ok()?);
    (reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()).then_some((reply[17], user))
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;
    use crate::{Net, TokioNet};

    #[tokio::test]
    async fn only_an_open_connection_has_an_owner() {
        let mut listener = TokioNet
            .listen(&"127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        for is_open in [true, false] {
            let client = TokioNet.connect(&listener.local).await.unwrap();
            let mut accepted = listener.incoming.next().await.unwrap().unwrap();
            let _client = is_open.then_some(client);
            identify_local_user(&mut accepted, &listener.local);
            assert_eq!(accepted.caller.is_any_node(), is_open);
        }
    }
}
