//! A cache of mysqld's global variables.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_mysqld::{AdminSession, AdminSessionError};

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

    /// Like [`Self::read`], but returns the cached variables if those that `is_needed` selects are
    /// unchanged. The others are then as old as the last full read.
    pub(crate) async fn read_if_changed(
        &self,
        session: &mut AdminSession,
        is_needed: fn(&str) -> bool,
    ) -> Result<Arc<BTreeMap<String, String>>, AdminSessionError> {
        let cached = self.0.lock().clone();
        let needed: Vec<_> = cached
            .iter()
            .filter(|(name, _)| is_needed(name))
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        match !needed.is_empty() && session.has_global_values(&needed).await? {
            true => Ok(cached),
            false => self.read(session).await,
        }
    }

    pub(crate) fn store(&self, variables: Arc<BTreeMap<String, String>>) {
        *self.0.lock() = variables;
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        let cached = self.0.lock();
        cached.get(name).cloned()
    }
}
