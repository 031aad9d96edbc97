//! Detects that this node's secrets file does not match the cluster's passwords.
//!
//! Such a node keeps replicating on its open sessions, but cannot be promoted, clone, or serve the
//! cluster's feed consumers. The mismatch shows in one of two forms:
//!
//! - Its mysqld has replicated the new passwords, and refuses new logins of the node.
//! - Its mysqld was restarted with the node's passwords, and the other nodes use different ones.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_mysqld::{CONTROL_USER, FEED_USER, Host};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::NodeId;
use quorate_wire::v1::AccountRequest;
use quorate_wire::v1::passwords_client::PasswordsClient;
use tokio::time::timeout;

use crate::core::context::NodeContext;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::ManagedServer;
use crate::core::server::applier::has_serving_primary;
use crate::core::shared_state::set_if_changed;
use crate::monitor::node_accounts::find_refused_account;
use crate::password_cache::{RESPONSE_TIMEOUT, unseal};

const REMEDY: &str = "copy the current secrets file from another node, and restart this node";

/// Checks whether the secrets file is outdated, and publishes the problem in
/// `NodeStatusChannels::outdated_secrets`.
#[derive(Default)]
pub(super) struct OutdatedSecretsCheck {
    /// The problem that the previous run found.
    previous: Option<String>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for OutdatedSecretsCheck {
    const NAME: &'static str = "outdated secrets";
    const INTERVAL: Duration = Duration::from_secs(5);

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        // A cluster that stays without a primary may need this server, whose restart resets the passwords.
        let problem = match has_serving_primary(&run.context.cluster_view()) {
            true => find_problem(run.context, run.server).await,
            false => None,
        };
        // Only two equal results in a row count: the primary restores passwords that were changed by accident, and an
        // ordinary failover must not make this server a candidate.
        if std::mem::replace(&mut self.previous, problem.clone()) != problem {
            return Ok(());
        }
        let published = &run.context.shared.outdated_secrets;
        if let Some(problem) = problem.as_ref().filter(|_| published.borrow().is_none()) {
            tracing::error!(%problem, "the secrets file may be outdated");
        }
        set_if_changed(published, problem);
        Ok(())
    }
}

async fn find_problem<N: Net, H: Host>(
    context: &NodeContext,
    server: &ManagedServer<N, H>,
) -> Option<String> {
    server.ready_process()?;
    let file = context.config.secrets.display();
    if context.phase() == MysqldLifecycleState::Replica
        && let Some(user) = find_refused_account(context, server).await
        // The primary restores this account by itself.
        && user != FEED_USER
    {
        return Some(format!(
            "mysqld refuses account {user} with the password from {file}; if the secrets are outdated, {REMEDY}"
        ));
    }
    let peers = context.address_book.nodes().into_iter();
    let compared =
        peers.map(|peer| async move { Some((peer, has_same_secret(context, peer).await?)) });
    let compared: Vec<_> = join_all(compared).await.into_iter().flatten().collect();
    if !is_outvoted(&compared, context.cluster_view().primary) {
        return None;
    }
    // During a password change the nodes differ, and every server accepts both passwords.
    let mut session = server.session().await.ok()?;
    let is_changing = timeout(RESPONSE_TIMEOUT, session.has_secondary_passwords()).await;
    let is_changing = is_changing.ok()?.ok()?;
    (!is_changing)
        .then(|| format!("the secrets in {file} differ from those of the other nodes; {REMEDY}"))
}

/// Returns whether this node can decrypt a reply that `peer` encrypted with its control password,
/// or `None` if the peer does not reply.
async fn has_same_secret(context: &NodeContext, peer: NodeId) -> Option<bool> {
    let mut client = PasswordsClient::new(context.clients.channel(peer)?);
    let request = AccountRequest {
        user: CONTROL_USER.to_owned(),
        ..AccountRequest::default()
    };
    let reply = timeout(RESPONSE_TIMEOUT, client.account(request)).await;
    let sealed = reply.ok()?.ok()?.into_inner().sealed;
    Some(unseal(&context.secrets.control, &sealed).is_some())
}

/// Returns whether most nodes use a different secret than this node, given whether each peer uses
/// the same one. The primary breaks a tie.
fn is_outvoted(peers: &[(NodeId, bool)], primary: Option<NodeId>) -> bool {
    let different = peers.iter().filter(|(_, is_same)| !is_same).count();
    let same = 1 + peers.len() - different;
    let primary_differs = primary.is_some_and(|primary| peers.contains(&(primary, false)));
    different > same || (different == same && primary_differs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minority_is_outdated_and_primary_breaks_ties() {
        // This is node 1; its peers are numbered from 2.
        let cases: [(&[bool], u64, bool); 6] = [
            (&[], 1, false),
            (&[false, false], 1, true),
            (&[false, false], 2, true),
            (&[false, true], 2, false),
            (&[false], 2, true),
            (&[false], 1, false),
        ];
        for (same, primary, expected) in cases {
            let peers: Vec<_> = (2..).map(NodeId).zip(same.iter().copied()).collect();
            let found = is_outvoted(&peers, Some(NodeId(primary)));
            assert_eq!(found, expected, "{same:?}, primary {primary}");
        }
    }
}
