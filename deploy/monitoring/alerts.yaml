# Prometheus alert rules for LeaseMQ. See docs/operate/monitoring.md#set-up-alerts.
#
# Every target needs the label leasemq_cluster, which names its cluster or standalone broker.
# Each runbook_url is a path in the LeaseMQ source tree.
groups:
  - name: leasemq-availability
    rules:
      # Looking back one hour also catches targets that have disappeared from service discovery.
      - alert: LeaseMQDown
        expr: |
          group by (leasemq_cluster) (max_over_time(up{leasemq_cluster!=""}[1h]))
          unless on (leasemq_cluster) up == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.leasemq_cluster }} responds to Prometheus."
          runbook_url: docs/operate/runbook.md#leasemqdown

      - alert: LeaseMQNodeDown
        expr: up{leasemq_cluster!=""} == 0 and on (leasemq_cluster) up == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} does not respond to Prometheus."
          runbook_url: docs/operate/runbook.md#leasemqnodedown

      - alert: LeaseMQNodeRestarting
        expr: changes(process_start_time_seconds{leasemq_cluster!=""}[30m]) >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} has restarted {{ $value }} times in 30 minutes."
          runbook_url: docs/operate/runbook.md#leasemqnoderestarting

      - alert: LeaseMQClusterLabelMissing
        expr: group by (job, instance) (broker_build_info{leasemq_cluster=""})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Target {{ $labels.instance }} has no leasemq_cluster label, so some alerts cannot work."
          runbook_url: docs/operate/runbook.md#leasemqclusterlabelmissing

  # Each shard has its own primary and log. The metrics of shard 0 and of an unsharded cluster have no shard label.
  - name: leasemq-cluster
    rules:
      # If a standby reaches the primary, the cluster works even though Prometheus cannot scrape the primary.
      - alert: LeaseMQNoPrimary
        expr: |
          max by (leasemq_cluster, shard) (broker_cluster_primary) == 0
          unless on (leasemq_cluster, shard) broker_cluster_primary_reachable == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.leasemq_cluster }}{{ with $labels.shard }} (shard {{ . }}){{ end }} has no primary and serves no clients."
          runbook_url: docs/operate/runbook.md#leasemqnoprimary

      # Only the primary's view counts, because an isolated standby always reports 0.
      - alert: LeaseMQNoRedundancy
        expr: max by (leasemq_cluster, shard) (broker_cluster_failures_tolerated and broker_cluster_primary == 1) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.leasemq_cluster }}{{ with $labels.shard }} (shard {{ . }}){{ end }} would not survive the failure of another node."
          runbook_url: docs/operate/runbook.md#leasemqnoredundancy

      - alert: LeaseMQClusterProblems
        expr: max by (leasemq_cluster, shard) (broker_cluster_problems) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The status of cluster {{ $labels.leasemq_cluster }}{{ with $labels.shard }} (shard {{ . }}){{ end }} lists problems."
          runbook_url: docs/operate/runbook.md#leasemqclusterproblems

      - alert: LeaseMQCheckpointOverdue
        expr: |
          group by (leasemq_cluster, shard) (
            broker_cluster_database_holds_all_data == 0 or increase(broker_cluster_checkpoint_failures_total[10m]) > 0
          )
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.leasemq_cluster }}{{ with $labels.shard }} (shard {{ . }}){{ end }} needs a checkpoint in its database and has not written one."
          runbook_url: docs/operate/runbook.md#leasemqcheckpointoverdue

      - alert: LeaseMQFrequentFailovers
        expr: changes((max by (leasemq_cluster, shard) (broker_cluster_epoch) > 0)[30m:1m]) >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.leasemq_cluster }}{{ with $labels.shard }} (shard {{ . }}){{ end }} has changed its primary at least {{ $value }} times in 30 minutes."
          runbook_url: docs/operate/runbook.md#leasemqfrequentfailovers

      # This alert does not depend on scraping the unreachable shard, because the other shards' primaries report it.
      - alert: LeaseMQShardUnreachable
        expr: min by (leasemq_cluster, peer) (broker_shard_link_up) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Shard {{ $labels.peer }} of {{ $labels.leasemq_cluster }} cannot be reached from another shard."
          runbook_url: docs/operate/runbook.md#leasemqshardunreachable

      - alert: LeaseMQStoreDiverged
        expr: broker_cluster_store_diverged == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The store of node {{ $labels.instance }} conflicts with the replication log of {{ $labels.leasemq_cluster }}."
          runbook_url: docs/operate/runbook.md#leasemqstorediverged

      - alert: LeaseMQDataQuarantined
        expr: broker_cluster_quarantined > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} has moved a store or log to quarantine."
          runbook_url: docs/operate/runbook.md#leasemqdataquarantined

  - name: leasemq-resources
    rules:
      - alert: LeaseMQStoreDamaged
        expr: broker_store_damaged == 1 or broker_cluster_store_damaged == 1
        labels:
          severity: critical
        annotations:
          summary: "The store of node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} is damaged."
          runbook_url: docs/operate/runbook.md#leasemqstoredamaged

      - alert: LeaseMQDiskFull
        expr: broker_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} has too little disk space to accept messages."
          runbook_url: docs/operate/runbook.md#leasemqdiskfull

      - alert: LeaseMQDiskSpaceLow
        expr: broker_disk_free_bytes / broker_disk_total_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} has {{ $value | humanizePercentage }} of its disk free."
          runbook_url: docs/operate/runbook.md#leasemqdiskspacelow

      - alert: LeaseMQAbandonedSubscription
        expr: broker_offline_subscription_bytes > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Offline subscriptions are filling the store of {{ $labels.leasemq_cluster }}, and {{ $labels.queue }} holds {{ $value | humanize1024 }}B."
          runbook_url: docs/operate/runbook.md#leasemqabandonedsubscription

      - alert: LeaseMQSlowDisk
        expr: histogram_quantile(0.99, rate(broker_fsync_seconds_bucket[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 fsync latency of node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} is {{ $value | humanizeDuration }}."
          runbook_url: docs/operate/runbook.md#leasemqslowdisk

      - alert: LeaseMQDiskStalled
        expr: broker_disk_stall_seconds > 10
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "The disk of node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} has been stalled for {{ $value | humanizeDuration }}."
          runbook_url: docs/operate/runbook.md#leasemqdiskstalled

      - alert: LeaseMQSlowNode
        expr: max by (leasemq_cluster, shard, member, part) (broker_cluster_slow) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.member }} of {{ $labels.leasemq_cluster }} is slow because of its {{ $labels.part }}."
          runbook_url: docs/operate/runbook.md#leasemqslownode

      - alert: LeaseMQMemoryFull
        expr: broker_memory_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} refuses messages because its memory is low."
          runbook_url: docs/operate/runbook.md#leasemqmemoryfull

      - alert: LeaseMQConfigurationNotInEffect
        expr: broker_config_unapplied > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A part of the configuration of node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} is not in effect."
          runbook_url: docs/operate/runbook.md#leasemqconfigurationnotineffect

      - alert: LeaseMQCertificateExpiring
        expr: broker_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The TLS certificate of node {{ $labels.instance }} of {{ $labels.leasemq_cluster }} has expired or expires within 14 days."
          runbook_url: docs/operate/runbook.md#leasemqcertificateexpiring

  - name: leasemq-messages
    rules:
      # The broker has already waited for a minute. Looking back bridges a failover, after which it waits again.
      - alert: LeaseMQProblem
        expr: max by (leasemq_cluster, shard, kind, subject, cause, remedy) (max_over_time(broker_problems[3m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "In {{ $labels.leasemq_cluster }}, {{ $labels.subject }} {{ $labels.cause }}; {{ $labels.remedy }}."
          runbook_url: docs/operate/runbook.md#leasemqproblem

      # The queue alerts drop the instance label and look back two minutes, so that a failover does not restart them.
      # The excluded prefixes belong to internal queues, such as the session of a client that is offline.
      - alert: LeaseMQOldMessages
        expr: |
          max by (leasemq_cluster, queue) (
            max_over_time(broker_queue_oldest_message_age_seconds{queue!~"(mqtt|share|dsub|temp|.scheduled)/.*"}[2m])
          ) > 3600
          unless on (leasemq_cluster, queue) max_over_time(broker_queue_is_dead_letter[2m]) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Queue {{ $labels.queue }} in {{ $labels.leasemq_cluster }} holds a message that is {{ $value | humanizeDuration }} old."
          runbook_url: docs/operate/runbook.md#leasemqoldmessages

      # An SQS client counts as a consumer only during a long poll, so recent deliveries also count as consumption.
      - alert: LeaseMQQueueNotConsumed
        expr: |
          max by (leasemq_cluster, queue) (
            max_over_time(broker_queue_messages{state=~"ready|blocked", queue!~"(mqtt|share|dsub|temp|.scheduled)/.*"}[2m])
          ) > 0
          unless on (leasemq_cluster, queue) max_over_time(broker_queue_consumers[5m]) > 0
          unless on (leasemq_cluster, queue) rate(broker_queue_delivered_total[5m]) > 0
          unless on (leasemq_cluster, queue) max_over_time(broker_queue_is_dead_letter[2m]) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Queue {{ $labels.queue }} in {{ $labels.leasemq_cluster }} has waiting messages but no consumers."
          runbook_url: docs/operate/runbook.md#leasemqqueuenotconsumed

      - alert: LeaseMQDeadLetters
        expr: |
          sum by (leasemq_cluster, queue) (
            max by (leasemq_cluster, shard, queue, state) (max_over_time(broker_queue_messages{state=~"ready|blocked"}[2m]))
          ) > 0
          and on (leasemq_cluster, queue) max_over_time(broker_queue_is_dead_letter[2m]) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Dead-letter queue {{ $labels.queue }} in {{ $labels.leasemq_cluster }} holds {{ $value }} messages."
          runbook_url: docs/operate/runbook.md#leasemqdeadletters

      # The excluded reasons are the intended results of a setting or a request.
      - alert: LeaseMQMessagesDiscarded
        expr: |
          sum by (leasemq_cluster, reason) (
            increase(broker_messages_discarded_total{reason!~"expired|purged|deleted|queue_deleted|subscription_ended"}[10m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.leasemq_cluster }} has discarded messages with the reason {{ $labels.reason }}."
          runbook_url: docs/operate/runbook.md#leasemqmessagesdiscarded

      - alert: LeaseMQClockSkew
        expr: max by (leasemq_cluster, member) (abs(broker_cluster_clock_offset_seconds)) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.member }} in {{ $labels.leasemq_cluster }} is off by {{ $value }} seconds."
          runbook_url: docs/operate/runbook.md#leasemqclockskew

      - alert: LeaseMQBrokerTimeWrong
        expr: max by (leasemq_cluster, shard) (abs(broker_time_offset_seconds)) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The broker time of {{ $labels.leasemq_cluster }} differs from the wall clock by {{ $value }} seconds."
          runbook_url: docs/operate/runbook.md#leasemqbrokertimewrong

      # The states are combined, so that a link that alternates between them does not restart the alert.
      - alert: LeaseMQBridgeLinkDown
        expr: max by (leasemq_cluster, remote, link) (broker_bridge_link_state{state=~"blocked|disconnected"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The bridge link {{ $labels.remote }}/{{ $labels.link }} of {{ $labels.leasemq_cluster }} is blocked or disconnected."
          runbook_url: docs/operate/runbook.md#leasemqbridgelinkdown

      # A gap often precedes the first scrape after a start or failover, so the increase of a counter would not show it.
      - alert: LeaseMQBridgeMissedMessages
        expr: time() - max by (leasemq_cluster, remote, link) (max_over_time(broker_bridge_last_gap_timestamp_seconds[1h]) > 0) < 3600
        labels:
          severity: warning
        annotations:
          summary: "The bridge link {{ $labels.remote }}/{{ $labels.link }} of {{ $labels.leasemq_cluster }} may have missed messages."
          runbook_url: docs/operate/runbook.md#leasemqbridgemissedmessages

  - name: leasemq-clients
    rules:
      - alert: LeaseMQClientsEvicted
        expr: sum by (leasemq_cluster) (increase(broker_memory_evictions_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.leasemq_cluster }} has closed client connections to free memory."
          runbook_url: docs/operate/runbook.md#leasemqclientsevicted

      - alert: LeaseMQConnectionsRefused
        expr: sum by (leasemq_cluster, listener) (rate(broker_listeners_dropped_connections_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.listener }} listener of {{ $labels.leasemq_cluster }} keeps reaching a connection limit."
          runbook_url: docs/operate/runbook.md#leasemqconnectionsrefused

      - alert: LeaseMQQuotaReached
        expr: sum by (leasemq_cluster, quota) (rate(broker_quota_refusals_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A user of {{ $labels.leasemq_cluster }} keeps reaching the {{ $labels.quota }} quota."
          runbook_url: docs/operate/runbook.md#leasemqquotareached

      - alert: LeaseMQLoginFailures
        expr: sum by (leasemq_cluster, protocol) (rate(broker_audit_login_failures_total[5m])) * 60 > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.leasemq_cluster }} rejects {{ $value | humanize }} {{ $labels.protocol }} logins per minute."
          runbook_url: docs/operate/runbook.md#leasemqloginfailures

      - alert: LeaseMQSQSServerErrors
        expr: |
          sum by (leasemq_cluster) (rate(broker_sqs_request_seconds_count{code=~"InternalFailure|ServiceUnavailable"}[5m]))
          / sum by (leasemq_cluster) (rate(broker_sqs_request_seconds_count[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.leasemq_cluster }} fails {{ $value | humanizePercentage }} of SQS requests with a server error."
          runbook_url: docs/operate/runbook.md#leasemqsqsservererrors
