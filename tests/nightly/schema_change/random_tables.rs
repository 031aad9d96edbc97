//! `quorate alter` changes random tables under writes and failovers. A reference table gets the same writes and finally
//! a plain `ALTER TABLE`; both must then be equal.
//!
//! `QUORATE_TABLES=SEED` draws other tables, changes, writes and deaths.

mod drawn;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_tests::{Cluster, Options, PEER_LOST, Signal, Sql, assert_servers_equal, eventually};
use quorate_types::{NodeId, SplitMix64};
use tokio::task::JoinHandle;

use self::drawn::Drawn;
use crate::PROGRAM;

const SEED: u64 = 5;
const TABLES: u64 = 8;
const WRITERS: u64 = 3;
const SOON: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn result_matches_plain_alter_across_failovers() {
    let seed = std::env::var("QUORATE_TABLES").map_or(SEED, |seed| seed.parse().unwrap());
    let options = Options {
        mysqld_extra: vec!["--binlog_row_value_options=PARTIAL_JSON".to_owned()],
        ..Options::default()
    };
    let mut cluster = Cluster::start("changed-tables", PROGRAM, options).await;
    for number in 0..TABLES {
        let mut random = SplitMix64::new(seed << 16 | number);
        let drawn = Arc::new(Drawn::new(&mut random));
        println!("QUORATE_TABLES={seed}, table {number}: {drawn:?}");
        change(&mut cluster, &drawn, &mut random).await;
        compare(&cluster, &drawn).await;
    }
    assert_servers_equal(&cluster.sockets(), SOON).await;
    assert_eq!(cluster.unexpected_log_lines(PEER_LOST), [] as [String; 0]);
    cluster.stop();
}

/// Has it changed under its writers. Every second time the primary dies meanwhile.
async fn change(cluster: &mut Cluster, drawn: &Arc<Drawn>, random: &mut SplitMix64) {
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = cluster.node(primary).root().await;
    for table in ["changed", "twin"] {
        sql.run(&format!("DROP TABLE IF EXISTS app.{table}"))
            .await
            .expect("drop a table of before");
        sql.run(&drawn.create(table)).await.expect("make a table");
    }
    let ports = cluster.read_write_ports();
    fill(drawn, ports[0], random).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS)
        .map(|_| write(drawn, &ports, random.next_u64(), &stop))
        .collect();

    let asked = NodeId(1 + random.below(3));
    let dies = random.below(2) == 0;
    // The command would wait a minute for a killed node, which is restarted only afterwards.
    let asked = match dies && asked == primary {
        true => cluster.others(primary)[0],
        false => asked,
    };
    let after = Duration::from_millis(random.below(1500));
    let words = ["alter", "--table", "app.changed", &drawn.change];
    let newest = async || {
        let status = cluster.node(primary).status().await?;
        status.node(primary)["table_change"]["id"].as_u64()
    };
    let earlier = newest().await;
    let order = cluster.ask(asked, &words);
    let death = async {
        // An order that was not taken yet dies with the primary.
        let begins = eventually(SOON, async || newest().await > earlier);
        assert!(begins.await, "the change does not begin");
        tokio::time::sleep(after).await;
        if dies {
            let node = cluster.node(primary);
            node.signal(Signal::KILL);
            node.try_signal_mysqld(Signal::KILL);
        }
    };
    let (said, ()) = tokio::join!(order, death);
    println!("node {primary} dies: {dies}, after {after:?}; the command said {said:?}");
    if dies {
        let node = cluster.node_mut(primary);
        node.kill();
        node.start(false);
    }
    // It goes on without the command.
    let over = eventually(SOON, async || {
        let Some(primary) = cluster.primary().await else {
            return false;
        };
        let status = cluster.node(primary).status().await;
        status.is_some_and(|status| {
            let change = &status.node(primary)["table_change"];
            change.is_null() || !change["ended"].is_null()
        })
    });
    assert!(over.await, "the change has no end");
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("a writer ends");
    }
    cluster.wait_until_whole(SOON).await;
}

async fn fill(drawn: &Drawn, port: u16, random: &mut SplitMix64) {
    let mut sql = Sql::port(port).await.expect("a session");
    for _ in 0..drawn.rows / 500 + 1 {
        let insert = drawn.insert(500, random);
        for table in ["changed", "twin"] {
            sql.run(&insert.replace("{table}", table))
                .await
                .expect("insert rows");
        }
    }
}

/// Writes the same to both tables, or nothing. A session that fails is followed by another one.
fn write(drawn: &Arc<Drawn>, ports: &[u16], seed: u64, stop: &Arc<AtomicBool>) -> JoinHandle<()> {
    let (drawn, ports, stop) = (drawn.clone(), ports.to_vec(), stop.clone());
    tokio::spawn(async move {
        let mut random = SplitMix64::new(seed);
        while !stop.load(Ordering::Relaxed) {
            let port = ports[random.below(ports.len() as u64) as usize];
            let Ok(mut sql) = Sql::port(port).await else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            while !stop.load(Ordering::Relaxed) {
                if transaction(&drawn, &mut sql, &mut random).await.is_err() {
                    break;
                }
            }
        }
    })
}

async fn transaction(
    drawn: &Drawn,
    sql: &mut Sql,
    random: &mut SplitMix64,
) -> Result<(), quorate_tests::SqlError> {
    let statements: Vec<_> = (0..=random.below(3)).map(|_| drawn.write(random)).collect();
    sql.run("BEGIN").await?;
    for table in ["changed", "twin"] {
        for statement in &statements {
            sql.run(&statement.replace("{table}", table)).await?;
        }
    }
    sql.run(match random.below(10) {
        0 => "ROLLBACK",
        _ => "COMMIT",
    })
    .await
}

async fn compare(cluster: &Cluster, drawn: &Drawn) {
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = cluster.node(primary).root().await;
    // A schema has the name of a check once.
    let change = drawn.change.replace("known", "known_too");
    let change = format!("ALTER TABLE app.twin {change}");
    sql.run(&change).await.expect("change the twin");
    let changed = definition(&mut sql, "changed").await;
    assert_eq!(changed, definition(&mut sql, "twin").await);
    let mut rows = async |table: &str| {
        let all = format!("SELECT * FROM app.{table} ORDER BY {}", drawn.key());
        sql.rows(&all).await.expect("read the rows")
    };
    let (changed, twin) = (rows("changed").await, rows("twin").await);
    let different = changed.iter().zip(&twin).find(|(one, other)| one != other);
    assert_eq!((changed.len(), different), (twin.len(), None));
    let left = "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA LIKE 'quorate%' \
                AND TABLE_NAME <> 'quorate_note'";
    assert_eq!(
        sql.rows(left).await.expect("list what is left"),
        [] as [Vec<String>; 0]
    );
}

/// Without the name and the next number, which depends on what was rolled back.
async fn definition(sql: &mut Sql, table: &str) -> String {
    let shown = sql
        .rows(&format!("SHOW CREATE TABLE app.{table}"))
        .await
        .expect("show a definition");
    let text = shown[0][1].replacen(table, "t", 1);
    let text = text.replace("known_too", "known");
    let (before, after) = text.split_once(" AUTO_INCREMENT=").unwrap_or((&text, ""));
    let after = after.trim_start_matches(|c: char| c.is_ascii_digit());
    format!("{before}{after}")
}
