//! Gives each simulated machine the same share of the CPUs, however many processes it runs.
//!
//! Without this, Linux divides CPU time between process sessions (autogroups) or between threads. Either favours one of
//! the systems, because they differ in both numbers.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
const CLIENT_GROUP: &str = "client";
const SERVER_GROUPS: [&str; 3] = ["server1", "server2", "server3"];

/// Four control groups of equal weight below that of this process: three for the servers, and one for this process and
/// sysbench. Dropping the value removes them.
#[derive(Debug)]
pub(crate) struct CpuGroups {
    parent: PathBuf,
}

impl CpuGroups {
    pub(crate) fn create() -> anyhow::Result<Self> {
        Self::try_create().context(
            "failed to create control groups. With cgroup v2, start the benchmark with \
             `systemd-run --user --scope -p Delegate=yes`; with v1, run it as root. \
             --no-cpu-groups runs it without equal CPU shares",
        )
    }

    fn try_create() -> anyhow::Result<Self> {
        let membership = fs::read_to_string("/proc/self/cgroup")?;
        let parent = own_group(&membership).context("this process has no CPU controller")?;
        let groups = Self { parent };
        for name in SERVER_GROUPS.into_iter().chain([CLIENT_GROUP]) {
            fs::create_dir(groups.path(name))?;
        }
        move_process(&groups.path(CLIENT_GROUP), std::process::id())?;
        // Only cgroup v2 has this file. It can be written once the parent has no process of its own.
        let controllers = groups.parent.join("cgroup.subtree_control");
        if controllers.exists() {
            fs::write(controllers, "+cpu")?;
        }
        Ok(groups)
    }

    /// Moves a process with all its threads to a server's machine, counted from 0.
    pub(crate) fn assign(&self, machine: usize, pid: u32) -> anyhow::Result<()> {
        move_process(&self.path(SERVER_GROUPS[machine]), pid)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.parent
            .join(format!("versus-{}-{name}", std::process::id()))
    }
}

impl Drop for CpuGroups {
    fn drop(&mut self) {
        // This fails with cgroup v2, where systemd removes the groups together with the scope.
        let _ = move_process(&self.parent, std::process::id());
        for name in SERVER_GROUPS.into_iter().chain([CLIENT_GROUP]) {
            let _ = fs::remove_dir(self.path(name));
        }
    }
}

fn move_process(group: &Path, pid: u32) -> anyhow::Result<()> {
    fs::write(group.join("cgroup.procs"), pid.to_string())
        .with_context(|| format!("failed to move process {pid} to {}", group.display()))
}

/// Returns the directory of the group with the CPU controller, given the content of `/proc/self/cgroup`.
fn own_group(membership: &str) -> Option<PathBuf> {
    let find = |controller: &str| {
        membership.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            let has_controller = controllers.split(',').any(|name| name == controller);
            has_controller.then(|| Path::new(CGROUP_ROOT).join(controllers).join(path))
        })
    };
    // The line for cgroup v2 names no controller.
    find("cpu").or_else(|| find(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_own_group_with_both_cgroup_versions() {
        let hybrid = own_group("0::/b\n3:cpuset:/\n2:cpu,cpuacct:/a\n");
        assert_eq!(hybrid, Some("/sys/fs/cgroup/cpu,cpuacct/a".into()));
        assert_eq!(own_group("0::/b\n"), Some("/sys/fs/cgroup/b".into()));
        assert_eq!(own_group("3:cpuset:/\n"), None);
    }
}
