//! The data of a moment, made of a backup and the archive.

pub(crate) mod compare;
pub(crate) mod log;
pub(crate) mod plan;
pub(crate) mod server;
pub(crate) mod stages;
pub(crate) mod trial;
pub(crate) mod zone;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use quorate_mysqld::{
    FileLock, FindOptions, Installation, RESTORED_SETTINGS, Version, default_cache, find_or_fetch,
    replace_file,
};
use quorate_storage::free_bytes;

use crate::files::access::make_folder;
use crate::replay::plan::{Plan, Sources};
use crate::replay::server::{Applied, Server};
use crate::replay::stages::Stages;
use crate::say::interrupt::{interruptible, unless_interrupted};
use crate::say::progress::Progress;
use crate::say::size::size;
use crate::say::time::{show, show_ms};
use crate::store::manifest::Manifest;
use crate::store::moment::Moment;

/// A server that is at work needs this room for itself: its redo log, and what it received.
const OWN_BYTES: u64 = 256 << 20;
/// It lets one restore at a time work in a folder.
const LOCK: &str = "restore.lock";

/// Makes the data of a moment in a folder beside `out`.
pub(crate) async fn restore(
    sources: Sources,
    moment: Moment,
    mysqld: Option<PathBuf>,
    out: &Path,
) -> anyhow::Result<(Work, Applied)> {
    let plan = interruptible(move |ended| sources.plan(moment, ended)).await??;
    say(&plan);
    let installation = find_mysqld(mysqld, &plan.backup.manifest).await?;
    let plan = interruptible(move |ended| check(plan, ended)).await??;

    // The server has another working folder.
    let work = Work::new(&std::path::absolute(out)?)?;
    let server = Server::new(&work.path, installation, &plan.backup.manifest)?;
    // Of a restore that was killed.
    server.end().await?;
    work.clear()?;
    let made = make(&work, &server, plan, moment).await;
    // Whatever became of it, no server runs on.
    server.end().await?;
    Ok((work, made?))
}

fn say(plan: &Plan) {
    let manifest = &plan.backup.manifest;
    let (folder, ended) = (plan.backup.folder.display(), show(manifest.ended));
    eprintln!(
        "the backup is {folder}, of {ended}, {}",
        size(manifest.bytes())
    );
    match plan.last {
        Some((gtid, at)) => {
            let (files, at) = (plan.files.len(), show_ms(at));
            eprintln!("the last transaction is {gtid}, committed at {at}; it takes {files} files");
        }
        None => eprintln!("the archive adds nothing to it"),
    }
}

/// One that recovers what the clone plugin copied.
async fn find_mysqld(mysqld: Option<PathBuf>, manifest: &Manifest) -> anyhow::Result<Installation> {
    let find = FindOptions {
        explicit: mysqld,
        cache: default_cache(),
    };
    let found = find_or_fetch(&find, &|what| eprintln!("{what}")).await?;
    let wanted = Version::parse(&manifest.server_version)?;
    ensure!(
        found.version.recovers(wanted) && found.version >= wanted,
        "the backup is of MySQL {wanted}, and the mysqld that was found is {}: name one of series {} that \
         is not older, with --mysqld",
        found.version,
        wanted.series_name()
    );
    Ok(found)
}

/// Reads the whole backup; names all that is missing or damaged.
fn check(plan: Plan, ended: &AtomicBool) -> anyhow::Result<Plan> {
    let (mut progress, mut read) = (Progress::new(), 0);
    let manifest = &plan.backup.manifest;
    let all = size(manifest.bytes());
    let mut faults = plan.faults.clone();
    faults.extend(manifest.faults(&plan.backup.folder, ended, |bytes| {
        read += bytes;
        progress.say(|| format!("checked {} of {all}", size(read)));
    }));
    if !faults.is_empty() {
        let way_out = plan.way_out.iter().map(|way_out| format!("\n{way_out}"));
        let way_out: String = way_out.collect();
        bail!("nothing was written:\n  {}{way_out}", faults.join("\n  "));
    }
    Ok(plan)
}

async fn make(work: &Work, server: &Server, plan: Plan, moment: Moment) -> anyhow::Result<Applied> {
    let applied: u64 = plan.files.iter().map(|file| file.end).sum();
    // The server writes what it applies twice, into its tables and its binlog, and has files of its own.
    let needed = plan.backup.manifest.bytes() + 2 * applied + OWN_BYTES;
    let free = free_bytes(&work.path)
        .with_context(|| format!("look for free room in {}", work.path.display()))?;
    ensure!(
        free > needed,
        "{} has room for {}, and the restore takes {}",
        work.path.display(),
        size(free),
        size(needed)
    );
    let (backup, data) = (plan.backup.clone(), work.data());
    interruptible(move |ended| copy(&backup.folder, &backup.manifest, &data, ended)).await??;
    let surely = plan.backup.manifest.surely_has()?;
    eprintln!(
        "applying {} transactions",
        plan.wanted.difference(&surely).count()
    );
    let (plan, stages) = interruptible(move |_| {
        let stages = Stages::of(&plan, moment);
        (plan, stages)
    })
    .await?;
    let why = format!("interrupted: {} was not made", work.path.display());
    let apply = Box::pin(server.apply(&plan.backup.manifest, stages?));
    let applied = unless_interrupted(&why, apply).await?;
    if !applied.settings.is_empty() {
        let text = serde_json::to_vec_pretty(&applied.settings)?;
        let written = replace_file(&work.data(), RESTORED_SETTINGS, "settings.new", &text);
        written.context("write the settings of the cluster")?;
    }
    say_applied(&plan, &applied);
    Ok(applied)
}

/// What the data are, for people.
fn say_applied(plan: &Plan, applied: &Applied) {
    let ended = show(plan.backup.manifest.ended);
    let up_to = match plan.last {
        Some((gtid, at)) => format!("{gtid}, committed at {}", show_ms(at)),
        None => format!("the end of the backup, {ended}"),
    };
    eprintln!("the data have {}", applied.executed);
    eprintln!(
        "applied {} transactions, up to {up_to}",
        applied.transactions
    );
    eprintln!("{}", applied.compared);
}

fn copy(backup: &Path, manifest: &Manifest, data: &Path, ended: &AtomicBool) -> anyhow::Result<()> {
    make_folder(data)?;
    for folder in &manifest.folders {
        make_folder(&data.join(folder))?;
    }
    let (mut progress, mut copied) = (Progress::new(), 0);
    for file in &manifest.files {
        if ended.load(Ordering::Relaxed) {
            bail!("interrupted");
        }
        let (from, to) = (
            Manifest::data(backup).join(&file.path),
            data.join(&file.path),
        );
        std::fs::copy(&from, &to).with_context(|| format!("copy to {}", to.display()))?;
        copied += file.bytes;
        progress.say(|| format!("copied {} of {}", size(copied), size(manifest.bytes())));
    }
    Ok(())
}

/// A folder beside the new data folder, in which that is made. It goes with this value.
pub(crate) struct Work {
    path: PathBuf,
    _lock: FileLock,
}

impl Work {
    fn new(out: &Path) -> anyhow::Result<Self> {
        let mut path = out.as_os_str().to_owned();
        path.push(".partial");
        let path = PathBuf::from(path);
        make_folder(&path)?;
        let lock = FileLock::try_acquire(&path.join(LOCK));
        let lock = lock.with_context(|| format!("lock {}", path.display()))?;
        let busy = || format!("another restore works in {}", path.display());
        Ok(Self {
            _lock: lock.with_context(busy)?,
            path,
        })
    }

    fn data(&self) -> PathBuf {
        self.path.join("mysql")
    }

    fn clear(&self) -> anyhow::Result<()> {
        let data = self.data();
        match data.exists() {
            true => {
                std::fs::remove_dir_all(&data).with_context(|| format!("remove {}", data.display()))
            }
            false => Ok(()),
        }
    }

    /// Gives the data their place. Each copy of them draws an identity of its own.
    pub(crate) fn finish(&self, out: &Path) -> anyhow::Result<()> {
        let identity = self.data().join("auto.cnf");
        if identity.exists() {
            std::fs::remove_file(identity)?;
        }
        // An empty folder gives way.
        std::fs::rename(self.data(), out).with_context(|| format!("make {}", out.display()))
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("quorate: {} stays: {error}", self.path.display());
        }
    }
}
