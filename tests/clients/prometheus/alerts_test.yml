# Tests for `promtool test rules`: a healthy cluster fires no alert, and each fault fires the matching alert.
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: a healthy cluster
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_takes_writes{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_survives{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_survives_at_best{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_healthy{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_role{job="quorate", instance="db1", role="cloning"}', values: "0x60" }
      - { series: 'quorate_failovers_total{job="quorate", instance="db1"}', values: "3x60" }
      - { series: 'quorate_proxy_closes_total{job="quorate", instance="db1", reason="fenced"}', values: "5x60" }
      - { series: 'quorate_failover_delay_seconds{job="quorate", instance="db1"}', values: "3x60" }
      - { series: 'quorate_stale{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_proxy_refusals_total{job="quorate", instance="db1", reason="too_many_connections"}', values: "5x60" }
      - { series: 'quorate_disk_sync_seconds{job="quorate", instance="db1"}', values: "0.02x60" }
      - { series: 'quorate_disk_free_bytes{job="quorate", instance="db1"}', values: "5000000000x60" }
      - { series: 'quorate_ack_delay_seconds{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_log_retained_bytes{job="quorate", instance="db1"}', values: "100x60" }
      - { series: 'quorate_log_budget_bytes{job="quorate", instance="db1"}', values: "1000x60" }
      - { series: 'quorate_log_free_bytes{job="quorate", instance="db1"}', values: "5000000000x60" }
      - { series: 'quorate_differing_tables{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_messages_lost_total{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_older_nodes{job="quorate", instance="db1"}', values: "0x60" }
      # db2 has not learned of the latest backup yet.
      - { series: 'quorate_backup_age_seconds{job="quorate", instance="db1"}', values: "90000+30x60" }
      - { series: 'quorate_backup_age_seconds{job="quorate", instance="db2"}', values: "190000+30x60" }
      - { series: 'quorate_archive_age_seconds{job="quorate", instance="db1"}', values: "60x60" }
      - { series: 'quorate_backup_proof_age_seconds{job="quorate", instance="db1"}', values: "600000+30x60" }
      # The certificate expires 100 days after the start of the test.
      - { series: 'quorate_certificate_end_timestamp_seconds{job="quorate", instance="db1"}', values: "8640000x60" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 15m, exp_samples: [] }

  - name: a single-node cluster, which is not configured to survive a failure
    interval: 30s
    input_series:
      - { series: 'quorate_takes_writes{job="quorate"}', values: "1x60" }
      - { series: 'quorate_survives{job="quorate"}', values: "0x60" }
      - { series: 'quorate_survives_at_best{job="quorate"}', values: "0x60" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 15m, exp_samples: [] }

  - name: every fault at once
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_takes_writes{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_survives{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_survives_at_best{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_healthy{job="quorate", instance="db1"}', values: "0x60" }
      - { series: 'quorate_role{job="quorate", instance="db1", role="cloning"}', values: "1x60" }
      - { series: 'quorate_failovers_total{job="quorate", instance="db1"}', values: "0x20 1x40" }
      - { series: 'quorate_proxy_closes_total{job="quorate", instance="db1", reason="fenced"}', values: "0x20 5x40" }
      - { series: 'quorate_failover_delay_seconds{job="quorate", instance="db1"}', values: "58x60" }
      - { series: 'quorate_stale{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_proxy_refusals_total{job="quorate", instance="db1", reason="too_many_connections"}', values: "0x20 5x40" }
      - { series: 'quorate_disk_sync_seconds{job="quorate", instance="db1"}', values: "0.5x60" }
      - { series: 'quorate_data_disk_free_ratio{job="quorate", instance="db1"}', values: "0.1x60" }
      # On db1, the alert for the log's disk covers the low free space.
      - { series: 'quorate_disk_free_bytes{job="quorate", instance="db1"}', values: "1000000000x60" }
      - { series: 'quorate_disk_free_bytes{job="quorate", instance="db2"}', values: "1000000000x60" }
      - { series: 'quorate_ack_delay_seconds{job="quorate", instance="db1"}', values: "0.01x60" }
      - { series: 'quorate_source_lag_seconds{job="quorate", instance="db1"}', values: "61x60" }
      - { series: 'quorate_log_retained_bytes{job="quorate", instance="db1"}', values: "750x60" }
      - { series: 'quorate_log_budget_bytes{job="quorate", instance="db1"}', values: "1000x60" }
      - { series: 'quorate_log_free_bytes{job="quorate", instance="db1"}', values: "1000000000x60" }
      - { series: 'quorate_differing_tables{job="quorate", instance="db1"}', values: "2x60" }
      - { series: 'quorate_messages_lost_total{job="quorate", instance="db1"}', values: "0x20 1x40" }
      - { series: 'quorate_warning{job="quorate", instance="db1", kind="unlogged_write"}', values: "1x60" }
      - { series: 'quorate_warning{job="quorate", instance="db1", kind="disk_low"}', values: "1x60" }
      - { series: 'quorate_backup_age_seconds{job="quorate", instance="db1"}', values: "129500+30x60" }
      - { series: 'quorate_backup_proof_age_seconds{job="quorate", instance="db1"}', values: "1295900+30x60" }
      - { series: 'quorate_certificate_end_timestamp_seconds{job="quorate", instance="db1"}', values: "864000x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateBackupOld"}', value: 1 }
          - { labels: '{alertname="QuorateBackupUnproved"}', value: 1 }
          - { labels: '{alertname="QuorateCertificateEnds"}', value: 1 }
          - { labels: '{alertname="QuorateClone"}', value: 1 }
          - { labels: '{alertname="QuorateCommitsDelayed"}', value: 1 }
          - { labels: '{alertname="QuorateConnectionsLost"}', value: 1 }
          - { labels: '{alertname="QuorateConnectionsRefused"}', value: 1 }
          - { labels: '{alertname="QuorateDataDiskLow"}', value: 1 }
          - { labels: '{alertname="QuorateDataDiskNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateDiskSlow"}', value: 1 }
          - { labels: '{alertname="QuorateFailover"}', value: 1 }
          - { labels: '{alertname="QuorateFailoverSlow"}', value: 1 }
          - { labels: '{alertname="QuorateLogDiskNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateLogNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateMessagesLost"}', value: 1 }
          - { labels: '{alertname="QuorateNoFailureSurvived"}', value: 1 }
          - { labels: '{alertname="QuorateNoWrites"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown"}', value: 1 }
          - { labels: '{alertname="QuorateNodeUnhealthy"}', value: 1 }
          - { labels: '{alertname="QuorateNodeWarning"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaDiffers"}', value: 1 }
          - { labels: '{alertname="QuorateReplicaStale"}', value: 1 }
          - { labels: '{alertname="QuorateSourceNotFollowed"}', value: 1 }

  - name: a rolling upgrade that is left unfinished
    interval: 4m
    input_series:
      - { series: 'quorate_takes_writes{job="quorate", instance="db1"}', values: "1x500" }
      - { series: 'quorate_older_nodes{job="quorate", instance="db1"}', values: "2x500" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 20h, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30h
        exp_samples:
          - { labels: '{alertname="QuorateUpgradeUnfinished"}', value: 1 }

  - name: a setting that was changed on one node only
    interval: 4m
    input_series:
      - { series: 'quorate_takes_writes{job="quorate", instance="db1"}', values: "1x30" }
      - { series: 'quorate_configuration_differences{job="quorate", instance="db1"}', values: "1x30" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 50m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="QuorateConfigurationDiffers"}', value: 1 }

  - name: a primary that does not return to a preferred node, and a long report
    interval: 4m
    input_series:
      - { series: 'quorate_takes_writes{job="quorate", instance="db3"}', values: "1x30" }
      - { series: 'quorate_warning{job="quorate", instance="db3", kind="primary_not_preferred"}', values: "1x30" }
      - { series: 'quorate_warning{job="quorate", instance="db4", kind="report_blocks_replication"}', values: "1x30" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 25m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="QuoratePrimaryNotPreferred"}', value: 1 }

  - name: no node is scraped
    interval: 30s
    input_series: []
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateNoWrites"}', value: 1 }

  - name: two clusters, one of which is completely down
    interval: 30s
    input_series:
      - { series: 'up{job="quorate-a", instance="db1"}', values: "1x60" }
      - { series: 'quorate_takes_writes{job="quorate-a", instance="db1"}', values: "1x60" }
      - { series: 'up{job="quorate-b", instance="db4"}', values: "0x60" }
      - { series: 'up{job="quorate-b", instance="db5"}', values: "0x60" }
      - { series: 'up{job="node"}', values: "1x60" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateNoWrites", job="quorate-b"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown", job="quorate-b"}', value: 2 }

  - name: one cluster without backups, and one that was just bootstrapped
    interval: 5m
    input_series:
      - { series: 'quorate_healthy{job="quorate-a", instance="db1"}', values: "1x600" }
      - { series: 'quorate_healthy{job="quorate-a", instance="db2"}', values: "1x600" }
      - { series: 'quorate_takes_writes{job="quorate-a", instance="db1"}', values: "1x600" }
      - { series: 'quorate_healthy{job="quorate-b", instance="db4"}', values: "_x300 1x300" }
      - { series: 'quorate_backup_age_seconds{job="quorate-b", instance="db4"}', values: "_x500 10x100" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 35h, exp_samples: [] }
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 45h
        exp_samples:
          - { labels: '{alertname="QuorateNoBackup", job="quorate-a"}', value: 1 }

  - name: an archive that has stopped advancing
    interval: 30s
    input_series:
      - { series: 'quorate_takes_writes{job="quorate", instance="db1"}', values: "1x60" }
      - { series: 'quorate_archive_age_seconds{job="quorate", instance="db1"}', values: "0+30x60" }
      # db2's information about the archive is older.
      - { series: 'quorate_archive_age_seconds{job="quorate", instance="db2"}', values: "100+30x60" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="QuorateArchiveStopped"}', value: 1 }

  - name: a trial restore that becomes 15 days old
    interval: 1m
    input_series:
      - { series: 'quorate_backup_proof_age_seconds{job="quorate", instance="db1"}', values: "1295400+60x20" }
    alert_rule_test:
      - { alertname: QuorateBackupUnproved, eval_time: 9m, exp_alerts: [] }
      - alertname: QuorateBackupUnproved
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: quorate, severity: warning }
            exp_annotations:
              summary: "No backup has been verified by a trial restore recently: see `quorate backup verify`"
              manual: docs/troubleshooting/alerts.md#quoratebackupunproved

  - name: node and application certificates that expire in 10 or in 100 days
    interval: 30s
    input_series:
      - { series: 'quorate_certificate_end_timestamp_seconds{job="quorate", instance="db1"}', values: "8640000x10" }
      - { series: 'quorate_application_certificate_end_timestamp_seconds{job="quorate", instance="db1"}', values: "864000x10" }
      - { series: 'quorate_certificate_end_timestamp_seconds{job="quorate", instance="db2"}', values: "864000x10" }
      - { series: 'quorate_application_certificate_end_timestamp_seconds{job="quorate", instance="db2"}', values: "864000x10" }
      - { series: 'quorate_application_certificate_end_timestamp_seconds{job="quorate", instance="db3"}', values: "8640000x10" }
    promql_expr_test:
      - expr: count by (instance, certificate) (ALERTS{alertname="QuorateCertificateEnds"})
        eval_time: 2m
        exp_samples:
          - { labels: '{instance="db1", certificate="application"}', value: 1 }
          - { labels: '{instance="db2", certificate="application"}', value: 1 }
          - { labels: '{instance="db2", certificate="node"}', value: 1 }

  - name: an off-site copy that keeps failing and is scraped during a check, and one that fails once
    interval: 1m
    input_series:
      - series: 'node_systemd_unit_state{instance="broken", name="quorate-offsite-check.service", state="failed"}'
        values: "1x9 0 1x9"
      - series: 'node_systemd_unit_state{instance="once", name="quorate-offsite-check.service", state="failed"}'
        values: "0x13 1x4 0x1"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateOffsiteCopyFailing", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{instance="broken"}', value: 1 }
