//! Online schema change: alters a large table by copying it in small transactions, so that no replica is kept busy
//! with one long statement (decisions 9 and 12).
//!
//! `sql` executes the steps on one server, and `online` drives them on the primary. A node provides everything else
//! through [`SchemaChangeHost`]. The proxy's part, which recognizes a client's `ALTER TABLE`, is in `quorate_proxy`.

mod host;
mod online;
mod sql;

pub use host::{SchemaChangeHost, SharedLog};
pub use online::{AlterRequestHandler, AlterTableHandler, SchemaChangeClient, start};
pub use sql::{
    AlterClauseError, AlterDryRun, AlterError, AlterTempSchemaSql, CLIENT_SETTINGS,
    ChunkCopyResult, ExpectedDefinitions, ForeignKeyCutover, ForeignKeyRefusal, InPlaceWork,
    InterruptedAlterState, KeyText, NoCommonUniqueKeyError, OnlineAlterRejectionReason,
    RowDifference, RowDifferences, ShadowTableComparison, ShadowTableCopy, TableSizeEstimate,
};
