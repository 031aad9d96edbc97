//! Formats the state of an online schema change for `quorate alter` and `quorate status`.

use quorate_node::http::TableChangeJson;

/// Returns a one-line description of the progress or result of an online schema change.
pub(crate) fn line(change: &TableChangeJson) -> String {
    let TableChangeJson { table, rows, .. } = change;
    match &change.ended {
        Some(why) if why.is_empty() => format!("schema change of {table} completed: {}", change.change),
        Some(why) => format!("schema change of {table} did not complete, and the table is \
             unchanged: {why}"),
        None => {
            let percent = rows * 100 / change.rows_in_all.max(1);
            let doing = &change.doing;
            format!("schema change of {table} {doing}: {rows} rows copied ({percent}%)")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_read_how_far_a_change_is_and_how_it_ended() {
        let mut change = TableChangeJson {
            table: "app.t".to_owned(),
            change: "ADD a INT".to_owned(),
            rows: 50,
            rows_in_all: 200,
            doing: "copies rows".to_owned(),
            ..TableChangeJson::default()
        };
        assert_eq!(
            line(&change),
            "schema change of app.t copies rows: 50 rows copied (25%)"
        );
        change.ended = Some("it was stopped".to_owned());
        assert_eq!(line(&change), "schema change of app.t did not complete, and the table is \
             unchanged: it was stopped");
        change.ended = Some(String::new());
        assert_eq!(line(&change), "schema change of app.t completed: ADD a INT");
    }
}
