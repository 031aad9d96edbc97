//! The `quorate load` command: pipes a `mysqldump` file into the `mysql` client, filtering out
//! statements that must not run in the cluster.

mod encoding;
mod password;

use std::cell::Cell;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;

use anyhow::{Context, bail};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_client::output::time::elapsed_ms;
use serde::Serialize;
use tokio::time::Instant;

use crate::machine::{client_options, mysql_client};

const READ_BUFFER_BYTES: usize = 1 << 20;

/// Uppercase prefixes of dump statements that apply only to the source server and are skipped.
const SOURCE_ONLY_PREFIXES: &[&str] = &[
    "SET @@GLOBAL.",
    "SET GLOBAL ",
    "SET @@SESSION.SQL_LOG_BIN",
    "SET @MYSQLDUMP_TEMP_LOG_BIN",
    "CHANGE MASTER TO",
    "CHANGE REPLICATION SOURCE TO",
];

/// Load a `mysqldump` file from another server through the cluster's read-write port.
///
/// Statements that would keep rows out of the binlog or apply only to the source server are
/// skipped: its GTIDs, global variables and replication position, and the `mysql` schema with its
/// accounts. Everything else is piped to the `mysql` client, which stops at the first error.
#[derive(Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.required(false).help("The gRPC address of a node, to connect as `quorate sql` does [default: connect as OPTIONS say]")))]
pub(crate) struct DumpImportArgs {
    #[command(flatten)]
    node: Option<NodeAddressArgs>,
    /// The dump file, which may be compressed with gzip or zstd; `-` reads standard input.
    #[arg(value_name = "FILE")]
    pub(crate) dump: PathBuf,
    /// Options for the `mysql` client, after `--`: -h HOST -P 7010 -u USER -p
    #[arg(last = true, required = true, value_name = "OPTIONS")]
    pub(crate) client: Vec<OsString>,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    /// Read the client's password from this file descriptor. Used internally, to keep the password
    /// out of the process list.
    #[arg(long, hide = true, value_name = "FD")]
    password_fd: Option<u32>,
}

/// The result of `quorate load`, once the client has executed the entire dump.
#[derive(Debug, Serialize)]
struct DumpImportReport {
    path: PathBuf,
    size_bytes: u64,
    skipped_mysql_schema: bool,
    /// Set if the dump was empty or truncated.
    error: Option<&'static str>,
    duration_ms: u64,
}

/// Reads a dump, counts its bytes and prints the progress.
struct DumpReader {
    input: Box<dyn Read>,
    read_bytes: Rc<Cell<u64>>,
    total: ProgressTotal,
    progress: ProgressMeter,
}

impl DumpReader {
    /// Opens the dump at `path`, or standard input for `-`. Only a regular file has a known size.
    fn open(path: &Path) -> io::Result<Self> {
        let mut size = None;
        let input: Box<dyn Read> = match path == Path::new("-") {
            true => Box::new(io::stdin().lock()),
            false => {
                let file = File::open(path)?;
                let metadata = file.metadata()?;
                size = metadata.is_file().then_some(metadata.len());
                Box::new(file)
            }
        };
        Ok(Self {
            input,
            read_bytes: Rc::default(),
            total: size.map_or(ProgressTotal::Unknown, ProgressTotal::Exact),
            progress: ProgressMeter::new(ProgressUnit::Bytes),
        })
    }
}

impl Read for DumpReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // The dump is read only as fast as the client executes it, so the earlier reads are a
        // measure of what has been loaded.
        let loaded = self.read_bytes.get();
        self.progress
            .update(loaded, self.total, |amount| format!("loading: {amount}"));
        let len = self.input.read(buffer)?;
        self.read_bytes.set(loaded + len as u64);
        Ok(len)
    }
}

pub(crate) async fn run(args: &DumpImportArgs) -> anyhow::Result<()> {
    password::hide_from_process_list(&args.client)?;
    let password = args.password_fd.map(password::read_option).transpose()?;
    let started = Instant::now();
    let dump = DumpReader::open(&args.dump)
        .with_context(|| format!("failed to open dump file {}", args.dump.display()))?;
    let read_bytes = dump.read_bytes.clone();
    let dump = Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, dump));
    let dump = encoding::decompress(dump)
        .and_then(encoding::decode_to_utf8)
        .context("failed to read the dump")?;
    let (mut client, connection) = match &args.node {
        Some(node) => (
            mysql_client::client_command("mysql").await?,
            client_options::cluster_options(node).await?,
        ),
        None => (mysql_client_command().await?, Vec::new()),
    };
    client
        .args(client_options::merge(&connection, &args.client))
        .args(password)
        .stdin(Stdio::piped());
    if args.output.json {
        // A dump may contain statements that return rows, which the client prints.
        client.stdout(io::stderr());
    }
    let mut child = client.spawn().context("failed to start the mysql client")?;
    let mut sink = child
        .stdin
        .take()
        .context("failed to open the standard input of the mysql client")?;
    let filtered = filter_dump(dump, &mut sink);
    drop(sink);
    let status = child
        .wait()
        .context("failed to wait for the mysql client to exit")?;
    if !status.success() {
        bail!(
            "the mysql client failed: statements that it executed before the error remain in the \
             cluster"
        );
    }
    let summary = filtered.context("failed to pipe the dump to the mysql client")?;
    let report = DumpImportReport {
        path: args.dump.clone(),
        size_bytes: read_bytes.get(),
        skipped_mysql_schema: summary.has_accounts,
        error: summary.problem(),
        duration_ms: elapsed_ms(started),
    };
    args.output.print(&report, |_| String::new())?;
    if let Some(message) = report.error {
        bail!("{}: {message}", args.dump.display());
    }
    if summary.has_accounts {
        eprintln!(
            "the dump's `mysql` schema was skipped: create the accounts that you need in the cluster"
        );
    }
    eprintln!("loaded {}", args.dump.display());
    Ok(())
}

/// Returns a command for the `mysql` client in `PATH`, or else for the one in the MySQL
/// installation that Quorate finds or downloads.
async fn mysql_client_command() -> anyhow::Result<Command> {
    match mysql_client::version_on_path("mysql") {
        Some(_) => Ok(Command::new("mysql")),
        None => mysql_client::client_command("mysql").await,
    }
}

/// Facts collected while reading a dump, used for warnings and to detect truncation.
#[derive(Debug, Default, PartialEq, Eq)]
struct DumpSummary {
    /// The dump contains the `mysql` schema with its accounts, which was skipped.
    has_accounts: bool,
    has_lines: bool,
    /// The dump starts with a `mysqldump` header, so it should end with `-- Dump completed`.
    expects_footer: bool,
    has_footer: bool,
}

impl DumpSummary {
    fn observe_line(&mut self, line: &[u8]) {
        let begins = |text: &[&[u8]]| text.iter().any(|text| line.starts_with(text));
        self.expects_footer |= !self.has_lines && begins(&[b"-- MySQL dump", b"-- MariaDB dump"]);
        self.has_footer |= begins(&[b"-- Dump completed"]);
        self.has_lines = true;
    }

    /// Returns an error message if the fully read dump was empty or truncated.
    fn problem(&self) -> Option<&'static str> {
        if !self.has_lines {
            return Some("the dump is empty");
        }
        let is_truncated = self.expects_footer && !self.has_footer;
        is_truncated.then_some(
            "the dump is truncated: it does not end with `-- Dump completed`. The statements that \
             it contains were loaded",
        )
    }
}

/// Line-by-line filter for a dump. It assumes that every statement starts on a new line.
#[derive(Default)]
struct DumpFilter {
    /// Inside a skipped statement that spans several lines.
    skipping: bool,
    /// Inside the part of the dump for the `mysql` schema.
    in_mysql_schema: bool,
    /// Inside the body of a stored routine, trigger or event, whose lines are not top-level
    /// statements.
    in_routine_body: bool,
    summary: DumpSummary,
}

/// Copies `dump` to `out`, replacing skipped lines with empty ones.
fn filter_dump(mut dump: impl BufRead, out: &mut impl Write) -> io::Result<DumpSummary> {
    let mut filter = DumpFilter::default();
    let mut line = Vec::new();
    while dump.read_until(b'\n', &mut line)? > 0 {
        if filter.keeps_line(&line) {
            out.write_all(&line)?;
        } else {
            // Keep the line count, so that line numbers in the client's errors match the dump.
            out.write_all(b"\n")?;
        }
        filter.summary.observe_line(&line);
        line.clear();
    }
    out.flush()?;
    Ok(filter.summary)
}

impl DumpFilter {
    fn keeps_line(&mut self, line: &[u8]) -> bool {
        // The start of a line identifies the statement, and lines with rows can be very long.
        let head = String::from_utf8_lossy(&line[..line.len().min(200)]).to_ascii_uppercase();
        let ends_statement = line.trim_ascii_end().ends_with(b";");
        if self.skipping {
            self.skipping = !ends_statement;
            return false;
        }
        if let Some(delimiter) = head.strip_prefix("DELIMITER ") {
            self.in_routine_body = delimiter.trim() != ";";
            return !self.in_mysql_schema;
        }
        if self.in_routine_body {
            return !self.in_mysql_schema;
        }
        // Look inside versioned comments, such as `/*!50606 SET GLOBAL … */;`.
        let is_version_char = |c: char| c.is_ascii_digit() || c == ' ';
        let statement = head.strip_prefix("/*!").unwrap_or(&head);
        let statement = statement.trim_start_matches(is_version_char);
        // Dumps made without comments omit the first marker, so statements that name a schema count
        // too.
        let schema_markers = [
            "-- CURRENT DATABASE: ",
            "DROP DATABASE ",
            "CREATE DATABASE ",
            "USE `",
        ];
        if schema_markers
            .iter()
            .any(|start| statement.starts_with(start))
        {
            self.in_mysql_schema = statement.contains("`MYSQL`");
            self.summary.has_accounts |= self.in_mysql_schema;
        }
        if self.in_mysql_schema {
            return false;
        }
        let is_source_only = SOURCE_ONLY_PREFIXES
            .iter()
            .any(|start| statement.starts_with(start));
        self.skipping = is_source_only && !ends_statement;
        !is_source_only
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_fields_are_stable() {
        let report = DumpImportReport {
            path: "dump.sql".into(),
            size_bytes: 4096,
            skipped_mysql_schema: true,
            error: None,
            duration_ms: 30,
        };
        let expected = json!({
            "path": "dump.sql",
            "size_bytes": 4096,
            "skipped_mysql_schema": true,
            "error": null,
            "duration_ms": 30,
        });
        assert_eq!(json!(report), expected);
    }

    #[test]
    fn skips_drop_of_mysql_schema() {
        let dump = "\
/*!40000 DROP DATABASE IF EXISTS `mysql`*/;
CREATE DATABASE /*!32312 IF NOT EXISTS*/ `mysql`;
USE `mysql`;
/*!40000 DROP DATABASE IF EXISTS `shop`*/;
CREATE DATABASE /*!32312 IF NOT EXISTS*/ `shop`;
";
        let mut out = Vec::new();
        filter_dump(dump.as_bytes(), &mut out).unwrap();
        let passed: String = dump.split_inclusive('\n').skip(3).collect();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "\n\n\n".to_owned() + &passed
        );
    }

    #[test]
    fn skips_only_source_specific_statements() {
        let dump = "\
/*!50503 SET NAMES utf8mb4 */;
/*!50606 SET GLOBAL INNODB_STATS_AUTO_RECALC=OFF */;
SET @MYSQLDUMP_TEMP_LOG_BIN = @@SESSION.SQL_LOG_BIN;
SET @@SESSION.SQL_LOG_BIN= 0;
SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '30b06607-e52b-11f1-b1db-02fc00000001:1-5,
40b06607-e52b-11f1-b1db-02fc00000001:1-9';
CHANGE REPLICATION SOURCE TO SOURCE_LOG_FILE='binlog.000002', SOURCE_LOG_POS=157;
-- Current Database: `app`
CREATE DATABASE `app`;
INSERT INTO `t` VALUES ('SET @@SESSION.SQL_LOG_BIN= 0;');
DELIMITER ;;
CREATE PROCEDURE p() BEGIN
SET @@SESSION.SQL_LOG_BIN= 0;
END ;;
DELIMITER ;
-- Current Database: `mysql`
CREATE DATABASE `mysql`;
INSERT INTO `user` VALUES ('root');
-- Current Database: `shop`
CREATE DATABASE `shop`;
SET @@SESSION.SQL_LOG_BIN = @MYSQLDUMP_TEMP_LOG_BIN;
-- Dump completed
";
        let passed = [0, 7, 8, 9, 10, 11, 12, 13, 14, 18, 19, 21];
        let lines: Vec<_> = dump.split_inclusive('\n').collect();
        let expected = (0..lines.len()).map(|line| match passed.contains(&line) {
            true => lines[line],
            false => "\n",
        });
        let expected: String = expected.collect();
        let mut out = Vec::new();
        let summary = filter_dump(dump.as_bytes(), &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        assert!(summary.has_accounts);
    }

    #[test]
    fn detects_empty_or_truncated_dump() {
        for (dump, is_complete) in [
            ("", false),
            ("-- MySQL dump 10.13\nCREATE TABLE t (a INT);\n", false),
            (
                "-- MySQL dump 10.13\n-- Dump completed on 2026-12-22\n",
                true,
            ),
            ("CREATE TABLE t (a INT);\n", true),
        ] {
            let summary =
                filter_dump(dump.as_bytes(), &mut Vec::new()).expect("failed to filter the dump");
            assert_eq!(summary.problem().is_none(), is_complete, "{dump}");
        }
    }
}
