//! The work of features before clients write to a new primary.

use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_schema_change::ForeignKeyCutover;

use crate::core::hooks::BeforeWrites;

pub(crate) struct PrepareForClients;

#[tonic::async_trait]
impl BeforeWrites for PrepareForClients {
    async fn run(&self, session: &mut AdminSession) -> Result<(), AdminSessionError> {
        // If the previous primary or the source cluster failed during the cutover of a table with foreign keys, those keys
        // are not enforced correctly until it is completed or undone (decision 12).
        ForeignKeyCutover::settle_before_writes(session).await?;
        session.restore_components().await
    }
}
