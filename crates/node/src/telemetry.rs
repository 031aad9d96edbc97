//! Sets up logging for the node process.
//!
//! Log messages go through a bounded queue to a dedicated writer thread, so a slow disk or an
//! unread pipe never blocks the node. When the queue is full, messages are dropped and counted.

mod json;
mod queue;

use std::fs::{File, OpenOptions};
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tracing_subscriber::filter::ParseError;

use json::{JsonFormatter, JsonLine};
pub(crate) use queue::dropped_messages;
use queue::{LogQueue, LogQueueWriter};

/// How long the exiting process waits for its remaining log messages to be written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The format of log messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

/// An error from initializing logging or opening the log file.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    #[error("failed to open log file {}", file.display())]
    Open {
        file: PathBuf,
        source: std::io::Error,
    },
    #[error("failed to parse log filter `{filter}`")]
    Filter { filter: String, source: ParseError },
    #[error("logging is already initialized in this process")]
    AlreadyInitialized,
    #[error("failed to start the log writer thread")]
    Thread(#[source] std::io::Error),
}

/// A handle to the log writer thread. Dropping it at process exit waits briefly for the queued
/// messages to be written.
#[must_use]
pub struct LogWriterGuard(Arc<LogQueue>);

impl LogWriterGuard {
    /// Asks the writer thread to reopen the log file after log rotation, and returns immediately.
    /// If the file cannot be opened, logging continues to the old one.
    pub fn reopen(&self) {
        self.0.reopen();
    }
}

impl Drop for LogWriterGuard {
    fn drop(&mut self) {
        self.0.flush(EXIT_FLUSH_TIMEOUT);
    }
}

/// Initializes logging to the configured file, or else to standard error. Colours are used only for
/// text on a terminal. Panics are logged to the same place. Call this once per process.
pub fn init(
    log: &quorate_config::LogConfig,
    format: LogFormat,
) -> Result<LogWriterGuard, TelemetryError> {
    let filter = log
        .parsed_filter()
        .map_err(|source| TelemetryError::Filter {
            filter: log.filter.clone(),
            source,
        })?;
    let out = open_output(log.file.as_deref())?;
    let queue = Arc::new(LogQueue::default());
    let to_queue = queue.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(log.file.is_none() && std::io::stderr().is_terminal())
        .with_writer(move || LogQueueWriter(to_queue.clone()));
    let initialized = match format {
        LogFormat::Text => subscriber.try_init(),
        LogFormat::Json => subscriber.event_format(JsonFormatter).try_init(),
    };
    initialized.map_err(|_| TelemetryError::AlreadyInitialized)?;
    let (writer_queue, file) = (queue.clone(), log.file.clone());
    let reopen = move || match open_output(file.as_deref()) {
        Ok(out) => Some(out),
        Err(error) => {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to reopen the log file, still writing to the old one"
            );
            None
        }
    };
    let report_dropped = |lost| {
        tracing::warn!(
            lost,
            "dropped log messages because the log output was too slow or failed"
        )
    };
    std::thread::Builder::new()
        .name("messages".to_owned())
        .spawn(move || writer_queue.write_to(out, reopen, report_dropped))
        .map_err(TelemetryError::Thread)?;
    install_panic_hook(queue.clone(), format);
    Ok(LogWriterGuard(queue))
}

/// Formats an error as a line of the JSON log, for use while logging is not initialized.
#[must_use]
pub fn json_error_line(message: &str, error: &str) -> String {
    let mut line = JsonLine::error(message);
    line.add("error", error);
    line.finish()
}

fn open_output(file: Option<&Path>) -> Result<Box<dyn Write + Send>, TelemetryError> {
    let Some(file) = file else {
        return Ok(Box::new(std::io::stderr()));
    };
    let out: Result<File, _> = OpenOptions::new().create(true).append(true).open(file);
    let out = out.map_err(|source| TelemetryError::Open {
        file: file.to_owned(),
        source,
    })?;
    Ok(Box::new(out))
}

/// Installs a panic hook that writes to the log queue. The default hook writes directly to standard
/// error, and if that blocks, the panicking thread never gets to stop the node.
fn install_panic_hook(queue: Arc<LogQueue>, format: LogFormat) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        let trace = std::backtrace::Backtrace::capture();
        let trace = match trace.status() {
            std::backtrace::BacktraceStatus::Captured => format!("{trace}\n"),
            _ => String::new(),
        };
        let text = match format {
            LogFormat::Text => format!("thread '{name}' {panic}\n{trace}"),
            LogFormat::Json => {
                let mut line = JsonLine::error("thread panicked");
                line.add("thread", name);
                line.add("error", panic.to_string());
                line.add("backtrace", trace);
                line.finish()
            }
        };
        queue.push(text.as_bytes());
    }));
}
