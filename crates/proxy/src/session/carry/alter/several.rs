//! Online schema changes inside a multi-statement command, as schema migration tools send them.
//!
//! The proxy executes the statements one at a time, and returns their results to the client as a
//! single multi-result response.

use super::{Carried, Made, Over, Passed};
use crate::packets::answer::{Expected, LENGTH_MAX, announce_more, error_code};
use crate::packets::ask::next;
use crate::packets::frames::{packet, query, write};
use crate::sql::alter::stand_alone;

impl Carried<'_> {
    /// Executes the statements one at a time. Returns `None` if the command must be sent to the
    /// server unchanged.
    pub(super) async fn alter_among(
        &mut self,
        statements: &[&[u8]],
    ) -> Result<Option<Passed>, Over> {
        let state = &self.followed.state;
        if state.reading().asks_about_the_last || !stand_alone(statements, state.escapes()) {
            return Ok(None);
        }
        // Check that the session allows multi-statement commands, and that its character set cannot
        // contain a quote byte inside a multibyte character.
        let asked = self.ask_own("DO 0; SELECT CAST(@@character_set_client AS BINARY) LIMIT 1");
        let is_ascii = statements.iter().all(|text| text.is_ascii());
        match asked.await.as_ref().map(|row| row.as_deref()) {
            Ok(Ok([Some(charset)])) if is_ascii || charset.starts_with(b"utf8") => {}
            Ok(_) => return Ok(None),
            Err(_) => return Ok(Some(Passed::Lost)),
        }
        let mut sequence = 1;
        for (number, text) in statements.iter().enumerate() {
            let end = match self.alter_one(text).await? {
                Made::Plain => self.pass_result(text, &mut sequence).await?,
                Made::Answer(answer) => Some(answer),
                Made::Lost => None,
            };
            // Neither the Raft log nor the next server can show what effects the earlier statements
            // had.
            let Some(mut end) = end else {
                return Err(self.cannot("a multi-statement command was interrupted"));
            };
            let is_last = number + 1 == statements.len() || error_code(&end).is_some();
            if !is_last {
                announce_more(&mut end, self.followed.state.capabilities());
            }
            self.tell_next(&end, &mut sequence).await?;
            if is_last {
                break;
            }
        }
        self.followed.state.miss();
        Ok(Some(Passed::On))
    }

    /// Executes a statement and forwards its response, except for the last packet, which is
    /// returned. Returns `None` if the backend connection is lost.
    async fn pass_result(
        &mut self,
        text: &[u8],
        sequence: &mut u8,
    ) -> Result<Option<Vec<u8>>, Over> {
        let state = &self.followed.state;
        let (command, capabilities) = (query(text, state.has_attributes()), state.capabilities());
        if write(&mut self.server.io, &packet(0, &command))
            .await
            .is_err()
        {
            return Ok(None);
        }
        let (mut expected, mut is_continued) = (Expected::Result, false);
        while let Some(payload) = self.unless_lost(next).await? {
            let length = payload.len() as u32;
            if !is_continued {
                expected = expected.after_packet(&payload, length, capabilities);
            }
            is_continued = length == LENGTH_MAX;
            if expected.is_over() {
                return Ok(Some(payload));
            }
            self.tell_next(&payload, sequence).await?;
        }
        Ok(None)
    }

    async fn tell_next(&mut self, payload: &[u8], sequence: &mut u8) -> Result<(), Over> {
        self.tell(&packet(*sequence, payload)).await?;
        *sequence = sequence.wrapping_add(1);
        Ok(())
    }
}
