//! Accepts clients on the read-write, read-only and read/write split ports.
//!
//! If session migration is enabled, clients are handed to the `session` module. Otherwise this
//! module forwards their bytes unchanged.

use std::sync::Arc;

use quorate_net::{BoxIo, Listener};

use crate::accept::serve_each;
use crate::fresh::answers::Telling;
use crate::fresh::session::Terms;
use crate::metrics::{PortMetrics, SPLIT_PORT};
use crate::packets::framing::Framing;
use crate::packets::last_word::{PRIMARY_LOST, REPLICA_LOST, refuse, say_why};
use crate::pump::{End, Watch, pump};
use crate::session::carry;
use crate::way::find_primary::find_primary;
use crate::way::find_reader::{Search, find_reader};
use crate::way::port::Port;
use crate::way::proxy::Proxy;
use crate::way::{ServedBy, Way};

impl Proxy {
    /// Serves the read-write and read-only ports until the future is dropped, which closes every
    /// session.
    pub async fn run(self: Arc<Self>, read_write: Listener, read_only: Listener) {
        let read_write = serve_each(read_write.incoming, "read_write", |client| {
            Arc::clone(&self).write(client, Port::ReadWrite)
        });
        let read_only = serve_each(read_only.incoming, "read_only", |client| {
            Arc::clone(&self).read(client)
        });
        tokio::select! {
            () = self.follow_view() => {}
            () = self.keep_warm() => {}
            () = read_write => {}
            () = read_only => {}
        }
    }

    /// Serves the read/write split port until the future is dropped. Reads go to replicas and
    /// everything else to the primary. Requires [`Reception::keeps_sessions`].
    pub async fn run_split(self: Arc<Self>, listener: Listener) {
        serve_each(listener.incoming, SPLIT_PORT, |client| {
            let terms = self.readers.terms(&*self.parts.role, &self.answers);
            Arc::clone(&self).write(client, Port::Split(terms))
        })
        .await;
    }

    /// Serves one connection to the read-write port or the split port.
    async fn write(self: Arc<Self>, client: BoxIo, port: Port) {
        match find_primary(&self).await {
            Ok(way) => {
                if self.parts.reception.keeps_sessions {
                    return carry::session(&self, client, way, port).await;
                }
                let _unseen = self.holding.unseen();
                self.pass(&self.read_write, client, way, None).await;
            }
            Err(why) => {
                self.metrics_of(&port).refused("no_primary");
                let seconds = self.parts.settings.wait_max.as_secs_f32();
                let text = format!(
                    "Quorate: no primary to serve this connection within {seconds} s: {why}. \
                     Reconnect to try again; if the problem persists, run `quorate status`."
                );
                refuse(client, &text).await;
            }
        }
    }

    /// Serves one connection to the read-only port.
    async fn read(self: Arc<Self>, client: BoxIo) {
        let terms = self.readers.terms(&*self.parts.role, &self.answers);
        match find_reader(&self, client.peer(), terms.as_ref(), Search::Patient).await {
            Ok(server) if self.parts.reception.keeps_sessions => {
                carry::session(&self, client, server, Port::ReadOnly(terms)).await;
            }
            Ok(server) => self.pass(&self.read_only, client, server, terms).await,
            Err(why) => {
                self.read_only.refused("no_replica");
                let text =
                    format!("Quorate: {why}. Reconnect to try again; if the problem persists, run \
                         `quorate status`.");
                refuse(client, &text).await;
            }
        }
    }

    /// Forwards a session's bytes until it closes, then sends the client an error with the reason
    /// if possible.
    async fn pass(
        &self,
        port: &PortMetrics,
        mut client: BoxIo,
        way: Way,
        terms: Option<Arc<Terms>>,
    ) {
        let Way {
            mut gate,
            served_by,
            seat: _seat,
        } = way;
        let mut followed = Counted {
            framing: Framing::default(),
            port,
            // Sessions with a freshness requirement are read-only, so they acknowledge no commits.
            telling: terms.is_none().then(|| Telling::new(&self.answers)),
            terms: terms.as_deref(),
        };
        let open = port.open();
        let end = tokio::select! {
            biased;
            () = self.served_no_more(served_by) => None,
            end = self.serve(&mut client, &mut gate, &mut followed) => Some(end),
        };
        drop((gate, open));
        let (unserved, text) = match served_by {
            ServedBy::Epoch(_) => ("primary_changed", PRIMARY_LOST),
            ServedBy::Replica(_) => ("replica_unfit", REPLICA_LOST),
        };
        match end {
            Some(End::ClientClosed | End::Barred | End::TakenOver) => return port.closed("client"),
            Some(End::ServerClosed) => port.closed("server"),
            None => port.closed(unserved),
        }
        let why = followed.terms.and_then(Terms::why_ended);
        let why = why.map(|why| format!("Quorate: {why}. Reconnect to try again."));
        say_why(client, &followed.framing, why.as_deref().unwrap_or(text)).await;
    }

    async fn serve(&self, client: &mut BoxIo, gate: &mut BoxIo, watch: &mut Counted<'_>) -> End {
        match self.parts.reception.log_in(client, gate, watch).await {
            Ok(None) => pump(client, gate, watch).await,
            Ok(Some(end)) => end,
            Err(error) => {
                tracing::debug!(%error, "client login failed at the proxy");
                End::ClientClosed
            }
        }
    }
}

/// Pump hooks for a pass-through session. They track the protocol state, count bytes and report
/// possible commits.
struct Counted<'a> {
    framing: Framing,
    port: &'a PortMetrics,
    telling: Option<Telling>,
    terms: Option<&'a Terms>,
}

impl Watch for Counted<'_> {
    fn may_pass(&self, bytes: &[u8]) -> usize {
        self.framing.may_pass(bytes)
    }

    fn logs_in(&mut self, login: &[u8]) {
        if let Some(terms) = self.terms {
            terms.read(login);
        }
    }

    fn passed_to_server(&mut self, bytes: &[u8]) {
        self.framing.client_sent(bytes);
        self.port.to_server.inc_by(bytes.len() as u64);
    }

    fn passes_to_client(&mut self) {
        if let Some(telling) = &mut self.telling {
            telling.begins();
        }
    }

    fn passed_to_client(&mut self, bytes: &[u8]) {
        self.framing.server_sent(bytes);
        if let Some(telling) = &mut self.telling {
            telling.ends_unclear();
        }
        self.port.to_client.inc_by(bytes.len() as u64);
    }
}

#[cfg(test)]
mod tests;
