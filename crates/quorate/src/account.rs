//! `quorate account`: creates a MySQL account and a database for an application.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use quorate_client::cluster::address::{NodeAddressArgs, parse_node_address};
use quorate_client::files::password::read_password_file as password_in;
use quorate_client::output::json::OutputArgs;
use quorate_config::Config;
use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{AdminSession, NewAccount};
use quorate_net::{Endpoint, TokioNet};
use quorate_types::Secret;
use serde::Serialize;

use crate::machine::client_options::{port_tls, read_write_address};
use crate::machine::local_mysqld::{STATEMENT_TIMEOUT, connect_as_root, ensure_primary};
use crate::machine::password_prompt::read_password;

const ER_CANNOT_USER: u16 = 1396;

/// Create a MySQL account for an application or an administrator.
///
/// With --user, it logs in through the read-write port, from any machine. Otherwise run it on the primary's machine, where it
/// logs in as MySQL's `root` without a password, as in a new cluster. Passwords are prompted for, or read from standard input:
/// first that of --user, and then the new one.
#[derive(Debug, clap::Args)]
pub(crate) struct AccountArgs {
    /// Path to the node's config file.
    #[arg(long, value_name = "FILE", default_value = crate::machine::NODE_CONFIG)]
    pub(crate) config: PathBuf,
    /// Account name, without a host part. The account can log in through the ports of any node.
    #[arg(
        long,
        required = false,
        required_unless_present = "dba",
        default_value_if("dba", "true", "dba")
    )]
    pub(crate) name: String,
    /// Database on which the account gets all privileges. It is created if it does not exist.
    #[arg(
        long,
        value_name = "NAME",
        required = false,
        required_unless_present = "dba",
        default_value_if("dba", "true", "*")
    )]
    pub(crate) database: String,
    /// Create an administrator, named dba by default, who manages all databases and accounts.
    #[arg(long, conflicts_with = "database")]
    dba: bool,
    /// Read the password from the first line of this file, which must not be readable by other
    /// users [default: prompt for the password]
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Log in as this administrator, such as the account from --dba. `root` works only on the primary's machine.
    #[arg(long, value_name = "NAME", requires = "addr")]
    user: Option<String>,
    /// Read the password of --user from this file [default: prompt for the password].
    #[arg(long, value_name = "FILE", requires = "user")]
    user_password_file: Option<PathBuf>,
    /// With --user, the gRPC address of any node [default: as for `quorate status`].
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_node_address, requires = "user")]
    addr: Option<Endpoint>,
    /// With --user, the directory with the cluster's ca.pem.
    #[arg(long, value_name = "DIR", requires = "user")]
    certs: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of `quorate account`. It never includes the password, because output ends up in logs.
#[derive(Serialize)]
struct CreatedAccountReport {
    name: String,
    database: String,
    read_write_port: u16,
}

impl CreatedAccountReport {
    fn format(&self) -> String {
        let scope = match self.database.as_str() {
            "*" => "all databases".to_owned(),
            name => format!("database {name}"),
        };
        format!(
            "Account {} can now use {scope} through the read-write port of any node ({} on this \
             node).\n",
            self.name, self.read_write_port
        )
    }
}

/// Returns an administrator's session on the primary, and the number of the read-write port.
async fn log_in(args: &AccountArgs) -> anyhow::Result<(AdminSession, Option<u16>)> {
    let password = match (&args.user, &args.user_password_file) {
        (None, _) => Secret::default(),
        (Some(_), Some(file)) => password_in(file)?,
        (Some(user), None) => {
            eprintln!("Logging in as {user}.");
            read_password(false)?
        }
    };
    let remote_user = args.user.clone().filter(|user| user != "root");
    if let Some((user, addr)) = remote_user.zip(args.addr.clone()) {
        let certs = args.certs.clone();
        let node = NodeAddressArgs { addr, certs };
        let address = read_write_address(&node).await;
        let login = ConnectOptions {
            user,
            password,
            tls: Some(port_tls(&node, &address)?),
            ..ConnectOptions::default()
        };
        let session = AdminSession::open(&TokioNet, &address, &login);
        let session = tokio::time::timeout(STATEMENT_TIMEOUT, session).await;
        let session = session.with_context(|| format!("{address} did not respond"))??;
        return Ok((session, address.port()));
    }
    let config = Config::load(&args.config)
        .context("on a machine without a node, pass an administrator's login as --user")?;
    ensure!(
        !config.witness,
        "this node is a witness and has no MySQL server; run the command on another node"
    );
    let denied_hint = "MySQL refuses root; to enter its password, pass --user root";
    let mut root = connect_as_root(&config, password, denied_hint).await?;
    ensure_primary(&config, &mut root).await?;
    Ok((root, config.listen.read_write.port()))
}

pub(crate) async fn run(args: &AccountArgs) -> anyhow::Result<()> {
    ensure!(
        !args.database.eq_ignore_ascii_case("mysql"),
        "write access to the `mysql` database would let the account grant itself any privilege; \
         choose another database"
    );
    let (mut admin, read_write_port) = Box::pin(log_in(args)).await?;
    let account = NewAccount {
        name: args.name.clone(),
        password: match &args.password_file {
            Some(file) => password_in(file)?,
            None => read_password(true)?,
        },
        database: args.database.clone(),
    };
    let create = async {
        match args.dba {
            true => {
                admin
                    .create_administrator(&account.name, &account.password)
                    .await
            }
            false => admin.create_account(&account).await,
        }
    };
    tokio::time::timeout(STATEMENT_TIMEOUT, create)
        .await
        .with_context(|| {
            let limit = STATEMENT_TIMEOUT.as_secs();
            format!(
                "timed out after {limit} s waiting for a majority to commit the account; it \
                 may still be created later"
            )
        })?
        .map_err(|error| match error.has_code(&[ER_CANNOT_USER]) {
            true => anyhow::anyhow!(
                "account {} already exists; choose another --name, or change it with ALTER USER",
                account.name
            ),
            false => error.into(),
        })?;
    // MySQL allows `@` in a user name, but it is more often an attempt to restrict the host.
    if account.name.contains('@') {
        eprintln!(
            "warning: all of `{}` is the user name, and the account can log in from any host; to \
             restrict the host, drop the account and use CREATE USER",
            account.name
        );
    }
    let report = CreatedAccountReport {
        name: account.name,
        database: account.database,
        read_write_port: read_write_port.unwrap_or_default(),
    };
    args.output.print(&report, CreatedAccountReport::format)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn report_as_text_and_json() {
        let report = CreatedAccountReport {
            name: "app".to_owned(),
            database: "shop".to_owned(),
            read_write_port: 7010,
        };
        assert!(
            report
                .format()
                .ends_with("of any node (7010 on this node).\n")
        );
        let expected = json!({"name": "app", "database": "shop", "read_write_port": 7010});
        assert_eq!(json!(report), expected);
    }
}
