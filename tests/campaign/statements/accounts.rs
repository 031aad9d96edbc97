//! Generates statements that manage accounts, roles and privileges.

use super::RandomStatement;
use super::generator::SqlGenerator;
use crate::expected_schema::Postcondition;

pub(super) fn account(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let account = sql_gen.account();
    let key = format!("account {account}");
    let statement = |text: String| RandomStatement::new(text).affects(account.clone());
    match sql_gen.below(10) {
        0 => {
            let if_exists = sql_gen.maybe("IF EXISTS ");
            // Dropping an account also revokes it from all accounts that had it as a role.
            statement(format!("DROP USER {if_exists}{account}"))
                .affects("account ")
                .ensures(key, Postcondition::Absent)
        }
        1 => {
            let other = sql_gen.account();
            let to = format!("account {other}");
            let renamed =
                statement(format!("RENAME USER {account} TO {other}")).affects("account ");
            match other == account {
                true => renamed,
                false => renamed
                    .ensures(key, Postcondition::Absent)
                    .ensures(to, Postcondition::Present),
            }
        }
        2 => statement(format!(
            "SET PASSWORD FOR {account} = 'new{}'",
            sql_gen.below(9)
        )),
        3 => {
            let comment = format!("made {}", 1000 + sql_gen.below(9000));
            statement(format!("ALTER USER {account} COMMENT '{comment}'"))
                .ensures(key, Postcondition::Contains(comment))
        }
        4 => {
            let change = sql_gen.pick(&[
                "PASSWORD EXPIRE NEVER",
                "ACCOUNT LOCK",
                "ACCOUNT UNLOCK",
                "WITH MAX_USER_CONNECTIONS 7",
                "FAILED_LOGIN_ATTEMPTS 3 PASSWORD_LOCK_TIME 1",
                "IDENTIFIED BY 'next' RETAIN CURRENT PASSWORD",
                "REQUIRE SSL",
            ]);
            statement(format!("ALTER USER {account} {change}"))
        }
        5 => {
            let (role, if_not_exists) = (sql_gen.role(), sql_gen.maybe("IF NOT EXISTS "));
            RandomStatement::new(format!("CREATE ROLE {if_not_exists}{role}"))
                .affects(role.clone())
                .ensures(format!("account {role}"), Postcondition::Present)
        }
        _ => {
            let if_not_exists = sql_gen.maybe("IF NOT EXISTS ");
            let password = sql_gen.below(9);
            statement(format!(
                "CREATE USER {if_not_exists}{account} IDENTIFIED BY 'old{password}'"
            ))
            .ensures(key, Postcondition::Present)
        }
    }
}

pub(super) fn grant(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let (account, role, table) = (sql_gen.account(), sql_gen.role(), sql_gen.table());
    let (schema, column) = (sql_gen.schema(), sql_gen.column(&table));
    let key = format!("account {account}");
    let statement = |text: String| RandomStatement::new(text).affects(account.clone());
    match sql_gen.below(9) {
        0 => statement(format!("GRANT {role} TO {account}")),
        1 => statement(format!("REVOKE IF EXISTS {role} FROM {account}")),
        2 => statement(format!("SET DEFAULT ROLE ALL TO {account}")),
        3 => statement(format!(
            "REVOKE ALL PRIVILEGES, GRANT OPTION FROM {account}"
        )),
        4 => statement(format!(
            "GRANT SELECT ({column}), UPDATE ON {table} TO {account}"
        )),
        5 => statement(format!("REVOKE UPDATE ON {table} FROM {account}")),
        6 => {
            let privilege =
                sql_gen.pick(&["PROCESS", "RELOAD", "BACKUP_ADMIN", "XA_RECOVER_ADMIN"]);
            statement(format!("GRANT {privilege} ON *.* TO {account}"))
                .ensures(key, Postcondition::Contains(privilege.to_owned()))
        }
        _ => {
            let privilege = sql_gen.pick(&["SELECT", "INSERT", "EVENT", "TRIGGER", "EXECUTE"]);
            let option = sql_gen.pick(&["", "", " WITH GRANT OPTION"]);
            statement(format!(
                "GRANT {privilege} ON `{schema}`.* TO {account}{option}"
            ))
            .ensures(key, Postcondition::Contains(format!("ON `{schema}`.*")))
        }
    }
}
