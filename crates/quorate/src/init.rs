//! `quorate init`: generates the config files, certificates and passwords for a new cluster, or for
//! nodes that join it later.
//!
//! Everything is written to one *cluster directory*, with a subdirectory for each machine. The
//! command contacts no other machine; it prints the shell commands that install the files.

mod add;
mod commands;
mod node_file;
mod others;

use std::io::{ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_node::config::Secrets;

use crate::files::access::make_folder;
use crate::files::authority::{self, Authority, File};
use crate::files::hosts::{self, Machine};
use crate::files::password::PASSWORD_FILE;

/// Generate the config files, certificates and passwords for a new cluster, and print the setup
/// steps.
///
/// Each node gets a directory with its config file, certificates and passwords. The backup host
/// gets a directory too. The top-level directory holds client certificates for administrators and
/// for monitoring, and the key of the certificate authority (CA), which signs further certificates.
///
/// With --add, generates the files for machines that join an existing cluster. All nodes then get a
/// new certificate for their application ports that includes the new machines. The old certificate
/// is kept next to it.
#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Comma-separated host names or IP addresses at which the nodes reach each other. The first
    /// one is node 1. If omitted, they are prompted for on a terminal.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Comma-separated hosts to add to the existing cluster whose files are in the --out directory.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', conflicts_with_all = ["hosts", "witness", "prometheus"])]
    add: Vec<String>,
    /// Host to add to the existing cluster as a witness, which votes but runs no MySQL server.
    #[arg(long, value_name = "HOST", conflicts_with_all = ["hosts", "witness", "prometheus"])]
    add_witness: Option<String>,
    /// Additional host for a witness, which votes but runs no MySQL server. It can be a small
    /// machine, and lets a cluster with two servers keep a majority.
    #[arg(long, value_name = "HOST")]
    witness: Option<String>,
    /// Allow a Prometheus server on another machine to scrape the nodes, and write its
    /// configuration and alert rules to the `prometheus` directory. The dashboard and metrics are
    /// then served on the network over HTTPS with client certificates, instead of over HTTP on
    /// loopback.
    #[arg(long)]
    prometheus: bool,
    /// Output directory, which must be new or empty. With --add, the directory that was generated
    /// for the cluster.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    out: PathBuf,
}

pub(crate) fn run(args: &InitArgs) -> anyhow::Result<()> {
    if !args.add.is_empty() || args.add_witness.is_some() {
        return add::run(args);
    }
    is_free(&args.out)?;
    let (hosts, witness) = match std::io::stdin().is_terminal() {
        true => ask_for_missing(args, ask)?,
        false => (args.hosts.clone(), args.witness.clone()),
    };
    let machines = hosts::machines(&hosts, witness.as_deref())?;
    make(&args.out, &machines, args.prometheus)?;
    print!("{}", commands::text(&args.out, &machines, args.prometheus));
    Ok(())
}

fn ask_for_missing(
    args: &InitArgs,
    ask: impl Fn(&str) -> anyhow::Result<String>,
) -> anyhow::Result<(Vec<String>, Option<String>)> {
    let (mut hosts, mut witness) = (args.hosts.clone(), args.witness.clone());
    if hosts.is_empty() {
        let answer = ask("Host names or IP addresses of the nodes, separated by commas")?;
        let words = answer.split([',', ' ']).filter(|word| !word.is_empty());
        hosts = words.map(str::to_owned).collect();
    }
    if hosts.len() == 2 && witness.is_none() {
        let answer = ask("Two nodes cannot survive a failure. Host for a witness (a small third \
             machine that only votes)")?;
        witness = Some(answer).filter(|answer| !answer.is_empty());
    }
    Ok((hosts, witness))
}

fn ask(what: &str) -> anyhow::Result<String> {
    eprint!("{what}: ");
    std::io::stderr().flush()?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(line.trim().to_owned())
}

/// Fails if `out` is not empty: files could be overwritten, or mixed up with the keys of another
/// cluster.
fn is_free(out: &Path) -> anyhow::Result<()> {
    match out.read_dir() {
        Ok(mut entries) => ensure!(
            entries.next().is_none(),
            "{} is not empty; choose a new directory with --out, or use --add to add a machine to \
             the existing cluster",
            out.display()
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => {
            let context = format!(
                "failed to read directory {} (choose a new directory with --out)",
                out.display()
            );
            return Err(error).context(context);
        }
    }
    Ok(())
}

/// The name of a subdirectory to generate, and its files.
type Folder = (String, Vec<File>);

fn make(out: &Path, machines: &[Machine], prometheus: bool) -> anyhow::Result<()> {
    // Generate all keys and certificates before writing anything.
    let (authority, mut shared) = Authority::draw()?;
    let guest = authority.guest("monitoring")?;
    let mut folders = nodes(&authority, &shared[0], machines, prometheus)?;
    let mut others = vec![("backup".to_owned(), others::backup(&authority, machines)?)];
    if prometheus {
        let mut files = others::prometheus(machines);
        files.extend(guest.clone());
        others.push(("prometheus".to_owned(), files));
    }
    for (_, files) in &mut others {
        files.push(shared[0].clone());
    }
    folders.append(&mut others);
    shared.extend(authority.administrator("admin")?);
    shared.extend(guest);
    let secrets = Secrets::generate()?;

    let is_new = !out.exists();
    let written = write(out, &shared, &folders).and_then(|()| {
        for machine in machines {
            secrets.save(&out.join(machine.folder()).join("secrets.toml"))?;
        }
        Ok(())
    });
    if written.is_err() {
        // Remove the partial output, which would only block the next attempt.
        for (name, ..) in &shared {
            let _ = std::fs::remove_file(out.join(name));
        }
        for (name, _) in &folders {
            let _ = std::fs::remove_dir_all(out.join(name));
        }
        if is_new {
            let _ = std::fs::remove_dir(out);
        }
    }
    written
}

fn nodes(
    authority: &Authority,
    ca: &File,
    machines: &[Machine],
    prometheus: bool,
) -> anyhow::Result<Vec<Folder>> {
    let hosts = machines.iter().map(|machine| machine.host.to_string());
    let ports = authority.applications(hosts.collect())?;
    // Reuse the secrets generator to get a strong password for the drill account.
    let drill = Secrets::generate()?.control.expose().to_owned() + "\n";
    let mut folders = Vec::new();
    for machine in machines {
        let config = node_file::text(machine, machines, prometheus);
        let mut files = vec![
            ("node.toml".to_owned(), config, 0o644),
            (PASSWORD_FILE.to_owned(), drill.clone(), 0o600),
            ca.clone(),
        ];
        files.extend(authority.node(machine.id, &machine.host.to_string())?);
        files.extend(ports.clone());
        folders.push((machine.folder(), files));
    }
    Ok(folders)
}

fn write(out: &Path, shared: &[File], folders: &[Folder]) -> anyhow::Result<()> {
    make_folder(out)?;
    authority::write(out, shared)?;
    for (name, files) in folders {
        let folder = out.join(name);
        make_folder(&folder)?;
        authority::write(&folder, files)?;
    }
    Ok(())
}

/// Generates a cluster directory, for tests of the code that reads one.
#[cfg(test)]
pub(crate) fn test_cluster(out: &Path, hosts: &[&str]) {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    make(out, &hosts::machines(&hosts, None).unwrap(), false).unwrap();
}

#[cfg(test)]
mod tests;
