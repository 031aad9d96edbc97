//! A bounded queue between the threads that log messages and the thread that writes them.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Capacity of the queue in bytes. It holds a few thousand messages, so a briefly slow reader loses
/// none.
const CAPACITY_BYTES: usize = 1 << 20;

/// Number of log messages that this process has dropped since it started.
static DROPPED_MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Returns the number of log messages that this process has dropped because the queue was full or a
/// write failed.
pub(crate) fn dropped_messages() -> u64 {
    DROPPED_MESSAGES.load(Ordering::Relaxed)
}

/// A bounded queue of log messages that wait to be written. Adding a message never waits for the
/// output, which may be an unread pipe or a hung disk.
#[derive(Default)]
pub(super) struct LogQueue {
    /// The queue's contents. The lock is never held while writing to the output.
    state: Mutex<LogQueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct LogQueueState {
    messages: VecDeque<Vec<u8>>,
    bytes: usize,
    is_writing: bool,
    /// Whether the writer thread should reopen the log file.
    reopen_requested: bool,
    /// Number of messages dropped since the last warning about dropped messages.
    lost: u64,
}

impl LogQueueState {
    fn record_drop(&mut self) {
        self.lost += 1;
        DROPPED_MESSAGES.fetch_add(1, Ordering::Relaxed);
    }
}

/// The next action of the log writer thread.
enum LogWriterThreadAction {
    Reopen,
    /// Write this message. The number is how many dropped messages to report.
    Write(Vec<u8>, u64),
}

impl LogQueue {
    pub(super) fn reopen(&self) {
        self.state.lock().reopen_requested = true;
        self.changed.notify_all();
    }

    pub(super) fn push(&self, message: &[u8]) {
        let mut state = self.state.lock();
        if !state.messages.is_empty() && state.bytes + message.len() > CAPACITY_BYTES {
            state.record_drop();
            return;
        }
        state.bytes += message.len();
        state.messages.push_back(message.to_owned());
        self.changed.notify_all();
    }

    /// Writes queued messages to `out` forever.
    ///
    /// `reopen` returns the new output after log rotation, or `None` to keep the current one.
    /// `report_dropped` logs the number of dropped messages, and is called once the queue has room again.
    pub(super) fn write_to<W: Write>(
        &self,
        mut out: W,
        reopen: impl Fn() -> Option<W>,
        report_dropped: impl Fn(u64),
    ) {
        loop {
            let (message, lost) = match self.next_action() {
                LogWriterThreadAction::Write(message, lost) => (message, lost),
                LogWriterThreadAction::Reopen => {
                    out = reopen().unwrap_or(out);
                    continue;
                }
            };
            if lost > 0 {
                report_dropped(lost);
            }
            let written = out.write_all(&message).and_then(|()| out.flush());
            let mut state = self.state.lock();
            if written.is_err() {
                state.record_drop();
            }
            state.is_writing = false;
            self.changed.notify_all();
        }
    }

    fn next_action(&self) -> LogWriterThreadAction {
        let mut state = self.state.lock();
        loop {
            if std::mem::take(&mut state.reopen_requested) {
                return LogWriterThreadAction::Reopen;
            }
            if let Some(message) = state.messages.pop_front() {
                state.bytes -= message.len();
                state.is_writing = true;
                let has_room = state.bytes < CAPACITY_BYTES / 2;
                let lost = if has_room {
                    std::mem::take(&mut state.lost)
                } else {
                    0
                };
                return LogWriterThreadAction::Write(message, lost);
            }
            self.changed.wait(&mut state);
        }
    }

    /// Waits until all queued messages are written, or until `timeout` has elapsed.
    pub(super) fn flush(&self, timeout: Duration) {
        let is_pending = |state: &mut LogQueueState| state.is_writing || !state.messages.is_empty();
        self.changed
            .wait_while_for(&mut self.state.lock(), is_pending, timeout);
    }
}

/// An `io::Write` adapter that adds each write to the log queue as one message.
pub(super) struct LogQueueWriter(pub(super) Arc<LogQueue>);

impl Write for LogQueueWriter {
    fn write(&mut self, message: &[u8]) -> std::io::Result<usize> {
        self.0.push(message);
        Ok(message.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    const LINE: usize = 1000;

    fn line(number: usize) -> String {
        format!("{number:0width$}\n", width = LINE - 1)
    }

    #[test]
    fn unread_pipe_does_not_block_and_drops_are_counted() {
        let (reader, writer) = std::io::pipe().unwrap();
        let queue = Arc::new(LogQueue::default());
        let (writing, report_queue) = (queue.clone(), queue.clone());
        let report_dropped = move |lost| report_queue.push(format!("lost {lost}\n").as_bytes());
        std::thread::Builder::new()
            .spawn(move || writing.write_to(writer, || None, report_dropped))
            .unwrap();

        // Far more than the pipe and the queue can hold.
        let sent = 2 * CAPACITY_BYTES / LINE;
        for number in 0..sent {
            queue.push(line(number).as_bytes());
        }
        queue.flush(Duration::from_millis(10));
        let lost = dropped_messages();
        assert!(lost > 0);

        // Once the pipe is read, the retained messages arrive in order, followed by the number of
        // dropped ones.
        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let mut kept: Vec<usize> = Vec::new();
        let report = lines.find(|line| match line.parse() {
            Ok(number) => {
                kept.push(number);
                false
            }
            Err(_) => true,
        });
        assert_eq!(report, Some(format!("lost {lost}")));
        assert_eq!(kept.len() as u64 + lost, sent as u64);
        assert!(kept.is_sorted());
        queue.push(b"the last word\n");
        queue.flush(Duration::from_secs(60));
        assert_eq!(lines.next().as_deref(), Some("the last word"));
    }

    #[test]
    fn reopens_log_file_or_keeps_old_one_on_failure() {
        let dir = tempfile::tempdir().unwrap();
        let (file, moved) = (dir.path().join("log"), dir.path().join("log.1"));
        let open = {
            let file = file.clone();
            move || {
                let mut options = std::fs::OpenOptions::new();
                options.create(true).append(true).open(&file).ok()
            }
        };
        let queue = Arc::new(LogQueue::default());
        let (writing, first) = (queue.clone(), open().unwrap());
        std::thread::Builder::new()
            .spawn(move || writing.write_to(first, open, |_| {}))
            .unwrap();
        let log = |text: &str| {
            queue.push(text.as_bytes());
            queue.flush(Duration::from_secs(60));
        };
        log("one\n");
        std::fs::rename(&file, &moved).unwrap();
        log("two\n");
        queue.reopen();
        log("three\n");
        // A directory at the log file's path makes reopening fail.
        std::fs::rename(&file, dir.path().join("log.2")).unwrap();
        std::fs::create_dir(&file).unwrap();
        queue.reopen();
        log("four\n");
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(read("log.1"), "one\ntwo\n");
        assert_eq!(read("log.2"), "three\nfour\n");
    }
}
