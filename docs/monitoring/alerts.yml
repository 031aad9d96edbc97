# Prometheus alert rules for Quorate. Scrape all nodes of a cluster in one job, whose name must begin with `quorate`,
# such as `quorate-shop`. The summaries name the cluster by its job.
# The `manual` annotation refers to the alert's runbook.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoWrites
        expr: max by (job) (quorate_takes_writes) < 1 unless on (job) quorate_following or max by (job) (up{job=~"quorate.*"}) unless on (job) quorate_takes_writes or absent(quorate_takes_writes) unless on () up{job=~"quorate.*"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster{{ with $labels.job }} {{ . }}{{ end }} is not accepting writes"
          manual: docs/troubleshooting/alerts.md#quoratenowrites

      - alert: QuorateNoFailureSurvived
        expr: max by (job) (quorate_survives) < 1 and max by (job) (quorate_survives_at_best) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster {{ $labels.job }} would stop accepting writes if another node failed"
          manual: docs/troubleshooting/alerts.md#quoratenofailuresurvived

      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          manual: docs/troubleshooting/alerts.md#quoratenodedown

      - alert: QuorateNodeUnhealthy
        expr: quorate_healthy == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is unhealthy: run `quorate status` for the reason"
          manual: docs/troubleshooting/alerts.md#quoratenodeunhealthy

      - alert: QuorateClone
        expr: quorate_role{role="cloning"} == 1
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "The MySQL server of {{ $labels.instance }} is being cloned"
          manual: docs/troubleshooting/alerts.md#quorateclone

      - alert: QuorateFailover
        expr: max by (job) (increase(quorate_failovers_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "An unplanned failover in {{ $labels.job }} has promoted another node to primary"
          manual: docs/troubleshooting/alerts.md#quoratefailover

      - alert: QuorateFailoverSlow
        expr: >
          max by (job, table) (quorate_table_failover_delay_seconds) > 5
          or on (job) max by (job) (quorate_failover_delay_seconds) > 5
        labels: { severity: warning }
        annotations:
          summary: "A failover in {{ $labels.job }} would take about {{ $value | humanizeDuration }}: replicas are still applying changes{{ with $labels.table }} to {{ . }}{{ end }}"
          manual: docs/troubleshooting/alerts.md#quoratefailoverslow

      - alert: QuorateConnectionsLost
        expr: increase(quorate_proxy_closes_total{reason="fenced"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} closed client connections because the primary lost its lease"
          manual: docs/troubleshooting/alerts.md#quorateconnectionslost

      - alert: QuorateConnectionsRefused
        expr: increase(quorate_proxy_refusals_total{reason="too_many_connections"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused clients because all connections were in use"
          manual: docs/troubleshooting/alerts.md#quorateconnectionsrefused

      - alert: QuorateDiskSlow
        expr: quorate_disk_sync_seconds > 0.08
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A disk of {{ $labels.instance }} needs {{ $value | humanizeDuration }} for a sync"
          manual: docs/troubleshooting/alerts.md#quoratediskslow

      # The excluded kinds have alerts of their own, except that reports may block a reporting replica, and schema changes may queue.
      - alert: QuorateNodeWarning
        expr: quorate_warning{kind!~"configuration_differs|disk_low|primary_not_preferred|report_blocks_replication|schema_change_queued"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports the warning {{ $labels.kind }}"
          manual: docs/troubleshooting/alerts.md#quoratenodewarning

      - alert: QuoratePrimaryNotPreferred
        expr: quorate_warning{kind="primary_not_preferred"} > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The primary is on {{ $labels.instance }}, although another node is preferred"
          manual: docs/troubleshooting/alerts.md#quorateprimarynotpreferred

      - alert: QuorateDataDiskLow
        expr: quorate_data_disk_free_ratio < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The data disk of {{ $labels.instance }} is more than 85 % full"
          manual: docs/troubleshooting/alerts.md#quoratedatadisklow

      - alert: QuorateDataDiskNearlyFull
        expr: quorate_disk_free_bytes < 2e9 unless on (job, instance) quorate_log_free_bytes < 2e9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The data disk of {{ $labels.instance }} has less than 2 GB free: commits stop when the disk is full"
          manual: docs/troubleshooting/alerts.md#quoratedatadisknearlyfull

      - alert: QuorateReplicaStale
        expr: quorate_stale == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} exceeds the replication lag limit and is not serving reads"
          manual: docs/troubleshooting/alerts.md#quoratereplicastale

      - alert: QuorateCommitsDelayed
        expr: quorate_ack_delay_seconds > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Flow control is delaying commits in {{ $labels.job }} because the replicas cannot keep up"
          manual: docs/troubleshooting/alerts.md#quoratecommitsdelayed

      - alert: QuorateSourceNotFollowed
        expr: min by (job) (quorate_following) == 0 or max by (job) (quorate_source_lag_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The cluster {{ $labels.job }} rejects writes, and replication from an external source is stopped or lagging"
          manual: docs/troubleshooting/alerts.md#quoratesourcenotfollowed

      - alert: QuorateLogNearlyFull
        expr: quorate_log_retained_bytes > 0.7 * quorate_log_budget_bytes
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The Raft log of {{ $labels.instance }} is near its disk budget: writes are rejected at 80 %"
          manual: docs/troubleshooting/alerts.md#quoratelognearlyfull

      - alert: QuorateLogDiskNearlyFull
        expr: quorate_log_free_bytes < 2e9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The Raft log disk of {{ $labels.instance }} has less than 2 GB free: the node exits when the disk is full"
          manual: docs/troubleshooting/alerts.md#quoratelogdisknearlyfull

      - alert: QuorateReplicaDiffers
        expr: quorate_differing_tables > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has tables that differ from those of other servers"
          manual: docs/troubleshooting/alerts.md#quoratereplicadiffers

      - alert: QuorateConfigurationDiffers
        expr: quorate_configuration_differences > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} would behave differently after a failover or a restart"
          manual: docs/troubleshooting/alerts.md#quorateconfigurationdiffers

      - alert: QuorateServerRepaired
        expr: increase(quorate_consistency_repairs_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The consistency check cloned a server of {{ $labels.job }} whose rows differed: review its previous data"
          manual: docs/troubleshooting/alerts.md#quorateserverrepaired

      # Set the threshold to a few times the duration of one pass over your data.
      - alert: QuorateConsistencyCheckOld
        expr: min by (job) (quorate_consistency_check_age_seconds > 0) > 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The consistency check of {{ $labels.job }} has not completed a pass for 7 days"
          manual: docs/troubleshooting/alerts.md#quorateconsistencycheckold

      # Adjust the threshold to your backup schedule.
      - alert: QuorateBackupOld
        expr: min by (job) (quorate_backup_age_seconds) > 36 * 3600
        labels: { severity: warning }
        annotations:
          summary: "The last complete backup of {{ $labels.job }} is older than 36 hours"
          manual: docs/troubleshooting/alerts.md#quoratebackupold

      # Remove this rule if you take backups with other tools.
      - alert: QuorateNoBackup
        expr: max by (job) (quorate_healthy) unless on (job) quorate_backup_age_seconds
        for: 36h
        labels: { severity: warning }
        annotations:
          summary: "No complete backup of {{ $labels.job }} has been recorded"
          manual: docs/troubleshooting/alerts.md#quoratenobackup

      - alert: QuorateArchiveStopped
        expr: min by (job) (quorate_archive_age_seconds) > 600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The binlog archive of {{ $labels.job }} has stopped advancing: point-in-time recovery does not cover recent transactions"
          manual: docs/troubleshooting/alerts.md#quoratearchivestopped

      # The second part covers backups that were never verified. It looks back only 8 days, which is enough for one
      # weekly verification, and within the default retention of Prometheus.
      - alert: QuorateBackupUnproved
        expr: >
          min by (job) (quorate_backup_proof_age_seconds) > 15 * 86400
          or (
            min by (job) (quorate_backup_age_seconds)
            and on (job) max_over_time(quorate_backup_age_seconds[1d] offset 8d)
            unless on (job) quorate_backup_proof_age_seconds
          )
        labels: { severity: warning }
        annotations:
          summary: "No backup has been verified by a trial restore recently: see `quorate backup verify`"
          manual: docs/troubleshooting/alerts.md#quoratebackupunproved

      # Requires node_exporter with --collector.systemd on the backup host. The range hides the runs of the check, during
      # which the unit is not in the state "failed".
      - alert: QuorateOffsiteCopyFailing
        expr: max_over_time(node_systemd_unit_state{name="quorate-offsite-check.service", state="failed"}[3m]) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not copying the backups to the object store"
          manual: docs/troubleshooting/alerts.md#quorateoffsitecopyfailing

      - alert: QuorateUpgradeUnfinished
        expr: max by (job) (quorate_older_nodes) > 0
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "A node of {{ $labels.job }} still runs an older Quorate version than another node: `quorate status` shows which node"
          manual: docs/troubleshooting/alerts.md#quorateupgradeunfinished

      - alert: QuorateMessagesLost
        expr: increase(quorate_messages_lost_total[10m]) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} dropped log messages because its log output was not read fast enough"
          manual: docs/troubleshooting/alerts.md#quoratemessageslost

      - alert: QuorateCertificateEnds
        expr: >
          label_replace(quorate_certificate_end_timestamp_seconds - time(), "certificate", "node", "", "") < 14 * 86400
          or label_replace(quorate_application_certificate_end_timestamp_seconds - time(), "certificate", "application", "", "") < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within two weeks"
          manual: docs/troubleshooting/alerts.md#quoratecertificateends
