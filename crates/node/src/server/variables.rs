//! A cache of mysqld's global variables.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_mysqld::{ControlError, Session};

use crate::lock::lock;

/// mysqld's global variables as last read, for callers that must not wait for a query.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerVariables(Arc<Mutex<BTreeMap<String, String>>>);

impl ServerVariables {
    /// Reads the global variables from mysqld, and updates the cache.
    pub(crate) async fn read(
        &self,
        session: &mut Session,
    ) -> Result<BTreeMap<String, String>, ControlError> {
        let variables = session.global_variables().await?;
        self.note(variables.clone());
        Ok(variables)
    }

    pub(crate) fn note(&self, variables: BTreeMap<String, String>) {
        *lock(&self.0) = variables;
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        let known = lock(&self.0);
        known.get(name).cloned()
    }
}
