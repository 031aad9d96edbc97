use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_mysqld::{
    FetchError, FileLock, FindOptions, Installation, PackageTree, default_cache,
    fetch_debian_packages, fetch_mysql_packages, find_or_fetch,
};

/// What the feed's Python consumer is installed from; exact, so that a new release of either
/// breaks a story only when somebody raises it here.
const PYTHON_PACKAGES: [&str; 2] = ["mysql-replication==1.0.17", "PyMySQL==1.2.4"];

/// The MySQL that the nodes run.
///
/// # Panics
/// If there is none and none can be fetched, with the ways out.
pub async fn mysql() -> Installation {
    let options = FindOptions {
        explicit: std::env::var_os("QUORATE_MYSQLD").map(PathBuf::from),
        cache: default_cache(),
    };
    match find_or_fetch(&options, &|line| println!("{line}")).await {
        Ok(installation) => installation,
        Err(error) => panic!("{error}"),
    }
}

/// A MySQL of an older series: that of `QUORATE_OLDER_MYSQLD`, or 8.4 of conda-forge.
///
/// # Panics
/// If it cannot be fetched, with what to run.
pub async fn older_mysql() -> Installation {
    let folder = default_cache().join("mysql-8.4");
    let named = std::env::var_os("QUORATE_OLDER_MYSQLD").map(PathBuf::from);
    let program = named.unwrap_or_else(|| folder.join("bin/mysqld"));
    if program.starts_with(&folder) && !program.exists() {
        let mut fetch = Command::new("micromamba");
        fetch.args([
            "create",
            "-qy",
            "-c",
            "conda-forge",
            "mysql-server=8.4",
            "-p",
        ]);
        let fetched = fetch
            .arg(&folder)
            .status()
            .is_ok_and(|status| status.success());
        assert!(
            fetched,
            "run {fetch:?}, or name a mysqld of 8.4 in QUORATE_OLDER_MYSQLD"
        );
    }
    let options = FindOptions {
        explicit: Some(program),
        cache: default_cache(),
    };
    let found = find_or_fetch(&options, &|line| println!("{line}")).await;
    found.unwrap_or_else(|error| panic!("{error}"))
}

/// The package `name` of Debian.
///
/// # Panics
/// If it cannot be fetched, with what to run.
pub(crate) async fn debian_tool(name: &str) -> PackageTree {
    debian_packages(name, &[name]).await
}

/// Packages of Debian in a tree of this name.
///
/// # Panics
/// If they cannot be fetched, with what to run.
pub async fn debian_packages(name: &str, packages: &[&str]) -> PackageTree {
    let cache = default_cache();
    let tree = fetch_debian_packages(name, packages, &cache, &|line| println!("{line}"));
    fetched(name, tree.await)
}

/// MySQL's own regression tests, with the program that runs them.
///
/// # Panics
/// If they cannot be fetched, with what to run.
pub async fn mysql_tests() -> PackageTree {
    const NAME: &str = "mysql-testsuite";
    let cache = default_cache();
    let tree = fetch_mysql_packages(NAME, &[NAME], &cache, &|line| println!("{line}"));
    fetched(NAME, tree.await)
}

fn fetched(name: &str, tree: Result<PackageTree, FetchError>) -> PackageTree {
    match tree {
        Ok(tree) => tree,
        Err(error) => panic!(
            "this story needs {name}, and it could not be fetched: {error}\non a machine with \
             Debian's packages, `apt-get update` and the same test get it; from another such \
             machine, copy the folder {}",
            default_cache().join(name).display()
        ),
    }
}

/// The Python that has python-mysql-replication, in an environment of its own.
///
/// # Panics
/// If it cannot be made, with the commands that make it.
pub async fn python_mysql_replication() -> PathBuf {
    python_with("mysql-replication", &PYTHON_PACKAGES, "pymysqlreplication").await
}

/// A Python that has `packages`, in an environment of its own; `module` is one of theirs.
///
/// # Panics
/// If it cannot be made, with the commands that make it.
pub async fn python_with(name: &str, packages: &[&str], module: &str) -> PathBuf {
    let cache = default_cache();
    let target = cache.join(format!("python-{name}"));
    let python = target.join("bin/python");
    if python.exists() {
        return python;
    }
    let _lock = FileLock::acquire(&cache.join("python.lock"))
        .await
        .expect("lock the cache folder");
    if python.exists() {
        return python;
    }
    // Under its own name only when it is whole. What it is run with does not mind the move.
    let partial = cache.join(format!("python-{name}.partial"));
    let _ = std::fs::remove_dir_all(&partial);
    if let Err(why) = make_python(&partial, packages, module) {
        panic!(
            "this story needs {module} for Python, and it could not be installed: {why}\n\
             run: python3 -m venv {0} && {0}/bin/python -m pip install {1}",
            target.display(),
            packages.join(" ")
        );
    }
    std::fs::rename(&partial, &target).expect("move the environment into place");
    python
}

/// A folder whose `node_modules` has this package of npm; exact, as `name@version`.
///
/// # Panics
/// If it cannot be made, with the command that makes it.
pub async fn node_with(package: &str) -> PathBuf {
    let cache = default_cache();
    let target = cache.join(format!("node-{package}"));
    let _lock = FileLock::acquire(&cache.join("node.lock"))
        .await
        .expect("lock the cache folder");
    let whole = target.join("whole");
    if !whole.exists() {
        std::fs::create_dir_all(&target).expect("make a folder");
        let mut npm = Command::new("npm");
        npm.args(["install", "--no-fund", "--no-audit", "--prefix"]);
        if let Err(why) = run(npm.arg(&target).arg(package)) {
            panic!(
                "this story needs {package} for Node.js, and it could not be installed: {why}\n\
                 run: npm install --prefix {} {package}",
                target.display()
            );
        }
        std::fs::write(&whole, "").expect("note that it is whole");
    }
    target
}

/// What only root may do.
///
/// # Panics
/// If it fails.
pub fn run_as_root(command: &mut Command) {
    let status = command.status().expect("run a command");
    assert!(status.success(), "{command:?}: {status}; it needs root");
}

fn make_python(folder: &Path, packages: &[&str], module: &str) -> Result<(), String> {
    run(Command::new("python3").args(["-m", "venv"]).arg(folder))?;
    let python = folder.join("bin/python");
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
