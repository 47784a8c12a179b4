# In each test, the node "bad" has the trouble, and the node "good" comes close to it.
rule_files: [alarms.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="callboard",instance="bad"}', values: 1x4 0x20 }
      - { series: 'up{job="callboard",instance="good"}', values: 1x24 }
    alert_rule_test:
      - alertname: CallboardNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: callboard, instance: bad }
            exp_annotations:
              summary: "Prometheus gets no metrics from bad."
  - interval: 1m
    input_series:
      - { series: 'callboard_nodes_may_fail{job="callboard",instance="bad"}', values: 1x4 0x20 }
      - { series: 'callboard_storage_nodes{job="callboard",instance="bad"}', values: 3x24 }
      - { series: 'callboard_nodes_may_fail{job="callboard",instance="good"}', values: 0x24 }
      - { series: 'callboard_storage_nodes{job="callboard",instance="good"}', values: 1x24 }
    alert_rule_test:
      - alertname: CallboardNoNodeMayFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: callboard, instance: bad }
            exp_annotations:
              summary: "No further node may fail, says bad. `callboard status` says why."
  - interval: 1m
    input_series:
      - { series: 'callboard_partitions_without_owner{job="callboard",instance="bad"}', values: 0x4 2x20 }
      - { series: 'callboard_partitions_without_owner{job="callboard",instance="good"}', values: 0x19 2 0x3 }
    alert_rule_test:
      - alertname: CallboardPartitionsWithoutOwner
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: callboard, instance: bad }
            exp_annotations:
              summary: "Partitions have no owner, says bad. Their actors do not answer."
  - interval: 1m
    input_series:
      - { series: 'callboard_copies_behind{job="callboard",instance="bad"}', values: 0x4 6x20 }
      - { series: 'callboard_copies_behind{job="callboard",instance="good"}', values: 0x14 6x9 }
    alert_rule_test:
      - alertname: CallboardCopiesBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: callboard, instance: bad }
            exp_annotations:
              summary: "Copies do not catch up, says bad. `callboard status` names their node."
  - interval: 1m
    input_series:
      - { series: 'callboard_lost_writes{job="callboard",instance="bad"}', values: 0x4 1x20 }
      - { series: 'callboard_lost_writes{job="callboard",instance="good"}', values: 0x19 1 0x3 }
    alert_rule_test:
      - alertname: CallboardWritesLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: callboard, instance: bad }
            exp_annotations:
              summary: "Acknowledged writes may be lost, says bad. `callboard status` says what to do."
  - interval: 1m
    input_series:
      - { series: 'callboard_log_slowest_sync_seconds{job="callboard",instance="bad"}', values: 0x4 1+60x20 }
      - { series: 'callboard_log_slowest_sync_seconds{job="callboard",instance="good"}', values: 0.2x24 }
    alert_rule_test:
      - alertname: CallboardDiskSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: callboard, instance: bad }
            exp_annotations:
              summary: "The disk of bad hangs or is slow."
  - interval: 1m
    input_series:
      - { series: 'callboard_disk_free_bytes{job="callboard",instance="bad"}', values: 14x24 }
      - { series: 'callboard_disk_size_bytes{job="callboard",instance="bad"}', values: 100x24 }
      - { series: 'callboard_disk_free_bytes{job="callboard",instance="good"}', values: 16x24 }
      - { series: 'callboard_disk_size_bytes{job="callboard",instance="good"}', values: 100x24 }
    alert_rule_test:
      - alertname: CallboardDiskNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: callboard, instance: bad }
            exp_annotations:
              summary: "Less than 15 % of the disk of bad is free."
  - interval: 1m
    input_series:
      - { series: 'callboard_data_bytes{job="callboard",instance="bad"}', values: 0+1000x24 }
      - { series: 'callboard_disk_free_bytes{job="callboard",instance="bad"}', values: 1000000x24 }
      - { series: 'callboard_data_bytes{job="callboard",instance="good"}', values: 0+100x24 }
      - { series: 'callboard_disk_free_bytes{job="callboard",instance="good"}', values: 1000000x24 }
    alert_rule_test:
      - alertname: CallboardDataOutgrowsDisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: callboard, instance: bad }
            exp_annotations:
              summary: "At this rate, the data of bad fills its disk within a day."
  - interval: 1m
    input_series:
      - { series: 'callboard_certificate_expiry_timestamp_seconds{job="callboard",instance="bad"}', values: 86400x24 }
      - { series: 'callboard_certificate_expiry_timestamp_seconds{job="callboard",instance="good"}', values: 172800x24 }
    alert_rule_test:
      - alertname: CallboardCertificateExpires
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: callboard, instance: bad }
            exp_annotations:
              summary: "The certificate of bad expires within a day, or is not valid."
  - interval: 1m
    input_series:
      - { series: 'callboard_backup_age_seconds{job="callboard",instance="bad"}', values: 0+60x24 }
      - { series: 'callboard_backup_age_seconds{job="callboard",instance="good"}', values: 3x24 }
    alert_rule_test:
      - alertname: CallboardBackupIsOld
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: callboard, instance: bad }
            exp_annotations:
              summary: "No backup has the writes of the last 5 minutes, says bad. See `callboard status`."
  - interval: 1m
    input_series:
      - { series: 'callboard_pubsub_oldest_waiting_seconds{topic="orders",group="bad"}', values: 0+60x24 }
      - { series: 'callboard_pubsub_oldest_waiting_seconds{topic="orders",group="good"}', values: 240x24 }
      - { series: 'callboard_pubsub_parked_events{topic="orders",group="bad"}', values: 1x24 }
      - { series: 'callboard_pubsub_parked_events{topic="orders",group="good"}', values: 0x24 }
    alert_rule_test:
      - alertname: CallboardEventsWait
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, topic: orders, group: bad }
            exp_annotations:
              summary: "Events of orders have waited over 10 minutes for bad. See `callboard topics`."
      - alertname: CallboardEventsParked
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, topic: orders, group: bad }
            exp_annotations:
              summary: "bad has given up events of orders. See `callboard topics`."
  - interval: 1m
    input_series:
      - { series: 'callboard_problems{instance="a",kind="damaged-copy",severity="critical"}', values: 1x24 }
      - { series: 'callboard_problems{instance="b",kind="damaged-copy",severity="critical"}', values: 1x24 }
      - { series: 'callboard_problems{instance="a",kind="no-owner",severity="critical"}', values: 0x19 1 0x3 }
      - { series: 'callboard_problems{instance="a",kind="events-dropped",severity="warning"}', values: 1x24 }
      - { series: 'callboard_problems{instance="b",kind="events-dropped",severity="warning"}', values: 1x24 }
      - { series: 'callboard_problems{instance="a",kind="node-down",severity="warning"}', values: 0x19 1 0x3 }
    alert_rule_test:
      - alertname: CallboardCriticalProblem
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, kind: damaged-copy }
            exp_annotations:
              summary: "The cluster has the problem damaged-copy. `callboard status` says what to do."
      - alertname: CallboardProblem
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, kind: events-dropped }
            exp_annotations:
              summary: "The cluster has the problem events-dropped. `callboard status` says what to do."
