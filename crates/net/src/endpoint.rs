//! Network addresses: TCP host and port, or Unix socket path.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The address of a server: a TCP address or a Unix socket path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// A TCP address as `HOST:PORT`. An IPv6 host is written in brackets.
    Tcp(String),
    Unix(PathBuf),
}

impl Endpoint {
    /// Returns the TCP port, or `None` for a Unix socket or an address without a valid port.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        match self {
            Self::Tcp(address) => address.rsplit_once(':')?.1.parse().ok(),
            Self::Unix(_) => None,
        }
    }

    /// Returns the host of a TCP endpoint. An IPv6 address is returned without brackets.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        let Self::Tcp(address) = self else {
            return None;
        };
        let host = address
            .rsplit_once(':')
            .map_or(&**address, |(host, _)| host);
        Some(host.trim_start_matches('[').trim_end_matches(']'))
    }

    /// Returns whether only this machine can reach the endpoint: it is a Unix socket or a loopback
    /// address.
    #[must_use]
    pub fn is_local(&self) -> bool {
        let Some(host) = self.host() else {
            return true;
        };
        host == "localhost"
            || host
                .parse::<std::net::IpAddr>()
                .is_ok_and(|address| address.is_loopback())
    }

    /// Returns whether this listen address can be advertised to peers: it is a TCP address with
    /// neither a wildcard host (such as `0.0.0.0`) nor port 0.
    #[must_use]
    pub fn is_advertisable(&self) -> bool {
        let (Some(host), Some(port)) = (self.host(), self.port()) else {
            return false;
        };
        let address = host.parse::<std::net::IpAddr>();
        port != 0 && !address.is_ok_and(|address| address.is_unspecified())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => f.write_str(address),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The error returned when a string is not a valid [`Endpoint`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid address `{input}`: expected HOST:PORT")]
pub struct ParseEndpointError {
    input: String,
}

impl FromStr for Endpoint {
    type Err = ParseEndpointError;

    fn from_str(text: &str) -> Result<Self, ParseEndpointError> {
        if let Some(path) = text.strip_prefix("unix:") {
            return Ok(Self::Unix(path.into()));
        }
        let invalid = || ParseEndpointError {
            input: text.to_owned(),
        };
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        if host.is_empty() || port.parse::<u16>().is_err() {
            return Err(invalid());
        }
        Ok(Self::Tcp(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `CHANGE REPLICATION SOURCE` takes the host and the port as separate options.
    #[test]
    fn splits_host_and_port() {
        let parts = |text: &str| {
            let endpoint: Endpoint = text.parse().unwrap();
            let host = endpoint.host().map(str::to_owned);
            (host, endpoint.port(), endpoint.is_local())
        };
        let host = |host: &str| Some(host.to_owned());
        assert_eq!(parts("[::1]:7012"), (host("::1"), Some(7012), true));
        assert_eq!(
            parts("127.0.0.2:7012"),
            (host("127.0.0.2"), Some(7012), true)
        );
        assert_eq!(
            parts("[2001:db8::1]:1"),
            (host("2001:db8::1"), Some(1), false)
        );
        assert_eq!(parts("unix:/run/feed"), (None, None, true));
    }

    #[test]
    fn advertised_address_needs_specific_host_and_port() {
        let is_advertisable = |text: &str| text.parse::<Endpoint>().unwrap().is_advertisable();
        assert!(["10.0.0.6:7013", "[::1]:7013", "db1:7013"].map(is_advertisable) == [true; 3]);
        let invalid = ["0.0.0.0:7013", "[::]:7013", "10.0.0.6:0", "unix:/run/feed"];
        assert!(invalid.map(is_advertisable) == [false; 4]);
    }
}
