//! Decides under which condition MySQL logs a session's DDL with the definition that it creates.

use quorate_sql::{DdlTarget, StatementKind};

use super::SessionState;
use crate::sql::SqlTokenizer;
use crate::sql::analysis::StatementInfo;
use crate::sql::inexact_definition::InexactDefinition;
use crate::sql::row_order;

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
        return row_order::requirement(text, session.dialect(), session.status.backslash_escapes());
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
        InexactDefinition::RoutineComment => Some(("FALSE".to_owned(), COMMENT_CAUSE)),
        InexactDefinition::CreateLike
            if temporary.has_wide_label || !has_escapes && temporary.has_backslash =>
        {
            Some(never())
        }
        InexactDefinition::CreateLike => temporary
            .has_non_ascii
            .then(|| (IS_UTF8.to_owned(), NAME_CAUSE)),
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
