//! Checks whether AppArmor lets mysqld use the node's directories. The profile that ships with
//! MySQL's packages allows only the distribution's default paths.

use std::path::{Path, PathBuf};

use crate::session::preflight::{PreflightFinding, Severity};

const PROFILE_PATH: &str = "etc/apparmor.d/usr.sbin.mysqld";
const LOCAL_RULES_PATH: &str = "etc/apparmor.d/local/usr.sbin.mysqld";

/// Returns a warning, with the rules to add, if AppArmor denies the mysqld at `executable` access
/// to any of `dirs`. `root` is the file system root, which tests replace.
#[must_use]
pub fn check_apparmor(root: &Path, executable: &Path, dirs: &[&Path]) -> Option<PreflightFinding> {
    if !is_confined(root, executable) {
        return None;
    }
    let read = |name| std::fs::read_to_string(root.join(name)).unwrap_or_default();
    let rules = read(PROFILE_PATH) + &read(LOCAL_RULES_PATH);
    let denied = |dir: &&&Path| !rules.lines().any(|line| grants_write(line, dir));
    let denied: Vec<&str> = dirs
        .iter()
        .filter(denied)
        .filter_map(|dir| dir.to_str()?.strip_prefix('/'))
        .collect();
    let names = match denied[..] {
        [] => return None,
        [one] => format!("/{one}"),
        _ => format!("/{{{}}}", denied.join(",")),
    };
    Some(PreflightFinding::new(
        Severity::Warning,
        format!(
            "the AppArmor profile of {} does not allow access to {names}",
            executable.display()
        ),
        format!(
            "add two lines to /{LOCAL_RULES_PATH}, then run `apparmor_parser -r /{PROFILE_PATH}`:\n      {names}/ r,\n      \
             {names}/** rwk,"
        ),
    ))
}

/// Returns whether AppArmor enforces a profile for `executable`. Only root can list the loaded
/// profiles, so for other users an installed profile is assumed to be enforced.
fn is_confined(root: &Path, executable: &Path) -> bool {
    let enabled = std::fs::read_to_string(root.join("sys/module/apparmor/parameters/enabled"));
    if !enabled.is_ok_and(|text| text.trim() == "Y") {
        return false;
    }
    match std::fs::read_to_string(root.join("sys/kernel/security/apparmor/profiles")) {
        Ok(profiles) => profiles.lines().any(|line| {
            line.strip_suffix(" (enforce)")
                .is_some_and(|name| Path::new(name) == executable)
        }),
        Err(_) => {
            let disabled = root.join("etc/apparmor.d/disable/usr.sbin.mysqld");
            executable == Path::new("/usr/sbin/mysqld")
                && root.join(PROFILE_PATH).exists()
                && !disabled.exists()
        }
    }
}

/// Returns whether the profile rule `line` grants write access below `dir`. Understands rules
/// like `/path/** rwk,`, including brace alternatives.
fn grants_write(line: &str, dir: &Path) -> bool {
    let Some((path, access)) = line.trim().rsplit_once(char::is_whitespace) else {
        return false;
    };
    let Some(path) = path.trim().strip_suffix("/**") else {
        return false;
    };
    access.contains('w')
        && expand_braces(path)
            .iter()
            .any(|allowed| dir.starts_with(allowed))
}

/// Expands brace alternatives: `/a/{b,c}` becomes `/a/b` and `/a/c`.
fn expand_braces(path: &str) -> Vec<PathBuf> {
    let parts = path.split_once('{').and_then(|(before, rest)| {
        let (inside, after) = rest.split_once('}')?;
        Some((before, inside, after))
    });
    match parts {
        None => vec![path.into()],
        Some((before, inside, after)) => inside
            .split(',')
            .flat_map(|one| expand_braces(&format!("{before}{one}{after}")))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MYSQLD: &str = "/usr/sbin/mysqld";

    fn fake_root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let enabled = ("sys/module/apparmor/parameters/enabled", "Y\n");
        for (name, text) in files.iter().chain([&enabled]) {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        root
    }

    fn check(root: &tempfile::TempDir, dirs: &[&str]) -> Option<PreflightFinding> {
        let dirs: Vec<&Path> = dirs.iter().map(Path::new).collect();
        check_apparmor(root.path(), MYSQLD.as_ref(), &dirs)
    }

    #[test]
    fn suggests_missing_rules_until_added() {
        let packaged = "/usr/sbin/mysqld {\n  /var/lib/mysql/ r,\n  /var/lib/mysql/** rwk,\n}\n";
        let profiles = "/usr/sbin/mysqld (enforce)\n/usr/bin/man (enforce)\n";
        let loaded_profiles = "sys/kernel/security/apparmor/profiles";
        let root = fake_root(&[(loaded_profiles, profiles), (PROFILE_PATH, packaged)]);
        let dirs = ["/srv/q/n1", "/var/cache/quorate"];
        let finding = check(&root, &dirs).expect("a confined server should cause a warning");
        let lines: Vec<&str> = finding.advice.lines().skip(1).map(str::trim).collect();
        assert_eq!(
            lines,
            [
                "/{srv/q/n1,var/cache/quorate}/ r,",
                "/{srv/q/n1,var/cache/quorate}/** rwk,"
            ]
        );
        assert_eq!(check(&root, &["/var/lib/mysql/n1"]), None);
        std::fs::create_dir_all(root.path().join(LOCAL_RULES_PATH).parent().unwrap()).unwrap();
        std::fs::write(root.path().join(LOCAL_RULES_PATH), lines.join("\n")).unwrap();
        assert_eq!(check(&root, &dirs), None);
        let finding =
            check(&root, &["/srv/q/n2"]).expect("another directory should cause a warning");
        assert!(finding.advice.contains(" /srv/q/n2/** rwk,"), "{finding}");
    }

    #[test]
    fn warns_only_about_enforced_profile() {
        let complaining = "/usr/sbin/mysqld (complain)\n/usr/sbin/mysqld-debug (enforce)\n";
        let root = fake_root(&[("sys/kernel/security/apparmor/profiles", complaining)]);
        assert_eq!(check(&root, &["/srv/q"]), None);
        let root = fake_root(&[]);
        assert_eq!(check(&root, &["/srv/q"]), None, "no profile is installed");
        let root = fake_root(&[(PROFILE_PATH, "")]);
        assert!(
            check(&root, &["/srv/q"]).is_some(),
            "an installed profile counts if the loaded ones cannot be listed"
        );
        std::fs::write(
            root.path().join("sys/module/apparmor/parameters/enabled"),
            "N",
        )
        .unwrap();
        assert_eq!(check(&root, &["/srv/q"]), None);
    }
}
