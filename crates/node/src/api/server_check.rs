//! Handles the `Check` request, with which `quorate check` gets the settings and problems of a
//! running node's mysqld.

use quorate_mysqld::{PreflightFinding, ServerFacts, Severity};
use quorate_wire::v1;
use tokio::time::timeout;
use tonic::Status;

use crate::core::context::NodeContext;
use crate::core::server::ServerHandle;
use crate::core::shared_state::warnings::WarningKind;
use crate::rpc::unavailable;

/// Timeout for the check, which inspects all tables and can be slow on a large server.
const CHECK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);

/// Checks the local mysqld, and returns its settings and the problems found.
pub(super) async fn check_server(
    context: &NodeContext,
    server: &dyn ServerHandle,
) -> Result<v1::CheckReply, Status> {
    let check = async {
        let mut session = server.open_session().await.map_err(unavailable)?;
        let mut findings = session
            .preflight(context.enforces_hosts())
            .await
            .map_err(unavailable)?;
        findings.extend(periodic_findings(context));
        let facts = session.server_facts().await.map_err(unavailable)?;
        Ok(to_reply(&facts, &findings))
    };
    let timed_out = |_| Status::deadline_exceeded("timed out while checking mysqld");
    timeout(CHECK_TIMEOUT, check).await.map_err(timed_out)?
}

/// Returns the node's warnings that only its periodic checks can find. Their advice follows a semicolon.
fn periodic_findings(context: &NodeContext) -> impl Iterator<Item = PreflightFinding> {
    use WarningKind::{DirectSessions, LoginsRefused, NoDiskReserve};
    let warnings = context.shared.warnings.list().into_iter();
    let relevant =
        warnings.filter(|(kind, _)| matches!(kind, DirectSessions | LoginsRefused | NoDiskReserve));
    relevant.map(|(_, text)| {
        let (problem, advice) = text.rsplit_once("; ").unwrap_or((&text, ""));
        PreflightFinding::new(Severity::Warning, problem, advice)
    })
}

fn to_reply(facts: &ServerFacts, findings: &[PreflightFinding]) -> v1::CheckReply {
    let facts = facts.iter().map(|(name, value)| v1::Fact {
        name: name.clone(),
        value: value.clone(),
    });
    let findings = findings.iter().map(|finding| v1::CheckFinding {
        severity: match finding.severity {
            Severity::Blocking => v1::Severity::Forbids,
            Severity::Warning => v1::Severity::Warns,
            Severity::Info => v1::Severity::Notes,
        }
        .into(),
        what: finding.problem.clone(),
        advice: finding.advice.clone(),
    });
    v1::CheckReply {
        facts: facts.collect(),
        findings: findings.collect(),
        differences: Vec::new(),
    }
}

/// Decodes the server properties and findings in a `Check` response. An unknown severity is treated
/// as the most severe.
pub(crate) fn from_reply(reply: v1::CheckReply) -> (ServerFacts, Vec<PreflightFinding>) {
    let facts = reply.facts.into_iter().map(|fact| (fact.name, fact.value));
    let findings = reply.findings.into_iter().map(|finding| {
        let severity = match v1::Severity::try_from(finding.severity) {
            Ok(v1::Severity::Notes) => Severity::Info,
            Ok(v1::Severity::Warns) => Severity::Warning,
            Ok(v1::Severity::Forbids | v1::Severity::Unspecified) | Err(_) => Severity::Blocking,
        };
        PreflightFinding::new(severity, finding.what, finding.advice)
    });
    (facts.collect(), findings.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_round_trip_through_reply() {
        let facts: ServerFacts = [("server_id".to_owned(), "7".to_owned())].into();
        let severities = [Severity::Blocking, Severity::Warning, Severity::Info];
        let findings: Vec<PreflightFinding> = severities
            .map(|severity| PreflightFinding::new(severity, "what", "advice"))
            .into();
        let mut sent = to_reply(&facts, &findings);
        assert_eq!(from_reply(sent.clone()), (facts, findings));
        sent.findings[2].severity = 99;
        assert_eq!(from_reply(sent).1[2].severity, Severity::Blocking);
    }
}
