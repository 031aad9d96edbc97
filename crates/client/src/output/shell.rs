//! Quoting for the shell commands that Quorate prints for the user to run.

use std::path::Path;

/// Formats a path, prefixing `./` if a command such as `scp` could mistake it for an option or for
/// `host:path`.
pub fn local_path_arg(path: &Path) -> String {
    let text = path.display().to_string();
    match text.starts_with(['/', '.']) || !text.contains(':') && !text.starts_with('-') {
        true => text,
        false => format!("./{text}"),
    }
}

/// Quotes `arg`, if necessary, so that a POSIX shell reads it as one literal argument.
pub fn shell_quote(arg: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "/.:_-".contains(c);
    match !arg.is_empty() && arg.chars().all(is_safe) {
        true => arg.to_owned(),
        false => format!("'{}'", arg.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_paths_round_trip_through_shell() {
        for path in [
            "cluster",
            "it's my \"folder\" $HOME `id`",
            "a:b",
            "-r",
            "/x y",
        ] {
            let arg = shell_quote(&local_path_arg(Path::new(path)));
            let script = format!("printf %s {arg}");
            let output = std::process::Command::new("sh")
                .args(["-c", &script])
                .output();
            let printed = String::from_utf8(output.unwrap().stdout).unwrap();
            assert_eq!(printed.strip_prefix("./").unwrap_or(&printed), path);
            assert!(!printed.starts_with('-') && (!printed.contains(':') || printed.contains('/')));
        }
    }
}
