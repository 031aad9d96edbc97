//! Controls one MySQL server (mysqld) on behalf of a Quorate node.
//!
//! Each node is a sidecar process that owns one mysqld. This crate provides the mechanisms: finding
//! or downloading MySQL, starting and stopping the process, managing its data directory, running
//! administrative SQL, validating its settings, and inspecting and repairing its binlog.
//! The `node` crate decides when to use them.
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

mod adoption;
mod binlog;
mod child;
mod files;
mod host;
mod install;
mod run;
mod session;
mod settings;

pub use adoption::application_changes::application_changes;
pub use adoption::comparison::ExpectedConfiguration;
pub use adoption::{AdoptedOptions, ChangedOption};
pub use binlog::discarded::prune_discarded;
pub use binlog::error::RepairError;
pub use binlog::files::LocalBinlogs;
pub use binlog::inert::{find_inert_gtids, find_local_statements};
pub use binlog::inspect::{BinlogFileReport, BinlogInspectionReport, inspect};
pub use binlog::names::must_renumber;
pub use binlog::purge::{BinlogFileSizes, find_purged_gtids};
pub use binlog::repair::{
    AcceptedIndex, BinlogRepairAnalysis, BinlogRepairOutcome, BinlogRepairReport, analyze_binlog,
    ensure_stopped, kill_server, reset_binlog, scan_closed_files, wait_until_free,
};
pub use binlog::resume::{
    PreparedTxnRecoveryPlan, begin_resume, continue_resume, find_resumable, finish_resume,
    forbid_resume, record_boot,
};
pub use binlog::scan_summary::{
    BinlogScanCheckpoint, forget_lost_inert, load_scan_summary, remember_inert,
    unscanned_closed_files,
};
pub use child::child_command;
pub use files::lock::{FileLock, machine_lock};
pub use files::original_files::OriginalFiles;
pub use files::replace::{replace_file, sync_dir, sync_tree, wait_for_disk};
pub use host::marker::{DatadirMarker, MarkerParseError};
pub use host::{
    BinlogFiles, CloneTempDir, DatadirOrProcessError, DatadirStateFile, ExitCause, Host,
    INITIAL_SOURCE_FILE, ProcessActivity, ServiceManagerError, Signal,
};
pub use install::apt::{fetch_debian_packages, fetch_debian_tool, fetch_mysql_packages};
pub use install::cache::default_cache;
pub use install::download::PackageDownloadError;
pub use install::installation::{InstallationSearchError, MysqlInstallation};
pub use install::keyring::KeyringSetupError;
pub use install::package_tree::UnpackedPackageDir;
pub use install::requirement::VersionRequirement;
pub use install::search::{InstallationSearchOptions, MysqlSearch, find_or_fetch};
pub use install::seed::{TemplateDatadir, TemplateDatadirError, prepare_seed, prepare_seed_with};
pub use install::transfer::{PackageTreeReader, PackageTreeWriter};
pub use install::version::{Version, VersionError};
pub use run::apparmor::check_apparmor;
pub use run::core_dump::exclude_memory_from_core_dumps;
pub use run::exec_server::{EXEC_SERVER, exec_server};
pub use run::first_session::{StartupConnectError, open_first_session, startup_poll_interval};
pub use run::local_host::service_manager::{ServiceManager, exec_requested_server};
pub use run::local_host::{
    LocalMysqldManager, LocalMysqldOptions, datadir_version, is_node_datadir,
};
pub use run::process_io::ProcessIo;
pub use run::progress::{
    ServerStalledError, signal_and_wait, while_server_is_busy, while_server_works,
};
pub use run::replacement::retained::{DatadirRemovalReason, RetainDatadirError, RetainedDatadir};
pub use run::server_process::ServerProcess;
pub use run::temporary_server::{TemporaryServer, TemporaryServerError, temporary_socket};
pub use session::accounts::{
    CAPTURE_USER, CLONE_USER, CONTROL_USER, FEED_USER, FOLLOWER_USER, InternalAccountPasswords,
    NODE_USERS, RESERVED_USERS,
};
pub use session::activity::{ServerActivity, SessionActivity};
pub use session::admin::{AdminSession, AdminSessionError, MysqldIdentity, comma_list, hex};
pub use session::applier_activity::{ApplierState, ApplierThreadSample};
pub use session::apply_cost::RowLookupMethod;
pub use session::channels::ReplicationChannel;
pub use session::client_accounts::{ClientAccount, ClientHost, UserAccounts};
pub use session::clone::{CloneProgress, OrphanedSchemaCleanupError, remove_orphaned_schema_dirs};
pub use session::configuration::ServerConfiguration;
pub use session::disk_waits::DiskWaits;
pub use session::event_history::{EventHistory, EventRecord, RecordedEvent, UNKNOWN_EVENTS_ADVICE};
pub use session::events::{ScheduledEvent, disabled_on_replica};
pub use session::external_source::{SourceAddress, SourceConnectError};
pub use session::initial_accounts::{InitialAccounts, InitializationMarker};
pub use session::inspection::{ServerAccount, ServerDescription, ServerFiles};
pub use session::new_account::NewAccount;
pub use session::open_transactions::OpenTransaction;
pub use session::preflight::inexact_tables::INEXACT_TABLE_CHECKS;
pub use session::preflight::{DANGEROUS_PRIVILEGES, abbreviate_list};
pub use session::preflight::{PreflightFinding, ServerFacts, Severity, compare_facts};
pub use session::process_list::StatementState;
pub use session::replication::{ReplicaRowFormatRequirement, ReplicationSource, ReplicationStatus};
pub use session::side_comparison::{
    ComparisonSessions, ComparisonStep, ComparisonStepResult, ListedTable, TableListing,
    TimedChecksum,
};
pub use session::source_channel::{
    ExternalSourceChannelConfig, ExternalSourceChannelStatus, SOURCE_CHANNEL, SourceTlsFiles,
};
pub use session::stored_programs::StoredProgramNames;
pub use session::suspect_tables::PossiblyDivergedTables;
pub use session::table_readers::TableReader;
pub use session::unlogged_settings::TimeZoneSource;
pub use session::unreplicated::{UnreplicatedKind, UnreplicatedObjects};
pub use session::verify::{BaseTable, Definitions, KeyRange, TableName};
pub use session::xa_deadlock::XaDeadlock;
pub use settings::history::{
    GlobalVariableChange, RESTORED_SETTINGS_FILE, SettingChangePosition, SettingsHistory,
    StatementSessionVariables, TIME_ZONE_KEY, affects_apply, fixed_options, is_recorded_setting,
    is_startup_only, startup_options,
};
pub use settings::option_values::{as_variable_value, is_same_value, option_value};
pub use settings::options::{conflicts_with_quorate, variable_name};
pub use settings::shared::{
    SharedSettings, is_number_or_switch, is_replica_override, is_secret_setting,
    is_shareable_setting, is_shared_setting, linked_settings, setting_for_apply_error,
    with_replica_overrides,
};
pub use settings::unlogged::{affects_expressions, is_session_scoped, is_unlogged_setting};
pub use settings::{
    MysqldSettings, SettingViolation, default_parallel_workers, validate_variables,
};
