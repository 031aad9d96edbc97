//! The `quorate binlog` commands: search the archive, inspect a server's local binlog, or export accepted transactions
//! as binlog files.

mod find;
mod report;

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::{admin, status};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit, print_step};
use quorate_client::output::time::elapsed_ms;
use quorate_mysqld::{AcceptedIndex, LocalBinlogs};
use quorate_types::{Gtid, GtidSet};
use quorate_wire::v1::ExportRequest;
use tokio::time::Instant;

pub use self::find::{FindArgs, find};
use self::report::{BinlogExportReport, BinlogInspectReport};
use crate::store::parse_gtid_set;

#[derive(Debug, Subcommand)]
pub enum BinlogCommand {
    Find(FindArgs),
    Inspect(InspectArgs),
    Export(ExportArgs),
}

/// Export the accepted transactions in a node's Raft log as binlog files, for mysqlbinlog.
///
/// The export ends at the last transaction that the node knows to be accepted. The files are listed
/// in order in binlog.index.
#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
    /// Output directory; must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Exclude these transactions from the export.
    #[arg(long, value_name = "GTID_SET", default_value = "")]
    pub(crate) exclude_gtids: String,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Show the contents of a server's binlog and what a repair would truncate, without changing
/// anything.
///
/// Without --addr or --accepted, every complete transaction is treated as accepted, so only
/// corruption is reported.
#[derive(Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.required(false)))]
pub struct InspectArgs {
    /// A node's directory or a MySQL data directory.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// The node to query for the accepted transactions, preferably the Raft leader.
    #[command(flatten)]
    pub(crate) at: Option<NodeAddressArgs>,
    /// The accepted transactions, as a GTID set.
    #[arg(long, value_name = "GTID_SET", conflicts_with = "addr")]
    pub(crate) accepted: Option<String>,
    /// Exit with code 1 if a file is damaged or truncated. The last file is often truncated after a
    /// crash, and can appear so while the server is running.
    #[arg(long)]
    pub(crate) fail_on_damage: bool,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

pub async fn inspect(args: InspectArgs) -> anyhow::Result<()> {
    let (accepted, description) = resolve_accepted(&args).await?;
    let binlogs = find_binlogs(&args.dir)?;
    print_step(
        args.output,
        format_args!("{}: {description}\n", binlogs.index()),
    );
    let inspection = quorate_mysqld::inspect(&binlogs, &accepted)
        .with_context(|| format!("failed to read the binlog in {}", args.dir.display()))?;
    let accepted = match &accepted {
        AssumedCommittedGtids::All => None,
        AssumedCommittedGtids::Set(set) => Some(set),
    };
    let report = BinlogInspectReport::new(&inspection, accepted);
    args.output.print(&report, |_| format!("{inspection}\n"))?;
    // Released versions exit with 0 for a damaged binlog, and scripts may rely on that.
    let is_damaged = inspection.files.iter().any(|file| !file.damage.is_empty());
    ensure!(
        !(args.fail_on_damage && is_damaged),
        "the binlog in {} is damaged",
        args.dir.display()
    );
    Ok(())
}

pub async fn export(args: ExportArgs) -> anyhow::Result<()> {
    let started = Instant::now();
    let executed = parse_gtid_set(&args.exclude_gtids)?.to_wire().into();
    std::fs::create_dir_all(&args.out)
        .with_context(|| format!("failed to create {}", args.out.display()))?;
    if args.out.read_dir()?.next().is_some() {
        bail!(
            "output directory {} is not empty: choose another --out",
            args.out.display()
        );
    }
    let mut client = admin::connect(&args.at).await?;
    let request = ExportRequest {
        executed_gtid_set: executed,
    };
    let to_error = |status: tonic::Status| admin::status_error(&args.at, &status);
    let mut replies = admin::check_response(&args.at, client.export_binlog(request).await).await?;
    let mut writer = BinlogExportWriter {
        dir: args.out.clone(),
        ..BinlogExportWriter::default()
    };
    let mut progress = ProgressMeter::new(ProgressUnit::Bytes);
    while let Some(chunk) = replies.message().await.map_err(to_error)? {
        writer.write(&chunk.file, &chunk.data)?;
        // The node does not announce the size of the export.
        let total = ProgressTotal::Unknown;
        progress.update(writer.bytes, total, |amount| format!("exporting: {amount}"));
    }
    writer.finish()?;
    let report = BinlogExportReport {
        path: writer.dir,
        files: writer.files,
        size_bytes: writer.bytes,
        duration_ms: elapsed_ms(started),
    };
    args.output.print(&report, |report| {
        let (files, bytes) = (report.files.len(), report.size_bytes);
        format!(
            "exported {files} files ({bytes} bytes) to {}\n",
            report.path.display()
        )
    })
}

/// Writes exported binlog files one at a time. `binlog.index` is written last, so its presence
/// shows that the export is complete.
#[derive(Default)]
struct BinlogExportWriter {
    dir: PathBuf,
    open: Option<BufWriter<File>>,
    files: Vec<String>,
    bytes: u64,
}

impl BinlogExportWriter {
    /// Appends `data` to the current file. If `new_file` is not empty, first starts a new file with
    /// that name.
    fn write(&mut self, new_file: &str, data: &[u8]) -> anyhow::Result<()> {
        if !new_file.is_empty() {
            self.close()?;
            // The name comes from the network and must not escape the output directory.
            if Path::new(new_file).file_name() != Some(new_file.as_ref()) {
                bail!("the node sent an invalid binlog file name: `{new_file}`");
            }
            let path = self.dir.join(new_file);
            let file = File::create_new(&path);
            let file = file.with_context(|| format!("failed to create {}", path.display()))?;
            self.open = Some(BufWriter::new(file));
            self.files.push(new_file.to_owned());
        }
        let file = self
            .open
            .as_mut()
            .context("received binlog data before the start of a file")?;
        self.bytes += data.len() as u64;
        file.write_all(data)
            .context("failed to write an exported binlog file")
    }

    fn close(&mut self) -> anyhow::Result<()> {
        if let Some(mut file) = self.open.take() {
            file.flush()
                .context("failed to write an exported binlog file")?;
            file.get_ref()
                .sync_all()
                .context("failed to sync an exported binlog file")?;
        }
        Ok(())
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        self.close()?;
        let path = self.dir.join("binlog.index");
        let lines: Vec<_> = self
            .files
            .iter()
            .map(|name| format!("./{name}\n"))
            .collect();
        std::fs::write(&path, lines.concat())
            .with_context(|| format!("failed to write {}", path.display()))
    }
}

/// Locates the binlog in `dir`, which is either a data directory or a node directory that contains
/// one.
fn find_binlogs(dir: &Path) -> anyhow::Result<LocalBinlogs> {
    let inner = dir.join("mysql");
    let datadir = match inner.is_dir() && !dir.join("ibdata1").exists() {
        true => inner,
        false => dir.to_owned(),
    };
    LocalBinlogs::find(&datadir)
        .with_context(|| format!("failed to find a binlog in {}", datadir.display()))
}

/// The transactions that `binlog inspect` treats as accepted. Contents are not compared, because
/// only nodes have their checksums.
enum AssumedCommittedGtids {
    All,
    Set(GtidSet),
}

impl AcceptedIndex for AssumedCommittedGtids {
    fn is_accepted(&self, gtid: &Gtid) -> bool {
        match self {
            Self::All => true,
            Self::Set(set) => set.contains(*gtid),
        }
    }

    fn checksum(&self, _: &Gtid) -> Option<u32> {
        None
    }
}

/// Determines the accepted transactions from the arguments, and returns them with a description of
/// their source.
async fn resolve_accepted(args: &InspectArgs) -> anyhow::Result<(AssumedCommittedGtids, String)> {
    if let Some(at) = &args.at {
        let committed = status::fetch(at).await?.committed;
        let set = parse_gtid_set(&committed.gtid_set)?;
        let description = format!(
            "checked against the GTIDs that {} reports as accepted, up to Raft log index {}; \
             transaction contents are not compared",
            at.addr, committed.index
        );
        return Ok((AssumedCommittedGtids::Set(set), description));
    }
    match &args.accepted {
        Some(text) => {
            let description = "checked against the GTID set given with --accepted; transaction contents \
                 are not compared";
            Ok((
                AssumedCommittedGtids::Set(parse_gtid_set(text)?),
                description.to_owned(),
            ))
        }
        None => {
            let description =
                "treating every complete transaction as accepted (see --addr and --accepted)";
            Ok((AssumedCommittedGtids::All, description.to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::{binlog_file, set};

    #[tokio::test]
    async fn inspect_fails_on_damage_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a.index"), "./a.000001\n").unwrap();
        let (intact, ends) = binlog_file(&GtidSet::new(), 1..=3);
        let truncated = intact[..intact.len() - 1].to_vec();
        let mut corrupt = intact.clone();
        corrupt[ends[2] - 1] ^= 1;
        for (bytes, is_damaged) in [(intact, false), (truncated, true), (corrupt, true)] {
            std::fs::write(dir.path().join("a.000001"), bytes).unwrap();
            for fail_on_damage in [false, true] {
                let args = InspectArgs {
                    dir: dir.path().to_owned(),
                    at: None,
                    // Unaccepted transactions are not damage.
                    accepted: Some(set("1").to_string()),
                    fail_on_damage,
                    output: OutputArgs { json: false },
                };
                assert_eq!(inspect(args).await.is_err(), is_damaged && fail_on_damage);
            }
        }
    }
}
