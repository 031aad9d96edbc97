//! A simulated MySQL server that speaks the real wire protocol, so that the production sidecar code
//! can control it.
//!
//! It writes real binlog events, waits for semi-sync ACKs, follows MySQL's crash recovery rules,
//! replicates with a lagging applier, and supports cloning. It understands only the SQL that the
//! sidecar and the workload send, but must otherwise behave like MySQL. The tests in `tests/` run
//! the same production code against real servers.

pub(crate) mod binlog;
mod binlog_files;
mod dump;
mod engine;
mod error;
pub(crate) mod host;
pub(crate) mod machine;
mod session;
mod session_state;
pub(crate) mod startup;
mod statement;

pub(crate) use binlog::captured_transaction;
pub use engine::{Change, Engine};
pub(crate) use engine::{IRREVERSIBLE, MISCOMPUTED, UNREPLAYABLE};
pub use host::SimulatedHost;
pub use machine::process::Process;
pub use machine::{BrokenRules, LargeServerTimes, Machine, ServerLatency, TransactionVisibleEvent};
pub(crate) use session_state::{APP_PASSWORD, APP_USER, MIGRATING_USER, password_of};
