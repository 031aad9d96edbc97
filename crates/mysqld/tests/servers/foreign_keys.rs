//! Runs random deletes and updates on random tables whose foreign keys cascade along several paths
//! and in cycles. A replica must end up with the same rows.

use quorate_mysqld::{AdminSession, Host, ReplicaRowFormatRequirement, TableName};
use quorate_types::SplitMix64;

use crate::fixture::{ServerFixture, loopback_source};

const SCHEMAS: u64 = 8;
const STATEMENTS: u64 = 15;
const ACTIONS: [&str; 6] = [
    "CASCADE",
    "CASCADE",
    "CASCADE",
    "SET NULL",
    "RESTRICT",
    "NO ACTION",
];

struct RandomTables {
    random: SplitMix64,
    count: u64,
    /// All statements that succeeded so far, printed if the test fails.
    history: Vec<String>,
}

impl RandomTables {
    fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn random_action(&mut self) -> &'static str {
        ACTIONS[self.below(ACTIONS.len() as u64) as usize]
    }

    /// Runs a statement and ignores a rejection by the server, which is expected for random
    /// statements and changes nothing.
    async fn run(&mut self, source: &mut AdminSession, sql: String) {
        match source.run("change rows", &sql).await {
            Ok(_) => self.history.push(sql),
            Err(error) => assert!(error.session_is_usable(), "{error:?}: {sql}"),
        }
    }

    async fn create(&mut self, source: &mut AdminSession) {
        for sql in ["DROP DATABASE IF EXISTS app", "CREATE DATABASE app"] {
            self.run(source, sql.to_owned()).await;
        }
        for table in 0..self.count {
            let columns = "id INT PRIMARY KEY, u INT UNIQUE, a INT, b INT, KEY (a), KEY (b)";
            self.run(source, format!("CREATE TABLE app.t{table} ({columns})"))
                .await;
            for id in 0..3 + self.below(4) {
                let (a, b) = (self.below(4), self.below(4));
                let row = format!("INSERT INTO app.t{table} VALUES ({id}, {id}, {a}, {b})");
                self.run(source, row).await;
            }
        }
        for table in 0..self.count {
            for (column, chance_in_ten) in [("id", 1), ("u", 1), ("a", 8), ("b", 8)] {
                if self.below(10) >= chance_in_ten {
                    continue;
                }
                let (parent, key) = (self.below(self.count), ["id", "u"][self.below(2) as usize]);
                let (delete, update) = (self.random_action(), self.random_action());
                let sql = format!(
                    "ALTER TABLE app.t{table} ADD FOREIGN KEY ({column}) REFERENCES app.t{parent} ({key}) \
                     ON DELETE {delete} ON UPDATE {update}"
                );
                self.run(source, sql).await;
            }
        }
    }

    fn random_statement(&mut self) -> String {
        let (table, id, value) = (self.below(self.count), self.below(6), self.below(20));
        let table = format!("app.t{table}");
        match self.below(6) {
            0 => format!("DELETE FROM {table} WHERE id = {id}"),
            1 => format!("DELETE FROM {table} WHERE id > {id}"),
            2 => format!("UPDATE {table} SET id = {value} WHERE id = {id}"),
            3 => format!("UPDATE {table} SET u = {value} WHERE id = {id}"),
            4 => format!("UPDATE {table} SET id = id + 10, u = u + 10 WHERE id >= {id}"),
            _ => format!("REPLACE INTO {table} VALUES ({id}, {value}, NULL, NULL)"),
        }
    }

    async fn checksums(&self, session: &mut AdminSession) -> Vec<String> {
        let mut checksums = Vec::new();
        for table in 0..self.count {
            let table = TableName::new("app", &format!("t{table}"));
            checksums.push(
                session
                    .checksum_table(&table)
                    .await
                    .expect("checksum the table"),
            );
        }
        checksums
    }
}

#[tokio::test]
async fn replica_matches_source_after_random_cascades() {
    let fixture = ServerFixture::new().await;
    let other = fixture.second_server(8).await;
    let account = "CREATE USER feed IDENTIFIED BY 'feed'";
    let grant = "GRANT REPLICATION SLAVE ON *.* TO feed";
    let (process, mut source) = fixture.start_writable(&[account, grant]).await;
    other
        .host
        .create_datadir()
        .await
        .expect("create the data directory");
    let (replica_process, mut replica) = other.start().await;
    let feed = loopback_source(fixture.settings.port, "feed");
    let started = replica
        .start_replication(&feed, ReplicaRowFormatRequirement::RowsOnly)
        .await;
    started.expect("start replication");

    for seed in 0..SCHEMAS {
        let mut tables = RandomTables {
            random: SplitMix64::new(seed),
            count: 2 + seed % 3,
            history: Vec::new(),
        };
        tables.create(&mut source).await;
        for _ in 0..STATEMENTS {
            let statement = tables.random_statement();
            tables.run(&mut source, statement).await;
            let executed = source
                .gtid_executed()
                .await
                .expect("read the source's GTIDs");
            let caught_up = replica
                .wait_for_gtids(&executed, 20.0)
                .await
                .expect("wait for the replica");
            let status = replica
                .replication_status()
                .await
                .expect("read the replication status");
            assert!(caught_up, "{}: {:#?}", status.apply_error, tables.history);
            let source_checksums = tables.checksums(&mut source).await;
            let replica_checksums = tables.checksums(&mut replica).await;
            assert_eq!(
                source_checksums, replica_checksums,
                "seed {seed}: {:#?}",
                tables.history
            );
        }
    }
    other.kill(&replica_process).await;
    fixture.kill(&process).await;
}
