//! Change data capture from the binlog feed.

mod schema_queries;
mod stock_consumers;
