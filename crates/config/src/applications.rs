//! The `[applications]` section of the config file, which configures the MySQL ports for
//! applications.

use std::path::{Path, PathBuf};

use quorate_net::IpNetwork;
use serde::Deserialize;

/// The `[applications]` section: how the application ports handle client connections. `N` is
/// `String` until the file has been validated.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ApplicationPortsConfig<N = IpNetwork> {
    /// PEM file with the TLS certificate that the application ports present, the same on all nodes.
    /// Default: none, and clients see the certificate of the mysqld that they reach.
    pub cert: Option<PathBuf>,
    /// PEM file with the private key of the certificate.
    pub key: Option<PathBuf>,
    /// Whether to migrate client sessions to the new primary after a failover or switchover. Takes
    /// effect only with `cert`.
    pub migrate_sessions: bool,
    /// Whether the statements of a transaction that was lost with its server are refused until the
    /// client ends that transaction.
    pub require_rollback: bool,
    /// How to execute an `ALTER TABLE` on a large table.
    pub alter_table: AlterTablePolicy,
    /// With `online_or_plain`, a change that MySQL makes without blocking writes is passed to mysqld if its estimated
    /// duration is below this.
    #[serde(deserialize_with = "crate::units::millisecond_count")]
    pub plain_alter_max_ms: u64,
    /// Networks of load balancers that start each connection with a PROXY protocol header. Default:
    /// none.
    pub balancers: Vec<N>,
    /// Whether the host part of an account applies to the client's address.
    pub host_restrictions: HostRestrictions,
}

/// How the application ports treat the host part of accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostRestrictions {
    /// mysqld sees every client as 127.0.0.1.
    Ignore,
    /// A client gets only the account that matches its address. Some accounts for other machines
    /// cannot be used.
    Enforce,
    /// Like `Enforce`, on a machine that is set up so that mysqld sees every client's own address.
    Transparent,
}

impl ApplicationPortsConfig {
    #[must_use]
    pub fn enforces_hosts(&self) -> bool {
        self.host_restrictions != HostRestrictions::Ignore
    }

    #[must_use]
    pub fn is_transparent(&self) -> bool {
        self.host_restrictions == HostRestrictions::Transparent
    }
}

/// How the application ports handle an `ALTER TABLE` or `CREATE INDEX` that would read all rows of
/// a large table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlterTablePolicy {
    /// Pass the statement to mysqld unchanged.
    #[default]
    Plain,
    /// Run the statement as an online schema change, and reject it if that is not possible.
    Online,
    /// Run the statement as an online schema change, and pass it to mysqld unchanged if that is not
    /// possible.
    // `quorate init` of release f3db468a wrote this name.
    #[serde(alias = "steps_or_plain")]
    OnlineOrPlain,
}

impl<N> Default for ApplicationPortsConfig<N> {
    fn default() -> Self {
        Self {
            cert: None,
            key: None,
            migrate_sessions: true,
            require_rollback: true,
            alter_table: AlterTablePolicy::Plain,
            plain_alter_max_ms: 2000,
            balancers: Vec::new(),
            host_restrictions: HostRestrictions::Enforce,
        }
    }
}

impl ApplicationPortsConfig<String> {
    /// Returns the problems in this section, as pairs of config key and message.
    pub(super) fn problems(&self) -> Vec<(&'static str, String)> {
        let networks = self.balancers.iter().map(|text| text.parse::<IpNetwork>());
        let errors = networks.filter_map(Result::err);
        let mut problems: Vec<_> = errors
            .map(|error| ("applications.balancers", error.to_string()))
            .collect();
        match (&self.cert, &self.key) {
            (Some(_), None) => {
                problems.push(("applications.cert", "requires applications.key".to_owned()))
            }
            (None, Some(_)) => {
                problems.push(("applications.key", "requires applications.cert".to_owned()))
            }
            _ => {}
        }
        if self.alter_table != AlterTablePolicy::Plain
            && !(self.cert.is_some() && self.migrate_sessions)
        {
            let message = "requires `applications.cert` and `applications.key`, and \
                 `applications.migrate_sessions` must not be false: the port has to parse client \
                 statements";
            problems.push(("applications.alter_table", message.to_owned()));
        }
        problems
    }

    /// Returns the parsed section, with paths resolved against `base_dir` and invalid networks
    /// dropped.
    pub(super) fn resolve(self, base_dir: &Path) -> ApplicationPortsConfig {
        let networks = self.balancers.iter().map(|text| text.parse());
        ApplicationPortsConfig {
            cert: self.cert.map(|path| base_dir.join(path)),
            key: self.key.map(|path| base_dir.join(path)),
            migrate_sessions: self.migrate_sessions,
            require_rollback: self.require_rollback,
            alter_table: self.alter_table,
            plain_alter_max_ms: self.plain_alter_max_ms,
            balancers: networks.filter_map(Result::ok).collect(),
            host_restrictions: self.host_restrictions,
        }
    }
}
