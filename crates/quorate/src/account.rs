//! `quorate account`: creates a MySQL account and a database for an application.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use quorate_client::files::password::read_password_file as password_in;
use quorate_client::output::json::OutputArgs;
use quorate_config::Config;
use quorate_mysqld::NewAccount;
use quorate_types::Secret;
use serde::Serialize;

use crate::machine::local_mysqld::{STATEMENT_TIMEOUT, connect_as_root, ensure_primary};
use crate::machine::password_prompt::read_password;

const ER_CANNOT_USER: u16 = 1396;

/// Create a MySQL account for an application or an administrator.
///
/// Run this on the primary's machine, as the user that runs the node. The password is prompted for,
/// or read from standard input. This command works only while MySQL's `root` account has no
/// password, as in a new cluster.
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

pub(crate) async fn run(args: &AccountArgs) -> anyhow::Result<()> {
    ensure!(
        !args.database.eq_ignore_ascii_case("mysql"),
        "write access to the `mysql` database would let the account grant itself any privilege; \
         choose another database"
    );
    let config = Config::load(&args.config)?;
    ensure!(
        !config.witness,
        "this node is a witness and has no MySQL server; run the command on another node"
    );
    let denied_hint = "the MySQL root account has a password; on the primary's machine, run \
         `quorate sql --local -- -p` and execute CREATE USER instead";
    let mut root = connect_as_root(&config, Secret::default(), denied_hint).await?;
    ensure_primary(&config, &mut root).await?;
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
                root.create_administrator(&account.name, &account.password)
                    .await
            }
            false => root.create_account(&account).await,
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
        // A validated listen address always has a port.
        read_write_port: config.listen.read_write.port().unwrap_or_default(),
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
