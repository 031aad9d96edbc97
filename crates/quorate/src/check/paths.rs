//! Checks the programs that a node will run and the places where it will create files.
//!
//! Some of these paths are first used long after startup, for example a hook during a failover.
//! The certificates, the secrets file and the mysqld binary are checked by loading them instead.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_config::Config;
use quorate_mysqld::{PreflightFinding, Severity, variable_name};
use rustix::fs::{Access, access};
use rustix::process::geteuid;

/// Returns a finding for each path in the config that the current user cannot use.
pub(super) fn check_paths(config: &Config) -> Vec<PreflightFinding> {
    let mut findings = Vec::new();
    findings.extend(check_node_dir(&config.dir));
    findings.extend(check_log_file(config));
    findings.extend(check_socket_dir(config));
    findings.extend(
        config
            .mysqld
            .extra
            .iter()
            .filter_map(|option| check_option_path(option, config)),
    );
    // A node runs without its hook, and falls back to signals to stop or kill mysqld.
    let commands = [
        (
            Severity::Warning,
            "hooks.on_primary_change",
            &config.hooks.on_primary_change,
        ),
        (Severity::Blocking, "mysqld.start", &config.mysqld.start),
        (Severity::Warning, "mysqld.stop", &config.mysqld.stop),
        (Severity::Warning, "mysqld.kill", &config.mysqld.kill),
    ];
    for (severity, key, command) in commands {
        let program = command.as_ref().and_then(|command| command.first());
        let problem = program.and_then(|program| program_problem(program));
        findings.extend(problem.map(|problem| problem.into_finding(severity, key)));
    }
    findings
}

/// The reason why a path cannot be used, and the remedy.
struct UnusablePathDiagnostic {
    description: String,
    advice: String,
}

impl UnusablePathDiagnostic {
    fn new(description: String, advice: impl Into<String>) -> Self {
        Self {
            description,
            advice: advice.into(),
        }
    }

    fn into_finding(self, severity: Severity, key: &str) -> PreflightFinding {
        PreflightFinding::new(
            severity,
            format!("cannot use `{key}`: {}", self.description),
            format!("{}, or change `{key}` in the config file", self.advice),
        )
    }
}

/// Checks that the node can write to its directory, or create it together with its parents.
fn check_node_dir(dir: &Path) -> Option<PreflightFinding> {
    let existing = dir.ancestors().find(|path| path.exists())?;
    let is_foreign = |metadata: std::fs::Metadata| metadata.uid() != geteuid().as_raw();
    // `check_permissions` reports a node directory that belongs to another user.
    if dir.is_dir() && dir.metadata().is_ok_and(is_foreign) {
        return None;
    }
    let mut problem = dir_problem(existing)?;
    if existing != dir && existing.is_dir() {
        problem.advice = format!("create {} with the node's user as its owner", dir.display());
    }
    Some(problem.into_finding(Severity::Blocking, "dir"))
}

fn check_log_file(config: &Config) -> Option<PreflightFinding> {
    let file = config.log.file.as_deref()?;
    let name = file.display();
    let problem = match file.metadata() {
        Ok(metadata) if metadata.is_dir() => {
            UnusablePathDiagnostic::new(format!("{name} is a directory"), "remove the directory")
        }
        Ok(metadata) if metadata.is_file() && access(file, Access::WRITE_OK).is_err() => {
            let advice = "give the node's user write access to the file";
            UnusablePathDiagnostic::new(format!("{name} is not writable"), advice)
        }
        Ok(_) => return None,
        Err(_) => parent_dir_problem(file, &config.dir)?,
    };
    Some(problem.into_finding(Severity::Blocking, "log.file"))
}

/// Checks a log file or a directory in `mysqld.extra`, which the scratch server does not get.
fn check_option_path(option: &str, config: &Config) -> Option<PreflightFinding> {
    let path = Some(Path::new(option.split_once('=')?.1)).filter(|path| path.is_absolute())?;
    let (severity, file) = match variable_name(option).as_str() {
        "log_error" | "relay_log" => (Severity::Blocking, path.to_owned()),
        "tmpdir" if !option.contains(':') => (Severity::Blocking, path.join("file")),
        "general_log_file" | "slow_query_log_file" => (Severity::Warning, path.to_owned()),
        "innodb_data_home_dir" | "innodb_log_group_home_dir" | "innodb_temp_tablespaces_dir" => {
            (Severity::Blocking, path.join("file"))
        }
        _ => return None,
    };
    let problem = parent_dir_problem(&file, &config.mysql_dir())
        .filter(|_| access(&file, Access::WRITE_OK).is_err())?;
    Some(problem.into_finding(severity, option))
}

fn check_socket_dir(config: &Config) -> Option<PreflightFinding> {
    if config.witness {
        return None;
    }
    let problem = parent_dir_problem(&config.mysqld.socket, &config.mysql_dir())?;
    // A service manager may create the directory when it starts mysqld.
    let severity = match config.mysqld.start {
        Some(_) => Severity::Warning,
        None => Severity::Blocking,
    };
    Some(problem.into_finding(severity, "mysqld.socket"))
}

/// Checks that `file` can be created, given that the node first creates `own_dir` and its parents.
fn parent_dir_problem(file: &Path, own_dir: &Path) -> Option<UnusablePathDiagnostic> {
    let dir = file.parent()?;
    match own_dir.starts_with(dir) && !dir.is_dir() {
        true => None,
        false => dir_problem(dir),
    }
}

/// Checks that `dir` is a directory in which files can be created.
fn dir_problem(dir: &Path) -> Option<UnusablePathDiagnostic> {
    let name = dir.display();
    Some(match dir.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => UnusablePathDiagnostic::new(
            format!("directory {name} does not exist"),
            "create the directory with the node's user as its owner",
        ),
        Ok(metadata) if !metadata.is_dir() => {
            UnusablePathDiagnostic::new(format!("{name} is not a directory"), "move that file away")
        }
        _ => {
            let error = access(dir, Access::WRITE_OK | Access::EXEC_OK).err()?;
            UnusablePathDiagnostic::new(
                format!("directory {name} is not writable ({error})"),
                "give the node's user write access to the directory",
            )
        }
    })
}

/// Checks that `program` can be executed. It is an absolute path, or a name to look up in `PATH`.
fn program_problem(program: &str) -> Option<UnusablePathDiagnostic> {
    let is_executable = |file: &Path| file.is_file() && access(file, Access::EXEC_OK).is_ok();
    if !program.contains('/') {
        // Without `PATH`, the C library searches these directories.
        let dirs = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        let is_found = std::env::split_paths(&dirs).any(|dir| is_executable(&dir.join(program)));
        let advice = "install the program (its arguments must be separate elements of the list)";
        let description = format!("no executable named `{program}` is on PATH");
        return (!is_found).then(|| UnusablePathDiagnostic::new(description, advice));
    }
    let file = Path::new(program);
    Some(match file.metadata() {
        Ok(_) if is_executable(file) => return None,
        Ok(metadata) if metadata.is_file() => UnusablePathDiagnostic::new(
            format!("{program} is not executable"),
            "make the file executable for the node's user with `chmod`",
        ),
        Ok(_) => {
            UnusablePathDiagnostic::new(format!("{program} is not a file"), "install the program")
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            UnusablePathDiagnostic::new(format!("{program} does not exist"), "install the program")
        }
        Err(error) => UnusablePathDiagnostic::new(
            format!("{program} is not accessible ({error})"),
            "give the node's user access to the program's directory",
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Checks a config whose `[mysqld]` section is followed by `lines`. Returns the findings as
    /// `Severity problem`, with paths relative to `base`.
    fn check(base: &Path, lines: &str) -> Vec<String> {
        let text = format!(
            "node = 1\ndir = \"data/n1\"\nsecrets = \"s\"\n[listen]\nread_write = \"127.0.0.1:1\"\n\
             read_only = \"127.0.0.1:2\"\nfeed = \"127.0.0.1:3\"\ngrpc = \"127.0.0.1:4\"\n\
             http = \"127.0.0.1:5\"\ngate = \"127.0.0.1:6\"\n[mysqld]\nport = 7\n{lines}"
        );
        let findings = check_paths(&Config::parse(&text, base).unwrap());
        let prefix = format!("{}/", base.display());
        let describe = |finding: &PreflightFinding| {
            format!("{:?} {}", finding.severity, finding.problem).replace(&prefix, "")
        };
        findings.iter().map(describe).collect()
    }

    fn set_mode(path: &Path, mode: u32) {
        std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn accepts_directories_that_the_node_creates() {
        let base = tempfile::tempdir().unwrap();
        for lines in [
            "",
            "socket = \"data/n1/mysql/s\"",
            "[log]\nfile = \"quorate.log\"",
            "[log]\nfile = \"data/quorate.log\"",
            "[log]\nfile = \"data/n1/quorate.log\"",
            "[log]\nfile = \"/dev/null\"",
            "[hooks]\non_primary_change = [\"sh\", \"-c\", \"true\"]",
        ] {
            assert_eq!(check(base.path(), lines), [] as [String; 0], "{lines}");
        }
    }

    #[test]
    fn hook_must_be_an_executable_file() {
        let base = tempfile::tempdir().unwrap();
        let hook = |program: &str| {
            let lines = format!("[hooks]\non_primary_change = [\"{program}\"]");
            let findings = check(base.path(), &lines).concat();
            findings.replace("Warning cannot use `hooks.on_primary_change`: ", "")
        };
        assert_eq!(hook("./hook"), "./hook does not exist");
        assert_eq!(hook("/"), "/ is not a file");
        assert_eq!(hook("sh -c"), "no executable named `sh -c` is on PATH");
        let file = base.path().join("hook");
        std::fs::write(&file, "#!/bin/sh\n").unwrap();
        assert_eq!(hook("./hook"), "./hook is not executable");
        set_mode(&file, 0o700);
        assert_eq!(hook("./hook"), "");
    }

    #[test]
    fn only_the_start_command_is_required() {
        let base = tempfile::tempdir().unwrap();
        let lines = "socket = \"run/s\"\nstart = [\"./a\"]\nstop = [\"./b\"]\nkill = [\"./c\"]";
        let expected = [
            "Warning cannot use `mysqld.socket`: directory run does not exist",
            "Blocking cannot use `mysqld.start`: ./a does not exist",
            "Warning cannot use `mysqld.stop`: ./b does not exist",
            "Warning cannot use `mysqld.kill`: ./c does not exist",
        ];
        assert_eq!(check(base.path(), lines), expected);
    }

    #[test]
    fn missing_directories_prevent_start() {
        let base = tempfile::tempdir().unwrap();
        let lines = "socket = \"run/s\"\n[log]\nfile = \"data/n1/logs/quorate.log\"";
        let expected = [
            "Blocking cannot use `log.file`: directory data/n1/logs does not exist",
            "Blocking cannot use `mysqld.socket`: directory run does not exist",
        ];
        assert_eq!(check(base.path(), lines), expected);
        std::fs::write(base.path().join("data"), "").unwrap();
        let expected = [
            "Blocking cannot use `dir`: data is not a directory",
            "Blocking cannot use `log.file`: / is a directory",
        ];
        assert_eq!(check(base.path(), "[log]\nfile = \"/\""), expected);
    }

    #[test]
    fn log_file_needs_write_access() {
        // Permissions do not restrict root, so the test runs again as the user `nobody`.
        if geteuid().is_root() {
            let mut test = std::process::Command::new("/proc/self/exe");
            test.arg("check::paths::tests::log_file_needs_write_access")
                .current_dir("/")
                .env_remove("TMPDIR");
            let output = std::os::unix::process::CommandExt::uid(&mut test, 65534)
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            return assert!(text.contains("ok. 1 passed"), "{output:?}");
        }
        let base = tempfile::tempdir().unwrap();
        let dir = base.path().join("logs");
        std::fs::create_dir(&dir).unwrap();
        for (name, mode) in [("writable", 0o600), ("read-only", 0o400)] {
            std::fs::write(dir.join(name), "").unwrap();
            set_mode(&dir.join(name), mode);
        }
        set_mode(&dir, 0o500);
        let [new, writable, read_only] = ["new", "writable", "read-only"]
            .map(|name| check(base.path(), &format!("[log]\nfile = \"logs/{name}\"")).concat());
        set_mode(&dir, 0o700);
        assert!(new.contains("directory logs is not writable"), "{new}");
        assert_eq!(writable, "");
        assert!(
            read_only.ends_with("logs/read-only is not writable"),
            "{read_only}"
        );
    }
}
