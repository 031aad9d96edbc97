//! Locates the demo's directory and its nodes, for `quorate demo` and for the commands that connect
//! to a demo.

use std::path::{Path, PathBuf};

/// Name of the file that marks a directory as created by the demo, which allows `--fresh` to delete
/// it.
pub const MARKER_FILE: &str = "quorate-demo";

/// Returns the directory that the demo uses without `--dir`, or `None` if the user has no home
/// directory.
pub fn default_dir() -> Option<PathBuf> {
    Some(user_dir("XDG_STATE_HOME", ".local/state")?.join("quorate/demo"))
}

/// Returns an XDG base directory: the value of `variable`, or else `fallback` in the home
/// directory.
pub(super) fn user_dir(variable: &str, fallback: &str) -> Option<PathBuf> {
    let absolute = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    absolute(variable).or_else(|| absolute("HOME").map(|home| home.join(fallback)))
}

/// Returns the config files of the nodes of the demo in `dir`, ordered by node ID. The list is empty
/// if the directory holds no demo.
pub(crate) fn node_configs(dir: &Path) -> Vec<PathBuf> {
    if !dir.join(MARKER_FILE).is_file() {
        return Vec::new();
    }
    let files = (1..).map(|id: u16| dir.join(format!("n{id}/node.toml")));
    files.take_while(|file| file.is_file()).collect()
}

/// Returns the PID in `pid_file` if a process with that PID exists.
pub fn read_live_pid(pid_file: &Path) -> Option<u32> {
    let id: u32 = std::fs::read_to_string(pid_file)
        .ok()?
        .trim()
        .parse()
        .ok()?;
    Path::new(&format!("/proc/{id}")).exists().then_some(id)
}
