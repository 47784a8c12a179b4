# Alarms for Prometheus. Test them with: promtool test rules alarms_test.yaml
#
# The first two cover all that `callboard status` lists. The others watch single figures, and name a node or a topic.
# Each storage node judges the whole cluster, so several nodes may raise the same alarm. A node renews its own certificate
# two days before it expires.
groups:
  - name: callboard
    rules:
      - alert: CallboardCriticalProblem
        expr: max by (job, namespace, kind) (callboard_problems{severity="critical"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has the problem {{ $labels.kind }}. `callboard status` says what to do."
      - alert: CallboardProblem
        expr: max by (job, namespace, kind) (callboard_problems{severity="warning"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has the problem {{ $labels.kind }}. `callboard status` says what to do."
      - alert: CallboardNodeDown
        expr: up{job="callboard"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus gets no metrics from {{ $labels.instance }}."
      - alert: CallboardNoNodeMayFail
        expr: callboard_nodes_may_fail == 0 and callboard_storage_nodes >= 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No further node may fail, says {{ $labels.instance }}. `callboard status` says why."
      - alert: CallboardPartitionsWithoutOwner
        expr: callboard_partitions_without_owner > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Partitions have no owner, says {{ $labels.instance }}. Their actors do not answer."
      - alert: CallboardCopiesBehind
        expr: callboard_copies_behind > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Copies do not catch up, says {{ $labels.instance }}. `callboard status` names their node."
      - alert: CallboardWritesLost
        expr: callboard_lost_writes > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Acknowledged writes may be lost, says {{ $labels.instance }}. `callboard status` says what to do."
      - alert: CallboardBackupIsOld
        expr: callboard_backup_age_seconds > 300
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No backup has the writes of the last 5 minutes, says {{ $labels.instance }}. See `callboard status`."
      - alert: CallboardEventsWait
        expr: callboard_pubsub_oldest_waiting_seconds > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Events of {{ $labels.topic }} have waited over 10 minutes for {{ $labels.group }}. See `callboard topics`."
      - alert: CallboardEventsParked
        expr: callboard_pubsub_parked_events > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }} has given up events of {{ $labels.topic }}. See `callboard topics`."
      - alert: CallboardDiskSlow
        expr: callboard_log_slowest_sync_seconds >= 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs or is slow."
      - alert: CallboardDiskNearlyFull
        expr: callboard_disk_free_bytes / callboard_disk_size_bytes < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Less than 15 % of the disk of {{ $labels.instance }} is free."
      - alert: CallboardDataOutgrowsDisk
        expr: deriv(callboard_data_bytes[6h]) * 86400 > callboard_disk_free_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "At this rate, the data of {{ $labels.instance }} fills its disk within a day."
      - alert: CallboardCertificateExpires
        expr: callboard_certificate_expiry_timestamp_seconds - time() < 86400
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within a day, or is not valid."
