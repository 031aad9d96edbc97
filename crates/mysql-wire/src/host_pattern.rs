//! Matches a client's IP address against the host part of an account, as mysqld does with
//! `skip_name_resolve` (`ACL_HOST_AND_IP::compare_hostname`).

use std::net::{IpAddr, Ipv4Addr};

use quorate_sql::matches_like;

/// The host part of a MySQL account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostPattern {
    /// `%` or the empty string, which match every client.
    Any,
    /// An IPv4 address, with an optional prefix length or netmask.
    Network { address: Ipv4Addr, mask: u32 },
    /// A `LIKE` pattern for the text of the address. IPv6 addresses are always compared as text.
    Text(String),
    /// Text that no address has, such as a host name.
    Name,
    /// A rare spelling whose meaning is not predicted, such as `010.0.0.1`. `0.0.0.0/0` even differs
    /// between MySQL versions.
    Unusual,
}

impl HostPattern {
    #[must_use]
    pub fn parse(host: &str) -> Self {
        // mysqld's parser of addresses also accepts signs and white space.
        let is_numeric =
            |ch: char| ch.is_ascii_digit() || "./+-".contains(ch) || !ch.is_ascii_graphic();
        let is_address_text = |ch: char| ch.is_ascii_hexdigit() || ".:%_".contains(ch);
        if host.chars().all(|ch| ch == '%') {
            Self::Any
        } else if host.chars().all(is_numeric) {
            Self::parse_network(host).unwrap_or(Self::Unusual)
        } else if host.contains('\\') {
            Self::Unusual
        } else if host.chars().all(is_address_text) && host.contains([':', '%', '_']) {
            Self::Text(host.to_owned())
        } else {
            Self::Name
        }
    }

    fn parse_network(host: &str) -> Option<Self> {
        let (address, mask) = host.split_once('/').unwrap_or((host, "32"));
        let mask = match mask.parse::<u32>() {
            Ok(bits) => u32::MAX.checked_shl(32_u32.checked_sub(bits)?)?,
            Err(_) => mask.parse::<Ipv4Addr>().ok()?.to_bits(),
        };
        let address = address.parse().ok()?;
        let is_prefix = mask != 0 && mask.leading_ones() == mask.count_ones();
        is_prefix.then_some(Self::Network { address, mask })
    }

    /// Returns whether mysqld matches a client at this address, or `None` if that is uncertain.
    /// `client` is `None` for a client whose address is unknown.
    #[must_use]
    pub fn matches(&self, client: Option<IpAddr>) -> Option<bool> {
        match self {
            Self::Any => Some(true),
            Self::Network { address, mask } => Some(match client? {
                IpAddr::V4(client) => client.to_bits() & mask == address.to_bits(),
                IpAddr::V6(_) => false,
            }),
            Self::Text(pattern) => Some(matches_like(&client?.to_string(), pattern)),
            Self::Name => Some(false),
            Self::Unusual => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The certain results are those of MySQL 8.4.
    #[test]
    fn matches_like_mysqld() {
        let (yes, no) = (Some(true), Some(false));
        let clients = [Some("10.9.9.9"), Some("2001:db8::7"), None];
        let clients = clients.map(|client| client.map(|text| text.parse::<IpAddr>().unwrap()));
        for (host, expected) in [
            ("", [yes, yes, yes]),
            ("%%", [yes, yes, yes]),
            ("%.%", [yes, no, None]),
            ("%:%", [no, yes, None]),
            ("%9", [yes, no, None]),
            ("10.9.9._", [yes, no, None]),
            ("10._._.%", [yes, no, None]),
            ("10.9.9.9", [yes, no, None]),
            ("10.0.0.0/8", [yes, no, None]),
            ("10.0.0.0/08", [yes, no, None]),
            ("0.0.0.0/1", [yes, no, None]),
            ("10.0.0.0/255.0.0.0", [yes, no, None]),
            ("10.9.9.9/8", [no, no, None]),
            ("2001:db8::%", [no, yes, None]),
            ("2001:db8::7", [no, yes, None]),
            ("2001:db8:0::7", [no, no, None]),
            ("2001:db8::/32", [no, no, no]),
            ("localhost", [no, no, no]),
            ("010.9.9.9", [None; 3]),
            ("0.0.0.0/0", [None; 3]),
            ("10.0.9.0/255.0.255.0", [None; 3]),
            ("10\\.%", [None; 3]),
        ] {
            let pattern = HostPattern::parse(host);
            let found = clients.map(|client| pattern.matches(client));
            assert_eq!(found, expected, "{host}");
        }
    }
}
