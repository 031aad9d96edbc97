//! Exports the cluster status as Prometheus metrics. The values are read from the status at scrape
//! time, so the two always agree.

use std::collections::BTreeSet;
use std::fmt::Error;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use quorate_net::{ApplicationPortTls, ClusterTls};
use quorate_proxy::ClusterWatch;
use quorate_types::{ClusterView, FollowStatus, NodeId, NodeView, Role, ServiceHealth};
use tokio::sync::watch;

use crate::core::context::NodeContext;
use crate::core::shared_state::data_disk::DataDiskUsage;
use crate::feature_state::FeatureState;
use crate::telemetry;

/// Prometheus collector that reads the cluster status on every scrape.
#[derive(Debug)]
struct ClusterStatusCollector {
    node: NodeId,
    view: watch::Receiver<Arc<ClusterView>>,
    configuration_differences: watch::Receiver<Vec<String>>,
    data_disk: watch::Receiver<DataDiskUsage>,
    certificate_expiry: watch::Receiver<Option<u64>>,
    application_certificate_expiry: watch::Receiver<Option<u64>>,
}

pub(crate) fn register_status(context: &NodeContext, registry: &mut Registry) {
    let tls = context.tls.as_ref();
    let port_tls = context.frontend.tls.as_ref();
    let name = context.config.cluster_name.clone().unwrap_or_default();
    // The encoder does not escape the values of labels.
    let name = name.replace(|c: char| c.is_control() || "\"\\".contains(c), "_");
    let info = Family::<[(&str, String); 1], Gauge>::default();
    info.get_or_create(&[("name", name)]).set(1);
    registry.register(
        "quorate_cluster_info",
        "Always 1. The label has the node's `cluster_name`",
        info,
    );
    registry.register_collector(Box::new(ClusterStatusCollector {
        node: context.node(),
        view: context.serving.view(),
        configuration_differences: FeatureState::of(context)
            .configuration_differences
            .subscribe(),
        data_disk: context.shared.data_disk.usage.subscribe(),
        certificate_expiry: tls
            .map_or_else(|| watch::channel(None).1, ClusterTls::certificate_expiry),
        application_certificate_expiry: port_tls.map_or_else(
            || watch::channel(None).1,
            ApplicationPortTls::certificate_expiry,
        ),
    }));
}

impl Collector for ClusterStatusCollector {
    fn encode(&self, encoder: DescriptorEncoder) -> Result<(), Error> {
        let mut writer = MetricWriter(encoder);
        let view = self.view.borrow().clone();
        if let Some(safety) = &view.safety {
            let (survives, at_best) = (safety.survives, safety.survives_at_best);
            let takes_writes = u32::from(safety.no_writes.is_empty() && view.following().is_none());
            writer.gauge(
                "quorate_survives",
                "Number of node failures that the cluster can currently survive without data loss \
                 or operator action.",
                survives,
            )?;
            writer.gauge(
                "quorate_survives_at_best",
                "Number of node failures that the cluster could survive if \
                 all nodes were healthy.",
                at_best,
            )?;
            writer.gauge(
                "quorate_takes_writes",
                "1 if the primary accepts writes, otherwise 0.",
                takes_writes,
            )?;
        }
        writer.failover_delay(&view)?;
        if let Some(following) = view.following() {
            writer.following(following)?;
        }
        writer.gauge("quorate_term", "Current Raft term.", view.term.0)?;
        let leader = view.leader.map_or(0, |leader| leader.0);
        writer.gauge(
            "quorate_leader",
            "Node id of the Raft leader, or 0 if none is known.",
            leader,
        )?;
        writer.configuration(&self.configuration_differences.borrow())?;
        writer.data_disk(&self.data_disk.borrow())?;
        writer.certificate_expiry(
            *self.certificate_expiry.borrow(),
            *self.application_certificate_expiry.borrow(),
        )?;
        writer.gauge(
            "quorate_older_nodes",
            "Number of nodes that run an older Quorate version than this node.",
            view.held_up.len(),
        )?;
        writer.backups(&view)?;
        writer.counter(
            "quorate_messages_lost",
            "Number of log messages dropped because the log output was too slow or failed.",
            telemetry::dropped_messages(),
        )?;
        match view.nodes.get(&self.node) {
            Some(node_view) => writer.local_node(node_view),
            None => Ok(()),
        }
    }
}

/// Returns the metrics of a node that has not joined a cluster yet, so that alerts can see that it
/// is unhealthy.
pub(crate) fn waiting_node_registry(node: NodeId, view: ClusterView) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ClusterStatusCollector {
        node,
        view: watch::Sender::new(Arc::new(view)).subscribe(),
        configuration_differences: watch::channel(Vec::new()).1,
        data_disk: watch::channel(DataDiskUsage::default()).1,
        certificate_expiry: watch::channel(None).1,
        application_certificate_expiry: watch::channel(None).1,
    }));
    registry
}

/// Wrapper around the Prometheus encoder with one method per metric type or group of metrics.
struct MetricWriter<'a>(DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> Result<(), Error> {
        let mut metric = self
            .0
            .encode_descriptor(name, help, None, MetricType::Gauge)?;
        metric.encode_gauge(&value)
    }

    fn seconds(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> Result<(), Error> {
        let (unit, gauge) = (Some(&Unit::Seconds), MetricType::Gauge);
        self.0
            .encode_descriptor(name, help, unit, gauge)?
            .encode_gauge(&value)
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) -> Result<(), Error> {
        let mut metric = self
            .0
            .encode_descriptor(name, help, None, MetricType::Counter)?;
        metric.encode_counter::<NoLabelSet, _, u64>(&value, None)
    }

    fn failover_delay(&mut self, view: &ClusterView) -> Result<(), Error> {
        let delay = view.failover_delay_ms() as f64 / 1000.0;
        let help = "Estimated time that a new primary would need to apply its backlog.";
        self.seconds("quorate_failover_delay", help, delay)?;
        let Some(table) = view.failover_delay_table() else {
            return Ok(());
        };
        // The encoder writes label values as they are, and a table name may contain any character.
        let table = table.replace('\\', r"\\").replace('"', "\\\"");
        let labels = [("table", table.replace('\n', r"\n"))];
        let help = "Estimated failover delay, labelled with the table that causes most of it.";
        let (unit, gauge) = (Some(&Unit::Seconds), MetricType::Gauge);
        let mut family =
            self.0
                .encode_descriptor("quorate_table_failover_delay", help, unit, gauge)?;
        family.encode_family(&labels)?.encode_gauge(&delay)
    }

    fn certificate_expiry(
        &mut self,
        node: Option<u64>,
        application: Option<u64>,
    ) -> Result<(), Error> {
        if let Some(end) = node {
            let help = "Expiry time of this node's TLS certificate, as a Unix timestamp.";
            self.seconds("quorate_certificate_end_timestamp", help, end)?;
        }
        if let Some(end) = application {
            let help = "Expiry time of the application ports' certificate, as a Unix timestamp.";
            self.seconds("quorate_application_certificate_end_timestamp", help, end)?;
        }
        Ok(())
    }

    fn following(&mut self, view: &FollowStatus) -> Result<(), Error> {
        let follows = u32::from(!view.source.is_empty() && view.trouble.is_empty());
        self.gauge(
            "quorate_following",
            "1 if the cluster replicates from its external source without errors, otherwise 0.",
            follows,
        )?;
        let lag = view.lag_ms.max(view.silent_ms) as f64 / 1000.0;
        self.seconds(
            "quorate_source_lag",
            "Replication lag behind the external source, or the time since the source last \
             responded if that is greater.",
            lag,
        )
    }

    fn configuration(&mut self, differences: &[String]) -> Result<(), Error> {
        self.gauge(
            "quorate_configuration_differences",
            "Number of differences between this node's configuration and the primary's, or its own \
             after a restart.",
            differences.len(),
        )
    }

    fn backups(&mut self, view: &ClusterView) -> Result<(), Error> {
        if let Some(age) = view.archive_age_s {
            let help = "Age of the point in time up to which the binlog archive is complete.";
            self.seconds("quorate_archive_age", help, age)?;
        }
        if let Some(age) = view.restorable_from_age_s {
            let help = "Age of the earliest point in time of the recovery window.";
            self.seconds("quorate_restorable_from_age", help, age)?;
        }
        if let Some(age) = view.backup_age_s {
            self.seconds(
                "quorate_backup_age",
                "Age of the last complete backup.",
                age,
            )?;
        }
        if let Some(age) = view.backup_proof_age_s {
            let help = "Time since a backup was last verified by a test restore.";
            self.seconds("quorate_backup_proof_age", help, age)?;
        }
        Ok(())
    }

    fn data_disk(&mut self, usage: &DataDiskUsage) -> Result<(), Error> {
        let Some(free_bytes) = usage.free_bytes.filter(|_| usage.size_bytes > 0) else {
            return Ok(());
        };
        self.gauge(
            "quorate_data_disk_free_ratio",
            "Free share of the file system of mysqld's data directory.",
            free_bytes as f64 / usage.size_bytes as f64,
        )
    }

    fn warnings(&mut self, service: &ServiceHealth) -> Result<(), Error> {
        let help = "1 for each kind of warning that this node's status has.";
        let mut family =
            self.0
                .encode_descriptor("quorate_warning", help, None, MetricType::Gauge)?;
        let kinds: BTreeSet<_> = service
            .warnings
            .iter()
            .map(|warning| warning.kind.as_str())
            .collect();
        for kind in kinds {
            family
                .encode_family(&[("kind", kind)])?
                .encode_gauge(&1_u32)?;
        }
        Ok(())
    }

    fn service(&mut self, service: &ServiceHealth) -> Result<(), Error> {
        self.warnings(service)?;
        self.gauge(
            "quorate_commits_blocked",
            "1 if commits cannot complete on this node, or could not if it were the primary.",
            u32::from(!service.commit_problem.is_empty()),
        )?;
        self.seconds(
            "quorate_disk_sync",
            "Median duration of a sync in the last 5 s, on the slower of this node's disks.",
            service.disk_sync_us as f64 / 1e6,
        )?;
        if let Some(bytes) = service.disk_free_bytes {
            let help = "Free space on the fuller of this node's disks.";
            self.gauge("quorate_disk_free_bytes", help, bytes)?;
        }
        if service.connections_max > 0 {
            let help = "Number of client connections to this node's mysqld.";
            self.gauge("quorate_server_connections", help, service.connections)?;
            let help = "Number of connections to this node's mysqld that clients may use.";
            self.gauge(
                "quorate_server_connections_limit",
                help,
                service.connections_max,
            )?;
        }
        Ok(())
    }

    fn local_node(&mut self, own: &NodeView) -> Result<(), Error> {
        self.service(&own.service)?;
        let lag = own.lag_ms as f64 / 1000.0;
        // Unlike `/healthz`, this ignores replication lag, which `quorate_stale` reports, so that a
        // lagging replica and a broken one raise different alerts.
        self.gauge(
            "quorate_healthy",
            "1 if this node is healthy, otherwise 0.",
            u32::from(own.healthy),
        )?;
        self.gauge(
            "quorate_lag_transactions",
            "Number of accepted transactions that the local mysqld has not executed yet.",
            own.lag_transactions,
        )?;
        self.seconds(
            "quorate_lag",
            "Age of the oldest accepted transaction that the local mysqld has \
             not executed yet.",
            lag,
        )?;
        self.gauge(
            "quorate_stale",
            "1 if replication lag exceeds the configured limit and the replica serves no reads.",
            u32::from(own.is_stale),
        )?;
        self.gauge(
            "quorate_drained",
            "1 if an operator has drained this node, otherwise 0.",
            u32::from(own.placement.is_drained),
        )?;
        self.gauge(
            "quorate_kept_cuts",
            "Number of saved copies of transactions that repairs discarded from this node's binlog.",
            own.kept_cuts.len(),
        )?;
        self.gauge(
            "quorate_differing_tables",
            "Number of tables on this node that differ from the primary.",
            own.differs.len(),
        )?;
        let (help, gauge) = (
            "1 for the current role of this node, 0 for all other roles.",
            MetricType::Gauge,
        );
        let mut roles = self
            .0
            .encode_descriptor("quorate_role", help, None, gauge)?;
        for role in Role::ALL {
            let labels = [("role", role.to_string())];
            let is_current = u32::from(own.role == role);
            roles.encode_family(&labels)?.encode_gauge(&is_current)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{FaultTolerance, Term};

    use super::*;

    #[test]
    fn metrics_match_status() {
        let successor = NodeView {
            role: Role::Replica,
            healthy: true,
            lag_transactions: 7,
            lag_ms: 1500,
            busy_ms: 57_500,
            busy_table: r#"app.a"b"#.to_owned(),
            ..NodeView::default()
        };
        let own = NodeView {
            differs: vec!["app.t".to_owned()],
            ..successor.clone()
        };
        let view = ClusterView {
            term: Term(4),
            leader: Some(NodeId(3)),
            nodes: [(NodeId(1), successor), (NodeId(2), own)].into(),
            safety: Some(FaultTolerance {
                survives: 1,
                survives_at_best: 2,
                ..FaultTolerance::default()
            }),
            archive_age_s: Some(40),
            restorable_from_age_s: Some(9000),
            backup_age_s: Some(3700),
            backup_proof_age_s: Some(7200),
            ..ClusterView::default()
        };
        let metrics = ClusterStatusCollector {
            node: NodeId(2),
            view: watch::Sender::new(Arc::new(view)).subscribe(),
            configuration_differences: watch::channel(Vec::new()).1,
            data_disk: watch::channel(DataDiskUsage::default()).1,
            certificate_expiry: watch::channel(Some(1_800_000_000)).1,
            application_certificate_expiry: watch::channel(Some(1_900_000_000)).1,
        };
        let mut registry = Registry::default();
        registry.register_collector(Box::new(metrics));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "quorate_survives 1",
            "quorate_survives_at_best 2",
            "quorate_takes_writes 1",
            "quorate_failover_delay_seconds 57.5",
            r#"quorate_table_failover_delay_seconds{table="app.a\"b"} 57.5"#,
            "quorate_term 4",
            "quorate_leader 3",
            "quorate_healthy 1",
            "quorate_lag_transactions 7",
            "quorate_lag_seconds 1.5",
            "quorate_differing_tables 1",
            "quorate_stale 0",
            "quorate_older_nodes 0",
            "quorate_archive_age_seconds 40",
            "quorate_restorable_from_age_seconds 9000",
            "quorate_backup_age_seconds 3700",
            "quorate_backup_proof_age_seconds 7200",
            "quorate_kept_cuts 0",
            "quorate_certificate_end_timestamp_seconds 1800000000",
            "quorate_application_certificate_end_timestamp_seconds 1900000000",
            "quorate_role{role=\"replica\"} 1",
            "quorate_role{role=\"primary\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
        assert!(text.contains("\nquorate_messages_lost_total "), "{text}");
    }

    #[test]
    fn lagging_replica_is_healthy_but_stale() {
        let own = NodeView {
            role: Role::Replica,
            healthy: true,
            is_stale: true,
            ..NodeView::default()
        };
        let view = ClusterView {
            nodes: [(NodeId(2), own)].into(),
            ..ClusterView::default()
        };
        let registry = waiting_node_registry(NodeId(2), view);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in ["quorate_healthy 1", "quorate_stale 1"] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
    }
}
