//! Why a server does not start, in its own words.

use crate::child::short_lived;
use crate::host::HostError;
use crate::run::local_host::{LocalHost, at};
use crate::settings::Settings;

/// "ready for connections": what goes wrong from here on did not keep it from starting.
const READY: &str = "[MY-010931]";
/// A server that fails says so within its first lines.
const BYTES_MAX: u64 = 1 << 20;

/// The first error of a server that never was ready: those after it follow from it.
pub(crate) fn first_error(log: &str) -> Option<String> {
    if log.contains(READY) {
        return None;
    }
    let Some((_, error)) = log.lines().find_map(|line| line.split_once("[ERROR] ")) else {
        // Whoever starts the server, and the system's loader, say why in a line of their own.
        let own = |line: &&str| !line.trim().is_empty() && !line.contains("] [");
        return log.lines().rfind(own).map(str::to_owned);
    };
    // In front of the text are a number and a part of the server, each in brackets.
    let text = error.splitn(3, "] ").last()?;
    Some(text.trim().trim_end_matches('.').to_owned())
}

impl LocalHost {
    /// What this server has against its options, if anything. It looks at them and ends: nothing is
    /// read of the data folder, which need not exist, and nothing is written.
    pub async fn refused_options(&self, settings: &Settings) -> Result<Option<String>, HostError> {
        let argv = self.argv(settings);
        let output = short_lived(&argv).arg("--validate-config").output().await;
        let output = output.map_err(at("run", argv[0].as_ref()))?;
        if output.status.success() {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&output.stderr);
        let last = text.lines().last().unwrap_or("it does not say why");
        Ok(Some(first_error(&text).unwrap_or_else(|| last.to_owned())))
    }

    /// Why the server that was started last does not run, if it never was ready.
    pub(crate) fn read_start_error(&self) -> Option<String> {
        use std::io::{Read, Seek, SeekFrom};
        let from = (*self.log_from.lock().expect("no panic while it is held"))?;
        let mut log = std::fs::File::open(&self.options().log_file).ok()?;
        log.seek(SeekFrom::Start(from)).ok()?;
        let mut bytes = Vec::new();
        log.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
        first_error(&String::from_utf8_lossy(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::first_error;

    #[test]
    fn the_first_error_of_a_server_that_was_never_ready_is_why() {
        let log = "\
2026-01-01T00:00:00.332118Z 0 [Warning] [MY-011810] [Server] Insecure configuration
2026-01-01T00:00:00.336023Z 0 [ERROR] [MY-000067] [Server] unknown variable 'nonsense=[1] 2'.
2026-01-01T00:00:00.336910Z 0 [ERROR] [MY-010119] [Server] Aborting
";
        let why = first_error(log);
        assert_eq!(why.as_deref(), Some("unknown variable 'nonsense=[1] 2'"));
        let ready =
            "2026-01-01T00:00:01Z 0 [System] [MY-010931] [Server] mysqld: ready for connections.";
        assert_eq!(first_error(&format!("{log}{ready}")), None);
        let starting = "2026-01-01T00:00:01Z 0 [System] [MY-010116] [Server] starting";
        assert_eq!(first_error(starting), None);
        let own = "quorate: become the server: no such file";
        let why = first_error(&format!("{starting}\n{own}\n"));
        assert_eq!(why.as_deref(), Some(own));
    }
}
