//! Quoting for the shell commands that Quorate prints for the user to run.

use std::path::Path;

/// Formats a path, prefixing `./` if a command such as `scp` could mistake it for an option or for
/// `host:path`.
pub(crate) fn local(path: &Path) -> String {
    let text = path.display().to_string();
    match text.starts_with(['/', '.']) || !text.contains(':') && !text.starts_with('-') {
        true => text,
        false => format!("./{text}"),
    }
}

/// Quotes `word`, if necessary, so that a POSIX shell reads it as one literal argument.
pub(crate) fn shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/.:_-".contains(c);
    match !word.is_empty() && word.chars().all(plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_back_any_folder() {
        for path in [
            "cluster",
            "it's my \"folder\" $HOME `id`",
            "a:b",
            "-r",
            "/x y",
        ] {
            let word = shell(&local(Path::new(path)));
            let script = format!("printf %s {word}");
            let output = std::process::Command::new("sh")
                .args(["-c", &script])
                .output();
            let said = String::from_utf8(output.unwrap().stdout).unwrap();
            assert_eq!(said.strip_prefix("./").unwrap_or(&said), path);
            assert!(!said.starts_with('-') && (!said.contains(':') || said.contains('/')));
        }
    }
}
