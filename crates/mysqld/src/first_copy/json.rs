//! JSON travels as text, which turns a decimal into a double and a date into a string, and may change the last digit of
//! a double. So the source parses each text again, and where that gives another document, it also sends the
//! arguments of a `JSON_REPLACE` that restores the values.

use crate::first_copy::error::CopyError;
use crate::first_copy::link::Link;
use crate::first_copy::text::find;

/// Marks a binary value whose type SQL cannot write. It arrives as the string that the source prints for it.
const OPAQUE: &str = "/* opaque */";

/// Whether the source's parser tells what the target's makes of a number. Older series round some of them wrongly.
pub(crate) async fn parse_alike(source: &mut Link, target: &mut Link) -> Result<bool, CopyError> {
    let what = "try the JSON parser";
    let sql = "SELECT CAST('0.9999999999999999' AS JSON)";
    Ok(source.value::<String>(what, sql).await? == target.value::<String>(what, sql).await?)
}

/// An expression for the arguments, each pair after a comma. It is NULL if the text is enough.
pub(crate) fn repairs(column: &str, parse_alike: bool) -> String {
    // Every parser is exact with at most 15 digits and no exponent.
    let is_easy = match parse_alike {
        true => String::new(),
        false => format!("AND NOT REGEXP_LIKE({column}, '[0-9]e[-0-9]|[0-9.]{{16}}', 'c')"),
    };
    // A decimal equals its double, so only its type tells.
    let is_exact = format!(
        "{column} IS NULL OR ({column} = CAST(CAST({column} AS CHAR) AS JSON) {is_easy} \
         AND JSON_TYPE({column}) <> 'DECIMAL' AND 0 = (SELECT COUNT(*) \
         FROM JSON_TABLE(JSON_EXTRACT({column}, '$**.*', '$**[*]'), '$[*]' COLUMNS (v JSON PATH '$')) inside \
         WHERE JSON_TYPE(v) = 'DECIMAL'))"
    );
    let step = "IF(JSON_TYPE(v) = 'OBJECT', CONCAT('.', k), CONCAT('[', i - 1, ']'))";
    let nodes = format!(
        "WITH RECURSIVE nodes (p, v) AS (SELECT CAST('$' AS CHAR(100000)), {column} UNION ALL \
         SELECT CONCAT(p, {step}), JSON_EXTRACT(v, CONCAT('$', {step})) FROM nodes, \
         JSON_TABLE(CASE JSON_TYPE(v) WHEN 'OBJECT' THEN JSON_KEYS(v) WHEN 'ARRAY' THEN v END, '$[*]' \
         COLUMNS (i FOR ORDINALITY, k JSON PATH '$')) children)"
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
         ELSE CONCAT('_utf8mb4 X''', HEX(JSON_UNQUOTE(v)), ''' {OPAQUE}') END"
    );
    format!(
        "IF({is_exact}, NULL, ({nodes} \
         SELECT GROUP_CONCAT(',_utf8mb4 X''', HEX(p), ''',', {value} SEPARATOR '') FROM nodes \
         WHERE JSON_TYPE(v) NOT IN ('OBJECT', 'ARRAY', 'STRING', 'INTEGER', 'BOOLEAN', 'NULL')))"
    )
}

/// Whether a value of the document becomes a string all the same.
pub(crate) fn has_opaque(repairs: &[u8]) -> bool {
    find(repairs, OPAQUE).is_some()
}
