//! Generates statements that manage accounts, roles and privileges.

use super::Statement;
use super::words::Words;
use crate::memory::Shows;

pub(super) fn account(words: &mut Words<'_>) -> Statement {
    let account = words.account();
    let key = format!("account {account}");
    let statement = |text: String| Statement::new(text).touching(account.clone());
    match words.below(10) {
        0 => {
            let if_there = words.maybe("IF EXISTS ");
            // Dropping an account also revokes it from all accounts that had it as a role.
            statement(format!("DROP USER {if_there}{account}"))
                .touching("account ")
                .leaving(key, Shows::Gone)
        }
        1 => {
            let other = words.account();
            let to = format!("account {other}");
            let renamed =
                statement(format!("RENAME USER {account} TO {other}")).touching("account ");
            match other == account {
                true => renamed,
                false => renamed.leaving(key, Shows::Gone).leaving(to, Shows::There),
            }
        }
        2 => statement(format!(
            "SET PASSWORD FOR {account} = 'new{}'",
            words.below(9)
        )),
        3 => {
            let comment = format!("made {}", 1000 + words.below(9000));
            statement(format!("ALTER USER {account} COMMENT '{comment}'"))
                .leaving(key, Shows::With(comment))
        }
        4 => {
            let change = words.pick(&[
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
            let (role, if_absent) = (words.role(), words.maybe("IF NOT EXISTS "));
            Statement::new(format!("CREATE ROLE {if_absent}{role}"))
                .touching(role.clone())
                .leaving(format!("account {role}"), Shows::There)
        }
        _ => {
            let if_absent = words.maybe("IF NOT EXISTS ");
            let password = words.below(9);
            statement(format!(
                "CREATE USER {if_absent}{account} IDENTIFIED BY 'old{password}'"
            ))
            .leaving(key, Shows::There)
        }
    }
}

pub(super) fn grant(words: &mut Words<'_>) -> Statement {
    let (account, role, table) = (words.account(), words.role(), words.table());
    let (schema, column) = (words.schema(), words.column(&table));
    let key = format!("account {account}");
    let statement = |text: String| Statement::new(text).touching(account.clone());
    match words.below(9) {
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
            let right = words.pick(&["PROCESS", "RELOAD", "BACKUP_ADMIN", "XA_RECOVER_ADMIN"]);
            statement(format!("GRANT {right} ON *.* TO {account}"))
                .leaving(key, Shows::With(right.to_owned()))
        }
        _ => {
            let right = words.pick(&["SELECT", "INSERT", "EVENT", "TRIGGER", "EXECUTE"]);
            let option = words.pick(&["", "", " WITH GRANT OPTION"]);
            statement(format!(
                "GRANT {right} ON `{schema}`.* TO {account}{option}"
            ))
            .leaving(key, Shows::With(format!("ON `{schema}`.*")))
        }
    }
}
