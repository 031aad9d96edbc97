//! The `quorate load` command: pipes a `mysqldump` file into the `mysql` client, filtering out
//! statements that must not run in the cluster.

mod encoding;
mod password;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use quorate_mysqld::{FindOptions, default_cache, find_or_fetch};

const READ_BYTES: usize = 1 << 20;

/// Uppercase prefixes of dump statements that apply only to the source server and are skipped.
const OTHERS: &[&str] = &[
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
pub(crate) struct LoadArgs {
    /// The dump file; `-` reads standard input.
    #[arg(value_name = "FILE")]
    pub(crate) dump: PathBuf,
    /// Options for the `mysql` client, after `--`: -h HOST -P 7010 -u USER -p
    #[arg(last = true, required = true, value_name = "OPTIONS")]
    pub(crate) client: Vec<OsString>,
}

pub(crate) async fn run(args: &LoadArgs) -> anyhow::Result<()> {
    password::hide(&args.client)?;
    let dump: Box<dyn BufRead> = match args.dump == Path::new("-") {
        true => Box::new(io::stdin().lock()),
        false => {
            let file = File::open(&args.dump);
            let file = file.with_context(|| format!("failed to open dump file {}", args.dump.display()))?;
            Box::new(BufReader::with_capacity(READ_BYTES, file))
        }
    };
    let dump = encoding::as_utf8(dump).context("failed to read the dump")?;
    let mut client = client().await?;
    client.args(&args.client).stdin(Stdio::piped());
    let mut child = client.spawn().context("failed to start the mysql client")?;
    let mut sink = child
        .stdin
        .take()
        .context("failed to open the standard input of the mysql client")?;
    let filtered = filter(dump, &mut sink);
    drop(sink);
    let status = child.wait().context("failed to wait for the mysql client to exit")?;
    if !status.success() {
        bail!("the mysql client failed: statements that it executed before the error remain in the \
             cluster");
    }
    let found = filtered.context("failed to pipe the dump to the mysql client")?;
    if let Some(what) = found.lacks() {
        bail!("{}: {what}", args.dump.display());
    }
    if found.accounts {
        eprintln!(
            "the dump's `mysql` schema was skipped: create the accounts that you need in the cluster"
        );
    }
    eprintln!("loaded {}", args.dump.display());
    Ok(())
}

/// Returns a command for the `mysql` client in `PATH`, or else for the one in the MySQL
/// installation that Quorate finds or downloads.
async fn client() -> anyhow::Result<Command> {
    let runs = Command::new("mysql")
        .arg("--version")
        .stdout(Stdio::null())
        .status();
    if runs.is_ok_and(|status| status.success()) {
        return Ok(Command::new("mysql"));
    }
    let find = FindOptions {
        explicit: None,
        cache: default_cache(),
    };
    let found = find_or_fetch(&find, &|what| eprintln!("{what}")).await?;
    Ok(found.tool("mysql"))
}

/// Facts collected while reading a dump, used for warnings and to detect truncation.
#[derive(Debug, Default, PartialEq, Eq)]
struct Found {
    /// The dump contains the `mysql` schema with its accounts, which was skipped.
    accounts: bool,
    has_lines: bool,
    /// The dump starts with a `mysqldump` header, so it should end with `-- Dump completed`.
    has_an_end: bool,
    ended: bool,
}

impl Found {
    fn look(&mut self, line: &[u8]) {
        let begins = |text: &[&[u8]]| text.iter().any(|text| line.starts_with(text));
        self.has_an_end |= !self.has_lines && begins(&[b"-- MySQL dump", b"-- MariaDB dump"]);
        self.ended |= begins(&[b"-- Dump completed"]);
        self.has_lines = true;
    }

    /// Returns an error message if the fully read dump was empty or truncated.
    fn lacks(&self) -> Option<&'static str> {
        if !self.has_lines {
            return Some("the dump is empty");
        }
        let is_cut = self.has_an_end && !self.ended;
        is_cut.then_some(
            "the dump is truncated: it does not end with `-- Dump completed`. The statements that \
             it contains were loaded",
        )
    }
}

/// Line-by-line filter for a dump. It assumes that every statement starts on a new line.
#[derive(Default)]
struct Filter {
    /// Inside a skipped statement that spans several lines.
    skipping: bool,
    /// Inside the part of the dump for the `mysql` schema.
    in_mysql: bool,
    /// Inside the body of a stored routine, trigger or event, whose lines are not top-level
    /// statements.
    in_body: bool,
    found: Found,
}

/// Copies `dump` to `out`, replacing skipped lines with empty ones.
fn filter(mut dump: impl BufRead, out: &mut impl Write) -> io::Result<Found> {
    let mut filter = Filter::default();
    let mut line = Vec::new();
    while dump.read_until(b'\n', &mut line)? > 0 {
        if filter.passes(&line) {
            out.write_all(&line)?;
        } else {
            // Keep the line count, so that line numbers in the client's errors match the dump.
            out.write_all(b"\n")?;
        }
        filter.found.look(&line);
        line.clear();
    }
    out.flush()?;
    Ok(filter.found)
}

impl Filter {
    fn passes(&mut self, line: &[u8]) -> bool {
        // The start of a line identifies the statement, and lines with rows can be very long.
        let head = String::from_utf8_lossy(&line[..line.len().min(200)]).to_ascii_uppercase();
        let ends = line.trim_ascii_end().ends_with(b";");
        if self.skipping {
            self.skipping = !ends;
            return false;
        }
        if let Some(delimiter) = head.strip_prefix("DELIMITER ") {
            self.in_body = delimiter.trim() != ";";
            return !self.in_mysql;
        }
        if self.in_body {
            return !self.in_mysql;
        }
        // Look inside versioned comments, such as `/*!50606 SET GLOBAL … */;`.
        let versions = |c: char| c.is_ascii_digit() || c == ' ';
        let statement = head.strip_prefix("/*!").unwrap_or(&head);
        let statement = statement.trim_start_matches(versions);
        // Dumps made without comments omit the first marker, so statements that name a schema count
        // too.
        let names_schema = [
            "-- CURRENT DATABASE: ",
            "DROP DATABASE ",
            "CREATE DATABASE ",
            "USE `",
        ];
        if names_schema
            .iter()
            .any(|start| statement.starts_with(start))
        {
            self.in_mysql = statement.contains("`MYSQL`");
            self.found.accounts |= self.in_mysql;
        }
        if self.in_mysql {
            return false;
        }
        let concerns_the_other = OTHERS.iter().any(|start| statement.starts_with(start));
        self.skipping = concerns_the_other && !ends;
        !concerns_the_other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schema_of_accounts_is_not_dropped_either() {
        let dump = "\
/*!40000 DROP DATABASE IF EXISTS `mysql`*/;
CREATE DATABASE /*!32312 IF NOT EXISTS*/ `mysql`;
USE `mysql`;
/*!40000 DROP DATABASE IF EXISTS `shop`*/;
CREATE DATABASE /*!32312 IF NOT EXISTS*/ `shop`;
";
        let mut out = Vec::new();
        filter(dump.as_bytes(), &mut out).unwrap();
        let passed: String = dump.split_inclusive('\n').skip(3).collect();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "\n\n\n".to_owned() + &passed
        );
    }

    #[test]
    fn only_what_concerns_the_other_server_is_left_out() {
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
        let found = filter(dump.as_bytes(), &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        assert!(found.accounts);
    }

    #[test]
    fn a_dump_that_was_cut_off_is_named() {
        for (dump, is_whole) in [
            ("", false),
            ("-- MySQL dump 10.13\nCREATE TABLE t (a INT);\n", false),
            (
                "-- MySQL dump 10.13\n-- Dump completed on 2026-12-22\n",
                true,
            ),
            ("CREATE TABLE t (a INT);\n", true),
        ] {
            let found = filter(dump.as_bytes(), &mut Vec::new()).expect("failed to filter the dump");
            assert_eq!(found.lacks().is_none(), is_whole, "{dump}");
        }
    }
}
