//! Containers that stand in for machines: each runs systemd on a clean Debian, in its own namespaces.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use quorate_mysqld::{FileLock, Installation, default_cache, fetch_debian_tool};

use crate::machine::eventually;
use crate::tools::mysql;

const BOOT_MAX: Duration = Duration::from_secs(60);
/// Where the machines have the files of a MySQL, whose programs are on PATH.
const MYSQL: &str = "/opt/mysql";
/// What the package needs or recommends, and what an administrator does.
const PACKAGES: &str =
    "adduser,dbus,libgcc-s1,logrotate,nftables,openssh-server,polkitd,sudo,systemd-sysv";
/// Another name whenever the disk is made in another way.
const BASE: &str = "machine.2";

/// Runs a command and returns its standard output.
///
/// # Panics
/// If it fails.
pub fn checked_output(command: &mut Command) -> String {
    let output = command.output().expect("run a command");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    let status = output.status;
    assert!(status.success(), "{command:?}: {status}\n{said}{errors}");
    said
}

/// It ends with this, and so do its machines.
pub struct Network {
    folder: PathBuf,
    base: PathBuf,
    process: Child,
    /// Of its first process.
    id: String,
    machines: BTreeMap<String, Child>,
}

impl Network {
    /// The path of the mysqld binary in the containers. PATH has only a wrapper.
    pub const MYSQLD: &str = "/opt/mysql/usr/sbin/mysqld";

    /// Its machines can be `hosts`; `folder` has their disks, and is where commands run.
    pub async fn start(folder: &Path, program: &str, hosts: &[&str]) -> Self {
        let base = base().await;
        let lines = (1..)
            .zip(hosts)
            .map(|(number, host)| format!("10.21.0.{number} {host}\n"));
        let names = format!("127.0.0.1 localhost\n{}", lines.collect::<String>());
        std::fs::write(folder.join("hosts"), names).expect("write hosts");
        let mut process = script("network")
            .arg(folder.join("hosts"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("start the network");
        let mut id = String::new();
        let said = process.stdout.take().expect("it is piped");
        BufReader::new(said)
            .read_line(&mut id)
            .expect("the network says its process");
        assert!(!id.is_empty(), "the network did not start: it needs root");
        let network = Self {
            folder: folder.to_owned(),
            base,
            process,
            id: id.trim().to_owned(),
            machines: BTreeMap::new(),
        };
        let product = Command::new(program);
        network.program("quorate", &product);
        // In place of ssh, which would only need keys.
        let copy = "to=${!#}; cp -r \"${@:1:$#-1}\" \"/proc/$(cat \"${to%:}/id\")/cwd/root\"";
        network.program("scp", Command::new("bash").args(["-c", copy]).arg("scp"));
        network
    }

    /// Makes `name` what the command is, for [`Self::here`].
    pub fn program(&self, name: &str, command: &Command) {
        let folder = self.folder.join("bin");
        std::fs::create_dir_all(&folder).expect("make a folder");
        write_program(&folder.join(name), &running(command, &[]));
    }

    /// Runs commands on the administrator's machine, which is this one in the other network.
    pub fn here(&self, commands: &str) -> String {
        let path = std::env::var("PATH").unwrap_or_default();
        let bin = self.folder.join("bin");
        checked_output(
            self.inside()
                .args(["bash", "-ec", commands])
                .env("PATH", format!("{}:{path}", bin.display())),
        )
    }

    /// Runs commands on a machine, as root in its home.
    pub fn on(&self, host: &str, commands: &str) -> String {
        checked_output(&mut self.shell(host, &format!("cd\n{commands}")))
    }

    /// The same with a standard input; gives what both outputs have, in their order.
    pub fn typed(&self, host: &str, commands: &str, input: &str) -> Output {
        let mut child = self
            .shell(host, &format!("cd\nexec 2>&1\n{commands}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("run a command");
        let mut stdin = child.stdin.take().expect("it is piped");
        // It may end before it has read it.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        child.wait_with_output().expect("run a command")
    }

    fn shell(&self, host: &str, commands: &str) -> Command {
        let id = std::fs::read_to_string(self.folder.join(host).join("id"));
        let id = id.expect("the machine runs");
        let mut shell = self.inside();
        shell
            .args([
                "nsenter", "--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup",
            ])
            .args(["--target", id.trim()])
            .args([
                "env",
                "--ignore-environment",
                "HOME=/root",
                "LC_ALL=C.UTF-8",
            ])
            .args([
                "DEBIAN_FRONTEND=noninteractive",
                "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
            ])
            .args(["bash", "-ec", commands]);
        shell
    }

    pub fn copy(&self, file: &Path, host: &str) {
        self.here(&format!("scp -r '{}' {host}:", file.display()));
    }

    /// Switches a machine on, and waits until it is up.
    pub async fn boot(&mut self, host: &str) {
        let disk = self.folder.join(host);
        let number = self.machines.len() + 1;
        let address = format!("10.21.0.{number}");
        if !disk.exists() {
            let etc = disk.join("changes/etc");
            std::fs::create_dir_all(&etc).expect("make a folder");
            let names = std::fs::read_to_string(self.folder.join("hosts")).expect("read hosts");
            let own = names.replace(&format!("{address} {host}"), &format!("127.0.1.1 {host}"));
            assert_ne!(own, names, "machines are started in their order");
            std::fs::write(etc.join("hosts"), own).expect("write hosts");
            std::fs::write(etc.join("hostname"), host).expect("write hostname");
            // Else systemd would enable all units at this start.
            std::fs::write(etc.join("machine-id"), format!("{number:032x}\n"))
                .expect("write an id");
            std::fs::write(disk.join("address"), address).expect("write an address");
        }
        let address = std::fs::read_to_string(disk.join("address")).expect("it has an address");
        let log = File::options()
            .create(true)
            .append(true)
            .open(disk.join("console"));
        let log = log.expect("open the console's log");
        // Of the start before.
        let _ = std::fs::remove_file(disk.join("id"));
        let machine = self
            .inside()
            .arg(script("machine").get_program())
            .args([&self.base, &disk])
            .arg(address)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn();
        self.machines
            .insert(host.to_owned(), machine.expect("start a machine"));
        let up = eventually(BOOT_MAX, async || {
            let id = std::fs::read_to_string(disk.join("id")).unwrap_or_default();
            let state = match id.is_empty() {
                true => String::new(),
                false => self.on(host, "systemctl is-system-running || true"),
            };
            matches!(state.trim(), "running" | "degraded")
        });
        assert!(
            up.await,
            "{host} does not start: see {}/console",
            disk.display()
        );
    }

    /// In good order, as `reboot` does it.
    pub async fn reboot(&mut self, host: &str) {
        self.on(host, "systemctl reboot --no-block");
        let machine = self.machines.get_mut(host).expect("it runs");
        let off = eventually(BOOT_MAX * 2, async || {
            machine.try_wait().expect("wait for a machine").is_some()
        });
        assert!(off.await, "{host} does not shut down");
        self.boot(host).await;
    }

    pub fn stop(mut self) {
        drop(self.process.stdin.take());
        self.process.wait().expect("wait for the network");
        for machine in self.machines.values_mut() {
            machine.wait().expect("wait for a machine");
        }
    }

    fn inside(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--pid", "--net", "--target", &self.id]);
        command.arg(format!("--wd={}", self.folder.display()));
        command
    }
}

/// A script that runs a command; what it is called with stands in front of the options.
fn running(command: &Command, options: &[OsString]) -> String {
    let quoted = |words: Vec<&OsStr>| {
        let quote = |word: &OsStr| word.to_string_lossy().replace('\'', r"'\''");
        let words = words.into_iter().map(|word| format!("'{}' ", quote(word)));
        words.collect::<String>()
    };
    let first = std::iter::once(command.get_program()).chain(command.get_args());
    let (first, last) = (first.collect(), options.iter().map(|one| &**one).collect());
    format!("#!/bin/sh\nexec {}\"$@\" {}\n", quoted(first), quoted(last))
}

fn write_program(path: &Path, text: &str) {
    std::fs::write(path, text).expect("write a script");
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(path, mode).expect("make it a program");
}

fn script(name: &str) -> Command {
    Command::new(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("systemd")
            .join(name),
    )
}

/// The disk of a new machine: this one's release of Debian, and a MySQL. Made once, and kept in the cache folder.
async fn base() -> PathBuf {
    let cache = default_cache();
    let base = cache.join(BASE);
    mysql().await;
    let _lock = FileLock::acquire(&cache.join("machine.lock"))
        .await
        .expect("lock the cache folder");
    if base.exists() {
        return base;
    }
    let fetched = Installation::at(&cache.join("mysql")).await.expect(
        "a MySQL that Quorate fetched: on a machine with one of its own there is none to copy",
    );
    let progress = |line: &str| println!("{line}");
    let tool = fetch_debian_tool("mmdebstrap", &cache, &progress).await;
    let tool = tool
        .expect("fetch mmdebstrap")
        .root()
        .join("usr/bin/mmdebstrap");
    let partial = cache.join(format!("{BASE}.partial"));
    let _ = std::fs::remove_dir_all(&partial);
    println!("making a clean Debian in {}", base.display());
    // Prometheus is to be installed without a network, by somebody who wants it.
    let make = r#". /etc/os-release
        perl "$1" --variant=apt --include="$2" --skip=cleanup/apt \
          --customize-hook='chroot "$1" apt-get clean' \
          --customize-hook='chroot "$1" apt-get install --yes --download-only prometheus' "$VERSION_CODENAME" "$3"
        cp --archive "$4" "$3$5"
        rm -f "$3/etc/machine-id"
        # As MySQL's packages make it.
        mkdir "$3/var/lib/mysql-files""#;
    checked_output(
        Command::new("bash")
            .args(["-ec", make, "bash"])
            .arg(tool)
            .arg(PACKAGES)
            .args([&partial, &cache.join("mysql")])
            .arg(MYSQL),
    );
    install_mysql(&fetched, &cache.join("mysql"), &partial);
    std::fs::rename(&partial, &base).expect("move the disk into place");
    base
}

/// Puts the programs of the copied MySQL on PATH.
fn install_mysql(fetched: &Installation, from: &Path, disk: &Path) {
    let here = from.display().to_string();
    let put = |name: &str, text: &str| {
        write_program(&disk.join(name), &text.replace(&here, MYSQL));
    };
    for name in ["mysql", "mysqlbinlog", "mysqldump"] {
        put(
            &format!("usr/bin/{name}"),
            &running(&fetched.tool(name), &[]),
        );
    }
    let mut server = Command::new(&fetched.mysqld[0]);
    server.args(&fetched.mysqld[1..]);
    put("usr/sbin/mysqld", &running(&server, &fetched.options));
}
