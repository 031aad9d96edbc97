//! Reports accounts whose host part does not restrict clients of the application ports as it would on a
//! standalone server.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use quorate_mysql_wire::HostPattern;

use super::{PreflightFinding, Severity};
use crate::session::accounts::NODE_USERS;
use crate::session::admin::{AdminSession, AdminSessionError, quote, text_pair};

/// The maximum number of accounts in one finding. Any others are listed in further findings.
const ACCOUNTS_PER_FINDING: usize = 50;

/// A way in which the host part of an account behaves unexpectedly at the application ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AccountHostPatternProblem {
    /// Host restrictions are ignored, and the host matches 127.0.0.1.
    MatchesEveryClient,
    /// Host restrictions are ignored, and the host names other machines.
    MatchesNoClient,
    /// Host restrictions are enforced, and the host matches 127.0.0.1.
    MatchesLocalClients,
    /// Host restrictions are enforced, and the host names other machines by their addresses.
    DependsOnNodeAddress,
    /// The host is a name, and mysqld does not resolve names.
    IsHostName,
    /// The user has no other account than one for the Unix socket.
    IsOnlyLocalhost,
}

impl AccountHostPatternProblem {
    fn classify(host: &str, enforces_hosts: bool) -> Option<Self> {
        // With `skip_name_resolve`, `localhost` means the Unix socket only, as on a standalone server.
        if host.eq_ignore_ascii_case("localhost") {
            return Some(Self::IsOnlyLocalhost);
        } else if host.chars().all(|ch| matches!(ch, '%' | '.')) {
            return None;
        }
        let pattern = HostPattern::parse(host);
        let matches_loopback = pattern.matches(Some(Ipv4Addr::LOCALHOST.into())) == Some(true);
        Some(match (enforces_hosts, matches_loopback) {
            _ if pattern == HostPattern::Name => Self::IsHostName,
            (false, true) => Self::MatchesEveryClient,
            (false, false) => Self::MatchesNoClient,
            (true, true) => Self::MatchesLocalClients,
            (true, false) => Self::DependsOnNodeAddress,
        })
    }

    fn finding(self, accounts: &[String]) -> PreflightFinding {
        let (severity, problem, advice) = match self {
            Self::MatchesEveryClient => (
                Severity::Warning,
                "accounts for the loopback address are open to every client of the application ports",
                "mysqld sees all these clients as 127.0.0.1. If applications on other machines use these accounts, \
                 change their host with RENAME USER. Then remove applications.host_restrictions on all nodes",
            ),
            Self::MatchesNoClient => (
                Severity::Warning,
                "accounts for other hosts cannot log in through the application ports",
                "mysqld sees all clients as 127.0.0.1. Set applications.host_restrictions = \"enforce\" or \
                 \"transparent\" on all nodes",
            ),
            Self::MatchesLocalClients => (
                Severity::Info,
                "accounts for the loopback address admit only clients on a node's machine",
                "if applications on other machines use these accounts, change their host with RENAME USER",
            ),
            Self::DependsOnNodeAddress => (
                Severity::Info,
                "accounts are restricted to client addresses",
                "clients on other machines can use such an account only if its host also covers the nodes, or \
                 with applications.host_restrictions = \"transparent\"",
            ),
            Self::IsHostName => (
                Severity::Warning,
                "accounts for host names cannot log in through the application ports",
                "mysqld runs with skip_name_resolve. Change the host to an address or a subnet with RENAME USER",
            ),
            Self::IsOnlyLocalhost => (
                Severity::Warning,
                "accounts for localhost cannot log in through the application ports or a proxy",
                "give each application a second account, for a subnet that contains its machine and all nodes. \
                 Lock the accounts that you do not need",
            ),
        };
        let problem = format!("{problem}: {}", accounts.join(", "));
        PreflightFinding::new(severity, problem, advice)
    }
}

impl AdminSession {
    /// Checks the host part of all accounts except Quorate's own and locked ones, which include roles.
    pub(super) async fn check_account_hosts(
        &mut self,
        enforces_hosts: bool,
    ) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        // The accounts that are meant for the socket need no other, and neither does a user that has one.
        let sql = "SELECT User, Host FROM mysql.user u WHERE account_locked = 'N' AND (Host <> 'localhost' \
                   OR User NOT IN ('root', 'debian-sys-maint') AND plugin <> 'auth_socket' AND NOT EXISTS \
                   (SELECT 1 FROM mysql.user o WHERE o.User = u.User AND o.account_locked = 'N' \
                   AND o.Host NOT IN ('localhost', '127.0.0.1', '::1'))) ORDER BY User, Host";
        let action = "list the hosts of accounts";
        let accounts: Vec<_> = self.collect_rows(action, sql, text_pair).await?;
        let mut affected: BTreeMap<AccountHostPatternProblem, Vec<String>> = BTreeMap::new();
        for (user, host) in accounts {
            if let Some(problem) = AccountHostPatternProblem::classify(&host, enforces_hosts)
                && !NODE_USERS.contains(&user.as_str())
            {
                let account = format!("{}@{}", quote(&user), quote(&host));
                affected.entry(problem).or_default().push(account);
            }
        }
        let mut findings = Vec::new();
        for (problem, accounts) in affected {
            let lists = accounts.chunks(ACCOUNTS_PER_FINDING);
            findings.extend(lists.map(|list| problem.finding(list)));
        }
        Ok(findings)
    }
}
