//! Tasks that poll files: the certificates, and mysqld's error log.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_config::Config;
use rustix::process::{Signal, getpid, kill_process};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(2);
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(500);
const LOG_READ_BYTES: u64 = 64 << 10;

/// Returns a task that sends SIGHUP to this process when the certificates have changed since this
/// call. It compares contents, because platforms replace files by swapping symbolic links.
pub(super) fn reload_changed_certificates(config: &Config) -> impl Future<Output = ()> + use<> {
    let files = config.tls.iter().flat_map(|tls| {
        [&tls.ca, &tls.cert, &tls.key]
            .into_iter()
            .chain(&tls.proxy_ca)
    });
    let files = files
        .chain(&config.applications.cert)
        .chain(&config.applications.key);
    let files: Vec<_> = files.cloned().collect();
    let read = move || -> Vec<_> { files.iter().map(|file| std::fs::read(file).ok()).collect() };
    let mut loaded = read();
    async move {
        let mut previous = loaded.clone();
        while let Ok(current) = spawn_blocking(read.clone()).await {
            // Wait until the files are stable, because a key may be written after its certificate.
            if current == previous
                && current != loaded
                && kill_process(getpid(), Signal::HUP).is_ok()
            {
                loaded.clone_from(&current);
            }
            previous = current;
            sleep(CERTIFICATE_POLL_INTERVAL).await;
        }
    }
}

/// Returns a task that logs each line that is appended to `file` after this call. mysqld keeps
/// writing to the file, because the node reads the causes of failed starts from it.
pub(super) fn forward_log(file: PathBuf) -> impl Future<Output = ()> {
    let mut offset = file.metadata().map_or(0, |metadata| metadata.len());
    async move {
        loop {
            sleep(LOG_POLL_INTERVAL).await;
            let file = file.clone();
            if let Ok(Ok((text, next))) = spawn_blocking(move || read_lines(&file, offset)).await {
                offset = next;
                for line in text.lines() {
                    tracing::info!(target: "mysqld", "{line}");
                }
            }
        }
    }
}

/// Returns the complete lines from `offset` on, and the offset after them. Starts at the beginning
/// if the file has been truncated.
fn read_lines(file: &Path, offset: u64) -> io::Result<(String, u64)> {
    let mut file = File::open(file)?;
    let offset = if file.metadata()?.len() < offset {
        0
    } else {
        offset
    };
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::new();
    let is_full = file.take(LOG_READ_BYTES).read_to_end(&mut bytes)? as u64 == LOG_READ_BYTES;
    match bytes.iter().rposition(|byte| *byte == b'\n') {
        Some(last) => bytes.truncate(last + 1),
        None if is_full => {}
        None => bytes.clear(),
    }
    Ok((
        String::from_utf8_lossy(&bytes).into_owned(),
        offset + bytes.len() as u64,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_complete_lines_and_survives_truncation() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |offset| read_lines(file.path(), offset).unwrap();
        std::fs::write(&file, "a\nb\nunfinished").unwrap();
        assert_eq!(read(2), ("b\n".to_owned(), 4));
        assert_eq!(read(4), (String::new(), 4));
        assert_eq!(read(100), ("a\nb\n".to_owned(), 4));
        std::fs::write(&file, "x".repeat(100_000)).unwrap();
        assert_eq!(read(0).1, LOG_READ_BYTES);
    }
}
