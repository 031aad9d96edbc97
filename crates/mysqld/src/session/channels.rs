//! Finds and removes replication channels that were configured manually. A cluster server must
//! replicate only from its own node's feed, because data from any other source would exist on that
//! server alone.

use std::fmt;

use crate::session::admin::{AdminSession, AdminSessionError, quote};
use crate::session::source_channel::SOURCE_CHANNEL;

/// A replication channel, with enough detail for an operator to recreate it elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationChannel {
    /// The channel name. Empty for the default channel.
    pub name: String,
    /// The source of the channel, as `USER@HOST:PORT`.
    pub source: String,
    /// Whether the channel's applier is running.
    is_applying: bool,
}

impl fmt::Display for ReplicationChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, source, .. } = self;
        match name.is_empty() {
            true => write!(f, "the default replication channel from {source}"),
            false => write!(f, "the replication channel {name} from {source}"),
        }
    }
}

impl AdminSession {
    /// Lists all channels except the default channel, which the node uses.
    pub(crate) async fn named_channels(
        &mut self,
    ) -> Result<Vec<ReplicationChannel>, AdminSessionError> {
        let mut channels = self.list_channels().await?;
        channels.retain(|channel| !channel.name.is_empty());
        Ok(channels)
    }

    /// Stops and removes all channels of a replica except the node's default channel. Returns the
    /// removed channels.
    pub async fn remove_named_channels(
        &mut self,
    ) -> Result<Vec<ReplicationChannel>, AdminSessionError> {
        let channels = self.named_channels().await?;
        self.remove_channels(channels).await
    }

    /// Stops and removes every channel of a primary whose applier is running, and returns the
    /// removed channels. If the cluster `follows` an external source, that channel is kept.
    pub async fn remove_applying_channels(
        &mut self,
        follows: bool,
    ) -> Result<Vec<ReplicationChannel>, AdminSessionError> {
        let mut channels = self.applying_channels().await?;
        channels.retain(|channel| !(follows && channel.name == SOURCE_CHANNEL));
        self.remove_channels(channels).await
    }

    /// Lists the channels whose applier is running.
    pub async fn applying_channels(
        &mut self,
    ) -> Result<Vec<ReplicationChannel>, AdminSessionError> {
        let mut channels = self.list_channels().await?;
        channels.retain(|channel| channel.is_applying);
        Ok(channels)
    }

    async fn list_channels(&mut self) -> Result<Vec<ReplicationChannel>, AdminSessionError> {
        let sql = "SELECT c.CHANNEL_NAME, CONCAT(c.USER, '@', c.HOST, ':', c.PORT), a.SERVICE_STATE \
                   FROM performance_schema.replication_connection_configuration c \
                   LEFT JOIN performance_schema.replication_applier_status a USING (CHANNEL_NAME)";
        let result = self.run("list the replication channels", sql).await?;
        let channels = result.rows.iter().filter_map(|row| {
            Some(ReplicationChannel {
                name: row.text(0)?,
                source: row.text(1)?,
                is_applying: row.text(2).is_some_and(|state| state == "ON"),
            })
        });
        Ok(channels.collect())
    }

    async fn remove_channels(
        &mut self,
        channels: Vec<ReplicationChannel>,
    ) -> Result<Vec<ReplicationChannel>, AdminSessionError> {
        for channel in &channels {
            let name = quote(&channel.name);
            let action = "remove a replication channel";
            self.run(action, &format!("STOP REPLICA FOR CHANNEL {name}"))
                .await?;
            self.run(action, &format!("RESET REPLICA ALL FOR CHANNEL {name}"))
                .await?;
        }
        Ok(channels)
    }
}
