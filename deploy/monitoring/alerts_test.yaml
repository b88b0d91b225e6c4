# Unit tests for alerts.yaml. Run them with: promtool test rules alerts_test.yaml
#
# Each series has one sample per minute. A case without exp_samples expects that the alert does not fire.
# Only the cluster "prod" has a problem, unless a case expects otherwise.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: LeaseMQDown
    interval: 1m
    input_series:
      - series: 'up{leasemq_cluster="prod", instance="a"}'
        values: 1x4 0x90
      - series: 'up{leasemq_cluster="prod", instance="b"}'
        values: 1x4 0x90
      - series: 'up{leasemq_cluster="degraded", instance="c"}'
        values: 0x95
      - series: 'up{leasemq_cluster="degraded", instance="d"}'
        values: 1x95
      - series: 'up{leasemq_cluster="removed", instance="e"}'
        values: 1x4 stale
      - series: 'up{instance="database"}'
        values: 0x95
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDown", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDown", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="critical"}', value: 1 }
          - { labels: '{leasemq_cluster="removed", severity="critical"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDown", alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="critical"}', value: 1 }

  - name: LeaseMQNodeDown
    interval: 1m
    input_series:
      - series: 'up{leasemq_cluster="prod", instance="a"}'
        values: 1x4 0x20
      - series: 'up{leasemq_cluster="prod", instance="b"}'
        values: 1x25
      - series: 'up{leasemq_cluster="standalone", instance="c"}'
        values: 0x25
      - series: 'up{instance="database"}'
        values: 0x25
      - series: 'up{instance="web"}'
        values: 1x25
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNodeDown", alertstate="firing"})
        eval_time: 8m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNodeDown", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="warning"}', value: 1 }

  - name: LeaseMQNodeRestarting
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{leasemq_cluster="prod", instance="a"}'
        values: 1x4 2x4 3x4 4x20
      - series: 'process_start_time_seconds{instance="database"}'
        values: 1+1x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNodeRestarting", alertstate="firing"})
        eval_time: 14m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNodeRestarting", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="warning"}', value: 1 }

  - name: LeaseMQClusterLabelMissing
    interval: 1m
    input_series:
      - series: 'broker_build_info{leasemq_cluster="prod", instance="a"}'
        values: 1x10
      - series: 'broker_build_info{instance="b"}'
        values: 1x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClusterLabelMissing", alertstate="firing"})
        eval_time: 2m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClusterLabelMissing", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{instance="b", severity="warning"}', value: 1 }

  - name: LeaseMQNoPrimary
    interval: 1m
    input_series:
      - series: 'broker_cluster_primary{leasemq_cluster="prod", instance="a"}'
        values: 1x4 stale
      - series: 'broker_cluster_primary{leasemq_cluster="prod", instance="b"}'
        values: 0x5 1x4 0x10
      - series: 'broker_cluster_primary{leasemq_cluster="healthy", instance="c"}'
        values: 1x20
      - series: 'broker_cluster_primary{leasemq_cluster="unscraped", instance="d"}'
        values: 0x20
      - series: 'broker_cluster_primary_reachable{leasemq_cluster="unscraped", instance="d"}'
        values: 1x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNoPrimary", alertstate="firing"})
        eval_time: 5m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNoPrimary", alertstate="firing"})
        eval_time: 7m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNoPrimary", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="critical"}', value: 1 }

  - name: LeaseMQNoRedundancy
    interval: 1m
    input_series:
      - series: 'broker_cluster_primary{leasemq_cluster="prod", instance="a"}'
        values: 1x20
      - series: 'broker_cluster_failures_tolerated{leasemq_cluster="prod", instance="a"}'
        values: 1x9 0x10
      - series: 'broker_cluster_primary{leasemq_cluster="prod", instance="b"}'
        values: 0x20
      - series: 'broker_cluster_failures_tolerated{leasemq_cluster="prod", instance="b"}'
        values: 0x20
      - series: 'broker_cluster_primary{leasemq_cluster="healthy", instance="c"}'
        values: 1x20
      - series: 'broker_cluster_failures_tolerated{leasemq_cluster="healthy", instance="c"}'
        values: 1x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNoRedundancy", alertstate="firing"})
        eval_time: 9m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNoRedundancy", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="warning"}', value: 1 }

  - name: LeaseMQClusterProblems
    interval: 1m
    input_series:
      - series: 'broker_cluster_problems{leasemq_cluster="prod", instance="a"}'
        values: 0x4 2x30
      - series: 'broker_cluster_problems{leasemq_cluster="prod", instance="b"}'
        values: 0x35
      - series: 'broker_cluster_problems{leasemq_cluster="healthy", instance="c"}'
        values: 0x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClusterProblems", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClusterProblems", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="warning"}', value: 1 }

  - name: LeaseMQCheckpointOverdue
    interval: 1m
    input_series:
      - series: 'broker_cluster_checkpoint_failures_total{leasemq_cluster="failing", instance="a"}'
        values: 0x4 15+15x25
      - series: 'broker_cluster_database_holds_all_data{leasemq_cluster="restored", instance="b"}'
        values: 1x4 0x25
      - series: 'broker_cluster_checkpoint_failures_total{leasemq_cluster="healthy", instance="c"}'
        values: 0x4 1x25
      - series: 'broker_cluster_database_holds_all_data{leasemq_cluster="healthy", instance="c"}'
        values: 1x30
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQCheckpointOverdue", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQCheckpointOverdue", alertstate="firing"})
        eval_time: 21m
        exp_samples:
          - { labels: '{leasemq_cluster="failing", severity="warning"}', value: 1 }
          - { labels: '{leasemq_cluster="restored", severity="warning"}', value: 1 }

  - name: LeaseMQFrequentFailovers
    interval: 1m
    input_series:
      - series: 'broker_cluster_epoch{leasemq_cluster="prod", instance="a"}'
        values: 1x4 2x4 3x4 4x50
      - series: 'broker_cluster_epoch{leasemq_cluster="prod", instance="b"}'
        values: 1 0 1 0 1 2x4 3x4 4x50
      - series: 'broker_cluster_epoch{leasemq_cluster="healthy", instance="c"}'
        values: 9x65
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQFrequentFailovers", alertstate="firing"})
        eval_time: 14m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQFrequentFailovers", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQFrequentFailovers", alertstate="firing"})
        eval_time: 60m

  - name: LeaseMQStoreDiverged
    interval: 1m
    input_series:
      - series: 'broker_cluster_store_diverged{leasemq_cluster="prod", instance="a"}'
        values: 0x4 1x30
      - series: 'broker_cluster_store_diverged{leasemq_cluster="prod", instance="b"}'
        values: 0x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQStoreDiverged", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQStoreDiverged", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="critical"}', value: 1 }

  - name: LeaseMQDataQuarantined
    interval: 1m
    input_series:
      - series: 'broker_cluster_quarantined{leasemq_cluster="prod", instance="a"}'
        values: 0x4 1x30
      - series: 'broker_cluster_quarantined{leasemq_cluster="prod", instance="b"}'
        values: 0x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDataQuarantined", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDataQuarantined", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="warning"}', value: 1 }

  - name: LeaseMQStoreDamaged
    interval: 1m
    input_series:
      - series: 'broker_store_damaged{leasemq_cluster="prod", instance="a"}'
        values: 0x4 1x30
      - series: 'broker_store_damaged{leasemq_cluster="prod", instance="b"}'
        values: 0x35
      - series: 'broker_cluster_store_damaged{leasemq_cluster="prod", instance="a"}'
        values: 0x4 1x30
      - series: 'broker_cluster_store_damaged{leasemq_cluster="prod", instance="c"}'
        values: 0x4 1x30
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQStoreDamaged", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQStoreDamaged", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="critical"}', value: 1 }
          - { labels: '{leasemq_cluster="prod", instance="c", severity="critical"}', value: 1 }

  - name: LeaseMQDiskFull
    interval: 1m
    input_series:
      - series: 'broker_disk_full{leasemq_cluster="prod", instance="a"}'
        values: 0x4 1x30
      - series: 'broker_disk_full{leasemq_cluster="prod", instance="b"}'
        values: 0x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDiskFull", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDiskFull", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="critical"}', value: 1 }

  - name: LeaseMQDiskSpaceLow
    interval: 1m
    input_series:
      - series: 'broker_disk_free_bytes{leasemq_cluster="prod", instance="a"}'
        values: 11x14 9x20
      - series: 'broker_disk_total_bytes{leasemq_cluster="prod", instance="a"}'
        values: 100x35
      - series: 'broker_disk_free_bytes{leasemq_cluster="memory", instance="b"}'
        values: 0x35
      - series: 'broker_disk_total_bytes{leasemq_cluster="memory", instance="b"}'
        values: 0x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDiskSpaceLow", alertstate="firing"})
        eval_time: 14m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDiskSpaceLow", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="warning"}', value: 1 }

  - name: LeaseMQAbandonedSubscription
    interval: 1m
    input_series:
      - series: 'broker_offline_subscription_bytes{leasemq_cluster="prod", instance="a", queue="mqtt/retired"}'
        values: 1000000000x20
      - series: 'broker_offline_subscription_bytes{leasemq_cluster="prod", instance="a", queue="mqtt/rebooting"}'
        values: 1000000000x2 stale
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQAbandonedSubscription", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQAbandonedSubscription", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", queue="mqtt/retired", severity="warning"}', value: 1 }

  - name: LeaseMQProblem
    interval: 1m
    input_series:
      - series: 'broker_problems{leasemq_cluster="prod", instance="a", kind="bridge", subject="the bridge link hub/up", cause="is disconnected", remedy="check the remote broker"}'
        values: _x3 1x5 stale
      - series: 'broker_problems{leasemq_cluster="healthy", instance="c"}'
        values: 0x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQProblem", alertstate="firing"})
        eval_time: 2m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQProblem", alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", kind="bridge", subject="the bridge link hub/up", cause="is disconnected", remedy="check the remote broker", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQProblem", alertstate="firing"})
        eval_time: 15m

  - name: LeaseMQSlowDisk
    interval: 1m
    input_series:
      - series: 'broker_fsync_seconds_bucket{leasemq_cluster="prod", instance="a", le="0.8192"}'
        values: 0+100x15 1500x25
      - series: 'broker_fsync_seconds_bucket{leasemq_cluster="prod", instance="a", le="1.6384"}'
        values: 0+100x40
      - series: 'broker_fsync_seconds_bucket{leasemq_cluster="prod", instance="a", le="+Inf"}'
        values: 0+100x40
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQSlowDisk", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQSlowDisk", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="warning"}', value: 1 }

  - name: LeaseMQDiskStalled
    interval: 1m
    input_series:
      - series: 'broker_disk_stall_seconds{leasemq_cluster="prod", instance="a"}'
        values: 1x4 60x9 0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDiskStalled", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDiskStalled", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="critical"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDiskStalled", alertstate="firing"})
        eval_time: 20m

  - name: LeaseMQSlowNode
    interval: 1m
    input_series:
      - series: 'broker_cluster_slow{leasemq_cluster="prod", instance="a", member="b", part="disk"}'
        values: 0x4 1x9 0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQSlowNode", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQSlowNode", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", member="b", part="disk", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQSlowNode", alertstate="firing"})
        eval_time: 20m

  - name: LeaseMQMemoryFull
    interval: 1m
    input_series:
      - series: 'broker_memory_full{leasemq_cluster="prod", instance="a"}'
        values: 0x4 1x30
      - series: 'broker_memory_full{leasemq_cluster="prod", instance="b"}'
        values: 0x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQMemoryFull", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQMemoryFull", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="critical"}', value: 1 }

  - name: LeaseMQConfigurationNotInEffect
    interval: 1m
    input_series:
      - series: 'broker_config_unapplied{leasemq_cluster="prod", instance="a"}'
        values: 1x30 0x10
      - series: 'broker_config_unapplied{leasemq_cluster="prod", instance="b"}'
        values: 0x40
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQConfigurationNotInEffect", alertstate="firing"})
        eval_time: 9m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQConfigurationNotInEffect", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQConfigurationNotInEffect", alertstate="firing"})
        eval_time: 35m

  - name: LeaseMQCertificateExpiring
    interval: 1m
    input_series:
      - series: 'broker_tls_certificate_expiry_timestamp_seconds{leasemq_cluster="prod", instance="a"}'
        values: 1210500x30 9000000x10
      - series: 'broker_tls_certificate_expiry_timestamp_seconds{leasemq_cluster="prod", instance="b"}'
        values: 9000000x40
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQCertificateExpiring", alertstate="firing"})
        eval_time: 14m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQCertificateExpiring", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", instance="a", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQCertificateExpiring", alertstate="firing"})
        eval_time: 35m

  - name: LeaseMQOldMessages
    interval: 1m
    input_series:
      - series: 'broker_queue_oldest_message_age_seconds{leasemq_cluster="prod", instance="a", queue="orders"}'
        values: 3400+60x8 stale
      - series: 'broker_queue_oldest_message_age_seconds{leasemq_cluster="prod", instance="b", queue="orders"}'
        values: _x10 4000+60x10
      - series: 'broker_queue_oldest_message_age_seconds{leasemq_cluster="healthy", instance="c", queue="orders"}'
        values: 5x20
      - series: 'broker_queue_is_dead_letter{leasemq_cluster="healthy", instance="c", queue="orders"}'
        values: 1x20
      - series: 'broker_queue_oldest_message_age_seconds{leasemq_cluster="prod", instance="b", queue="mqtt/lamp"}'
        values: 9000x20
      - series: 'broker_queue_oldest_message_age_seconds{leasemq_cluster="prod", instance="b", queue="dead"}'
        values: 9000x20
      - series: 'broker_queue_is_dead_letter{leasemq_cluster="prod", instance="b", queue="dead"}'
        values: 1x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQOldMessages", alertstate="firing"})
        eval_time: 12m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQOldMessages", alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", queue="orders", severity="warning"}', value: 1 }

  - name: LeaseMQQueueNotConsumed
    interval: 1m
    input_series:
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="orders", state="ready"}'
        values: 5x40
      - series: 'broker_queue_consumers{leasemq_cluster="prod", instance="a", queue="orders"}'
        values: 1x9 0x30
      - series: 'broker_queue_consumers{leasemq_cluster="healthy", instance="c", queue="orders"}'
        values: 1x40
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="polled", state="ready"}'
        values: 5x40
      - series: 'broker_queue_delivered_total{leasemq_cluster="prod", instance="a", queue="polled"}'
        values: 0+5x40
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="dead", state="ready"}'
        values: 5x40
      - series: 'broker_queue_is_dead_letter{leasemq_cluster="prod", instance="a", queue="dead"}'
        values: 1x40
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="later", state="delayed"}'
        values: 5x40
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="mqtt/lamp", state="ready"}'
        values: 5x40
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQQueueNotConsumed", alertstate="firing"})
        eval_time: 20m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQQueueNotConsumed", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", queue="orders", severity="warning"}', value: 1 }

  - name: Blocked messages count as waiting
    interval: 1m
    input_series:
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="orders", state="blocked"}'
        values: 5x20
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="dead", state="blocked"}'
        values: 5x20
      - series: 'broker_queue_is_dead_letter{leasemq_cluster="prod", instance="a", queue="dead"}'
        values: 1x20
    promql_expr_test:
      - expr: sum by (alertname, queue) (ALERTS{queue!="", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="LeaseMQQueueNotConsumed", queue="orders"}', value: 1 }
          - { labels: '{alertname="LeaseMQDeadLetters", queue="dead"}', value: 1 }

  - name: LeaseMQDeadLetters
    interval: 1m
    input_series:
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="dead", state="ready"}'
        values: 0x4 3x2 stale
      - series: 'broker_queue_is_dead_letter{leasemq_cluster="prod", instance="a", queue="dead"}'
        values: 1x7 stale
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="b", queue="dead", state="ready"}'
        values: _x9 3x5 0x10
      - series: 'broker_queue_is_dead_letter{leasemq_cluster="prod", instance="b", queue="dead"}'
        values: _x9 1x16
      - series: 'broker_queue_messages{leasemq_cluster="prod", instance="a", queue="orders", state="ready"}'
        values: 9x25
      - series: 'broker_queue_is_dead_letter{leasemq_cluster="prod", instance="a", queue="orders"}'
        values: 0x25
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDeadLetters", alertstate="firing"})
        eval_time: 8m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDeadLetters", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", queue="dead", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQDeadLetters", alertstate="firing"})
        eval_time: 20m

  - name: LeaseMQMessagesDiscarded
    interval: 1m
    input_series:
      - series: 'broker_messages_discarded_total{leasemq_cluster="prod", instance="a", reason="overflow"}'
        values: 7x4 0x9 2x20
      - series: 'broker_messages_discarded_total{leasemq_cluster="prod", instance="a", reason="denied"}'
        values: 0x14 2x20
      - series: 'broker_messages_discarded_total{leasemq_cluster="prod", instance="a", reason="purged"}'
        values: 0+9x35
      - series: 'broker_messages_discarded_total{leasemq_cluster="healthy", instance="c", reason="overflow"}'
        values: 7x35
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQMessagesDiscarded", alertstate="firing"})
        eval_time: 10m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQMessagesDiscarded", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", reason="overflow", severity="warning"}', value: 1 }
          - { labels: '{leasemq_cluster="prod", reason="denied", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQMessagesDiscarded", alertstate="firing"})
        eval_time: 30m

  - name: LeaseMQClockSkew
    interval: 1m
    input_series:
      - series: 'broker_cluster_clock_offset_seconds{leasemq_cluster="prod", instance="a", member="b"}'
        values: 0x4 -600x9 0x10
      - series: 'broker_cluster_clock_offset_seconds{leasemq_cluster="healthy", instance="c", member="b"}'
        values: 2x25
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClockSkew", alertstate="firing"})
        eval_time: 8m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClockSkew", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", member="b", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClockSkew", alertstate="firing"})
        eval_time: 20m

  - name: LeaseMQBrokerTimeWrong
    interval: 1m
    input_series:
      - series: 'broker_time_offset_seconds{leasemq_cluster="prod", instance="a"}'
        values: 0x4 -600x9 0x10
      - series: 'broker_time_offset_seconds{leasemq_cluster="healthy", instance="c"}'
        values: 2x25
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBrokerTimeWrong", alertstate="firing"})
        eval_time: 8m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBrokerTimeWrong", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBrokerTimeWrong", alertstate="firing"})
        eval_time: 20m

  - name: LeaseMQBridgeLinkDown
    interval: 1m
    input_series:
      # The link "audit" alternates between both states for eight minutes, and "events" has only short outages.
      - series: 'broker_bridge_link_state{leasemq_cluster="prod", instance="a", remote="us", link="audit", state="blocked"}'
        values: 0 0 1 1 0 0 1 1 0 0 0x9
      - series: 'broker_bridge_link_state{leasemq_cluster="prod", instance="a", remote="us", link="audit", state="disconnected"}'
        values: 0 0 0 0 1 1 0 0 1 1 0x9
      - series: 'broker_bridge_link_state{leasemq_cluster="prod", instance="a", remote="us", link="events", state="disconnected"}'
        values: 1 1 1 1 0 1 1 1 1 0 0x9
      - series: 'broker_bridge_link_state{leasemq_cluster="prod", instance="a", remote="us", link="events", state="idle"}'
        values: 0 0 0 0 1 0 0 0 0 1 1x9
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBridgeLinkDown", alertstate="firing"})
        eval_time: 6m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBridgeLinkDown", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", remote="us", link="audit", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBridgeLinkDown", alertstate="firing"})
        eval_time: 16m

  - name: LeaseMQBridgeMissedMessages
    interval: 1m
    input_series:
      # The link "in" has a gap before the first scrape of a new primary, which later restarts. The link "out" has none.
      - series: 'broker_bridge_last_gap_timestamp_seconds{leasemq_cluster="prod", instance="b", remote="us", link="in"}'
        values: _x5 290x9 0x60
      - series: 'broker_bridge_last_gap_timestamp_seconds{leasemq_cluster="prod", instance="b", remote="us", link="out"}'
        values: 0x75
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBridgeMissedMessages", alertstate="firing"})
        eval_time: 4m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBridgeMissedMessages", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", remote="us", link="in", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBridgeMissedMessages", alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", remote="us", link="in", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQBridgeMissedMessages", alertstate="firing"})
        eval_time: 66m

  - name: LeaseMQClientsEvicted
    interval: 1m
    input_series:
      - series: 'broker_memory_evictions_total{leasemq_cluster="prod", instance="a"}'
        values: 4x4 0x9 1x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClientsEvicted", alertstate="firing"})
        eval_time: 10m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClientsEvicted", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQClientsEvicted", alertstate="firing"})
        eval_time: 30m

  - name: LeaseMQConnectionsRefused
    interval: 1m
    input_series:
      - series: 'broker_listeners_dropped_connections_total{leasemq_cluster="prod", instance="a", listener="mqtt"}'
        values: 0 1x19 2+1x20
      - series: 'broker_listeners_dropped_connections_total{leasemq_cluster="healthy", instance="c", listener="mqtt"}'
        values: 9x9 0x30
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQConnectionsRefused", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQConnectionsRefused", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", listener="mqtt", severity="warning"}', value: 1 }

  - name: LeaseMQQuotaReached
    interval: 1m
    input_series:
      - series: 'broker_quota_refusals_total{leasemq_cluster="prod", instance="a", quota="queues"}'
        values: 0 1x19 2+1x20
      - series: 'broker_quota_refusals_total{leasemq_cluster="healthy", instance="c", quota="queues"}'
        values: 9x9 0x30
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQQuotaReached", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQQuotaReached", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", quota="queues", severity="warning"}', value: 1 }

  - name: LeaseMQLoginFailures
    interval: 1m
    input_series:
      - series: 'broker_audit_login_failures_total{leasemq_cluster="prod", instance="a", protocol="admin"}'
        values: 0+8x40
      - series: 'broker_audit_login_failures_total{leasemq_cluster="prod", instance="b", protocol="admin"}'
        values: 0x15 8+8x25
      - series: 'broker_audit_login_failures_total{leasemq_cluster="healthy", instance="c", protocol="admin"}'
        values: 0+8x40
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQLoginFailures", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQLoginFailures", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", protocol="admin", severity="warning"}', value: 1 }

  - name: LeaseMQSQSServerErrors
    interval: 1m
    input_series:
      - series: 'broker_sqs_request_seconds_count{leasemq_cluster="prod", instance="a"}'
        values: 0+100x30
      - series: 'broker_sqs_request_seconds_count{leasemq_cluster="prod", instance="a", code="QueueDoesNotExist"}'
        values: 0+50x30
      - series: 'broker_sqs_request_seconds_count{leasemq_cluster="prod", instance="a", code="ServiceUnavailable"}'
        values: 0+1x15 40+25x15
      - series: 'broker_sqs_request_seconds_count{leasemq_cluster="healthy", instance="c"}'
        values: 0+9000x30
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQSQSServerErrors", alertstate="firing"})
        eval_time: 15m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQSQSServerErrors", alertstate="firing"})
        eval_time: 28m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", severity="warning"}', value: 1 }

  - name: LeaseMQShardUnreachable
    interval: 1m
    input_series:
      - series: 'broker_shard_link_up{leasemq_cluster="prod", instance="a0", peer="1"}'
        values: 1x2 0 1x2 0x10
      - series: 'broker_shard_link_up{leasemq_cluster="prod", instance="a0", peer="2"}'
        values: 1x20
      - series: 'broker_shard_link_up{leasemq_cluster="prod", instance="a2", shard="2", peer="1"}'
        values: 1x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQShardUnreachable", alertstate="firing"})
        eval_time: 5m
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQShardUnreachable", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", peer="1", severity="critical"}', value: 1 }

  - name: A healthy shard does not hide the problems of another
    interval: 1m
    input_series:
      - series: 'broker_cluster_primary{leasemq_cluster="prod", instance="a0"}'
        values: 1x20
      - series: 'broker_cluster_primary_reachable{leasemq_cluster="prod", instance="a0"}'
        values: 1x20
      - series: 'broker_cluster_failures_tolerated{leasemq_cluster="prod", instance="a0"}'
        values: 1x20
      - series: 'broker_cluster_epoch{leasemq_cluster="prod", instance="a0"}'
        values: 50x20
      - series: 'broker_cluster_primary{leasemq_cluster="prod", instance="a1", shard="1"}'
        values: 0x20
      - series: 'broker_cluster_primary{leasemq_cluster="prod", instance="a2", shard="2"}'
        values: 1x20
      - series: 'broker_cluster_failures_tolerated{leasemq_cluster="prod", instance="a2", shard="2"}'
        values: 0x20
      - series: 'broker_cluster_epoch{leasemq_cluster="prod", instance="a2", shard="2"}'
        values: 1+1x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNoPrimary", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", shard="1", severity="critical"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQNoRedundancy", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", shard="2", severity="warning"}', value: 1 }
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="LeaseMQFrequentFailovers", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{leasemq_cluster="prod", shard="2", severity="warning"}', value: 1 }
