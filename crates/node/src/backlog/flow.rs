//! Flow control: slows a primary whose successor cannot keep up, because a new primary must apply its whole backlog
//! before it accepts writes.
//!
//! Connections with heavy transactions are paced at the gate first. Delayed ACKs slow every writer, so they are used only
//! for work that the gate cannot pace, and for the limit on the number of transactions.

use std::time::Duration;

use quorate_config::FlowControlConfig;
use quorate_proxy::WriteThrottle;
use quorate_replication::SemiSyncAckDelay;
use tokio::time::Instant;

/// The nominal apply cost from which a transaction counts as heavy: about 250 narrow rows or 80 kB.
const HEAVY_COST: Duration = Duration::from_millis(2);
/// Pacing ends once the backlog has been small for this long.
const CALM_PERIOD: Duration = Duration::from_secs(5);

// Thresholds, as shares of `flow_control.max_backlog_ms`.
/// The backlog at which pacing of heavy connections starts, and which it aims to maintain.
const PACING_TARGET: f64 = 0.35;
/// The backlog that delayed ACKs aim to maintain. At this level pacing has almost stopped the heavy
/// connections.
const ACK_TARGET: f64 = 2.0 * PACING_TARGET;

// The lowest admitted rates, as shares of the replica's speed.
const PACING_RATE_MIN: f64 = 0.05;
/// The lowest rate that delayed ACKs enforce. A workload that needs less never has its ACKs delayed
/// for the backlog.
const ACK_RATE_MIN: f64 = 0.5;

/// The replication lag of the replica that would succeed the primary.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaLag {
    pub(crate) transactions: u64,
    pub(crate) apply_time: Duration,
    /// Whether the replica is executing long DDL, which no slower writer shortens.
    pub(crate) is_in_long_statement: bool,
}

pub(crate) struct FlowController {
    config: FlowControlConfig,
    ack_delay: SemiSyncAckDelay,
    throttle: WriteThrottle,
    updated_at: Instant,
    has_successor: bool,
    /// Set while heavy connections are paced: when the backlog last exceeded the target.
    lagged_at: Option<Instant>,
    /// The apply time in seconds that unpaced connections may still cause. A negative value is the
    /// ACK delay.
    ack_credit_s: f64,
    /// The apply time of the transactions of unpaced connections since the last update.
    unpaced: Duration,
    /// The backlog at the last update, as a share of the limit.
    last_level: f64,
}

impl FlowController {
    pub(crate) fn new(
        config: FlowControlConfig,
        ack_delay: SemiSyncAckDelay,
        throttle: WriteThrottle,
    ) -> Self {
        Self {
            config,
            ack_delay,
            throttle,
            updated_at: Instant::now(),
            has_successor: false,
            lagged_at: None,
            ack_credit_s: 0.0,
            unpaced: Duration::ZERO,
            last_level: 0.0,
        }
    }

    /// Records an accepted transaction. The nominal cost decides whether it is heavy, because the measured apply rate
    /// makes every transaction look heavy on a struggling replica.
    pub(crate) fn on_accepted(
        &mut self,
        connection: Option<u32>,
        nominal: Duration,
        cost: Duration,
    ) {
        if !self.has_successor || self.config.max_backlog().is_zero() {
            return;
        }
        let record_cost = |id| self.throttle.record_cost(id, cost, nominal >= HEAVY_COST);
        if !connection.is_some_and(record_cost) {
            self.unpaced += cost;
        }
    }

    /// Updates the pacing rate and the ACK delay, and must be called periodically. `lag` is `None`
    /// unless this node is the primary and a replica could succeed it.
    pub(crate) fn update(&mut self, lag: Option<ReplicaLag>, now: Instant) {
        let elapsed = now.duration_since(std::mem::replace(&mut self.updated_at, now));
        self.has_successor = lag.is_some();
        let limit = self.config.max_backlog();
        let level = match lag {
            Some(lag) if !limit.is_zero() => lag.apply_time.div_duration_f64(limit),
            _ => 0.0,
        };
        let mut rate = self.pacing_rate(level, now);
        let (mut level, mut behind) = (level, lag.map_or(0, |lag| lag.transactions));
        if lag.is_some_and(|lag| lag.is_in_long_statement) {
            // At the replica's speed, the backlog grows only as fast as the statement's remaining time shrinks.
            rate = rate.map(|rate| rate.max(1.0));
            (level, behind) = (0.0, 0);
        }
        self.throttle.refill(rate.map(|rate| elapsed.mul_f64(rate)));
        let for_count = count_delay(&self.config, behind);
        let for_backlog = self.backlog_delay(level, elapsed);
        self.ack_delay.set(for_count.max(for_backlog));
    }

    /// Returns the seconds of apply work per second that heavy connections may cause, or `None` if
    /// they are not limited.
    fn pacing_rate(&mut self, level: f64, now: Instant) -> Option<f64> {
        let was_pacing = self.lagged_at.is_some();
        let is_recent = |at: &Instant| self.has_successor && now.duration_since(*at) < CALM_PERIOD;
        self.lagged_at = match level > PACING_TARGET {
            true => Some(now),
            false => self.lagged_at.filter(is_recent),
        };
        match (was_pacing, self.lagged_at.is_some()) {
            (false, true) => tracing::info!("replicas are lagging, flow control started"),
            (true, false) => tracing::info!("flow control stopped"),
            _ => {}
        }
        let rate = (2.0 - level / PACING_TARGET).max(PACING_RATE_MIN);
        self.lagged_at.map(|_| rate)
    }

    fn backlog_delay(&mut self, level: f64, elapsed: Duration) -> Duration {
        let unpaced_s = std::mem::take(&mut self.unpaced).as_secs_f64();
        let allowance_s = (1.0 - ACK_TARGET) * self.config.max_backlog().as_secs_f64();
        // The transaction that creates a backlog is free. Delaying others cannot undo it.
        let level = level.min(std::mem::replace(&mut self.last_level, level));
        if level <= PACING_TARGET {
            self.ack_credit_s = allowance_s;
            return Duration::ZERO;
        }
        let rate = (2.0 - level / ACK_TARGET).max(ACK_RATE_MIN);
        let credit_s = self.ack_credit_s + rate * elapsed.as_secs_f64() - unpaced_s;
        let debt_max_s = self.config.backlog_delay_max().as_secs_f64();
        self.ack_credit_s = credit_s.clamp(-debt_max_s, allowance_s);
        Duration::from_secs_f64(self.ack_credit_s.min(0.0).abs())
    }
}

/// Returns the ACK delay for a lag in transactions. It grows from zero at the limit to its maximum
/// at twice the limit.
fn count_delay(config: &FlowControlConfig, behind: u64) -> Duration {
    let bound = config.max_behind_transactions;
    if bound == 0 || behind <= bound {
        return Duration::ZERO;
    }
    let share = (behind - bound) as f64 / bound as f64;
    config.count_delay_max().mul_f64(share.min(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(50);

    fn flow(config: &str) -> FlowController {
        let config = toml::from_str(config).unwrap();
        FlowController::new(
            config,
            SemiSyncAckDelay::default(),
            WriteThrottle::default(),
        )
    }

    /// Runs one tick in which unpaced connections caused `work`, and returns the ACK delay.
    fn tick(
        flow: &mut FlowController,
        transactions: u64,
        backlog_s: f64,
        work: Duration,
    ) -> Duration {
        flow.on_accepted(None, work, work);
        let lag = ReplicaLag {
            transactions,
            apply_time: Duration::from_secs_f64(backlog_s),
            is_in_long_statement: false,
        };
        flow.update(Some(lag), flow.updated_at + TICK);
        flow.ack_delay.get()
    }

    #[test]
    fn long_statement_paces_heavy_connections_and_delays_no_ack() {
        let mut flow = flow("max_behind_transactions = 1000");
        let lag = ReplicaLag {
            transactions: 5000,
            apply_time: Duration::from_secs(9),
            is_in_long_statement: true,
        };
        for _ in 0..50 {
            flow.on_accepted(None, 4 * TICK, 4 * TICK);
            flow.update(Some(lag), flow.updated_at + TICK);
            assert_eq!(flow.ack_delay.get(), Duration::ZERO);
        }
        assert!(flow.lagged_at.is_some());
    }

    #[test]
    fn transaction_limit_delays_acks_up_to_twice_the_limit() {
        let mut limited = flow("max_behind_transactions = 1000");
        let delays = [1000, 1500, 2000, u64::MAX];
        let delays = delays.map(|behind| tick(&mut limited, behind, 0.0, Duration::ZERO));
        assert_eq!(delays, [0, 10, 20, 20].map(Duration::from_millis));
        limited.update(None, limited.updated_at);
        assert_eq!(limited.ack_delay.get(), Duration::ZERO);
    }

    #[test]
    fn released_keys_disable_and_bound_the_backlog_limit_too() {
        let overload = |config| {
            let mut flow = flow(config);
            let delays = (0..50).map(|_| tick(&mut flow, 10, 9.0, 4 * TICK));
            (delays.max().unwrap().as_millis(), flow.lagged_at.is_some())
        };
        assert_eq!(overload(""), (500, true));
        assert_eq!(overload("delay_max_ms = 30"), (30, true));
        assert_eq!(overload("max_backlog_ms = 0"), (0, false));
        assert_eq!(overload("max_behind_transactions = 0"), (0, false));
        assert_eq!(
            overload("max_behind_transactions = 0\nmax_backlog_ms = 900"),
            (500, true)
        );
    }

    #[test]
    fn one_huge_transaction_does_not_delay_light_writers() {
        let mut flow = flow("");
        tick(&mut flow, 0, 0.0, Duration::ZERO);
        assert_eq!(
            tick(&mut flow, 1, 47.0, Duration::from_secs(47)),
            Duration::ZERO
        );
        for _ in 0..500 {
            assert_eq!(tick(&mut flow, 100, 47.0, TICK / 4), Duration::ZERO);
        }
    }

    #[test]
    fn ack_delay_bounds_the_backlog_of_unpaced_writers() {
        // Four writers each need 50 ms for a transaction that costs the replica 50 ms. Lag is reported 250 ms late.
        let mut flow = flow("");
        let (mut backlogs_s, mut delay) = (vec![0.0_f64; 5], Duration::ZERO);
        for _ in 0..600 {
            let work = TICK.mul_f64(4.0 * TICK.div_duration_f64(TICK + delay));
            let backlog_s = backlogs_s[backlogs_s.len() - 1] + work.as_secs_f64();
            backlogs_s.push((backlog_s - TICK.as_secs_f64()).max(0.0));
            delay = tick(&mut flow, 0, backlogs_s[backlogs_s.len() - 5], work);
        }
        let settled = &backlogs_s[200..];
        for backlog_s in settled {
            assert!((0.1..1.0).contains(backlog_s), "{backlog_s}");
        }
    }

    #[test]
    fn pacing_slows_with_the_backlog_and_ends_after_a_calm_period() {
        let mut flow = flow("");
        tick(&mut flow, 0, 0.0, Duration::ZERO);
        let now = flow.updated_at;
        assert_eq!(flow.pacing_rate(PACING_TARGET, now), None);
        assert_eq!(flow.pacing_rate(9.0, now), Some(PACING_RATE_MIN));
        assert_eq!(flow.pacing_rate(PACING_TARGET, now), Some(1.0));
        assert_eq!(flow.pacing_rate(0.0, now + CALM_PERIOD), None);
    }
}
