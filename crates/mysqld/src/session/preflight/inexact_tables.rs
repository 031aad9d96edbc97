//! Finds the existing tables whose writes the replicas may be unable to repeat exactly.

/// Each problem with its remedy, and the query that lists the tables that have it.
pub const INEXACT_TABLE_CHECKS: [(&str, &str, &str); 2] = [
    (
        "tables with their own FTS_DOC_ID column",
        "rename the column: the replicas cannot apply values that commit out of order",
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.COLUMNS WHERE COLUMN_NAME = 'FTS_DOC_ID' ORDER BY 1",
    ),
    (
        "tables without a primary key whose updates cascade",
        "add primary keys: a replica can update the rows in another order, and so change other child rows",
        "SELECT DISTINCT CONCAT(UNIQUE_CONSTRAINT_SCHEMA, '.', REFERENCED_TABLE_NAME) FROM information_schema.REFERENTIAL_CONSTRAINTS \
         WHERE UPDATE_RULE = 'CASCADE' AND (UNIQUE_CONSTRAINT_SCHEMA, REFERENCED_TABLE_NAME) NOT IN \
         (SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.COLUMNS WHERE COLUMN_KEY = 'PRI') ORDER BY 1",
    ),
];
