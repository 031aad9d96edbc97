//! Recreates the source's users, roles and grants on the target, translating privileges between
//! MySQL release series.

use std::collections::{BTreeMap, BTreeSet};

use quorate_sql::quote_name;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::{InitialCopyError, PreflightFindings};
use crate::initial_copy::grants::{
    AccountDefinition, AccountList, GLOBAL_SCOPE, NO_SUCH_OBJECT, ParsedGrantStatement,
    active_plugins,
};
use crate::initial_copy::sql_text::{split_list, split_top_level};

/// The privilege that MySQL 8.2 split into the two [`DEFINER_PRIVILEGES`].
const SET_USER_ID: &str = "SET_USER_ID";
const DEFINER_PRIVILEGES: [&str; 2] = ["SET_ANY_DEFINER", "ALLOW_NONEXISTENT_DEFINER"];
const ROLE_NOT_GRANTED: u16 = 3530;
const GRANT_OPTION: &str = "GRANT OPTION";

/// The accounts to create or update on the target, with their grants translated to privileges that
/// the target supports.
pub(crate) struct AccountCopyPlan {
    new: Vec<AccountDefinition>,
    /// The accounts that already exist on the target, each with its current grants there. The
    /// account that the copy itself uses comes last.
    existing: Vec<(AccountDefinition, Vec<ParsedGrantStatement>)>,
    /// The privileges that only the target supports. The source cannot have withheld them on
    /// purpose, so administrators keep them.
    target_only_privileges: BTreeSet<String>,
}

impl AccountCopyPlan {
    pub(crate) async fn build(
        source: &mut CopyConnection,
        target: &mut CopyConnection,
        accounts: AccountList,
        findings: &mut PreflightFindings,
    ) -> Result<Self, InitialCopyError> {
        let PreflightFindings { problems, notes } = findings;
        let has_partial_revokes = target.variable("partial_revokes").await?.as_deref() == Some("1");
        let supported = supported_privileges(target).await?;
        let plugins = active_plugins(target).await?;
        let target_accounts = AccountList::read(target, &[]).await?.copied;
        let mut plan = Self {
            new: Vec::new(),
            existing: Vec::new(),
            target_only_privileges: &supported - &supported_privileges(source).await?,
        };
        let names = accounts
            .copied
            .iter()
            .map(|item| item.name.clone())
            .collect();
        for name in &accounts.skipped {
            notes.push(format!("The account {name} was not copied."));
        }
        for mut account in accounts.copied {
            translate_grants(&mut account, &supported, &names, notes);
            // The preflight checks have refused a source with partial revokes in this case.
            account
                .grants
                .retain(|grant| has_partial_revokes || !grant.is_revoke);
            if let Some(problem) = account.plugin_problem(&plugins) {
                account.statement = placeholder_statement(&account);
                if !problems.contains(&problem) {
                    problems.push(problem);
                }
            }
            if account.is_role && !plugins.contains(&account.plugin) {
                let old = format!(" IDENTIFIED WITH '{}'", account.plugin);
                if let Some((before, after)) = split_top_level(&account.statement, &old) {
                    account.statement = format!("{before}{after}");
                }
            }
            match target_accounts
                .iter()
                .find(|item| item.name == account.name)
            {
                Some(old) => plan.existing.push((account, old.grants.clone())),
                None => plan.new.push(account),
            }
        }
        let own_account = target.current_account().await?;
        let (user, host) = own_account.rsplit_once('@').unwrap_or_default();
        let own_account = format!("{}@{}", quote_name(user), quote_name(host));
        plan.existing
            .sort_by_key(|(item, _)| item.name == own_account);
        Ok(plan)
    }

    /// Creates the accounts that the target does not have. This must precede the creation of views,
    /// which the server checks against the privileges of their definers.
    pub(crate) async fn create_new(
        &self,
        target: &mut CopyConnection,
        problems: &mut Vec<String>,
    ) -> Result<(), InitialCopyError> {
        for account in &self.new {
            let sql = split_default_roles(account).0;
            if let Err(error) = run_for_account(target, account, &sql).await {
                let (name, reason) = (&account.name, error.unless_fatal()?.server_message());
                problems.push(format!(
                    "The target rejects the account {name}: {reason}. Change it on the source, or \
                     exclude it with --skip-account."
                ));
                let sql = placeholder_statement(account);
                if let Err(error) = run_for_account(target, account, &sql).await {
                    error.unless_fatal()?;
                }
            }
        }
        restore_password_ages(target, &self.new).await
    }

    pub(crate) fn new_names(&self) -> Vec<&str> {
        self.new.iter().map(|item| item.name.as_str()).collect()
    }

    /// Sets the default roles of the new accounts. The roles must have been granted already.
    pub(crate) async fn set_new_default_roles(
        &self,
        target: &mut CopyConnection,
        notes: &mut Vec<String>,
    ) -> Result<(), InitialCopyError> {
        for account in &self.new {
            if let Some(roles) = split_default_roles(account).1 {
                notes.extend(set_default_roles(target, account, &roles).await?);
            }
        }
        Ok(())
    }

    /// Returns the grants of the new accounts, each with its account name. Some can be executed
    /// only after the views exist.
    pub(crate) fn new_grants(&self) -> Vec<(&str, &ParsedGrantStatement)> {
        let grants = self.new.iter().flat_map(|account| {
            let grants = account.grants.iter();
            grants.map(|grant| (account.name.as_str(), grant))
        });
        grants.collect()
    }

    /// Returns whether this account of the source is part of the copy.
    pub(crate) fn contains(&self, name: &str) -> bool {
        let existing = self.existing.iter().map(|(account, _)| account);
        self.new
            .iter()
            .chain(existing)
            .any(|item| item.name == name)
    }

    /// Updates the accounts that already existed on the target to match the source. This must be
    /// the last step, because it may revoke the privileges of the copy's own session.
    pub(crate) async fn update_existing(
        &self,
        target: &mut CopyConnection,
        notes: &mut Vec<String>,
    ) -> Result<(), InitialCopyError> {
        for (account, old) in &self.existing {
            let name = &account.name;
            for grant in account.grants.iter().filter(|item| !old.contains(item)) {
                match run_for_account(target, account, &grant.statement(name)).await {
                    Err(error) if error.has_code(&NO_SUCH_OBJECT) => {
                        notes.extend(grant.grant_on_missing_object(target, name).await?);
                    }
                    result => result?,
                }
            }
            let (create, roles) = split_default_roles(account);
            let roles = roles.unwrap_or_else(|| "NONE".to_owned());
            notes.extend(set_default_roles(target, account, &roles).await?);
            run_for_account(target, account, &to_alter_user(&create)).await?;
            restore_password_ages(target, std::slice::from_ref(account)).await?;
            for revoke in self.surplus_revokes(account, old) {
                run_for_account(target, account, &revoke.statement(name)).await?;
            }
        }
        Ok(())
    }

    /// Returns the `REVOKE` statements for privileges that the account has only on the target.
    /// Global privileges come last and in one statement, because the session needs them in order to
    /// revoke.
    fn surplus_revokes(
        &self,
        account: &AccountDefinition,
        old: &[ParsedGrantStatement],
    ) -> Vec<ParsedGrantStatement> {
        let mut wanted = privileges_by_object(&account.grants);
        let global = wanted.entry(Some(GLOBAL_SCOPE.to_owned())).or_default();
        if global.contains("SUPER") {
            global.extend(self.target_only_privileges.iter().cloned());
        }
        let mut revokes = Vec::new();
        for (on, current) in privileges_by_object(old) {
            let items = &current - &wanted.remove(&on).unwrap_or_default();
            revokes.push(ParsedGrantStatement {
                items: items.into_iter().collect(),
                on,
                has_option: false,
                is_revoke: true,
            });
        }
        revokes.retain(|item| !item.items.is_empty());
        revokes.sort_by_key(ParsedGrantStatement::is_global);
        revokes
    }
}

/// Returns the statement that creates a locked stand-in for an account that makes the copy fail.
/// Without it, the account's grants and views would be reported as further problems.
fn placeholder_statement(account: &AccountDefinition) -> String {
    format!("CREATE USER {} ACCOUNT LOCK", account.name)
}

/// Groups the granted privileges by the object that they apply to. Roles have the key `None`.
fn privileges_by_object(
    grants: &[ParsedGrantStatement],
) -> BTreeMap<Option<String>, BTreeSet<String>> {
    let mut objects = BTreeMap::<_, BTreeSet<_>>::new();
    for grant in grants.iter().filter(|grant| !grant.is_revoke) {
        let items = objects.entry(grant.on.clone()).or_default();
        items.extend(grant.items.iter().filter(|item| *item != "USAGE").cloned());
        if grant.has_option && grant.on.is_some() && !grant.has("PROXY") {
            items.insert(GRANT_OPTION.to_owned());
        }
    }
    objects
}

/// Rewrites an account's grants to what the target can grant, and adds a note for everything that
/// is replaced or dropped.
fn translate_grants(
    account: &mut AccountDefinition,
    supported: &BTreeSet<String>,
    accounts: &BTreeSet<String>,
    notes: &mut Vec<String>,
) {
    let name = &account.name;
    let mut dropped = Vec::new();
    for grant in &mut account.grants {
        let is_global = grant.is_global();
        if grant.has_globally(SET_USER_ID) && !supported.contains(SET_USER_ID) {
            grant.items.retain(|item| item != SET_USER_ID);
            grant.items.extend(DEFINER_PRIVILEGES.map(str::to_owned));
            let both = DEFINER_PRIVILEGES.join(" and ");
            notes.push(format!(
                "The account {name} was granted {both} instead of {SET_USER_ID}."
            ));
        }
        let any_definer = DEFINER_PRIVILEGES[0];
        if grant.has_globally(any_definer) && !supported.contains(any_definer) {
            let items = &mut grant.items;
            items.retain(|item| !DEFINER_PRIVILEGES.contains(&item.as_str()));
            items.push(SET_USER_ID.to_owned());
            notes.push(format!(
                "The account {name} was granted {SET_USER_ID} instead of {any_definer}."
            ));
        }
        let is_unsupported = |item: &mut String| match &grant.on {
            Some(_) => is_global && !supported.contains(item),
            None => !accounts.contains(item),
        };
        dropped.extend(grant.items.extract_if(.., is_unsupported));
    }
    account.grants.retain(|grant| !grant.items.is_empty());
    if !dropped.is_empty() {
        let dropped = dropped.join(", ");
        notes.push(format!(
            "The account {name} was not granted these privileges or roles, which do not exist on \
             the target: {dropped}."
        ));
    }
    if account.has_second_password {
        notes.push(format!(
            "The account {name} has two passwords on the source. Only the primary \
             password was copied."
        ));
    }
    if let (create, Some(roles)) = split_default_roles(account) {
        let mut roles = split_list(&roles);
        roles.retain(|role| accounts.contains(role));
        account.statement = match (split_top_level(&create, " REQUIRE "), roles.join(",")) {
            (Some((before, after)), roles) if !roles.is_empty() => {
                format!("{before} DEFAULT ROLE {roles} REQUIRE {after}")
            }
            _ => create,
        };
    }
}

/// Splits the account's `CREATE USER` statement into the statement without `DEFAULT ROLE`, and the
/// list of default roles. With that clause, the statement would require the roles to exist, and
/// would grant them.
fn split_default_roles(account: &AccountDefinition) -> (String, Option<String>) {
    let parts = split_top_level(&account.statement, " DEFAULT ROLE ");
    match parts.and_then(|(before, rest)| Some((before, split_top_level(rest, " REQUIRE ")?))) {
        Some((before, (roles, after))) => {
            (format!("{before} REQUIRE {after}"), Some(roles.to_owned()))
        }
        None => (account.statement.clone(), None),
    }
}

/// Sets the account's default roles. Returns a note instead of failing if a role is not granted,
/// which happens when the account has it only through the source's `mandatory_roles`.
async fn set_default_roles(
    target: &mut CopyConnection,
    account: &AccountDefinition,
    roles: &str,
) -> Result<Option<String>, InitialCopyError> {
    let name = &account.name;
    let sql = format!("ALTER USER {name} DEFAULT ROLE {roles}");
    match run_for_account(target, account, &sql).await {
        Err(error) if error.has_code(&[ROLE_NOT_GRANTED]) => Ok(Some(format!(
            "The default roles of the account {name} were not set, because not all of {roles} are \
             granted to it."
        ))),
        result => result.map(|()| None),
    }
}

/// Turns a `CREATE USER` statement into an `ALTER USER`. Adds an empty password if there is none,
/// because naming a plugin without a password would expire the password.
fn to_alter_user(create: &str) -> String {
    let alter = create.replacen("CREATE", "ALTER", 1);
    let has = |text, keyword| split_top_level(text, keyword).is_some();
    match split_top_level(&alter, " REQUIRE ") {
        Some((before, after)) if has(before, " IDENTIFIED WITH ") && !has(before, " AS ") => {
            format!("{before} AS '' REQUIRE {after}")
        }
        _ => alter,
    }
}

async fn supported_privileges(
    conn: &mut CopyConnection,
) -> Result<BTreeSet<String>, InitialCopyError> {
    let names = conn
        .query_names("list supported privileges", "SHOW PRIVILEGES")
        .await?;
    Ok(names.iter().map(|name| name.to_uppercase()).collect())
}

async fn restore_password_ages(
    target: &mut CopyConnection,
    accounts: &[AccountDefinition],
) -> Result<(), InitialCopyError> {
    for account in accounts {
        for sql in &account.password_statements {
            run_for_account(target, account, sql).await?;
        }
    }
    let reload = target.run("reload the accounts", "FLUSH LOCAL PRIVILEGES");
    reload.await.map(drop)
}

async fn run_for_account(
    target: &mut CopyConnection,
    account: &AccountDefinition,
    sql: &str,
) -> Result<(), InitialCopyError> {
    let result = target
        .run("create or update the account", sql)
        .await
        .map(drop);
    result.map_err(|error| error.for_object(&format!("account {}", account.name)))
}
