//! A fake local mysqld for tests of the feed.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_mysql_wire::{ClientCommand, Row, ServerConnection, ServerOptions};
use tokio::sync::watch;
use tokio::time::timeout;

use super::*;

/// A fake local mysqld whose `gtid_executed` the test controls. It responds to a query by echoing
/// the SQL text.
#[derive(Clone)]
pub(super) struct FakeServer {
    /// The server's `gtid_executed`, or `None` while the server is down.
    pub(super) executed: watch::Sender<Option<GtidSet>>,
    queries: Arc<Mutex<Vec<String>>>,
    pub(super) connections: Arc<tokio::sync::Semaphore>,
}

impl FakeServer {
    pub(super) fn new(executed: &str) -> Self {
        Self {
            executed: watch::channel(Some(set(executed))).0,
            queries: Arc::default(),
            connections: tokio::sync::Semaphore::new(100).into(),
        }
    }

    pub(super) fn set_executed(&self, executed: &str) {
        self.executed.send_replace(Some(set(executed)));
    }

    pub(super) fn queries(&self) -> Vec<String> {
        self.queries.lock().clone()
    }

    /// Returns whether the server executes the GTIDs in `wanted` within the time `wait`.
    async fn wait_for_gtids(&self, wanted: &GtidSet, wait: Duration) -> bool {
        let mut executed = self.executed.subscribe();
        let has_executed = |executed: &Option<GtidSet>| {
            let executed = executed.as_ref();
            executed.is_some_and(|executed| executed.contains_set(wanted))
        };
        timeout(wait, executed.wait_for(has_executed)).await.is_ok()
    }

    /// Serves one connection until it closes or the server goes down.
    async fn serve(self, io: BoxIo) {
        let mut availability = self.executed.subscribe();
        tokio::select! {
            _ = availability.wait_for(Option::is_none) => {}
            () = self.handle_queries(io) => {}
        }
    }

    async fn handle_queries(&self, io: BoxIo) {
        let options = ServerOptions {
            deprecates_eof: false,
            version: "9.7.4".to_owned(),
            connection_id: 1,
            scramble: [7; 20],
            tls: None,
            tls_required: false,
            authenticate: &|_| Some(Secret::default()),
        };
        let mut connection = ServerConnection::accept(io, &options).await.unwrap();
        while let Ok(ClientCommand::Query(sql)) = connection.next_command().await {
            let wait = sql.strip_prefix("SELECT WAIT_FOR_EXECUTED_GTID_SET('");
            let text = match wait.and_then(|rest| rest.split_once("', ")) {
                Some((wanted, seconds)) => {
                    let seconds = seconds.trim_end_matches(')').parse().unwrap();
                    let wait = Duration::from_secs_f64(seconds);
                    let timed_out = !self.wait_for_gtids(&wanted.parse().unwrap(), wait).await;
                    u8::from(timed_out).to_string()
                }
                None => {
                    self.queries.lock().push(sql.clone());
                    sql
                }
            };
            let result = match ["SET", "USE", "BEGIN"]
                .iter()
                .any(|keyword| text.starts_with(keyword))
            {
                true => connection.send_ok().await,
                false => {
                    connection
                        .send_rows(&["answer"], &[Row::from_iter([Some(text)])])
                        .await
                }
            };
            result.unwrap();
        }
    }
}

impl FeedServer for FakeServer {
    fn reserve_connection(&self) -> BoxFuture<'_, Option<Box<dyn Send + Sync>>> {
        async { Some(Box::new(self.connections.clone().try_acquire_owned().ok()?) as _) }.boxed()
    }

    fn connect(&self) -> BoxFuture<'_, Option<Connection>> {
        async {
            self.executed.borrow().as_ref()?;
            let (ours, theirs) = duplex(64 << 10);
            tokio::spawn(self.clone().serve(BoxIo::new(theirs)));
            let options = ConnectOptions::default();
            let login = Connection::connect(BoxIo::new(ours), &options);
            login.await.ok()
        }
        .boxed()
    }

    fn executed_gtids(&self, wanted: GtidSet) -> BoxFuture<'_, Option<GtidSet>> {
        async move {
            self.wait_for_gtids(&wanted, Duration::from_millis(200))
                .await;
            self.executed.borrow().clone()
        }
        .boxed()
    }

    fn wait_for_primary(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }
}
