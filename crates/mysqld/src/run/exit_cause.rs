//! Finds out why a mysqld has exited, from its exit status and from the crash report in its log.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use crate::host::ExitCause;

/// The code of mysqld's "ready for connections" message. If it was logged, the startup succeeded.
pub(super) const READY_MESSAGE_CODE: &str = "[MY-010931]";
/// The length of the log's end that is searched. A report quotes the query, which can make it longer than this.
const LOG_TAIL_BYTES: u64 = 1 << 20;
/// Follows the time in the first line of a crash report.
const REPORT_START: &str = " UTC - mysqld got signal ";
const CONNECTION_ID: &str = "Connection ID (thread ID): ";

/// Returns the cause of an exit. `was_killed` is whether another process than this node has sent SIGKILL.
pub(crate) fn read_exit_cause(log_file: &Path, was_killed: bool) -> ExitCause {
    read_tail(log_file).map_or(ExitCause::Unknown, |log| parse(&log, was_killed))
}

fn read_tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES),
    ))?;
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A report may quote a query, but on one line, and so a query cannot imitate a line of the report.
fn parse(log: &str, was_killed: bool) -> ExitCause {
    let (mut reports, mut connections) = (0, Vec::new());
    for line in log.lines() {
        // Without a query, the id continues its line.
        let line = line.strip_prefix("Query (0): ").unwrap_or(line);
        if line.starts_with("Query (") {
            continue;
        } else if line.contains(READY_MESSAGE_CODE) {
            (reports, connections) = (0, Vec::new());
        } else if line.contains(REPORT_START) {
            reports += 1;
        } else if let Some(id) = line.strip_prefix(CONNECTION_ID) {
            // A background thread has the id 0, or none.
            connections.extend(id.parse::<u32>().ok().filter(|id| *id != 0));
        }
    }
    match reports {
        0 if was_killed => ExitCause::Killed,
        1.. if connections.len() == reports => ExitCause::Crashed(connections),
        _ => ExitCause::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::ExitCause::{Crashed, Killed, Unknown};
    use super::*;

    const READY: &str =
        "2027-01-01T00:00:01Z 0 [System] [MY-010931] [Server] mysqld: ready for connections.\n";
    const START: &str = "2027-01-01T00:00:09Z UTC - mysqld got signal 11 ;\nThread pointer: 0x7f\n";

    #[test]
    fn only_a_complete_report_of_this_process_names_a_connection() {
        let report = |query: &str, id: u32| {
            format!("{START}{query}{CONNECTION_ID}{id}\nStatus: NOT_KILLED\n")
        };
        let crash = report("Query (7f01): SELECT 1\n", 8);
        let forged = format!("Query (7f01): SELECT '{CONNECTION_ID}9 {READY_MESSAGE_CODE}'\n");
        for (log, was_killed, expected) in [
            (READY.to_owned(), true, Killed),
            (READY.to_owned(), false, Unknown),
            (format!("{READY}{crash}"), false, Crashed(vec![8])),
            (format!("{READY}{crash}{READY}"), false, Unknown),
            (format!("{READY}{crash}{READY}"), true, Killed),
            (report(&forged, 8), false, Crashed(vec![8])),
            (
                report("Query (0): ", 5) + &crash,
                false,
                Crashed(vec![5, 8]),
            ),
            (report("Query (0): ", 0), false, Unknown),
            (format!("{crash}{START}"), false, Unknown),
            (START.to_owned(), true, Unknown),
            (crash.replace(START, ""), false, Unknown),
        ] {
            assert_eq!(parse(&log, was_killed), expected, "{log}");
        }
    }
}
