//! Downloads Debian packages and unpacks them into a private directory, without root privileges and
//! without changing the system.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::files::lock::FileLock;
use crate::files::replace::{ignore_not_found, with_suffix};
use crate::install::architecture::{IS_SUPPORTED, NATIVE};
use crate::install::sources::{self, AptRepository};

/// An error in downloading or unpacking Debian packages.
#[derive(Debug, thiserror::Error)]
pub enum PackageDownloadError {
    #[error("downloaded Debian packages can only run on x86-64 or ARM64 Linux")]
    UnsupportedArchitecture,
    #[error("`{0}` was not found; downloading packages requires a Debian system")]
    MissingTool(&'static str),
    #[error("no Debian mirror was found in the apt sources of this machine")]
    NoMirror,
    #[error("`{command}` failed: {output}")]
    Command { command: String, output: String },
    #[error("the downloaded packages contain no {0}")]
    Incomplete(String),
    #[error("failed to {0}")]
    Io(String, #[source] io::Error),
}

/// The Debian release from which packages are downloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DebianRelease {
    /// The release in this machine's apt sources.
    Installed,
    /// Debian unstable (sid), the only release that ships MySQL.
    Unstable,
}

/// A directory of unpacked Debian packages, whose binaries run with the dynamic loader and
/// libraries in that directory.
#[derive(Clone, Debug)]
pub struct UnpackedPackageDir {
    root: PathBuf,
    loader: PathBuf,
}

impl UnpackedPackageDir {
    /// Opens the package tree at `root`. Returns `None` if there is none.
    #[must_use]
    pub fn open(root: &Path) -> Option<Self> {
        let loader = ["usr", ""]
            .iter()
            .map(|prefix| root.join(prefix).join(NATIVE.loader))
            .find(|path| path.is_file())?;
        Some(Self {
            root: root.to_owned(),
            loader,
        })
    }

    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the command line that runs `program` through the tree's dynamic loader. `program` is
    /// relative to the root of the tree.
    #[must_use]
    pub fn argv(&self, program: &Path) -> Vec<OsString> {
        let libraries = [
            ("usr/lib", NATIVE.triplet),
            ("lib", NATIVE.triplet),
            ("usr/lib", "mysql/private"),
        ]
        .map(|(parent, name)| self.root.join(parent).join(name).into_os_string());
        let name = program.file_name().unwrap_or(program.as_os_str());
        vec![
            self.loader.clone().into(),
            "--library-path".into(),
            libraries.join(OsStr::new(":")),
            "--argv0".into(),
            name.into(),
            self.root.join(program).into(),
        ]
    }

    /// Returns a command that runs the binary `name` from this package tree.
    #[must_use]
    pub fn tool(&self, name: &str) -> std::process::Command {
        let program = ["usr/bin", "usr/sbin", "bin", "sbin"]
            .iter()
            .map(|dir| Path::new(dir).join(name))
            .find(|path| self.root.join(path).is_file())
            .unwrap_or_else(|| Path::new("usr/bin").join(name));
        let mut argv = self.argv(&program).into_iter();
        let mut command = std::process::Command::new(argv.next().unwrap_or_default());
        command.args(argv);
        // MariaDB's client library loads its authentication plugins from this directory.
        let plugins = format!("usr/lib/{}/libmariadb3/plugin", NATIVE.triplet);
        command.env("MARIADB_PLUGIN_DIR", self.root.join(plugins));
        // sysbench finds its bundled Lua scripts through `LUA_PATH`.
        let scripts = self.root.join("usr/share/sysbench/?.lua");
        command.env("LUA_PATH", with_suffix(&scripts, ";./?.lua"));
        command
    }
}

/// Downloads the package `name` of this machine's Debian release into `cache`, unless it is already
/// cached. Run it with [`UnpackedPackageDir::tool`].
pub async fn fetch_debian_tool(
    name: &str,
    cache: &Path,
    progress: &(dyn Fn(&str) + Send + Sync),
) -> Result<UnpackedPackageDir, PackageDownloadError> {
    fetch_debian_packages(name, &[name], cache, progress).await
}

/// Downloads `packages` of this machine's Debian release into the package tree `name`, unless it is
/// already cached.
pub async fn fetch_debian_packages(
    name: &str,
    packages: &[&str],
    cache: &Path,
    progress: &(dyn Fn(&str) + Send + Sync),
) -> Result<UnpackedPackageDir, PackageDownloadError> {
    fetch(cache, name, DebianRelease::Installed, packages, progress).await
}

/// Downloads `packages` from Debian unstable, the only release that ships MySQL.
pub async fn fetch_mysql_packages(
    name: &str,
    packages: &[&str],
    cache: &Path,
    progress: &(dyn Fn(&str) + Send + Sync),
) -> Result<UnpackedPackageDir, PackageDownloadError> {
    fetch(cache, name, DebianRelease::Unstable, packages, progress).await
}

/// Returns the package tree `cache/name`, and first downloads `packages` and their dependencies if
/// it does not exist. Concurrent callers share one download, and the tree gets its final name only
/// when it is complete.
async fn fetch(
    cache: &Path,
    name: &str,
    release: DebianRelease,
    packages: &[&str],
    progress: &(dyn Fn(&str) + Send + Sync),
) -> Result<UnpackedPackageDir, PackageDownloadError> {
    let target = cache.join(name);
    if let Some(tree) = UnpackedPackageDir::open(&target) {
        return Ok(tree);
    }
    let _lock = FileLock::acquire(&cache.join("fetch.lock"))
        .await
        .map_err(io_error("lock the cache directory", cache))?;
    // Another process may have downloaded the packages while we waited for the lock.
    if let Some(tree) = UnpackedPackageDir::open(&target) {
        return Ok(tree);
    }
    if !IS_SUPPORTED {
        return Err(PackageDownloadError::UnsupportedArchitecture);
    }
    let repositories = match release {
        DebianRelease::Installed => sources::system_repositories(),
        DebianRelease::Unstable => sources::system_repositories()
            .into_iter()
            .find(AptRepository::is_main_archive)
            .map(|repository| repository.with_suite("sid"))
            .into_iter()
            .collect(),
    };
    if repositories.is_empty() {
        return Err(PackageDownloadError::NoMirror);
    }
    // We hold the lock, so any partial directory is left over from an interrupted download.
    let partial = cache.join(format!("{name}.partial"));
    remove_dir(&partial)?;
    if let Err(error) = download_and_unpack(&partial, &repositories, packages, progress).await {
        let _ = std::fs::remove_dir_all(&partial);
        return Err(error);
    }
    std::fs::rename(partial.join("root"), &target)
        .map_err(io_error("move the unpacked packages to", &target))?;
    remove_dir(&partial)?;
    UnpackedPackageDir::open(&target)
        .ok_or_else(|| PackageDownloadError::Incomplete("dynamic loader".to_owned()))
}

/// Downloads `packages` and unpacks them into the subdirectory `root` of `dir`.
async fn download_and_unpack(
    dir: &Path,
    repositories: &[AptRepository],
    packages: &[&str],
    progress: &(dyn Fn(&str) + Send + Sync),
) -> Result<(), PackageDownloadError> {
    let root = dir.join("root");
    for subdir in ["root", "parts", "lists/partial", "cache/archives/partial"] {
        let path = dir.join(subdir);
        std::fs::create_dir_all(&path).map_err(io_error("create", &path))?;
    }
    let write = |name: &str, text: &str| {
        let path = dir.join(name);
        std::fs::write(&path, text).map_err(io_error("write", &path))
    };
    // With an empty dpkg status file, apt considers nothing installed and downloads every
    // dependency.
    write("status", "")?;
    let lines: Vec<String> = repositories
        .iter()
        .map(AptRepository::to_source_line)
        .collect();
    write("sources.list", &(lines.join("\n") + "\n"))?;
    write("apt.conf", &apt_conf(dir))?;

    let conf = dir.join("apt.conf");
    progress(&format!("reading the package lists of {}", repositories[0]));
    run("apt-get", &["update"], Some(&conf)).await?;
    progress(&format!("downloading {}", packages.join(", ")));
    let mut args = vec![
        "install",
        "--download-only",
        "--yes",
        "--no-install-recommends",
    ];
    args.extend(packages);
    run("apt-get", &args, Some(&conf)).await?;

    progress("unpacking the packages");
    let archives = dir.join("cache/archives");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&archives)
        .map_err(io_error("read", &archives))?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|e| e == "deb"))
        .collect();
    files.sort();
    for file in &files {
        let file = file.to_string_lossy();
        run("dpkg", &["-x", &file, &root.to_string_lossy()], None).await?;
    }
    Ok(())
}

/// Returns an apt configuration with private package lists, cache and state, and without the
/// system's preferences.
fn apt_conf(dir: &Path) -> String {
    let (dir, architecture) = (dir.display(), NATIVE.name);
    format!(
        "Dir::Etc::sourcelist \"{dir}/sources.list\";\n\
         Dir::Etc::sourceparts \"{dir}/parts\";\n\
         Dir::Etc::preferences \"/dev/null\";\n\
         Dir::Etc::preferencesparts \"{dir}/parts\";\n\
         Dir::State \"{dir}\";\n\
         Dir::State::lists \"{dir}/lists\";\n\
         Dir::State::status \"{dir}/status\";\n\
         Dir::Cache \"{dir}/cache\";\n\
         Dir::Log \"{dir}\";\n\
         APT::Architecture \"{architecture}\";\n\
         APT::Architectures {{ \"{architecture}\"; }};\n\
         APT::Sandbox::User \"\";\n\
         APT::Install-Recommends \"false\";\n\
         Acquire::Languages \"none\";\n\
         Acquire::Retries \"3\";\n\
         Acquire::IndexTargets::deb::DEP-11::DefaultEnabled \"false\";\n\
         Debug::NoLocking \"true\";\n"
    )
}

async fn run(
    program: &'static str,
    args: &[&str],
    conf: Option<&Path>,
) -> Result<(), PackageDownloadError> {
    let mut command = tokio::process::Command::new(program);
    command
        .args(args)
        .env("LC_ALL", "C")
        .env("DEBIAN_FRONTEND", "noninteractive")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if let Some(conf) = conf {
        command.env("APT_CONFIG", conf);
    }
    let output = match command.output().await {
        Ok(output) => output,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(PackageDownloadError::MissingTool(program));
        }
        Err(error) => return Err(PackageDownloadError::Io(format!("run {program}"), error)),
    };
    if output.status.success() {
        return Ok(());
    }
    let mut text = String::from_utf8_lossy(&output.stderr).into_owned();
    if text.trim().is_empty() {
        text = String::from_utf8_lossy(&output.stdout).into_owned();
    }
    Err(PackageDownloadError::Command {
        command: format!("{program} {}", args.join(" ")),
        output: text.trim().chars().take(2000).collect(),
    })
}

fn remove_dir(dir: &Path) -> Result<(), PackageDownloadError> {
    ignore_not_found(std::fs::remove_dir_all(dir)).map_err(io_error("remove", dir))?;
    Ok(())
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PackageDownloadError {
    let text = format!("{action} {}", path.display());
    move |error| PackageDownloadError::Io(text, error)
}
