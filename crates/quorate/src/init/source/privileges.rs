//! Lists privileges one by one, and decides whether the privileges of one account include those of another.

use quorate_migration::ParsedGrantStatement;
use quorate_sql::{SqlDialect, SqlToken, SqlTokenizer, matches_like, split_list, unquote};

/// `SHOW GRANTS` prints names in backticks, in which a backslash is no escape.
pub(super) const DIALECT: SqlDialect = SqlDialect::DEFAULT;
/// The privileges that `ALL PRIVILEGES` grants on a table. On `*.*`, MySQL lists the privileges itself.
const TABLE_PRIVILEGES: [&str; 12] = [
    "SELECT",
    "INSERT",
    "UPDATE",
    "DELETE",
    "CREATE",
    "DROP",
    "REFERENCES",
    "INDEX",
    "ALTER",
    "CREATE VIEW",
    "SHOW VIEW",
    "TRIGGER",
];
/// The additional privileges that `ALL PRIVILEGES` grants on a schema.
const SCHEMA_PRIVILEGES: [&str; 6] = [
    "CREATE TEMPORARY TABLES",
    "LOCK TABLES",
    "EXECUTE",
    "CREATE ROUTINE",
    "ALTER ROUTINE",
    "EVENT",
];

/// One privilege on one object, or one role.
#[derive(PartialEq)]
struct Privilege<'a> {
    name: &'a str,
    column: Option<&'a str>,
    grant: &'a ParsedGrantStatement,
}

fn privileges_in(grant: &ParsedGrantStatement) -> Vec<Privilege<'_>> {
    let mut names = Vec::new();
    for item in &grant.items {
        match item.split_once(" (").filter(|_| grant.is_on_table()) {
            Some((name, columns)) => {
                let columns = split_list(columns.strip_suffix(')').unwrap_or(columns), DIALECT);
                names.extend(columns.into_iter().map(|column| (name, Some(column))));
            }
            None if item == "USAGE" => {}
            None if item == "ALL PRIVILEGES" => {
                let more = SCHEMA_PRIVILEGES.iter().filter(|_| !grant.is_on_table());
                names.extend(
                    TABLE_PRIVILEGES
                        .iter()
                        .chain(more)
                        .map(|name| (*name, None)),
                );
            }
            None => names.push((item.as_str(), None)),
        }
    }
    names.extend((grant.has_option && grant.on.is_some()).then_some(("GRANT OPTION", None)));
    let to_privilege = |(name, column)| Privilege {
        name,
        column,
        grant,
    };
    names.into_iter().map(to_privilege).collect()
}

/// Returns the schema of the object in an `ON` clause.
fn schema_of(on: &str) -> Option<String> {
    let name = SqlTokenizer::new(on.as_bytes(), true).find_map(|token| match token {
        SqlToken::Quoted(name) => Some(name),
        _ => None,
    });
    String::from_utf8(unquote(name?, DIALECT)?).ok()
}

/// Returns whether a grant on `wide` applies to `narrow`. In a grant on a whole schema, the name is a pattern.
fn includes_object(wide: &str, narrow: &str) -> bool {
    let (Some(pattern), Some(mut name)) = (schema_of(wide), schema_of(narrow)) else {
        return wide == "*.*";
    };
    if narrow.ends_with(".*") {
        // Most grants leave the `_` in a schema's name unescaped.
        name = name.replace(r"\_", "_");
    }
    wide == narrow || wide.ends_with(".*") && matches_like(&name, &pattern)
}

impl Privilege<'_> {
    fn includes(&self, other: &Self) -> bool {
        let objects = self.grant.on.as_deref().zip(other.grant.on.as_deref());
        self.name == other.name
            && (self.column.is_none() || self.column == other.column)
            && objects.is_none_or(|(wide, narrow)| includes_object(wide, narrow))
    }

    fn describe(&self) -> String {
        let column = String::from_iter(self.column.map(|column| format!(" ({column})")));
        match &self.grant.on {
            Some(on) if self.grant.is_revoke => format!("a revoked {} ON {on}", self.name),
            Some(on) => format!("{}{column} ON {on}", self.name),
            None if self.grant.has_option => format!("the role {} with ADMIN OPTION", self.name),
            None => format!("the role {}", self.name),
        }
    }
}

/// Describes each privilege or role in a line of `SHOW GRANTS`.
pub(super) fn describe_privileges(grant: &ParsedGrantStatement) -> Vec<String> {
    privileges_in(grant)
        .iter()
        .map(Privilege::describe)
        .collect()
}

/// Returns the privileges and roles that the lines `own` grant, and the lines `other` do not.
pub(super) fn missing_privileges<'a>(
    own: &'a [ParsedGrantStatement],
    other: &'a [ParsedGrantStatement],
) -> Vec<String> {
    let [(own_revoked, own), (revoked, granted)] = [own, other].map(|grants| {
        let all = grants.iter().flat_map(privileges_in);
        all.partition::<Vec<_>, _>(|it| it.grant.is_revoke)
    });
    let revoked = Vec::from_iter(
        revoked
            .iter()
            .filter(|it| !own_revoked.iter().any(|own| own.includes(it))),
    );
    let is_missing = |wanted: &&Privilege<'_>| {
        !granted.iter().any(|it| it.includes(wanted))
            || revoked
                .iter()
                .any(|it| it.includes(wanted) || wanted.includes(it))
    };
    own.iter()
        .filter(is_missing)
        .map(Privilege::describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(grants: &str) -> Vec<ParsedGrantStatement> {
        let line = |grant: &str| match grant.strip_prefix('-') {
            Some(revoked) => format!("REVOKE {revoked} FROM `u`@`%`"),
            None if grant.ends_with('+') => format!(
                "GRANT {} TO `u`@`%` WITH GRANT OPTION",
                grant.trim_end_matches('+')
            ),
            None => format!("GRANT {grant} TO `u`@`%`"),
        };
        let grants = grants.split("; ");
        grants
            .map(|it| ParsedGrantStatement::parse(&line(it)).unwrap())
            .collect()
    }

    #[test]
    fn only_a_wider_grant_includes_a_privilege() {
        let cases = [
            ("USAGE ON *.*", "USAGE ON *.*", ""),
            ("SELECT (`a`, `b`) ON `s`.`t`", "SELECT ON `s`.`t`", ""),
            (
                "SELECT (`a`, `b`) ON `s`.`t`",
                "SELECT (`a`) ON `s`.`t`",
                "SELECT (`b`) ON `s`.`t`",
            ),
            (
                "SELECT ON `s`.`t`",
                "SELECT (`a`) ON `s`.`t`",
                "SELECT ON `s`.`t`",
            ),
            (
                "SELECT ON `s`.`t`",
                "SELECT ON `s`.`u`",
                "SELECT ON `s`.`t`",
            ),
            ("CREATE ON `s`.*", "CREATE VIEW ON `s`.*", "CREATE ON `s`.*"),
            ("ALL PRIVILEGES ON `s`.`t`", "ALL PRIVILEGES ON `s`.*", ""),
            (
                "EXECUTE ON PROCEDURE `s`.`p`",
                "ALL PRIVILEGES ON `s`.*",
                "",
            ),
            (
                "PROCESS ON *.*",
                "ALL PRIVILEGES ON `%`.*",
                "PROCESS ON *.*",
            ),
            ("SELECT ON `s`.*", "SELECT ON `tmp%`.*", "SELECT ON `s`.*"),
            (r"SELECT ON `tmp\_1`.*", r"SELECT ON `tmp\_%`.*", ""),
            ("SELECT ON `a_b`.*", r"SELECT ON `a\_b`.*", ""),
            ("SELECT ON `s`.*+", "SELECT ON *.*", "GRANT OPTION ON `s`.*"),
            ("`r`@`%`", "`other`@`%`", "the role `r`@`%`"),
            (
                "SELECT ON `s`.`t`",
                "SELECT ON *.*; -SELECT ON `s`.*",
                "SELECT ON `s`.`t`",
            ),
            (
                "SELECT ON *.*",
                "SELECT ON *.*; -SELECT ON `s`.*",
                "SELECT ON *.*",
            ),
            (
                "SELECT ON *.*; -SELECT ON `s`.*",
                "SELECT ON *.*; -SELECT ON `s`.*",
                "",
            ),
        ];
        for (own, other, expected) in cases {
            let missing = missing_privileges(&parse(own), &parse(other));
            assert_eq!(missing.join(", "), expected, "{own} in {other}");
        }
    }
}
