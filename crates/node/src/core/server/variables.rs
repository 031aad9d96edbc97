//! A cache of mysqld's global variables.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_mysqld::{AdminSession, AdminSessionError};

use crate::lock::lock;

/// mysqld's global variables as last read, for callers that must not wait for a query.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerVariables(Arc<Mutex<Arc<BTreeMap<String, String>>>>);

impl ServerVariables {
    /// Reads the global variables from mysqld, and updates the cache.
    pub(crate) async fn read(
        &self,
        session: &mut AdminSession,
    ) -> Result<Arc<BTreeMap<String, String>>, AdminSessionError> {
        let variables = Arc::new(session.global_variables().await?);
        self.store(variables.clone());
        Ok(variables)
    }

    pub(crate) fn store(&self, variables: Arc<BTreeMap<String, String>>) {
        *lock(&self.0) = variables;
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        let cached = lock(&self.0);
        cached.get(name).cloned()
    }
}
