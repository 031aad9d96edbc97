//! `quorate passwords`: rotates the passwords of Quorate's internal MySQL accounts without
//! downtime.
//!
//! The rotation uses MySQL's dual passwords and has three steps: generate new passwords, install
//! them on each node while the old ones stay valid, and discard the old ones after a rolling
//! restart.

mod feed_check;
mod instructions;
mod report;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::files::init_dir::{ClusterConfigDirectory, NodeConfigDirectory};
use quorate_client::files::password::read_password_file;
use quorate_client::files::replace::replace_files_with;
use quorate_client::output::json::OutputArgs;
use quorate_config::{Config, Secrets};
use quorate_mysqld::{AdminSession, AdminSessionError, CONTROL_USER, InternalAccountPasswords};
use quorate_net::Endpoint;
use quorate_types::Secret;
use report::{DropOldPasswordsReport, InstallPasswordsReport, NewSecretsReport};

use crate::machine::local_mysqld::{
    STATEMENT_TIMEOUT, connect_as_root, connect_local, ensure_primary,
};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum PasswordsCommand {
    New(NewPasswordsArgs),
    Use(InstallPasswordsArgs),
    DropOld(DropOldPasswordsArgs),
}

/// Generate new passwords, and print the steps to install them on the nodes.
///
/// Nothing changes on the nodes yet. The old secrets files are kept next to the new ones.
#[derive(Debug, clap::Args)]
pub(crate) struct NewPasswordsArgs {
    /// The directory that `quorate init` or `quorate certs` generated for the cluster.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    out: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// Install new passwords on this node. They take effect at its next start.
///
/// Run this as root, on the primary's machine first. There it adds the new passwords to MySQL,
/// which continues to accept the old ones. The old secrets file is kept next to the new one.
#[derive(Debug, clap::Args)]
pub(crate) struct InstallPasswordsArgs {
    /// Path to the new secrets.toml.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    node: LocalNodeArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Discard the old passwords, once all nodes are running with the new ones.
///
/// Run this on the primary's machine. It checks every node first, and refuses if one still uses the
/// old passwords.
#[derive(Debug, clap::Args)]
pub(crate) struct DropOldPasswordsArgs {
    #[command(flatten)]
    node: LocalNodeArgs,
    /// Feed address of another node, used to check which passwords that node has [default: the same
    /// port as this node's feed]. May be repeated.
    #[arg(long, value_name = "ID=HOST:PORT", value_parser = feed_check::parse_feed_arg)]
    feed: Vec<(u64, Endpoint)>,
    /// Proceed even if a node is unreachable. That node must have the new passwords before it
    /// starts again.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct LocalNodeArgs {
    /// Path to the node's config file.
    #[arg(long, value_name = "FILE", default_value = crate::machine::NODE_CONFIG)]
    config: PathBuf,
    /// Read the password of MySQL's root@localhost from the first line of this file, which must not
    /// be readable by other users [default: no password, as in a new cluster].
    #[arg(long, value_name = "FILE")]
    root_password_file: Option<PathBuf>,
}

pub(crate) async fn run(command: &PasswordsCommand) -> anyhow::Result<()> {
    match command {
        PasswordsCommand::New(args) => {
            let report = write_new_secrets(&args.out)?;
            args.output
                .print(&report, |report| report.instructions.clone())
        }
        PasswordsCommand::Use(args) => {
            let report = install_secrets(args).await?;
            args.output.print(&report, InstallPasswordsReport::format)
        }
        PasswordsCommand::DropOld(args) => {
            let report = drop_old(args).await?;
            args.output.print(&report, DropOldPasswordsReport::format)
        }
    }
}

fn write_new_secrets(out: &Path) -> anyhow::Result<NewSecretsReport> {
    // `quorate certs` writes a single secrets file for all nodes.
    let shared_file = out.join("secrets.toml");
    let cluster = match ClusterConfigDirectory::read(out) {
        Err(_) if shared_file.exists() => None,
        cluster => Some(cluster?),
    };
    let files = match &cluster {
        Some(cluster) => cluster
            .nodes
            .values()
            .map(NodeConfigDirectory::secrets_file)
            .collect(),
        None => vec![shared_file],
    };
    let secrets = generate_secrets()?;
    replace_files_with(&files, |new| Ok(secrets.save(new)?))?;
    let relative = |file: &PathBuf| file.strip_prefix(out).unwrap_or(file).to_owned();
    Ok(NewSecretsReport {
        dir: out.to_owned(),
        files: files.iter().map(relative).collect(),
        instructions: instructions::render(out, cluster.as_ref()),
    })
}

/// Generates random passwords with a fixed prefix that satisfies MySQL's password policies. The
/// random part is still too long to guess.
fn generate_secrets() -> anyhow::Result<Secrets> {
    let random = Secrets::generate()?;
    let strong = |secret: &Secret| Secret::new(format!("Qr1-{}", &secret.expose()[..28]));
    Ok(Secrets {
        control: strong(&random.control),
        capture: strong(&random.capture),
        feed: strong(&random.feed),
        clone: strong(&random.clone),
    })
}

async fn install_secrets(args: &InstallPasswordsArgs) -> anyhow::Result<InstallPasswordsReport> {
    let config = Config::load(&args.node.config)?;
    let new = Secrets::load(&args.file)?;
    let old = Secrets::load(&config.secrets)?;
    let mut report = InstallPasswordsReport {
        secrets_file: config.secrets.clone(),
        file_changed: new != old,
        mysql_changed: false,
    };
    if !report.file_changed {
        return Ok(report);
    }
    if !config.witness {
        let accounts = InternalAccountPasswords::from(&new);
        match log_in_as_control(&config, &new).await {
            Ok(mut session) => ensure!(
                session.has_current_passwords(&accounts).await?,
                "{} is outdated: MySQL has been given newer passwords since",
                args.file.display()
            ),
            Err(AdminSessionError::Login { .. }) => {
                add_new_passwords(&config, &old, &accounts, args.node.root_password()?).await?;
                report.mysql_changed = true;
            }
            Err(error) => {
                return Err(error).context(
                    "failed to connect to mysqld (is this node \
                 running?)",
                );
            }
        }
    }
    replace_files_with(std::slice::from_ref(&config.secrets), |file| {
        Ok(new.save(file)?)
    })?;
    Ok(report)
}

/// Adds the new passwords to the accounts and retains the old ones as secondary passwords. Must run
/// on the primary.
async fn add_new_passwords(
    config: &Config,
    old: &Secrets,
    new: &InternalAccountPasswords,
    root_password: Secret,
) -> anyhow::Result<()> {
    let session = log_in_as_control(config, old).await;
    let mut session = session.with_context(|| {
        format!(
            "failed to log in with the password from {}",
            config.secrets.display()
        )
    })?;
    let is_primary = ensure_primary(config, &mut session).await;
    is_primary.context("MySQL does not have the new passwords yet")?;
    ensure!(
        !session.has_secondary_passwords().await?,
        "a previous password rotation is unfinished; once all nodes have been restarted with its \
         passwords, complete it with `quorate passwords drop-old`"
    );
    let mut root = connect_as_root(config, root_password, ROOT_DENIED_HINT).await?;
    let added = tokio::time::timeout(STATEMENT_TIMEOUT, root.add_passwords(new)).await;
    added.context(
        "timed out waiting for a majority to commit the new passwords (run the command again)",
    )??;
    Ok(())
}

async fn drop_old(args: &DropOldPasswordsArgs) -> anyhow::Result<DropOldPasswordsReport> {
    let config = Config::load(&args.node.config)?;
    let secrets = Secrets::load(&config.secrets)?;
    ensure!(
        !config.witness,
        "this node is a witness and has no MySQL server; run the command on the primary's machine"
    );
    let session = log_in_as_control(&config, &secrets).await;
    let mut session =
        session.context("failed to log in to this node's mysqld (is the node running?)")?;
    ensure_primary(&config, &mut session).await?;
    if !session.has_secondary_passwords().await? {
        return Ok(DropOldPasswordsReport::default());
    }
    ensure!(
        session
            .has_current_passwords(&InternalAccountPasswords::from(&secrets))
            .await?,
        "{} still contains the old passwords; run `quorate passwords use` on all nodes first",
        config.secrets.display()
    );
    let unchecked_nodes =
        feed_check::check_all_nodes(&config, &secrets, &args.feed, args.yes).await?;
    let mut root = connect_as_root(&config, args.node.root_password()?, ROOT_DENIED_HINT).await?;
    let dropped = tokio::time::timeout(STATEMENT_TIMEOUT, root.drop_old_passwords()).await;
    dropped.context(
        "timed out waiting for a majority to commit the change (run the command again)",
    )??;
    Ok(DropOldPasswordsReport {
        dropped: true,
        unchecked_nodes,
    })
}

const ROOT_DENIED_HINT: &str = "MySQL rejected the password for root@localhost (pass the correct one with --root-password-file)";

impl LocalNodeArgs {
    fn root_password(&self) -> anyhow::Result<Secret> {
        let file = self.root_password_file.as_deref();
        file.map_or_else(|| Ok(Secret::default()), read_password_file)
    }
}

/// Logs in to the local mysqld with the node's own control account.
async fn log_in_as_control(
    config: &Config,
    secrets: &Secrets,
) -> Result<AdminSession, AdminSessionError> {
    connect_local(config, CONTROL_USER, secrets.control.clone()).await
}

#[cfg(test)]
mod tests;
