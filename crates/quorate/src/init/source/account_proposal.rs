//! Proposes one account that covers the nodes, in place of the accounts of a user that do not.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use quorate_mysqld::{AdminSession, ServerAccount, Severity, abbreviate_list};

use super::account_copy::{
    AccountGrants, copy_statements, defined_objects, has_more_passwords, password_hashes,
    retire_statements,
};
use super::account_hosts::{
    covering_subnet, has_address_host, is_exact, is_for_every_host, may_match_a_node,
};
use super::addresses::AccountAddresses;

pub(super) const TRANSPARENT: &str = "set applications.host_restrictions = \"transparent\"";

#[derive(Default)]
pub(super) struct AccountProposals {
    pub(super) accounts: Vec<ServerAccount>,
    /// For each account that has a copy, the name and the privileges of that copy.
    pub(super) copies: BTreeMap<String, (String, BTreeSet<String>)>,
    copy_sql: String,
    /// The statements that retire the accounts which would lock their clients out. They can fail, so they come last.
    retire_sql: String,
}

/// An account that a copy is to replace.
struct Original<'a> {
    account: &'a ServerAccount,
    grants: AccountGrants,
    /// Equal passwords usually have different hashes.
    hashes: [String; 2],
}

/// Reads `accounts`, and puts the one to copy first. Also returns their privileges on objects that no longer exist.
async fn read_originals<'a>(
    session: &mut AdminSession,
    accounts: &[&'a ServerAccount],
) -> anyhow::Result<(Vec<Original<'a>>, BTreeSet<String>)> {
    let (mut originals, mut stale) = (Vec::new(), BTreeSet::new());
    for &account in accounts {
        let mut grants = AccountGrants::read(session, account).await?;
        stale.extend(grants.remove_stale(session).await?);
        let hashes = password_hashes(session, account).await?;
        originals.push(Original {
            account,
            grants,
            hashes,
        });
    }
    originals.sort_by_key(|it| (is_exact(it.account), !has_address_host(it.account)));
    Ok((originals, stale))
}

/// Returns why a copy of `first` cannot stand for all `originals`. It runs on the old server too, where it must take no
/// client from an account with another password.
fn find_obstacle(first: &Original<'_>, originals: &[Original<'_>]) -> Option<&'static str> {
    let describe = |it: &Original<'_>| it.grants.describe(it.account);
    if originals.iter().any(|it| describe(it) != describe(first)) {
        Some("the accounts have different privileges")
    } else {
        let is_taken_over = |it: &Original<'_>| {
            it.hashes != first.hashes && !is_exact(it.account)
                || has_more_passwords(&it.hashes, &first.hashes)
        };
        originals
            .iter()
            .any(is_taken_over)
            .then_some("the accounts may have different passwords")
    }
}

impl AccountProposals {
    pub(super) fn sql(&self) -> String {
        format!("{}{}", self.copy_sql, self.retire_sql)
    }

    /// Adds the statements for one account in place of a user's `accounts`, if possible. Returns the remedy.
    pub(super) async fn propose(
        &mut self,
        session: &mut AdminSession,
        (accounts, locked): (&[&ServerAccount], &[&ServerAccount]),
        addresses: &AccountAddresses,
    ) -> anyhow::Result<(Severity, String)> {
        let Some(subnet) = covering_subnet(accounts, addresses).await else {
            let remedy = format!(
                "no IPv4 subnet is known to contain its clients and all nodes. Run `quorate init --from` on the server's machine, where \
                 the nodes' names must resolve, or create an account for such a subnet, or for the clients' addresses and {TRANSPARENT}"
            );
            return Ok((Severity::Blocking, remedy));
        };
        let mut locked = locked
            .iter()
            .filter(|it| has_address_host(it) && !is_for_every_host(it));
        if let Some(other) = locked.find(|it| !is_exact(it) || may_match_a_node(it, addresses)) {
            let remedy = format!(
                "the locked account {other} could take the clients of a copy. Drop that one, or {TRANSPARENT}"
            );
            return Ok((Severity::Blocking, remedy));
        }
        let (host, clients) = (subnet.to_host(), subnet.describe_clients());
        let (originals, stale) = read_originals(session, accounts).await?;
        let first = &originals[0];
        if let Some(obstacle) = find_obstacle(first, &originals) {
            let remedy = format!(
                "{obstacle}, but only one account of a user can cover the nodes. Give each application its own user, for the \
                 host '{host}', and drop these accounts"
            );
            return Ok((Severity::Blocking, remedy));
        }
        let (model, statements) = (
            first.account,
            copy_statements(session, (first.account, &first.grants), &host).await?,
        );
        let _ = writeln!(self.copy_sql, "\n-- A copy of {model}, for {clients}");
        self.copy_sql
            .extend(statements.iter().map(|sql| format!("{sql};\n")));
        let copy = ServerAccount {
            host,
            ..model.clone()
        };
        let mut remedy = format!(
            "accounts.sql creates {copy} with the password and privileges of {model}. Then {clients} can log in"
        );
        if !stale.is_empty() {
            let stale = abbreviate_list(&Vec::from_iter(stale));
            let _ = write!(
                remedy,
                ". The copy does not get {stale}, because that no longer exists"
            );
        }
        let mut severity = Severity::Warning;
        for original in &originals {
            let expected = (copy.to_string(), first.grants.describe(&copy));
            self.copies.insert(original.account.to_string(), expected);
            if !self
                .hand_over(
                    session,
                    original,
                    original.hashes == first.hashes,
                    &mut remedy,
                )
                .await?
            {
                severity = Severity::Blocking;
            }
        }
        self.accounts.push(copy);
        Ok((severity, remedy))
    }

    /// Makes the clients of `original` use the copy, and explains that in `remedy`. Returns whether it can.
    async fn hand_over(
        &mut self,
        session: &mut AdminSession,
        original: &Original<'_>,
        has_same_password: bool,
        remedy: &mut String,
    ) -> anyhow::Result<bool> {
        let account = original.account;
        if !has_same_password {
            let _ = write!(
                remedy,
                ". Check that the clients of {account} have that password"
            );
        }
        if !has_address_host(account) {
            return Ok(true);
        }
        let objects = defined_objects(session, account).await?;
        let mandatory_roles = session.global_variable("mandatory_roles").await?;
        let has_roles =
            original.grants.has_roles() || mandatory_roles.is_some_and(|it| !it.is_empty());
        let _ = write!(
            remedy,
            ". The clients of {account} are refused while it exists"
        );
        if !objects.is_empty() {
            let _ = write!(
                remedy,
                ", but it is the DEFINER of {}. Create those again with the copy as their DEFINER, and drop it. Instead of all this, \
                 you can {TRANSPARENT}",
                abbreviate_list(&objects)
            );
        } else if has_roles {
            remedy.push_str(". Drop it once they have stopped for the move, because their open sessions would lose their roles");
        } else if !has_same_password {
            remedy.push_str(", so drop it then");
        } else {
            remedy.push_str(", so the file renames and locks it");
            let _ = writeln!(
                self.retire_sql,
                "\n-- From here on, the clients of {account} log in to the copy"
            );
            let statements = retire_statements(account);
            self.retire_sql
                .extend(statements.iter().map(|sql| format!("{sql};\n")));
            return Ok(true);
        }
        Ok(false)
    }
}
