//! IP networks in CIDR notation.

use std::net::IpAddr;

use ipnet::IpNet;

/// An IP network in CIDR notation, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IpNetwork(IpNet);

impl IpNetwork {
    /// Returns whether the network has the address. An IPv4-mapped IPv6 address counts as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

/// The error returned when a string is neither an IP address nor a network in CIDR notation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid network `{0}`: expected CIDR notation such as 10.0.0.0/8 or 2001:db8::/32, or a \
     single IP address"
)]
pub struct ParseIpNetworkError(String);

impl std::str::FromStr for IpNetwork {
    type Err = ParseIpNetworkError;

    fn from_str(text: &str) -> Result<Self, ParseIpNetworkError> {
        let wrong = || ParseIpNetworkError(text.to_owned());
        // `IpNet`'s own parser accepts other values: it rejects a single address, for example.
        let Some((address, prefix)) = text.split_once('/') else {
            let address: IpAddr = text.parse().map_err(|_| wrong())?;
            return Ok(Self(IpNet::from(address)));
        };
        let address: IpAddr = address.parse().map_err(|_| wrong())?;
        let prefix: u8 = prefix.parse().map_err(|_| wrong())?;
        IpNet::new(address, prefix).map(Self).map_err(|_| wrong())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_contains_addresses_with_its_prefix() {
        let network = |text: &str| text.parse::<IpNetwork>().unwrap();
        let has = |text, address: &str| network(text).contains(address.parse().unwrap());
        assert!(has("10.0.0.0/8", "10.200.3.4") && !has("10.0.0.0/8", "11.0.0.1"));
        assert!(has("10.1.2.3", "10.1.2.3") && !has("10.1.2.3", "10.1.2.2"));
        assert!(has("0.0.0.0/0", "203.0.113.9") && !has("0.0.0.0/0", "2001:db8::1"));
        assert!(has("::/0", "2001:db8::1") && has("2001:db8::/32", "2001:db8:7::1"));
        assert!(has("10.0.0.0/8", "::ffff:10.1.1.1") && !has("::/0", "::ffff:10.1.1.1"));
        assert!(has("10.1.2.3/008", "10.0.0.0") && has("10.1.2.3/+8", "10.255.255.255"));
        for wrong in [
            "",
            "10.0.0.0/33",
            "10.0.0/8",
            "010.0.0.0/8",
            "10.0.0.0/",
            "::/129",
            "db.example",
            "10.0.0.0/-1",
        ] {
            assert!(wrong.parse::<IpNetwork>().is_err(), "{wrong}");
        }
    }
}
