//! Removes the values of rows and statements from MySQL's messages, before they reach a status or a log.

/// The texts after which MySQL's messages quote a value, in lowercase.
const BEFORE_VALUE: [&str; 20] = [
    "entry '",
    "record '",
    "value: ",
    "value '",
    "value \"",
    "for value ",
    "string '",
    "string: ",
    "text: ",
    "text in argument",
    "range in '",
    "pattern '",
    "literal '",
    "expression: '",
    "longitude ",
    "latitude ",
    "value of '",
    "zone: '",
    "provided to function ",
    "illegal ",
];
/// The same for a statement, or for the message of a scheduled event.
const BEFORE_STATEMENT: [&str; 6] = [
    "near '",
    "query:",
    "query (",
    "statement: ",
    "identified ",
    "event scheduler: [",
];
/// The texts that introduce a name at the end of such a message.
const BEFORE_NAME: [&str; 2] = ["' for key '", "' for column '"];

/// Returns the message up to its first value, and the key or column that it names at its end.
///
/// MySQL does not escape the quotes in a value, so its end can only be found from the end of the message.
#[must_use]
pub fn without_values(message: &str) -> String {
    let lowercase = message.to_ascii_lowercase();
    let starts = BEFORE_VALUE
        .iter()
        .chain(&BEFORE_STATEMENT)
        .filter_map(|text| Some(lowercase.find(text)? + text.len()));
    let Some(start) = starts.min() else {
        return message.to_owned();
    };
    let (kept, rest) = message.split_at(start);
    let name = BEFORE_NAME.iter().filter_map(|text| rest.rfind(text)).max();
    // A statement has no such end, and can contain anything.
    let name = name.filter(|_| !BEFORE_STATEMENT.iter().any(|text| lowercase.contains(text)));
    let name = name.map(|at| {
        rest[at + 2..]
            .split_inclusive('\'')
            .take(2)
            .collect::<String>()
    });
    let kept = kept.trim_end_matches(['\'', '"', ' ']);
    format!("{kept} … {}", name.unwrap_or_default())
        .trim_end()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_names_and_no_value() {
        for (message, expected) in [
            (
                "Duplicate entry 'o'x' for key 'x\n' for key 't.email'",
                "Duplicate entry … for key 't.email'",
            ),
            (
                "Incorrect integer value: 'x' for column 'n' at row 3",
                "Incorrect integer value: … for column 'n'",
            ),
            (
                "Truncated incorrect DOUBLE value: 'x'",
                "Truncated incorrect DOUBLE value: …",
            ),
            (
                "Table has no partition for value 4711",
                "Table has no partition for value …",
            ),
            (
                "Error 'No' on query. Query: 'DO 'x' for key 'x''",
                "Error 'No' on query. Query: …",
            ),
            ("Table 'app.t' doesn't exist", "Table 'app.t' doesn't exist"),
            ("Can't find record in 't'", "Can't find record in 't'"),
        ] {
            assert_eq!(without_values(message), expected);
        }
    }
}
