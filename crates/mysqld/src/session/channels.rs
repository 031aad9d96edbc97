//! Replication channels that somebody made by hand. A server of a cluster replicates from its own sidecar
//! only: no other server has what comes from elsewhere.

use std::fmt;

use crate::session::control::{ControlError, Session, quote};
use crate::session::following::SOURCE_CHANNEL;

/// A replication channel, as far as it helps to make it again elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Channel {
    /// Empty for the one that every replica has.
    pub name: String,
    /// `USER@HOST:PORT`.
    pub source: String,
    /// It applies what it received.
    applies: bool,
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, source, .. } = self;
        match name.is_empty() {
            true => write!(f, "the replication from {source}"),
            false => write!(f, "the replication channel {name} from {source}"),
        }
    }
}

impl Session {
    /// Those beside the sidecar's own, which has no name.
    pub(crate) async fn other_channels(&mut self) -> Result<Vec<Channel>, ControlError> {
        let mut channels = self.channels().await?;
        channels.retain(|channel| !channel.name.is_empty());
        Ok(channels)
    }

    /// Ends and forgets the channels of a replica that are not the sidecar's; gives them.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn remove_other_channels(&mut self) -> Result<Vec<Channel>, ControlError> {
        let channels = self.other_channels().await?;
        self.remove_channels(channels).await
    }

    /// The same for a primary: every channel that applies something, but that of a cluster which `follows` a source.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn remove_applying_channels(
        &mut self,
        follows: bool,
    ) -> Result<Vec<Channel>, ControlError> {
        let mut channels = self.applying_channels().await?;
        channels.retain(|channel| !(follows && channel.name == SOURCE_CHANNEL));
        self.remove_channels(channels).await
    }

    /// Those that write to the server.
    pub async fn applying_channels(&mut self) -> Result<Vec<Channel>, ControlError> {
        let mut channels = self.channels().await?;
        channels.retain(|channel| channel.applies);
        Ok(channels)
    }

    async fn channels(&mut self) -> Result<Vec<Channel>, ControlError> {
        let sql = "SELECT c.CHANNEL_NAME, CONCAT(c.USER, '@', c.HOST, ':', c.PORT), a.SERVICE_STATE \
                   FROM performance_schema.replication_connection_configuration c \
                   LEFT JOIN performance_schema.replication_applier_status a USING (CHANNEL_NAME)";
        let result = self.run("list the replication channels", sql).await?;
        let channels = result.rows.iter().filter_map(|row| {
            Some(Channel {
                name: row.text(0)?,
                source: row.text(1)?,
                applies: row.text(2).is_some_and(|state| state == "ON"),
            })
        });
        Ok(channels.collect())
    }

    async fn remove_channels(
        &mut self,
        channels: Vec<Channel>,
    ) -> Result<Vec<Channel>, ControlError> {
        for channel in &channels {
            let name = quote(&channel.name);
            let what = "remove a replication channel";
            self.run(what, &format!("STOP REPLICA FOR CHANNEL {name}"))
                .await?;
            self.run(what, &format!("RESET REPLICA ALL FOR CHANNEL {name}"))
                .await?;
        }
        Ok(channels)
    }
}
