//! Opens a session with an external source: a MySQL server outside the cluster, or another
//! cluster's feed.

use std::time::Duration;

use quorate_mysql_wire::{ClientTls, ConnectError, ConnectOptions};
use quorate_net::{Endpoint, Net, SourceTlsError, source_tls_config};
use quorate_types::SourceLogin;
use tokio::time::timeout;

use crate::session::admin::{AdminSession, AdminSessionError};

/// The login timeout for each address. It allows for the round trips of a TLS login over an
/// intercontinental link.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(4);
/// MySQL's `ER_SECURE_TRANSPORT_REQUIRED`.
const SECURE_TRANSPORT_REQUIRED: u16 = 3159;

/// An error in connecting to an external source.
#[derive(Debug, thiserror::Error)]
pub enum SourceConnectError {
    #[error("no source address was given")]
    NoAddress,
    #[error("invalid source address `{0}`: expected HOST:PORT")]
    InvalidAddress(String),
    #[error(transparent)]
    Tls(#[from] SourceTlsError),
    #[error("timed out connecting to {0}")]
    Timeout(String),
    #[error(transparent)]
    Control(#[from] AdminSessionError),
}

/// The address at which an external source accepted a connection, and whether that connection used
/// TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceAddress {
    pub host: String,
    pub port: u16,
    pub has_tls: bool,
}

impl SourceAddress {
    /// Returns the endpoint and the options for opening another session at this address.
    pub fn connect_params(
        &self,
        login: &SourceLogin,
    ) -> Result<(Endpoint, ConnectOptions), SourceTlsError> {
        let tls = self
            .has_tls
            .then(|| source_tls_config(login, &self.host))
            .transpose()?;
        let options = ConnectOptions {
            user: login.user.clone(),
            password: login.password.clone(),
            tls: tls.map(|(config, server_name)| ClientTls {
                config,
                server_name,
            }),
            ..ConnectOptions::default()
        };
        Ok((Endpoint::Tcp(self.to_string()), options))
    }
}

impl std::fmt::Display for SourceAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl AdminSession {
    /// Connects to the first address of the source that accepts the login. If none does, returns
    /// the error of the first address.
    pub async fn connect_to_source(
        net: &impl Net,
        login: &SourceLogin,
    ) -> Result<(Self, SourceAddress), SourceConnectError> {
        let mut first_error = None;
        for address in &login.addresses {
            let opened =
                timeout(LOGIN_TIMEOUT, Self::connect_to_address(net, login, address)).await;
            match opened.unwrap_or_else(|_| Err(SourceConnectError::Timeout(address.clone()))) {
                Ok(opened) => return Ok(opened),
                Err(error) => first_error.get_or_insert(error),
            };
        }
        Err(first_error.unwrap_or(SourceConnectError::NoAddress))
    }

    /// Logs in at a loopback `port` that leads to a node's mysqld, with TLS only if the server requires it.
    pub async fn connect_to_tunnel(
        net: &impl Net,
        port: u16,
        login: &SourceLogin,
    ) -> Result<Self, AdminSessionError> {
        let open = async |has_tls| {
            let host = "127.0.0.1".to_owned();
            let address = SourceAddress {
                host,
                port,
                has_tls,
            };
            let (endpoint, options) = address.connect_params(login).map_err(|error| {
                let endpoint = Endpoint::Tcp(address.to_string());
                let source = std::io::Error::other(error);
                AdminSessionError::Connect { endpoint, source }
            })?;
            Self::open(net, &endpoint, &options).await
        };
        match open(false).await {
            Err(error) if error.has_code(&[SECURE_TRANSPORT_REQUIRED]) => open(true).await,
            opened => opened,
        }
    }

    async fn connect_to_address(
        net: &impl Net,
        login: &SourceLogin,
        address: &str,
    ) -> Result<(Self, SourceAddress), SourceConnectError> {
        let endpoint = Endpoint::Tcp(address.to_owned());
        let (Some(host), Some(port)) = (endpoint.host(), endpoint.port()) else {
            return Err(SourceConnectError::InvalidAddress(address.to_owned()));
        };
        let mut address = SourceAddress {
            host: host.to_owned(),
            port,
            has_tls: true,
        };
        let needs_tls = !login.ca.is_empty() || !login.certificate.is_empty();
        let session = match Self::open(net, &endpoint, &address.connect_params(login)?.1).await {
            Err(AdminSessionError::Login {
                source: ConnectError::TlsUnsupported,
                ..
            }) if !needs_tls => {
                address.has_tls = false;
                Self::open(net, &endpoint, &address.connect_params(login)?.1).await
            }
            opened => opened,
        };
        Ok((session?, address))
    }
}
