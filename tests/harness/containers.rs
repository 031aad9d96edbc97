//! Containers that simulate separate hosts. Each one runs systemd on a clean Debian system, in its
//! own namespaces.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use quorate_mysqld::{FileLock, MysqlInstallation, default_cache, fetch_debian_tool};

use crate::external_tools::mysql;
use crate::polling::eventually;

const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The location of the MySQL installation inside the containers. Wrapper scripts put its binaries
/// on `PATH`.
const MYSQL_DIR: &str = "/opt/mysql";
/// The Debian packages that Quorate's package depends on or recommends, and those that an
/// administrator uses.
const PACKAGES: &str =
    "adduser,dbus,libgcc-s1,logrotate,nftables,openssh-server,polkitd,sudo,systemd-sysv,tzdata";
/// The name of the base image in the cache directory. Change it whenever the image is built
/// differently.
const BASE_IMAGE: &str = "machine.3";

/// Runs a command and returns its standard output.
///
/// # Panics
/// If the command fails.
pub fn checked_output(command: &mut Command) -> String {
    let output = command.output().expect("failed to run the command");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let status = output.status;
    assert!(status.success(), "{command:?}: {status}\n{stdout}{stderr}");
    stdout
}

/// An isolated virtual network of containers. Dropping it stops the network and all its containers.
pub struct ContainerNetwork {
    dir: PathBuf,
    base_image: PathBuf,
    process: Child,
    /// The PID of the network's first process, whose namespaces `nsenter` enters.
    pid: String,
    containers: BTreeMap<String, Child>,
}

impl ContainerNetwork {
    /// The path of the mysqld binary in the containers. PATH has only a wrapper.
    pub const MYSQLD: &str = "/opt/mysql/usr/sbin/mysqld";

    /// Starts a network in which the containers named in `hosts` can boot. `dir` stores their
    /// disks and is the working directory of commands.
    pub async fn start(dir: &Path, binary: &str, hosts: &[&str]) -> Self {
        let image = ensure_base_image().await;
        let lines = (1..)
            .zip(hosts)
            .map(|(number, host)| format!("10.21.0.{number} {host}\n"));
        let hosts_file = format!("127.0.0.1 localhost\n{}", lines.collect::<String>());
        std::fs::write(dir.join("hosts"), hosts_file).expect("failed to write the hosts file");
        let mut process = script("network")
            .arg(dir.join("hosts"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("failed to start the container network");
        let mut pid = String::new();
        let stdout = process.stdout.take().expect("stdout is piped");
        BufReader::new(stdout)
            .read_line(&mut pid)
            .expect("failed to read the PID of the container network");
        assert!(
            !pid.is_empty(),
            "failed to start the container network: this test must run as root"
        );
        let network = Self {
            dir: dir.to_owned(),
            base_image: image,
            process,
            pid: pid.trim().to_owned(),
            containers: BTreeMap::new(),
        };
        let quorate = Command::new(binary);
        network.add_wrapper("quorate", &quorate);
        // Replace `scp` with a local copy. Real SSH would only add the need for keys.
        let copy = "to=${!#}; cp -r \"${@:1:$#-1}\" \"/proc/$(cat \"${to%:}/id\")/cwd/root\"";
        network.add_wrapper("scp", Command::new("bash").args(["-c", copy]).arg("scp"));
        network
    }

    /// Installs a wrapper script called `name` that runs `command`, on the `PATH` of
    /// [`Self::run_local`].
    pub fn add_wrapper(&self, name: &str, command: &Command) {
        let bin_dir = self.dir.join("bin");
        std::fs::create_dir_all(&bin_dir).expect("failed to create the bin directory");
        write_executable(&bin_dir.join(name), &wrapper_script(command, &[]));
    }

    /// Runs shell commands on the administrator's workstation, which is this machine inside the
    /// containers' network namespace. Returns their standard output.
    pub fn run_local(&self, commands: &str) -> String {
        let path = std::env::var("PATH").unwrap_or_default();
        let bin = self.dir.join("bin");
        checked_output(
            self.nsenter()
                .args(["bash", "-ec", commands])
                .env("PATH", format!("{}:{path}", bin.display())),
        )
    }

    /// Runs shell commands in a container, as root in root's home directory. Returns their standard
    /// output.
    pub fn run_on(&self, host: &str, commands: &str) -> String {
        checked_output(&mut self.shell(host, &format!("cd\n{commands}")))
    }

    /// Runs shell commands in a container with `input` on standard input. Standard error is merged
    /// into standard output.
    pub fn run_with_input(&self, host: &str, commands: &str, input: &str) -> Output {
        let mut child = self
            .shell(host, &format!("cd\nexec 2>&1\n{commands}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("failed to run the command");
        let mut stdin = child.stdin.take().expect("stdin is piped");
        // The command may exit without reading its input.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        child
            .wait_with_output()
            .expect("failed to wait for the command")
    }

    fn shell(&self, host: &str, commands: &str) -> Command {
        let pid = std::fs::read_to_string(self.dir.join(host).join("id"));
        let pid = pid.expect("the container is not running");
        let mut shell = self.nsenter();
        shell
            .args([
                "nsenter", "--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup",
            ])
            .args(["--target", pid.trim()])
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

    /// Turns a container's installed MySQL into a download in the cache directories of root and of the package. Its
    /// programs are then not on `PATH`.
    pub fn move_mysql_to_cache(&self, host: &str) {
        let commands = format!(
            "rm /usr/sbin/mysqld /usr/bin/mysql /usr/bin/mysqlbinlog /usr/bin/mysqldump
            for cache in /var/cache/quorate .cache/quorate; do
              mkdir -p $cache/mysql
              mount --bind {MYSQL_DIR} $cache/mysql
            done"
        );
        self.run_on(host, &commands);
    }

    /// Copies a file or directory into root's home directory in a container.
    pub fn copy_to(&self, file: &Path, host: &str) {
        self.run_local(&format!("scp -r '{}' {host}:", file.display()));
    }

    /// Boots a container and waits until systemd has finished starting up.
    pub async fn boot(&mut self, host: &str) {
        let disk = self.dir.join(host);
        let number = self.containers.len() + 1;
        let address = format!("10.21.0.{number}");
        if !disk.exists() {
            let etc = disk.join("changes/etc");
            std::fs::create_dir_all(&etc).expect("failed to create the container's /etc");
            let hosts_file = std::fs::read_to_string(self.dir.join("hosts"))
                .expect("failed to read the hosts file");
            let own_hosts =
                hosts_file.replace(&format!("{address} {host}"), &format!("127.0.1.1 {host}"));
            assert_ne!(
                own_hosts, hosts_file,
                "containers must first be booted in the order of `hosts`"
            );
            std::fs::write(etc.join("hosts"), own_hosts).expect("failed to write /etc/hosts");
            std::fs::write(etc.join("hostname"), host).expect("failed to write /etc/hostname");
            // Without a machine ID, systemd would treat this as a first boot and enable all units.
            std::fs::write(etc.join("machine-id"), format!("{number:032x}\n"))
                .expect("failed to write /etc/machine-id");
            std::fs::write(disk.join("address"), address)
                .expect("failed to write the container's address");
        }
        let address = std::fs::read_to_string(disk.join("address"))
            .expect("failed to read the container's address");
        let log = File::options()
            .create(true)
            .append(true)
            .open(disk.join("console"));
        let log = log.expect("failed to open the console log");
        // Remove the PID file of the previous boot.
        let _ = std::fs::remove_file(disk.join("id"));
        let container = self
            .nsenter()
            .arg(script("machine").get_program())
            .args([&self.base_image, &disk])
            .arg(address)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("failed to clone the file handle"))
            .stderr(log)
            .spawn();
        self.containers.insert(
            host.to_owned(),
            container.expect("failed to start the container"),
        );
        let is_booted = eventually(BOOT_TIMEOUT, async || {
            let pid = std::fs::read_to_string(disk.join("id")).unwrap_or_default();
            let state = match pid.is_empty() {
                true => String::new(),
                false => self.run_on(host, "systemctl is-system-running || true"),
            };
            matches!(state.trim(), "running" | "degraded")
        });
        assert!(
            is_booted.await,
            "timed out waiting for {host} to boot: see {}/console",
            disk.display()
        );
    }

    /// Shuts a container down cleanly, as `reboot` does, and boots it again.
    pub async fn reboot(&mut self, host: &str) {
        self.run_on(host, "systemctl reboot --no-block");
        let container = self
            .containers
            .get_mut(host)
            .expect("the container is not running");
        let is_stopped = eventually(BOOT_TIMEOUT * 2, async || {
            container
                .try_wait()
                .expect("failed to poll the container")
                .is_some()
        });
        assert!(
            is_stopped.await,
            "timed out waiting for {host} to shut down"
        );
        self.boot(host).await;
    }

    pub fn stop(mut self) {
        drop(self.process.stdin.take());
        self.process
            .wait()
            .expect("failed to wait for the container network");
        for container in self.containers.values_mut() {
            container.wait().expect("failed to wait for a container");
        }
    }

    /// Returns an `nsenter` command that runs its arguments in the network's namespaces.
    fn nsenter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--pid", "--net", "--target", &self.pid]);
        command.arg(format!("--wd={}", self.dir.display()));
        command
    }
}

/// Returns a shell script that runs `command` with the script's own arguments, followed by
/// `options`.
fn wrapper_script(command: &Command, options: &[OsString]) -> String {
    let quoted = |args: Vec<&OsStr>| {
        let quote = |arg: &OsStr| arg.to_string_lossy().replace('\'', r"'\''");
        let args = args.into_iter().map(|arg| format!("'{}' ", quote(arg)));
        args.collect::<String>()
    };
    let first = std::iter::once(command.get_program()).chain(command.get_args());
    let (first, last) = (
        first.collect(),
        options.iter().map(|option| &**option).collect(),
    );
    format!("#!/bin/sh\nexec {}\"$@\" {}\n", quoted(first), quoted(last))
}

fn write_executable(path: &Path, text: &str) {
    std::fs::write(path, text).expect("failed to write the script");
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(path, mode).expect("failed to make the script executable");
}

/// Returns a command that runs the script `name` from `tests/systemd`.
fn script(name: &str) -> Command {
    Command::new(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("systemd")
            .join(name),
    )
}

/// Returns the path of the containers' base image, which has this machine's Debian release and
/// MySQL. The image is built once and kept in the cache directory.
async fn ensure_base_image() -> PathBuf {
    let cache = default_cache();
    let image = cache.join(BASE_IMAGE);
    mysql().await;
    let _lock = FileLock::acquire(&cache.join("machine.lock"))
        .await
        .expect("failed to lock the cache directory");
    if image.exists() {
        return image;
    }
    let installation = MysqlInstallation::from_path(&cache.join("mysql")).await.expect(
        "failed to find a MySQL installation that Quorate downloaded: a system-wide installation \
         cannot be copied into the image",
    );
    let progress = |line: &str| println!("{line}");
    let tool = fetch_debian_tool("mmdebstrap", &cache, &progress).await;
    let tool = tool
        .expect("failed to download mmdebstrap")
        .root()
        .join("usr/bin/mmdebstrap");
    let partial = cache.join(format!("{BASE_IMAGE}.partial"));
    let _ = std::fs::remove_dir_all(&partial);
    println!("building a clean Debian image in {}", image.display());
    // Prometheus is only downloaded, so that a test can install it later without network access.
    let build_script = r#". /etc/os-release
        perl "$1" --variant=apt --include="$2" --skip=cleanup/apt \
          --customize-hook='chroot "$1" apt-get clean' \
          --customize-hook='chroot "$1" apt-get install --yes --download-only prometheus' "$VERSION_CODENAME" "$3"
        cp --archive "$4" "$3$5"
        rm -f "$3/etc/machine-id"
        # As MySQL's packages make it.
        mkdir "$3/var/lib/mysql-files""#;
    checked_output(
        Command::new("bash")
            .args(["-ec", build_script, "bash"])
            .arg(tool)
            .arg(PACKAGES)
            .args([&partial, &cache.join("mysql")])
            .arg(MYSQL_DIR),
    );
    install_mysql(&installation, &cache.join("mysql"), &partial);
    std::fs::rename(&partial, &image).expect("failed to move the image into place");
    image
}

/// Writes wrapper scripts that put the copied MySQL binaries on the image's `PATH`.
fn install_mysql(installation: &MysqlInstallation, from: &Path, disk: &Path) {
    let source_dir = from.display().to_string();
    let install = |name: &str, text: &str| {
        write_executable(&disk.join(name), &text.replace(&source_dir, MYSQL_DIR));
    };
    for name in ["mysql", "mysqlbinlog", "mysqldump"] {
        install(
            &format!("usr/bin/{name}"),
            &wrapper_script(&installation.tool(name), &[]),
        );
    }
    let mut server = Command::new(&installation.mysqld[0]);
    server.args(&installation.mysqld[1..]);
    install(
        "usr/sbin/mysqld",
        &wrapper_script(&server, &installation.options),
    );
}
