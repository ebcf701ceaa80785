# Prometheus rules for etcd. Every alert says what is wrong, for whom, and what to do first. They expect the members to be scraped under a job
# whose name contains "etcd"; alerts of several clusters are told apart by that name.
groups:
  - name: etcd.cluster
    rules:
      - alert: EtcdNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader: it takes no writes and no linearizable reads"
          action: "See whether most members of {{ $labels.job }} run and reach each other on their peer port."
      - alert: EtcdQuorumAtRisk
        expr: |
          sum by (job) (up{job=~".*etcd.*"}) < count by (job) (up{job=~".*etcd.*"})
          and sum by (job) (up{job=~".*etcd.*"}) <= floor(count by (job) (up{job=~".*etcd.*"}) / 2) + 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} can't lose another member: {{ $value }} are up"
          action: "Bring a member back before anything else; don't restart the others."
      - alert: EtcdMemberDown
        expr: up{job=~".*etcd.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't be scraped"
          action: "If it runs, look at its certificates and its client port; if not, at the last lines of its log."
      - alert: EtcdLeaderChangesOften
        expr: increase(etcd_server_leader_changes_seen_total[1h]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | printf \"%.0f\" }} leaders within an hour"
          action: "Look for slow disks (EtcdWalSyncSlow), slow links (EtcdPeerSlow) and starved machines (EtcdHeartbeatsLate)."
      - alert: EtcdPeerDisconnected
        expr: |
          max by (job, instance, Remote) (etcd_network_active_peers) == 0
          and on (job, instance, Remote) max by (job, instance, Remote) (etcd_network_known_peers) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection with member {{ $labels.Remote }}"
          action: "If that member is up, look at the network and the peer certificates between the two."
      - alert: EtcdLearnerForgotten
        expr: etcd_server_is_learner == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been a learner for an hour: it does not count for the quorum"
          action: "Promote it (etcdctl member promote) or remove it."
      - alert: EtcdVersionsDiffer
        expr: count by (job) (count by (job, server_version) (etcd_server_version)) > 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has run {{ $value }} versions side by side for two hours"
          action: "Finish the upgrade, or go back."
  - name: etcd.requests
    rules:
      - alert: EtcdProposalsFail
        expr: increase(etcd_server_proposals_failed_total[1h]) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed {{ $value | printf \"%.0f\" }} writes within an hour"
          action: "Writes fail without a quorum, while the leader changes, and when the disk can't keep up: see the other alerts."
      - alert: EtcdRequestsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred {{ $labels.type }} requests to {{ $labels.instance }} takes longer than {{ $value | printf \"%.1f\" }} s"
          action: "See the disk and peer alerts first, then the log's \"request stats\" lines: they name slow requests."
      - alert: EtcdAppliesSlow
        expr: rate(etcd_server_slow_apply_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} applies {{ $value | printf \"%.1f\" }} requests a second too slowly"
          action: "Look for large ranges and transactions in its log (\"apply request took too long\"), and for a busy CPU."
      - alert: EtcdWatchersBehind
        expr: etcd_debugging_mvcc_slow_watcher_total > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} watchers of {{ $labels.instance }} have been behind for 15 minutes"
          action: "Their clients do not read as fast as there is news."
  - name: etcd.storage
    rules:
      - alert: EtcdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.instance }} fills {{ $value | humanizePercentage }} of its quota; at 100 % it takes no more writes"
          action: "Compact and defragment; then raise --quota-backend-bytes or find who writes so much."
      - alert: EtcdQuotaUsedSoon
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes[4h], 4 * 3600) > etcd_server_quota_backend_bytes
          and etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "At this pace the database of {{ $labels.instance }} reaches its quota within four hours"
          action: "Find who writes so much, and whether old revisions are compacted."
      - alert: EtcdAlarmRaised
        expr: max by (job, server_id, alarm_type) (etcd_debugging_server_alarms) == 1
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.server_id }} has raised {{ $labels.alarm_type }}: {{ $labels.job }} takes no writes"
          action: "NOSPACE: compact, defragment, then etcdctl alarm disarm. CORRUPT: replace that member."
      - alert: EtcdBackupBehind
        expr: min by (job, target) (quorate_backup_behind_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The writes of {{ $labels.job }} in the last {{ $value | printf \"%.0f\" }} s may not be restorable from {{ $labels.target }}"
          action: "Run etcdctl backup status --cluster: it shows each member's error. Check that the target is reachable, has room and accepts uploads."
      - alert: EtcdBackupSnapshotOverdue
        expr: min by (job, target) (quorate_backup_snapshot_overdue_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.job }} at {{ $labels.target }} has lacked a due snapshot for over an hour"
          action: "Run etcdctl backup now to see the error. Check permissions for multipart uploads, and the target's free space."
      - alert: EtcdBackupFailing
        expr: sum by (job, target) (increase(quorate_backup_failures_total[10m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Backup operations of {{ $labels.job }} at {{ $labels.target }} have been failing for 30 minutes"
          action: "Run etcdctl backup status --cluster, and search the members' logs for \"backup\"."
      - alert: EtcdWalSyncSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | printf \"%.2f\" }} s to sync the log; every write waits for it"
          action: "Give the log a disk of its own, or a faster one; look for neighbours that write much."
      - alert: EtcdCommitSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | printf \"%.2f\" }} s to commit the database"
          action: "As for EtcdWalSyncSlow."
  - name: etcd.machine
    rules:
      - alert: EtcdPeerSlow
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "From {{ $labels.instance }} to member {{ $labels.To }} and back takes {{ $value | printf \"%.2f\" }} s"
          action: "Look at the network between them; across regions raise --heartbeat-interval and --election-timeout."
      - alert: EtcdHeartbeatsLate
        expr: increase(etcd_server_heartbeat_send_failures_total[10m]) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader {{ $labels.instance }} sends heartbeats late: elections will follow"
          action: "Its machine has no time for it: look at CPU, steal time and swapping."
      - alert: EtcdFilesNearlyUsed
        expr: os_fd_used{job=~".*etcd.*"} / os_fd_limit > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its files open; then it takes no more connections"
          action: "Raise the limit (LimitNOFILE), or find the clients that open so many connections."
