//! Parses the TOML file that describes one side of `quorate follow`: a MySQL server or a Quorate
//! cluster.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_mysqld::{FEED_USER, FOLLOWER_USER, SourceTlsFiles};
use quorate_net::Endpoint;
use quorate_types::{Secret, SourceLogin};
use serde::Deserialize;

/// MySQL's limit on the password length of a replication channel.
const PASSWORD_BYTES_MAX: usize = 32;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawReplicationEndpointConfig {
    sql: Option<LoginConfigSection>,
    binlog: Option<LoginConfigSection>,
    cluster: Option<ClusterConfigSection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LoginConfigSection {
    address: OneOrMoreAddresses,
    user: Option<String>,
    #[serde(default)]
    password: String,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    /// Whether the password may be sent to another machine whose certificate is not verified.
    #[serde(default)]
    unverified: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterConfigSection {
    address: OneOrMoreAddresses,
    certs: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected \"HOST:PORT\" or a list of such addresses"
)]
enum OneOrMoreAddresses {
    One(String),
    Several(Vec<String>),
}

/// The addresses, credentials and TLS material for logging in to one side.
#[derive(Clone, Debug)]
pub(super) struct LoginWithTlsFiles {
    pub(super) login: SourceLogin,
    /// Paths of the files that the certificates and the key in `login` were read from.
    pub(super) files: SourceTlsFiles,
}

/// The validated description of a source or follower.
#[derive(Clone, Debug)]
pub(super) struct ReplicationEndpointConfig {
    /// Path of the file, used to identify the side in messages.
    pub(super) name: String,
    sql: Option<LoginWithTlsFiles>,
    binlog: Option<LoginWithTlsFiles>,
    /// The gRPC addresses of the cluster's nodes. Empty for a standalone server.
    pub(super) nodes: Vec<NodeAddressArgs>,
}

impl ReplicationEndpointConfig {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        Self::read_with(path, false)
    }

    /// With `allows_socket`, the address in `[sql]` may be the path of a Unix socket, which no other machine can use.
    pub(super) fn read_with(path: &Path, allows_socket: bool) -> anyhow::Result<Self> {
        let name = path.display();
        let read = || {
            let text = std::fs::read_to_string(path)?;
            let is_private = path.metadata()?.mode() & 0o077 == 0;
            let base_dir = std::path::absolute(path)?;
            let side = Self::parse(
                name.to_string(),
                &text,
                base_dir.parent().unwrap_or(&base_dir),
                allows_socket,
            )?;
            let has_password = side.sql.is_some() || side.binlog.is_some();
            ensure!(
                is_private || !has_password,
                "the file contains passwords and is accessible to other users; run `chmod 600 {name}`"
            );
            Ok(side)
        };
        read().with_context(|| format!("failed to read {name}"))
    }

    fn parse(
        name: String,
        text: &str,
        base_dir: &Path,
        allows_socket: bool,
    ) -> anyhow::Result<Self> {
        // Do not use the parser's full error text: it quotes the line, which may contain a
        // password.
        let raw: RawReplicationEndpointConfig = toml::from_str(text).map_err(|error| {
            let before = text.get(..error.span().map_or(0, |span| span.start));
            let line = before.unwrap_or_default().matches('\n').count() + 1;
            anyhow!("line {line}: {}", error.message())
        })?;
        let nodes: Vec<_> = match raw.cluster {
            Some(cluster) => {
                let certs = cluster.certs.map(|certs| base_dir.join(certs));
                let node = |address| NodeAddressArgs {
                    addr: Endpoint::Tcp(address),
                    certs: certs.clone(),
                };
                cluster
                    .address
                    .validate(false)?
                    .into_iter()
                    .map(node)
                    .collect()
            }
            None => Vec::new(),
        };
        let sql = raw
            .sql
            .map(|table| table.login(base_dir, None, allows_socket));
        let sql = sql.transpose().context("invalid [sql] section")?;
        let user = (!nodes.is_empty()).then_some(FOLLOWER_USER);
        let binlog = raw.binlog.map(|table| table.login(base_dir, user, false));
        let mut binlog = binlog.transpose().context("invalid [binlog] section")?;
        if nodes.is_empty() {
            let sql = sql
                .as_ref()
                .context("missing section: a server needs [sql], and a cluster needs [cluster]")?;
            ensure!(
                sql.login.addresses.len() == 1,
                "[sql] must have exactly one address for a server; to describe a cluster, add a \
                 [cluster] section"
            );
            binlog.get_or_insert_with(|| sql.clone());
        } else if let Some(binlog) = binlog.as_mut().filter(|one| one.login.user == FEED_USER) {
            binlog.login.user = FOLLOWER_USER.to_owned();
        }
        Ok(Self {
            name,
            sql,
            binlog,
            nodes,
        })
    }

    /// Returns the administrator login from the `[sql]` section.
    pub(super) fn sql(&self) -> anyhow::Result<&LoginWithTlsFiles> {
        self.sql.as_ref().with_context(|| {
            format!(
                "{} has no [sql] section; the initial copy needs an administrator account on a \
                 read-write port",
                self.name
            )
        })
    }

    /// Returns the login that the other side uses to replicate from this one.
    pub(super) fn binlog(&self) -> anyhow::Result<&LoginWithTlsFiles> {
        let is_too_long =
            |binlog: &LoginWithTlsFiles| binlog.login.password.expose().len() > PASSWORD_BYTES_MAX;
        ensure!(
            !self.binlog.as_ref().is_some_and(is_too_long),
            "{}: MySQL limits replication passwords to {PASSWORD_BYTES_MAX} bytes; specify an \
             account with a shorter password in [binlog]",
            self.name
        );
        self.binlog.as_ref().with_context(|| {
            format!(
                "{} has no [binlog] section; add one with the addresses of the cluster's feeds, \
                 and use the `feed` value from its secrets.toml as the password",
                self.name
            )
        })
    }
}

impl OneOrMoreAddresses {
    fn validate(self, allows_socket: bool) -> anyhow::Result<Vec<String>> {
        let addresses = match self {
            Self::One(one) => vec![one],
            Self::Several(several) => several,
        };
        ensure!(!addresses.is_empty(), "the list of addresses is empty");
        for address in &addresses {
            let endpoint = Endpoint::Tcp(address.clone());
            let has_host = endpoint.host().is_some_and(|host| !host.is_empty());
            ensure!(
                has_host && endpoint.port().is_some() || allows_socket && address.starts_with('/'),
                "`{address}` is not HOST:PORT"
            );
        }
        Ok(addresses)
    }
}

impl LoginConfigSection {
    fn login(
        self,
        base_dir: &Path,
        user: Option<&str>,
        allows_socket: bool,
    ) -> anyhow::Result<LoginWithTlsFiles> {
        let Some(user) = self.user.or(user.map(str::to_owned)) else {
            bail!("`user` is missing");
        };
        ensure!(
            self.cert.is_some() == self.key.is_some(),
            "`cert` and `key` must be set together"
        );
        let addresses = self.address.validate(allows_socket)?;
        let is_remote = |address: &&String| {
            !address.starts_with('/') && !Endpoint::Tcp((*address).clone()).is_local()
        };
        if let Some(remote) = addresses.iter().find(is_remote) {
            ensure!(
                self.ca.is_some() || self.unverified,
                "anyone who poses as {remote} would get the password. Set `ca` to the file of the CA that signed the \
                 server's certificate for that name, or add `unverified = true` if you trust the network"
            );
        }
        let [ca, certificate, key] =
            [self.ca, self.cert, self.key].map(|path| path.map(|path| base_dir.join(path)));
        let pem = |path: &Option<PathBuf>| match path {
            Some(path) => {
                let pem = std::fs::read_to_string(path);
                let pem = pem.with_context(|| format!("failed to read {}", path.display()))?;
                // An empty CA file would silently disable certificate verification.
                ensure!(!pem.is_empty(), "{} is empty", path.display());
                Ok(pem)
            }
            None => Ok(String::new()),
        };
        Ok(LoginWithTlsFiles {
            login: SourceLogin {
                addresses,
                user,
                password: Secret::new(self.password),
                ca: pem(&ca)?,
                certificate: pem(&certificate)?,
                key: Secret::new(pem(&key)?),
            },
            files: SourceTlsFiles {
                ca,
                certificate,
                key,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str =
        "[sql]\naddress = 'db0:3306'\nuser = 'admin'\npassword = 'secret'\nunverified = true\n";

    fn parse(text: &str) -> anyhow::Result<ReplicationEndpointConfig> {
        ReplicationEndpointConfig::parse("side.toml".to_owned(), text, Path::new("/nowhere"), false)
    }

    #[test]
    fn binlog_login_defaults_for_server_and_cluster() {
        let server = parse(SERVER).unwrap();
        assert_eq!(server.binlog().unwrap().login, server.sql().unwrap().login);
        let cluster = format!("{SERVER}[cluster]\naddress = ['a:7013', 'b:7013']\n");
        assert!(parse(&cluster).unwrap().binlog().is_err());
        let cluster = parse(&format!(
            "{cluster}[binlog]\naddress = '[::1]:7012'\npassword = 'p'"
        ))
        .unwrap();
        assert_eq!(cluster.binlog().unwrap().login.user, FOLLOWER_USER);
        assert_eq!(cluster.nodes.len(), 2);
    }

    #[test]
    fn cluster_without_sql_section_has_no_administrator() {
        let cluster = parse("[cluster]\naddress = 'a:7013'\n").unwrap();
        assert!(cluster.sql().is_err());
    }

    #[test]
    fn empty_ca_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("{SERVER}ca = '{}'", file.path().display());
        assert!(parse(&text).is_err());
        std::fs::write(file.path(), "certificate").unwrap();
        assert!(parse(&text).is_ok());
    }

    #[test]
    fn errors_do_not_leak_password() {
        for (text, expected) in [
            (String::new(), "a server needs [sql]"),
            (SERVER.replace("'secret'", "'secret"), "line 4"),
            (SERVER.replace("true", "false"), "poses as db0:3306"),
            (SERVER.replace(":3306", ""), "not HOST:PORT"),
            (SERVER.replace("'db0:3306'", "[]"), "is empty"),
            (
                SERVER.replace("'db0:3306'", "['a:1', 'b:1']"),
                "one address",
            ),
            (SERVER.replace("user = 'admin'", ""), "`user` is missing"),
            (format!("{SERVER}cert = 'c.pem'"), "must be set together"),
            (format!("{SERVER}ca = 'ca.pem'"), "read /nowhere/ca.pem"),
            (format!("{SERVER}port = 1"), "unknown field `port`"),
        ] {
            let error = format!("{:#}", parse(&text).unwrap_err());
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
