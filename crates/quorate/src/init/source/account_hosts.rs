//! Relates the host parts of accounts to the addresses of the nodes and of the existing server.

use std::net::Ipv4Addr;

use quorate_mysql_wire::HostPattern;
use quorate_mysqld::ServerAccount;

use super::addresses::{AccountAddresses, resolve};

/// A wider subnet is no better than `'%'`.
const PREFIX_BITS_MIN: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subnet {
    first: u32,
    bits: u32,
}

impl Subnet {
    fn new(address: Ipv4Addr, bits: u32) -> Self {
        let mask = u32::MAX.checked_shl(32 - bits).unwrap_or(0);
        let first = address.to_bits() & mask;
        Self { first, bits }
    }

    /// Parses an address, a subnet, or a pattern such as `10.0.%`.
    fn from_host(host: &str) -> Option<Self> {
        if let HostPattern::Network { address, mask } = HostPattern::parse(host) {
            return Some(Self::new(address, mask.count_ones()));
        }
        let start = host.trim_end_matches(".%");
        let octets = start.split('.').count().min(4);
        let address = format!("{start}{}", ".0".repeat(4 - octets)).parse().ok()?;
        (start != host).then(|| Self::new(address, 8 * octets as u32))
    }

    /// Returns the smallest subnet that contains both.
    fn union(self, other: Self) -> Self {
        let common = (self.first ^ other.first).leading_zeros();
        Self::new(self.first.into(), common.min(self.bits).min(other.bits))
    }

    fn hosts_mask(self) -> u32 {
        u32::MAX.checked_shr(self.bits).unwrap_or(0)
    }

    pub(super) fn to_host(self) -> String {
        let (first, mask) = (
            Ipv4Addr::from(self.first),
            Ipv4Addr::from(!self.hosts_mask()),
        );
        match self.bits {
            32 => first.to_string(),
            _ => format!("{first}/{mask}"),
        }
    }

    pub(super) fn describe_clients(self) -> String {
        let [first, last] = [self.first, self.first | self.hosts_mask()].map(Ipv4Addr::from);
        let count = u64::from(self.hosts_mask()) + 1;
        format!("anyone with its password at {first} to {last} ({count} addresses)")
    }
}

pub(super) fn is_local(account: &ServerAccount) -> bool {
    let host = account.host.to_ascii_lowercase();
    ["localhost", "::1"].contains(&host.as_str()) || host.starts_with("127.")
}

/// Returns whether the account's host is an address pattern, which would still match its clients but not the nodes.
pub(super) fn has_address_host(account: &ServerAccount) -> bool {
    !is_local(account) && HostPattern::parse(&account.host) != HostPattern::Name
}

pub(super) fn covers_nodes(account: &ServerAccount, addresses: &AccountAddresses) -> bool {
    let pattern = HostPattern::parse(&account.host);
    let matches = |address: &Ipv4Addr| pattern.matches(Some((*address).into())) == Some(true);
    let servers = addresses.servers.as_ref();
    pattern == HostPattern::Any || servers.is_some_and(|servers| servers.iter().all(matches))
}

pub(super) fn is_for_every_host(account: &ServerAccount) -> bool {
    HostPattern::parse(&account.host) == HostPattern::Any
}

/// Returns whether the account is for one address or the socket. mysqld prefers such an account to one for a subnet.
pub(super) fn is_exact(account: &ServerAccount) -> bool {
    is_local(account) || account.host.parse::<Ipv4Addr>().is_ok()
}

pub(super) fn may_match_a_node(account: &ServerAccount, addresses: &AccountAddresses) -> bool {
    let (pattern, mut servers) = (
        HostPattern::parse(&account.host),
        addresses.servers.iter().flatten(),
    );
    servers.any(|address| pattern.matches(Some((*address).into())) != Some(false))
}

/// Returns whether the clients of a local or named account `narrow` may match `wide`.
pub(super) async fn may_admit_clients(
    wide: &ServerAccount,
    narrow: &ServerAccount,
    addresses: &AccountAddresses,
) -> bool {
    let client = match is_local(narrow) {
        true => addresses.source,
        false => resolve(&narrow.host).await.filter(|it| !it.is_loopback()),
    };
    HostPattern::parse(&wide.host).matches(client.map(Into::into)) != Some(false)
}

/// Returns whether every client of `narrow` is known to match `wide` too.
pub(super) fn covers_clients(wide: &ServerAccount, narrow: &ServerAccount) -> bool {
    let subnets = Subnet::from_host(&wide.host).zip(Subnet::from_host(&narrow.host));
    HostPattern::parse(&wide.host) == HostPattern::Any
        || subnets.is_some_and(|(wide, narrow)| wide.union(narrow) == wide)
}

/// Returns the narrowest subnet with all nodes and the clients of all `accounts`, if their addresses are known.
pub(super) async fn covering_subnet(
    accounts: &[&ServerAccount],
    addresses: &AccountAddresses,
) -> Option<Subnet> {
    let single = |address| Subnet::new(address, 32);
    let mut subnets: Vec<_> = addresses.servers.clone()?.into_iter().map(single).collect();
    for account in accounts {
        subnets.push(match Subnet::from_host(&account.host) {
            _ if is_local(account) => single(addresses.source?),
            Some(subnet) => subnet,
            None if has_address_host(account) || account.host.contains('%') => return None,
            None => match resolve(&account.host).await? {
                address if address.is_loopback() => single(addresses.source?),
                address => single(address),
            },
        });
    }
    let subnet = subnets.into_iter().reduce(Subnet::union);
    subnet.filter(|subnet| subnet.bits >= PREFIX_BITS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn subnet_is_the_narrowest_with_the_nodes_and_the_clients() {
        let node = |last| Ipv4Addr::new(10, 0, 0, last);
        let addresses = AccountAddresses {
            servers: Some(vec![node(5), node(6), node(7)]),
            source: Some(node(5)),
        };
        for (host, expected) in [
            ("localhost", Some("10.0.0.4/255.255.255.252")),
            ("127.0.0.1", Some("10.0.0.4/255.255.255.252")),
            ("10.0.0.9", Some("10.0.0.0/255.255.255.240")),
            ("10.0.1.%", Some("10.0.0.0/255.255.254.0")),
            ("10.3.0.0/16", Some("10.0.0.0/255.252.0.0")),
            ("192.168.0.1", None),
            ("10.0.0._", None),
            ("%.example", None),
            ("2001:db8::7", None),
        ] {
            let account = ServerAccount {
                user: "app".to_owned(),
                host: host.to_owned(),
                ..ServerAccount::default()
            };
            let subnet = covering_subnet(&[&account], &addresses).await;
            assert_eq!(subnet.map(Subnet::to_host).as_deref(), expected, "{host}");
        }
    }
}
