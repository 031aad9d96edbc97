//! Example of a custom scenario, which `simulation/README.md` links to.

use std::time::Duration;

use quorate_simulation::scenarios::run_scenario;
use quorate_simulation::{Cluster, Setup, Violation};

/// Isolates the primary and kills its mysqld. Another node must become primary within three
/// seconds.
fn isolate_and_kill_primary(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = cluster.primary().expect("a scenario starts with a primary");
    cluster.isolate(old);
    cluster.run_for(Duration::from_millis(50))?;
    cluster.kill_server(old);
    cluster.run_until(
        "another node is primary",
        Duration::from_secs(3),
        |cluster| cluster.primary().is_some_and(|now| now != old),
    )
}

#[test]
fn fails_over_from_isolated_primary() {
    let result = run_scenario(&Setup::default(), isolate_and_kill_primary);
    assert_eq!(result.violation, None);
}
