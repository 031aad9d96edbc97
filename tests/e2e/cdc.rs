//! Change data capture from the binlog feed.

mod stock_consumers;
