//! Compares the lists of tables, views, stored programs and accounts, and their definitions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysqld::{Definitions, TableName};
use quorate_types::{Epoch, NodeId, error_chain};
use quorate_wire::v1::{ChecksumTableReply, DefinitionChecksum};
use tokio::time::timeout;

use super::error::{ReadTableError, ReplicaChecksumError};
use super::obstacle::reported_marks;
use super::position::PendingChecksum;
use super::results::{TableComparison, TableComparisonResult};
use super::{ConsistencyChecker, TABLE_ATTEMPTS, TABLE_RETRY_DELAY, with_timeout};
use crate::core::shared_state::data_marks::MarkKind;
use crate::core::shared_state::warnings::WarningKind;
use crate::feature_state::FeatureState;

/// The number of definitions in one message, which then stays far below gRPC's limit.
const DEFINITIONS_PER_REPLY: usize = 2000;
/// The maximum number of differences that one comparison reports for a replica. Each is stored on its own.
const DIFFERENCES_MAX: usize = 100;

/// How a replica's definitions differ from the primary's.
#[derive(Debug, PartialEq, Eq)]
struct DefinitionDifferences {
    by_name: BTreeMap<String, &'static str>,
    /// Another version of MySQL may describe the same definition differently.
    has_other_version: bool,
}

type ResultsByNode = BTreeMap<NodeId, Result<DefinitionDifferences, String>>;

/// Returns the replies in which a replica sends its definitions.
pub(super) fn to_replies(definitions: Definitions, version: String) -> Vec<ChecksumTableReply> {
    let all = definitions.into_iter();
    let all: Vec<_> = all
        .map(|(name, checksum)| DefinitionChecksum { name, checksum })
        .collect();
    let parts = all
        .chunks(DEFINITIONS_PER_REPLY)
        .map(|part| ChecksumTableReply {
            definitions: part.to_vec(),
            ..ChecksumTableReply::default()
        });
    let last = ChecksumTableReply {
        checksum: version,
        ..ChecksumTableReply::default()
    };
    parts.chain([last]).collect()
}

/// Returns a replica's definitions and its version of MySQL.
async fn receive(replies: PendingChecksum) -> Result<(Definitions, String), ReplicaChecksumError> {
    let (mut replies, mut definitions) = (replies?, Definitions::new());
    while let Some(reply) = replies.message().await? {
        if !reply.checksum.is_empty() {
            return Ok((definitions, reply.checksum));
        }
        definitions.extend(
            reply
                .definitions
                .into_iter()
                .map(|one| (one.name, one.checksum)),
        );
    }
    Err(ReplicaChecksumError::NoResponse)
}

fn differences(primary: &Definitions, replica: &Definitions) -> BTreeMap<String, &'static str> {
    let describe = |name: &String| {
        let difference = match (primary.get(name), replica.get(name)) {
            (own, theirs) if own == theirs => return None,
            (_, None) => "it does not exist on the replica",
            (None, _) => "it exists only on the replica",
            _ => "the replica has another definition",
        };
        Some((name.clone(), difference))
    };
    primary
        .keys()
        .chain(replica.keys())
        .filter_map(describe)
        .collect()
}

impl ConsistencyChecker {
    /// Compares the definitions of `nodes` with the primary's, and publishes the results. Each node that is equal in all
    /// of them has a result with an empty name.
    pub(super) async fn compare_definitions(&self, nodes: &[NodeId]) -> Vec<TableComparison> {
        let features = FeatureState::of(&self.context);
        let stores_marks = |node: &NodeId| {
            features
                .peer_state(*node)
                .is_some_and(|peer| peer.marks.is_some())
        };
        let nodes: Vec<_> = nodes.iter().copied().filter(stores_marks).collect();
        let Ok(start) = self.begin_comparison() else {
            return Vec::new();
        };
        let known = self.differing_definitions(start.epoch);
        let (mut outcomes, mut warnings) = (Vec::new(), Vec::new());
        for (node, result) in self.confirmed_differences(nodes).await {
            let mut add = |name: &str, result| {
                let (kind, table) = (MarkKind::Definition, name.to_owned());
                outcomes.push(TableComparison {
                    node,
                    kind,
                    table,
                    result,
                });
            };
            let found = match result {
                Ok(found) => found,
                Err(cause) => {
                    let cause = format!("failed to compare the definitions: {cause}");
                    add("", TableComparisonResult::NotCompared(cause));
                    continue;
                }
            };
            for name in known
                .iter()
                .filter(|name| !found.by_name.contains_key(*name))
            {
                add(name, TableComparisonResult::Equal);
            }
            match found.by_name.keys().next() {
                None => add("", TableComparisonResult::Equal),
                Some(first) if found.has_other_version => warnings.push(format!(
                    "node {node} runs another version of MySQL, and {} of its definitions differ, such as {first}",
                    found.by_name.len()
                )),
                Some(_) => {
                    for (name, difference) in found.by_name.iter().take(DIFFERENCES_MAX) {
                        add(name, TableComparisonResult::Differs((*difference).to_owned()));
                    }
                }
            }
        }
        let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
        self.context
            .shared
            .warnings
            .set(WarningKind::DefinitionsDiffer, warning);
        self.publish(start, &outcomes).await;
        outcomes
    }

    /// Returns the definitions in which any server is marked, or has differed in `epoch`.
    fn differing_definitions(&self, epoch: Epoch) -> BTreeSet<String> {
        let marks = reported_marks(&self.context)
            .into_values()
            .flat_map(|own| own.marks);
        let mut names: BTreeSet<_> = marks
            .filter_map(|mark| mark.is_definition.then_some(mark.name))
            .collect();
        let mut findings = self.findings.lock();
        let found = findings
            .of(epoch)
            .objects()
            .filter(|(kind, _)| *kind == MarkKind::Definition);
        names.extend(found.map(|(_, name)| name.clone()));
        names
    }

    /// Reads the definitions until each node is equal, or two reads in a row have found the same differences.
    async fn confirmed_differences(&self, mut nodes: Vec<NodeId>) -> ResultsByNode {
        let (mut confirmed, mut previous) = (ResultsByNode::new(), ResultsByNode::new());
        for attempt in 0..=TABLE_ATTEMPTS {
            if nodes.is_empty() {
                break;
            }
            if attempt > 0 {
                tokio::time::sleep(TABLE_RETRY_DELAY).await;
            }
            let results = self.read_definitions(&nodes).await.unwrap_or_else(|error| {
                nodes
                    .iter()
                    .map(|node| (*node, Err(error_chain(&error))))
                    .collect()
            });
            for (node, result) in results {
                let is_equal = result.as_ref().is_ok_and(|found| found.by_name.is_empty());
                match is_equal || (result.is_ok() && previous.get(&node) == Some(&result)) {
                    true => confirmed.insert(node, result),
                    false => previous.insert(node, result),
                };
            }
            nodes.retain(|node| !confirmed.contains_key(node));
        }
        for node in nodes {
            let cause = previous.remove(&node).and_then(Result::err);
            let cause = cause.unwrap_or_else(|| "repeated reads gave different results".to_owned());
            confirmed.insert(node, Err(cause));
        }
        confirmed
    }

    async fn read_definitions(&self, nodes: &[NodeId]) -> Result<ResultsByNode, ReadTableError> {
        let epoch = self.serving_epoch()?;
        let version = with_timeout(self.session().await?.identity())
            .await?
            .version_text;
        let snapshots = self
            .take_positioned_snapshots(&TableName::default(), None, &[], nodes, epoch)
            .await?;
        let Some((primary, replicas)) = snapshots else {
            return Err(ReadTableError::PrimaryChanged);
        };
        let replies = replicas.into_iter().map(|(node, replies)| async move {
            let received = timeout(2 * self.table_timeout(), receive(replies)).await;
            (
                node,
                received.unwrap_or(Err(ReplicaChecksumError::ChecksumTimeout)),
            )
        });
        let (primary, replicas) = tokio::join!(
            primary.definitions(&self.context, epoch),
            futures_util::future::join_all(replies)
        );
        let (primary, config) = (primary?, &self.context.config.verify);
        let compare = |(definitions, their_version): (Definitions, String)| {
            let mut by_name = differences(&primary, &definitions);
            by_name.retain(|name, _| !config.ignores(name));
            let has_other_version = their_version != version;
            DefinitionDifferences {
                by_name,
                has_other_version,
            }
        };
        let results = replicas.into_iter();
        let results = results.map(|(node, result)| {
            (
                node,
                result.map(compare).map_err(|error| error_chain(&error)),
            )
        });
        Ok(results.collect())
    }
}
