//! Controls one MySQL server (mysqld) on behalf of a Quorate node.
//!
//! Each node is a sidecar process that owns one mysqld. This crate provides the mechanisms: finding
//! or downloading MySQL, starting and stopping the process, managing its data directory, running
//! administrative SQL, validating its settings, and inspecting and repairing its binlog. It also
//! has the SQL side of online schema changes and of the initial copy from an external source. The
//! `node` crate decides when to use them.
//!
//! # Invariants
//! - An incomplete download, seed or data directory never appears under its final name.
//! - A process is signalled only through a pidfd, after its executable and data directory have been
//!   verified. A pid file is only a hint.
//! - A cloned directory replaces a data directory as a unit, and only if the clone has a marker
//!   file.
//! - A service manager can start a server only while the node has requested one and is waiting for
//!   it.
//! - No binlog file is modified while a process may still have the data directory open.

mod alter;
mod binlog;
mod child;
mod files;
mod first_copy;
mod host;
mod install;
mod run;
mod session;
mod settings;

pub use alter::{
    AlterError, CLIENT_SETTINGS, Chunk, ClauseError, FoundTable, KeyText, Leftovers, OwnSchema,
    TableCopy, Trial,
};
pub use binlog::files::LocalBinlogs;
pub use binlog::inert::{inert_groups, local_statements};
pub use binlog::inspect::{FileReport, Inspection, inspect};
pub use binlog::judged::{
    Judged, closed_files, forget_lost_inert, judge_closed, keep_inert, known_to_agree,
};
pub use binlog::kept_cuts::prune_kept_cuts;
pub use binlog::names::must_renumber;
pub use binlog::repair::{
    AcceptedIndex, Judgement, RepairError, RepairReport, Repaired, ensure_stopped, give_up_binlog,
    judge, kill_server, wait_until_free,
};
pub use binlog::resume::{
    Resumable, begin_resume, continue_resume, find_resumable, finish_resume, forbid_resume,
    record_boot,
};
pub use child::child;
pub use files::lock::{FileLock, machine_lock};
pub use files::replace::{replace_file, sync_folder};
pub use first_copy::{Copied, CopyError, CopyProgress, FirstCopy, OpenSession};
pub use host::marker::{Marker, MarkerParseError};
pub use host::{Beside, BinlogFiles, Host, HostError, ServiceManagerError, Signal, StateFile};
pub use install::debian::{
    FetchError, PackageTree, fetch_debian_packages, fetch_debian_tool, fetch_mysql_packages,
};
pub use install::installation::{
    FindError, FindOptions, Installation, default_cache, find_installed, find_or_fetch,
};
pub use install::seed::{Seed, SeedError, prepare_seed, prepare_seed_with};
pub use install::version::{Version, VersionError};
pub use run::confinement::confinement;
pub use run::exec_server::{EXEC_SERVER, exec_server};
pub use run::first_session::{FirstSessionError, first_session};
pub use run::local_host::{LocalHost, LocalHostOptions};
pub use run::process::ServerProcess;
pub use run::replacement::retained::{RemovalReason, RetainError, RetainedDatadir};
pub use run::service_manager::{ServiceManager, exec_ordered_server};
pub use session::accounts::{
    Accounts, CAPTURE_USER, CLONE_USER, CONTROL_USER, FEED_USER, FOLLOWER_USER,
};
pub use session::applier_activity::{ApplierActivity, ApplierState};
pub use session::apply_cost::RowLookup;
pub use session::channels::Channel;
pub use session::client_accounts::ClientAccount;
pub use session::clone::{
    CloneProgress, LostSchemaError, remove_lost_schemas, unreachable_settings,
};
pub use session::control::{ControlError, Identity, Session};
pub use session::following::{ChannelStatus, SOURCE_CHANNEL, SourceChannel, TlsFiles};
pub use session::new_account::NewAccount;
pub use session::open_transactions::OpenTransaction;
pub use session::preflight::{CheckFinding, Facts, Severity, compare_facts};
pub use session::recomputed::Suspects;
pub use session::replication::{ReplicationSource, ReplicationStatus, Stream};
pub use session::source::{SourceAddress, SourceError};
pub use session::unnamed_settings::is_unnamed;
pub use session::verify::{BaseTable, KeyRange, TableName};
pub use session::xa_deadlock::XaDeadlock;
pub use settings::history::{
    ChangePlace, RESTORED_SETTINGS, SettingChange, SettingsHistory, ZONE, decides_results,
    given_at_start, is_at_start, is_kept,
};
pub use settings::shared::{SharedSettings, explaining, is_of_appliers, is_shared, on_a_replica};
pub use settings::{Finding, Settings, default_parallel_workers, is_owned, judge_variables};
