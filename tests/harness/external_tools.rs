//! Finds or downloads the external software that tests need: MySQL, and Debian, Python and npm
//! packages.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_mysqld::{
    FileLock, InstallationSearchOptions, MysqlInstallation, PackageDownloadError,
    UnpackedPackageDir, default_cache, fetch_debian_packages, fetch_mysql_packages, find_or_fetch,
};

/// The Python packages of the CDC consumer that reads the feed. The versions are pinned, so that a
/// new upstream release cannot break a test.
const PYTHON_PACKAGES: [&str; 2] = ["mysql-replication==1.0.17", "PyMySQL==1.2.4"];

/// Returns the MySQL installation that the nodes use, downloading it if necessary.
///
/// # Panics
/// If MySQL is not installed and cannot be downloaded. The message suggests remedies.
pub async fn mysql() -> MysqlInstallation {
    let options = InstallationSearchOptions {
        explicit: std::env::var_os("QUORATE_MYSQLD").map(PathBuf::from),
        cache: default_cache(),
    };
    match find_or_fetch(&options, &|line| println!("{line}")).await {
        Ok(installation) => installation,
        Err(error) => panic!("{error}"),
    }
}

/// Prepares a client program of MySQL, such as `mysql`, that ignores option files and logs in at a loopback port.
#[must_use]
pub fn client_tool(
    installation: &MysqlInstallation,
    tool: &str,
    (user, password): (&str, &str),
    port: u16,
) -> Command {
    let mut command = installation.tool(tool);
    command.args(["--no-defaults", "--protocol=TCP", "--host=127.0.0.1"]);
    command.args([format!("--user={user}"), format!("--password={password}")]);
    command.arg(format!("--port={port}"));
    command
}

/// Returns an installation of an older MySQL series: the one in `QUORATE_OLDER_MYSQLD`, or else 8.4
/// from conda-forge.
///
/// # Panics
/// If it cannot be downloaded. The message gives the command to run.
pub async fn older_mysql() -> MysqlInstallation {
    let dir = default_cache().join("mysql-8.4");
    let explicit_path = std::env::var_os("QUORATE_OLDER_MYSQLD").map(PathBuf::from);
    let binary = explicit_path.unwrap_or_else(|| dir.join("bin/mysqld"));
    if binary.starts_with(&dir) && !dir.join("bin/mysql").exists() {
        let mut fetch = Command::new("micromamba");
        fetch.args([
            "create",
            "-qy",
            "-c",
            "conda-forge",
            "mysql-server=8.4",
            "mysql-client=8.4",
            "-p",
        ]);
        let succeeded = fetch
            .arg(&dir)
            .status()
            .is_ok_and(|status| status.success());
        assert!(
            succeeded,
            "failed to download MySQL 8.4: run {fetch:?}, or set QUORATE_OLDER_MYSQLD to a mysqld \
             8.4 binary"
        );
    }
    let options = InstallationSearchOptions {
        explicit: Some(binary),
        cache: default_cache(),
    };
    let found = find_or_fetch(&options, &|line| println!("{line}")).await;
    found.unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the unpacked Debian package `name`, downloading it if necessary.
///
/// # Panics
/// If it cannot be downloaded. The message gives the command to run.
pub(crate) async fn debian_tool(name: &str) -> UnpackedPackageDir {
    debian_packages(name, &[name]).await
}

/// Returns the given Debian packages, unpacked into the cache subdirectory `name`. Downloads them
/// if necessary.
///
/// # Panics
/// If they cannot be downloaded. The message gives the command to run.
pub async fn debian_packages(name: &str, packages: &[&str]) -> UnpackedPackageDir {
    let cache = default_cache();
    let tree = fetch_debian_packages(name, packages, &cache, &|line| println!("{line}"));
    expect_packages(name, tree.await)
}

/// Returns MySQL's regression test suite and its runner, downloading them if necessary.
///
/// # Panics
/// If they cannot be downloaded. The message gives the command to run.
pub async fn mysql_test_suite() -> UnpackedPackageDir {
    const NAME: &str = "mysql-testsuite";
    let cache = default_cache();
    let tree = fetch_mysql_packages(NAME, &[NAME], &cache, &|line| println!("{line}"));
    expect_packages(NAME, tree.await)
}

fn expect_packages(
    name: &str,
    tree: Result<UnpackedPackageDir, PackageDownloadError>,
) -> UnpackedPackageDir {
    match tree {
        Ok(tree) => tree,
        Err(error) => panic!(
            "failed to download {name}, which this test needs: {error}\nOn a machine with Debian's \
             package repositories, run `apt-get update` and rerun the test. Otherwise copy the \
             directory {} from such a machine.",
            default_cache().join(name).display()
        ),
    }
}

/// Returns the Python interpreter of a virtual environment that has python-mysql-replication.
///
/// # Panics
/// If the environment cannot be created. The message gives the commands to run.
pub async fn python_mysql_replication() -> PathBuf {
    python_with("mysql-replication", &PYTHON_PACKAGES, "pymysqlreplication").await
}

/// Returns the Python interpreter of a cached virtual environment that has `packages`. A new
/// environment is verified by importing `module`.
///
/// # Panics
/// If the environment cannot be created. The message gives the commands to run.
pub async fn python_with(name: &str, packages: &[&str], module: &str) -> PathBuf {
    let cache = default_cache();
    let target = cache.join(format!("python-{name}"));
    let python = target.join("bin/python");
    if python.exists() {
        return python;
    }
    let _lock = FileLock::acquire(&cache.join("python.lock"))
        .await
        .expect("failed to lock the cache directory");
    if python.exists() {
        return python;
    }
    // The environment gets its final name only when it is complete. Its interpreter still works
    // after the rename.
    let partial = cache.join(format!("python-{name}.partial"));
    let _ = std::fs::remove_dir_all(&partial);
    if let Err(error) = create_venv(&partial, packages, module) {
        panic!(
            "failed to install the Python module {module}, which this test needs: {error}\nrun: \
             python3 -m venv {0} && {0}/bin/python -m pip install {1}",
            target.display(),
            packages.join(" ")
        );
    }
    std::fs::rename(&partial, &target).expect("failed to move the virtual environment into place");
    python
}

/// Returns a directory whose `node_modules` contains the npm package `package`, given as an exact
/// `name@version`.
///
/// # Panics
/// If the package cannot be installed. The message gives the command to run.
pub async fn npm_install(package: &str) -> PathBuf {
    let cache = default_cache();
    let target = cache.join(format!("node-{package}"));
    let _lock = FileLock::acquire(&cache.join("node.lock"))
        .await
        .expect("failed to lock the cache directory");
    let complete_marker = target.join("whole");
    if !complete_marker.exists() {
        std::fs::create_dir_all(&target).expect("failed to create the package directory");
        let mut npm = Command::new("npm");
        npm.args(["install", "--no-fund", "--no-audit", "--prefix"]);
        if let Err(error) = run(npm.arg(&target).arg(package)) {
            panic!(
                "failed to install the npm package {package}, which this test needs: {error}\nrun: \
                 npm install --prefix {} {package}",
                target.display()
            );
        }
        std::fs::write(&complete_marker, "").expect("failed to mark the installation as complete");
    }
    target
}

/// Runs a command that requires the test to be running as root.
///
/// # Panics
/// If the command fails.
pub fn run_as_root(command: &mut Command) {
    let status = command.status().expect("failed to run the command");
    assert!(
        status.success(),
        "{command:?} failed with {status}: this test must run as root"
    );
}

fn create_venv(dir: &Path, packages: &[&str], module: &str) -> Result<(), String> {
    run(Command::new("python3").args(["-m", "venv"]).arg(dir))?;
    let python = dir.join("bin/python");
    run(Command::new(&python)
        .args(["-m", "pip", "install", "--quiet"])
        .args(packages))?;
    run(Command::new(&python).args(["-c", &format!("import {module}")]))
}

fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!(
            "{command:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        )),
        Err(error) => Err(format!("{command:?}: {error}")),
    }
}
