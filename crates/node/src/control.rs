//! Role control: connects the role state machine of `quorate_role` to the rest of the node.
//!
//! `driver` feeds the state machine and executes its effects, and `decisions` derives its inputs
//! from the cluster view. `ports` starts the application ports and the gate in front of mysqld.
//! `flow` slows the primary when its replicas lag.

pub(crate) mod decisions;
pub(crate) mod driver;
pub(crate) mod flow;
pub(crate) mod ports;

use quorate_role::{Machine, Timing};

use crate::config::{Config, Errant};

/// Builds the role state machine from the node's configuration.
pub(crate) fn machine(config: &Config) -> Machine {
    let timing = Timing {
        lease: config.timing.election_max,
        ..Timing::default()
    };
    let mut machine = Machine::new(config.node, timing, config.witness);
    if config.repair.errant == Errant::Stop {
        machine.stop_instead_of_cloning();
    }
    machine
}
