//! Rolling upgrades of Quorate and of MySQL.

mod mysql_series;
mod rolling;
