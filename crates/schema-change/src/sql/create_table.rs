//! Creates exact empty copies of tables, and compares table definitions.
//!
//! `SHOW CREATE TABLE` prints some labels and defaults inexactly, so a table is never rebuilt from that output. Only
//! `CHECK` constraints are taken from it, because it prints expressions as they are stored.

use quorate_mysqld::{AdminSession, AdminSessionError, TableName, hex};
use quorate_sql::{ServerVersion, SqlDialect, SqlToken, SqlTokenizer, quote_name};
use sha2::{Digest, Sha256};

use super::existing_table::use_schema_sql;
use super::{AlterError, OnlineAlterRejectionReason, refuse, refuse_if_rejected, session_settings};

const COPY_ACTION: &str = "create an empty table with the same definition";

/// The bytes of `SHOW CREATE TABLE`, split into parts. Foreign keys are left out.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CreateTable {
    /// The columns, indexes and `CHECK` constraints.
    pub(super) elements: Vec<Vec<u8>>,
    /// The table options and partitions, without the `AUTO_INCREMENT` counter.
    options: Vec<u8>,
    pub(super) auto_increment: Option<u64>,
}

impl CreateTable {
    /// Reads the current definition of `table`. The result does not depend on the session's time zone.
    pub(super) async fn read(
        session: &mut AdminSession,
        table: &TableName,
    ) -> Result<Self, AdminSessionError> {
        let action = "read the table's definition";
        let configure = "SET @quorate_saved_zone=@@SESSION.time_zone, SESSION time_zone='+00:00', \
                         SESSION character_set_results=binary";
        let restore =
            "SET SESSION time_zone=@quorate_saved_zone, SESSION character_set_results=utf8mb4";
        session.execute(action, configure).await?;
        let sql = format!("SHOW CREATE TABLE {}", table.quoted());
        let result = session.run(action, &sql).await;
        let restored = session.execute(action, restore).await;
        let result = result?;
        restored?;
        match result.rows.first().and_then(|row| row.get(1)) {
            Some(statement) => Ok(Self::parse(statement)),
            None => Err(AdminSessionError::UnexpectedResponse { action }),
        }
    }

    fn parse(statement: &[u8]) -> Self {
        let (mut elements, mut start, mut depth) = (Vec::new(), 0, 0);
        for (span, token) in tokenize(statement).with_spans() {
            depth += token.depth_change();
            match (depth, token) {
                (1, SqlToken::Symbol(b'(')) => start = span.end,
                (1, SqlToken::Symbol(b',')) | (0, SqlToken::Symbol(b')')) => {
                    elements.push(statement[start..span.start].trim_ascii().to_vec());
                    start = span.end;
                    if depth == 0 {
                        break;
                    }
                }
                _ => {}
            }
        }
        elements.retain(|element| constraint_name(element, "FOREIGN").is_none());
        let (options, auto_increment) = split_auto_increment(&statement[start..]);
        Self {
            elements,
            options,
            auto_increment,
        }
    }

    pub(super) fn without_column(mut self, name: &str) -> Self {
        let prefix = format!("{} ", quote_name(name));
        self.elements
            .retain(|element| !element.starts_with(prefix.as_bytes()));
        self
    }

    /// Returns a hash of everything except the table's name, foreign keys and `AUTO_INCREMENT` counter.
    pub(super) fn digest(&self) -> String {
        let mut hasher = Sha256::new();
        hasher.update(self.elements.join(&b','));
        hasher.update(&self.options);
        hex(&hasher.finalize())
    }

    /// Returns the name, in backticks, and the complete text of each `CHECK` constraint.
    fn checks(&self) -> Vec<(&[u8], &[u8])> {
        let elements = self.elements.iter().map(Vec::as_slice);
        elements
            .filter_map(|element| Some((constraint_name(element, "CHECK")?, element)))
            .collect()
    }
}

fn tokenize(text: &[u8]) -> SqlTokenizer<'_> {
    let dialect = SqlDialect {
        version: ServerVersion::TextFromServer,
        ..SqlDialect::DEFAULT
    };
    SqlTokenizer::with_dialect(text, dialect)
}

/// Returns the name, in backticks, if `element` is a constraint whose definition starts with `keyword`.
fn constraint_name<'t>(element: &'t [u8], keyword: &str) -> Option<&'t [u8]> {
    let mut tokens = tokenize(element).with_spans();
    let ((_, first), (name, _), (_, third)) = (tokens.next()?, tokens.next()?, tokens.next()?);
    (first.is_word("CONSTRAINT") && third.is_word(keyword)).then(|| &element[name])
}

/// Splits the counter, which changes as rows are inserted, from the table options.
fn split_auto_increment(options: &[u8]) -> (Vec<u8>, Option<u64>) {
    let mut tokens = tokenize(options).with_spans();
    let keyword = tokens.find(|(_, token)| token.is_word("AUTO_INCREMENT"));
    let (Some((keyword, _)), Some((number, _))) = (keyword, tokens.nth(1)) else {
        return (options.to_vec(), None);
    };
    let before = options[..keyword.start].trim_ascii_end();
    let rest = [before, &options[number.end..]].concat();
    (rest, String::from_utf8_lossy(&options[number]).parse().ok())
}

/// Creates `copy` as an empty table with the definition of `table`, without its foreign keys and its `AUTO_INCREMENT`
/// counter. Returns that definition. The two tables must have the same name in different schemas.
///
/// # Errors
/// Refuses a table whose copy differs, for example because `LIKE` omits `DATA DIRECTORY`.
pub(super) async fn create_empty_copy(
    session: &mut AdminSession,
    table: &TableName,
    copy: &TableName,
) -> Result<CreateTable, AlterError> {
    session_settings::apply_defaults(session).await?;
    // Some defaults in an `ALTER TABLE` come from the current schema.
    session.run(COPY_ACTION, &use_schema_sql(table)).await?;
    let original = CreateTable::read(session, table).await?;
    let sql = format!("CREATE TABLE {} LIKE {}", copy.quoted(), table.quoted());
    refuse_if_rejected(session.execute(COPY_ACTION, &sql).await)?;
    let mut created = CreateTable::read(session, copy).await?;
    // `LIKE` renames the `CHECK` constraints, and converts their literals to the character sets of the columns.
    if created.checks() != original.checks() {
        let (names, _): (Vec<_>, Vec<_>) = created.checks().into_iter().unzip();
        alter_each(session, copy, b" DROP CHECK ", names).await?;
        let (_, checks): (Vec<_>, Vec<_>) = original.checks().into_iter().unzip();
        alter_each(session, copy, b" ADD ", checks).await?;
        created = CreateTable::read(session, copy).await?;
    }
    match created.digest() == original.digest() {
        true => Ok(original),
        false => refuse(OnlineAlterRejectionReason::InexactCopy),
    }
}

/// Runs one `ALTER TABLE` that has the clause `verb` for each of the `objects`.
async fn alter_each(
    session: &mut AdminSession,
    table: &TableName,
    verb: &[u8],
    objects: Vec<&[u8]>,
) -> Result<(), AlterError> {
    let clauses = Vec::from_iter(objects.into_iter().map(|object| [verb, object].concat()));
    let mut sql = format!("ALTER TABLE {}", table.quoted()).into_bytes();
    sql.extend(clauses.join(&b','));
    refuse_if_rejected(session.run_encoded(COPY_ACTION, &sql).await.map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(constraint: &str, counter: &str, comment: &str) -> CreateTable {
        let statement = format!(
            "CREATE TABLE `t(` (\n  `id` int NOT NULL AUTO_INCREMENT,\n  PRIMARY KEY (`id`){constraint}\n) \
             ENGINE=InnoDB{counter} DEFAULT CHARSET=utf8mb4 COMMENT='{comment}'"
        );
        CreateTable::parse(statement.as_bytes())
    }

    #[test]
    fn digest_ignores_only_counter_and_foreign_keys() {
        let comment = " AUTO_INCREMENT=7";
        let key = ",\n  CONSTRAINT `f` FOREIGN KEY (`id`) REFERENCES `p` (`id`)";
        let (bare, full) = (
            parse("", "", comment),
            parse(key, " AUTO_INCREMENT=42", comment),
        );
        assert_eq!((bare.auto_increment, full.auto_increment), (None, Some(42)));
        assert_eq!(bare.digest(), full.digest());
        assert_ne!(bare.digest(), parse("", "", " AUTO_INCREMENT=8").digest());
        assert_ne!(
            bare.digest(),
            parse(",\n  KEY `k` (`id`)", "", comment).digest()
        );
    }

    #[test]
    fn keeps_complete_text_of_checks() {
        let check = r"CONSTRAINT `a``,` CHECK ((`id` <> _utf8mb4'\'),')) /*!80016 NOT ENFORCED */";
        let table = parse(&format!(",\n  {check}"), "", "");
        assert_eq!(table.checks(), [("`a``,`".as_bytes(), check.as_bytes())]);
    }
}
