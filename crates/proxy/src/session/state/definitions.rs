//! Decides under which condition MySQL logs a session's DDL with the definition that it creates.

use quorate_sql::{
    DdlTarget, StatementKind, defines_auto_increment, quote_name, split_at_commas, statements,
};

use super::SessionState;
use crate::sql::SqlTokenizer;
use crate::sql::alter::AlterStatement;
use crate::sql::analysis::StatementInfo;
use crate::sql::inexact_definition::InexactDefinition;

const IS_UTF8: &str = "@@character_set_client IN ('utf8mb3', 'utf8mb4', 'utf8')";
/// The feed corrects the logged character set only for single-byte ones, whose text cannot be mistaken for UTF-8.
const IS_CORRECTED: &str = "@@character_set_client NOT IN ('big5', 'cp932', 'eucjpms', 'euckr', 'gb18030', 'gb2312', 'gbk', 'sjis', 'ujis')";
/// A condition on `information_schema.COLUMNS`, which shows such a character as `?`.
const HAS_WIDE_LABEL: &str = "DATA_TYPE IN ('enum', 'set') AND LOCATE('?', COLUMN_TYPE) \
    AND CHARACTER_SET_NAME IN ('utf8mb4', 'utf16', 'utf16le', 'utf32', 'gb18030')";
const HAS_BACKSLASH_IN_DEFAULT: &str =
    "LOCATE('DEFAULT_GENERATED', EXTRA) AND LOCATE(X'5c5c', COLUMN_DEFAULT)";

const NAME_CAUSE: &str =
    "MySQL would log its name and its text in different character sets. Use SET NAMES utf8mb4";
const COPY_CAUSE: &str = "MySQL would log another definition: `?` for an emoji or another four-byte character in an ENUM or SET \
    label, or more backslashes under NO_BACKSLASH_ESCAPES. Spell out the CREATE TABLE, and fill it with INSERT ... SELECT";

const COMMENT_CAUSE: &str = "Under NO_BACKSLASH_ESCAPES, MySQL would double the backslashes in the routine's COMMENT. Leave them out";
pub(crate) const NUMBERING_CAUSE: &str = "Each would number the rows of this table without a key in its own order. Use `quorate alter`, \
    or create a table with the new column and fill it with INSERT ... SELECT";

/// For a command that may add an `AUTO_INCREMENT` column, returns the SQL condition under which all servers number the
/// rows alike.
pub(crate) fn numbering_condition(command: &[u8], session: &SessionState) -> Option<String> {
    let conditions: Vec<_> = statements(command, session.dialect())
        .filter_map(|text| numbers_alike(text, session))
        .collect();
    (!conditions.is_empty()).then(|| conditions.join(" AND "))
}

fn numbers_alike(text: &[u8], session: &SessionState) -> Option<String> {
    let AlterStatement { schema, table, .. } =
        AlterStatement::parse(text, session.status.backslash_escapes())?;
    let tokens: Vec<_> = SqlTokenizer::with_dialect(text, session.dialect()).collect();
    let clause =
        split_at_commas(&tokens).find(|clause| defines_auto_increment(clause.iter().copied()))?;
    let mut rest = clause
        .iter()
        .skip_while(|token| !token.is_any(&["modify", "change"]))
        .skip(1);
    let existing = rest
        .find(|token| !token.is_word("column"))
        .and_then(|name| String::from_utf8(name.identifier()?).ok());
    // An existing column keeps its other values, and a single row has only one order.
    let rows = match existing.map(|name| quote_name(&name)) {
        Some(column) => format!("WHERE {column} IS NULL OR {column} = 0 LIMIT 1"),
        None => "LIMIT 1, 1".to_owned(),
    };
    let literal = |name: &str| format!("CONVERT(X'{}' USING utf8mb3)", hex::encode(name));
    let (schema, prefix) = schema.map_or(("DATABASE()".to_owned(), String::new()), |name| {
        (literal(&name), quote_name(&name) + ".")
    });
    // The locking read waits for the rows that are not committed yet.
    Some(format!(
        "((SELECT IFNULL(MAX(COLUMN_KEY = 'PRI' OR LOCATE('auto_increment', EXTRA)), 1) FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {}) OR (SELECT 1 FROM {prefix}{} {rows} FOR SHARE) IS NULL)",
        literal(&table),
        quote_name(&table)
    ))
}

/// Records the columns of a temporary table that the command being sent creates. No query can list them later.
pub(crate) fn on_command(session: &mut SessionState, info: &StatementInfo) {
    if info.kind == StatementKind::Create(DdlTarget::Other) {
        let mut columns = session.temporary_columns;
        let text = session
            .sql_text(session.command.stored())
            .unwrap_or_default();
        let mut tokens = SqlTokenizer::with_dialect(text, session.dialect()).skip(1);
        if tokens
            .next()
            .is_some_and(|token| token.is_word("temporary"))
        {
            columns.add(tokens);
        }
        session.temporary_columns = columns;
    }
}

/// Returns the SQL condition under which a command is logged exactly, and the reason for refusing it otherwise. `None` if
/// it always is.
pub(crate) fn requirement(
    payload: &[u8],
    info: &StatementInfo,
    session: &SessionState,
) -> Option<(String, &'static str)> {
    let text = || session.sql_text(payload);
    let is_ddl = matches!(
        info.kind,
        StatementKind::Create(_) | StatementKind::Alter(_) | StatementKind::Grant
    );
    let text = (is_ddl || info.alters_table).then(text)??;
    let Some(definition) = InexactDefinition::find(info.kind, text, session.dialect()) else {
        let condition = info
            .alters_table
            .then(|| numbering_condition(text, session))??;
        return Some((condition, NUMBERING_CAUSE));
    };
    let (temporary, has_escapes) = (
        session.temporary_columns,
        session.status.backslash_escapes(),
    );
    let never = || ("FALSE".to_owned(), COPY_CAUSE);
    match definition {
        InexactDefinition::NonAsciiName {
            has_non_ascii_text: true,
        } => Some((IS_UTF8.to_owned(), NAME_CAUSE)),
        InexactDefinition::NonAsciiName { .. } => Some((IS_CORRECTED.to_owned(), NAME_CAUSE)),
        InexactDefinition::RoutineComment => {
            (!has_escapes).then(|| ("FALSE".to_owned(), COMMENT_CAUSE))
        }
        InexactDefinition::CreateLike => {
            (temporary.has_wide_label || !has_escapes && temporary.has_backslash).then(never)
        }
        InexactDefinition::CreateSelect(own, _)
            if [own, temporary]
                .iter()
                .any(|it| it.has_wide_label || !has_escapes && it.has_backslash_in_expression) =>
        {
            Some(never())
        }
        // The check would become the previous statement.
        InexactDefinition::CreateSelect(..) if info.reads_previous_results() => None,
        InexactDefinition::CreateSelect(_, names) => {
            let names = names
                .iter()
                .map(|name| format!("CONVERT(X'{}' USING utf8mb3)", hex::encode(name)));
            let names = names.collect::<Vec<_>>().join(", ");
            let sql = format!(
                "NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_NAME IN ({names}) \
                 AND (TABLE_SCHEMA = DATABASE() OR TABLE_SCHEMA IN ({names})) \
                 AND ({HAS_WIDE_LABEL} OR NOT {has_escapes} AND {HAS_BACKSLASH_IN_DEFAULT}))"
            );
            Some((sql, COPY_CAUSE))
        }
    }
}
