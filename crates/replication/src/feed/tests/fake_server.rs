//! A fake local mysqld for tests of the feed.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysql_wire::{Command, Row, ServerConnection, ServerOptions};
use tokio::sync::watch;
use tokio::time::timeout;

use super::*;

/// A fake local mysqld whose `gtid_executed` the test controls. It responds to a query by echoing
/// the SQL text.
#[derive(Clone)]
pub(super) struct FakeServer {
    /// The server's `gtid_executed`, or `None` while the server is down.
    pub(super) shown: watch::Sender<Option<GtidSet>>,
    asked: Arc<Mutex<Vec<String>>>,
}

impl FakeServer {
    pub(super) fn new(shown: &str) -> Self {
        Self {
            shown: watch::channel(Some(set(shown))).0,
            asked: Arc::default(),
        }
    }

    pub(super) fn show(&self, shown: &str) {
        self.shown.send_replace(Some(set(shown)));
    }

    pub(super) fn asked(&self) -> Vec<String> {
        self.asked.lock().unwrap().clone()
    }

    /// Returns whether the server executes the GTIDs in `wanted` within the time `wait`.
    async fn executes(&self, wanted: &GtidSet, wait: Duration) -> bool {
        let mut shown = self.shown.subscribe();
        let shows = |shown: &Option<GtidSet>| {
            let shown = shown.as_ref();
            shown.is_some_and(|shown| shown.contains_set(wanted))
        };
        timeout(wait, shown.wait_for(shows)).await.is_ok()
    }

    /// Serves one connection until it closes or the server goes down.
    async fn serve(self, io: BoxIo) {
        let mut is_there = self.shown.subscribe();
        tokio::select! {
            _ = is_there.wait_for(Option::is_none) => {}
            () = self.answer(io) => {}
        }
    }

    async fn answer(&self, io: BoxIo) {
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
        while let Ok(Command::Query(sql)) = connection.next_command().await {
            let wait = sql.strip_prefix("SELECT WAIT_FOR_EXECUTED_GTID_SET('");
            let text = match wait.and_then(|rest| rest.split_once("', ")) {
                Some((wanted, seconds)) => {
                    let seconds = seconds.trim_end_matches(')').parse().unwrap();
                    let wait = Duration::from_secs_f64(seconds);
                    let late = !self.executes(&wanted.parse().unwrap(), wait).await;
                    u8::from(late).to_string()
                }
                None => {
                    self.asked.lock().unwrap().push(sql.clone());
                    sql
                }
            };
            let answered = match ["SET", "USE", "BEGIN"]
                .iter()
                .any(|word| text.starts_with(word))
            {
                true => connection.ok().await,
                false => {
                    connection
                        .rows(&["answer"], &[Row::from_iter([Some(text)])])
                        .await
                }
            };
            answered.unwrap();
        }
    }
}

impl FeedServer for FakeServer {
    fn log_in(&self) -> BoxFuture<'_, Option<Connection>> {
        async {
            self.shown.borrow().as_ref()?;
            let (ours, theirs) = duplex(64 << 10);
            tokio::spawn(self.clone().serve(BoxIo::new(theirs)));
            let options = ConnectOptions::default();
            let login = Connection::connect(BoxIo::new(ours), &options);
            login.await.ok()
        }
        .boxed()
    }

    fn shows(&self, wanted: GtidSet) -> BoxFuture<'_, Option<GtidSet>> {
        async move {
            self.executes(&wanted, Duration::from_millis(200)).await;
            self.shown.borrow().clone()
        }
        .boxed()
    }

    fn primary_shows(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }
}
