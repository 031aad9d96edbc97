//! Role control: connects the role state machine of `quorate_role` to the rest of the node.
//!
//! `driver` feeds the state machine and executes its effects, and `decisions` derives its inputs
//! from the cluster view.

pub(crate) mod decisions;
pub(crate) mod driver;
mod log_shipping;

use quorate_config::{Config, ErrantPolicy};
use quorate_role::{FailoverTimeouts, ReplicationRoleStateMachine};

use crate::core::shared_state::NodeRoleStatus;

/// Returns the status of role control before its first input.
pub(crate) fn initial_status(config: &Config) -> NodeRoleStatus {
    NodeRoleStatus::from_machine(&new_role_machine(config), false)
}

/// Builds the role state machine from the node's configuration.
fn new_role_machine(config: &Config) -> ReplicationRoleStateMachine {
    let defaults = FailoverTimeouts::default();
    let timing = FailoverTimeouts {
        lease: config.timing.election_max,
        // The handover may first wait for the transactions of other nodes' clients.
        shutdown_timeout: defaults.shutdown_timeout + config.timing.shutdown_drain,
        ..defaults
    };
    let mut machine = ReplicationRoleStateMachine::new(config.node, timing, config.witness);
    if config.repair.errant == ErrantPolicy::Stop {
        machine.disable_auto_clone();
    }
    machine
}
