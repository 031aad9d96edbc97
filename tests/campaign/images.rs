//! Takes and restores copies of a node's directories, to imitate VM or disk snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_tests::{Cluster, Signal};
use quorate_types::NodeId;

/// Files that images exclude, because they belong to a running process or to the test itself.
const EXCLUDED_FILES: &[&str] = &[
    "node.toml",
    "quorate.log",
    "mysqld.log",
    "quorate.pid",
    "mysqld.pid",
    "mysql.sock",
    "mysql.sock.lock",
];

/// The most recent disk image of each node.
#[derive(Default)]
pub(crate) struct DiskImages {
    paths: BTreeMap<NodeId, PathBuf>,
}

impl DiskImages {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.paths.contains_key(&node)
    }

    /// Copies a node's files into a new image. A running node is paused during the copy, so that
    /// the image is crash-consistent. Does nothing during a clone, because the temporary mysqld of
    /// the clone would keep writing.
    ///
    /// # Panics
    /// Panics if the files cannot be copied.
    pub(crate) fn take(&mut self, cluster: &Cluster, id: NodeId) {
        let node = cluster.node(id);
        if node.cloning_mysqld_pid().is_some() {
            return;
        }
        let image = cluster.dir.join("images").join(id.to_string());
        if image.exists() {
            std::fs::remove_dir_all(&image).expect("failed to remove the previous disk image");
        }
        std::fs::create_dir_all(&image).expect("failed to create the disk image directory");
        let signal = |signal| {
            if node.pid().is_some() {
                node.signal(signal);
            }
            node.try_signal_mysqld(signal);
        };
        signal(Signal::STOP);
        for name in list_included_files(&node.dir) {
            copy(&node.dir.join(name), &image);
        }
        signal(Signal::CONT);
        self.paths.insert(id, image);
    }

    /// Replaces a node's files with its most recent image. The node must not be running.
    ///
    /// # Panics
    /// Panics if the node has no image, or if the files cannot be copied.
    pub(crate) fn restore(&self, cluster: &Cluster, id: NodeId) {
        let node = cluster.node(id);
        for name in list_included_files(&node.dir) {
            let path = node.dir.join(name);
            assert!(
                node.owns(&path),
                "refusing to delete {}: it does not belong to the node",
                path.display()
            );
            match path.is_dir() {
                true => std::fs::remove_dir_all(&path)
                    .expect("failed to delete a directory of the node"),
                false => std::fs::remove_file(&path).expect("failed to delete a file of the node"),
            }
        }
        let image = &self.paths[&id];
        for name in list_included_files(image) {
            copy(&image.join(name), &node.dir);
        }
    }
}

fn list_included_files(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("failed to list a node or image directory");
    let names = entries.map(|entry| entry.expect("failed to read a directory entry").file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned());
    names
        .filter(|name| !EXCLUDED_FILES.contains(&name.as_str()))
        .collect()
}

/// Copies recursively, preserving permissions, owners and sparse files. Only its owner can access a
/// MySQL data directory.
fn copy(from: &Path, into: &Path) {
    let status = Command::new("cp")
        .args(["-a", "--reflink=auto", "--sparse=always"])
        .arg(from)
        .arg(into)
        .status();
    let status = status.expect("failed to run cp");
    assert!(
        status.success(),
        "failed to copy {}: cp ended with {status}",
        from.display()
    );
}
