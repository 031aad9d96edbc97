use std::path::{Path, PathBuf};

use quorate_proxy::Network;
use serde::Deserialize;

/// How the ports for applications receive their clients. `N` is text while the file is being checked.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Applications<N = Network> {
    /// PEM file with the certificate that the ports show, the same on all nodes. Default: none, and each
    /// mysqld shows its own.
    pub cert: Option<PathBuf>,
    /// Its key.
    pub key: Option<PathBuf>,
    /// With a certificate, sessions go on at the next primary when theirs is lost or replaced.
    pub keep_sessions: bool,
    /// What becomes of an `ALTER TABLE` of a large table.
    pub alter_table: AlterTable,
    /// Networks of balancers that begin each connection with a PROXY header. Default: none.
    pub balancers: Vec<N>,
}

/// What the ports do with an `ALTER TABLE` or `CREATE INDEX` that would read all rows of a large table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlterTable {
    /// It goes to the server as it is.
    #[default]
    Plain,
    /// The table is changed in small steps. If it cannot be, the statement is refused.
    Steps,
    /// If it cannot be, the statement goes to the server as it is.
    StepsOrPlain,
}

impl<N> Default for Applications<N> {
    fn default() -> Self {
        Self {
            cert: None,
            key: None,
            keep_sessions: true,
            alter_table: AlterTable::Plain,
            balancers: Vec::new(),
        }
    }
}

impl Applications<String> {
    /// What is wrong, each with its key.
    pub(super) fn findings(&self) -> Vec<(&'static str, String)> {
        let networks = self.balancers.iter().map(|text| text.parse::<Network>());
        let wrong = networks.filter_map(Result::err);
        let mut found: Vec<_> = wrong
            .map(|error| ("applications.balancers", error.to_string()))
            .collect();
        match (&self.cert, &self.key) {
            (Some(_), None) => {
                found.push(("applications.cert", "needs applications.key".to_owned()))
            }
            (None, Some(_)) => {
                found.push(("applications.key", "needs applications.cert".to_owned()))
            }
            _ => {}
        }
        if self.alter_table != AlterTable::Plain && !(self.cert.is_some() && self.keep_sessions) {
            let why = "needs `applications.cert` and `applications.key`, and `applications.keep_sessions` not set to \
                       false: the port reads the statements";
            found.push(("applications.alter_table", why.to_owned()));
        }
        found
    }

    /// The same with absolute paths, and without what is wrong.
    pub(super) fn checked(self, folder: &Path) -> Applications {
        let networks = self.balancers.iter().map(|text| text.parse());
        Applications {
            cert: self.cert.map(|path| folder.join(path)),
            key: self.key.map(|path| folder.join(path)),
            keep_sessions: self.keep_sessions,
            alter_table: self.alter_table,
            balancers: networks.filter_map(Result::ok).collect(),
        }
    }
}
