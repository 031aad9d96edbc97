//! Tracks whether the client may know a connection id that a previous server assigned.
//!
//! `CONNECTION_ID()` changes in a migration, and an application account may not set it. The old id
//! may then belong to another session. Reading it does not pin the session, because many clients
//! only log it. Instead, the session is closed before a statement could depend on the change.

/// The client's knowledge of the server's connection ids. A reset keeps it, as it keeps the id.
#[derive(Debug, Default)]
pub(crate) struct ConnectionIdTracker {
    was_read: bool,
    has_changed: bool,
    has_migrated: bool,
}

impl ConnectionIdTracker {
    /// Returns whether the client may have received or stored the session's id.
    pub(crate) fn was_read(&self) -> bool {
        self.was_read
    }

    /// Returns whether the session may have read another id than its current one.
    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Returns whether the ids that the client knows of any session may be those of another server.
    pub(crate) fn has_migrated(&self) -> bool {
        self.has_migrated
    }

    pub(super) fn on_read(&mut self) {
        self.was_read = true;
    }

    /// Records a migration after the client's login.
    pub(crate) fn on_migrated(&mut self) {
        self.has_changed = self.was_read;
        self.has_migrated = true;
    }
}
