//! What a node shows over HTTP: metrics, health, status, and a dashboard for people.

mod client;
mod history;
mod serve;
mod status;
#[cfg(test)]
mod tests;

pub use client::{FetchError, fetch_status};
pub use history::{EventKind, HistoryEvent, HistoryJson, LiveJson, Sample};
pub(crate) use serve::serve_on;
pub use serve::{METRICS_CONTENT_TYPE, StatusSource, router, serve};
pub use status::{
    Committed, FollowingJson, HeldUpJson, HolderJson, LogJson, NodeJson, RaftJson, RecentEvent,
    RetentionJson, StatusJson, TableChangeJson,
};
