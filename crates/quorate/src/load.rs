//! The `quorate load` command: pipes a `mysqldump` file into the `mysql` client, filtering out
//! statements that must not run in the cluster.

mod completeness;
mod encoding;
mod filter;
mod password;
mod statements;

use std::cell::Cell;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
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

use self::filter::DumpFilter;
use crate::machine::{client_options, mysql_client};

const READ_BUFFER_BYTES: usize = 1 << 20;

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
    error: Option<String>,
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
    let mut dump = encoding::decompress(dump)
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
        // Otherwise the client could skip a statement, and still succeed.
        .args(["--skip-force", "--skip-reconnect"])
        .stdin(Stdio::piped());
    if args.output.json {
        // A dump may contain statements that return rows, which the client prints.
        client.stdout(io::stderr());
    }
    let mut child = client.spawn().context("failed to start the mysql client")?;
    let sink = child
        .stdin
        .take()
        .context("failed to open the standard input of the mysql client")?;
    let (mut filter, mut sink) = (
        DumpFilter::default(),
        BufWriter::with_capacity(READ_BUFFER_BYTES, sink),
    );
    let filtered = filter.copy(&mut dump, &mut sink, 0);
    let flushed = sink.flush();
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
    filtered?;
    flushed.context("failed to pipe the dump to the mysql client")?;
    let report = DumpImportReport {
        path: args.dump.clone(),
        size_bytes: read_bytes.get(),
        skipped_mysql_schema: filter.has_skipped_mysql_schema,
        error: filter.completeness.problem(),
        duration_ms: elapsed_ms(started),
    };
    args.output.print(&report, |_| String::new())?;
    if let Some(message) = report.error {
        bail!("{}: {message}", args.dump.display());
    }
    if filter.has_skipped_mysql_schema {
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
}
