//! Follows the status of scheduled events through the statements that change it.
//!
//! A replica stores every event as disabled, so only the text in the binlog shows which ones the
//! primary runs.

use std::collections::BTreeMap;

use quorate_sql::{DdlTarget, SqlToken, StatementKind};

use crate::view_ddl::standalone_statement;

/// A schema and an event's name, in lowercase.
type EventName = (String, String);

/// Whether each scheduled event is enabled. `None` is an event that exists, but whose status is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventStatuses(BTreeMap<EventName, Option<bool>>);

impl EventStatuses {
    pub fn set(&mut self, schema: &str, name: &str, is_enabled: Option<bool>) {
        self.0
            .insert(lowercase(schema.as_bytes(), name.as_bytes()), is_enabled);
    }

    #[must_use]
    pub fn is_enabled(&self, schema: &str, name: &str) -> Option<bool> {
        self.0
            .get(&lowercase(schema.as_bytes(), name.as_bytes()))
            .copied()
            .flatten()
    }

    /// Returns the schema, the name and the status of each event.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, Option<bool>)> {
        let each = self.0.iter();
        each.map(|((schema, name), status)| (schema.as_str(), name.as_str(), *status))
    }

    /// Applies a transaction with checksums, or the start of a large one. Applying the same
    /// transaction again has no effect.
    pub fn apply(&mut self, events: &[u8]) {
        use StatementKind::{Alter, Create, Drop};
        let Some(query) = standalone_statement(events) else {
            return;
        };
        let kind = query.kind();
        if matches!(
            kind,
            Create(DdlTarget::Other) | Alter(DdlTarget::Other) | Drop(_)
        ) {
            let tokens: Vec<_> = query.tokens().skip(1).collect();
            self.apply_ddl(kind, without_definer(&tokens), query.schema);
        }
    }

    /// `tokens` begin with the kind of object. Returns `None` if it is no event or schema.
    fn apply_ddl(
        &mut self,
        kind: StatementKind,
        tokens: &[SqlToken<'_>],
        schema: &[u8],
    ) -> Option<()> {
        let (object, rest) = tokens.split_first()?;
        let is_condition = |token: &&SqlToken<'_>| token.is_any(&["if", "not", "exists"]);
        let rest = &rest[rest.iter().take_while(is_condition).count()..];
        if kind == StatementKind::Drop(DdlTarget::Schema) {
            let (dropped, _) = lowercase(&rest.first()?.identifier()?, b"");
            self.0.retain(|(schema, _), _| *schema != dropped);
        }
        let (name, rest) = parse_name(rest, schema).filter(|_| object.is_word("event"))?;
        let (new_name, status) = parse_clauses(rest, schema);
        match kind {
            // With `IF NOT EXISTS`, the statement is logged even if it did nothing.
            StatementKind::Create(_) => drop(self.0.entry(name).or_insert(status.or(Some(true)))),
            StatementKind::Alter(_) => {
                let before = self.0.remove(&name);
                self.0
                    .insert(new_name.unwrap_or(name), status.map(Some).or(before)?);
            }
            _ => drop(self.0.remove(&name)),
        }
        Some(())
    }
}

fn lowercase(schema: &[u8], name: &[u8]) -> EventName {
    [schema, name]
        .map(|part| String::from_utf8_lossy(part).to_lowercase())
        .into()
}

fn without_definer<'a, 't>(tokens: &'a [SqlToken<'t>]) -> &'a [SqlToken<'t>] {
    use SqlToken::{Symbol, Variable};
    match tokens {
        [first, _equals, _user, rest @ ..] if first.is_word("definer") => match rest {
            [Symbol(b'('), Symbol(b')'), rest @ ..] => rest,
            [Variable([]) | Symbol(b'@'), _, rest @ ..] | [Variable(_), rest @ ..] => rest,
            _ => rest,
        },
        _ => tokens,
    }
}

fn parse_name<'a, 't>(
    tokens: &'a [SqlToken<'t>],
    default_schema: &[u8],
) -> Option<(EventName, &'a [SqlToken<'t>])> {
    match tokens {
        [schema, SqlToken::Symbol(b'.'), name, rest @ ..] => {
            Some((lowercase(&schema.identifier()?, &name.identifier()?), rest))
        }
        [name, rest @ ..] => Some((lowercase(default_schema, &name.identifier()?), rest)),
        [] => None,
    }
}

/// Returns the name after `RENAME TO` and the status, if they precede the event's body.
fn parse_clauses(mut tokens: &[SqlToken<'_>], schema: &[u8]) -> (Option<EventName>, Option<bool>) {
    let mut new_name = None;
    while let [token, rest @ ..] = tokens {
        tokens = rest;
        if token.is_any(&["enable", "disable"]) {
            return (new_name, Some(token.is_word("enable")));
        } else if token.is_word("do") {
            break;
        } else if token.is_word("to")
            && let Some((name, rest)) = parse_name(rest, schema)
        {
            (new_name, tokens) = (Some(name), rest);
        }
    }
    (new_name, None)
}

#[cfg(test)]
mod tests {
    use quorate_types::Gtid;

    use super::*;
    use crate::EventType;
    use crate::build::EventBuilder;

    /// Applies each statement twice in the schema `app`, and lists the events with their status.
    fn after(statements: &[&str]) -> String {
        let gtid: Gtid = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1".parse().unwrap();
        let (builder, mut statuses) = (EventBuilder::new(1), EventStatuses::default());
        statuses.set("app", "On", Some(true));
        statuses.set("app", "off", Some(false));
        for text in statements {
            let header = [0, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0];
            let body = [&header[..], b"app\0", text.as_bytes()].concat();
            let query = builder.event(EventType::QUERY, 0, &body);
            let events = [&builder.gtid(gtid, 0, 1)[..], &query].concat();
            statuses.apply(&events);
            statuses.apply(&events);
        }
        let each = statuses
            .0
            .iter()
            .map(|((schema, name), on)| format!("{schema}.{name}={}", u8::from(on.unwrap())));
        each.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn follows_every_form_of_a_status_change() {
        for text in [
            "ALTER EVENT `on` DISABLE",
            "alter definer=`event`@`%` event APP.`ON` disable on slave",
            "ALTER DEFINER = CURRENT_USER() EVENT `on` ON COMPLETION PRESERVE DISABLE COMMENT 'x'",
            "ALTER DEFINER = 'a'@'b' EVENT `on` DISABLE",
            "ALTER DEFINER = event@localhost EVENT `on` DISABLE",
            "ALTER DEFINER = root EVENT `on` DISABLE",
            "/*!50106 ALTER EVENT `on` DISABLE */",
        ] {
            assert_eq!(after(&[text]), "app.off=0 app.on=0", "{text}");
        }
        assert_eq!(after(&["ALTER EVENT off ENABLE"]), "app.off=1 app.on=1");
    }

    #[test]
    fn other_statements_keep_the_status() {
        let statements = [
            "ALTER EVENT `on` COMMENT 'DISABLE' DO ALTER EVENT `on` DISABLE",
            "CREATE DEFINER=`a`@`%` EVENT IF NOT EXISTS off ON SCHEDULE EVERY 1 DAY DO DO 0",
            "CREATE DEFINER=`a`@`%` PROCEDURE event() ALTER EVENT off ENABLE",
            "DROP TABLE event",
            "DROP DATABASE other",
        ];
        assert_eq!(after(&statements), "app.off=0 app.on=1");
    }

    #[test]
    fn follows_creation_renaming_and_removal() {
        let statements = [
            "CREATE DEFINER=`a`@`%` EVENT a ON SCHEDULE EVERY 1 DAY DO DO 0",
            "CREATE DEFINER=`a`@`%` EVENT `b` ON SCHEDULE AT '2030-01-01' DISABLE DO DO 0 */",
            "ALTER EVENT off RENAME TO other.enable",
            "DROP EVENT IF EXISTS `app`.`on`",
        ];
        assert_eq!(after(&statements), "app.a=1 app.b=0 other.enable=0");
        assert_eq!(after(&["DROP SCHEMA IF EXISTS app"]), "");
    }
}
