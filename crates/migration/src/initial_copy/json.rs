//! Copies JSON documents without changing their values.
//!
//! JSON is transferred as text, which turns a decimal into a double and a date into a string, and
//! may change the last digit of a double. The source therefore parses the text of each document
//! again. If the result differs from the original, it also returns the arguments for a
//! `JSON_REPLACE` call that restores the exact values on the target.

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::sql_text::find_top_level;

/// The SQL comment that tags a binary JSON value whose type has no SQL literal. Such a value
/// arrives on the target as the string that the source prints for it.
const OPAQUE_TAG: &str = "/* opaque */";

/// Returns whether the JSON parsers of both servers round numbers in the same way, so that the
/// source can predict the target's result. Older release series round some numbers incorrectly.
pub(crate) async fn parsers_agree(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
) -> Result<bool, InitialCopyError> {
    let action = "test the JSON parser's rounding";
    let sql = "SELECT CAST('0.9999999999999999' AS JSON)";
    Ok(source.query_value::<String>(action, sql).await?
        == target.query_value::<String>(action, sql).await?)
}

/// Returns an SQL expression that yields the path and value arguments of `JSON_REPLACE` for the
/// document in `column`, each pair preceded by a comma. The expression is NULL if the document's
/// text is already exact.
pub(crate) fn fixup_expression(column: &str, same_parser: bool) -> String {
    // Every parser is exact for numbers with at most 15 digits and no exponent. The pattern gets one number at a time,
    // because a whole document can exceed `regexp_time_limit`.
    let is_rounded = |value: &str| match same_parser {
        true => format!("{value} <> CAST(CAST({value} AS CHAR) AS JSON)"),
        false => format!("REGEXP_LIKE({value}, '[0-9]e[-0-9]|[0-9.]{{16}}', 'c')"),
    };
    // A decimal compares equal to the corresponding double, so its type must be checked separately.
    let is_inexact = |value: &str| {
        let is_rounded = is_rounded(value);
        format!(
            "CASE JSON_TYPE({value}) WHEN 'DECIMAL' THEN TRUE WHEN 'DOUBLE' THEN {is_rounded} ELSE FALSE END"
        )
    };
    let is_exact = format!(
        "{column} IS NULL OR ({column} = CAST(CAST({column} AS CHAR) AS JSON) AND NOT {} AND 0 = (SELECT COUNT(*) \
         FROM JSON_TABLE(JSON_EXTRACT({column}, '$**.*', '$**[*]'), '$[*]' COLUMNS (v JSON PATH '$')) quorate_inside \
         WHERE {}))",
        is_inexact(column),
        is_inexact("v")
    );
    let step = "IF(JSON_TYPE(v) = 'OBJECT', CONCAT('.', k), CONCAT('[', i - 1, ']'))";
    let nodes = format!(
        "WITH RECURSIVE quorate_nodes (p, v) AS (SELECT CAST('$' AS CHAR(100000)), {column} UNION ALL \
         SELECT CONCAT(p, {step}), JSON_EXTRACT(v, CONCAT('$', {step})) FROM quorate_nodes, \
         JSON_TABLE(CASE JSON_TYPE(v) WHEN 'OBJECT' THEN JSON_KEYS(v) WHEN 'ARRAY' THEN v END, '$[*]' \
         COLUMNS (i FOR ORDINALITY, k JSON PATH '$')) quorate_children)"
    );
    let value = format!(
        "CASE WHEN JSON_TYPE(v) = 'DECIMAL' AND LOCATE('.', v) THEN CONCAT(v) \
         WHEN JSON_TYPE(v) = 'DECIMAL' THEN CONCAT('CAST(', v, ' AS DECIMAL(65))') \
         WHEN JSON_TYPE(v) = 'DOUBLE' THEN CONCAT('CAST(''', v, ''' AS DOUBLE)') \
         WHEN JSON_TYPE(v) = 'UNSIGNED INTEGER' THEN CONCAT('CAST(', v, ' AS UNSIGNED)') \
         WHEN JSON_TYPE(v) = 'DATE' THEN CONCAT('CAST(', v, ' AS DATE)') \
         WHEN JSON_TYPE(v) = 'TIME' THEN CONCAT('CAST(', v, ' AS TIME(6))') \
         WHEN JSON_TYPE(v) IN ('DATETIME', 'TIMESTAMP') THEN CONCAT('CAST(', v, ' AS DATETIME(6))') \
         WHEN JSON_UNQUOTE(v) LIKE 'base64:type15:%' \
         THEN CONCAT('X''', HEX(FROM_BASE64(SUBSTRING(JSON_UNQUOTE(v), 15))), '''') \
         ELSE CONCAT('_utf8mb4 X''', HEX(JSON_UNQUOTE(v)), ''' {OPAQUE_TAG}') END"
    );
    format!(
        "IF({is_exact}, NULL, ({nodes} \
         SELECT GROUP_CONCAT(',_utf8mb4 X''', HEX(p), ''',', {value} SEPARATOR '') FROM quorate_nodes \
         WHERE JSON_TYPE(v) NOT IN ('OBJECT', 'ARRAY', 'STRING', 'INTEGER', 'BOOLEAN', 'NULL') \
         AND IF(JSON_TYPE(v) = 'DOUBLE', {}, TRUE)))",
        is_rounded("v")
    )
}

/// Returns whether the `JSON_REPLACE` arguments contain an [`OPAQUE_TAG`] value, which becomes a string
/// on the target.
pub(crate) fn has_opaque_value(fixups: &[u8]) -> bool {
    find_top_level(fixups, OPAQUE_TAG).is_some()
}
