//! Determines which host's account a password check refers to.
//!
//! It must be the account that the gate's connection gets: that of the client's address if the
//! proxy's node or the gate's node enforces host restrictions, and otherwise that of 127.0.0.1.

use quorate_mysqld::ClientHost;
use quorate_wire::v1::AccountRequest;

/// Builds the request of a node that does or does not enforce host restrictions.
pub(super) fn to_request(user: &str, host: ClientHost, enforces_hosts: bool) -> AccountRequest {
    AccountRequest {
        user: user.to_owned(),
        client_address: match host {
            ClientHost::Address(Some(address)) => address.to_string(),
            ClientHost::Address(None) | ClientHost::Any => String::new(),
        },
        enforces_hosts,
        any_host: host == ClientHost::Any,
        is_after_login: false,
    }
}

/// Returns the host to look up for a request, on a node that does or does not enforce host
/// restrictions.
pub(super) fn from_request(request: &AccountRequest, enforces_hosts: bool) -> ClientHost {
    if request.any_host {
        ClientHost::Any
    } else if enforces_hosts || request.enforces_hosts {
        ClientHost::Address(request.client_address.parse().ok())
    } else {
        ClientHost::LOOPBACK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_client_address_if_either_node_enforces() {
        let remote = ClientHost::Address("192.0.2.7".parse().ok());
        for host in [remote, ClientHost::Address(None)] {
            let looked_up = |proxy, gate| from_request(&to_request("app", host, proxy), gate);
            assert_eq!(looked_up(false, false), ClientHost::LOOPBACK);
            assert_eq!([looked_up(true, false), looked_up(false, true)], [host; 2]);
        }
        let any = to_request("app", ClientHost::Any, false);
        assert_eq!(from_request(&any, false), ClientHost::Any);
    }
}
