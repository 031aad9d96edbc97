//! Reads the first accounts from the environment variables of MySQL's own image.

use anyhow::{bail, ensure};
use quorate_mysqld::InitialAccounts;
use quorate_types::Secret;

pub(super) fn from_variables(
    variable: impl Fn(&str) -> anyhow::Result<Option<String>>,
) -> anyhow::Result<InitialAccounts> {
    for name in [
        "MYSQL_ALLOW_EMPTY_PASSWORD",
        "MYSQL_RANDOM_ROOT_PASSWORD",
        "MYSQL_ONETIME_PASSWORD",
    ] {
        ensure!(
            variable(name)?.is_none(),
            "{name} is not supported: remove it. Without MYSQL_ROOT_PASSWORD, root can log in \
             only from inside the container"
        );
    }
    let identifier = |name: &str, max_chars: usize| {
        let value = variable(name)?;
        ensure!(
            value
                .as_deref()
                .is_none_or(|value| is_valid_name(value, max_chars)),
            "{name} must have at most {max_chars} characters, no trailing space, and no \
             supplementary characters such as emoji"
        );
        Ok(value)
    };
    let user = match (identifier("MYSQL_USER", 32)?, variable("MYSQL_PASSWORD")?) {
        (Some(name), _) if name == "root" => {
            bail!("MYSQL_USER cannot be root: set MYSQL_ROOT_PASSWORD instead")
        }
        (Some(name), _) if name == "quorate" || name.starts_with("quorate_") => {
            bail!("MYSQL_USER cannot be `{name}`, which is reserved for Quorate's own accounts")
        }
        (Some(name), _) if name.starts_with("mysql.") => {
            bail!("MYSQL_USER cannot be `{name}`, which is reserved for MySQL's own accounts")
        }
        (Some(name), Some(password)) => Some((name, Secret::new(password))),
        (None, None) => None,
        _ => bail!("set both MYSQL_USER and MYSQL_PASSWORD, or neither"),
    };
    let database = identifier("MYSQL_DATABASE", 64)?;
    if let Some(name) = &database {
        // With all privileges on `mysql`, the account could grant itself any other privilege.
        ensure!(
            !quorate_sql::is_system_schema(name.as_bytes()),
            "MYSQL_DATABASE cannot be `{name}`, which is one of MySQL's system schemas"
        );
    }
    let root_host = identifier("MYSQL_ROOT_HOST", 255)?.unwrap_or_else(|| "%".to_owned());
    ensure!(
        !root_host.eq_ignore_ascii_case("localhost"),
        "MYSQL_ROOT_HOST cannot be localhost: remove it and MYSQL_ROOT_PASSWORD, so that root can \
         log in only from inside the container"
    );
    let root = variable("MYSQL_ROOT_PASSWORD")?.map(|password| (root_host, Secret::new(password)));
    Ok(InitialAccounts {
        database,
        user,
        root,
    })
}

/// MySQL stores names in `utf8mb3`.
fn is_valid_name(name: &str, max_chars: usize) -> bool {
    name.chars().count() <= max_chars
        && !name.ends_with(|last: char| last.is_ascii_whitespace())
        && name.chars().all(|character| character.len_utf8() <= 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(environment: &str) -> anyhow::Result<InitialAccounts> {
        from_variables(|name| {
            let mut pairs = environment
                .split(' ')
                .filter_map(|pair| pair.split_once('='));
            Ok(pairs
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.to_owned()))
        })
    }

    #[test]
    fn rejects_incomplete_and_unsafe_variables() {
        assert!(parse("").unwrap().root.is_none());
        assert_eq!(parse("MYSQL_ROOT_PASSWORD=x").unwrap().root.unwrap().0, "%");
        parse(&format!("MYSQL_DATABASE={}", "a".repeat(64))).unwrap();
        for environment in [
            "MYSQL_USER=app",
            "MYSQL_PASSWORD=x",
            "MYSQL_USER=root MYSQL_PASSWORD=x",
            "MYSQL_USER=quorate MYSQL_PASSWORD=x",
            "MYSQL_USER=mysql.sys MYSQL_PASSWORD=x",
            &format!("MYSQL_USER={} MYSQL_PASSWORD=x", "u".repeat(33)),
            "MYSQL_DATABASE=MySQL",
            "MYSQL_DATABASE=performance_schema",
            "MYSQL_DATABASE=app\t",
            "MYSQL_DATABASE=a\u{1f600}",
            "MYSQL_ROOT_HOST=localhost",
            "MYSQL_ALLOW_EMPTY_PASSWORD=1",
        ] {
            assert!(parse(environment).is_err(), "{environment}");
        }
    }
}
