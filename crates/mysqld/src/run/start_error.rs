//! Extracts the reason for a failed start from the output of mysqld.

use crate::child::short_lived_command;
use crate::host::DatadirOrProcessError;
use crate::run::exit_cause::READY_MESSAGE_CODE;
use crate::run::local_host::{LocalMysqldManager, io_error};
use crate::settings::MysqldSettings;

/// The code of "Aborting", which gives no reason.
const ABORT_MESSAGE_CODE: &str = "[MY-010119]";
/// The maximum number of log bytes to search. A startup error appears within the first lines.
const LOG_SCAN_BYTES_MAX: u64 = 1 << 20;

/// Returns the first error in the log of a mysqld that never became ready. Later errors are
/// consequences of the first.
pub(crate) fn first_error(log: &str) -> Option<String> {
    if log.contains(READY_MESSAGE_CODE) {
        return None;
    }
    // The launcher, the dynamic loader and mysqld's earliest checks print plain lines, not MySQL's log format.
    let plain_line = log
        .lines()
        .rfind(|line| !line.trim().is_empty() && !line.contains("] ["));
    let error = log.lines().find_map(|line| line.split_once("[ERROR] "));
    let Some((_, error)) =
        error.filter(|(_, error)| plain_line.is_none() || !error.starts_with(ABORT_MESSAGE_CODE))
    else {
        return plain_line.map(str::to_owned);
    };
    // Skip the error code and the subsystem, which precede the message in brackets.
    let text = error.splitn(3, "] ").last()?;
    Some(text.trim().trim_end_matches('.').to_owned())
}

impl LocalMysqldManager {
    /// Runs `mysqld --validate-config`, and returns its error if it rejects the options. This
    /// writes nothing and does not read the data directory, which need not exist.
    pub async fn validate_options(
        &self,
        settings: &MysqldSettings,
    ) -> Result<Option<String>, DatadirOrProcessError> {
        let argv = self.argv(settings);
        let output = short_lived_command(&argv)
            .arg("--validate-config")
            .output()
            .await;
        let output = output.map_err(io_error("run", argv[0].as_ref()))?;
        if output.status.success() {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&output.stderr);
        let last = text
            .lines()
            .last()
            .unwrap_or("mysqld printed no error message");
        Ok(Some(first_error(&text).unwrap_or_else(|| last.to_owned())))
    }

    /// Returns the startup error of the most recently started mysqld, if it never became ready.
    pub(crate) fn read_start_error(&self) -> Option<String> {
        use std::io::{Read, Seek, SeekFrom};
        let offset = (*self.log_start_offset.lock())?;
        let mut log = std::fs::File::open(&self.options().log_file).ok()?;
        log.seek(SeekFrom::Start(offset)).ok()?;
        let mut bytes = Vec::new();
        log.take(LOG_SCAN_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        first_error(&String::from_utf8_lossy(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::first_error;

    #[test]
    fn reports_first_error_unless_server_became_ready() {
        let log = "\
2026-01-01T00:00:00.332118Z 0 [Warning] [MY-011810] [Server] Insecure configuration
2026-01-01T00:00:00.336023Z 0 [ERROR] [MY-000067] [Server] unknown variable 'nonsense=[1] 2'.
2026-01-01T00:00:00.336910Z 0 [ERROR] [MY-010119] [Server] Aborting
";
        let reason = first_error(log);
        assert_eq!(reason.as_deref(), Some("unknown variable 'nonsense=[1] 2'"));
        let ready =
            "2026-01-01T00:00:01Z 0 [System] [MY-010931] [Server] mysqld: ready for connections.";
        assert_eq!(first_error(&format!("{log}{ready}")), None);
        let starting = "2026-01-01T00:00:01Z 0 [System] [MY-010116] [Server] starting";
        assert_eq!(first_error(starting), None);
        let launcher_error = "quorate: become the server: no such file";
        let reason = first_error(&format!("{starting}\n{launcher_error}\n"));
        assert_eq!(reason.as_deref(), Some(launcher_error));
    }
}
