//! Lists the files of a backup and streams them to the client with CRC32 checksums.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_storage::free_bytes;
use quorate_wire::v1::copy_data_reply::Reply;
use quorate_wire::v1::{CopiedFile, CopyDataReply};
use tokio::sync::mpsc;
use tonic::Status;

use super::BackupStreamItem;

/// Maximum number of file bytes in one message.
const CHUNK_BYTES: usize = 256 << 10;
/// Disk space that a backup must leave free, because mysqld and the Raft log keep writing while the
/// temporary copy exists.
const RESERVED_DISK_BYTES: u64 = 256 << 20;

/// The subdirectories and files below a directory, with paths relative to it and file sizes in
/// bytes.
#[derive(Debug, Default)]
pub(super) struct DirListing {
    pub(super) dirs: Vec<String>,
    pub(super) files: Vec<(String, u64)>,
}

impl DirListing {
    pub(super) fn read(root: &Path) -> io::Result<Self> {
        let mut listing = Self::default();
        let mut pending = vec![PathBuf::new()];
        while let Some(dir) = pending.pop() {
            for entry in std::fs::read_dir(root.join(&dir))? {
                let entry = entry?;
                let path = dir.join(entry.file_name());
                let name = path.to_str().ok_or(io::ErrorKind::InvalidFilename)?;
                let kind = entry.file_type()?;
                if kind.is_dir() {
                    listing.dirs.push(name.to_owned());
                    pending.push(path);
                } else if kind.is_file() {
                    let bytes = entry.metadata()?.len();
                    listing.files.push((name.to_owned(), bytes));
                }
            }
        }
        listing.dirs.sort();
        listing.files.sort();
        Ok(listing)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }
}

/// Checks that the file system has room for a copy of the data directory `data`. The error states
/// the required and the available space.
pub(super) fn check_free_space(data: &Path) -> Result<(), Status> {
    let listing = DirListing::read(data)
        .map_err(|error| internal_error("read the data directory", &error))?;
    let is_copied = |name: &str| {
        let file = name.rsplit('/').next().unwrap_or(name);
        file.ends_with(".ibd")
            || ["ibdata", "undo_"]
                .iter()
                .any(|start| file.starts_with(start))
    };
    let copied = listing.files.iter().filter(|(name, _)| is_copied(name));
    let required = copied.map(|(_, bytes)| bytes).sum::<u64>() + RESERVED_DISK_BYTES;
    let free = free_bytes(data)
        .map_err(|error| internal_error("determine the free disk space", &error))?;
    match free >= required {
        true => Ok(()),
        false => Err(Status::failed_precondition(format!(
            "the backup needs {} MiB next to the data directory, but only {} MiB are free: free up \
             disk space, or take the backup from another node",
            required >> 20,
            free >> 20
        ))),
    }
}

/// Sends one message to the client. Blocks while the response channel is full.
pub(super) fn send_reply(
    replies: &mpsc::Sender<BackupStreamItem>,
    reply: Reply,
) -> Result<(), Status> {
    let reply = CopyDataReply { reply: Some(reply) };
    let disconnected = |_| Status::cancelled("the backup client disconnected");
    replies.blocking_send(Ok(reply)).map_err(disconnected)
}

/// Sends each file as a header, data chunks and a CRC32. Blocks while the response channel is full.
pub(super) fn send_files(
    root: &Path,
    files: &[(String, u64)],
    replies: &mpsc::Sender<BackupStreamItem>,
) -> Result<(), Status> {
    let send = |reply| send_reply(replies, reply);
    for (path, bytes) in files {
        send(Reply::File(CopiedFile {
            path: path.clone(),
            bytes: *bytes,
        }))?;
        let read = |error| internal_error(&format!("read {path}"), &error);
        let mut file = File::open(root.join(path)).map_err(read)?;
        let mut crc32 = crc32fast::Hasher::new();
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let len = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            if len.map_err(read)? == 0 {
                break;
            }
            crc32.update(&chunk);
            send(Reply::Data(Bytes::from(chunk)))?;
        }
        send(Reply::FileCrc32(crc32.finalize()))?;
    }
    Ok(())
}

fn internal_error(action: &str, error: &io::Error) -> Status {
    Status::internal(format!("failed to {action}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_complete_files_with_checksums() {
        let root = tempfile::tempdir().unwrap();
        let large: Vec<u8> = (0..CHUNK_BYTES + 5).map(|i| i as u8).collect();
        std::fs::create_dir_all(root.path().join("app/empty")).unwrap();
        std::fs::write(root.path().join("app/t.ibd"), &large).unwrap();
        std::fs::write(root.path().join("ibdata1"), "").unwrap();
        let listing = DirListing::read(root.path()).unwrap();
        assert_eq!(listing.dirs, ["app", "app/empty"]);
        assert_eq!(listing.bytes(), large.len() as u64);

        let (replies, mut receiver) = mpsc::channel(100);
        send_files(root.path(), &listing.files, &replies).unwrap();
        drop(replies);
        let mut files = Vec::new();
        while let Some(reply) = receiver.blocking_recv() {
            match reply.unwrap().reply.unwrap() {
                Reply::File(file) => files.push((file.path, file.bytes, Vec::new(), 0)),
                Reply::Data(data) => files.last_mut().unwrap().2.extend_from_slice(&data),
                Reply::FileCrc32(crc32) => files.last_mut().unwrap().3 = crc32,
                other => panic!("{other:?}"),
            }
        }
        let expected = [("app/t.ibd", large), ("ibdata1", Vec::new())];
        let expected = expected.map(|(path, bytes)| {
            let (len, crc32) = (bytes.len() as u64, crc32fast::hash(&bytes));
            (path.to_owned(), len, bytes, crc32)
        });
        assert_eq!(files, expected);
    }
}
