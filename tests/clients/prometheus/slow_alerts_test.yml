# Tests for `promtool test rules` that span days. They have their own file, which sets a longer evaluation interval.
rule_files: [alerts.yml]
evaluation_interval: 1h

tests:
  - name: backups that were never verified, next to verified ones and new ones
    interval: 1h
    input_series:
      - { series: 'quorate_backup_age_seconds{job="quorate-a", instance="db1"}', values: "3600x240" }
      - { series: 'quorate_backup_age_seconds{job="quorate-b", instance="db4"}', values: "3600x240" }
      - { series: 'quorate_backup_proof_age_seconds{job="quorate-b", instance="db4"}', values: "_x100 3600x140" }
      - { series: 'quorate_backup_age_seconds{job="quorate-c", instance="db7"}', values: "_x100 3600x140" }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="QuorateBackupUnproved"}', eval_time: 190h, exp_samples: [] }
      - expr: count by (job) (ALERTS{alertname="QuorateBackupUnproved", alertstate="firing"})
        eval_time: 194h
        exp_samples:
          - { labels: '{job="quorate-a"}', value: 1 }
