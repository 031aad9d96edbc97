//! Starts one of the package's systemd services, and explains a start that fails.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, anyhow, ensure};

/// `quorate.service` appends the variable `FOUND` from this file to the node's arguments.
const FLAG_DIR: &str = "/run/quorate-bootstrap";
const FLAG: &str = "FOUND=--bootstrap-if-empty\n";
const LOG_LINES: &str = "12";

pub(super) struct Service {
    unit: &'static str,
    /// Whether it was running before the command.
    was_active: bool,
}

/// Identifies one start of a service.
pub(super) struct InvocationId(String);

fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("failed to run {program}"))?;
    ensure!(
        output.status.success(),
        "`{program} {}` failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

impl Service {
    pub(super) fn find(unit: &'static str) -> anyhow::Result<Self> {
        let mut service = Self {
            unit,
            was_active: false,
        };
        let state = service.property("LoadState").context(
            "this command needs systemd; without it, run `quorate node` or `quorate proxy` with --config",
        )?;
        ensure!(
            state == "loaded",
            "the service {unit} is {state}; install the package first"
        );
        service.was_active = service.property("ActiveState")? == "active";
        Ok(service)
    }

    fn property(&self, name: &str) -> anyhow::Result<String> {
        run(
            "systemctl",
            &["show", "--value", "--property", name, self.unit],
        )
    }

    /// Lets systemd create those of `dirs` that are in `/run`, which is empty after a reboot.
    pub(super) fn create_at_boot(&self, dirs: &[&Path]) -> anyhow::Result<()> {
        let in_run = |dir: &&Path| {
            let name = dir.strip_prefix("/run").or(dir.strip_prefix("/var/run"));
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
            let name = name
                .ok()?
                .to_str()
                .filter(|name| name.chars().all(is_plain))?;
            (!["", self.unit].contains(&name)).then(|| format!("RuntimeDirectory={name}\n"))
        };
        let lines: BTreeSet<_> = dirs.iter().filter_map(in_run).collect();
        if lines.is_empty() {
            return Ok(());
        }
        let dir = Path::new("/etc/systemd/system").join(format!("{}.service.d", self.unit));
        let text =
            "# Written by `quorate install`.\n[Service]\n".to_owned() + &String::from_iter(lines);
        fs::create_dir_all(&dir)
            .and_then(|()| fs::write(dir.join("quorate-sockets.conf"), text))
            .with_context(|| format!("failed to write to {}", dir.display()))?;
        run("systemctl", &["daemon-reload"]).map(drop)
    }

    pub(super) fn start(&self) -> anyhow::Result<InvocationId> {
        self.enable_and("start")
    }

    /// The flag holds only for this start, so that a later loss of the disks never creates a cluster by itself.
    pub(super) fn restart_to_bootstrap(&self) -> anyhow::Result<InvocationId> {
        let file = Path::new(FLAG_DIR).join("environment");
        fs::create_dir_all(FLAG_DIR)
            .and_then(|()| fs::write(&file, FLAG))
            .with_context(|| format!("failed to write {}", file.display()))?;
        let started = self.enable_and("restart");
        fs::remove_dir_all(FLAG_DIR).with_context(|| format!("failed to remove {FLAG_DIR}"))?;
        started
    }

    fn enable_and(&self, verb: &str) -> anyhow::Result<InvocationId> {
        run("systemctl", &["--quiet", "enable", self.unit])?;
        run("systemctl", &[verb, self.unit]).map_err(|_| self.give_up())?;
        self.property("InvocationID").map(InvocationId)
    }

    pub(super) fn ensure_still_running(&self, started: &InvocationId) -> anyhow::Result<()> {
        match self.property("ActiveState")? == "active"
            && self.property("InvocationID")? == started.0
        {
            true => Ok(()),
            false => Err(self.give_up()),
        }
    }

    /// Stops a service that this command has started. Its restarts would keep an old server from using its ports again.
    fn give_up(&self) -> anyhow::Error {
        let unit = self.unit;
        let state = match !self.was_active && run("systemctl", &["disable", "--now", unit]).is_ok()
        {
            true => "has failed, and is disabled again",
            false => "has failed",
        };
        let log = run(
            "journalctl",
            &["--output=cat", "--lines", LOG_LINES, "--unit", unit],
        );
        anyhow!(
            "the service {unit} {state}. Fix the cause, and run this command again. Its log ends with:\n{}",
            log.unwrap_or_else(|error| format!("{error:#}"))
        )
    }
}
