//! Adds columns and indexes whose values depend on the time zone.

use super::dice::Dice;
use crate::case::{Column, Table};

/// Instants around a midnight, and around the hour that Central Europe repeated in 2021.
const INSTANTS: [&str; 4] = [
    "CONCAT('2021-10-31 00:00:00.25' + INTERVAL (@n * 20) MINUTE, '+00:00')",
    "CONCAT('2021-10-31 00:59:59' + INTERVAL (@n * 60 - 60) MINUTE, '+00:00')",
    "CONCAT('2021-06-30 21:00:00' + INTERVAL (@n * 15) MINUTE, '+00:00')",
    "NULL",
];
const GENERATED: &str = "{DATE AS (instant_at)|DATE AS (DATE(instant_at))|TINYINT AS (HOUR(instant_at))|\
    DATETIME({0..6}) AS (instant_at)|CHAR(16) AS (DATE_FORMAT(instant_at, '%Y-%m-%d %H'))|\
    YEAR AS (YEAR(instant_at))|DECIMAL(6,1) AS (HOUR(instant_at) / 7)|BINARY(20) AS (LEFT(instant_at, 13))|\
    DATETIME AS (FROM_UNIXTIME(1635638400 + MINUTE(instant_at) * 200))}{| VIRTUAL| STORED}";
const INDEX: &str = "{(DATE(instant_at))|(HOUR(instant_at)) DESC|instant_at, (HOUR(instant_at))|\
    (DATE_FORMAT(instant_at, '%d %H'))|(DAY(instant_at)), (HOUR(instant_at) DIV 2)|(instant_at > '2021-10-31 02:15')}";

pub(super) fn add_local_times(table: &mut Table, dice: &mut Dice) {
    let column = |name: &str, data_type: String, values: &[&str]| Column {
        name: format!("`{name}`"),
        data_type,
        attributes: Vec::new(),
        values: values.iter().map(|value| (*value).to_owned()).collect(),
    };
    let data_type = dice.expand("TIMESTAMP{|({1..6})} NULL");
    table
        .columns
        .push(column("instant_at", data_type, &INSTANTS));
    if dice.one_in(2) {
        table
            .columns
            .push(column("local_time", dice.expand(GENERATED), &[]));
        table
            .constraints
            .extend(dice.some_of(&[(2, "KEY (local_time){||| INVISIBLE}")]));
    }
    if dice.one_in(2) {
        table
            .constraints
            .push(format!("KEY ({})", dice.expand(INDEX)));
    }
}
