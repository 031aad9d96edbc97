//! Finds the accounts that could not log in to a cluster, and proposes an additional one for each such user.
//!
//! A node admits a client of another machine only if the client's address matches the same accounts of its user as the
//! node's own address does. One account must therefore cover the client and all nodes, and no other may match only the client.

use std::collections::BTreeSet;

use quorate_mysqld::{AdminSession, PreflightFinding, ServerAccount, Severity, abbreviate_list};

use super::account_copy::{AccountGrants, has_more_passwords, password_hashes};
use super::account_hosts::{
    covers_clients, covers_nodes, has_address_host, is_for_every_host, may_admit_clients,
    may_match_a_node,
};
use super::account_proposal::{AccountProposals, TRANSPARENT};
use super::addresses::AccountAddresses;

/// The settings of the nodes that decide which accounts can log in.
#[derive(Clone, Copy)]
pub(super) struct LoginRules {
    /// Whether mysqld sees each client's own address.
    pub(super) is_transparent: bool,
    /// Whether TLS ends at the node, which cannot pass a client's certificate on.
    pub(super) ends_tls: bool,
}

impl LoginRules {
    /// The rules of a generated `node.toml`.
    pub(super) const GENERATED: Self = Self {
        is_transparent: false,
        ends_tls: true,
    };
}

/// Returns the remedy for an account that must not become reachable from more machines.
fn reason_against_a_copy(account: &ServerAccount) -> Option<(Severity, &'static str)> {
    let remedy = match account.user.as_str() {
        "root" | "debian-sys-maint" => {
            let remedy = "use it only on a node, with `quorate sql --local`, and `-- -p` for a password. For administration, run `quorate account --dba`";
            return Some((Severity::Warning, remedy));
        }
        _ if account.plugin == "auth_socket" => {
            "auth_socket works only on mysqld's own socket. Give the application an account with a password, and lock this one"
        }
        "" => {
            "an anonymous account is unsafe in a network. Give the application an account of its own, and drop this one"
        }
        _ if !account.has_password => {
            "the account has no password. Set one and run `quorate init --from` again, or lock the account"
        }
        _ => return None,
    };
    Some((Severity::Blocking, remedy))
}

#[derive(Default)]
pub(super) struct AccountReview {
    pub(super) problems: Vec<PreflightFinding>,
    pub(super) proposals: AccountProposals,
    /// The accounts that the operator has to change.
    pub(super) unusable: BTreeSet<String>,
}

pub(super) async fn review(
    session: &mut AdminSession,
    accounts: &[ServerAccount],
    addresses: &AccountAddresses,
    rules: LoginRules,
) -> anyhow::Result<AccountReview> {
    let settings = "SET SESSION print_identified_with_as_hex=1, SESSION sql_quote_show_create=1";
    session.run("set the format of accounts", settings).await?;
    let mut review = AccountReview::default();
    // The accounts for subnets that cover the nodes, and the pairs of such an account and one of its user for every host.
    let (mut subnets, mut pairs) = (Vec::new(), Vec::new());
    for of_user in accounts.chunk_by(|a, b| a.user == b.user) {
        let (locked, unlocked): (Vec<_>, Vec<_>) = of_user.iter().partition(|it| it.is_locked);
        // An anonymous account for some addresses would distinguish the clients of every user.
        let works = |it: &&ServerAccount| {
            covers_nodes(it, addresses) && (!it.user.is_empty() || is_for_every_host(it))
        };
        let (working, others): (Vec<_>, Vec<_>) = unlocked.iter().copied().partition(works);
        for account in unlocked {
            review.check_certificate(account, rules);
        }
        if !rules.is_transparent {
            let blocking = locked.iter().filter(|it| may_match_a_node(it, addresses));
            let of_nodes = Vec::from_iter(
                blocking
                    .chain(&working)
                    .copied()
                    .filter(|it| !is_for_every_host(it)),
            );
            let (everywhere, narrower): (Vec<_>, Vec<_>) = working
                .iter()
                .copied()
                .partition(|it| is_for_every_host(it));
            review.check_nesting(&narrower, &of_nodes);
            pairs.extend(
                everywhere
                    .iter()
                    .flat_map(|wide| of_nodes.iter().map(move |narrow| (*wide, *narrow))),
            );
            subnets.extend(narrower.into_iter().cloned());
        }
        let mut failing = Vec::new();
        for account in others {
            match reason_against_a_copy(account) {
                _ if has_address_host(account) && rules.is_transparent => {}
                _ if has_address_host(account) && !working.is_empty() => {
                    review.refuse_beside(account, &working)
                }
                Some((severity, remedy)) => review.add(severity, &[account], remedy.to_owned()),
                None if working.is_empty() => failing.push(account),
                None => {
                    review
                        .check_substitute(session, account, &working, addresses)
                        .await?
                }
            }
        }
        if !failing.is_empty() {
            let (severity, remedy) = review
                .proposals
                .propose(session, (&failing, &locked), addresses)
                .await?;
            review.add(severity, &failing, remedy);
        }
    }
    subnets.extend(review.proposals.accounts.iter().cloned());
    review.check_conflicts(&pairs, &subnets);
    review.warn_of_dropping();
    Ok(review)
}

impl AccountReview {
    fn add(&mut self, severity: Severity, accounts: &[&ServerAccount], remedy: String) {
        let names: Vec<_> = accounts.iter().map(ToString::to_string).collect();
        let problem = format!("{} cannot log in to the cluster", names.join(" and "));
        self.problems
            .push(PreflightFinding::new(severity, problem, remedy));
        if severity == Severity::Blocking {
            self.unusable.extend(names);
        }
    }

    fn warn_of_dropping(&mut self) {
        self.problems.extend((!self.unusable.is_empty()).then(|| {
            PreflightFinding::new(
                Severity::Warning,
                "if you drop an account, the views, triggers, routines and events with that DEFINER fail, and its clients get \
                 the next matching account of its user",
                "first create those objects again with another DEFINER, and compare the accounts with SHOW GRANTS",
            )
        }));
    }

    fn check_certificate(&mut self, account: &ServerAccount, rules: LoginRules) {
        if rules.ends_tls && ["X509", "SPECIFIED"].contains(&account.tls_requirement.as_str()) {
            let remedy = format!(
                "the account requires a client certificate, but TLS ends at the node. Remove cert and key from [applications], which turns \
                 session migration off. ALTER USER {account} REQUIRE SSL would widen the account to anyone with its password"
            );
            self.add(Severity::Blocking, &[account], remedy);
        }
    }

    /// Reports an account for a subnet if another one of its user matches a node too, but not all of its clients.
    fn check_nesting(&mut self, subnets: &[&ServerAccount], of_nodes: &[&ServerAccount]) {
        for wide in subnets {
            if let Some(narrow) = of_nodes
                .iter()
                .find(|it| *it != wide && !covers_clients(it, wide))
            {
                let remedy = format!(
                    "its clients that {narrow} does not match are refused, because a node matches both. Drop one of them, or {TRANSPARENT}"
                );
                self.add(Severity::Blocking, &[wide], remedy);
            }
        }
    }

    /// A node chooses a client's substitute address before it knows the user. The clients of `wide` outside `narrow` need a
    /// loopback address, and those of an account for a subnet need the node's.
    fn check_conflicts(
        &mut self,
        pairs: &[(&ServerAccount, &ServerAccount)],
        subnets: &[ServerAccount],
    ) {
        for (wide, narrow) in pairs {
            let others = subnets
                .iter()
                .filter(|it| it.user != wide.user && !covers_clients(narrow, it));
            let others = Vec::from_iter(others.map(ToString::to_string));
            if !others.is_empty() {
                let remedy = format!(
                    "a client outside {narrow} can use either that account or {}, but not both. Drop {narrow}, or {TRANSPARENT}",
                    abbreviate_list(&others)
                );
                self.add(Severity::Blocking, &[wide], remedy);
            }
        }
    }

    /// Reports an account for some addresses, whose user has `working` accounts too.
    fn refuse_beside(&mut self, account: &ServerAccount, working: &[&ServerAccount]) {
        let remedy = match working.iter().find(|other| covers_clients(other, account)) {
            Some(other) => format!(
                "{TRANSPARENT}. Or drop the account, so that its clients log in as {other}, with that one's password and privileges"
            ),
            None => TRANSPARENT.to_owned(),
        };
        self.add(Severity::Blocking, &[account], remedy);
    }

    /// Checks the account that the clients of a local or named `account` will get instead.
    async fn check_substitute(
        &mut self,
        session: &mut AdminSession,
        account: &ServerAccount,
        working: &[&ServerAccount],
        addresses: &AccountAddresses,
    ) -> anyhow::Result<()> {
        let mut admitting = Vec::new();
        for other in working {
            if may_admit_clients(other, account, addresses).await {
                admitting.push(*other);
            }
        }
        let Some(other) = admitting
            .into_iter()
            .reduce(|a, b| if covers_clients(a, b) { b } else { a })
        else {
            let remedy = "no account of its user covers both its clients and the nodes. Give the application its own user";
            self.add(Severity::Blocking, &[account], remedy.to_owned());
            return Ok(());
        };
        let mut grants = AccountGrants::read_at_login(session, account).await?;
        grants.remove_stale(session).await?;
        let other_grants = AccountGrants::read_at_login(session, other).await?;
        let (missing, gained) = (
            grants.missing_from(&other_grants),
            other_grants.missing_from(&grants),
        );
        let start = format!("its clients will log in as {other}");
        if !missing.is_empty() {
            let remedy = format!(
                "{start}, which does not have {}. Give the application its own user, or lock {account} if nothing uses it. \
                 Granting what is missing would widen {other}",
                abbreviate_list(&missing)
            );
            self.add(Severity::Blocking, &[account], remedy);
            return Ok(());
        }
        let own = password_hashes(session, account).await?;
        let theirs = password_hashes(session, other).await?;
        if has_more_passwords(&own, &theirs) {
            let remedy = format!(
                "{start}, which has no second password. Give them that account's password, and run ALTER USER {account} DISCARD OLD PASSWORD"
            );
            self.add(Severity::Blocking, &[account], remedy);
        } else if own != theirs || !gained.is_empty() {
            let gained = (!gained.is_empty()).then(|| {
                format!(
                    ", which also has {}. To prevent that, give the application its own user",
                    abbreviate_list(&gained)
                )
            });
            let remedy = format!(
                "{start}{}. Check that they have that account's password",
                gained.unwrap_or_default()
            );
            self.add(Severity::Warning, &[account], remedy);
        }
        Ok(())
    }
}
