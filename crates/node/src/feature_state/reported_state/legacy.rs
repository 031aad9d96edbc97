//! The form in which released nodes exchange the reported state: as JSON documents, two of them in
//! the settings map under keys that no MySQL variable has.
//!
//! Release f3db468a reads and writes only this form, so the keys and the JSON field names must not
//! change. Earlier releases ignore the documents.

use quorate_mysqld::SettingsHistory;
use quorate_wire::v1::{ExecuteWithRequest, Fact, Node};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::core::shared_state::pending_checks::{
    ConsistencyChecksSnapshot, TablesToVerifyAfterCatchUp,
};

const HISTORY_KEY: &str = "settings over time";
const CHECKS_KEY: &str = "to compare";

/// A JSON document from a peer. Empty if the peer sent none.
#[derive(Default)]
pub(super) struct Document(String);

impl Document {
    /// Returns `None` if the document is missing or malformed.
    pub(super) fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(&self.0).ok()
    }
}

/// The documents in a peer's status report.
#[derive(Default)]
pub(super) struct StatusDocuments {
    pub(super) history: Document,
    pub(super) checks: Document,
    pub(super) late: Document,
}

impl StatusDocuments {
    pub(super) fn take_from(node: &mut Node) -> Self {
        let mut take = |key: &str| {
            let index = node.settings.iter().position(|entry| entry.name == key);
            let json = index.map(|index| node.settings.remove(index).value);
            Document(json.unwrap_or_default())
        };
        Self {
            history: take(HISTORY_KEY),
            checks: take(CHECKS_KEY),
            late: Document(node.computed_late.clone()),
        }
    }
}

pub(super) fn write_status(
    node: &mut Node,
    history: Option<&SettingsHistory>,
    checks: Option<&ConsistencyChecksSnapshot>,
) {
    let history = history.map(|history| (HISTORY_KEY, to_json(history)));
    let checks = checks.map(|checks| (CHECKS_KEY, to_json(checks)));
    for (key, value) in history.into_iter().chain(checks) {
        let name = key.to_owned();
        node.settings.push(Fact { name, value });
    }
}

/// Returns the value of `NodeView::computed_late`. Current nodes and commands check only whether it
/// is empty.
pub(crate) fn encode_late_values(late: Option<&TablesToVerifyAfterCatchUp>) -> String {
    late.map(to_json).unwrap_or_default()
}

pub(super) fn write_request(request: &mut ExecuteWithRequest, history: &SettingsHistory) {
    let json = to_json(history);
    request.settings.insert(HISTORY_KEY.to_owned(), json);
}

pub(super) fn take_from_request(request: &mut ExecuteWithRequest) -> Document {
    Document(request.settings.remove(HISTORY_KEY).unwrap_or_default())
}

fn to_json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("the reported state is serializable as JSON")
}
