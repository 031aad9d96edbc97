//! `quorate account`: the first way in for an application.

use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use quorate_mysqld::NewAccount;
use quorate_node::config::Config;
use quorate_types::Secret;

use crate::cluster::root::{DONE_MAX, must_be_primary, root};
use crate::files::password::{first_line, password as password_in};

/// Make an account for an application, with a database of its own.
///
/// Run it on the machine of the primary, as the user of its node. The password is asked for, or read
/// from standard input. For a cluster whose `root` has no password yet, as a new one's.
#[derive(Debug, clap::Args)]
pub(crate) struct AccountArgs {
    /// The node's configuration.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// The account's name, without a host: it may log in through the ports of all nodes.
    #[arg(long)]
    pub(crate) name: String,
    /// The database in which it may do anything; made if it is missing.
    #[arg(long, value_name = "NAME")]
    pub(crate) database: String,
    /// A file with the password in its first line, which nobody else may read [default: it is asked for]
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
}

pub(crate) async fn run(args: &AccountArgs) -> anyhow::Result<()> {
    ensure!(
        !args.database.eq_ignore_ascii_case("mysql"),
        "whoever may write the database `mysql` can give themselves every privilege: name another one"
    );
    let config = Config::load(&args.config)?;
    ensure!(
        !config.witness,
        "a witness has no server: ask on another node"
    );
    let refused = "root has a password here: as an administrator of yours, say CREATE USER on the \
                   read-write port";
    let mut root = root(&config, Secret::default(), refused).await?;
    must_be_primary(&config, &mut root).await?;
    let account = NewAccount {
        name: args.name.clone(),
        password: match &args.password_file {
            Some(file) => password_in(file)?,
            None => password()?,
        },
        database: args.database.clone(),
    };
    tokio::time::timeout(DONE_MAX, root.create_account(&account))
        .await
        .with_context(|| {
            let limit = DONE_MAX.as_secs();
            format!("no majority took it within {limit} s: it may be made all the same later")
        })??;
    let port = config.listen.read_write.port();
    println!(
        "{} may use the database {}, through the read-write port of any node, here {}.",
        args.name,
        args.database,
        port.map_or_else(
            || config.listen.read_write.to_string(),
            |port| port.to_string()
        )
    );
    Ok(())
}

/// From the terminal, unseen, or the first line of what is piped in: never from the command line, which
/// every user of the machine can read.
fn password() -> anyhow::Result<Secret> {
    const FROM: &str = "standard input";
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return first_line(stdin.lock(), FROM);
    }
    let _unseen = Unseen::begin()?;
    let ask = |what: &str| {
        eprint!("{what}: ");
        std::io::stderr().flush()?;
        let line = first_line(stdin.lock(), FROM);
        eprintln!();
        let line = line?;
        // Ctrl-C is a letter while nothing is shown.
        ensure!(!line.expose().contains('\u{3}'), "interrupted");
        Ok(line)
    };
    let first = ask("Password")?;
    ensure!(ask("The same again")? == first, "the two are not the same");
    Ok(first)
}

/// A terminal that shows nothing of what is typed, until this is dropped.
struct Unseen {
    before: String,
}

impl Unseen {
    fn begin() -> anyhow::Result<Self> {
        let before = stty(&["-g"])?;
        let unseen = Self { before };
        // No signal may end this process before the terminal is as it was.
        stty(&["-echo", "-isig"])?;
        Ok(unseen)
    }
}

impl Drop for Unseen {
    fn drop(&mut self) {
        if let Err(error) = stty(&[self.before.trim()]) {
            eprintln!("quorate: the terminal may show nothing: run `stty sane` ({error:#})");
        }
    }
}

fn stty(arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new("stty");
    let output = command.args(arguments).stdin(Stdio::inherit()).output();
    let output = output.context("run stty, to read a password: or pipe it in")?;
    ensure!(output.status.success(), "stty failed: pipe the password in");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
