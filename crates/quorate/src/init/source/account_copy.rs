//! Reads an account's privileges, and writes the statements that replace it with a copy for another host.

use std::collections::BTreeSet;

use anyhow::Context;
use quorate_migration::{NO_SUCH_OBJECT, ParsedGrantStatement};
use quorate_mysql_wire::Row;
use quorate_mysqld::{AdminSession, ServerAccount};
use quorate_sql::{quote, quote_name, split_list};

use super::privileges::{DIALECT, describe_privileges, missing_privileges};

const ACTION: &str = "read the definition of an account";
const NO_SUCH_DATABASE: u16 = 1049;

fn sql_name(user: &str, host: &str) -> String {
    format!("{}@{}", quote_name(user), quote_name(host))
}

/// The lines of an account's `SHOW GRANTS`.
pub(super) struct AccountGrants(Vec<ParsedGrantStatement>);

impl AccountGrants {
    pub(super) async fn read(
        session: &mut AdminSession,
        account: &ServerAccount,
    ) -> anyhow::Result<Self> {
        Self::show(session, account, "").await
    }

    /// Also reads the privileges of the account's default roles.
    pub(super) async fn read_at_login(
        session: &mut AdminSession,
        account: &ServerAccount,
    ) -> anyhow::Result<Self> {
        // `USING` fails for a default role that was never granted.
        let sql = format!(
            "SELECT FROM_USER, FROM_HOST FROM mysql.role_edges JOIN mysql.default_roles \
             ON (TO_USER, TO_HOST, FROM_USER, FROM_HOST) = (USER, HOST, DEFAULT_ROLE_USER, DEFAULT_ROLE_HOST) \
             WHERE USER = {} AND HOST = {}",
            quote(&account.user),
            quote(&account.host)
        );
        let to_name = |row: &Row| Some(sql_name(&row.text(0)?, &row.text(1)?));
        let roles: Vec<_> = session.collect_rows(ACTION, &sql, to_name).await?;
        match roles.is_empty() {
            true => Self::read(session, account).await,
            false => Self::show(session, account, &format!(" USING {}", roles.join(", "))).await,
        }
    }

    async fn show(
        session: &mut AdminSession,
        account: &ServerAccount,
        using: &str,
    ) -> anyhow::Result<Self> {
        let sql = format!(
            "SHOW GRANTS FOR {}{using}",
            sql_name(&account.user, &account.host)
        );
        let rows = session.run(ACTION, &sql).await?.rows;
        let grants = rows
            .iter()
            .map(|row| ParsedGrantStatement::parse(&row.text(0)?));
        let grants: Option<_> = grants.collect();
        Ok(Self(grants.with_context(|| {
            format!("failed to parse the grants of {account}")
        })?))
    }

    pub(super) fn has_roles(&self) -> bool {
        self.0.iter().any(|grant| grant.on.is_none())
    }

    /// Lists the account's properties and privileges, one by one.
    pub(super) fn describe(&self, account: &ServerAccount) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        all.extend(account.is_locked.then(|| "ACCOUNT LOCK".to_owned()));
        let (tls, roles) = (&account.tls_requirement, &account.default_roles);
        all.extend((!tls.is_empty()).then(|| format!("the TLS requirement {tls}")));
        all.extend((!roles.is_empty()).then(|| format!("the default roles {roles}")));
        all.extend(self.0.iter().flat_map(describe_privileges));
        all
    }

    pub(super) fn missing_from(&self, other: &Self) -> Vec<String> {
        missing_privileges(&self.0, &other.0)
    }

    /// Removes the privileges on dropped columns and routines, which MySQL keeps but cannot grant again. Returns them.
    pub(super) async fn remove_stale(
        &mut self,
        session: &mut AdminSession,
    ) -> anyhow::Result<Vec<String>> {
        let mut stale = Vec::new();
        for grant in &mut self.0 {
            let on = grant.on.clone().unwrap_or_default();
            let is_routine = on.starts_with("PROCEDURE ") || on.starts_with("FUNCTION ");
            if is_routine && !exists(session, &format!("SHOW CREATE {on}")).await? {
                stale.extend(grant.items.drain(..).map(|item| format!("{item} ON {on}")));
            }
            for item in std::mem::take(&mut grant.items) {
                let columns = item.split_once(" (").filter(|_| grant.is_on_table());
                let Some((kind, columns)) = columns else {
                    grant.items.push(item);
                    continue;
                };
                let mut kept = Vec::new();
                for column in split_list(columns.strip_suffix(')').unwrap_or(columns), DIALECT) {
                    match exists(session, &format!("SELECT {column} FROM {on} LIMIT 0")).await? {
                        true => kept.push(column),
                        false => stale.push(format!("{kind} ({column}) ON {on}")),
                    }
                }
                grant
                    .items
                    .extend((!kept.is_empty()).then(|| format!("{kind} ({})", kept.join(", "))));
            }
        }
        self.0.retain(|grant| !grant.items.is_empty());
        Ok(stale)
    }
}

/// Returns whether the object that the query `probe` reads exists. A view that is invalid does.
async fn exists(session: &mut AdminSession, probe: &str) -> anyhow::Result<bool> {
    match session.run("look for the object of a grant", probe).await {
        Err(error) if error.session_is_usable() => {
            Ok(!error.has_code(&NO_SUCH_OBJECT) && !error.has_code(&[NO_SUCH_DATABASE]))
        }
        result => Ok(result.map(|_| true)?),
    }
}

/// Returns the hash of the account's password and that of its second one, in hex. The latter is empty if it has none.
pub(super) async fn password_hashes(
    session: &mut AdminSession,
    account: &ServerAccount,
) -> anyhow::Result<[String; 2]> {
    // Setting a password would also end its expiry.
    let sql = format!(
        "SELECT HEX(authentication_string), IF(password_expired = 'N', HEX(User_attributes->>'$.additional_password'), '') \
         FROM mysql.user WHERE User = {} AND Host = {}",
        quote(&account.user),
        quote(&account.host)
    );
    let rows = session.run(ACTION, &sql).await?.rows;
    Ok(rows
        .first()
        .with_context(|| format!("{account} was dropped"))?
        .texts())
}

/// Salted hashes cannot be compared, but their number can.
pub(super) fn has_more_passwords([_, second]: &[String; 2], [_, other]: &[String; 2]) -> bool {
    !second.is_empty() && other.is_empty()
}

/// Returns the statements that create a copy of `account` for another `host`, with its password hashes and with `grants`.
pub(super) async fn copy_statements(
    session: &mut AdminSession,
    (account, grants): (&ServerAccount, &AccountGrants),
    host: &str,
) -> anyhow::Result<Vec<String>> {
    let (old, new) = (
        sql_name(&account.user, &account.host),
        sql_name(&account.user, host),
    );
    let create = session
        .run(ACTION, &format!("SHOW CREATE USER {old}"))
        .await?
        .scalar();
    let clauses = create
        .as_deref()
        .and_then(|sql| sql.strip_prefix(&format!("CREATE USER {old}")));
    // MySQL does not escape the quotes in the last clause, which has the account's comment.
    let clauses = clauses.and_then(|text| text.split(" ATTRIBUTE '{").next());
    let clauses =
        clauses.with_context(|| format!("failed to parse the definition of {account}"))?;
    let mut statements = vec![format!("CREATE USER IF NOT EXISTS {new}{clauses}")];
    let [first, second] = password_hashes(session, account).await?;
    if !second.is_empty() {
        let alter = format!(
            "ALTER USER {new} IDENTIFIED WITH {} AS",
            quote(&account.plugin)
        );
        statements.push(format!("{alter} 0x{second}"));
        statements.push(format!("{alter} 0x{first} RETAIN CURRENT PASSWORD"));
    }
    for grant in &grants.0 {
        let probe = format!(
            "SELECT 1 FROM {} LIMIT 0",
            grant.on.as_deref().unwrap_or_default()
        );
        match grant.is_on_table() && !exists(session, &probe).await? {
            true => statements.extend(grant.statements_for_missing_table(&new)),
            false => statements.push(grant.statement(&new)),
        }
    }
    Ok(statements)
}

/// Returns the query for the objects that run with the privileges of `account`.
fn defined_objects_sql(account: &ServerAccount) -> String {
    let definer = quote(&format!("{}@{}", account.user, account.host));
    let kinds = [
        ("ROUTINES", "ROUTINE"),
        ("VIEWS", "TABLE"),
        ("TRIGGERS", "TRIGGER"),
        ("EVENTS", "EVENT"),
    ];
    let selects = kinds.map(|(view, column)| {
        format!(
            "SELECT CONVERT(CONCAT({column}_SCHEMA, '.', {column}_NAME) USING utf8mb4) FROM information_schema.{view} \
             WHERE DEFINER = {definer}"
        )
    });
    selects.join(" UNION ALL ")
}

/// Lists the views, triggers, routines and events whose `DEFINER` is `account`, as far as the session may see them.
pub(super) async fn defined_objects(
    session: &mut AdminSession,
    account: &ServerAccount,
) -> anyhow::Result<Vec<String>> {
    let sql = defined_objects_sql(account);
    Ok(session
        .collect_rows("list the definers", &sql, |row| row.text(0))
        .await?)
}

/// Returns the statements after which no client matches `account`. They keep its password and privileges, so that they can
/// be undone, and fail if it is a definer by then.
pub(super) fn retire_statements(account: &ServerAccount) -> Vec<String> {
    let old = sql_name(&account.user, &account.host);
    let retired = sql_name(&account.user, &format!("replaced-{}", account.host));
    let refusal = quote(&format!(
        "{}@{} is a DEFINER: run quorate init again as root",
        account.user, account.host
    ));
    vec![
        format!(
            "SET sql_notes = IF(EXISTS ({}), {refusal}, 'ON')",
            defined_objects_sql(account)
        ),
        format!("RENAME USER {old} TO {retired}"),
        format!("ALTER USER {retired} ACCOUNT LOCK"),
    ]
}
