//! Preparatory steps: queries that the proxy runs on the server before it sends a client's command.

use std::io::Result;

use tokio::time::timeout;

use super::known_answer::{Numbered, set_insert_id};
use super::{Carried, Over};
use crate::packets::ask::{ask, say};
use crate::packets::frames::STEP_MAX;
use crate::packets::protocol::{COM_PING, HEADER_OK};
use crate::sql::own_commit::Given;

impl Carried<'_> {
    /// Enables the reporting of commit GTIDs and state changes on the server, if that is still
    /// pending.
    pub(super) async fn ask_to_track(&mut self) -> Result<()> {
        if let Some(query) = self.followed.state.due() {
            let answer = say(&mut self.server.io, &query).await?;
            let does = answer.first() == Some(&HEADER_OK);
            self.followed.state.tracks(does);
        }
        Ok(())
    }

    /// Pings the server to get the status flags and state changes that its last error packet could
    /// not carry.
    pub(super) async fn make_sure(&mut self) -> Result<()> {
        let answer = say(&mut self.server.io, &[COM_PING]).await?;
        self.followed.state.is_sure(Some(&answer));
        Ok(())
    }

    /// Reads the values that the session's recent statements assigned to user variables.
    pub(super) async fn read_variables(&mut self) -> Result<()> {
        let capabilities = self.followed.state.capabilities();
        let mut values = Vec::new();
        for (name, question) in self.followed.state.questions() {
            let value = ask(&mut self.server.io, &question, capabilities);
            values.push((name, timeout(STEP_MAX, value).await??));
        }
        self.followed.state.variables_are(values);
        Ok(())
    }

    /// Sets `LAST_INSERT_ID()` on the current server to the value that it had before the migration.
    pub(super) async fn carry_insert_id(&mut self) -> std::result::Result<(), Over> {
        self.followed.state.lose_found_rows();
        let found = timeout(STEP_MAX, self.find_insert_id()).await;
        let Ok(Some(id)) = found else {
            return Err(self.cannot("the value of LAST_INSERT_ID() could not be restored"));
        };
        self.followed.state.insert_id_is(id);
        Ok(())
    }

    /// Determines which recorded insert last generated an id, and sets that id on the server.
    /// Returns `None` if this is uncertain.
    async fn find_insert_id(&mut self) -> Option<u64> {
        let state = &self.followed.state;
        let server = &mut self.server.io;
        let mut id = state.insert_id().certain();
        for inserted in state.insert_id().open() {
            let table = &inserted.insert.table;
            if !state.is_in_context(inserted) {
                return None;
            }
            let names = (table.schema.as_deref(), &*table.name);
            let numbered = Numbered::of(names, server, state).await?;
            match numbered.given(&inserted.insert) {
                Given::Next => {
                    id = Some(inserted.id);
                    break;
                }
                Given::Itself => {}
                Given::Unclear => return None,
            }
        }
        set_insert_id(id?, server, state).await?;
        id
    }
}
