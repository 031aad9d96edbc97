//! Checks whether AppArmor lets mysqld use the node's directories. The profile that ships with
//! MySQL's packages allows only the distribution's default paths.

use std::path::{Path, PathBuf};

use crate::session::preflight::{CheckFinding, Severity};

const PROFILE: &str = "etc/apparmor.d/usr.sbin.mysqld";
const LOCAL: &str = "etc/apparmor.d/local/usr.sbin.mysqld";

/// Returns a warning, with the rules to add, if AppArmor denies the mysqld at `executable` access
/// to any of `folders`. `root` is the file system root, which tests replace.
#[must_use]
pub fn confinement(root: &Path, executable: &Path, folders: &[&Path]) -> Option<CheckFinding> {
    if !is_confined(root, executable) {
        return None;
    }
    let read = |name| std::fs::read_to_string(root.join(name)).unwrap_or_default();
    let rules = read(PROFILE) + &read(LOCAL);
    let closed = |folder: &&&Path| !rules.lines().any(|line| opens(line, folder));
    let closed: Vec<&str> = folders
        .iter()
        .filter(closed)
        .filter_map(|folder| folder.to_str()?.strip_prefix('/'))
        .collect();
    let names = match closed[..] {
        [] => return None,
        [one] => format!("/{one}"),
        _ => format!("/{{{}}}", closed.join(",")),
    };
    Some(CheckFinding::new(
        Severity::Warns,
        format!(
            "the AppArmor profile of {} does not allow access to {names}",
            executable.display()
        ),
        format!(
            "add two lines to /{LOCAL}, then run `apparmor_parser -r /{PROFILE}`:\n      {names}/ r,\n      \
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
                && root.join(PROFILE).exists()
                && !disabled.exists()
        }
    }
}

/// Returns whether the profile rule `line` grants write access below `folder`. Understands rules
/// like `/path/** rwk,`, including brace alternatives.
fn opens(line: &str, folder: &Path) -> bool {
    let Some((path, access)) = line.trim().rsplit_once(char::is_whitespace) else {
        return false;
    };
    let Some(path) = path.trim().strip_suffix("/**") else {
        return false;
    };
    access.contains('w')
        && alternatives(path)
            .iter()
            .any(|open| folder.starts_with(open))
}

/// Expands brace alternatives: `/a/{b,c}` becomes `/a/b` and `/a/c`.
fn alternatives(path: &str) -> Vec<PathBuf> {
    let parts = path.split_once('{').and_then(|(before, rest)| {
        let (inside, after) = rest.split_once('}')?;
        Some((before, inside, after))
    });
    match parts {
        None => vec![path.into()],
        Some((before, inside, after)) => inside
            .split(',')
            .flat_map(|one| alternatives(&format!("{before}{one}{after}")))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MYSQLD: &str = "/usr/sbin/mysqld";

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let enabled = ("sys/module/apparmor/parameters/enabled", "Y\n");
        for (name, text) in files.iter().chain([&enabled]) {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        root
    }

    fn find(root: &tempfile::TempDir, folders: &[&str]) -> Option<CheckFinding> {
        let folders: Vec<&Path> = folders.iter().map(Path::new).collect();
        confinement(root.path(), MYSQLD.as_ref(), &folders)
    }

    #[test]
    fn the_two_lines_that_a_confined_server_lacks_are_named_until_they_are_there() {
        let packaged = "/usr/sbin/mysqld {\n  /var/lib/mysql/ r,\n  /var/lib/mysql/** rwk,\n}\n";
        let profiles = "/usr/sbin/mysqld (enforce)\n/usr/bin/man (enforce)\n";
        let in_force = "sys/kernel/security/apparmor/profiles";
        let root = machine(&[(in_force, profiles), (PROFILE, packaged)]);
        let folders = ["/srv/q/n1", "/var/cache/quorate"];
        let found = find(&root, &folders).expect("a confined server should cause a warning");
        let lines: Vec<&str> = found.advice.lines().skip(1).map(str::trim).collect();
        assert_eq!(
            lines,
            [
                "/{srv/q/n1,var/cache/quorate}/ r,",
                "/{srv/q/n1,var/cache/quorate}/** rwk,"
            ]
        );
        assert_eq!(find(&root, &["/var/lib/mysql/n1"]), None);
        std::fs::create_dir_all(root.path().join(LOCAL).parent().unwrap()).unwrap();
        std::fs::write(root.path().join(LOCAL), lines.join("\n")).unwrap();
        assert_eq!(find(&root, &folders), None);
        let found = find(&root, &["/srv/q/n2"]).expect("another directory should cause a warning");
        assert!(found.advice.contains(" /srv/q/n2/** rwk,"), "{found}");
    }

    #[test]
    fn a_server_that_no_profile_is_for_may_open_anything() {
        let complaining = "/usr/sbin/mysqld (complain)\n/usr/sbin/mysqld-debug (enforce)\n";
        let root = machine(&[("sys/kernel/security/apparmor/profiles", complaining)]);
        assert_eq!(find(&root, &["/srv/q"]), None);
        let root = machine(&[]);
        assert_eq!(find(&root, &["/srv/q"]), None, "no profile is installed");
        let root = machine(&[(PROFILE, "")]);
        assert!(
            find(&root, &["/srv/q"]).is_some(),
            "an installed profile counts if the loaded ones cannot be listed"
        );
        std::fs::write(
            root.path().join("sys/module/apparmor/parameters/enabled"),
            "N",
        )
        .unwrap();
        assert_eq!(find(&root, &["/srv/q"]), None);
    }
}
