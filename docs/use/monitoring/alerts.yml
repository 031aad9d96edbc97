# Prometheus alert rules for Quorate. The nodes of a cluster are the targets of one job, whose name begins with
# `quorate`.
# `manual` names the page with the remedy.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoWrites
        expr: max by (job) (quorate_takes_writes) < 1 unless on (job) quorate_following or max by (job) (up{job=~"quorate.*"}) unless on (job) quorate_takes_writes or absent(quorate_takes_writes) unless on () up{job=~"quorate.*"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster takes no writes"
          manual: docs/use/recover.md#no-primary

      - alert: QuorateNoFailureSurvived
        expr: max by (job) (quorate_survives) < 1 and max by (job) (quorate_survives_at_best) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "One more failure would stop writes"
          manual: docs/use/operate.md#see-the-state

      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          manual: docs/use/operate.md#see-the-state

      - alert: QuorateNodeUnhealthy
        expr: quorate_healthy == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not healthy: its status says why"
          manual: docs/use/recover.md

      - alert: QuorateClone
        expr: quorate_role{role="cloning"} == 1
        for: 1m
        labels: { severity: info }
        annotations:
          summary: "The server of {{ $labels.instance }} is being cloned"
          manual: docs/use/recover.md#a-server-is-cloned

      - alert: QuorateFailover
        expr: max by (job) (increase(quorate_failovers_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Another node became primary, and nobody had ordered it"
          manual: docs/use/recover.md#unexpected-failovers

      - alert: QuorateFailoverSlow
        expr: >
          max by (job, table) (quorate_table_failover_delay_seconds) > 5
          or on (job) max by (job) (quorate_failover_delay_seconds) > 5
        labels: { severity: warning }
        annotations:
          summary: "A failover would take about {{ $value | humanizeDuration }}: replicas are still applying changes{{ with $labels.table }} to {{ . }}{{ end }}"
          manual: docs/use/failover-time.md

      - alert: QuorateConnectionsLost
        expr: increase(quorate_proxy_closes_total{reason="fenced"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Clients of {{ $labels.instance }} lost connections with its lease"
          manual: docs/use/recover.md#a-commit-got-no-answer

      - alert: QuorateReplicaStale
        expr: quorate_stale == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lags for too long and serves no reads"
          manual: docs/use/recover.md#replicas-lag

      - alert: QuorateCommitsDelayed
        expr: quorate_ack_delay_seconds > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Commits are delayed, since replicas cannot follow"
          manual: docs/use/recover.md#replicas-lag

      - alert: QuorateSourceNotFollowed
        expr: min by (job) (quorate_following) == 0 or max by (job) (quorate_source_lag_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The cluster refuses writes, and does not keep up with a source"
          manual: docs/use/follow.md#limits

      - alert: QuorateLogNearlyFull
        expr: quorate_log_retained_bytes > 0.7 * quorate_log_budget_bytes
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The log of {{ $labels.instance }} is near its budget: at 80 % writes stop"
          manual: docs/use/recover.md#the-log-is-full

      - alert: QuorateLogDiskNearlyFull
        expr: quorate_log_free_bytes < 2e9
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }}'s log has less than 2 GB left: a full one ends the node"
          manual: docs/use/recover.md#a-disk-is-full

      - alert: QuorateReplicaDiffers
        expr: quorate_differing_tables > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has tables that differ from those of other servers"
          manual: docs/use/consistency-checks.md#resolve-a-difference-by-hand

      - alert: QuorateServerRepaired
        expr: increase(quorate_consistency_repairs_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The consistency check cloned a server whose rows differed: review its previous data"
          manual: docs/use/consistency-checks.md#the-previous-data

      # Set the age to a few times the duration of a pass over your data.
      - alert: QuorateConsistencyCheckOld
        expr: min by (job) (quorate_consistency_check_age_seconds > 0) > 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The consistency check has not completed a pass for 7 days"
          manual: docs/use/consistency-checks.md#the-background-check

      # Set the age to fit the times of your backups.
      - alert: QuorateBackupOld
        expr: min by (job) (quorate_backup_age_seconds) > 36 * 3600
        labels: { severity: warning }
        annotations:
          summary: "The last complete backup is older than 36 hours"
          manual: docs/use/backup.md#take-backups

      # Leave this rule out if other tools take the backups.
      - alert: QuorateNoBackup
        expr: max by (job) (quorate_healthy) unless on (job) quorate_backup_age_seconds
        for: 36h
        labels: { severity: warning }
        annotations:
          summary: "No complete backup was ever taken"
          manual: docs/use/backup.md#take-backups

      - alert: QuorateArchiveStopped
        expr: min by (job) (quorate_archive_age_seconds) > 600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The archive stands still: later moments cannot be restored"
          manual: docs/use/backup.md#keep-the-archive

      - alert: QuorateBackupUnproved
        expr: min by (job) (quorate_backup_proof_age_seconds) > 15 * 86400
        labels: { severity: warning }
        annotations:
          summary: "No backup was restored as a trial for two weeks: see `quorate backup --verify`"
          manual: docs/use/backup.md#practise-it

      - alert: QuorateUpgradeUnfinished
        expr: max by (job) (quorate_older_nodes) > 0
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "A node still runs an older program and holds new features up: `quorate status` names it"
          manual: docs/use/operate.md#upgrade-quorate

      - alert: QuorateMessagesLost
        expr: increase(quorate_messages_lost_total[10m]) > 0
        labels: { severity: info }
        annotations:
          summary: "Log messages of {{ $labels.instance }} were lost, since nobody read them in time"
          manual: docs/use/configuration.md#log

      - alert: QuorateCertificateEnds
        expr: quorate_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within two weeks"
          manual: docs/use/operate.md#renew-a-certificate
