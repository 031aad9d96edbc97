//! `quorate init --add`: generates the files for new nodes, based on the cluster directory that
//! `quorate init` wrote.

mod node_file;
mod steps;

use std::path::Path;

use anyhow::{Context, ensure};
use quorate_node::config::Config;

use super::{Folder, InitArgs, write};
use crate::files::authority::{Authority, File};
use crate::files::hosts::{self, Machine};
use crate::files::known::{self, Known};
use crate::files::password::PASSWORD_FILE;
use crate::files::replace::{Replacement, replace};

pub(super) fn run(args: &InitArgs) -> anyhow::Result<()> {
    let known = Known::read(&args.out)?;
    let witness = args.add_witness.as_deref();
    let machines = hosts::joining(&args.add, witness, known.next_id, &known.hosts())?;
    add(&args.out, &known, &machines)?;
    print!("{}", steps::text(&args.out, &known, &machines));
    Ok(())
}

fn add(out: &Path, known: &Known, machines: &[Machine]) -> anyhow::Result<()> {
    let authority = Authority::open(out)?;
    let secrets = known.secrets()?;
    let ports = authority.applications(known.port_names(machines)?)?;
    let folders = folders(out, known, machines, &authority, &ports)?;
    let written = write(out, &[], &folders).and_then(|()| {
        for machine in machines {
            secrets.save(&out.join(machine.folder()).join("secrets.toml"))?;
        }
        // Replace the existing nodes' certificates last, so that they are unchanged if an earlier
        // step fails.
        replace(&new_certificates(known, &ports))
    });
    if written.is_err() {
        // These directories did not exist before, so removing them loses nothing.
        for (name, _) in &folders {
            let _ = std::fs::remove_dir_all(out.join(name));
        }
    }
    written
}

fn folders(
    out: &Path,
    known: &Known,
    machines: &[Machine],
    authority: &Authority,
    ports: &[File; 2],
) -> anyhow::Result<Vec<Folder>> {
    let ca = out.join("ca.pem");
    let ca = std::fs::read_to_string(&ca).with_context(|| format!("failed to read {}", ca.display()))?;
    let mut folders = Vec::new();
    for machine in machines {
        let folder = out.join(machine.folder());
        ensure!(!folder.exists(), "{} already exists", folder.display());
        let like = known.like(machine);
        let text = node_file::text(like, machine, &known.addresses(machines))?;
        let config = Config::parse(&text, &folder).map_err(|findings| {
            let findings: Vec<String> = findings.iter().map(ToString::to_string).collect();
            anyhow::anyhow!(
                "the config derived from {} is not valid for {}: {}",
                like.folder.join("node.toml").display(),
                machine.host,
                findings.join("; ")
            )
        })?;
        let mut files = vec![
            ("node.toml".to_owned(), text, 0o644),
            ("ca.pem".to_owned(), ca.clone(), 0o644),
        ];
        if let Ok(password) = std::fs::read_to_string(like.folder.join(PASSWORD_FILE)) {
            files.push((PASSWORD_FILE.to_owned(), password, 0o600));
        }
        files.extend(authority.node(machine.id, &machine.host.to_string())?);
        if let Some(names) = known::port_files(&config) {
            files.extend(renamed(&names, ports));
        }
        folders.push((machine.folder(), files));
    }
    Ok(folders)
}

/// Returns the file replacements that give the existing nodes the new application certificate.
fn new_certificates(known: &Known, ports: &[File; 2]) -> Vec<Replacement> {
    let each = known.with_port_files();
    let files = each.flat_map(|(node, names)| {
        let files = renamed(&names, ports);
        files.map(|(name, text, mode)| (node.folder.join(name), text, mode))
    });
    files.collect()
}

/// Returns the certificate and the key under the file names that a node's config uses.
fn renamed(names: &known::PortFiles, [certificate, key]: &[File; 2]) -> [File; 2] {
    [
        (
            names.certificate.clone(),
            certificate.1.clone(),
            certificate.2,
        ),
        (names.key.clone(), key.1.clone(), key.2),
    ]
}

#[cfg(test)]
mod tests;
