//! Runs random deletes and updates on random tables whose foreign keys cascade along several paths
//! and in cycles. A replica must end up with the same rows.

mod story;

use quorate_mysqld::{Host, Session, Stream, TableName};
use quorate_types::SplitMix64;
use story::{Story, feed};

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

struct Tables {
    random: SplitMix64,
    count: u64,
    /// All statements that succeeded so far, printed if the test fails.
    done: Vec<String>,
}

impl Tables {
    fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn action(&mut self) -> &'static str {
        ACTIONS[self.below(ACTIONS.len() as u64) as usize]
    }

    /// Runs a statement and ignores a rejection by the server, which is expected for random
    /// statements and changes nothing.
    async fn run(&mut self, source: &mut Session, sql: String) {
        match source.run("change rows", &sql).await {
            Ok(_) => self.done.push(sql),
            Err(error) => assert!(error.session_is_usable(), "{error:?}: {sql}"),
        }
    }

    async fn make(&mut self, source: &mut Session) {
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
            for (column, of_ten) in [("id", 1), ("u", 1), ("a", 8), ("b", 8)] {
                if self.below(10) >= of_ten {
                    continue;
                }
                let (parent, key) = (self.below(self.count), ["id", "u"][self.below(2) as usize]);
                let (delete, update) = (self.action(), self.action());
                let sql = format!(
                    "ALTER TABLE app.t{table} ADD FOREIGN KEY ({column}) REFERENCES app.t{parent} ({key}) \
                     ON DELETE {delete} ON UPDATE {update}"
                );
                self.run(source, sql).await;
            }
        }
    }

    fn statement(&mut self) -> String {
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

    async fn content(&self, session: &mut Session) -> Vec<String> {
        let mut content = Vec::new();
        for table in 0..self.count {
            let table = TableName::new("app", &format!("t{table}"));
            content.push(session.checksum_table(&table).await.expect("checksum the table"));
        }
        content
    }
}

#[tokio::test]
async fn a_replica_has_the_rows_that_cascades_leave() {
    let story = Story::begin().await;
    let other = story.another(8).await;
    let account = "CREATE USER feed IDENTIFIED BY 'feed'";
    let grant = "GRANT REPLICATION SLAVE ON *.* TO feed";
    let (process, mut source) = story.writable(&[account, grant]).await;
    other.host.plant().await.expect("create the data directory");
    let (follower, mut replica) = other.start().await;
    let feed = feed(story.settings.port, "feed");
    let following = replica.start_replication(&feed, Stream::Rows).await;
    following.expect("start replication");

    for seed in 0..SCHEMAS {
        let mut tables = Tables {
            random: SplitMix64::new(seed),
            count: 2 + seed % 3,
            done: Vec::new(),
        };
        tables.make(&mut source).await;
        for _ in 0..STATEMENTS {
            let statement = tables.statement();
            tables.run(&mut source, statement).await;
            let executed = source.gtid_executed().await.expect("read the source's GTIDs");
            let has_all = replica.executes(&executed, 20.0).await.expect("wait for the replica");
            let said = replica.replication_status().await.expect("read the replication status");
            assert!(has_all, "{}: {:#?}", said.apply_error, tables.done);
            let own = tables.content(&mut source).await;
            let theirs = tables.content(&mut replica).await;
            assert_eq!(own, theirs, "seed {seed}: {:#?}", tables.done);
        }
    }
    other.kill(&follower).await;
    story.kill(&process).await;
}
