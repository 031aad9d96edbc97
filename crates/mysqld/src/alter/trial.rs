//! Finds out whether an `ALTER TABLE` changes only metadata, by running it on an empty copy of the
//! table.

use std::collections::BTreeSet;

use quorate_binlog::{Token, Tokens};
use quorate_types::Alteration;

use super::definition::{make_twin, show_create};
use super::{AlterError, terms};
use crate::session::control::{ControlError, Session, quote, quote_name};
use crate::session::verify::TableName;

const SCHEMA: &str = "quorate_alter_trial";
const WHAT: &str = "test the schema change on an empty table";

/// A namespace for dry runs of an `ALTER TABLE` in a scratch schema. The functions that use the
/// schema each need a dedicated session.
#[derive(Clone, Copy, Debug)]
pub struct Trial;

impl Trial {
    /// Returns whether the change can be run on a copy of the table. That excludes changes to
    /// partitions, tablespaces, encryption or the table name, and statements with an `ALGORITHM` or
    /// `LOCK` clause.
    #[must_use]
    pub fn understands(alteration: &Alteration) -> bool {
        terms::clauses(alteration).is_ok_and(|clauses| !clauses.needs_its_session)
    }

    /// Returns whether the change has an `ALGORITHM` or `LOCK` clause, which would override the one
    /// that Quorate adds.
    #[must_use]
    pub fn names_algorithm(alteration: &Alteration) -> bool {
        terms::clauses(alteration) == Err(super::ClauseError::Algorithm)
    }

    /// Returns whether the server makes the change in its data dictionary only, as for `DROP INDEX`
    /// or a longer `VARCHAR`. InnoDB gives a new id to every index that it builds, so the dry run
    /// checks that no new index id appears.
    ///
    /// # Errors
    /// Fails if the server is unreachable or read-only.
    pub async fn touches_no_row(
        session: &mut Session,
        alteration: &Alteration,
    ) -> Result<bool, AlterError> {
        // Unsupported clauses, such as EXCHANGE PARTITION, could affect tables other than the empty
        // copy.
        if !Self::understands(alteration) {
            return Ok(false);
        }
        let table = TableName::of(alteration);
        let definition = show_create(session, &table).await?;
        if reaches_out(&definition) || reaches_out(&alteration.change) {
            return Ok(false);
        }
        Self::clear(session).await?;
        let schema = quote_name(SCHEMA);
        let create = format!("CREATE DATABASE {schema} DEFAULT ENCRYPTION 'N'");
        session.run(WHAT, &create).await?;
        let twin = TableName::new(SCHEMA, &table.table);
        let tried = async {
            make_twin(session, &table, &twin).await?;
            let before = indexes(session).await?;
            let (name, change) = (twin.quoted(), &alteration.change);
            let sql = format!("ALTER TABLE {name} ALGORITHM=INPLACE, {change}");
            terms::run_as_asked(session, alteration, (WHAT, &sql)).await?;
            let after = indexes(session).await?;
            Ok(!after.is_empty() && after.is_subset(&before))
        };
        let tried = match tried.await {
            Err(AlterError::Server(error)) if !error.session_is_usable() => {
                return Err(error.into());
            }
            tried => tried,
        };
        Self::clear(session).await?;
        Ok(tried.unwrap_or(false))
    }

    /// Drops the scratch schema that an interrupted dry run left behind, if it exists.
    ///
    /// # Errors
    /// Fails if the server is unreachable or read-only.
    pub async fn remove_leftovers(session: &mut Session) -> Result<(), ControlError> {
        let sql = format!(
            "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = {}",
            quote(SCHEMA)
        );
        match session.run(WHAT, &sql).await?.scalar() {
            Some(_) => Self::clear(session).await,
            None => Ok(()),
        }
    }

    /// Takes the user lock that reserves the scratch schema until this session closes, then drops
    /// the schema.
    async fn clear(session: &mut Session) -> Result<(), ControlError> {
        let lock = format!("SELECT GET_LOCK({}, 60)", quote(SCHEMA));
        if session.run(WHAT, &lock).await?.scalar().as_deref() != Some("1") {
            return Err(ControlError::Answer { what: WHAT });
        }
        let drop_it = format!("DROP DATABASE IF EXISTS {}", quote_name(SCHEMA));
        session.execute(WHAT, &drop_it).await
    }
}

/// Returns whether a foreign key qualifies its parent table with a schema name, which would make
/// the empty copy a child of a real table.
fn reaches_out(text: &str) -> bool {
    [true, false].into_iter().any(|escapes| {
        let tokens: Vec<_> = Tokens::new(text.as_bytes(), escapes).collect();
        let mut threes = tokens.windows(3);
        threes.any(|three| three[0].is_word("REFERENCES") && three[2] == Token::Symbol(b'.'))
    })
}

/// Returns the InnoDB ids of all indexes in the scratch schema.
async fn indexes(session: &mut Session) -> Result<BTreeSet<String>, ControlError> {
    let sql = format!(
        "SELECT INDEX_ID FROM information_schema.INNODB_TABLES AS t \
         JOIN information_schema.INNODB_INDEXES USING (TABLE_ID) WHERE SUBSTRING_INDEX(t.NAME, '/', 1) = {}",
        quote(SCHEMA)
    );
    session.list(WHAT, &sql, |row| row.text(0)).await
}
