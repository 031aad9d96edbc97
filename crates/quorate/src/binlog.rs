//! The `quorate binlog` commands: inspect a server's local binlog, or export accepted transactions
//! as binlog files.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Subcommand;
use quorate_mysqld::{AcceptedIndex, LocalBinlogs};
use quorate_types::{Gtid, GtidSet};
use quorate_wire::v1::ExportRequest;

use crate::cluster::address::Address;
use crate::cluster::admin;
use crate::cluster::status;
use crate::store::manifest::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum BinlogCommand {
    Inspect(InspectArgs),
    Export(ExportArgs),
}

/// Export the accepted transactions in a node's Raft log as binlog files, for mysqlbinlog.
///
/// The export ends at the last transaction that the node knows to be accepted. The files are listed
/// in order in binlog.index.
#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(crate) at: Address,
    /// Output directory; must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Exclude these transactions from the export.
    #[arg(long, alias = "without", value_name = "GTID_SET", default_value = "")]
    pub(crate) exclude_gtids: String,
}

/// Show the contents of a server's binlog and what a repair would truncate, without changing
/// anything.
///
/// Without --addr or --accepted, every complete transaction is treated as accepted, so only
/// corruption is reported.
#[derive(Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.required(false)))]
pub(crate) struct InspectArgs {
    /// A node's directory or a MySQL data directory.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// The node to query for the accepted transactions, preferably the Raft leader.
    #[command(flatten)]
    pub(crate) at: Option<Address>,
    /// The accepted transactions, as a GTID set.
    #[arg(long, value_name = "GTID_SET", conflicts_with = "addr")]
    pub(crate) accepted: Option<String>,
}

pub(crate) async fn inspect(args: InspectArgs) -> anyhow::Result<()> {
    let (accepted, says) = accepted(&args).await?;
    let binlogs = find(&args.dir)?;
    println!("{}: {says}\n", binlogs.index());
    let inspection = quorate_mysqld::inspect(&binlogs, &accepted)
        .with_context(|| format!("failed to read the binlog in {}", args.dir.display()))?;
    println!("{inspection}");
    Ok(())
}

pub(crate) async fn export(args: ExportArgs) -> anyhow::Result<()> {
    let executed = parse(&args.exclude_gtids)?.to_wire().into();
    std::fs::create_dir_all(&args.out).with_context(|| format!("failed to create {}", args.out.display()))?;
    if args.out.read_dir()?.next().is_some() {
        bail!("output directory {} is not empty: choose another --out", args.out.display());
    }
    let mut client = admin::connect(&args.at).await?;
    let request = ExportRequest {
        executed_gtid_set: executed,
    };
    let refused = |status: tonic::Status| admin::refusal(&args.at, &status);
    let mut replies = admin::answer(&args.at, client.export_binlog(request).await).await?;
    let mut files = Files {
        folder: args.out.clone(),
        ..Files::default()
    };
    while let Some(piece) = replies.message().await.map_err(refused)? {
        files.write(&piece.file, &piece.data)?;
    }
    files.finish()
}

/// Writes exported binlog files one at a time. `binlog.index` is written last, so its presence
/// shows that the export is complete.
#[derive(Default)]
struct Files {
    folder: PathBuf,
    open: Option<BufWriter<File>>,
    index: String,
    bytes: u64,
}

impl Files {
    /// Appends `data` to the current file. If `begins` is not empty, first starts a new file with
    /// that name.
    fn write(&mut self, begins: &str, data: &[u8]) -> anyhow::Result<()> {
        if !begins.is_empty() {
            self.close()?;
            // The name comes from the network and must not escape the output directory.
            if Path::new(begins).file_name() != Some(begins.as_ref()) {
                bail!("the node sent an invalid binlog file name: `{begins}`");
            }
            let path = self.folder.join(begins);
            let file = File::create_new(&path);
            let file = file.with_context(|| format!("failed to create {}", path.display()))?;
            self.open = Some(BufWriter::new(file));
            self.index.push_str(&format!("./{begins}\n"));
        }
        let file = self.open.as_mut().context("received binlog data before the start of a file")?;
        self.bytes += data.len() as u64;
        file.write_all(data).context("failed to write an exported binlog file")
    }

    fn close(&mut self) -> anyhow::Result<()> {
        if let Some(mut file) = self.open.take() {
            file.flush().context("failed to write an exported binlog file")?;
            file.get_ref().sync_all().context("failed to sync an exported binlog file")?;
        }
        Ok(())
    }

    fn finish(mut self) -> anyhow::Result<()> {
        self.close()?;
        let path = self.folder.join("binlog.index");
        std::fs::write(&path, &self.index).with_context(|| format!("failed to write {}", path.display()))?;
        let (files, bytes) = (self.index.lines().count(), self.bytes);
        println!("exported {files} files ({bytes} bytes) to {}", self.folder.display());
        Ok(())
    }
}

/// Locates the binlog in `dir`, which is either a data directory or a node directory that contains
/// one.
fn find(dir: &Path) -> anyhow::Result<LocalBinlogs> {
    let inner = dir.join("mysql");
    let folder = match inner.is_dir() && !dir.join("ibdata1").exists() {
        true => inner,
        false => dir.to_owned(),
    };
    LocalBinlogs::find(&folder)
        .with_context(|| format!("failed to find a binlog in {}", folder.display()))
}

/// The transactions that `binlog inspect` treats as accepted. Contents are not compared, because
/// only nodes have their checksums.
enum Accepted {
    Everything,
    Set(GtidSet),
}

impl AcceptedIndex for Accepted {
    fn is_accepted(&self, gtid: &Gtid) -> bool {
        match self {
            Self::Everything => true,
            Self::Set(set) => set.contains(*gtid),
        }
    }

    fn checksum(&self, _: &Gtid) -> Option<u32> {
        None
    }
}

/// Determines the accepted transactions from the arguments, and returns them with a description of
/// their source.
async fn accepted(args: &InspectArgs) -> anyhow::Result<(Accepted, String)> {
    if let Some(at) = &args.at {
        let committed = status::fetch(at).await?.committed;
        let set = parse(&committed.gtid_set)?;
        let says = format!(
            "checked against the GTIDs that {} reports as accepted, up to Raft log index {}; \
             transaction contents are not compared",
            at.addr, committed.index
        );
        return Ok((Accepted::Set(set), says));
    }
    match &args.accepted {
        Some(text) => {
            let says = "checked against the GTID set given with --accepted; transaction contents \
                 are not compared";
            Ok((Accepted::Set(parse(text)?), says.to_owned()))
        }
        None => {
            let says = "treating every complete transaction as accepted (see --addr and --accepted)";
            Ok((Accepted::Everything, says.to_owned()))
        }
    }
}
