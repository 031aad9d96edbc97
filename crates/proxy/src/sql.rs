//! Classifies SQL statements by their text, without a complete parser.
//!
//! The session code uses the results to track session state, decide on retries, route reads to
//! replicas and detect online schema changes. The gate uses them to keep read-only sessions from
//! writing. The analysis is conservative: a statement that is not recognized is never assumed to be
//! harmless.

pub(crate) mod alter;
pub(crate) mod analysis;
pub(crate) mod autocommit;
pub(crate) mod binlog_bypass;
pub(crate) mod cluster_hazard;
pub(crate) mod external_effects;
mod functions;
pub(crate) mod inexact_definition;
pub(crate) mod kill;
pub(crate) mod names;
pub(crate) mod pin_reason;
pub(crate) mod raw_text;
pub(crate) mod read_only_check;
pub(crate) mod resources;
pub(crate) mod row_order;
pub(crate) mod session_setting;
pub(crate) mod setting_readers;
pub(crate) mod split;
pub(crate) mod stored_programs;
pub(crate) mod syntax;
pub(crate) mod transaction;
pub(crate) mod view_change;
pub(crate) mod xa;

pub(crate) use quorate_sql::{SqlDialect, SqlToken, SqlTokenizer};
