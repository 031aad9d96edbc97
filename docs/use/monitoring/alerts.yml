# Prometheus alert rules for Quorate. The nodes of a cluster are the targets of one job, whose name begins with
# `quorate`.
# docs/use/monitor.md has them in a table, docs/use/recover.md the remedies.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoWrites
        expr: max by (job) (quorate_takes_writes) < 1 unless on (job) quorate_following or max by (job) (up{job=~"quorate.*"}) unless on (job) quorate_takes_writes or absent(quorate_takes_writes) unless on () up{job=~"quorate.*"}
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The cluster takes no writes" }

      - alert: QuorateNoFailureSurvived
        expr: max by (job) (quorate_survives) < 1 and max by (job) (quorate_survives_at_best) > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "One more failure would stop writes" }

      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} does not answer" }

      - alert: QuorateNodeUnhealthy
        expr: quorate_healthy == 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} does not do its part: its status says why" }

      - alert: QuorateClone
        expr: quorate_role{role="cloning"} == 1
        for: 1m
        labels: { severity: info }
        annotations: { summary: "The server of {{ $labels.instance }} is being cloned" }

      - alert: QuorateFailover
        expr: max by (job) (increase(quorate_failovers_total[10m])) > 0
        labels: { severity: warning }
        annotations: { summary: "Another node became primary, and nobody had ordered it" }

      - alert: QuorateFailoverSlow
        expr: max by (job) (quorate_failover_delay_seconds) > 10
        labels: { severity: warning }
        annotations: { summary: "A failover would take about {{ $value | humanizeDuration }}: replicas execute a long statement" }

      - alert: QuorateConnectionsLost
        expr: increase(quorate_proxy_closes_total{reason="fenced"}[10m]) > 0
        labels: { severity: warning }
        annotations: { summary: "Clients of {{ $labels.instance }} lost connections with its lease" }

      - alert: QuorateReplicaStale
        expr: quorate_stale == 1
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} lags for too long and serves no reads" }

      - alert: QuorateCommitsDelayed
        expr: quorate_ack_delay_seconds > 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "Commits are delayed, since replicas cannot follow" }

      - alert: QuorateSourceNotFollowed
        expr: min by (job) (quorate_following) == 0 or max by (job) (quorate_source_lag_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "The cluster refuses writes, and does not keep up with a source" }

      - alert: QuorateLogNearlyFull
        expr: quorate_log_retained_bytes > 0.7 * quorate_log_budget_bytes
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The log of {{ $labels.instance }} is near its budget: at 80 % writes stop" }

      - alert: QuorateLogDiskNearlyFull
        expr: quorate_log_free_bytes < 2e9
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The disk of {{ $labels.instance }}'s log has less than 2 GB left: a full one ends the node" }

      - alert: QuorateReplicaDiffers
        expr: quorate_differing_tables > 0
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }} has tables that differ from the primary's" }

      - alert: QuorateBackupOld
        expr: min by (job) (quorate_backup_age_seconds) > 36 * 3600
        labels: { severity: warning }
        annotations: { summary: "The last complete backup is older than 36 hours" }

      - alert: QuorateNoBackup
        expr: max by (job) (quorate_healthy) unless on (job) quorate_backup_age_seconds
        for: 36h
        labels: { severity: warning }
        annotations: { summary: "No complete backup was ever taken" }

      - alert: QuorateArchiveStopped
        expr: min by (job) (quorate_archive_age_seconds) > 600
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "The archive stands still: later moments cannot be restored" }

      - alert: QuorateBackupUnproved
        expr: min by (job) (quorate_backup_proof_age_seconds) > 15 * 86400
        labels: { severity: warning }
        annotations: { summary: "No backup was restored as a trial for two weeks: see `quorate backup --verify`" }

      - alert: QuorateUpgradeUnfinished
        expr: max by (job) (quorate_older_nodes) > 0
        for: 1d
        labels: { severity: info }
        annotations: { summary: "A node still runs an older program and holds new features up: `quorate status` names it" }

      - alert: QuorateMessagesLost
        expr: increase(quorate_messages_lost_total[10m]) > 0
        labels: { severity: info }
        annotations: { summary: "Log messages of {{ $labels.instance }} were lost, since nobody read them in time" }

      - alert: QuorateCertificateEnds
        expr: quorate_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations: { summary: "The certificate of {{ $labels.instance }} ends within two weeks" }
