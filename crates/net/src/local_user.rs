//! Finds out which user of this machine has opened a connection. Without TLS, that takes the place of a certificate.

use std::net::{IpAddr, SocketAddr};

use crate::{BoxIo, Endpoint};

/// The kernel lists its sockets in pieces, and can miss one if others close meanwhile.
const ATTEMPTS: usize = 3;
/// The state of an open connection. The kernel lists a closed one as root's.
const ESTABLISHED: &str = "01";

pub(crate) fn is_other_user(user: Option<u32>) -> bool {
    user.is_none_or(|user| user != 0 && user != rustix::process::geteuid().as_raw())
}

/// Limits a TCP connection to `listener` to the rights of a monitoring certificate, unless it is known to come from root
/// or from the user of this process.
pub async fn identify_local_user(io: &mut BoxIo, listener: &Endpoint) {
    // Only the operating system's TCP connections have a port.
    let Some(ip) = io.caller.address.filter(|_| io.caller.port != 0) else {
        return;
    };
    let (client, listener) = (
        SocketAddr::new(ip, io.caller.port),
        listener.to_string().parse(),
    );
    let find = move || (0..ATTEMPTS).find_map(|_| find_owner(client, *listener.as_ref().ok()?));
    let user = tokio::task::spawn_blocking(find).await;
    io.caller.is_other_user = is_other_user(user.ok().flatten());
}

fn find_owner(client: SocketAddr, listener: SocketAddr) -> Option<u32> {
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|file| {
        let table = std::fs::read_to_string(file).ok()?;
        table
            .lines()
            .find_map(|line| owner_in(line, client, listener))
    })
}

fn owner_in(line: &str, client: SocketAddr, listener: SocketAddr) -> Option<u32> {
    let [_, from, to, ESTABLISHED, _, _, _, user, ..] =
        line.split_whitespace().collect::<Vec<_>>()[..]
    else {
        return None;
    };
    (parse_address(from)? == client && parse_address(to)? == listener).then(|| user.parse().ok())?
}

/// The kernel prints an address as 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..ip.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(ip.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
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
            identify_local_user(&mut accepted, &listener.local).await;
            assert_eq!(accepted.caller.is_any_node(), is_open);
        }
    }
}
