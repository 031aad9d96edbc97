//! `quorate passwords`: rotates the passwords of Quorate's internal MySQL accounts without
//! downtime.
//!
//! The rotation uses MySQL's dual passwords and has three steps: generate new passwords, install
//! them on each node while the old ones stay valid, and discard the old ones after a rolling
//! restart.

mod feeds;
mod steps;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_mysqld::{Accounts, CONTROL_USER, ControlError, Session};
use quorate_net::Endpoint;
use quorate_node::config::{Config, Secrets};
use quorate_types::Secret;

use crate::cluster::root::{DONE_MAX, log_in, must_be_primary, root};
use crate::files::known::{Known, Node};
use crate::files::password::password;
use crate::files::replace::replace_by;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum PasswordsCommand {
    New(NewArgs),
    Use(UseArgs),
    DropOld(DropOldArgs),
}

/// Generate new passwords, and print the steps to install them on the nodes.
///
/// Nothing changes on the nodes yet. The old secrets files are kept next to the new ones.
#[derive(Debug, clap::Args)]
pub(crate) struct NewArgs {
    /// The directory that `quorate init` or `quorate certs` generated for the cluster.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    out: PathBuf,
}

/// Install new passwords on this node. They take effect at its next start.
///
/// Run this as root, on the primary's machine first. There it adds the new passwords to MySQL,
/// which continues to accept the old ones. The old secrets file is kept next to the new one.
#[derive(Debug, clap::Args)]
pub(crate) struct UseArgs {
    /// Path to the new secrets.toml.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

/// Discard the old passwords, once all nodes are running with the new ones.
///
/// Run this on the primary's machine. It checks every node first, and refuses if one still uses the
/// old passwords.
#[derive(Debug, clap::Args)]
pub(crate) struct DropOldArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Feed address of another node, used to check which passwords that node has [default: the same
    /// port as this node's feed]. May be repeated.
    #[arg(long, value_name = "ID=HOST:PORT", value_parser = feeds::named)]
    feed: Vec<(u64, Endpoint)>,
    /// Proceed even if a node is unreachable. That node must have the new passwords before it
    /// starts again.
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
struct NodeArgs {
    /// Path to the node's config file.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Read the password of MySQL's root@localhost from the first line of this file, which must not
    /// be readable by other users [default: no password, as in a new cluster].
    #[arg(long, value_name = "FILE")]
    root_password_file: Option<PathBuf>,
}

pub(crate) async fn run(command: &PasswordsCommand) -> anyhow::Result<()> {
    match command {
        PasswordsCommand::New(args) => new(&args.out),
        PasswordsCommand::Use(args) => take(args).await,
        PasswordsCommand::DropOld(args) => drop_old(args).await,
    }
}

fn new(out: &Path) -> anyhow::Result<()> {
    // `quorate certs` writes a single secrets file for all nodes.
    let single = out.join("secrets.toml");
    let known = match Known::read(out) {
        Err(_) if single.exists() => None,
        known => Some(known?),
    };
    let files = match &known {
        Some(known) => known.nodes.values().map(Node::secrets_file).collect(),
        None => vec![single],
    };
    let secrets = draw()?;
    replace_by(&files, |new| Ok(secrets.save(new)?))?;
    print!("{}", steps::text(out, known.as_ref()));
    Ok(())
}

/// Generates random passwords with a fixed prefix that satisfies MySQL's password policies. The
/// random part is still too long to guess.
fn draw() -> anyhow::Result<Secrets> {
    let random = Secrets::generate()?;
    let strong = |secret: &Secret| Secret::new(format!("Qr1-{}", &secret.expose()[..28]));
    Ok(Secrets {
        control: strong(&random.control),
        capture: strong(&random.capture),
        feed: strong(&random.feed),
        clone: strong(&random.clone),
    })
}

async fn take(args: &UseArgs) -> anyhow::Result<()> {
    let config = Config::load(&args.node.config)?;
    let new = Secrets::load(&args.file)?;
    let old = Secrets::load(&config.secrets)?;
    let place = config.secrets.display();
    if new == old {
        println!("{place} already contains these passwords.");
        return Ok(());
    }
    if !config.witness {
        let accounts = Accounts::from(&new);
        match control(&config, &new).await {
            Ok(mut session) => ensure!(
                session.has_newest_passwords(&accounts).await?,
                "{} is outdated: MySQL has been given newer passwords since",
                args.file.display()
            ),
            Err(ControlError::Login { .. }) => {
                accept(&config, &old, &accounts, args.node.root_password()?).await?;
                println!("MySQL now accepts both the old and the new passwords.");
            }
            Err(error) => return Err(error).context("failed to connect to mysqld (is this node \
                 running?)"),
        }
    }
    replace_by(std::slice::from_ref(&config.secrets), |file| {
        Ok(new.save(file)?)
    })?;
    println!("Wrote the new passwords to {place}. The node will use them from its next start.");
    Ok(())
}

/// Adds the new passwords to the accounts and retains the old ones as secondary passwords. Must run
/// on the primary.
async fn accept(
    config: &Config,
    old: &Secrets,
    new: &Accounts,
    root_password: Secret,
) -> anyhow::Result<()> {
    let own = control(config, old).await;
    let mut own = own.with_context(|| format!("failed to log in with the password from {}", config.secrets.display()))?;
    let is_primary = must_be_primary(config, &mut own).await;
    is_primary.context("MySQL does not have the new passwords yet")?;
    ensure!(
        !own.keeps_old_passwords().await?,
        "a previous password rotation is unfinished; once all nodes have been restarted with its \
         passwords, complete it with `quorate passwords drop-old`"
    );
    let mut root = root(config, root_password, ROOT_REFUSED).await?;
    let added = tokio::time::timeout(DONE_MAX, root.add_passwords(new)).await;
    added.context("timed out waiting for a majority to commit the new passwords (run the command again)")??;
    Ok(())
}

async fn drop_old(args: &DropOldArgs) -> anyhow::Result<()> {
    let config = Config::load(&args.node.config)?;
    let secrets = Secrets::load(&config.secrets)?;
    ensure!(
        !config.witness,
        "this node is a witness and has no MySQL server; run the command on the primary's machine"
    );
    let own = control(&config, &secrets).await;
    let mut own = own.context("failed to log in to this node's mysqld (is the node running?)")?;
    must_be_primary(&config, &mut own).await?;
    if !own.keeps_old_passwords().await? {
        println!("There are no old passwords.");
        return Ok(());
    }
    ensure!(
        own.has_newest_passwords(&Accounts::from(&secrets)).await?,
        "{} still contains the old passwords; run `quorate passwords use` on all nodes first",
        config.secrets.display()
    );
    feeds::all_have(&config, &secrets, &args.feed, args.yes).await?;
    let mut root = root(&config, args.node.root_password()?, ROOT_REFUSED).await?;
    let dropped = tokio::time::timeout(DONE_MAX, root.drop_old_passwords()).await;
    dropped.context("timed out waiting for a majority to commit the change (run the command again)")??;
    println!("MySQL now accepts only the new passwords.");
    Ok(())
}

const ROOT_REFUSED: &str =
    "MySQL rejected the password for root@localhost (pass the correct one with --root-password-file)";

impl NodeArgs {
    fn root_password(&self) -> anyhow::Result<Secret> {
        let file = self.root_password_file.as_deref();
        file.map_or_else(|| Ok(Secret::default()), password)
    }
}

/// Logs in to the local mysqld with the node's own control account.
async fn control(config: &Config, secrets: &Secrets) -> Result<Session, ControlError> {
    log_in(config, CONTROL_USER, secrets.control.clone()).await
}

#[cfg(test)]
mod tests;
